"""Matches and prices the calls of two carriers as soon as their records are final.

New records are compared with those unmatched ones that share a hash with them, so a step costs the same however many
partners and calls the database has. The partner's records do not have called numbers: the numbers are taken from our
records of the same calls. Waiting times are measured by the time of the blocks, not by this machine's clock.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

import msgspec

from ledger.partner_references import UNKNOWN_ORIGIN
from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.base.runtime.batch_turns import batch_turn
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.billing.legs.call_database import CallDatabase
from ledgerd.carrier.billing.legs.call_quality import Score, add_quality
from ledgerd.carrier.billing.legs.called_numbers import (
    HashedCalledNumber,
    LookUpNumbers,
    settle_known_direction,
    with_known_number,
)
from ledgerd.carrier.billing.legs.damaged_database import writing_errors
from ledgerd.carrier.billing.legs.duplicates import Repeats, is_other_number
from ledgerd.carrier.billing.legs.left_out import count_left_out, left_out_of
from ledgerd.carrier.billing.legs.partner_records import ChainEvent, RecordToMatch
from ledgerd.carrier.billing.legs.pricing import digits_to_keep, name_destination
from ledgerd.carrier.billing.legs.rereading import find_known_numbers, reread_height, select_for_rereading
from ledgerd.carrier.billing.legs.shifted_times import ShiftedTimes
from ledgerd.carrier.billing.terms.call_prices import CallPricer
from ledgerd.carrier.billing.terms.partner_terms import Amendment, PartnerTerms, ReportedPrice
from ledgerd.carrier.settlement.calls.leftover_pairs import pair_across_agreements, pair_repeats
from ledgerd.carrier.settlement.calls.pairing import LegPair, Pairing, PartnerClock
from ledgerd.carrier.settlement.calls.step_results import SettledCall, StepResults, store_reported_prices
from ledgerd.carrier.settlement.calls.waiting_records import PAIRED, REPEAT, CallLeg, find_by_call, find_by_number
from ledgerd.rating.schedule.met_conditions import PriceError
from ledgerd.rating.schedule.pricer import Pricer
from ledgerd.rating.schedule.rates import INCOMING, OUTGOING

_NO_TERMS: Final = PartnerTerms("", 0)


class LiveMatcher:
    """Adds final records to the database, and matches and prices them."""

    def __init__(self, tables: CallDatabase, look_up_numbers: LookUpNumbers) -> None:
        self._tables = tables
        self._db = tables.db
        self._look_up_numbers = look_up_numbers
        self._terms: dict[tuple[str, int], PartnerTerms] = {}
        self._digits: dict[str, int] = {}
        self._pricers: dict[tuple[str, int, str | None, str], Pricer] = {}
        """By partner, agreement, direction and product."""
        self._price_errors: dict[tuple[str, int], str] = {}
        """Why calls of this step have no prices, by partner and agreement."""
        self._reported: dict[tuple[str, str], ReportedPrice] = {}
        """The prices that partners reported, by partner and record."""
        self._amendments: dict[str, Mapping[tuple[bool, str], Amendment]] = {}
        self._clocks = defaultdict[str, PartnerClock](PartnerClock)
        self._is_rereading = False
        self._shifts = ShiftedTimes()

    def set_terms(self, terms: Sequence[PartnerTerms]) -> None:
        """Set the terms by which calls are compared and priced. Raises StoreError.

        Calls without terms are compared with default tolerances, and have no prices.
        """
        if (shifts := ShiftedTimes(terms)) != self._shifts:
            self._shifts = shifts
            self._clocks = defaultdict(PartnerClock)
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
        self._terms = terms
        self._pricers = pricers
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

    def _add(
        self, records: Sequence[RecordToMatch], events: Sequence[ChainEvent], height: int, time_ms: int, progress: str
    ) -> bool:
        """Match records, and write the results in one transaction; return whether any differs or is a duplicate.

        progress: SQL that updates the table ``about``.
        """
        last_id = self._tables.read_position().last_id
        linked = [record for record in records if record.partner]
        self._is_rereading = bool(linked) and reread_height(self._tables) is not None
        with writing_errors():
            with batch_turn(len(linked)):
                legs = self._make_legs(linked, last_id, height, time_ms)
            results = self._match(linked, legs, last_id, time_ms) if linked else None
            with self._tables.transaction():
                if results is not None:
                    results.store(self._tables)
                    add_quality(self._db, _scores_of(results))
                count_left_out(self._db, left_out_of(records))
                for event in events:
                    self._db.execute("INSERT OR IGNORE INTO book.event VALUES (?, ?, ?, ?, ?, ?)", list(event))
                self._db.execute(f"UPDATE book.about SET {progress}, last_id = {last_id + len(linked)}")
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
        return StepResults(
            records=records,
            legs=legs,
            duplicates=duplicates,
            opened=opened,
            closed=closed,
            settled=settled,
            unpaired=unpaired,
        )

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
                partner=partner,
                agreement=leg.agreement,
                is_ours=True,
                place=leg.place,
                record_key=bytes.fromhex(leg.record_key or ""),
                leg=0,
                start_ms=leg.start_ms,
                answer_ms=leg.answer_ms,
                talk_ms=leg.talk_ms,
                call_key=None,
                number_key=None,
                key_number=link_number,
            )
            for leg in legs
        ]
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

    def _make_legs(self, records: Sequence[RecordToMatch], last_id: int, height: int, time_ms: int) -> list[CallLeg]:
        """Return new records as corrected, our own with numbers and prices."""
        legs = [
            CallLeg(
                id=number,
                partner=one.partner,
                agreement=one.agreement,
                is_ours=one.is_ours,
                place=one.place,
                start_ms=one.start_ms,
                answer_ms=one.answer_ms,
                talk_ms=one.talk_ms,
                call_key=one.call_key,
                number_key=one.number_key,
                announced_key=one.announced_key,
                origin=one.origin,
                is_timed_out=one.is_timed_out,
                transit_key=one.transit_key,
                final_ms=time_ms,
                height=one.height or height,
                is_corrected=one.shift_ms is not None,
                link_number=one.link_number,
            )
            for number, one in enumerate(records, last_id + 1)
        ]
        for leg, record in zip(legs, records, strict=True):
            if leg.partner in self._amendments:
                _amend(leg, self._amendments[leg.partner].get((leg.is_ours, leg.place)), record.recorded_ms)
            if not leg.is_ours:
                leg.currency = _currency(self._terms.get((leg.partner, leg.agreement)), OUTGOING)
        for index, called in self._find_numbers(records).items():
            self._describe_ours(legs[index], records[index], called)
        return legs

    def _describe_ours(self, leg: CallLeg, record: RecordToMatch, called: HashedCalledNumber) -> None:
        """Give one of our records its route, number and price."""
        amendment = self._amendments.get(leg.partner, {}).get((True, leg.place)) if leg.is_corrected else None
        leg.direction, leg.trunk = called.direction_and_trunk(record.leg, amendment.direction if amendment else "")
        leg.product = called.product or None
        leg.record_key = record.record_key.hex()
        leg.call_id = called.call_id
        leg.number = called.number
        leg.first_minute = called.first_minute
        leg.minutes = called.minutes
        leg.transit_key = called.transit_key_for(record)
        leg.facts = called.facts_for(record, corrected_talk_ms=amendment.talk_ms if amendment else None)
        leg.currency = _currency(self._terms.get((leg.partner, leg.agreement)), leg.direction)
        pricers = (pricer for key, pricer in self._pricers.items() if key[0] == leg.partner)
        leg.prefix = digits_to_keep(called.prefix, called.shown_digits, pricers)
        leg.units, leg.destination = self._price(leg, leg, leg.origin)
        pricer = self._pricers.get((leg.partner, leg.agreement, leg.direction, called.product))
        if pricer is not None and not leg.destination:
            name_destination(leg.facts, pricer, called.prefix, origin=leg.origin, time_ms=leg.answer_ms or leg.start_ms)

    def _find_numbers(self, records: Sequence[RecordToMatch]) -> dict[int, HashedCalledNumber]:
        """Return the called numbers of our own records, by their index."""
        own = {index: record for index, record in enumerate(records) if record.is_ours}
        known = find_known_numbers(self._tables, list(own.values())) if self._is_rereading else {}
        groups: dict[tuple[str, int, int], list[int]] = {}
        for index, record in own.items():
            groups.setdefault((record.partner, record.agreement, record.key_number), []).append(index)
            if known:
                own[index] = settle_known_direction(record, known.get((record.partner, record.place)))
        numbers: dict[int, HashedCalledNumber] = {}
        for (partner, agreement, _), indexes in groups.items():
            terms = self._terms.get((partner, agreement)) or PartnerTerms(partner, agreement)
            # Around the first day of an agreement, the partner's record may be priced by the other one.
            terms = replace(terms, least_digits=self._digits.get(partner, 0))
            numbers |= zip(indexes, self._look_up(terms, [own[index] for index in indexes]), strict=True)
        for index, record in own.items() if known else ():
            if (before := known.get((record.partner, record.place))) is not None:
                numbers[index] = with_known_number(numbers[index], record, before)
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
        if pricer is None:
            return None, None
        try:
            return pricer.price(ours.prefix, origin or UNKNOWN_ORIGIN, leg.answer_ms, leg.talk_ms)
        except PriceError as error:
            self._price_errors[leg.partner, leg.agreement] = str(error)
            return None, None

    def _add_reported_price(self, leg: CallLeg) -> None:
        """Give an unmatched record of a partner the price that the partner reported, if any."""
        price = self._reported.get((leg.partner, leg.place))
        terms = self._terms.get((leg.partner, leg.agreement))
        if price is not None and terms is not None and not leg.is_ours and leg.standing is None:
            leg.units = 0 if leg.answer_ms is None else price.units
            leg.destination = price.destination
            leg.direction = price.direction
            leg.currency = _currency(terms, price.direction)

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
            units = 0 if theirs.answer_ms is None else reported.units
        our_height = ours.height or 0
        their_height = theirs.height or 0
        is_corrected = (ours.is_corrected and our_height >= their_height) or (
            theirs.is_corrected and their_height >= our_height
        )
        return SettledCall(
            partner=ours.partner,
            outcome="matched" if why is None else "differs",
            why=why,
            direction=ours.direction,
            start_ms=ours.start_ms,
            prefix=ours.prefix,
            destination=destination if ours.destination is None else ours.destination,
            talk_ms_ours=ours.talk_ms,
            talk_ms_theirs=theirs.talk_ms,
            units_ours=ours.units,
            units_theirs=units,
            currency=_currency(terms, ours.direction),
            record_ours=ours.place,
            record_theirs=theirs.place,
            agreement=agreement,
            found_ms=time_ms,
            trunk=ours.trunk,
            shift_ms=theirs.start_ms - ours.start_ms,
            height_ours=ours.height,
            height_theirs=theirs.height,
            is_corrected=bool(is_corrected),
            transit_key=ours.transit_key,
            product=ours.product,
            id=ours.id,
            facts=ours.facts,
            call_id=ours.call_id,
        )


def _scores_of(results: StepResults) -> Iterator[Score]:
    """Yield the MOS of our new records that the table ``quality`` lacks."""
    for record, leg in results.originals():
        if record.is_ours and record.mos_milli and not record.is_in_quality:
            mos = record.mos_scale, record.mos_milli, leg.facts.mos_gain_milli if leg.facts else None
            yield Score(leg.start_ms, leg.partner, leg.trunk, leg.destination, *mos)


def _mark_repeats(legs: Sequence[CallLeg], repeats: Repeats) -> set[int]:
    """Return the indexes of the duplicates, and mark those of the partner that may be calls to another number."""
    duplicates = set[int]()
    for index, doubts in repeats.items():
        leg = legs[index]
        if doubts and not leg.is_ours:
            leg.standing = REPEAT
        elif is_other_number(doubts, leg.minutes):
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
        partner=leg.partner,
        outcome="duplicate",
        why=None,
        direction=leg.direction,
        start_ms=leg.start_ms,
        prefix=leg.prefix,
        destination=leg.destination,
        talk_ms_ours=our_talk_ms,
        talk_ms_theirs=their_talk_ms,
        units_ours=None,
        units_theirs=None,
        currency=leg.currency,
        record_ours=our_place,
        record_theirs=their_place,
        agreement=leg.agreement,
        found_ms=leg.final_ms,
        trunk=leg.trunk,
        shift_ms=0,
        height_ours=None,
        height_theirs=None,
        is_corrected=False,
        transit_key=leg.transit_key if is_attempt else None,
        product=leg.product,
        id=leg.id if is_attempt else None,
        facts=leg.facts if is_attempt else None,
        call_id=leg.call_id if is_attempt else None,
    )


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
    leg.height = max(leg.height or 0, amendment.height)
    leg.is_corrected = True
    if amendment.talk_ms is not None:
        leg.answer_ms = (leg.answer_ms or leg.start_ms) if amendment.talk_ms else None
        leg.talk_ms = amendment.talk_ms
        leg.is_timed_out = False
