"""Sends the standby's requests to the primary, after checking the primary's TLS key."""

import http.client
import io
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http import HTTPStatus
from typing import Final

import msgspec

from ledger.errors import PeerError
from ledgerd.carrier.installation.link_key import connect_pinned
from ledgerd.carrier.upkeep.standby.changes import Inventory, Receiver
from ledgerd.carrier.upkeep.standby.link import PATH, PrimaryLink, StandbyRequest, Step

TIMEOUT_S: Final = 20.0


class PrimaryUnreachable(PeerError):
    """The primary did not answer. It may still be running."""


class NotConnected(PrimaryUnreachable):
    """The request was certainly not delivered."""


class NotAccepted(PeerError):
    """The primary has ignored the request, because it does not know this standby."""


class PrimaryBusy(PeerError):
    """The primary's service is starting or stopping."""


class PrimaryOutdated(PeerError):
    """The primary was restored to an earlier state than the standby's."""


class InventoryRequired(PeerError):
    """The primary does not know what the standby has."""


_REFUSALS: Final[dict[int, tuple[type[PeerError], str, str]]] = {
    HTTPStatus.SERVICE_UNAVAILABLE: (PrimaryBusy, "the primary is starting or stopping", "Retry in a few seconds"),
    HTTPStatus.PRECONDITION_REQUIRED: (InventoryRequired, "the primary requires a list of the files", ""),
    HTTPStatus.CONFLICT: (
        PrimaryOutdated,
        "the primary was restored, and has older books than this standby",
        "To recover the books, run ledgerctl standby promote",
    ),
    HTTPStatus.FORBIDDEN: (
        NotAccepted,
        "the primary is running, but does not accept this standby",
        (
            "The code has expired or was already used, the standby was removed, or the primary was restored. "
            'After a restore, see docs/operate/availability.md, "Recover the books from the standby"'
        ),
    ),
}


@contextmanager
def ask_primary(
    link: PrimaryLink, step: Step, inventory: Inventory | None = None, receiver: Receiver | None = None
) -> Iterator[http.client.HTTPResponse]:
    """Yield the response to a request. Raises PeerError."""
    request = StandbyRequest(
        step=step,
        sequence=link.sequence,
        copied_ms=link.copied_ms,
        inventory=inventory,
        database_ms=link.database_ms,
        receiver=receiver or Receiver(),
    )
    body = msgspec.msgpack.encode(request)
    connection = None
    with ExitStack() as stack:
        try:
            connection = connect_pinned(link.endpoint, link.pins, TIMEOUT_S)
            if connection is None:
                hint = "If the primary has lost its link.key, run ledgerctl standby remove there, and join again"
                raise NotConnected("the server's TLS key is not the primary's", where=link.endpoint, hint=hint)
            stack.enter_context(closing(connection))
            headers = {"Authorization": f"Bearer {link.credential.hex()}", "Content-Length": str(len(body))}
            # As a file, so that the timeout applies to each part of a large inventory.
            connection.request("POST", PATH, io.BytesIO(body), headers)
            response = connection.getresponse()
        except (OSError, UnicodeError, http.client.HTTPException) as error:
            failure = NotConnected if connection is None else PrimaryUnreachable
            raise failure(f"cannot reach the primary: {error}", where=link.endpoint) from None
        with response:
            if response.status != HTTPStatus.OK:
                unexpected = PeerError, f"the primary responded with status {response.status}", "Check its log"
                kind, what, hint = _REFUSALS.get(response.status, unexpected)
                raise kind(what, where=link.endpoint, hint=hint)
            try:
                yield response
            except ConnectionError, TimeoutError, http.client.HTTPException:
                raise PrimaryUnreachable("the connection to the primary was lost", where=link.endpoint) from None
