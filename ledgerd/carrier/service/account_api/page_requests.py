"""The messages by which a node gets the data of its web pages about settlement from ``ledger-settle run``.

Requests and responses are a line of JSON each, on a socket in the folder of ``ledger-settle``.

Source: docs/operate/settlement-service.md, "In the browser".
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Annotated, Final, Literal

import msgspec

from ledger.errors import SettingFault
from ledgerd.base.http.errors import ServiceDown
from ledgerd.base.runtime.control_socket import socket_address
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.schemas.submissions import HintPart
from ledgerd.carrier.billing.sums.overview import CallQuery
from ledgerd.carrier.billing.terms.proposed_terms import ProposedTerms
from ledgerd.carrier.settlement.messages.partner_messages import PRODUCT_DECKS_MAX
from ledgerd.cdr.trunks.trunk_lists import Assignment
from ledgerd.rating.periods import Days

UPLOAD_BYTES_MAX: Final = 16 * 1024 * 1024
"""Largest file that a user can upload: a rate deck, or a list of corrections."""
REQUEST_BYTES_MAX = UPLOAD_BYTES_MAX * 3 // 2
RESPONSE_BYTES_MAX = 32 * 1024 * 1024
"""Largest response; workbooks need the most."""
NO_DAYS: Final = (0, 0)
SIGNING_WAIT_S = 140.0
"""Time to wait until a signed transaction is final."""


class ClaimRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to open a dispute, like ``ledgerctl dispute open``."""

    partner: str
    period: str
    reason: str
    outcome: str = ""
    destination: str = ""
    direction: str = ""
    amount: str = ""
    words: str = ""
    records: list[str] = []
    """Claim only the calls with these records. If empty, all selected calls are claimed."""


class BalanceRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to send a statement or to approve the partner's, like ``ledgerctl statement``."""

    partner: str
    period: str
    step: Literal["send", "agree"]
    digest: str = ""
    """Digest of the statement that the user reviewed. This prevents a different statement from being approved."""
    force: bool = False
    """Accept the known difference between the two carriers' records, whatever its amount."""
    difference: str = ""
    """The largest known difference to accept."""
    unpriced: Annotated[int, msgspec.Meta(ge=0)] = 0
    """The largest number of unpriced calls to accept."""
    unexplained: str = ""
    """The largest deviation of the statement from its sender's records to accept."""
    missing: Annotated[int, msgspec.Meta(ge=0)] = 0
    """The largest number of calls to accept that may belong on the statement, but have not reached the account."""


