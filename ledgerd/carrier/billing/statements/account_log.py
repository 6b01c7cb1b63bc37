"""The interface to the accounts of one chain, whether their steps are in journals or on the chain itself.

Source: docs/adr/0064.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import ClassVar, Final

from ledger.partner_references import ReferenceSecret
from ledger.state_entries import DisputeState
from ledgerd.carrier.billing.formats.account_parts import Correction, TimeShift
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.legs.partner_records import ChainEvent
from ledgerd.carrier.billing.member_client import MemberClient
from ledgerd.carrier.billing.postings.obstacles import find_overlap
from ledgerd.carrier.billing.postings.statement_form import StatementForm
from ledgerd.carrier.billing.statements.account_state import AccountState
from ledgerd.carrier.billing.statements.statement_history import StatementHistory
from ledgerd.carrier.billing.terms.agreed_terms import AgreedTerms
from ledgerd.carrier.billing.terms.correction_history import CorrectionHistory
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms
from ledgerd.rating.periods import Days

SYNC_WAIT_S: Final = 20.0
"""Time to wait for the service to read the latest final block."""


class AccountLog(MemberClient, ABC):
    """Reads the terms, corrections and statements of accounts, and adds corrections. Methods raise LedgerError."""

    form: ClassVar[StatementForm]
    is_private: ClassVar[bool] = False
    """Whether the partners cannot read the steps, such as the reason for a correction."""

    @abstractmethod
    def partners(self) -> set[str]:
        """Return the partners for which it has steps."""

    @abstractmethod
    def check_member(self, partner: str) -> None:
        """Raise ConfigError if there is no such partner."""

    @abstractmethod
    def read_terms(self, links: Sequence[ReferenceSecret], events: Sequence[ChainEvent] = ()) -> AgreedTerms:
        """Return the terms whose link keys are in ``links``. events: the transactions that the database has."""

    @abstractmethod
    def refresh_terms(self, events: Sequence[ChainEvent]) -> tuple[list[ReferenceSecret], AgreedTerms]:
        """Bring the local files up to date with the steps; return all link keys, and their terms."""

    @abstractmethod
    def read_statements(self, partner: str, events: Sequence[ChainEvent] = ()) -> StatementHistory:
        """Return an account's statements."""

    @abstractmethod
    def read_corrections(self, partner: str) -> CorrectionHistory:
        """Return an account's corrections."""

    @abstractmethod
    def add_corrections(self, partner: str, corrections: Sequence[Correction]) -> list[bytes]:
        """Add corrections in order, and return their IDs once they are durable."""

    @abstractmethod
    def add_shift(self, partner: str, shift: TimeShift) -> bytes:
        """Add a shift of our records so far, and return its ID once it is durable."""

    @abstractmethod
    def open_state(self, tables: DatabaseReader, partner: str, final_height: int) -> AccountState:
        """Return an account with its present steps, and the calls of a snapshot."""

    def changing(self, partner: str) -> AbstractContextManager[None]:  # noqa: ARG002
        """Return the lock to hold while a statement is made. If the chain orders the steps, there is none."""
        return nullcontext()

    def revisions(self) -> dict[str, int]:
        """Return, by partner, the number of steps that are not on the chain."""
        return {}

    def journal_of(self, partner: str) -> OwnJournal | None:  # noqa: ARG002
        """Return the journal of an account; None if the chain has its steps."""
        return None

    def has_agreed_terms(self, partner: str) -> bool:  # noqa: ARG002
        """Return whether there is anything to bill by. An own account begins with its terms."""
        return True

    def disputes_with(self, partner: str) -> list[DisputeState]:  # noqa: ARG002
        """Return the disputes that the chain has about an account."""
        return []

    def list_terms(self, partner: str = "") -> list[PartnerTerms]:
        """Return each version of the terms with a partner, or with all partners, the earliest first."""
        if partner:
            self.check_member(partner)
        terms = self.read_terms(self.key_store.read_reference_keys()).terms
        return [each for each in terms if partner in {"", each.partner}]


@contextmanager
def open_account(
    log: AccountLog, tables: DatabaseReader, partner: str, *, wait_s: float = SYNC_WAIT_S
) -> Iterator[AccountState]:
    """Yield the account with a partner. Its calls stay as they are now until the ``with`` block ends."""
    log.check_member(partner)
    height = tables.as_of_height
    if height is None:
        height = log.read_final_height()
        tables.wait_until_synced(height, wait_s)
    with tables.snapshot() as snapshot:
        yield log.open_state(snapshot, partner, height)


@contextmanager
def open_period(
    log: AccountLog, tables: DatabaseReader, partner: str, days: Days, *, wait_s: float = SYNC_WAIT_S
) -> Iterator[AccountState]:
    """Yield the account for a statement, as it is after the calls that it lacks were looked up.

    In the opposite order, a call that arrives in between would be neither on the statement nor an obstacle.
    """
    with open_account(log, tables, partner, wait_s=wait_s) as earlier:
        if find_overlap(earlier.closed, days) is not None or list(earlier.find_timing_obstacles(days)):
            yield earlier
            return
    items = earlier.read_open_items(days)
    with open_account(log, tables, partner, wait_s=wait_s) as account:
        account.open_items[days] = items
        account.notices[days] = earlier.notices.get(days, [])
        yield account


def read_notices(log: AccountLog, tables: DatabaseReader, partner: str, days: Days) -> list[str]:
    """Return what to check about a period. Raises LedgerError."""
    with open_account(log, tables, partner, wait_s=0) as account:
        span_ms = account.calendar.start_ms(days[0]), account.calendar.start_ms(days[1] + 1)
    reconciliation = log.read_reconciliation(partner, span_ms)
    return [] if reconciliation is None else reconciliation.notices
