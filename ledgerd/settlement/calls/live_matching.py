"""Matches and prices the calls of two carriers as soon as their records are final.

New records are compared with those unmatched ones that share a hash with them, so a step costs the same however many
partners and calls the database has. The partner's records do not have called numbers: the numbers are taken from our
records of the same calls. Waiting times are measured by the time of the blocks, not by this machine's clock.
"""

from __future__ import annotations

import sqlite3
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from ledger.cdr import Leg
from ledger.errors import StoreError
from ledger.partner_references import UNKNOWN_ORIGIN
from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.rating.call_matching import DUPLICATE_MS
from ledgerd.rating.schedule.met_conditions import PriceError
from ledgerd.rating.schedule.pricer import Pricer
from ledgerd.rating.schedule.rates import Tariff
from ledgerd.rating.schedule.store import Schedule
from ledgerd.runtime.batch_turns import batch_turn
from ledgerd.runtime.logs import get_log
from ledgerd.settlement.calls.call_database import CallDatabase
from ledgerd.settlement.calls.call_prices import CallPricer
from ledgerd.settlement.calls.call_quality import add_quality
from ledgerd.settlement.calls.duplicates import Repeats
from ledgerd.settlement.calls.leftover_pairs import pair_across_agreements, pair_repeats
from ledgerd.settlement.calls.leg_facts import LegFacts
from ledgerd.settlement.calls.open_records import PAIRED, REPEAT, CallLeg, find_by_call, find_by_number
from ledgerd.settlement.calls.pairing import LegPair, Pairing, PartnerClock
from ledgerd.settlement.calls.partner_records import ChainEvent, RecordToMatch
from ledgerd.settlement.calls.partner_terms import Amendment, PartnerTerms, ReportedPrice
from ledgerd.settlement.calls.ported_calls import (
    LRN_SHOWN_DIGITS,
    NORTH_AMERICA,
    PortedCall,
    PortedNumber,
    find_ported_numbers,
    price_ported,
    store_ported_calls,
)
from ledgerd.settlement.calls.rereading import KnownNumber, find_known_numbers, reread_height, select_for_rereading
from ledgerd.settlement.calls.shifted_times import ShiftedTimes
from ledgerd.settlement.calls.step_results import SettledCall, StepResults, store_reported_prices
from ledgerd.settlement.calls.transit_margin import transit_key_of

OUTGOING: Final = "outgoing"
INCOMING: Final = "incoming"
STREAMING: Final = "streaming"
"""Reason to ignore our own records: streaming sessions name no partner."""
NO_PARTNER: Final = "no-partner"
"""Reason to ignore our own records: they name no carrier with an agreement."""
ASSUMED_MARK: Final = "(direction assumed)"
"""Precedes the trunk of a call whose direction the assigned trunks do not confirm."""

_NO_TERMS: Final = PartnerTerms("", 0)


class HashedCalledNumber(msgspec.Struct, frozen=True, gc=False):
    """The first digits and the hashes of a called number, as an agent returned them for one of our calls."""

    prefix: str
    """The first digits; empty if they are unknown."""
    number: int | None
    """Hash of the called number, which is equal for all calls to this number on one day."""
    first_minute: int
    minutes: list[int]
    """For each minute from ``first_minute`` on, a hash of the called number and the minute.

    The partner's record has the hash for the minute in which the call began.
    """
    is_from_partner: bool
    """Whether the call came from one of the partner's addresses."""
    trunk: str = ""
    """The trunk between the two carriers that the call used; empty if unknown."""
    is_recognised: bool = False
    """Whether the agent, as it is configured now, recognises the call as one with the partner."""
    is_to_partner: bool = False
    """Whether the call went to the partner, even if its leg is terminating."""
    is_unassigned: bool = False
    """Whether none of the partner's present trunks matches the call, so that the agent cannot tell its direction."""
    trunk_direction: str | None = None
    """The direction that the partner's trunks show; empty if they show none, None if the agent relies on the leg."""
    shown_digits: int | None = None
    """How many digits come before the last four; None if ``prefix`` has none of these four."""
    call_key: int | None = None
    """With ``announced_key``, the hashes of ``RecordToMatch``. Only set for records with another agreement's key."""
    announced_key: int | None = None
    is_erased: bool = False
    """Whether the CDR was erased, so that the present trunks cannot be applied to it."""
    is_elsewhere: bool = False
    """Whether the agent, as it is configured now, shows another carrier at the partner's end of the call."""
    block: int | None = None
    """A checksum of the number without its last four digits; None if the agent sent none."""
    transit_key: int | None = None
    """For a call that is read again after its number was erased, the key that it had."""
    product: str = ""
    post_dial_ms: int | None = None
    is_failover: bool = False
    lrn: str | None = None
    """As in ``CallDestination``."""

    def direction(self, leg: int) -> tuple[str, bool]:
        """Return the direction of a call whose record has this leg, and whether the trunks fail to confirm it."""
        is_terminating = leg == Leg.TERMINATING and not self.is_to_partner
        direction = INCOMING if self.is_from_partner or is_terminating else OUTGOING
        is_assumed = self.trunk_direction not in {None, direction} and bool(self.trunk_direction or not is_terminating)
        return direction, is_assumed