class Upload(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A file that a user uploads."""

    name: Annotated[str, msgspec.Meta(max_length=255)]
    data: Annotated[bytes, msgspec.Meta(max_length=UPLOAD_BYTES_MAX)]


class CorrectedCall(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One of your records, and its corrected duration."""

    record: str
    seconds: Annotated[int, msgspec.Meta(ge=0, le=10_000_000)] | None = None


class CorrectionRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to withdraw or correct the records listed in ``changes`` or in a file, or to shift a whole period."""

    partner: str
    period: str
    kind: Literal["withdraw", "correct", "shift"]
    reason: str
    changes: list[CorrectedCall] = []
    file: Upload | None = None
    shift: str = ""
    """For ``shift``, the time to add, e.g. ``-1h`` or ``+5h30m``. ``0`` restores the recorded times."""
    since: str = ""
    """For ``shift``, with ``until``, optional limits on the recorded start times, e.g. ``2027-01-04T14:30`` in UTC."""
    until: str = ""


class RerouteRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to apply the current trunks to the calls of a period."""

    partner: str
    period: str
    reason: str
    is_preview: bool = False
    """Count the calls, but change nothing."""
    may_be_empty: bool = False
    """Respond with zeros instead of an error if no call changes."""


class NoteRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to propose a note. With a credit note you owe the amount; with a debit note the partner does."""

    partner: str
    period: str
    kind: Literal["credit", "debit"]
    amount: str
    words: str
    currency: str = ""


class NoteStepRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to respond to or withdraw a note."""

    step: Literal["accept", "reject", "withdraw"]
    amount: str = ""


class RateNoticeRequest(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A request to send a rate notice, or to preview its changes."""

    partner: str
    file: Upload
    effective: str = ""
    """The effective date. If empty, the first day on which increases are allowed."""
    is_complete: bool = False
    is_preview: bool = False
    product: str = ""
    """Empty for the default product."""


class DisputeStepRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to take an action in a dispute."""

    step: Literal["accept", "reject", "counter", "withdraw", "refer"]
    amount: str = ""
    """For ``counter``, the amount offered. For ``accept``, the amount that the user reviewed, which must match."""
    words: str = ""


SessionId = Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{32}$")]
"""A random id by which a browser finds the messages that it has to sign."""


class BrowserKey(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Indicates that the client has the governance key and will sign through `/v1/settlement/signatures`."""

    session: SessionId
    public_key: Annotated[bytes, msgspec.Meta(min_length=33, max_length=33)]


class SignatureRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request for the next message to sign, with the signature of the previous message."""

    session: SessionId
    signature: Annotated[bytes, msgspec.Meta(max_length=64)] = b""


class OfferRequest(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """A request to propose an agreement, or to preview the offer."""

    partner: str
    prices: Upload | None = None
    their_prices: Upload | None = None
    terms: ProposedTerms = ProposedTerms()
    is_preview: bool = False
    browser_key: BrowserKey | None = None
    product_prices: Annotated[dict[str, Upload], msgspec.Meta(max_length=PRODUCT_DECKS_MAX)] = {}
    """With ``their_product_prices``, the decks of further products."""
    their_product_prices: Annotated[dict[str, Upload], msgspec.Meta(max_length=PRODUCT_DECKS_MAX)] = {}


class OfferStepRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to accept or decline an offer, or to end the resulting agreement."""

    step: Literal["accept", "decline", "end"]
    words: str = ""
    browser_key: BrowserKey | None = None


class MailboxRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to publish the key with which partners encrypt their offers."""

    browser_key: BrowserKey | None = None


class WebPageRequest(msgspec.Struct, frozen=True, omit_defaults=True):
    """Asks for the data of a page or for a file, or to sign something. ``view`` decides which other fields are used."""

    view: Literal[
        "overview", "differences", "call", "disputes", "balances", "claim", "open", "answer", "state", "task", "file",
        "session", "accounts", "review", "statements", "unpriced", "parties", "dispute-calls", "correction-calls",
        "rates", "rate-notice", "transit", "correct", "reroute", "note", "note-step", "send-rates",
        "agreements", "offer", "propose", "offer-step", "mailbox", "signature", "trunks", "assign", "call-rates",
        "close",
    ]  # fmt: skip
    partner: str = ""
    """Empty: all partners."""
    days: Days = NO_DAYS
    """The first and the last day, since 1970; none: the latest month with calls."""
    calls: CallQuery = CallQuery()
    """Selects and sorts differing calls."""
    place: str = ""
    """Position of a record: ``TXID/INDEX``."""
    claim: ClaimRequest | None = None
    dispute_id: str = ""
    step: DisputeStepRequest | None = None
    balance: BalanceRequest | None = None
    correction: CorrectionRequest | None = None
    reroute: RerouteRequest | None = None
    note: NoteRequest | None = None
    note_step: NoteStepRequest | None = None
    rates: RateNoticeRequest | None = None
    offer: OfferRequest | None = None
    offer_step: OfferStepRequest | None = None
    mailbox: MailboxRequest | None = None
    signature: SignatureRequest | None = None
    assignment: Assignment | None = None
    subject: str = ""
    """Id of a note, correction, offer or rate notice, or the first digits of a statement's digest."""
    actor: str = ""
    """Name of the token with which something is signed."""
    is_draft: bool = False
    """The statement that we would send, even if the period has one."""
    is_in_order: bool = False
    """A draft as it will be once the earlier open periods are closed."""
    has_closed: bool = False
    """An overview includes the closed periods."""
    file: Literal["", "balance", "statement", "calls", "cdrs", "proof", "workbook", "evidence", "deck"] = ""
    names: tuple[str, str] = ("", "")
    """Name, address and account of both carriers, for the PDF page of a balance. For a deck: who charges it."""
    task_id: str = ""
    wait_s: float = SIGNING_WAIT_S
    """Time to wait until a signed transaction is final, or an export is complete."""


class RequestErrorDetails(msgspec.Struct, frozen=True, omit_defaults=True):
    """An error in a response, with the fields of ``LedgerError``. ``where`` names a setting by its request field."""

    what: str
    where: str = ""
    expected: str = ""
    actual: str = ""
    hint: str = ""
    is_missing: bool = False
    """The requested object does not exist."""
    reason: SettingFault | None = None
    """What is wrong with the field, if ``where`` is one."""
    hint_parts: list[HintPart] = []


class WebPageResponse(msgspec.Struct, frozen=True, omit_defaults=True):
    """The response to a ``WebPageRequest``: JSON data, a file, an error, or the id of a task that takes longer."""

    document: msgspec.Raw = msgspec.Raw()
    fault: RequestErrorDetails | None = None
    task_id: str = ""
    file: bytes = b""
    export: str = ""
    """Path of a file that may be too large for a response. The node sends it to the user and deletes it."""
    growing_export: str = ""
    """Instead of ``export`` while the file is incomplete. The node asks again, with the file's name as ``task_id``."""


RequestPage = Callable[[WebPageRequest], Awaitable[WebPageResponse]]
"""Sends a request to the service. Raises StoreError if it does not answer."""


RESPONSE_TIMEOUT_S: Final = 150.0
"""Time to wait for a response: longer than the service waits for a transaction."""
REQUESTS_MAX: Final = 16
"""Number of requests at the same time; others wait."""
START_HINT: Final = "Ask the operator of this node to start it"


def page_requester(folder: Path, send: RequestPage | None = None) -> RequestPage:
    """Return a function that sends requests to the service of a folder.

    send: reaches the service, or raises OSError. By default, requests go through the socket in the folder.
    """
    slots = asyncio.Semaphore(REQUESTS_MAX)
    send = send or partial(_send_request, folder)

    async def ask(request: WebPageRequest) -> WebPageResponse:
        async with slots:
            try:
                async with asyncio.timeout(RESPONSE_TIMEOUT_S):
                    sent = await send(request)
            except TimeoutError:
                raise ServiceDown("the settlement service did not respond in time", hint="Retry later") from None
            except (OSError, msgspec.DecodeError) as error:
                # The folder is only logged: users of the explorer must not see it.
                get_log("api").warning("settlement service: request failed", folder=str(folder), error=str(error))
                hint = (
                    "The settlement service must run as the same user as this node"
                    if isinstance(error, PermissionError)
                    else START_HINT
                )
                raise ServiceDown("the settlement service is not responding", hint=hint) from None
        if sent.export:
            # The two programs may know the folder under different paths.
            return msgspec.structs.replace(sent, export=str(folder / Path(sent.export).name))
        if sent.growing_export:
            return msgspec.structs.replace(sent, growing_export=str(folder / Path(sent.growing_export).name))
        return sent

    return ask


async def _send_request(folder: Path, request: WebPageRequest) -> WebPageResponse:
    with socket_address(folder) as address:
        reader, writer = await asyncio.open_unix_connection(address)
    try:
        writer.write(msgspec.json.encode({"page": request}) + b"\n")
        data = bytearray()
        while part := await reader.read(1 << 16):
            data += part
            if len(data) > RESPONSE_BYTES_MAX:
                raise ConnectionError("the response is too large")
    finally:
        writer.close()
    return msgspec.json.decode(bytes(data), type=WebPageResponse)
