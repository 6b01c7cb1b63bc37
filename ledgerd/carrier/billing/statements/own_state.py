"""An own account at one moment. Its steps are in its journal, and one signature closes a period.

Source: docs/settle/own-records.md.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cached_property

from msgspec.structs import replace

from ledger.errors import ConfigError, StoreDamaged, StoreError
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.books.biller import list_late_entries, list_stated_entries
from ledgerd.carrier.billing.formats.account_parts import StatementDetails, clean_actor
from ledgerd.carrier.billing.formats.balance import statement_places
from ledgerd.carrier.billing.formats.comments import normalize_comment
from ledgerd.carrier.billing.formats.statement import StatementWithSecret, statement_digest
from ledgerd.carrier.billing.journal.logged_steps import home_of_account, log_of_account
from ledgerd.carrier.billing.journal.own_accounts import OwnAccount
from ledgerd.carrier.billing.journal.own_journal import JournalEntry
from ledgerd.carrier.billing.journal.own_steps import Closing
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.member_client import MemberClient
from ledgerd.carrier.billing.postings.lines import make_lines
from ledgerd.carrier.billing.postings.posting import Draft
from ledgerd.carrier.billing.postings.views import Account, Gap, Obstacle, StatementReview
from ledgerd.carrier.billing.statements.account_books import (
    find_fee_days,
    find_periods_of,
    make_periods,
    read_account_books,
    read_books_of,
)
from ledgerd.carrier.billing.statements.account_doubts import find_assumed_directions, find_missing_lrns
from ledgerd.carrier.billing.statements.account_state import AccountState, first_day_after_deletion
from ledgerd.carrier.billing.statements.chain_comparison import compare_with_chain
from ledgerd.carrier.billing.statements.closed_files import store_closed_files
from ledgerd.carrier.billing.statements.final_records import FinalRecords
from ledgerd.carrier.billing.statements.letterhead import read_addresses
from ledgerd.carrier.billing.statements.shortened_calls import find_shortened
from ledgerd.carrier.billing.statements.statement_bills import (
    has_books,
    open_biller,
    store_earlier_bills,
    with_draft_bill,
)
from ledgerd.carrier.billing.statements.statement_history import ClosingHistory
from ledgerd.carrier.billing.statements.unshifted_calls import find_unshifted
from ledgerd.carrier.billing.sums.period_quality import describe_period_quality
from ledgerd.carrier.billing.terms.own_account_terms import read_account_terms, read_own_corrections
from ledgerd.carrier.installation.books_log import BooksChanged
from ledgerd.carrier.installation.checkpoints import BooksBehind, next_books_range, read_anchor
from ledgerd.carrier.installation.reconciliation import OpenItem
from ledgerd.rating.periods import Days


class OwnAccountState(AccountState):
    """The account with a partner that does not run ledgerd."""

    def __init__(
        self,
        client: MemberClient,
        account: OwnAccount,
        tables: DatabaseReader,
        final_height: int,
        records: FinalRecords,
    ) -> None:
        """Raises LedgerError."""
        self._records = records
        self._journal = account.journal
        history = ClosingHistory(account.own, account.journal)
        self._schedule = account.schedule.read()
        self._corrections = read_own_corrections(account)
        self._links = [link for link in client.key_store.read_reference_keys() if link.member_id == account.partner]
        self._first_day = min((version.terms.first_day for version in account.journal.terms), default=0)
        terms, _ = read_account_terms(account, self._links)
        super().__init__(client, account.partner, terms, history)
        self._use_calls(tables, final_height)

    def _use_calls(self, tables: DatabaseReader, final_height: int) -> None:
        super()._use_calls(tables, final_height)
        self.height = self._journal.account_height(self.height)

    def _keys_deleted_before(self) -> int:
        return first_day_after_deletion(self._links, self._first_day)

    @property
    def has_iso_totals(self) -> bool:
        """Always true, because no partner's release has to support them."""
        return True

    def find_timing_obstacles(self, days: Days) -> Iterator[Obstacle]:
        """Yield the reasons why the calls of a period are not all known, or not all priced by the latest steps."""
        yield from super().find_timing_obstacles(days)
        if self.is_synced and any(change.height > self.height for terms in self.terms for change in terms.changes):
            text = "the latest change of rates or calls takes effect with the next block"
            yield Obstacle("unread", text, "Retry in a minute")

    def _find_doubtful_calls(self, days: Days) -> Iterator[OpenItem]:
        span_ms = self.calendar.start_ms(days[0]), self.calendar.start_ms(days[1] + 1)
        yield from find_unshifted(self._journal, self.tables, self.partner, span_ms)
        yield from find_shortened(self, self._journal, self._schedule, days)

    def _has_fees(self, days: Days) -> bool:
        entries = list_stated_entries(read_account_books(self._journal), self.partner, days, self._open_periods)
        return any(entry.creditor == "us" for entry in entries)

    @cached_property
    def _open_periods(self) -> list[Days]:
        return sorted(self.group_unbilled(()))

    def with_bill(self, review: StatementReview) -> StatementReview:
        """Return a draft with its bill. Damaged books are among its obstacles."""
        with suppress(StoreError):
            return with_draft_bill(review, self._journal, self._open_periods, review.earlier_drafts)
        return review

    def list_fee_periods(self, with_calls: Sequence[Days]) -> list[Days]:
        """Return the open periods that have fees but no calls. Raises StoreError."""
        cycle = self.billing_on(self.calendar.day_of(now_ms())).cycle
        fee_days = find_fee_days(read_books_of(self._journal), self.partner, cycle)
        return find_periods_of(fee_days, cycle, with_calls, [each.days for each in self.closed.in_force])

    def has_late_fees(self, days: Days) -> bool:
        """Return whether the document for a period would have a fee for days that are closed. Raises StoreError."""
        return bool(list_late_entries(read_account_books(self._journal), self.partner, days, self._open_periods))

    def find_damage(self) -> Iterator[Obstacle]:
        """Yield an obstacle if the journal, the rates, the log of the books or the company details are damaged."""
        try:
            self._journal.verify_with_log()
            self._check_anchored_books()
        except (BooksChanged, BooksBehind) as error:
            yield Obstacle("damaged", error.what, error.hint)
        except StoreDamaged as error:
            yield Obstacle("damaged", error.what, "Run the doctor to find the file, and restore it from a backup")
        try:
            read_addresses(home_of_account(self._journal.path.parent), self.members)
        except StoreError as error:
            yield Obstacle("damaged", error.what, error.hint)

    def _check_anchored_books(self) -> None:
        if (log := log_of_account(self._journal.path.parent)) is not None:
            next_books_range(log, read_anchor(self._client.signer))

    def find_doubts(self, days: Days | None = None) -> Iterator[Gap]:
        """Yield why the amount of an open period is in doubt; with None, why any amount of the account is."""
        yield from find_assumed_directions(self, days)
        open_days = max(self.books.closed_by, default=0) + 1, self.calendar.day_of(now_ms())
        yield from find_missing_lrns(self, self._schedule, days or open_days)

    def check_signable(self, days: Days, draft: Draft, *, is_overridden: bool) -> list[Obstacle]:  # noqa: ARG002
        """Raise LedgerError if the partner was removed, the books are damaged, or the calls differ from the chain."""
        if self._journal.listing.standing == "removed":
            raise ConfigError("this partner has been removed", actual=self.partner, hint="Add it again")
        self._journal.check_for_closing()
        self._check_anchored_books()
        return compare_with_chain(self, self._journal, self._records, [days, *(entry.days for entry in draft.entries)])

    def sign(
        self, stated: StatementWithSecret, details: StatementDetails, actor: str, overrides: Sequence[str]
    ) -> None:
        """Store the files of a statement, and then close its period in one step. Raises LedgerError."""
        days = (stated.statement.period.first_day, stated.statement.period.last_day)
        books = read_books_of(self._journal)
        digest = statement_digest(stated.statement)
        time_ms = now_ms()
        store_earlier_bills(self._journal, is_closing=True)
        lines = make_lines(details.entries, self.members, statement_places(details))
        biller = open_biller(self._journal, self._open_periods, books)
        billing = biller.close(days, digest.hex(), list(make_periods(lines, days, self.partner)), time_ms)
        closing = Closing(
            digest=digest,
            statement=stated.statement,
            secret=stated.secret,
            details=details,
            actor=clean_actor(actor),
            time_ms=time_ms,
            overrides=list(map(normalize_comment, overrides)),
            books_position=len(books.log),
            fees_and_notes=billing.entries,
            bills=billing.bills if has_books(self._journal) else None,
            takes_credit_in_turn=True,
            addresses=read_addresses(home_of_account(self._journal.path.parent), self.members),
            quality=describe_period_quality(self.tables, self.partner, days),
        )
        with self._journal.changing():
            height = self._journal.next_height(self._client.read_final_height())
            store_closed_files(self._journal, self._schedule, self, closing)
            self._journal.append(JournalEntry(now_ms(), height, closing=closing, actor=closing.actor))

    def describe(self, common: Account) -> Account:
        """Return the account with its corrections and its payment terms."""
        return replace(
            common,
            corrections=self._corrections.describe(),
            is_own_records=True,
            payment_days=self._journal.payment_days,
        )
