"""Matches and prices the calls of two carriers as soon as their records are final.

Each carrier puts its own record of a call on the chain. This module pairs *our* record with *theirs*, the partner's,
prices both, and stores the outcome in the settlement database. A *step* is one call of ``add_records``.

Terms:

- A ``RecordToMatch`` is a record as it was read from the chain. A ``CallLeg`` is the same record after corrections and,
  if it is ours, with its called number and its price. A ``SettledCall`` is the outcome of a pair, or a duplicate.
- A record's *place* is its position on the chain, as ``TX_ID/INDEX``.
- Records have no called numbers, only hashes: ``call_key`` of the Call-ID, and ``number_key`` of the called number and
  the minute. We look up the numbers of our own records, and price the partner's record by the number of ours.
- A leg is *open* while it is in the table ``record``. Its ``standing`` is None if it waits for the other carrier's
  record. ``PAIRED`` marks the legs of a call that differs, and ``REPEAT`` a seeming duplicate by the partner. Both stay
  open because a later record may change their outcome.

Example. Our record of a call of 60 s becomes final in block 10, and the partner's in block 12.

1. The step for block 10 looks up the called number, prices our record, finds no counterpart, and stores it as open.
2. The step for block 12 finds that record by the hash of the Call-ID, or failing that by number and minute. It prices
   the partner's record, deletes the open one, and stores the call as ``matched``. If the partner had recorded 75 s, the
   outcome would be ``differs``, with the reason ``talk``.

If the partner's record does not come within ``wait_ms``, ours counts as a difference until it does. Waiting times are
measured by the time of the blocks, not by this machine's clock.

The results of a step and the position in the chain are written in one transaction. After a crash, the database has all
of a step or nothing of it, and the service reads the missing blocks again.

``ledgerctl compare`` applies the same rules to files, in SQL. That takes about a hundred statements for each block and
partner, however few the calls, so it is not used here. New records are compared only with the open ones that share a
hash with them, so a step costs the same however many partners and calls the database has.
"""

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
from ledgerd.carrier.settlement.calls.step_results import SettledCall, StepResults, store_reported_prices
from ledgerd.carrier.settlement.calls.waiting_records import PAIRED, REPEAT, CallLeg, find_by_call, find_by_number
from ledgerd.pairs.pairing import LegPair, Pairing, PartnerClock
from ledgerd.rating.schedule.met_conditions import PriceError
from ledgerd.rating.schedule.pricer import Pricer
from ledgerd.rating.schedule.rates import INCOMING, OUTGOING

_NO_TERMS: Final = PartnerTerms("", 0)
"""The default tolerances, for calls whose terms are unknown."""


