"""Computes the lines of the next statement.

A statement has the calls of its own period, and for each closed period the difference between what it is worth now and
what agreed statements have billed for it. So all statements together bill every call exactly once, whatever changes
and in whichever order.

Source: docs/settle/balances.md, "How calls are billed".
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import chain
from typing import NamedTuple

from ledgerd.carrier.billing.postings.books import NOTHING, Basis, Books, CallGroup, Ruling, Sums
from ledgerd.carrier.billing.postings.entries import ENTRIES_MAX, SIDES, Cause, Entry, Side, make_entry, other_side
from ledgerd.carrier.billing.postings.rulings import (
    DecidedCall,
    decide_calls,
    lump_sum,
    unconfirmed_price,
    unnamed_gain,
)
from ledgerd.carrier.billing.postings.tolerated import Tolerated, add_tolerated
from ledgerd.rating.periods import Days


class Difference(NamedTuple):
    """Calls that the two carriers recorded differently, and the sum of their absolute differences in price."""

    calls: int = 0
    amount: int = 0


class Draft(NamedTuple):
    """The lines of a statement, and what is in doubt about the calls that it bills for the first time."""

    entries: list[Entry]
    """The calls of its own period first."""
    differences: dict[str, Difference]
    """By currency, without calls that a dispute has decided or whose difference is unknown."""
    unpriced: Sums
    """Includes ``unrated``."""
    waiting: Sums
    """Calls for which the other carrier's record may still arrive."""
    lacks_terms: bool
    height: int
    """The last block that changed a call of its period or of a closed one."""
    billed_height: int
    """The block by which each call that it charges for had a record."""
    repriced: dict[str, int]
    """By currency: how much more we lose by differences that we have accepted, because their prices have changed."""
    unconfirmed: dict[str, int]
    """By currency: what the partner gains by figures in its claims that our records cannot confirm."""
    tolerated: dict[str, Tolerated]
    """By currency. ``differences`` includes the part that counts towards the dispute threshold."""
    unknown: Sums
    """Calls that differ by an unknown amount, because the partner's record has no price."""
    unrated: Sums
    """Calls of closed periods that have no price at new rates. What was billed for them is refunded."""


class _Key(NamedTuple):
    """What amounts are posted to: a period, a direction and a currency."""

    days: Days
    charged_by: Side
    currency: str


def draft_statement(books: Books, days: Days | None, basis: Basis) -> Draft:
    """Return the next statement. days: its period, which must be open; None for the adjustments alone."""
    return _Poster(books, days, basis).draft()


def deviation(expected: Sequence[Entry], stated: Sequence[Entry]) -> dict[str, int]:
    """Return by how much two statements differ in each currency: the sum over their periods, disputes and notes."""
    apart = Counter[tuple[str, Days, bytes | Side]]()
    for entries, sign in ((expected, 1), (stated, -1)):
        for entry in entries:
            subject = entry.charged_by if entry.reference is None else entry.reference
            apart[entry.currency, entry.days, subject] += sign * _net(entry)
    totals = Counter[str]()
    for (currency, _, _), amount in apart.items():
        totals[currency] += abs(amount)
    return dict(+totals)


def sum_tolerated(groups: Sequence[CallGroup]) -> dict[str, Tolerated]:
    """Return by currency the matched calls that the partner charges for at another price than our records give."""
    currencies = sorted({group.currency for group in groups if any(group.tolerated)})
    return {name: add_tolerated(group.tolerated for group in groups if group.currency == name) for name in currencies}


def sum_differences(groups: Sequence[CallGroup]) -> dict[str, Difference]:
    """Return by currency the differences that count towards the dispute threshold."""
    differing = [group for group in groups if group.outcome == "differs"]
    parts = [(group.currency, group.calls - group.unknown.calls, group.apart) for group in differing]
    parts += [(currency, *tolerated.counted) for currency, tolerated in sum_tolerated(groups).items()]
    totals: dict[str, Difference] = {}
    for currency, calls, amount in parts:
        if calls:
            before = totals.get(currency, Difference())
            totals[currency] = Difference(before.calls + calls, before.amount + amount)
    return totals