UNKNOWN_NUMBER: Final = HashedCalledNumber("", None, 0, [], is_from_partner=False)


LookUpNumbers = Callable[[PartnerTerms, Sequence[RecordToMatch]], Sequence[HashedCalledNumber]]
"""Returns the called numbers of our own records, in their order."""


class BilledCall(NamedTuple):
    """A call as a closed statement has it."""

    direction: str
    seconds: int
    units: int | None
    destination: str
    is_before_move: bool
    """Whether it was billed on the former chain of its account."""


FindBilled = Callable[[str, Sequence[CallLeg]], Mapping[str, BilledCall]]
"""Returns by record how some calls with a partner were last billed."""


class LiveMatcher:
    """Adds final records to the database, and matches and prices them."""

    def __init__(
        self,
        tables: CallDatabase,
        look_up_numbers: LookUpNumbers,
        *,
        is_own_records: bool = False,
        find_billed: FindBilled | None = None,
    ) -> None:
        """is_own_records: the partner records nothing, so our record of a call counts for both carriers."""
        self._is_own_records = is_own_records
        self._tables, self._db, self._look_up_numbers = tables, tables.db, look_up_numbers
        self._terms: dict[tuple[str, int], PartnerTerms] = {}
        self._digits: dict[str, int] = {}
        self._pricers: dict[tuple[str, int, str | None, str], Pricer] = {}
        """By partner, agreement, direction and product."""
        self._schedules: dict[str, Schedule] = {}
        """By partner, for the accounts that have a rate schedule in place of agreed decks."""
        self._price_errors: dict[tuple[str, int], str] = {}
        """Why calls of this step have no prices, by partner and agreement."""
        self._reported: dict[tuple[str, str], ReportedPrice] = {}
        """The prices that partners reported, by partner and record."""
        self._amendments: dict[str, Mapping[tuple[bool, str], Amendment]] = {}
        self._clocks = defaultdict[str, PartnerClock](PartnerClock)
        self.unreadable = set[str]()
        """The partners whose journal or rates are damaged. Their calls get no price, and are read again later."""
        self._is_rereading = False
        self._find_billed = find_billed
        self._moved: Mapping[tuple[str, str], KnownNumber] = {}
        self._shifts = ShiftedTimes()

    def set_terms(self, terms: Sequence[PartnerTerms]) -> None:
        """Set the terms by which calls are compared and priced. Raises StoreError.

        Calls without terms are compared with default tolerances, and have no prices.
        """
        if (shifts := ShiftedTimes(terms)) != self._shifts:
            self._shifts, self._clocks = shifts, defaultdict(PartnerClock)
        self._amendments = {one.partner: one.amendments for one in terms if one.amendments}
        priced = {
            (one.partner, one.agreement): replace(one, reported_prices=(), changes=(), amendments={}) for one in terms
        }
        if priced != self._terms:
            self._load_terms(priced)
        reported = {(one.partner, price.place): price for one in terms for price in one.reported_prices}
        changed = [
            (partner, price)
            for (partner, place), price in reported.items()
            if self._reported.get((partner, place)) != price
        ]
        currencies = {(*key, way): _currency(one, way) for key, one in priced.items() for way in (INCOMING, OUTGOING)}
        store_reported_prices(self._tables, changed, currencies)
        self._reported = reported

    def _load_terms(self, terms: dict[tuple[str, int], PartnerTerms]) -> None:
        pricers = {key: pricer for key, pricer in self._pricers.items() if terms.get(key[:2]) == self._terms[key[:2]]}
        for key, one in terms.items():
            for tariff, deck in one.decks.items():
                if (name := (*key, tariff.direction, tariff.product)) not in pricers:
                    pricers[name] = CallPricer(deck.rows, deck.conditions, one.rounding)
        self._schedules = {each.partner: each.schedule for each in terms.values() if each.schedule is not None}
        self._terms, self._pricers = terms, pricers
        self._digits = dict(sorted((each.partner, each.digits) for each in terms.values() if each.currency))

    def add_records(
        self, records: Sequence[RecordToMatch], height: int, time_ms: int, events: Sequence[ChainEvent] = ()
    ) -> list[dict[str, Any]]:
        """Add the records of final blocks up to ``height``, match them, and return the new differences.

        time_ms: time of the last block, or the present time if there is no new block. It decides which records have
        waited too long for the partner's record, and now count as differences.

        Raises StoreError if the database cannot be written. None of the records is stored then.
        """
        before = self._tables.read_position()
        # New differences must have a later time than earlier ones, because clients ask for those after a time.
        time_ms = max(time_ms, before.time_ms + 1)
        due_ms = self._tables.partner_record_due_ms()
        progress = f"height = {height}, time_ms = {time_ms}"
        differs = self._add(self._shifts.apply(records), events, height, time_ms, progress)
        is_overdue = not self._tables.wait_ms or (due_ms is not None and due_ms <= time_ms)
        return self._tables.differences(before.time_ms) if differs or is_overdue else []

    def add_records_again(
        self, records: Sequence[RecordToMatch], height: int, time_ms: int, events: Sequence[ChainEvent] = ()
    ) -> None:
        """Add those records of earlier blocks, up to ``height``, that ``rereading`` has removed. Raises StoreError."""
        records = select_for_rereading(self._tables, self._shifts.apply(records))
        self._add(records, events, height, time_ms, f"reread_height = {height + 1}")

    def add_moved_calls(self, calls: Sequence[tuple[RecordToMatch, KnownNumber]], time_ms: int) -> None:
        """Add those calls from an account's former chain that ``rereading`` awaits. Raises StoreError."""
        records = select_for_rereading(self._tables, [record for record, _ in calls])
        self._moved = {(record.partner, record.place): known for record, known in calls}
        try:
            self._add(records, (), 0, time_ms, "reread_height = reread_height")
        finally:
            self._moved = {}

    def _add(
        self, records: Sequence[RecordToMatch], events: Sequence[ChainEvent], height: int, time_ms: int, progress: str
    ) -> bool:
        """Match records, and write the results in one transaction; return whether any differs or is a duplicate.

        progress: SQL that updates the table ``about``.
        """
        import duckdb

        last_id = self._tables.read_position().last_id
        linked = [record for record in records if record.partner]
        self._is_rereading = bool(linked) and reread_height(self._tables) is not None
        try:
            with batch_turn(len(linked)):
                legs, ported = self._make_legs(linked, last_id, height, time_ms)
            results = self._match(linked, legs, last_id, time_ms) if linked else None
            with self._tables.transaction():
                if results is not None:
                    results.store(self._tables)
                    add_quality(self._db, results.originals())
                    originals = [ported[leg.id] for _, leg in results.originals() if leg.id in ported] if ported else []
                    store_ported_calls(self._tables, originals, linked if self._is_rereading else ())
                for partner in self.unreadable.intersection(record.partner for record in linked):
                    self._db.execute("DELETE FROM book.applied WHERE partner = ?", [partner])
                self._count_left_out([record for record in records if not record.partner])
                for event in events:
                    self._db.execute("INSERT OR IGNORE INTO book.event VALUES (?, ?, ?, ?, ?, ?)", list(event))
                self._db.execute(f"UPDATE book.about SET {progress}, last_id = {last_id + len(linked)}")
        except (duckdb.Error, sqlite3.Error, OSError) as error:
            reason = str(error).partition("\n")[0]
            raise StoreError(f"cannot write to the settlement database: {reason}") from None
        for (partner, agreement), why in self._price_errors.items():
            get_log("ledger-settle").warning("calls without prices", member_id=partner, agreement=agreement, why=why)
        self._price_errors.clear()
        return results is not None and (
            bool(results.duplicates or results.unpaired) or any(call.outcome != "matched" for call in results.settled)
        )

    def _match(self, records: Sequence[RecordToMatch], legs: list[CallLeg], last_id: int, time_ms: int) -> StepResults:
        """Pair new records with each other, and with the open records of the same calls."""
        repeats = self._tables.duplicates.find(records, last_id + len(legs), time_ms, is_reread=self._is_rereading)
        duplicates = _mark_repeats(legs, repeats)
        settled = [_make_duplicate(legs[index]) for index in sorted(duplicates) if legs[index].standing is None]
        fresh = [leg for index, leg in enumerate(legs) if index not in duplicates or leg.standing == REPEAT]
        if self._is_own_records:
            return StepResults(records, legs, duplicates, [], [], [*settled, *map(_settle_alone, fresh)], [])
        unresolved = [number for name in {leg.partner for leg in fresh} for number in self._clocks[name].unresolved]
        earlier = find_by_call(self._db, fresh, unresolved) if fresh else []
        # A further record of a call that differs may fit better, so the records of that call are paired anew.
        unpaired = _whole_pairs([leg for leg in earlier if leg.standing == PAIRED])
        fresh += [msgspec.structs.replace(leg, standing=None) for leg in unpaired]
        pairs = self._pair(fresh, [leg for leg in earlier if leg.standing != PAIRED], time_ms) if fresh else []
        paired = {leg.id for pair in pairs for leg in pair}
        opened = [leg for leg in fresh if leg.id not in paired]
        for leg in opened if self._reported else ():
            self._add_reported_price(leg)
        for ours, theirs in pairs:
            settled.append(self._settle(ours, theirs, time_ms))
            if settled[-1].why is not None and ours.call_key is not None and ours.call_key == theirs.call_key:
                opened += [msgspec.structs.replace(leg, standing=PAIRED) for leg in (ours, theirs)]
        closed = [*unpaired, *(leg for pair in pairs for leg in pair if leg.id <= last_id)]
        return StepResults(records, legs, duplicates, opened, closed, settled, unpaired)

    def _pair(self, fresh: Sequence[CallLeg], earlier: Sequence[CallLeg], time_ms: int) -> list[LegPair]:
        """Return the pairs that new records make. earlier: the stored records that share a Call-ID with one of them."""
        legs = _by_partner([leg for leg in (*earlier, *fresh) if leg.standing is None])
        waiting = [leg for leg in fresh if leg.standing is None]
        partners = sorted({leg.partner for leg in waiting})
        pairings = {partner: Pairing(self._clocks[partner], legs[partner], time_ms) for partner in partners}
        for pairing in pairings.values():
            pairing.pair_by_call()
        unpaired = [leg for leg in waiting if leg.id not in pairings[leg.partner].paired]
        tolerance_ms = max(each.clock_tolerance_ms for each in (_NO_TERMS, *self._terms.values()))
        more = _by_partner(find_by_number(self._db, unpaired, tolerance_ms, [leg.id for leg in earlier]))
        for partner, pairing in pairings.items():
            pairing.pair_by_number(more[partner], self._tables.wait_ms)
        pairs = [pair for pairing in pairings.values() for pair in pairing.pairs]
        taken = {leg.id for pair in pairs for leg in pair}
        pairs += (repeated := pair_repeats([leg for leg in (*earlier, *fresh) if leg.id not in taken]))
        taken.update(leg.id for pair in repeated for leg in pair)
        renewed = {partner for partner, agreement in self._terms if agreement > 1}
        for left in _by_partner([leg for leg in unpaired if leg.partner in renewed and leg.id not in taken]).values():
            pairs += pair_across_agreements(self._db, left, taken, self._rehash, tolerance_ms)
        return pairs

    def _rehash(self, legs: Sequence[CallLeg], link_number: int) -> list[CallLeg]:
        """Return our records with one partner as if they had been made with the key of an agreement."""
        if not legs:
            return []
        partner = legs[0].partner
        terms = self._terms.get((partner, link_number)) or PartnerTerms(partner, link_number)
        records = [
            RecordToMatch(
                partner, leg.agreement, True, leg.place, bytes.fromhex(leg.record_key or ""), 0, leg.start_ms,
                leg.answer_ms, leg.talk_ms, None, None, key_number=link_number,
            )
            for leg in legs
        ]  # fmt: skip
        return [
            msgspec.structs.replace(
                leg,
                call_key=called.call_key,
                announced_key=called.announced_key,
                number=called.number,
                first_minute=called.first_minute,
                minutes=called.minutes,
                link_number=link_number,
            )
            for leg, called in zip(legs, self._look_up_numbers(terms, records), strict=True)
        ]

    # -- new records ---------------------------------------------------------------------------------------------------

    def _make_legs(
        self, records: Sequence[RecordToMatch], last_id: int, height: int, time_ms: int
    ) -> tuple[list[CallLeg], dict[int, PortedCall]]:
        """Return new records as corrected, our own with numbers and prices, and the ported calls by their legs' IDs."""
        legs = [
            CallLeg(
                number, one.partner, one.agreement, one.is_ours, one.place, one.start_ms, one.answer_ms, one.talk_ms,
                one.call_key, one.number_key, one.announced_key, one.origin, one.is_timed_out, one.transit_key,
                time_ms, one.height or height, one.shift_ms is not None, link_number=one.link_number,
            )
            for number, one in enumerate(records, last_id + 1)
        ]  # fmt: skip
        for leg, record in zip(legs, records, strict=True):
            if leg.partner in self._amendments:
                _amend(leg, self._amendments[leg.partner].get((leg.is_ours, leg.place)), record.recorded_ms)
            if not leg.is_ours:
                leg.currency = _currency(self._terms.get((leg.partner, leg.agreement)), OUTGOING)
        scheduled = defaultdict[tuple[str, str, str], list[tuple[CallLeg, HashedCalledNumber]]](list)
        for index, called in self._find_numbers(records).items():
            leg = legs[index]
            leg.direction, is_assumed = called.direction(records[index].leg)
            amendment = self._amendments.get(leg.partner, {}).get((True, leg.place)) if leg.is_corrected else None
            if amendment is not None and amendment.direction:
                leg.direction, is_assumed = amendment.direction, False
            leg.trunk = f"{ASSUMED_MARK} {called.trunk}".rstrip() if is_assumed else called.trunk or None
            leg.product, leg.record_key = called.product or None, records[index].record_key.hex()
            leg.number, leg.first_minute, leg.minutes = called.number, called.first_minute, called.minutes
            if called.block is not None:
                leg.transit_key = transit_key_of(records[index].recorded_ms, records[index].talk_ms, called.block)
            elif called.transit_key is not None:
                leg.transit_key = called.transit_key
            leg.facts = _facts_of(records[index], leg, called)
            leg.currency = _currency(self._terms.get((leg.partner, leg.agreement)), leg.direction)
            if leg.partner in self._schedules:
                scheduled[leg.partner, leg.direction, called.product].append((leg, called))
            else:
                pricers = (pricer for key, pricer in self._pricers.items() if key[0] == leg.partner)
                leg.prefix = _digits_to_keep(called.prefix, called.shown_digits, pricers)
                leg.units, leg.destination = self._price(leg, leg, leg.origin)
                if pricer := self._pricers.get((leg.partner, leg.agreement, leg.direction, called.product)):
                    _name_destination(leg, pricer, called.prefix)
        ported: dict[int, PortedCall] = {}
        for tariff, calls in zip(map(Tariff._make, scheduled), scheduled.values(), strict=True):
            try:
                ported |= self._price_by_schedule(tariff, calls)
            except StoreError as error:
                self.unreadable.add(tariff.partner)
                self._price_errors[tariff.partner, calls[0][0].agreement] = error.sentence()
        self._restore_billed(
            [leg for calls in scheduled.values() for leg, called in calls if self._lacks_number(leg, called)]
        )
        return legs, ported

    def _lacks_number(self, leg: CallLeg, called: HashedCalledNumber) -> bool:
        """Return whether a call lacks the digits that price it, or has only those needed when its account moved."""
        if called.lrn == "" and leg.units is None:
            return True
        if called.prefix and called.shown_digits is None and (moved := self._moved.get((leg.partner, leg.place))):
            return called.prefix == moved.prefix
        return not called.prefix

    def _restore_billed(self, legs: Sequence[CallLeg]) -> None:
        """Give records without a called number the direction and price with which they were billed."""
        if self._find_billed is None:
            return
        for partner, unknown in _by_partner([leg for leg in legs if leg.answer_ms or leg.is_corrected]).items():
            try:
                billed = self._find_billed(partner, unknown)
            except StoreError as error:
                self._price_errors[partner, unknown[0].agreement] = error.sentence()
                continue
            for leg in (leg for leg in unknown if leg.place in billed):
                call, amendment = billed[leg.place], self._amendments.get(partner, {}).get((True, leg.place))
                if call.is_before_move and leg.prefix:
                    continue
                leg.direction = (amendment and amendment.direction) or call.direction
                leg.currency = _currency(self._terms.get((partner, leg.agreement)), leg.direction)
                is_as_billed = (leg.direction, (leg.talk_ms + 999) // 1000) == (call.direction, call.seconds)
                if is_as_billed and leg.answer_ms is not None:
                    leg.units, leg.destination = call.units, call.destination

    def _price_by_schedule(
        self, tariff: Tariff, calls: Sequence[tuple[CallLeg, HashedCalledNumber]]
    ) -> dict[int, PortedCall]:
        """Give our records of one tariff their prefixes and prices, reading only the rates that they need."""
        rates = self._schedules[tariff.partner].rates(tariff)
        numbers = [called.prefix for _, called in calls] + [called.lrn for _, called in calls if called.lrn]
        times = [leg.answer_ms or leg.start_ms for leg, _ in calls]
        pricer, ported = rates.pricer(numbers, min(times), max(times) + 1), {}
        for (leg, called), time_ms in zip(calls, times, strict=True):
            pricers, rated = [] if leg.answer_ms is None else [pricer], called.prefix
            leg.prefix = _digits_to_keep(called.prefix, called.shown_digits, pricers)
            if rates.uploads:
                leg.units, leg.destination = self._price_with(pricer, leg, leg.prefix, leg.origin)
            if called.lrn is not None and leg.prefix and leg.prefix.startswith(NORTH_AMERICA):
                number = PortedNumber(leg.prefix, _digits_to_keep(called.lrn, LRN_SHOWN_DIGITS, pricers) or "")
                price = partial(self._price_with, pricer, leg, origin=leg.origin, dialled=leg.prefix)
                call = price_ported(leg, number, rates.rate_by(time_ms), price)
                rated = leg.prefix
                if leg.answer_ms is not None or leg.is_corrected:
                    ported[leg.id] = call
            _name_destination(leg, pricer, rated)
        return ported

    def _find_numbers(self, records: Sequence[RecordToMatch]) -> dict[int, HashedCalledNumber]:
        """Return the called numbers of our own records, by their index."""
        own = {index: record for index, record in enumerate(records) if record.is_ours}
        known = {**self._moved, **find_known_numbers(self._tables, list(own.values()))} if self._is_rereading else {}
        groups: dict[tuple[str, int, int], list[int]] = {}
        for index, record in own.items():
            groups.setdefault((record.partner, record.agreement, record.key_number), []).append(index)
            before = known.get((record.partner, record.place)) if known else None
            if before is not None and not before.trunk.startswith(ASSUMED_MARK):
                own[index] = record._replace(settled_direction=before.direction)
        numbers: dict[int, HashedCalledNumber] = {}
        for (partner, agreement, _), indexes in groups.items():
            terms = self._terms.get((partner, agreement)) or PartnerTerms(partner, agreement)
            # Around the first day of an agreement, the partner's record may be priced by the other one.
            terms = replace(terms, least_digits=self._digits.get(partner, 0))
            if self._is_own_records:
                # Without a partner's clock, the hashes of other minutes only serve to find duplicates.
                terms = replace(terms, clock_tolerance_ms=DUPLICATE_MS)
            numbers |= zip(indexes, self._look_up(terms, [own[index] for index in indexes]), strict=True)
        ported = find_ported_numbers(self._tables, list(own.values())) if known else {}
        for index, record in own.items() if known else ():
            if (before := known.get((record.partner, record.place))) is not None:
                numbers[index] = _with_known_number(numbers[index], record, before)
            if (number := ported.get((record.partner, record.place))) is not None:
                numbers[index] = _with_known_lrn(numbers[index], number)
        return numbers

    def _look_up(self, terms: PartnerTerms, records: Sequence[RecordToMatch]) -> Sequence[HashedCalledNumber]:
        """Ask for called numbers, with their hashes for the minutes that the partner recorded if times are shifted."""
        if not self._shifts.affects(terms.partner):
            return self._look_up_numbers(terms, records)
        numbers = list(self._look_up_numbers(terms, [one._replace(start_ms=one.recorded_ms) for one in records]))
        tolerance_ms = terms.clock_tolerance_ms
        wanted = [(at, ms) for at, one in enumerate(records) for ms in self._shifts.partner_times(one, tolerance_ms)]
        wanted = [(at, start_ms) for at, start_ms in wanted if records[at].shift_ms or start_ms != records[at].start_ms]
        found = self._look_up_numbers(terms, [records[at]._replace(start_ms=start_ms) for at, start_ms in wanted])
        for (at, start_ms), more in zip(wanted, found, strict=True):
            if start_ms == records[at].start_ms:
                numbers[at] = msgspec.structs.replace(numbers[at], first_minute=more.first_minute, minutes=more.minutes)
            else:
                numbers[at] = msgspec.structs.replace(numbers[at], minutes=[*numbers[at].minutes, *more.minutes])
        return numbers

    def _price(self, leg: CallLeg, ours: CallLeg, origin: int | None) -> tuple[int | None, str | None]:
        """Return the price and destination of a record. ours: our record of the call, which has its number.

        Each record is priced by the agreement of its own day, so that both carriers find the same two prices.
        """
        pricer = self._pricers.get((leg.partner, leg.agreement, ours.direction, ours.product or ""))
        return (None, None) if pricer is None else self._price_with(pricer, leg, ours.prefix, origin)

    def _price_with(
        self, pricer: Pricer, leg: CallLeg, digits: str | None, origin: int | None, dialled: str = ""
    ) -> tuple[int | None, str | None]:
        try:
            return pricer.price(digits, origin or UNKNOWN_ORIGIN, leg.answer_ms, leg.talk_ms, dialled=dialled)
        except PriceError as error:
            self._price_errors[leg.partner, leg.agreement] = str(error)
            return None, None

    def _add_reported_price(self, leg: CallLeg) -> None:
        """Give an unmatched record of a partner the price that the partner reported, if any."""
        price, terms = self._reported.get((leg.partner, leg.place)), self._terms.get((leg.partner, leg.agreement))
        if price is not None and terms is not None and not leg.is_ours and leg.standing is None:
            leg.units, leg.destination = 0 if leg.answer_ms is None else price.units, price.destination
            leg.direction, leg.currency = price.direction, _currency(terms, price.direction)

    # -- outcomes ------------------------------------------------------------------------------------------------------

    def _settle(self, ours: CallLeg, theirs: CallLeg, time_ms: int) -> SettledCall:
        """Return the outcome and the prices of a pair of records."""
        agreement = ours.agreement if ours.direction == INCOMING else theirs.agreement
        terms = self._terms.get((ours.partner, agreement))
        units, destination = self._price(theirs, ours, theirs.origin or ours.origin)
        why = _difference_reason(ours, theirs, terms or _NO_TERMS)
        if why is None and units is not None and theirs.origin and ours.origin not in {None, theirs.origin}:
            # The origin of the caller is the reason if the partner's record has another price with ours.
            why = None if self._price(theirs, ours, ours.origin)[0] in {None, units} else "origin"
        elif why == "called number" and (reported := self._reported.get((ours.partner, theirs.place))) is not None:
            units = reported.units
        our_height, their_height = ours.height or 0, theirs.height or 0
        is_corrected = (ours.is_corrected and our_height >= their_height) or (
            theirs.is_corrected and their_height >= our_height
        )
        return SettledCall(
            ours.partner, "matched" if why is None else "differs", why, ours.direction, ours.start_ms, ours.prefix,
            destination if ours.destination is None else ours.destination, ours.talk_ms, theirs.talk_ms, ours.units,
            units, _currency(terms, ours.direction), ours.place, theirs.place, agreement, time_ms, ours.trunk,
            theirs.start_ms - ours.start_ms, ours.height, theirs.height, bool(is_corrected), ours.transit_key,
            ours.product, ours.id, ours.facts,
        )  # fmt: skip

    def _count_left_out(self, records: Sequence[RecordToMatch]) -> None:
        """Add our records that name no partner to the sums of their days."""
        counts, seconds = Counter[tuple[int, str]](), Counter[tuple[int, str]]()
        for record in records:
            key = record.start_ms // DAY_MS, STREAMING if record.is_stream else NO_PARTNER
            counts[key] += 1
            seconds[key] += -(-record.talk_ms // 1000)
        query = """INSERT INTO book.unmatched VALUES (?, ?, ?, ?) ON CONFLICT DO UPDATE
            SET records = records + excluded.records, seconds = coalesce(seconds, 0) + excluded.seconds"""
        for key, count in counts.items():
            self._db.execute(query, [*key, count, seconds[key]])


def _digits_to_keep(digits: str, shown_digits: int | None, pricers: Iterable[Pricer]) -> str | None:
    """Return the digits of a number to store: of its last four, only those that a rate deck needs."""
    if shown_digits is not None and len(digits) > shown_digits:
        digits = digits[: max([shown_digits, *(pricer.digits_needed(digits) for pricer in pricers)])]
    return digits or None


def _facts_of(record: RecordToMatch, leg: CallLeg, called: HashedCalledNumber) -> LegFacts:
    return LegFacts(
        span_ms=record.span_ms,
        sip_code=record.sip_code,
        is_delivered=record.is_delivered,
        mos_milli=record.mos_milli,
        mos_scale=record.mos_scale.partition(";")[0],
        energy_mj=record.energy_mj,
        co2_ug=record.co2_ug,
        energy_method=record.energy_method,
        post_dial_ms=called.post_dial_ms,
        is_failover=called.is_failover,
        is_withdrawn=record.answer_ms is not None and leg.answer_ms is None,
        block=called.block,
    )


def _name_destination(leg: CallLeg, pricer: Pricer, digits: str) -> None:
    """Find the deck's name or code for a leg whose price has not named it, such as an unanswered one."""
    if leg.destination or leg.facts is None:
        return
    with suppress(PriceError):
        if rate := pricer.find(digits, leg.origin or UNKNOWN_ORIGIN, leg.answer_ms or leg.start_ms):
            leg.facts.destination, leg.facts.code_digits = rate.destination, len(rate.prefix)


def _with_known_number(called: HashedCalledNumber, record: RecordToMatch, before: KnownNumber) -> HashedCalledNumber:
    """Return the number of a call that is read again. It keeps what the agents no longer know, as after an erasure."""
    if called.is_unassigned or called == UNKNOWN_NUMBER:
        called = msgspec.structs.replace(
            called,
            is_from_partner=before.direction == INCOMING,
            is_to_partner=before.direction == OUTGOING,
            trunk=before.trunk,
            product=before.product,
            trunk_direction=None,
        )
    if called.number is not None:
        return called
    token = record.number_key
    minute, minutes = record.start_ms // MINUTE_MS, [] if token is None else [token]
    called = msgspec.structs.replace(called, prefix=before.prefix, shown_digits=None, transit_key=before.transit_key)
    return msgspec.structs.replace(called, number=token, first_minute=minute, minutes=minutes)


def _with_known_lrn(called: HashedCalledNumber, before: PortedNumber) -> HashedCalledNumber:
    """Return the number of a ported call that is read again. Erasing its caller takes only the LRN."""
    is_erased = called.shown_digits is None
    prefix = before.dialled if is_erased else called.prefix
    return msgspec.structs.replace(called, prefix=prefix, lrn=called.lrn or before.lrn)


def _mark_repeats(legs: Sequence[CallLeg], repeats: Repeats) -> set[int]:
    """Return the indexes of the duplicates, and mark those of the partner that may be calls to another number."""
    duplicates = set[int]()
    for index, doubts in repeats.items():
        leg = legs[index]
        if doubts and not leg.is_ours:
            leg.standing = REPEAT
        elif doubts and leg.minutes and not set(doubts).intersection(leg.minutes):
            continue
        duplicates.add(index)
    return duplicates


def _whole_pairs(legs: Sequence[CallLeg]) -> list[CallLeg]:
    """Return those paired records whose other record is among them too."""
    sides = Counter((leg.partner, leg.call_key, leg.is_ours) for leg in legs)
    return [leg for leg in legs if sides[leg.partner, leg.call_key, True] == sides[leg.partner, leg.call_key, False]]


def _difference_reason(ours: CallLeg, theirs: CallLeg, terms: PartnerTerms) -> str | None:
    """Return why two records of a call differ; None if they agree."""
    if (ours.answer_ms is None) != (theirs.answer_ms is None):
        return "answered"
    if abs(ours.talk_ms - theirs.talk_ms) > terms.talk_tolerance_ms:
        return "time-out" if ours.is_timed_out or theirs.is_timed_out else "talk"
    # The called numbers differ if the partner's hash is none of those that our number may have at that minute.
    # Hashes for the partner's shifted times follow those around our start.
    minutes = min(len(ours.minutes), (ours.start_ms + terms.clock_tolerance_ms) // MINUTE_MS - ours.first_minute + 1)
    is_known = theirs.number_key is not None and 0 <= theirs.start_ms // MINUTE_MS - ours.first_minute < minutes
    return "called number" if is_known and theirs.number_key not in ours.minutes else None


def _make_duplicate(leg: CallLeg) -> SettledCall:
    our_talk_ms, their_talk_ms = (leg.talk_ms, None) if leg.is_ours else (None, leg.talk_ms)
    our_place, their_place = (leg.place, None) if leg.is_ours else (None, leg.place)
    # Failures on two trunks of one supplier look alike here, but are two attempts in its answer ratio.
    is_attempt = leg.is_ours and leg.answer_ms is None and not leg.is_corrected
    return SettledCall(
        leg.partner, "duplicate", None, leg.direction, leg.start_ms, leg.prefix, leg.destination, our_talk_ms,
        their_talk_ms, None, None, leg.currency, our_place, their_place, leg.agreement, leg.final_ms, leg.trunk, 0,
        None, None, is_corrected=False, transit_key=leg.transit_key if is_attempt else None, product=leg.product,
        id=leg.id if is_attempt else None, facts=leg.facts if is_attempt else None,
    )  # fmt: skip


def _settle_alone(leg: CallLeg) -> SettledCall:
    return SettledCall(
        leg.partner, "matched", None, leg.direction, leg.start_ms, leg.prefix, leg.destination, leg.talk_ms,
        leg.talk_ms, leg.units, leg.units, leg.currency, leg.place, leg.place, leg.agreement, leg.final_ms, leg.trunk,
        0, leg.height, leg.height, bool(leg.is_corrected), leg.transit_key, leg.product, leg.id, leg.facts,
    )  # fmt: skip


def _by_partner(legs: Sequence[CallLeg]) -> defaultdict[str, list[CallLeg]]:
    grouped = defaultdict[str, list[CallLeg]](list)
    for leg in legs:
        grouped[leg.partner].append(leg)
    return grouped


def _currency(terms: PartnerTerms | None, direction: str | None) -> str | None:
    """Return the currency of the calls in one direction; None without terms."""
    return None if terms is None else terms.currency_of(direction)


def _amend(leg: CallLeg, amendment: Amendment | None, recorded_ms: int) -> None:
    """Apply a correction to a record. recorded_ms: its start as it is on the chain."""
    if amendment is None or recorded_ms // DAY_MS not in amendment.days:
        return
    leg.height, leg.is_corrected = max(leg.height or 0, amendment.height), True
    if amendment.talk_ms is not None:
        leg.answer_ms = (leg.answer_ms or leg.start_ms) if amendment.talk_ms else None
        leg.talk_ms, leg.is_timed_out = amendment.talk_ms, False
