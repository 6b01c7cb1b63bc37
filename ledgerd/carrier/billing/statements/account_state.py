"""The account with one partner at one moment: its terms, statements and calls, and what stops its next statement.

Source: docs/settle/balances.md, "How calls are billed".
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Sequence
from copy import copy
from dataclasses import replace
from functools import cache, cached_property
from typing import Final, Self

from ledger.partner_references import ReferenceSecret
from ledger.state.agreements import pair_of
from ledger.texts import Command
from ledger.util.time_units import DAY_MS
from ledgerd.backup.books_gap import gap_of_settlement
from ledgerd.base.runtime.clock import STEP_GUARD, format_time, now_ms, system_ms
from ledgerd.carrier.billing.books.facts import OpenAmount
from ledgerd.carrier.billing.formats.account_parts import BillingTerms, StatementDetails, default_billing
from ledgerd.carrier.billing.formats.statement import StatementWithSecret
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.legs.rereading import find_unapplied
from ledgerd.carrier.billing.member_client import MemberClient
from ledgerd.carrier.billing.postings.books import Basis, Books, CallGroup, RateChange
from ledgerd.carrier.billing.postings.entries import SIDES, Cause, Entry, make_entry, member_index
from ledgerd.carrier.billing.postings.obstacles import (
    Threshold,
    find_gaps,
    find_overlap,
)
from ledgerd.carrier.billing.postings.posting import Draft, deviation, draft_statement
from ledgerd.carrier.billing.postings.views import Account, Gap, Obstacle, StatementReview
from ledgerd.carrier.billing.statements.missing_calls import find_missing_calls
from ledgerd.carrier.billing.statements.statement_history import SentStatement, StatementHistory
from ledgerd.carrier.billing.sums.account_calls import read_calendar
from ledgerd.carrier.billing.sums.call_sums import Breakdown, CallSums, make_call_groups, read_call_sums
from ledgerd.carrier.billing.terms.partner_terms import PartnerTerms
from ledgerd.carrier.installation.reconciliation import OpenItem
from ledgerd.rating.currencies import PlacesOf, iso_places, two_places
from ledgerd.rating.periods import Calendar, Days, period_of

NO_CURRENCY: Final = "XXX"
"""The code that ISO 4217 has for no currency."""
NOT_SYNCED: Final = "the settlement service has not read all final records yet"
EMPTY_PERIOD: Final = "there are no calls or adjustments in this period"


def find_unfinished(calendar: Calendar, days: Days) -> Iterator[Obstacle]:
    """Yield the obstacle for a period that has not ended. The chain requires that it has ended in UTC as well."""
    zone = calendar.zone_on(days[1])
    if STEP_GUARD.is_holding:
        # A statement would have the earlier date for ever.
        yield Obstacle(
            "not-over",
            f"the clock has jumped to {format_time(system_ms())[:10]}, and that date has not been confirmed",
            "Correct the clock, or confirm today's date",
            command=str(Command("ledgerctl confirm-clock YYYY-MM-DD")),
        )
    elif now_ms() < max(calendar.start_ms(days[1] + 1), (days[1] + 1) * DAY_MS):
        where = "UTC" if zone == "UTC" else f"{zone} and in UTC"
        yield Obstacle(
            "not-over", f"this period has not ended yet in {where}", "Wait until it ends, or settle individual days"
        )


class AccountState(ABC):
    """The account with one partner at one moment.

    Attributes:
        members: the two carriers, sorted by name; ``own`` is this one's index.
        terms: each version, the latest last.
        history: its statements.
        is_synced: whether the calls reflect all final records, agreements and corrections.
        height: the last block whose records are in the books.
        open_items: by period, the calls that had not reached the account before this moment.
        notices: by period, what the carrier's service said about its sources when those were read.
    """

    def __init__(
        self, client: MemberClient, partner: str, terms: list[PartnerTerms], history: StatementHistory
    ) -> None:
        """A subclass reads its steps first, and then calls ``_use_calls``."""
        self._client = client
        self.partner = partner
        self.terms = terms
        self.history = history
        self.members = pair_of(client.member_id, partner)
        self.own = member_index(client.member_id, partner)

    def with_calls(self, tables: DatabaseReader, final_height: int) -> Self:
        """Return the account with the calls of a later snapshot. Its steps and keys must not have changed since."""
        account = copy(self)
        for name in vars(self):
            if isinstance(getattr(type(self), name, None), cached_property):
                delattr(account, name)
        account._use_calls(tables, final_height)  # noqa: SLF001 - the same class
        return account

    def _use_calls(self, tables: DatabaseReader, final_height: int) -> None:
        self.tables = tables
        self.calendar = read_calendar(tables, self.partner)
        self.is_synced = tables.wait_until_synced(final_height, 0) and not find_unapplied(tables, self.terms)
        self.height = tables.read_position().height
        self.open_items: dict[Days, list[OpenItem]] = {}
        self.notices: dict[Days, list[str]] = {}

    @cached_property
    def closed(self) -> Books:
        """Return books that have only the agreed statements, which is enough to tell which periods are closed."""
        return Books(self.own, statements=self.history.agreed)

    @cached_property
    def breakdown(self) -> Breakdown:
        """Return which calls the books must have apart."""
        cut_offs = {statement.height for statement in self.history.agreed}
        return Breakdown(self.partner, self.own, cut_offs, self._disputed_records(), now_ms() // DAY_MS)

    def _disputed_records(self) -> set[str]:
        return set()

    @cached_property
    def sums(self) -> list[CallSums]:
        """Return the sums of all answered calls."""
        return read_call_sums(self.tables, self.breakdown) if self.tables.is_current_format else []

    @cached_property
    def books(self) -> Books:
        """Return the books."""
        return self._collect_books()

    def _collect_books(self) -> Books:
        changes = [change for terms in self.terms for change in terms.changes if change.is_rate]
        return replace(
            self.closed,
            groups=make_call_groups(self.sums, self.breakdown),
            rate_changes=[RateChange(change.height, change.first_day, is_notice=False) for change in changes],
            final_before_day=self.final_before_day,
        )

    @cached_property
    def adjustments(self) -> Sequence[Entry]:
        """Return the lines that the next statement would have besides its own period."""
        # While calls are being read again, closed periods would seem to have lost them.
        return draft_statement(self.books, None, Basis(self.own)).entries if self.is_synced else []

    @property
    def final_before_day(self) -> int:
        """Return the first day whose calls can still be read and corrected; 0 if no link keys were deleted."""
        before_day = self._keys_deleted_before()
        # Keys are for days in UTC, and a billing day may begin on the day before.
        return before_day and before_day + (self.calendar.start_ms(before_day) < before_day * DAY_MS)

    def list_deletion_reports(self) -> list[tuple[int, int]]:
        """Return the block and the day of each message that reports deleted link keys, if the account has messages."""
        return []

    @abstractmethod
    def _keys_deleted_before(self) -> int:
        """Return the day in UTC before which link keys were deleted; 0 if none were."""

    @property
    @abstractmethod
    def has_iso_totals(self) -> bool:
        """Whether new statements round their totals to the ISO 4217 decimals of their currencies, instead of two."""

    @cached_property
    def places_of(self) -> PlacesOf:
        """Return how the totals of a new statement are rounded."""
        return iso_places if self.has_iso_totals else two_places

    def terms_on(self, day: int) -> PartnerTerms:
        """Return the agreement that applies on a day, or the first one for an earlier day."""
        begun = [terms for terms in self.terms if terms.first_day <= day] or self.terms[:1]
        return begun[-1] if begun else PartnerTerms(self.partner, 1)

    def billing_on(self, day: int) -> BillingTerms:
        """Return the billing terms that apply on a day."""
        terms = self.terms_on(day)
        return terms.billing or default_billing(terms.currency or NO_CURRENCY)

    def threshold_on(self, day: int) -> Threshold:
        """Return the dispute threshold that applies on a day."""
        billing = self.billing_on(day)
        return Threshold(billing.threshold_ppm, billing.threshold)

    def draft(self, days: Days, basis: Basis) -> Draft:
        """Return the statement of an open period. It begins with a line for the calls that each carrier charges."""
        draft = draft_statement(self.books, days, basis)
        charged = list[Entry]()
        for side in SIDES:
            currency = self.billing_on(days[1]).currencies[side]
            lines = [entry for entry in draft.entries if (entry.causes, entry.charged_by) == (Cause.CALLS, side)]
            charged += [line for line in lines if line.calls] or [make_entry(days, Cause.CALLS, side, currency)]
        return draft._replace(entries=[*charged, *(entry for entry in draft.entries if entry.causes != Cause.CALLS)])

    def group_unbilled(self, pending: Sequence[Days]) -> dict[Days, list[CallGroup]]:
        """Return the calls of each period that has no statement. pending: the periods that await a signature."""
        books = self.books
        unbilled = dict[Days, list[CallGroup]]()
        open_parts = cache(books.open_parts)
        for group in books.groups:
            if group.day not in books.closed_by and not any(first <= group.day <= last for first, last in pending):
                parts = open_parts(period_of(group.day, self.billing_on(group.day).cycle))
                unbilled.setdefault(next(part for part in parts if part[0] <= group.day <= part[1]), []).append(group)
        return unbilled

    def with_bill(self, review: StatementReview) -> StatementReview:
        """Return a draft with its bill, if the account has bills."""
        return review

    def find_timing_obstacles(self, days: Days) -> Iterator[Obstacle]:
        """Yield the reasons why the calls of a period are not all known yet."""
        yield from find_unfinished(self.calendar, days)
        if not self.is_synced:
            yield Obstacle("unread", NOT_SYNCED, "Check that the service is running, and retry when it has caught up")

    def read_open_items(self, days: Days) -> list[OpenItem]:
        """Return the calls of a period that have not reached the account by now. Raises ApiFault."""
        span_ms = self.calendar.start_ms(days[0]), self.calendar.start_ms(days[1] + 1)
        if (reconciliation := self._client.read_reconciliation(self.partner, span_ms)) is None:
            return []
        self.notices[days] = reconciliation.notices
        return reconciliation.items

    def find_obstacles(self, days: Days, draft: Draft, received: SentStatement | None = None) -> list[Obstacle]:
        """Return the reasons why we cannot sign a draft, or agree to the partner's statement that should equal it."""
        if (overlap := find_overlap(self.closed, days)) is not None:
            return [overlap]
        if timing := list(self.find_timing_obstacles(days)):
            return timing
        obstacles = []
        if (gap := gap_of_settlement(self._client.folder)) is not None:
            what = "the trunks lack changes that were made" if gap.is_of_trunks else "the books may be incomplete"
            obstacles.append(Obstacle("restored", f"{what} {gap.interval}", gap.remedy))
        obstacles += self._find_uncertain_amounts(days, draft)
        items = self.open_items[days] if days in self.open_items else self.read_open_items(days)
        obstacles += find_missing_calls([*items, *self._find_doubtful_calls(days)])
        if sum(entry.causes == Cause.CALLS for entry in draft.entries) > len(SIDES):
            hint = "Settle the days before and after the change separately"
            obstacles.append(Obstacle("terms", "the currency changes within this period", hint))
        has_calls = any(days[0] <= group.day <= days[1] for group in self.books.groups)
        if received is None and len(draft.entries) == len(SIDES) and not has_calls and not self._has_fees(days):
            obstacles.append(Obstacle("empty", EMPTY_PERIOD))
        obstacles += self._find_conflicts(days, draft, received)
        return sorted(obstacles, key=lambda obstacle: bool(obstacle.accept))

    def _has_fees(self, days: Days) -> bool:  # noqa: ARG002
        """Return whether the document for a period has a fee besides its calls."""
        return False

    def list_fee_periods(self, with_calls: Sequence[Days]) -> list[Days]:  # noqa: ARG002
        """Return the open periods that have fees but no calls."""
        return []

    def has_late_fees(self, days: Days) -> bool:  # noqa: ARG002
        """Return whether the document for a period would have a fee for days that are closed."""
        return False

    def _find_uncertain_amounts(self, days: Days, draft: Draft) -> Iterable[Obstacle]:  # noqa: ARG002
        """Return the obstacles for parts of a draft that have no price, or no evidence."""
        return find_gaps(draft)

    def _find_doubtful_calls(self, days: Days) -> Iterable[OpenItem]:  # noqa: ARG002
        """Return the account's own calls that a person has to accept together with the missing ones."""
        return ()

    def _find_conflicts(self, days: Days, draft: Draft, received: SentStatement | None) -> Iterable[Obstacle]:  # noqa: ARG002
        """Return the obstacles that result from the partner's records and statements, if it has any."""
        return ()

    def find_damage(self) -> Iterable[Obstacle]:
        """Return the obstacles for the account's own files, for a preview. ``check_signable`` refuses a closing."""
        return ()

    @abstractmethod
    def find_doubts(self, days: Days | None = None) -> Iterable[Gap]:
        """Return why the amount of an open period is in doubt; with None, why any amount of the account is."""

    @abstractmethod
    def check_signable(self, days: Days, draft: Draft, *, is_overridden: bool) -> list[Obstacle]:
        """Raise LedgerError if a draft cannot be signed, even with gaps. is_overridden: a user accepted obstacles.

        Returns the further obstacles that take too long to find for a preview.
        """

    @abstractmethod
    def sign(
        self, stated: StatementWithSecret, details: StatementDetails, actor: str, overrides: Sequence[str]
    ) -> None:
        """Record our statement of a period. overrides: what the actor accepted. Raises LedgerError."""

    @abstractmethod
    def describe(self, common: Account) -> Account:
        """Return the account as users see it, given the parts that any account has."""

    def list_claims(self) -> Iterable[OpenAmount]:
        """Return the amounts that either party claims, if the account allows disputes."""
        return ()

    def is_outdated(self, sent: SentStatement, draft: Draft) -> bool:
        """Return whether a statement must be sent again. draft: the same period as it is now."""
        has_other_lines = deviation(draft.entries, sent.entries) and self._has_changed_since(sent, draft)
        return draft.billed_height > sent.cut_off or bool(has_other_lines)

    def _has_changed_since(self, sent: SentStatement, draft: Draft) -> bool:
        """Return whether anything that a statement depends on has changed since it was made."""
        return max([draft.height, *(change.height for terms in self.terms for change in terms.changes)]) > sent.cut_off


def first_day_after_deletion(links: Sequence[ReferenceSecret], first_day: int) -> int:
    """Return the first day of an account's link keys if those since its first day were deleted; otherwise 0."""
    first_key_day = min((link.day for link in links), default=now_ms() // DAY_MS)
    return first_key_day if first_key_day > first_day else 0
