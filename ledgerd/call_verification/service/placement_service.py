"""The call placement service (CPS) of this carrier: other networks leave the signatures of their calls here.

They prove who they are with their STIR certificates. Only this carrier gets the signatures.

Source: RFC 9888, 5 and 6, and RFC 8816, 9.
"""

import ssl
import time
from collections.abc import Sequence
from typing import Final

from aiohttp import web

from ledger.errors import EncodingError, config_errors
from ledgerd.base.http.certificates import ServerCertificate
from ledgerd.base.http.connection_limits import PortLimits, PortListener
from ledgerd.base.http.errors import Forbidden, NotFound, TooManyRequests
from ledgerd.base.http.json_responses import json_response, problem_middleware
from ledgerd.base.http.request_bodies import BODY_MEMORY, BodyMemory, read_body
from ledgerd.base.runtime.clock import steady_ms
from ledgerd.base.runtime.listeners import stop_listening
from ledgerd.base.runtime.logs import run_in_background
from ledgerd.call_verification.passport_store import PassportStore
from ledgerd.call_verification.passports import FRESH_S, Passport, parse_passports
from ledgerd.call_verification.service.identity_verifier import IdentityVerifier
from ledgerd.call_verification.service.placement_client import CONTENT_TYPE
from ledgerd.call_verification.stir_certificates import carrier_code
from ledgerd.call_verification.x509_documents import load_certificate
from ledgerd.setup.config.options import Address
from p2p.rate_limit import RateLimit

TOKEN_BYTES_MAX: Final = 4_096
SIGNATURES_BURST_MAX: Final = 2_000
SIGNATURES_PER_S: Final = 200
"""Number of signatures that one carrier may leave in a second."""
LIMITS: Final = PortLimits(silent_max=64, request_s=10.0)
STOP_S: Final = 1.0


def make_server_tls(certificate: ServerCertificate, roots: Sequence[bytes]) -> ssl.SSLContext:
    """Return a TLS context that accepts only clients with a certificate of a STIR authority.

    roots: the DER encodings of the authorities' certificates. Raises ConfigError.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.verify_mode = ssl.CERT_REQUIRED
    certificate.load_into(context)
    context.load_verify_locations(cadata=b"".join(roots))
    return context


class PlacementService:
    """The HTTP server at which other networks leave signatures of calls, and this carrier's nodes fetch them.

    Attributes:
        placed: the signatures.
    """

    def __init__(self, verifier: IdentityVerifier, own_code: str) -> None:
        """own_code: the service provider code of this carrier, which may get the signatures; empty: nobody may."""
        self.placed = PassportStore()
        self._verifier = verifier
        self._own_code = own_code
        self._limits: dict[str, RateLimit] = {}
        app = web.Application(middlewares=[problem_middleware])
        app[BODY_MEMORY] = BodyMemory()
        app.router.add_post("/cps/{number}/ppts", self._post_passport)
        app.router.add_get("/cps/{number}/ppts", self._list_passports)
        app.router.add_get("/cps/{number}/ppts/{name}", self._get_passport)
        self._listener = PortListener("stir_cps_listen", LIMITS)
        app.middlewares.insert(0, self._listener.middleware)
        self._runner = web.AppRunner(app, access_log=None, shutdown_timeout=STOP_S)

    async def start(self, address: Address, tls: ssl.SSLContext) -> int:
        """Listen; return the port. Raises ConfigError."""
        await self._runner.setup()
        assert self._runner.server is not None
        with config_errors("cannot listen", f"stir_cps_listen {address}"):
            server = await self._listener.open(self._runner.server, address.host, address.port, tls)
        self._server = server
        return int(server.sockets[0].getsockname()[1])

    async def close(self) -> None:
        """Close all connections."""
        await stop_listening(self._server)
        await self._runner.cleanup()

    async def _post_passport(self, request: web.Request) -> web.Response:
        """Store the signature of a call to the number in the path for a minute, until it is too old."""
        code = await self._carrier_of(request)
        callee = _digits_in(request)
        now_s = time.time()
        if not self._limits.setdefault(code, RateLimit(SIGNATURES_BURST_MAX, SIGNATURES_PER_S, 1_000)).take(
            now_ms=steady_ms()
        ):
            raise TooManyRequests("too many signatures", expected=f"{SIGNATURES_PER_S} a second")
        body = await read_body(request, content_type=CONTENT_TYPE, bytes_max=TOKEN_BYTES_MAX)
        passports = parse_passports(body.decode("ascii", "replace"))
        if not passports or callee not in passports[0].callees or abs(now_s - passports[0].signed_s) > FRESH_S:
            raise EncodingError("the PASSporT is invalid, has expired, or is not for this called number", where="body")
        name = self.placed.add(callee, passports, now_s)
        run_in_background(self._remove_if_forged(callee, name, passports))
        return web.Response(status=201, headers={"Location": f"/cps/{callee}/ppts/{name}"})

    async def _remove_if_forged(self, callee: str, name: str, passports: Sequence[Passport]) -> None:
        """Remove a signature that is not genuine. This also fetches the certificates before the call arrives."""
        if not await self._verifier.are_genuine(passports):
            self.placed.remove(callee, name)

    async def _list_passports(self, request: web.Request) -> web.Response:
        """Answer with the paths of all signatures for a number, the newest last."""
        callee = await self._authorized_number(request)
        return json_response([f"/cps/{callee}/ppts/{name}" for name in self.placed.find(callee)])

    async def _get_passport(self, request: web.Request) -> web.Response:
        found = self.placed.find(await self._authorized_number(request)).get(request.match_info["name"])
        if found is None:
            raise NotFound("PASSporT not found", where="path")
        return web.Response(body=found[0].token.encode(), content_type=CONTENT_TYPE)

    async def _authorized_number(self, request: web.Request) -> str:
        """Return the number in a request of this carrier. Raises Forbidden for requests of other carriers."""
        if await self._carrier_of(request) != self._own_code:
            raise Forbidden("only the carrier that runs this service may retrieve signatures", where="certificate")
        self.placed.expire(time.time())
        return _digits_in(request)

    async def _carrier_of(self, request: web.Request) -> str:
        """Return the service provider code of the client. Raises Forbidden."""
        assert request.transport is not None
        certificate = load_certificate(request.transport.get_extra_info("ssl_object").getpeercert(binary_form=True))
        code = carrier_code(certificate)
        if not code or await self._verifier.is_revoked([certificate]):
            raise Forbidden("invalid carrier certificate", where="certificate")
        return code


def _digits_in(request: web.Request) -> str:
    """Return the called number in a request's path. Raises EncodingError.

    The number may have dots, such as 2.222.555.2222.
    """
    digits = request.match_info["number"].lstrip("+").replace(".", "").replace("-", "")
    if not (digits.isascii() and digits.isdecimal() and len(digits) <= 15):
        raise EncodingError("invalid telephone number", where="path", expected="digits with the country code")
    return digits
