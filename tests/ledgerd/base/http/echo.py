"""An application for the HTTP server, and requests for it."""

from ledgerd.base.http.errors import ApiError
from ledgerd.base.http.messages import Reply

BODY_BYTES_MAX = 100


class Echo:
    """Answers with what it got: at once, or when told to."""

    body_bytes_max = BODY_BYTES_MAX

    def __init__(self):
        self.is_slow = False
        self.heads = []
        self.later = []

    def check_head(self, head):
        self.heads.append(head)
        if head.path == b"/forbidden":
            raise ApiError("not this one", where="path")

    def handle(self, head, body, answer, _client=""):
        if self.is_slow:
            self.later.append((body, answer))
        elif head.path == b"/large":
            answer(Reply(200, bytes(1 << 20)))
        else:
            answer(Reply(200, head.path + b" " + body, b"text/plain"))

    def reply_to(self, error):
        return Reply(error.status, error.sentence().encode())


def post(body, path="/a", *headers):
    lines = (f"POST {path} HTTP/1.1", "Host: x", f"Content-Length: {len(body)}", *headers)
    return "".join(f"{line}\r\n" for line in lines).encode() + b"\r\n" + body