class LiveMatcher:
    """Adds final records to the database, and matches and prices them."""

    def __init__(self, tables: CallDatabase, look_up_numbers: LookUpNumbers) -> None:
        self._tables = tables
        self._db = tables.db
        self._look_up_numbers = look_up_numbers
        self._terms: dict[tuple[str, int], PartnerTerms] = {}
        """The terms by partner and agreement, without their reported prices, changes and amendments."""
        self._digits: dict[str, int] = {}
        """The most digits of a called number that any agreement with a partner needs, by partner."""
        self._pricers: dict[tuple[str, int, str | None, str], Pricer] = {}
        """The pricer of each rate deck, by partner, agreement, direction and product."""
        self._price_errors: dict[tuple[str, int], str] = {}
        """Why calls of this step have no prices, by partner and agreement."""
        self._reported: dict[tuple[str, str], ReportedPrice] = {}
        """The prices that partners reported for their own records, by partner and place."""
        self._amendments: dict[str, Mapping[tuple[bool, str], Amendment]] = {}
        """The last correction of each record: by partner, and then by whether the record is ours and by its place."""
        self._clocks = defaultdict[str, PartnerClock](PartnerClock)
        """What has been measured of each partner's clock."""
        self._is_rereading = False
        """Whether earlier blocks are being read again, because their calls' terms or corrections have changed."""
        self._shifts = ShiftedTimes()
        """The corrections of either carrier's clock or time zone."""

    def set_terms(self, terms: Sequence[PartnerTerms]) -> None:
        """Set the terms by which calls are compared and priced. Raises StoreError.

        Calls without terms are compared with default tolerances, and have no prices.
        """
        shifts = ShiftedTimes(terms)
        if shifts != self._shifts:
            self._shifts = shifts
            # The clocks were measured with the former shifts.
            self._clocks = defaultdict(PartnerClock)

        self._amendments = {agreed.partner: agreed.amendments for agreed in terms if agreed.amendments}

        # The parts that do not affect the rates are left out, so that a change of them rebuilds no pricer.
        priced = {
            (agreed.partner, agreed.agreement): replace(agreed, reported_prices=(), changes=(), amendments={})
            for agreed in terms
        }
        if priced != self._terms:
            self._load_terms(priced)

        # New reported prices also apply to the records that are already stored.
        reported = {(agreed.partner, price.place): price for agreed in terms for price in agreed.reported_prices}
        changed = [
            (partner, price)
            for (partner, place), price in reported.items()
            if self._reported.get((partner, place)) != price
        ]
        currencies = {
            (partner, agreement, direction): _currency(agreed, direction)
            for (partner, agreement), agreed in priced.items()
            for direction in (INCOMING, OUTGOING)
        }
        store_reported_prices(self._tables, changed, currencies)
        self._reported = reported

    def _load_terms(self, terms: dict[tuple[str, int], PartnerTerms]) -> None:
        """Replace the terms, and build pricers for the agreements that are new or have changed."""
        pricers = {
            (partner, agreement, direction, product): pricer
            for (partner, agreement, direction, product), pricer in self._pricers.items()
            if terms.get((partner, agreement)) == self._terms[partner, agreement]
        }
        for (partner, agreement), agreed in terms.items():
            for tariff, deck in agreed.decks.items():
                key = (partner, agreement, tariff.direction, tariff.product)
                if key not in pricers:
                    pricers[key] = CallPricer(deck.rows, deck.conditions, agreed.rounding)

        self._terms = terms
        self._pricers = pricers
        # After sorting, a partner's highest number comes last, and overwrites its others.
        self._digits = dict(sorted((agreed.partner, agreed.digits) for agreed in terms.values() if agreed.currency))

    def add_records(
        self, records: Sequence[RecordToMatch], height: int, time_ms: int, events: Sequence[ChainEvent] = ()
    ) -> list[dict[str, Any]]:
        """Add the records of final blocks up to ``height``, match them, and return the new differences.

        time_ms: the time of the last block, or the present time if there is no new block. It decides which records have
        waited too long for the partner's record, and now count as differences.

        Raises StoreError if the database cannot be written. None of the records is stored then.
        """
        before = self._tables.read_position()
        # New differences must have a later time than earlier ones, because clients ask for those after a time.
        time_ms = max(time_ms, before.time_ms + 1)
        due_ms = self._tables.partner_record_due_ms()

        progress = f"height = {height}, time_ms = {time_ms}"
        differs = self._add(self._shifts.apply(records), events, height, time_ms, progress)

        # The differences are queried only if there can be new ones: from this step, or from a wait that has run out.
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

        progress: the SQL assignments that store in the table ``about`` how far the chain has been read.
        """
        last_id = self._tables.read_position().last_id
        # Our records that name no partner are only counted.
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

        if results is None:
            return False
        has_duplicates_or_new_pairs = bool(results.duplicates or results.unpaired)
        return has_duplicates_or_new_pairs or any(call.outcome != "matched" for call in results.settled)

    def _match(self, records: Sequence[RecordToMatch], legs: list[CallLeg], last_id: int, time_ms: int) -> StepResults:
        """Pair new records with each other, and with the open records of the same calls.

        legs: the leg of each record. last_id: the highest id before this step, so any leg up to it is a stored one.

        The lists of legs::

            name      has                                                     comes from
            fresh     the legs to pair                                        ``legs`` less duplicates, and ``unpaired``
            earlier   the open legs that may be of the same calls             the database
            unpaired  both legs of each differing call that is paired anew    ``earlier``
            opened    the legs to store as open                               leftover ``fresh``, and differing pairs
            closed    the stored legs to delete                               ``unpaired``, and stored legs now paired

        A leg that is paired anew and still differs is in both ``closed`` and ``opened``.
        """
        # 1. Set the duplicates aside. One that is marked as REPEAT may yet be paired, so it stays among the fresh legs.
        repeats = self._tables.duplicates.find(records, last_id + len(legs), time_ms, is_reread=self._is_rereading)
        duplicates = _mark_repeats(legs, repeats)
        settled = [_make_duplicate(legs[index]) for index in sorted(duplicates) if legs[index].standing is None]
        fresh = [leg for index, leg in enumerate(legs) if index not in duplicates or leg.standing == REPEAT]

        # 2. Read the open legs of the same calls, and those that a new measurement of the partner's clock may pair.
        partners = {leg.partner for leg in fresh}
        unresolved_ids = [leg_id for partner in partners for leg_id in self._clocks[partner].unresolved]
        earlier = find_by_call(self._db, fresh, unresolved_ids) if fresh else []

        # A further record of a call that differs may fit better, so the records of that call are paired anew.
        unpaired = _whole_pairs([leg for leg in earlier if leg.standing == PAIRED])
        fresh += [msgspec.structs.replace(leg, standing=None) for leg in unpaired]

        # 3. Pair them. The fresh legs that are left over become open.
        pairs = self._pair(fresh, [leg for leg in earlier if leg.standing != PAIRED], time_ms) if fresh else []
        paired_ids = {leg.id for pair in pairs for leg in pair}
        opened = [leg for leg in fresh if leg.id not in paired_ids]
        if self._reported:
            for leg in opened:
                self._add_reported_price(leg)

        # 4. Settle each pair. If it differs, its legs stay open for a further record with the same Call-ID.
        for ours, theirs in pairs:
            call = self._settle(ours, theirs, time_ms)
            settled.append(call)
            may_be_paired_anew = call.why is not None and ours.call_key is not None and ours.call_key == theirs.call_key
            if may_be_paired_anew:
                opened += [msgspec.structs.replace(leg, standing=PAIRED) for leg in (ours, theirs)]

        stored_and_now_paired = (leg for pair in pairs for leg in pair if leg.id <= last_id)
        closed = [*unpaired, *stored_and_now_paired]
        return StepResults(
            records=records,
            legs=legs,
            duplicates=duplicates,
            opened=opened,
            closed=closed,
            settled=settled,
            unpaired=unpaired,
        )

    def _pair(self, fresh: Sequence[CallLeg], earlier: Sequence[CallLeg], time_ms: int) -> list[LegPair[CallLeg]]:
        """Return the pairs that new records make. Each of four passes gets the legs that are still unpaired.

        earlier: the stored records that share a Call-ID with a new one, or that were unresolved before.
        """
        legs = _by_partner([leg for leg in (*earlier, *fresh) if leg.standing is None])
        waiting = [leg for leg in fresh if leg.standing is None]
        partners = sorted({leg.partner for leg in waiting})
        pairings = {partner: Pairing(self._clocks[partner], legs[partner], time_ms) for partner in partners}

        # 1. By the hash of the Call-ID or of the call's announcement.
        for pairing in pairings.values():
            pairing.pair_by_call()

        # 2. By called number and time, because the Call-ID may have been changed between the carriers.
        unpaired = [leg for leg in waiting if leg.id not in pairings[leg.partner].paired]
        tolerance_ms = max(terms.clock_tolerance_ms for terms in (_NO_TERMS, *self._terms.values()))
        with_same_number = _by_partner(find_by_number(self._db, unpaired, tolerance_ms, [leg.id for leg in earlier]))
        for partner, pairing in pairings.items():
            pairing.pair_by_number(with_same_number[partner], self._tables.wait_ms)
        pairs = [pair for pairing in pairings.values() for pair in pairing.pairs]
        paired_ids = {leg.id for pair in pairs for leg in pair}

        # 3. With the partner's records that only seemed to be duplicates.
        repeat_pairs = pair_repeats([leg for leg in (*earlier, *fresh) if leg.id not in paired_ids])
        pairs += repeat_pairs
        paired_ids.update(leg.id for pair in repeat_pairs for leg in pair)

        # 4. Across agreements. After a renewal, the two carriers may have hashed one call with different keys.
        renewed = {partner for partner, agreement in self._terms if agreement > 1}
        left_over = _by_partner([leg for leg in unpaired if leg.partner in renewed and leg.id not in paired_ids])
        for partner_legs in left_over.values():
            pairs += pair_across_agreements(self._db, partner_legs, paired_ids, self._rehash, tolerance_ms)
        return pairs

    def _rehash(self, legs: Sequence[CallLeg], link_number: int) -> list[CallLeg]:
        """Return our legs with one partner, with the hashes that the key of agreement ``link_number`` gives them."""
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
        """Return a leg for each new record, with its corrections applied. Our own also get their number and price."""
        legs = [
            CallLeg(
                id=leg_id,
                partner=record.partner,
                agreement=record.agreement,
                is_ours=record.is_ours,
                place=record.place,
                start_ms=record.start_ms,
                answer_ms=record.answer_ms,
                talk_ms=record.talk_ms,
                call_key=record.call_key,
                number_key=record.number_key,
                announced_key=record.announced_key,
                origin=record.origin,
                is_timed_out=record.is_timed_out,
                transit_key=record.transit_key,
                final_ms=time_ms,
                height=record.height or height,
                is_corrected=record.shift_ms is not None,
                link_number=record.link_number,
            )
            for leg_id, record in enumerate(records, last_id + 1)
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

        # Of the number's last four digits, only those are stored that one of the partner's decks needs.
        pricers = (pricer for (partner, _, _, _), pricer in self._pricers.items() if partner == leg.partner)
        leg.prefix = digits_to_keep(called.prefix, called.shown_digits, pricers)
        leg.units, leg.destination = self._price(leg, ours=leg, origin=leg.origin)

        # A call that got no destination with its price, such as an unanswered one, still has one among its facts.
        pricer = self._pricers.get((leg.partner, leg.agreement, leg.direction, called.product))
        if pricer is not None and not leg.destination:
            name_destination(leg.facts, pricer, called.prefix, origin=leg.origin, time_ms=leg.answer_ms or leg.start_ms)

    def _find_numbers(self, records: Sequence[RecordToMatch]) -> dict[int, HashedCalledNumber]:
        """Return the called numbers of our own records, by their index."""
        ours = {index: record for index, record in enumerate(records) if record.is_ours}
        # Of a record that is read again, the database has kept the first digits and the direction.
        known = find_known_numbers(self._tables, list(ours.values())) if self._is_rereading else {}

        # One look-up serves all records with the same terms and the same key.
        groups: dict[tuple[str, int, int], list[int]] = {}
        for index, record in ours.items():
            groups.setdefault((record.partner, record.agreement, record.key_number), []).append(index)
            if known:
                ours[index] = settle_known_direction(record, known.get((record.partner, record.place)))

        numbers: dict[int, HashedCalledNumber] = {}
        for (partner, agreement, _), indexes in groups.items():
            terms = self._terms.get((partner, agreement)) or PartnerTerms(partner, agreement)
            # Around the first day of an agreement, the partner's record may be priced by the other one.
            terms = replace(terms, least_digits=self._digits.get(partner, 0))
            numbers |= zip(indexes, self._look_up(terms, [ours[index] for index in indexes]), strict=True)

        if known:
            for index, record in ours.items():
                known_number = known.get((record.partner, record.place))
                if known_number is not None:
                    numbers[index] = with_known_number(numbers[index], record, known_number)
        return numbers

    def _look_up(self, terms: PartnerTerms, records: Sequence[RecordToMatch]) -> Sequence[HashedCalledNumber]:
        """Return the called number of each of our records, with its hashes for the minutes around the call.

        The partner's hash of number and minute is for the time that it recorded. If a correction has shifted either
        carrier's times, our number therefore has to be hashed for further minutes.
        """
        if not self._shifts.affects(terms.partner):
            return self._look_up_numbers(terms, records)

        # First ask for each record as it is on the chain.
        as_recorded = [record._replace(start_ms=record.recorded_ms) for record in records]
        numbers = list(self._look_up_numbers(terms, as_recorded))

        # Then ask for every other time at which the partner may have recorded the call.
        other_times: list[tuple[int, int]] = []
        for index, record in enumerate(records):
            for start_ms in self._shifts.partner_times(record, terms.clock_tolerance_ms):
                was_asked_for = not record.shift_ms and start_ms == record.start_ms
                if not was_asked_for:
                    other_times.append((index, start_ms))
        at_other_times = [records[index]._replace(start_ms=start_ms) for index, start_ms in other_times]
        answers = self._look_up_numbers(terms, at_other_times)

        for (index, start_ms), answer in zip(other_times, answers, strict=True):
            number = numbers[index]
            if start_ms == records[index].start_ms:
                # Our own time was corrected. The hashes for the right time replace those for the recorded one.
                number = msgspec.structs.replace(number, first_minute=answer.first_minute, minutes=answer.minutes)
            else:
                # The partner's time was corrected. The hashes for the time that it recorded are appended.
                number = msgspec.structs.replace(number, minutes=[*number.minutes, *answer.minutes])
            numbers[index] = number
        return numbers

    def _price(self, leg: CallLeg, ours: CallLeg, origin: int | None) -> tuple[int | None, str | None]:
        """Return the price of a record in 10^-4 of the currency, and its destination; None for what is unknown.

        Each record is priced by the agreement of its own day, so that both carriers find the same two prices.

        Args:
            leg: the record to price, which may be either carrier's.
            ours: our record of the same call, which has the called number, the direction and the product.
            origin: the first digits of the caller's number, on which a price may depend.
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
        # The terms are those of the record of the carrier that received the call.
        agreement = ours.agreement if ours.direction == INCOMING else theirs.agreement
        terms = self._terms.get((ours.partner, agreement))
        their_units, destination = self._price(theirs, ours, theirs.origin or ours.origin)

        why = _difference_reason(ours, theirs, terms or _NO_TERMS)
        is_priced_and_agrees = why is None and their_units is not None
        if is_priced_and_agrees and theirs.origin and ours.origin not in {None, theirs.origin}:
            # The records disagree about the caller's origin. That is a difference only if it changes the price.
            units_by_our_origin, _ = self._price(theirs, ours, ours.origin)
            if units_by_our_origin not in {None, their_units}:
                why = "origin"
        elif why == "called number":
            # Our number does not give the price of the partner's record. The partner may have reported that price.
            reported = self._reported.get((ours.partner, theirs.place))
            if reported is not None:
                their_units = 0 if theirs.answer_ms is None else reported.units

        # The call counts as corrected if its last change, by either carrier, is a correction.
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
            units_theirs=their_units,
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
            yield Score(
                start_ms=leg.start_ms,
                partner=leg.partner,
                trunk=leg.trunk,
                destination=leg.destination,
                scale=record.mos_scale,
                mos_milli=record.mos_milli,
                mos_gain_milli=leg.facts.mos_gain_milli if leg.facts else None,
            )


