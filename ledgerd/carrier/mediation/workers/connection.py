"""Sends a worker's requests to its service, after checking the service's TLS key."""

import http.client
from contextlib import ExitStack, closing
from functools import partial
from http import HTTPStatus
from typing import Final

import msgspec

from ledger.errors import PeerError
from ledgerd.base.runtime.program_version import program_version
from ledgerd.base.runtime.threads import run_in_thread
from ledgerd.carrier.installation.link_key import connect_pinned
from ledgerd.carrier.mediation.workers.enrolment import ServiceLink
from ledgerd.carrier.mediation.workers.messages import (
    PATH,
    SESSION_HEADER,
    VERSION_HEADER,
    CdrBatch,
    Request,
    ScheduleRequest,
)

TIMEOUT_S: Final = 10.0
BATCH_TIMEOUT_S: Final = 60.0
"""A busy service delays a batch on purpose, and takes seconds to compress a large rate schedule."""


def ask_service[T](link: ServiceLink, request: Request, kind: type[T], session: str = "") -> T:
    """Return the response to a request. Raises PeerError."""
    body = msgspec.msgpack.encode(request)
    where = link.endpoint
    headers = {
        "Authorization": f"Bearer {link.credential.hex()}",
        "Content-Length": str(len(body)),
        VERSION_HEADER: program_version(),
        SESSION_HEADER: session,
    }
    with ExitStack() as stack:
        try:
            connection = connect_pinned(where, [link.pin], TIMEOUT_S)
            if connection is None:
                hint = "If the service has lost its link.key, add this worker again"
                raise PeerError("the server's TLS key is not the service's", where=where, hint=hint)
            stack.enter_context(closing(connection))
            connection.sock.settimeout(
                BATCH_TIMEOUT_S if isinstance(request, CdrBatch | ScheduleRequest) else TIMEOUT_S
            )
            connection.request("POST", PATH, body, headers)
            with connection.getresponse() as response:
                status = response.status
                data = response.read()
        except (OSError, UnicodeError, http.client.HTTPException) as error:
            hint = "Check that ledgerd serve is running there, and that this port is open"
            raise PeerError(f"cannot reach the service: {error}", where=where, hint=hint) from None
    if status == HTTPStatus.FORBIDDEN:
        hint = "The code has expired or was already used, or the worker was removed"
        raise PeerError("the service does not accept this worker", where=where, hint=hint)
    if status == HTTPStatus.NOT_FOUND:
        hint = "Run ledgerctl doctor there, and check that it has the same version"
        raise PeerError("the service is not ready for workers", where=where, hint=hint)
    if status != HTTPStatus.OK:
        raise PeerError(data.decode(errors="replace"), where=where)
    return msgspec.msgpack.decode(data, type=kind)


class Session:
    """The requests to one run of the service. After a failure, all fail, so that no offset passes a lost batch."""

    def __init__(self, link: ServiceLink) -> None:
        self.link = link
        self.id = ""
        self._failure: PeerError | None = None

    async def ask[T](self, request: Request, kind: type[T]) -> T:
        """Return the response to a request. Raises PeerError."""
        if self._failure is not None:
            raise self._failure
        try:
            return await run_in_thread(partial(ask_service, self.link, request, kind, self.id))
        except PeerError as error:
            self._failure = error
            raise
