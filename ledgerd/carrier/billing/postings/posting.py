"""Computes the lines of the next statement between two carriers. No I/O.

A statement has the calls of its own period. For each closed period, it also has an *adjustment*: what that period is
worth now, less what agreed statements have billed for it.

Example. January was closed at 100.00. Then the record of a January call worth 2.00 arrives late, and a backdated rate
lowers the price of the calls that were billed to 95.00. February's calls are worth 80.00. February's statement is:

    February   CALLS   80.00
    January    LATE     2.00
    January    RATE    -5.00     (worth 95.00 now, less 100.00 billed)

Once this is agreed, January is worth 97.00 and has been billed 97.00, so March's statement has no line for it.

Invariant: all statements together bill every call exactly once, whatever changes and in whichever order. An error in
one statement is reversed by the next.

The obvious design is a table with a posting for each call, which is reversed on every change. It was rejected because
both carriers would have to keep that table identical, and a rebuild would have to reproduce its order. Here, every
draft is computed afresh from ``Books``, so there is no state that a crash could damage.

Terms:

- A ``CallGroup`` is the sum of the calls that are billed alike. It has both carriers' figures for them.
- A ``Side`` is one of the two carriers, 0 or 1. ``charged_by`` is the one that receives the amount.
- A ``Basis`` says whose record counts where the two differ: that of the statement's *sender*.
- A *height* is a block number. Each statement names the last block that it covers, which tells billed calls from late
  ones without marking them.
- A period is *closed* once its statement is agreed. It is also *final* if its calls cannot be valued again, for
  example because their keys were deleted. What was billed for them then stands.
- A ``Ruling`` is the state of a dispute: open, *settled* with an amount, or *lapsed* because the claim was given up.
- A *legacy* statement has no details, and so no adjustments or notes.

Amounts are integers, in 10^-4 of the currency. Start reading at ``_Poster.draft``. The methods from ``_with_doubts`` on
change no line: they compute the figures that tell a carrier how far it can trust the draft.

Source: docs/settle/balances.md, "How calls are billed".
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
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
    """The lines of the statement. Those of its own period come first, and the notes last."""
    differences: dict[str, Difference]
    """The differences by currency, without calls that a dispute has decided or whose difference is unknown."""
    unpriced: Sums
    """The calls that have no price. They include those in ``unrated``."""
    waiting: Sums
    """The calls for which the other carrier's record may still arrive."""
    lacks_terms: bool
    """Whether the terms of some of the calls could not be read."""
    height: int
    """The last block that changed a call of the statement's period or of a closed one."""
    billed_height: int
    """The block by which each call that the statement charges for had a record."""
    repriced: dict[str, int]
    """How much more we lose, by currency, on differences that we have accepted, because their prices have changed."""
    unconfirmed: dict[str, int]
    """What the partner gains, by currency, from figures in its claims that our records cannot confirm."""
    tolerated: dict[str, Tolerated]
    """The price differences of matched calls, by currency. The part that counts towards the dispute threshold is also
    in ``differences``."""
    unknown: Sums
    """The calls that differ by an unknown amount, because the partner's record has no price."""
    unrated: Sums
    """The calls of closed periods that have no price at new rates. What was billed for them is refunded."""


class _Key(NamedTuple):
    """What amounts are posted to: a period, a direction and a currency."""

    days: Days
    charged_by: Side
    currency: str


def draft_statement(books: Books, days: Days | None, basis: Basis, left_out: Collection[int] = ()) -> Draft:
    """Return the next statement.

    Args:
        books: the calls, statements, disputes and notes of the account.
        days: the statement's period, which must be open; None for the adjustments alone.
        basis: whose records count for the calls that are billed for the first time.
        left_out: days of the period whose calls and disputes count elsewhere.
    """
    return _Poster(books, days, basis, left_out).draft()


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
    return _only_positive(totals)


