"""A real SMTP server on loopback, with TLS and authentication."""

import asyncio
import email
import email.policy
import json
import logging
import ssl
import threading
import warnings
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult

from tests.kits.carrier_kit import free_addresses
from tests.kits.tls_kit import write_certificate
from tests.kits.waiting import WAIT_S

PASSWORD = "correct horse"
BILLING, FINANCE = "billing@alpha.example", "finance@alpha.example"


class SmtpServer:
    """Keeps what it receives. It refuses the addresses in ``refused``, and messages with ``filtered`` in them."""

    def __init__(self, folder, security="starttls", password=PASSWORD):
        self.security, self.password, self.port = security, password, int(free_addresses(1)[0].rpartition(":")[2])
        self.pair = write_certificate(folder, hosts=["127.0.0.1"], file="smtp")
        self.received, self.logins, self.refused, self.filtered = [], [], set(), b"\0"
        self.deferred = set()
        self.confirms_after_s = 0
        self._controller = None
        (folder / "password").write_text(f"{password}\n", "utf-8")
        self.settings = {
            "host": "127.0.0.1",
            "port": self.port,
            "security": security,
            "ca_file": str(self.pair.certificate),
            "username": "ledgerd",
            "password_file": str(folder / "password"),
            "sender": "ledgerd@alpha.example",
            "recipients": [BILLING],
        }
        logging.getLogger("mail.log").disabled = True

    def start(self):
        tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        tls.load_cert_chain(self.pair.certificate, self.pair.key)
        options = {"starttls": {"tls_context": tls}, "tls": {"ssl_context": tls}, "none": {}}[self.security]
        # It would accept a password without TLS, so that only the client can prevent that.
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            self._controller = Controller(
                self, "127.0.0.1", self.port, authenticator=self._authenticate, auth_require_tls=False, **options
            )
            self._controller.ready_timeout = WAIT_S
            self._controller.start()
        return self

    def stop(self, *_):
        if self._controller is not None:
            asyncio.run_coroutine_threadsafe(self._close_connections(), self._controller.loop).result(WAIT_S)
            self._controller.stop()
        self._controller = None

    async def _close_connections(self):
        """The controller would leave them open, and the garbage collector would report that in a later test."""
        loop = asyncio.get_running_loop()
        for listener in self._controller.server.sockets:
            loop.remove_reader(listener)
        # A connection that was just accepted gets its transport, and an aborted one is closed, in later turns.
        for _ in range(10):
            for transport in list(loop._transports.values()):
                if not transport.is_closing():
                    transport.abort()
            await asyncio.sleep(0)

    __enter__, __exit__ = start, stop

    def subjects(self, recipient=BILLING):
        return [mail["Subject"].removeprefix("[ledgerd alpha] ") for to, mail in self.received if recipient in to]

    def body(self, subject):
        (mail,) = (mail for _, mail in self.received if subject in mail["Subject"])
        return mail.get_content().replace("\r\n", "\n")

    def _authenticate(self, _server, _session, _envelope, _mechanism, login):
        self.logins.append(login)
        return AuthResult(success=tuple(login) == (b"ledgerd", self.password.encode()), handled=False)

    async def handle_RCPT(self, _server, session, envelope, address, _options):
        if not session.authenticated or address in self.refused:
            return "550 not allowed"
        if address in self.deferred:
            return "450 no such domain"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, _server, _session, envelope):
        if self.filtered in envelope.content:
            return "554 filtered"
        self.received.append((envelope.rcpt_tos, email.message_from_bytes(envelope.content, policy=email.policy.SMTP)))
        await asyncio.sleep(self.confirms_after_s)
        return "250 OK"


@contextmanager
def webhook(file):
    posts = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            posts.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(204)
            self.end_headers()

        def log_message(self, *_):
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        file.write_text(f"http://127.0.0.1:{server.server_port}/hook")
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield posts
        finally:
            server.shutdown()
