"""Collects the books of the account with one partner, from the chain and the database of the settlement service.

Source: docs/settle/balances.md, "How calls are billed".
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from copy import copy
from dataclasses import replace
from functools import cached_property
from typing import Final

from ledger.errors import StoreDamaged
from ledger.state.agreements import pair_of
from ledger.state.disputes import is_over
from ledger.util.time_units import DAY_MS
from ledgerd.backup.books_gap import REMEDY, gap_of_settlement
from ledgerd.carrier.reconciliation import OpenItem
from ledgerd.rating.currencies import PlacesOf, iso_places, two_places
from ledgerd.rating.periods import Calendar, Days, format_day
from ledgerd.runtime.clock import now_ms
from ledgerd.settlement.accounts.books import Basis, Books, RateChange, Ruling
from ledgerd.settlement.accounts.entries import SIDES, Cause, Entry, make_entry, member_index
from ledgerd.settlement.accounts.lines import ID_DIGITS_SHOWN
from ledgerd.settlement.accounts.obstacles import (
    Threshold,
    find_disagreements,
    find_gaps,
    find_overcharges,
    find_overlap,
    find_unconfirmed,
)
from ledgerd.settlement.accounts.posting import Draft, deviation, draft_statement
from ledgerd.settlement.accounts.views import Obstacle
from ledgerd.settlement.agreements.agreed_terms import accepted_offers, read_partner_terms
from ledgerd.settlement.agreements.iso_rounding import is_iso_agreed
from ledgerd.settlement.agreements.reference_key_deletion import reference_keys_deleted_before
from ledgerd.settlement.calls.account_calls import read_calendar, read_events
from ledgerd.settlement.calls.call_database import DatabaseReader
from ledgerd.settlement.calls.call_sums import Breakdown, CallSums, make_call_groups, read_call_sums
from ledgerd.settlement.calls.partner_terms import PartnerTerms
from ledgerd.settlement.calls.rereading import find_unapplied
from ledgerd.settlement.history.dispute_history import DisputeCase, make_ruling, read_disputes
from ledgerd.settlement.history.note_history import find_notes
from ledgerd.settlement.history.notice_history import notices_of
from ledgerd.settlement.history.statement_history import SentStatement, StatementHistory
from ledgerd.settlement.messages.account_log import Step
from ledgerd.settlement.messages.account_messages import BillingTerms, default_billing
from ledgerd.settlement.messages.open_items import read_open_items
from ledgerd.settlement.messages.partner_messages import CarryOver
from ledgerd.settlement.messages.settlement_client import SettlementClient
from ledgerd.settlement.statements.missing_calls import find_missing_calls

SYNC_WAIT_S: Final = 20.0
"""Time to wait for the service to read the latest final block."""
NO_CURRENCY: Final = "XXX"
"""The code that ISO 4217 has for no currency."""


@contextmanager
def open_account(
    settlement: SettlementClient, tables: DatabaseReader, partner: str, *, wait_s: float = SYNC_WAIT_S
) -> Iterator[AccountState]:
    """Yield the account with a partner. Its calls stay as they are now until the ``with`` block ends."""
    settlement.check_member(partner)
    height = tables.as_of_height
    if height is None:
        height = settlement.signer.get("/v1/head")["final"]["height"]
        tables.wait_until_synced(height, wait_s)
    with tables.snapshot() as snapshot:
        yield AccountState(settlement, snapshot, partner, height)


@contextmanager
def open_period(
    settlement: SettlementClient, tables: DatabaseReader, partner: str, days: Days, *, wait_s: float = SYNC_WAIT_S
) -> Iterator[AccountState]:
    """Yield the account for a statement, as it is after the calls that it lacks were looked up.

    In the opposite order, a call that arrives in between would be neither on the statement nor an obstacle.
    """
    with open_account(settlement, tables, partner, wait_s=wait_s) as earlier:
        if find_overlap(earlier.closed, days) is not None or list(earlier.find_timing_obstacles(days)):
            yield earlier
            return
    items = earlier.read_open_items(days)
    with open_account(settlement, tables, partner, wait_s=wait_s) as account:
        account.open_items[days] = items
        yield account


def find_unfinished(calendar: Calendar, days: Days) -> Iterator[Obstacle]:
    """Yield the obstacle for a period that has not ended. The chain requires that it has ended in UTC as well."""
    zone = calendar.zone_on(days[1])
    if now_ms() < max(calendar.start_ms(days[1] + 1), (days[1] + 1) * DAY_MS):
        where = "UTC" if zone == "UTC" else f"{zone} and in UTC"
        yield Obstacle(
            "not-over", f"this period has not ended yet in {where}", "Wait until it ends, or settle individual days"
        )


class AccountState:
    """The account with one partner at one moment.

    Attributes:
        members: the two carriers, sorted by name; ``own`` is this one's index.
        terms: of each agreement, the latest last.
        is_synced: whether the calls reflect all final records, agreements and corrections.
        height: the last block whose records are in the books.
        open_items: by period, the calls that had not reached the account before this moment.
    """

    def __init__(self, settlement: SettlementClient, tables: DatabaseReader, partner: str, final_height: int) -> None:
        own = settlement.member_id
        self._settlement, self.partner = settlement, partner
        self.members, self.own = pair_of(own, partner), member_index(own, partner)
        self._events = read_events(tables, partner)
        # The state is read before the messages, so that none is missing that it names.
        periods, entry = settlement.statements_with(partner), settlement.agreement_with(partner)
        self.mail = settlement.correspondence(partner)
        self._links = [link for link in settlement.key_store.read_reference_keys() if link.member_id == partner]
        self.terms, _ = read_partner_terms(own, partner, self._links, entry, self.mail, self._events)
        self.history = StatementHistory(self.members, self.mail, periods, self._events)
        self.notes = find_notes(self.mail)
        self._use_calls(tables, final_height)

    def with_calls(self, tables: DatabaseReader, final_height: int) -> AccountState:
        """Return the account with the calls of a later snapshot. Its steps and keys must not have changed since."""
        account = copy(self)
        for name in vars(self):
            if isinstance(getattr(AccountState, name, None), cached_property):
                delattr(account, name)
        account._use_calls(tables, final_height)  # noqa: SLF001 - the same class
        return account

    def _use_calls(self, tables: DatabaseReader, final_height: int) -> None:
        self.tables, self.calendar = tables, read_calendar(tables, self.partner)
        self.is_synced = tables.wait_until_synced(final_height, 0) and not find_unapplied(tables, self.terms)
        journal, height = self._settlement.journal_of(self.partner), tables.read_position().height
        self.height = height if journal is None else journal.account_height(height)
        self.open_items: dict[Days, list[OpenItem]] = {}

    @cached_property
    def cases(self) -> list[DisputeCase]:
        """Return all disputes, the earliest first."""
        return read_disputes(self._settlement, self.partner, self.mail, accepted_offers(self._events, self.partner))

    @cached_property
    def closed(self) -> Books:
        """Return books that have only the agreed statements, which is enough to tell which periods are closed."""
        return Books(self.own, statements=self.history.agreed)

    @cached_property
    def rulings(self) -> list[Ruling]:
        """Return what the disputes mean for the account."""
        return [ruling for case in self.cases if (ruling := make_ruling(case, self.mail)) is not None]

    @cached_property
    def breakdown(self) -> Breakdown:
        """Return which calls the books must have apart."""
        named = {record for ruling in self.rulings for call in ruling.calls for record in call.records if record}
        cut_offs = {statement.height for statement in self.history.agreed}
        return Breakdown(self.partner, self.own, cut_offs, named, now_ms() // DAY_MS)

    @cached_property
    def sums(self) -> list[CallSums]:
        """Return the sums of all answered calls."""
        return read_call_sums(self.tables, self.breakdown) if self.tables.is_current_format else []

    @cached_property
    def books(self) -> Books:
        """Return the books."""
        changes = [change for terms in self.terms for change in terms.changes if change.is_rate]
        notices = {sent.id for terms in self.terms for sent in notices_of(terms)}
        return replace(
            self.closed,
            groups=make_call_groups(self.sums, self.breakdown),
            rulings=self.rulings,
            notes=[case.entry for case in self.notes if case.entry is not None],
            rate_changes=[RateChange(change.height, change.first_day, change.key in notices) for change in changes],
            final_before_day=self.final_before_day,
        )

    @cached_property
    def adjustments(self) -> Sequence[Entry]:
        """Return the lines that the next statement would have besides its own period."""
        # While calls are being read again, closed periods would seem to have lost them.
        return draft_statement(self.books, None, Basis(self.own)).entries if self.is_synced else []

    @property
    def final_before_day(self) -> int:
        """Return the first day for which both carriers still have all keys; 0 if none were deleted."""
        deleted = max(reference_keys_deleted_before(self.mail, member) for member in self.members)
        first_key_day = min((link.day for link in self._links), default=now_ms() // DAY_MS)
        if self._settlement.allows(Step.OFFER):
            offers = [offer for _, offer in accepted_offers(self._events, self.partner)]
        else:
            offers = [each.offered.offer for each in self.mail.offers]
        first_day = min((offer.first_day for offer in offers), default=0)
        before_day = max(deleted, first_key_day if first_key_day > first_day else 0)
        # Keys are for days in UTC, and a billing day may begin on the day before.
        return before_day and before_day + (self.calendar.start_ms(before_day) < before_day * DAY_MS)

    @cached_property
    def places_of(self) -> PlacesOf:
        """Return how the totals of a new statement are rounded."""
        return iso_places if is_iso_agreed(self.mail) else two_places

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
        draft, charged = draft_statement(self.books, days, basis), list[Entry]()
        for side in SIDES:
            currency = self.billing_on(days[1]).currencies[side]
            lines = [entry for entry in draft.entries if (entry.causes, entry.charged_by) == (Cause.CALLS, side)]
            charged += [line for line in lines if line.calls] or [make_entry(days, Cause.CALLS, side, currency)]
        return draft._replace(entries=[*charged, *(entry for entry in draft.entries if entry.causes != Cause.CALLS)])

    def find_timing_obstacles(self, days: Days) -> Iterator[Obstacle]:
        """Yield the reasons why the calls of a period are not all known yet."""
        yield from find_unfinished(self.calendar, days)
        if not self.is_synced:
            text = "the settlement service has not read all final records yet"
            yield Obstacle("unread", text, "Check that the service is running, and retry when it has caught up")
        elif self.mail.is_own_records and any(one.height > self.height for each in self.terms for one in each.changes):
            text = "the latest change of rates or calls takes effect with the next block"
            yield Obstacle("unread", text, "Retry in a minute")

    def read_open_items(self, days: Days) -> list[OpenItem]:
        """Return the calls of a period that have not reached the account by now. Raises ApiFault."""
        span_ms = self.calendar.start_ms(days[0]), self.calendar.start_ms(days[1] + 1)
        return read_open_items(self._settlement, self.partner, span_ms)

    def find_obstacles(self, days: Days, draft: Draft, received: SentStatement | None = None) -> list[Obstacle]:
        """Return the reasons why we cannot send a draft, or agree to the partner's statement that should equal it."""
        if (overlap := find_overlap(self.closed, days)) is not None:
            return [overlap]
        if timing := list(self.find_timing_obstacles(days)):
            return timing
        threshold = self.threshold_on(days[1])
        obstacles = [*self._find_missing_awards(), *find_gaps(draft), *find_unconfirmed(draft, threshold)]
        if (gap := gap_of_settlement(self._settlement.folder)) is not None:
            obstacles.insert(0, Obstacle("restored", f"the books may be incomplete {gap.interval}", REMEDY))
        obstacles += find_missing_calls(
            self.open_items[days] if days in self.open_items else self.read_open_items(days)
        )
        obstacles += self._find_billed_before(days, Basis(self.own) if received is None else received.basis)
        if sum(entry.causes == Cause.CALLS for entry in draft.entries) > len(SIDES):
            hint = "Settle the days before and after the change separately"
            obstacles.append(Obstacle("terms", "the currency changes within this period", hint))
        if received is not None:
            is_outdated = self._has_changed_since(received, draft)
            obstacles += find_disagreements(draft, received.entries, threshold, is_outdated=is_outdated)
            if draft.billed_height > received.cut_off and all(obstacle.code != "stale" for obstacle in obstacles):
                text = "the statement is out of date: some of its calls were recorded after it was created"
                obstacles.append(Obstacle("stale", text, "Ask the partner for a new statement, or send yours"))
        elif len(draft.entries) == len(SIDES) and not any(days[0] <= one.day <= days[1] for one in self.books.groups):
            obstacles.append(Obstacle("empty", "there are no calls or adjustments in this period"))
        else:
            obstacles += find_overcharges(draft, threshold)
        return sorted(obstacles, key=lambda obstacle: bool(obstacle.accept))

    def find_damage(self) -> Iterator[Obstacle]:
        """Yield the obstacle for damaged books, for a preview. A closing is refused by the books themselves."""
        if (journal := self._settlement.journal_of(self.partner)) is not None:
            try:
                journal.verify_with_log()
            except StoreDamaged as error:
                yield Obstacle("damaged", error.what, "Run the doctor to find the file, and restore it from a backup")

    def _find_billed_before(self, days: Days, basis: Basis) -> Iterator[Obstacle]:
        """Yield the obstacle for calls that a statement would bill, on days that a closed predecessor has billed."""
        messages = self.mail.account_messages(CarryOver)
        cuts = [cut for _, message, cut in messages if message.sender != self.partner]
        billed = [(first, last) for cut in cuts[-1:] for first, last, _ in cut.statements]
        for group in self.books.groups if billed else ():
            is_due = days[0] <= group.day <= days[1] or group.day in self.books.closed_by
            if is_due and group.counted(basis).calls and any(first <= group.day <= last for first, last in billed):
                text = f"{format_day(group.day)} contains calls, but was already billed on the closed chain"
                yield Obstacle(
                    "overlap",
                    text,
                    (
                        "Withdraw these calls. If any of them really arrived late, settle them with a credit or "
                        "debit note"
                    ),
                )
                return

    def _find_missing_awards(self) -> Iterator[Obstacle]:
        for case in self.cases:
            if is_over(case.state) and case.claim is not None and case.result is None:
                text = (
                    f"the arbiter's award in dispute {case.state.dispute_id.hex()[:ID_DIGITS_SHOWN]} has not "
                    "been received"
                )
                yield Obstacle("unread", text, "Ask the arbiter or the partner for the award file, and submit it")

    def is_outdated(self, sent: SentStatement, draft: Draft) -> bool:
        """Return whether a statement must be sent again. draft: the same period as it is now."""
        has_other_lines = self._has_changed_since(sent, draft) and deviation(draft.entries, sent.entries)
        return draft.billed_height > sent.cut_off or bool(has_other_lines)

    def _has_changed_since(self, sent: SentStatement, draft: Draft) -> bool:
        """Return whether anything that a statement depends on has changed since it was made."""
        heights = [draft.height, *(change.height for terms in self.terms for change in terms.changes)]
        if sent.details is not None:
            heights += [self.history.last_agreed_height, *(case.height for case in self.notes)]
        made_ms = sent.time_ms if sent.details is None else sent.details.time_ms
        ended_ms = [case.state.changed_ms for case in self.cases if is_over(case.state)]
        return max(heights) > sent.cut_off or max(ended_ms, default=0) > made_ms