def sum_never_billed(books: Books, dispute_id: bytes) -> int | None:
    """Return the part of a claim's whole that the agreed statements never billed; None until its calls are closed.

    It is what the opener would be billed in addition if the dispute ended with nothing. So a result of 1.65 with 1.10
    never billed is a credit of 0.55.
    """
    ruling = next((ruling for ruling in books.rulings if ruling.dispute_id == dispute_id), None)
    if ruling is None or ruling.day not in books.closed_by:
        return None
    billed = {entry.reference for each in books.statements if each.height < ruling.height for entry in each.entries}
    # A later dispute about the same calls must not take them. Nor must a lapsed one that no statement has billed yet,
    # such as the claim that a lower offer replaces.
    earlier = [
        other
        for other in books.rulings
        if other.height < ruling.height and (other.outcome != "lapsed" or other.dispute_id in billed)
    ]
    with_nothing = replace(books, rulings=[*earlier, ruling._replace(outcome="settled", result=0)])
    # As a settled dispute without calls, it still takes back whatever has been billed for it, as in the other sum.
    without = replace(books, rulings=[*earlier, ruling._replace(outcome="settled", result=0, calls=(), whole=0)])

    def owed_to_opener(assumed: Books) -> int:
        entries = draft_statement(assumed, None, Basis(books.own)).entries
        return sum(_net(entry) for entry in entries if entry.currency == ruling.currency) * (-1 if ruling.opener else 1)

    return owed_to_opener(without) - owed_to_opener(with_nothing)


def sum_tolerated(groups: Sequence[CallGroup]) -> dict[str, Tolerated]:
    """Return by currency the matched calls that the partner charges for at another price than our records give."""
    currencies = sorted({group.currency for group in groups if any(group.tolerated)})
    return {
        currency: add_tolerated(group.tolerated for group in groups if group.currency == currency)
        for currency in currencies
    }


def sum_differences(groups: Sequence[CallGroup]) -> dict[str, Difference]:
    """Return by currency the differences that count towards the dispute threshold."""
    differing = [group for group in groups if group.outcome == "differs"]
    # Each part is a currency, a number of calls and an amount.
    parts = [(group.currency, group.calls - group.unknown.calls, group.apart) for group in differing]
    parts += [(currency, *tolerated.counted) for currency, tolerated in sum_tolerated(groups).items()]

    totals: dict[str, Difference] = {}
    for currency, calls, amount in parts:
        if calls:
            before = totals.get(currency, Difference())
            totals[currency] = Difference(before.calls + calls, before.amount + amount)
    return totals


def _only_positive(totals: Counter[str]) -> dict[str, int]:
    """Return the totals that are above zero."""
    return dict(+totals)


def _net(entry: Entry) -> int:
    """Return the amount of a line in favour of the first carrier, which is side 0."""
    return -entry.amount if entry.charged_by else entry.amount


def _first_height(group: CallGroup) -> int:
    """Return the block by which one of the carriers had recorded a group's calls."""
    return min((height for height in group.heights if height), default=0)


def _day_of(call: DecidedCall) -> int:
    """Return the day to which a decided call is posted: its own, or the dispute's if our books lack the call."""
    return call.ruling.day if call.group is None else call.group.day