def _mark_repeats(legs: Sequence[CallLeg], repeats: Repeats) -> set[int]:
    """Return the indexes of the duplicates, and mark those of the partner that may be calls to another number.

    If a record repeats one that began in another minute, their hashes do not show whether the called number is the
    same. ``repeats`` then has the hashes of those other records. It has none for a certain duplicate.
    """
    duplicates = set[int]()
    for index, doubts in repeats.items():
        leg = legs[index]
        # ``doubts`` is empty for a certain duplicate. Otherwise, the called number decides.
        if doubts and not leg.is_ours:
            # We do not know the partner's number. One of our own records may show later that this is another call.
            leg.standing = REPEAT
        elif is_other_number(doubts, leg.minutes):
            # We know our own number, and it is another one.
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
    # ``ours.minutes`` has a hash for each minute around our start. Hashes for the partner's shifted times follow them.
    last_minute = (ours.start_ms + terms.clock_tolerance_ms) // MINUTE_MS
    minute_count = min(len(ours.minutes), last_minute - ours.first_minute + 1)
    # If the partner's start is outside those minutes, we have no hash to compare with, and the numbers count as equal.
    their_minute_index = theirs.start_ms // MINUTE_MS - ours.first_minute
    is_comparable = theirs.number_key is not None and 0 <= their_minute_index < minute_count
    return "called number" if is_comparable and theirs.number_key not in ours.minutes else None


def _make_duplicate(leg: CallLeg) -> SettledCall:
    """Return the outcome of a record that repeats another of the same carrier. It has no price."""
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
    """Apply a correction to a record, if it names the day of ``recorded_ms``, the record's start on the chain."""
    if amendment is None or recorded_ms // DAY_MS not in amendment.days:
        return
    leg.height = max(leg.height or 0, amendment.height)
    leg.is_corrected = True
    if amendment.talk_ms is not None:
        # A corrected duration of 0 makes the call unanswered.
        leg.answer_ms = (leg.answer_ms or leg.start_ms) if amendment.talk_ms else None
        leg.talk_ms = amendment.talk_ms
        leg.is_timed_out = False
