"""Leaves signatures of sent calls at call placement services (CPS), and fetches the signatures of calls that arrive.

Source: RFC 9888, 5 and 6, and RFC 8816, 9.
"""

import asyncio
import ssl
from pathlib import Path
from typing import Final

import aiohttp
import msgspec

from ledger.errors import ConfigError
from ledgerd.base.runtime.clock import steady_ms
from ledgerd.base.runtime.keyfile import tls_password
from ledgerd.base.runtime.logs import get_log, run_in_background
from ledgerd.call_verification.placement_service_list import FindService
from ledgerd.call_verification.ttl_cache import TTLCache

REQUEST_S: Final = 3.0
REQUESTS_MAX: Final = 1_000
"""Maximum number of signatures that are being sent to services; any more are not sent."""
RETRIEVED_MAX: Final = 10
"""Maximum number of signatures fetched for one number, the newest ones: each takes a request."""
ANSWER_BYTES_MAX: Final = 64 * 1024
LOG_MS: Final = 60_000
"""How often the log says that a service does not answer."""
CONTENT_TYPE: Final = "application/passport"


def make_client_tls(own: Path) -> ssl.SSLContext:
    """Return the TLS context for requests to services. own: file with this carrier's STIR certificate and key.

    Raises ConfigError.
    """
    context = ssl.create_default_context()
    try:
        context.load_cert_chain(own, password=tls_password(own))
    except (OSError, ValueError) as error:
        hint = "Append the certificate to the file: cat certificate.pem >> key.pem"
        raise ConfigError(
            f"the file contains no certificate for this key: {error}", where=str(own), hint=hint
        ) from None
    return context


class PlacementClient:
    """Leaves signatures of calls at call placement services (CPS), and fetches them from there."""

    def __init__(self, find_service: FindService, tls: ssl.SSLContext) -> None:
        self.find_service = find_service
        self._tls = tls
        self._session: aiohttp.ClientSession | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._logged: TTLCache[bool] = TTLCache(REQUESTS_MAX)

    async def close(self) -> None:
        """Close all connections."""
        for task in self._tasks:
            task.cancel()
        if self._session is not None:
            await self._session.close()

    def publish(self, callee: str, token: str) -> None:
        """Leave the signature of a call at the service for the called number, if there is one, in the background."""
        service = self.find_service(callee)
        if service and len(self._tasks) < REQUESTS_MAX:
            task = run_in_background(self._publish(service, callee, token))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _publish(self, service: str, callee: str, token: str) -> None:
        headers = {"Content-Type": CONTENT_TYPE}
        try:
            await self._request("POST", f"{service}/cps/{callee}/ppts", 201, data=token.encode(), headers=headers)
        except (OSError, ValueError, aiohttp.ClientError) as error:
            self._log_failure(service, error)

    async def retrieve(self, callee: str) -> list[str]:
        """Return the signatures of calls to a number that were left at the service for this number."""
        service = self.find_service(callee)
        if not service:
            return []
        try:
            listed = await self._request("GET", f"{service}/cps/{callee}/ppts", 200)
            places = msgspec.json.decode(listed, type=list[str])[-RETRIEVED_MAX:]
            # A service names the places of signatures, and no other addresses.
            urls = [f"{service}/cps/{callee}/ppts/{place.rstrip('/').rpartition('/')[2]}" for place in places]
            found = await asyncio.gather(*(self._request("GET", url, 200) for url in urls))
        except (OSError, ValueError, aiohttp.ClientError) as error:
            self._log_failure(service, error)
            return []
        return [token.decode("ascii", "replace").strip() for token in found]

    async def _request(self, method: str, url: str, status: int, **more: object) -> bytes:
        """Return the body of an answer. Raises OSError, ValueError, ClientError."""
        if self._session is None:
            self._session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=self._tls))
        async with (
            asyncio.timeout(REQUEST_S),
            self._session.request(method, url, allow_redirects=False, **more) as response,  # type: ignore[arg-type]
        ):
            if response.status != status:
                raise ValueError(f"HTTP {response.status}")
            data = await response.content.read(ANSWER_BYTES_MAX)
            while part := await response.content.read(ANSWER_BYTES_MAX):
                data += part
                if len(data) > ANSWER_BYTES_MAX:
                    raise ValueError("the response is too large")
            return data

    def _log_failure(self, service: str, error: Exception) -> None:
        """Log a failure once a minute for each service, without the request's URL, which has the called number."""
        time_ms = steady_ms()
        key = service.encode()
        self._logged.expire(time_ms)
        if self._logged.get(key) is None:
            self._logged.put(key, True, time_ms + LOG_MS)
            reason = str(error) if isinstance(error, ValueError) else type(error).__name__
            get_log("calls").warning("call placement service not reached", service=service, reason=reason)
