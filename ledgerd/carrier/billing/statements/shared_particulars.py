"""Stores what the PDF of a statement on a chain has besides the signed lines, as it is when we sign.

The chain has none of this, and calls, rates and addresses can all change later.

Source: docs/settle/balances.md, "The PDF".
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from ledger.errors import StoreDamaged, StoreError
from ledger.storage.durable_files import read_json_file, store_file
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.books.books_file import BooksFile
from ledgerd.carrier.billing.postings.views import StatementReview
from ledgerd.carrier.billing.statements.account_log import AccountLog
from ledgerd.carrier.billing.statements.account_state import AccountState
from ledgerd.carrier.billing.statements.closed_charges import (
    DestinationCharge,
    read_closed_charges,
    round_charges,
    sum_by_destination,
    sum_shared_calls,
)
from ledgerd.carrier.billing.statements.dated_account import ClosedAt
from ledgerd.carrier.billing.statements.letterhead import read_addresses
from ledgerd.carrier.billing.statements.statement_history import SentStatement, StatementHistory
from ledgerd.carrier.billing.statements.tables.statement_totals import ChargeKey, ChargeSums
from ledgerd.carrier.billing.sums.period_quality import describe_period_quality

_FILE_PREFIX: Final = "particulars-"


class _Moment(msgspec.Struct, frozen=True):
    time_ms: int
    books_position: int | None
    """The number of records in the books; None if there were none to read."""
    is_asked_in_full: bool = False
    """False if the PDF deducts the money on account."""


class Particulars(_Moment, frozen=True, kw_only=True):
    """The unsigned parts of a statement's PDF."""

    addresses: dict[str, str]
    quality: list[str]
    charges: list[tuple[ChargeKey, ChargeSums]]


def home_of_settlement(folder: Path) -> Path | None:
    """Return the carrier's directory; None for a settlement service that runs by itself."""
    folder = folder.absolute()
    return folder.parents[2] if folder.match("chains/*/settlement") else None


def store_particulars(folder: Path, account: AccountState, sent: SentStatement) -> None:
    """Store the particulars of a statement that we are about to sign. Raises LedgerError."""
    home = home_of_settlement(folder)
    position = None
    addresses = {}
    # A dispute needs a statement and has a deadline, so damage to these files must not prevent a signature.
    with suppress(StoreError):
        position = None if home is None else len(BooksFile(home).read().log)
    with suppress(StoreError):
        addresses = read_addresses(home, account.members)
    particulars = Particulars(
        time_ms=now_ms(),
        books_position=position,
        is_asked_in_full=True,
        addresses=addresses,
        quality=describe_period_quality(account.tables, account.partner, sent.days),
        charges=sorted(sum_shared_calls(account, sent).items()),
    )
    path = _path_of(folder, sent.digest.hex())
    store_file(path, msgspec.json.encode(particulars))


def read_particulars(folder: Path, digest: str) -> Particulars | None:
    """Return None if we have not signed the statement, or stored nothing when we did. Raises StoreError."""
    return _read(_path_of(folder, digest), Particulars)


def read_closed_destinations(log: AccountLog, review: StatementReview) -> list[DestinationCharge] | None:
    """Return the destinations in the PDF of a closed or agreed statement. Raises StoreError.

    Returns None for any other statement, and for one on a chain that we signed without storing these.
    """
    charges = read_closed_charges(log.journal_of(review.partner), review)
    if charges is None and review.state == "agreed" and (kept := read_particulars(log.folder, review.digest)):
        charges = round_charges(dict(kept.charges), review)
    return None if charges is None else sum_by_destination(charges, review.partner)


def list_signings(folder: Path, history: StatementHistory) -> list[ClosedAt]:
    """Return the agreed statements in order, each with the state of the books when we signed. Raises StoreError."""
    signings = list[ClosedAt]()
    latest = _Moment(0, None)
    for sent in filter(None, (history.find(each.digest) for each in history.agreed)):
        moment = _read(_path_of(folder, sent.digest.hex()), _Moment)
        if moment is None:
            times = (signature.time_ms or 0 for signature in history.signatures(sent, is_agreed=True))
            moment = _Moment(max(sent.time_ms, *times), None)
        # The partner may approve our statements in another order than we sent them.
        latest = max(moment, latest, key=lambda each: each.time_ms)
        signing = ClosedAt(sent.digest.hex(), sent.days, latest.time_ms, latest.books_position, frozenset())
        signings.append(signing._replace(deducts_credit=not moment.is_asked_in_full))
    return signings


def _path_of(folder: Path, digest: str) -> Path:
    return folder / f"{_FILE_PREFIX}{digest}.json"


def _read[M: _Moment](path: Path, kind: type[M]) -> M | None:
    hint = "Restore it from a backup. Without one, delete it: that statement's PDF then has no list of destinations"
    return read_json_file(path, kind, StoreDamaged("a statement's file is damaged", where=str(path), hint=hint))