def _find_final_periods(books: Books) -> set[Days]:
    """Return the closed periods whose calls cannot be valued again. What was billed for them stands."""
    days_without_terms = {group.day for group in books.groups if not group.currency}
    final = set()
    for statement in books.in_force:
        first_day, last_day = statement.days
        lacks_terms = any(first_day <= day <= last_day for day in days_without_terms)
        has_deleted_keys = first_day < books.final_before_day
        if lacks_terms or not statement.is_readable or has_deleted_keys:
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
    """Computes one draft. To *post* an amount is to add it to the running total of a period, direction and currency."""

    def __init__(self, books: Books, days: Days | None, basis: Basis, left_out: Collection[int]) -> None:
        self._books = books
        self._left_out = left_out
        self._days = days
        self._basis = basis
        self._final = _find_final_periods(books)
        self._billed_entries = list(chain.from_iterable(statement.entries for statement in books.in_force))
        self._decided = list(decide_calls(books))

        # The running totals.
        self._new = defaultdict[_Key, Sums](Sums)
        """The calls that no statement has billed as they are now."""
        self._causes = defaultdict[_Key, Cause](lambda: Cause(0))
        """Why the calls in ``_new`` were not billed with their period: they are late, corrected, or both."""
        self._changed = defaultdict[_Key, Sums](Sums)
        """What the other calls are worth now, less everything that was billed for calls."""
        self._disputes = Counter[tuple[bytes, _Key]]()
        """What each dispute adds to the calls, less what was billed for it. The key begins with the dispute's ID."""
        self._revalued = Counter[_Key]()
        """By how much the adjustments change the amounts of calls that were billed before. If ``_adjustments`` merges
        that change with the late and corrected calls, this is the amount of the whole line, and so includes them."""
        self._notes = {note.reference: note for note in books.notes}
        """The credit and debit notes that are still to be billed."""

    def draft(self) -> Draft:
        """Return the statement. Call this only once, because it adds to the running totals."""
        # 1. Add up what everything is worth now.
        new_groups = []
        for group in self._books.groups:
            is_billed_now = self._post_calls(group)
            if is_billed_now:
                new_groups.append(group)
        self._post_disputes()

        # 2. Subtract what the agreed statements have billed.
        self._subtract_billed()

        # 3. Turn what remains into lines.
        entries = [*self._call_entries(), *self._dispute_entries()]
        entries.sort(key=lambda entry: (entry.days != self._days, entry.days, entry.causes, entry.charged_by))
        entries += self._notes.values()
        if self._basis.is_legacy:
            # A legacy statement has neither adjustments nor notes.
            entries = [entry for entry in entries if entry.days == self._days and entry.causes != Cause.NOTE]

        # Lines that do not fit into one message remain unbilled, so the next statement has them.
        return self._with_doubts(entries[:ENTRIES_MAX], new_groups)

    def _period_of(self, day: int) -> Days | None:
        """Return the closed period or the statement's period that has a day; None if it is billed later."""
        if day in self._books.closed_by:
            return self._books.in_force[self._books.closed_by[day]].days
        if self._days is None or day in self._left_out:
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
            # A statement has billed these records. They are valued by its basis, but at the present rates.
            self._changed[key] = self._changed[key].plus(group.counted(billed.basis))
            return False

        # A final period refunds nothing, so a call that may have been billed there would be billed twice.
        if days in self._final:
            may_have_been_billed = group.is_corrected or self._books.billed_on(group.day, _first_height(group))
            if may_have_been_billed:
                return False

        # Calls without a currency have no readable terms. They get no line, and the draft reports ``lacks_terms``.
        if group.currency:
            self._new[key] = self._new[key].plus(group.counted(self._basis))
            self._causes[key] |= Cause.CORRECTION if group.is_corrected else Cause.LATE
        return True

    def _post_disputes(self) -> None:
        """Post what disputes add to the lines for calls.

        A disputed call stays in those lines. If it is there at 10.00, and its dispute has decided on 7.00, the dispute
        gets 7.00 - 10.00 = -3.00.
        """
        replaced = set[CallGroup]()
        # The part of each dispute's result that belongs to single calls, by the dispute's ID.
        shares = Counter[bytes]()
        for call in self._decided:
            ruling = call.ruling
            group = call.group
            shares[ruling.dispute_id] += call.share
            days = self._period_of(_day_of(call))
            if days is None:
                continue

            # Add the decided cost.
            # After a lapsed claim, the cost comes from the call's record, and so has its currency.
            currency = group.currency if group is not None and ruling.outcome == "lapsed" else ruling.currency
            self._disputes[ruling.dispute_id, _Key(days, call.charged_by, currency)] += call.cost

            # Take back the amount that the call has in the lines for calls.
            # Two decided calls may be one call in our books, which must be taken back only once.
            if group in replaced:
                continue
            if group is not None:
                replaced.add(group)
                currency = group.currency or currency
            self._disputes[ruling.dispute_id, _Key(days, call.charged_by, currency)] -= self._posted_amount(call, days)

        # Add the part of each result that belongs to no single call.
        for ruling in self._books.rulings:
            days = self._period_of(ruling.day)
            if days is not None:
                amount = lump_sum(ruling, self._basis_of(ruling.day).sender, shares[ruling.dispute_id])
                self._disputes[ruling.dispute_id, _Key(days, ruling.opener, ruling.currency)] += amount

    def _posted_amount(self, call: DecidedCall, days: Days) -> int:
        """Return the amount at which a decided call is in the lines for calls."""
        if days in self._final:
            # The call cannot be valued again, so the claim has to show what was billed for it.
            return call.claimed.amounts[self._basis_of(_day_of(call)).sender]
        return 0 if call.group is None else call.group.counted(self._basis_of_group(call.group)).amount

    def _subtract_billed(self) -> None:
        """Subtract each line of the agreed statements from its total: that of a note, a dispute or a period's calls."""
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
        open_note = self._notes.pop(billed.reference, None)
        remainder = (0 if open_note is None else open_note.amount) - billed.amount
        # A note that was billed twice leaves a remainder that refunds it once.
        if remainder and any(note.reference == billed.reference for note in self._books.notes):
            key = _Key(billed.days, billed.charged_by, billed.currency)
            self._notes[billed.reference] = _make_entry(key, Cause.NOTE, Sums(amount=remainder), billed.reference)

    def _call_entries(self) -> Iterator[Entry]:
        """Yield the lines for the calls of the statement's own period, and the adjustments of closed periods."""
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
        """Yield the lines for the calls of one direction in a closed period: at most one for each argument.

        new: the late and corrected calls, which no statement has billed as they are now.
        changed: the present value of the period's other calls, less all that was billed for the period's calls.
        """
        first_day, last_day = key.days
        last_height = max(statement.height for statement in self._books.statements_for(first_day))
        has_new_rates = self._books.has_new_rates(last_day, last_height)
        causes = self._causes[key]
        self._revalued[key] = changed.amount

        # New rates change only amounts. If the calls or seconds differ too, then records have changed.
        have_billed_calls_changed = changed.calls or changed.seconds
        if causes and have_billed_calls_changed:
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
            cause = Cause.RATE if has_new_rates or has_gained_prices else Cause.RECOUNT
            yield _make_entry(key, cause, changed)

    def _dispute_entries(self) -> Iterator[Entry]:
        """Yield what is still to be billed for each dispute that has ended, by period, currency and direction."""
        ended = {ruling.dispute_id for ruling in self._books.rulings if ruling.outcome != "open"}
        lapsed = {ruling.dispute_id for ruling in self._books.rulings if ruling.outcome == "lapsed"}
        subjects = {(dispute_id, key.days, key.currency) for dispute_id, key in self._disputes}
        for dispute_id, days, currency in sorted(subjects):
            # What was billed stands if the claim cannot be read, or its calls cannot be valued again.
            if dispute_id not in ended or (days in self._final and dispute_id in lapsed):
                continue

            amounts = [self._disputes[dispute_id, _Key(days, side, currency)] for side in SIDES]
            # A legacy credit names its receiver, not the direction of the calls. It may therefore leave
            # equal amounts in both directions, which need no lines.
            amounts_cancel_out = amounts[0] == amounts[1]
            if amounts_cancel_out and days != self._days:
                continue
            for side, amount in zip(SIDES, amounts, strict=True):
                if amount:
                    yield _make_entry(_Key(days, side, currency), Cause.DISPUTE, Sums(amount=amount), dispute_id)

    def _with_doubts(self, entries: list[Entry], new_groups: Sequence[CallGroup]) -> Draft:
        """Return the draft: its lines, with the figures that show what is uncertain about them.

        new_groups: the calls that this statement bills for the first time.
        """
        decided = {call.group for call in self._decided}
        undecided = [group for group in new_groups if group not in decided]
        unrated = self._unrated(entries, left_out={*new_groups, *decided})

        unpriced = unrated
        unknown = NOTHING
        waiting = NOTHING
        for group in undecided:
            if group.outcome == "waiting":
                seconds = sum(sums.seconds for sums in group.recorded)
                waiting = waiting.plus(Sums(calls=group.calls, seconds=seconds))

            # A price is in doubt if the record that counts lacks it, or if ours does.
            doubtful = max(group.counted(self._basis), group.recorded[self._books.own], key=lambda sums: sums.unpriced)
            unpriced = unpriced.plus(Sums(calls=doubtful.unpriced, seconds=doubtful.unpriced_seconds))

            # The calls that have just been counted as unpriced are not reported as unknown too.
            if group.unknown.calls > doubtful.unpriced:
                less_unpriced = Sums(calls=-doubtful.unpriced, seconds=-doubtful.unpriced_seconds)
                unknown = unknown.plus(group.unknown).plus(less_unpriced)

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
            is_rerated = rerated and (self._period_of(group.day), group.charged_by) in rerated
            if is_rerated and group not in left_out:
                sums = group.counted(self._basis_of_group(group))
                total = total.plus(Sums(calls=sums.unpriced, seconds=sums.unpriced_seconds))
        return total

    def _loss(self, charged_by: Side, amount: int) -> int:
        """Return what a charge costs us; 0 if it is in our favour."""
        return max(0, -amount if charged_by == self._books.own else amount)

    def _repriced(self, entries: Sequence[Entry], new_groups: Sequence[CallGroup]) -> dict[str, int]:
        """Return what new prices add to differences for which the partner's record counts already.

        Accepting a difference, or giving up a claim, is a decision about an amount. The price of a call that only the
        partner recorded is even the partner's word alone.

        Example. The partner charges for a call. Its record gives 12.00 and ours 10.00, and we signed its statement. A
        backdated rate then raises these to 18.00 and 15.00. The adjustment costs us 6.00, and the records are now 3.00
        apart. The result is the smaller amount, 3.00. That is an upper bound: it includes the 2.00 that we accepted.

        If we had instead claimed the 2.00 and given up, the call would now cost 6.00 more than the partner's figure in
        the claim. This too is limited to the 3.00 by which the records are apart.
        """
        partner = other_side(self._books.own)
        decided = {call.group for call in self._decided}
        new = set(new_groups)

        # Differences that we accepted by signing the partner's statement. Two amounts limit what new prices have added
        # to them: what the adjustments cost us (``losses``), and how far the records are apart now (``accepted``).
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

        # Calls for which we gave up a claim. They may now cost more than the partner's figure in that claim.
        with_lines = {(entry.days, entry.charged_by) for entry in entries}
        for call in self._decided:
            is_given_up = call.ruling.outcome == "lapsed" and call.ruling.opener != partner
            if is_given_up and call.group and (self._period_of(call.group.day), call.charged_by) in with_lines:
                loss = self._loss(call.charged_by, call.cost - call.claimed.amounts[partner])
                totals[call.group.currency] += min(loss, call.group.apart)
        return _only_positive(totals)

    def _unconfirmed(self, entries: Sequence[Entry], new_groups: Sequence[CallGroup]) -> dict[str, int]:
        """Return what the partner's settled claims on this statement give it beyond their result, on its word alone.

        Example. The partner charges for a call. It claims that its record gives 12.00 and ours 11.00, and the dispute
        is settled with 0.50. A new agreement may have changed the price since, so the claim is taken at its word, and
        the call costs 11.00 + 0.50. But our record now gives 10.00. The result is 11.00 - 10.00 = 1.00.
        """
        partner = other_side(self._books.own)
        settled = [ruling for ruling in self._books.rulings if ruling.outcome == "settled"]
        their_claims = {ruling.dispute_id: ruling for ruling in settled if ruling.opener == partner}
        with_lines = {entry.reference for entry in entries}
        new = set(new_groups)
        totals = Counter[str]()

        # What each claim gains as a whole: in final periods, and by calls that it counts but does not name.
        for dispute_id, ruling in their_claims.items():
            if dispute_id in with_lines:
                totals.update(self._excess_in_final_periods(ruling, entries))
                is_partners_statement = self._basis_of(ruling.day).sender == partner
                if is_partners_statement and self._period_of(ruling.day) not in self._final:
                    totals[ruling.currency] += max(0, -unnamed_gain(ruling))

        # What it gains by single calls whose price was taken from the claim, and not from our record.
        for call in self._decided:
            group = call.group
            days = self._period_of(_day_of(call))
            if call.ruling.dispute_id not in their_claims or days is None or days in self._final:
                continue
            # A dispute has no line if its calls are posted at the cost that it decided.
            is_revalued = group is not None and self._revalued[_Key(days, group.charged_by, group.currency)]
            is_on_this_statement = call.ruling.dispute_id in with_lines or group in new or is_revalued
            if is_on_this_statement:
                for currency, amount in unconfirmed_price(call).items():
                    totals[currency] += self._loss(call.charged_by, amount)
        return _only_positive(totals)

    def _excess_in_final_periods(self, ruling: Ruling, entries: Sequence[Entry]) -> Counter[str]:
        """Return what a partner's claim gains beyond its result in periods whose calls cannot be valued again."""
        gained = Counter[str]()
        for entry in entries:
            if entry.reference == ruling.dispute_id and entry.days in self._final:
                gained[entry.currency] += entry.amount if entry.charged_by == ruling.opener else -entry.amount

        # The result is due once, on the first statement that has the dispute.
        was_billed_before = any(entry.reference == ruling.dispute_id for entry in self._billed_entries)
        if not was_billed_before:
            gained[ruling.currency] -= ruling.result
        # The unary plus drops the currencies whose amount is not positive.
        return +gained
