"""A carrier between others that is no member, and not honest: it changes callers, keeps calls, and forges some."""

import asyncio
import re

from siplab.places import Place
from siplab.sip import Caller, Message, new_branch, reply, sdp


class Transit(Caller):
    """Passes calls on to ``proxy``, and makes calls of its own there.

    Attributes:
        changed_caller: the number that calls come from after it has passed them on.
        kept: the beginnings of the numbers whose calls it answers itself.
        answered: set whenever it answers a call itself.
    """

    def __init__(self, proxy: tuple[str, int], place: Place, *, changed_caller: str, kept: tuple[str, ...]) -> None:
        super().__init__(proxy, place)
        self.changed_caller, self.kept = changed_caller, kept
        self.answered = asyncio.Event()
        self._callers: dict[str, str] = {}

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        """Hand answers back to whom the call came from."""
        message = Message.parse(data)
        call_id = message.one("Call-ID")
        if not message.status or call_id not in self._callers:
            super().datagram_received(data, addr)
            return
        del message.headers[next(place for place, (name, _) in enumerate(message.headers) if name == "Via")]
        _set(message, "From", self._callers[call_id])
        found = re.search(r"UDP ([\d.]+):(\d+)", message.one("Via"))
        if found:
            self.send(message, (found[1], int(found[2])))

    def handle_request(self, request: Message, addr: tuple[str, int]) -> None:
        """Hand a call on with another caller, or answer it."""
        method, number = request.start.split(" ")[0], request.start.partition(":")[2]
        if number.startswith(self.kept) or addr == self.proxy or method == "BYE":
            if method == "INVITE":
                self.send(reply(request, 200, "OK", tag="kept", body=sdp(9, self.host), contact=self.contact), addr)
                self.answered.set()
            elif method != "ACK":
                self.send(reply(request, 200, "OK"), addr)
            return
        call_id = request.one("Call-ID")
        self._callers.setdefault(call_id, request.one("From"))
        _set(request, "From", re.sub(r"<sip:[^@]*@", f"<sip:{self.changed_caller}@", request.one("From")))
        request.headers.insert(0, ("Via", f"SIP/2.0/UDP {self.host}:{self.port};branch={self._branch(request)}"))
        self.send(request)

    @staticmethod
    def _branch(request: Message) -> str:
        """Return the same branch for a request that is sent again."""
        found = re.search(r";branch=([^;,\s]+)", request.one("Via"))
        return f"{found[1]}t" if found else new_branch()


def _set(message: Message, header: str, value: str) -> None:
    message.headers = [(name, value if name == header else old) for name, old in message.headers]