def _net(entry: Entry) -> int:
    """Return the amount of a line in favour of the first carrier."""
    return -entry.amount if entry.charged_by else entry.amount


def _first_height(group: CallGroup) -> int:
    """Return the block by which one of the carriers had recorded a group's calls."""
    return min((height for height in group.heights if height), default=0)


def _day_of(call: DecidedCall) -> int:
    return call.ruling.day if call.group is None else call.group.day


def _find_final_periods(books: Books) -> set[Days]:
    """Return the closed periods whose calls cannot be valued again. What was billed for them stands."""
    days_without_terms = {group.day for group in books.groups if not group.currency}
    final = set()
    for statement in books.in_force:
        first_day, last_day = statement.days
        lacks_terms = any(first_day <= day <= last_day for day in days_without_terms)
        if lacks_terms or not statement.is_readable or first_day < books.final_before_day:
            final.add(statement.days)
    return final


def _make_entry(key: _Key, causes: Cause, sums: Sums, reference: bytes | None = None) -> Entry:
    return make_entry(
        key.days,
        causes,
        key.charged_by,
        key.currency,
        reference=reference,
        calls=sums.calls,
        seconds=sums.seconds,
        amount=sums.amount,
        unpriced=sums.unpriced,
    )


class _Poster:
    """Posts the books to the periods once, for one statement."""

    def __init__(self, books: Books, days: Days | None, basis: Basis) -> None:
        self._books = books
        self._days = days
        self._basis = basis
        self._final = _find_final_periods(books)
        self._billed_entries = list(chain.from_iterable(statement.entries for statement in books.in_force))
        self._decided = list(decide_calls(books))
        self._new = defaultdict[_Key, Sums](Sums)
        """Calls that no statement has billed as they are now."""
        self._causes = defaultdict[_Key, Cause](lambda: Cause(0))
        self._changed = defaultdict[_Key, Sums](Sums)
        """What the other calls are worth now, less everything that was billed for calls."""
        self._disputes = Counter[tuple[bytes, _Key]]()
        """What disputes add to the calls, less what was billed for them."""
        self._revalued = Counter[_Key]()
        """By how much the adjustments change the amounts of calls that were billed before."""
        self._notes = {note.reference: note for note in books.notes}
        """The notes that are still to be billed."""

    def draft(self) -> Draft:
        """Return the statement."""
        new_groups = [group for group in self._books.groups if self._post_calls(group)]
        self._post_disputes()
        self._subtract_billed()
        entries = [*self._call_entries(), *self._dispute_entries()]
        entries.sort(key=lambda entry: (entry.days != self._days, entry.days, entry.causes, entry.charged_by))
        entries += self._notes.values()
        if self._basis.is_legacy:
            # A statement of release 1.0.0 has neither adjustments nor notes.
            entries = [entry for entry in entries if entry.days == self._days and entry.causes != Cause.NOTE]
        return self._with_doubts(entries[:ENTRIES_MAX], new_groups)

    def _period_of(self, day: int) -> Days | None:
        """Return the closed period or the statement's period that has a day; None if it is billed later."""
        if day in self._books.closed_by:
            return self._books.in_force[self._books.closed_by[day]].days
        if self._days is None:
            return None
        first_day, last_day = self._days
        return self._days if first_day <= day <= last_day else None

    def _basis_of(self, day: int, height: int = 0) -> Basis:
        """Return whose record counts for a call: as on the statement that billed it, or else as on this one."""
        billed = self._books.billed_on(day, height)
        return self._basis if billed is None else billed.basis

    def _basis_of_group(self, group: CallGroup) -> Basis:
        return self._basis_of(group.day, max(group.heights))

    def _post_calls(self, group: CallGroup) -> bool:
        """Post a group of calls to its period; return whether this statement bills them."""
        days = self._period_of(group.day)
        if days is None or (self._basis.is_legacy and days != self._days):
            return False
        key = _Key(days, group.charged_by, group.currency)
        billed = self._books.billed_on(group.day, max(group.heights))
        if billed is not None:
            self._changed[key] = self._changed[key].plus(group.counted(billed.basis))
            return False
        # A final period refunds nothing, so a call that may have been billed there would be billed twice.
        if days in self._final and (group.is_corrected or self._books.billed_on(group.day, _first_height(group))):
            return False
        if group.currency:
            self._new[key] = self._new[key].plus(group.counted(self._basis))
            self._causes[key] |= Cause.CORRECTION if group.is_corrected else Cause.LATE
        return True

    def _post_disputes(self) -> None:
        """Post the difference between the decided cost of calls and the amount at which they are posted as calls."""
        replaced = set[CallGroup]()
        shares = Counter[bytes]()
        for call in self._decided:
            ruling = call.ruling
            group = call.group
            shares[ruling.dispute_id] += call.share
            days = self._period_of(_day_of(call))
            if days is None:
                continue
            # After a lapsed claim, the cost comes from the call's record, and so has its currency.
            currency = group.currency if group is not None and ruling.outcome == "lapsed" else ruling.currency
            self._disputes[ruling.dispute_id, _Key(days, call.charged_by, currency)] += call.cost
            # Two decided calls may be one call in our books, which must be taken back only once.
            if group in replaced:
                continue
            if group is not None:
                replaced.add(group)
                currency = group.currency or currency
            self._disputes[ruling.dispute_id, _Key(days, call.charged_by, currency)] -= self._posted_amount(call, days)
        for ruling in self._books.rulings:
            days = self._period_of(ruling.day)
            if days is not None:
                amount = lump_sum(ruling, self._basis_of(ruling.day).sender, shares[ruling.dispute_id])
                self._disputes[ruling.dispute_id, _Key(days, ruling.opener, ruling.currency)] += amount

    def _posted_amount(self, call: DecidedCall, days: Days) -> int:
        """Return the amount at which a decided call is in the lines for calls."""
        if days in self._final:
            return call.claimed.amounts[self._basis_of(_day_of(call)).sender]
        return 0 if call.group is None else call.group.counted(self._basis_of_group(call.group)).amount

    def _subtract_billed(self) -> None:
        for entry in self._billed_entries:
            days = self._period_of(entry.first_day)
            if entry.causes == Cause.NOTE:
                self._subtract_note(entry)
            elif days is not None:
                key = _Key(days, entry.charged_by, entry.currency)
                if entry.reference is not None:
                    self._disputes[entry.reference, key] -= entry.amount
                else:
                    refund = Sums(-entry.calls, -entry.seconds, -entry.amount, -entry.unpriced)
                    self._changed[key] = self._changed[key].plus(refund)

    def _subtract_note(self, billed: Entry) -> None:
        """Take a billed note off the open ones. If two statements were agreed at once, both may have it."""
        known = self._notes.pop(billed.reference, None)
        amount = (0 if known is None else known.amount) - billed.amount
        if amount and any(note.reference == billed.reference for note in self._books.notes):
            key = _Key(billed.days, billed.charged_by, billed.currency)
            self._notes[billed.reference] = _make_entry(key, Cause.NOTE, Sums(amount=amount), billed.reference)

    def _call_entries(self) -> Iterator[Entry]:
        for key in sorted({*self._new, *self._changed}):
            new = self._new[key]
            changed = NOTHING if key.days in self._final else self._changed[key]
            if key.days == self._days:
                yield _make_entry(key, Cause.CALLS, new)
                if changed.amount:
                    yield _make_entry(key, Cause.RECOUNT, changed)
            else:
                yield from self._adjustments(key, new, changed)

    def _adjustments(self, key: _Key, new: Sums, changed: Sums) -> Iterator[Entry]:
        """Yield the lines for the calls of one direction in a closed period."""
        first_day, last_day = key.days
        last_height = max(statement.height for statement in self._books.statements_for(first_day))
        has_new_rates = self._books.has_new_rates(last_day, last_height)
        causes = self._causes[key]
        self._revalued[key] = changed.amount
        if causes and (changed.calls or changed.seconds):
            # Calls that were billed before have changed: their old amount is taken back in the same line.
            new = new.plus(changed)
            changed = NOTHING
            self._revalued[key] = new.amount
            if has_new_rates:
                causes |= Cause.RATE
        if new.calls or new.amount or new.unpriced > 0:
            yield _make_entry(key, causes, new)
        # If a number was erased from the vault, the price that was billed for its call stands.
        has_lost_prices = changed.unpriced > 0 and not changed.calls and not has_new_rates
        if changed.amount and not has_lost_prices:
            has_gained_prices = changed.unpriced < 0
            yield _make_entry(key, Cause.RATE if has_new_rates or has_gained_prices else Cause.RECOUNT, changed)

    def _dispute_entries(self) -> Iterator[Entry]:
        ended = {ruling.dispute_id for ruling in self._books.rulings if ruling.outcome != "open"}
        lapsed = {ruling.dispute_id for ruling in self._books.rulings if ruling.outcome == "lapsed"}
        subjects = {(dispute_id, key.days, key.currency) for dispute_id, key in self._disputes}
        for dispute_id, days, currency in sorted(subjects):
            # What was billed stands if the claim cannot be read, or its calls cannot be valued again.
            if dispute_id not in ended or (days in self._final and dispute_id in lapsed):
                continue
            amounts = [self._disputes[dispute_id, _Key(days, side, currency)] for side in SIDES]
            # A credit by release 1.0.0 names its receiver, not the direction of the calls.
            if amounts[0] == amounts[1] and days != self._days:
                continue
            for side, amount in zip(SIDES, amounts, strict=True):
                if amount:
                    yield _make_entry(_Key(days, side, currency), Cause.DISPUTE, Sums(amount=amount), dispute_id)

    def _with_doubts(self, entries: list[Entry], new_groups: Sequence[CallGroup]) -> Draft:
        decided = {call.group for call in self._decided}
        undecided = [group for group in new_groups if group not in decided]
        unrated = self._unrated(entries, {*new_groups, *decided})
        unpriced = unrated
        unknown = NOTHING
        waiting = NOTHING
        for group in undecided:
            if group.outcome == "waiting":
                waiting = waiting.plus(Sums(group.calls, sum(sums.seconds for sums in group.recorded)))
            # A price is in doubt if the record that counts lacks it, or if ours does.
            doubtful = max(group.counted(self._basis), group.recorded[self._books.own], key=lambda sums: sums.unpriced)
            unpriced = unpriced.plus(Sums(doubtful.unpriced, doubtful.unpriced_seconds))
            if group.unknown.calls > doubtful.unpriced:
                unknown = unknown.plus(group.unknown).plus(Sums(-doubtful.unpriced, -doubtful.unpriced_seconds))
        in_periods = (group for group in self._books.groups if self._period_of(group.day))
        charged = (group for group in new_groups if group.counted(self._basis).amount)
        return Draft(
            entries=entries,
            differences=sum_differences(undecided),
            unpriced=unpriced,
            waiting=waiting,
            lacks_terms=any(not group.currency for group in new_groups),
            height=max((max(group.heights) for group in in_periods), default=0),
            billed_height=max(map(_first_height, charged), default=0),
            repriced=self._repriced(entries, new_groups),
            unconfirmed=self._unconfirmed(entries, new_groups),
            tolerated=sum_tolerated(undecided),
            unknown=unknown,
            unrated=unrated,
        )

    def _unrated(self, entries: Sequence[Entry], left_out: set[CallGroup | None]) -> Sums:
        """Return the billed calls without a price in the periods that new rates adjust."""
        rerated = {(entry.days, entry.charged_by) for entry in entries if entry.causes & Cause.RATE}
        total = NOTHING
        for group in self._books.groups:
            if rerated and (self._period_of(group.day), group.charged_by) in rerated and group not in left_out:
                sums = group.counted(self._basis_of_group(group))
                total = total.plus(Sums(sums.unpriced, sums.unpriced_seconds))
        return total

    def _loss(self, charged_by: Side, amount: int) -> int:
        """Return what a charge costs us; 0 if it is in our favour."""
        return max(0, -amount if charged_by == self._books.own else amount)

    def _repriced(self, entries: Sequence[Entry], new_groups: Sequence[CallGroup]) -> dict[str, int]:
        """Return what new prices add to differences for which the partner's record counts already.

        Accepting a difference, or giving up a claim, is a decision about an amount. The price of a call that only the
        partner recorded is even the partner's word alone.
        """
        partner = other_side(self._books.own)
        decided = {call.group for call in self._decided}
        new = set(new_groups)
        losses = Counter({key: self._loss(key.charged_by, amount) for key, amount in self._revalued.items()})
        accepted = Counter[_Key]()
        for group in self._books.groups:
            days = self._period_of(group.day)
            if days is None or group.outcome != "differs" or group in decided:
                continue
            key = _Key(days, group.charged_by, group.currency)
            if group in new:
                # The draft already reports this among its differences.
                losses[key] -= group.apart
            elif self._basis_of_group(group).sender == partner:
                accepted[key] += group.apart
        totals = Counter[str]()
        # For each key, "&" gives the smaller of the two amounts, if it is positive.
        for key, amount in (accepted & losses).items():
            totals[key.currency] += amount
        with_lines = {(entry.days, entry.charged_by) for entry in entries}
        for call in self._decided:
            is_given_up = call.ruling.outcome == "lapsed" and call.ruling.opener != partner
            if is_given_up and call.group and (self._period_of(call.group.day), call.charged_by) in with_lines:
                loss = self._loss(call.charged_by, call.cost - call.claimed.amounts[partner])
                totals[call.group.currency] += min(loss, call.group.apart)
        return dict(+totals)

    def _unconfirmed(self, entries: Sequence[Entry], new_groups: Sequence[CallGroup]) -> dict[str, int]:
        """Return what the partner's settled claims on this statement give it beyond their result, on its word alone."""
        partner = other_side(self._books.own)
        settled = [ruling for ruling in self._books.rulings if ruling.outcome == "settled"]
        their_claims = {ruling.dispute_id: ruling for ruling in settled if ruling.opener == partner}
        with_lines = {entry.reference for entry in entries}
        new = set(new_groups)
        totals = Counter[str]()
        for dispute_id, ruling in their_claims.items():
            if dispute_id in with_lines:
                totals.update(self._excess_in_final_periods(ruling, entries))
                if self._basis_of(ruling.day).sender == partner and self._period_of(ruling.day) not in self._final:
                    totals[ruling.currency] += max(0, -unnamed_gain(ruling))
        for call in self._decided:
            group = call.group
            days = self._period_of(_day_of(call))
            if call.ruling.dispute_id not in their_claims or days is None or days in self._final:
                continue
            # A dispute has no line if its calls are posted at the cost that it decided.
            is_revalued = group is not None and self._revalued[_Key(days, group.charged_by, group.currency)]
            if call.ruling.dispute_id in with_lines or group in new or is_revalued:
                for currency, amount in unconfirmed_price(call).items():
                    totals[currency] += self._loss(call.charged_by, amount)
        return dict(+totals)

    def _excess_in_final_periods(self, ruling: Ruling, entries: Sequence[Entry]) -> Counter[str]:
        """Return what a partner's claim gains beyond its result in periods whose calls cannot be valued again."""
        gained = Counter[str]()
        for entry in entries:
            if entry.reference == ruling.dispute_id and entry.days in self._final:
                gained[entry.currency] += entry.amount if entry.charged_by == ruling.opener else -entry.amount
        # The result is due once, on the first statement that has the dispute.
        if not any(entry.reference == ruling.dispute_id for entry in self._billed_entries):
            gained[ruling.currency] -= ruling.result
        return +gained
