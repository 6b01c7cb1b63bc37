"""The statements of an account, and who signed them.

Source: docs/settle/balances.md, "How calls are billed".
"""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import ClassVar, NamedTuple

from ledger.state_entries import PeriodStatementDigests
from ledgerd.carrier.billing.books import records
from ledgerd.carrier.billing.books.bills import list_separate_ids
from ledgerd.carrier.billing.formats.account_parts import StatementDetails
from ledgerd.carrier.billing.formats.balance import statement_entries, statement_lines
from ledgerd.carrier.billing.formats.comments import comment_text
from ledgerd.carrier.billing.formats.statement import Statement
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.journal.own_steps import Closing
from ledgerd.carrier.billing.postings.books import Basis, BilledStatement, Ruling
from ledgerd.carrier.billing.postings.entries import SIDES, Entry, Side
from ledgerd.carrier.billing.postings.lines import under_current_disputes
from ledgerd.carrier.billing.postings.views import Line, Signature
from ledgerd.rating.periods import Days


class ClosingMark(NamedTuple):
    """The fields of a ``BilledPeriod`` that relate a closing to the records of the books."""

    position: int | None = None
    entry_ids: tuple[str, ...] = ()
    separate_ids: tuple[str, ...] = ()
    listed_until_ms: int = 0


def mark_closing(closing: Closing, time_ms: int) -> ClosingMark:
    """Return the mark of a closing. time_ms: that of its step."""
    return ClosingMark(
        position=closing.books_position,
        entry_ids=tuple(entry.id for entry in closing.fees_and_notes),
        separate_ids=list_separate_ids(closing.bills or ()),
        listed_until_ms=time_ms if closing.books_position is None else 0,
    )


class SentStatement(NamedTuple):
    """A statement that a carrier has sent, or with which it has closed a period."""

    digest: bytes
    statement: Statement
    details: StatementDetails | None
    """None for a legacy statement."""
    height: int = 0
    """With ``time_ms``, the block of its message or step."""
    time_ms: int = 0
    fees_and_notes: tuple[records.Entry, ...] = ()
    """As in ``Closing``."""
    mark: ClosingMark = ClosingMark()

    @property
    def days(self) -> Days:
        """Return the first and the last day of its period."""
        return self.statement.period.first_day, self.statement.period.last_day

    @property
    def basis(self) -> Basis:
        """Return whose records count in it."""
        return Basis(self.statement.period.made_by, is_legacy=self.details is None)

    @property
    def cut_off(self) -> int:
        """Return the last block whose records it covers."""
        return self.height if self.details is None else min(self.details.height, self.height)

    @property
    def entries(self) -> list[Entry]:
        """Return its lines."""
        return statement_entries(self.statement, self.details)

    @property
    def billed(self) -> BilledStatement:
        """Return what it bills."""
        return BilledStatement(self.digest, self.days, self.basis, self.cut_off, self.entries)


class StatementHistory(ABC):
    """The statements of one account.

    Attributes:
        agreed: those that have closed their periods, in that order.
        periods: the digests that each party has signed.
        journal: has the bills of an own account.
    """

    agreed: list[BilledStatement]
    periods: Sequence[PeriodStatementDigests]
    is_own_records: ClassVar[bool] = False
    journal: OwnJournal | None = None

    def read_rulings(self) -> Sequence[Ruling]:
        """Return what the account's disputes mean for it, if it can have any."""
        return ()

    def lines_of(self, sent: SentStatement) -> list[Line]:
        """Return the lines of a statement as users see them."""
        lines = statement_lines(sent.statement, sent.details)
        return under_current_disputes(lines, sent.statement.period.members, self.read_rulings, sent.cut_off)

    @abstractmethod
    def find(self, digest: bytes | None) -> SentStatement | None:
        """Return the statement with a digest; None if it is missing or invalid."""

    @abstractmethod
    def list_all(self) -> list[SentStatement]:
        """Return all statements, whether or not they have closed their periods."""

    @abstractmethod
    def pending(self, side: Side) -> dict[Days, SentStatement]:
        """Return by period the statements of one party that wait for the other's signature."""

    @abstractmethod
    def signatures(self, sent: SentStatement, *, is_agreed: bool) -> list[Signature]:
        """Return who has signed a statement."""

    def latest_pending(self) -> dict[Days, SentStatement]:
        """Return by period the last statement that is waiting for a signature."""
        every = sorted((sent for side in SIDES for sent in self.pending(side).values()), key=lambda sent: sent.height)
        return {sent.days: sent for sent in every}


class ClosingHistory(StatementHistory):
    """The statements of an own account, each of which closed its period when it was made."""

    is_own_records = True

    def __init__(self, own: str, journal: OwnJournal) -> None:
        """Raises StoreError."""
        self.journal = journal
        self._statements = dict[bytes | None, SentStatement]()
        self._signatures = dict[bytes, Signature]()
        for entry in journal.entries():
            if (closing := entry.closing) is not None:
                digest = closing.digest
                overrides = list(map(comment_text, closing.overrides))
                self._statements[digest] = SentStatement(
                    digest,
                    closing.statement,
                    closing.details,
                    height=entry.height,
                    time_ms=closing.time_ms,
                    fees_and_notes=tuple(closing.fees_and_notes),
                    mark=mark_closing(closing, entry.time_ms),
                )
                self._signatures[digest] = Signature(own, "close", closing.actor, closing.time_ms, overrides)
        self.agreed = [sent.billed for sent in self._statements.values()]
        self.periods = [PeriodStatementDigests(*each.days, [each.digest] * 2, each.digest) for each in self.agreed]

    def find(self, digest: bytes | None) -> SentStatement | None:
        """Return the statement with a digest; None if there is none."""
        return self._statements.get(digest)

    def list_all(self) -> list[SentStatement]:
        """Return all statements, the earliest first."""
        return list(self._statements.values())

    def pending(self, side: Side) -> dict[Days, SentStatement]:  # noqa: ARG002
        """Return nothing, because no statement waits for a signature."""
        return {}

    def signatures(self, sent: SentStatement, *, is_agreed: bool) -> list[Signature]:  # noqa: ARG002
        """Return who has closed the period."""
        return [self._signatures[sent.digest]]
