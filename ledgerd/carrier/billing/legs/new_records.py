"""Describes the legs of a batch from its new records, without the chain or the vault.

``making`` gives the same legs when they have to be rebuilt from those two.

Source: docs/adr/0061.
"""

from collections import defaultdict
from collections.abc import Sequence
from functools import lru_cache
from typing import Final, NamedTuple
from zlib import crc32

import msgspec

from ledger.cdr import CallRecord, LinkedRecord, StreamRecord, read_records, talk_ms
from ledger.commitment import PRIVATE_FIELDS
from ledger.partner_references import (
    AgreementStarts,
    ReferenceSecret,
    decrypt_references,
    hash_called_numbers,
    secret_at,
    secret_for_references,
)
from ledger.util.time_units import DAY_MS, MINUTE_MS, QUARTER_HOUR_MS
from ledgerd.agent.building.build_results import BuiltRecord
from ledgerd.carrier.billing.legs.batches import LeftOut, Outcome
from ledgerd.carrier.billing.legs.called_numbers import HashedCalledNumber
from ledgerd.carrier.billing.legs.leg import Leg
from ledgerd.carrier.billing.legs.leg_facts import LegFacts, is_delivered
from ledgerd.carrier.billing.legs.making import LegMaker
from ledgerd.carrier.billing.legs.partner_records import TOKEN_BYTES, energy_of, mos_of, short_token
from ledgerd.carrier.billing.legs.pricing import NumberToRate
from ledgerd.carrier.billing.legs.transit_margin import transit_key_of
from ledgerd.cdr.ported_numbers import read_lrn_at
from ledgerd.pairs.tolerances import DUPLICATE_MS
from ledgerd.records.partners.account_tags import account_tag
from ledgerd.records.partners.call_ids import derive_call_ids
from ledgerd.records.partners.call_routes import FROM_PARTNER, TO_PARTNER, CallRoute
from ledgerd.records.partners.day_keys import key_of_day
from ledgerd.records.partners.partner_references import PartnerReferences
from ledgerd.records.vault.call_destinations import shown_digits

_CALLEE, _CALL_ID, _RAW = map(PRIVATE_FIELDS.index, ("callee", "call_id", "raw"))
_decode_routes: Final = msgspec.json.Decoder(tuple[CallRoute, ...]).decode


class _NewRecord(msgspec.Struct, gc=False):
    """A record that names a partner."""

    record: LinkedRecord
    key: bytes
    index: int
    route: CallRoute
    private: Sequence[bytes]
    agreement: int
    tokens: tuple[int, int, int, int] = (0, 0, 0, 0)
    """What its partner reference contains, as ``decrypt_references`` returns it."""


class _Called(msgspec.Struct, gc=False):
    """What follows from the called number and the times of a leg. The other leg of its call usually has the same."""

    callee: bytes
    setup_ms: int
    talk_ms: int
    digits: str = ""
    shown_digits: int | None = None
    block: int | None = None
    """As in ``LegFacts``. Like the digits, it is known only if the number has a plus."""
    transit_key: int | None = None


class DescribedRecords(NamedTuple):
    """What some records add to the accounts. The legs have no places and no prices yet."""

    outcomes: list[Outcome]
    """For each record."""
    calls: list[tuple[Leg, NumberToRate]]


class NewRecordReader:
    """Describes new records by the terms of all own accounts at one moment. One thread at a time may use it."""

    def __init__(self, maker: LegMaker, links: Sequence[ReferenceSecret], starts: AgreementStarts) -> None:
        self._maker = maker
        self._starts = starts
        self._links = defaultdict[str, list[ReferenceSecret]](list)
        for link in links:
            self._links[link.member_id].append(link)
        self._first_ms = min(starts.values()) // DAY_MS * DAY_MS
        self._agreement_in = lru_cache(maxsize=4_096)(self._find_agreement)
        self._currency_of = lru_cache(maxsize=4_096)(maker.currency_of)

    def describe(self, linking: PartnerReferences, records: Sequence[BuiltRecord]) -> DescribedRecords | None:
        """Describe records; None if one was made with other keys or without a route, and has to be read back.

        linking: with which the records were built.
        """
        outcomes: list[Outcome] = [None] * len(records)
        new = self._read_records(records, outcomes)
        if new is None or not self._decrypt_references(linking, new):
            return None
        call_ids = derive_call_ids(linking.call_secret, [(one.private[_CALL_ID], one.record.setup_ms) for one in new])
        calls = list(map(self._describe_leg, new, _called_of_each(new), call_ids, strict=True))
        for one, (leg, _) in zip(new, calls, strict=True):
            outcomes[one.index] = leg
        return DescribedRecords(outcomes, calls)

    def _read_records(self, built: Sequence[BuiltRecord], outcomes: list[Outcome]) -> list[_NewRecord] | None:
        """Return the records that belong to an account, and set the outcomes of the others."""
        new = []
        for index, (made, record) in enumerate(zip(built, read_records([one.data for one in built]), strict=True)):
            if record.setup_ms < self._first_ms:
                continue
            entry = made.entry
            if isinstance(record, LinkedRecord):
                route = _decode_routes(entry.routes)[0] if entry.routes else None
                if route is None or entry.fields is None or not record.link.startswith(account_tag(route.partner)):
                    return None
                if agreement := self._agreement_in(route.partner, record.setup_ms // QUARTER_HOUR_MS):
                    new.append(_NewRecord(record, entry.record_key, index, route, entry.fields.values, agreement))
                    continue
            outcomes[index] = LeftOut(record.setup_ms, talk_ms(record), isinstance(record, StreamRecord))
        return new

    def _decrypt_references(self, linking: PartnerReferences, records: Sequence[_NewRecord]) -> bool:
        """Set the tokens of records; return False if some were made with another key than their account has."""
        by_account = defaultdict[tuple[str, int], list[_NewRecord]](list)
        for new in records:
            by_account[new.route.partner, new.record.setup_ms // DAY_MS].append(new)
        for (partner, day), own in by_account.items():
            link = secret_for_references(self._links[partner], partner, day)
            if link is None or link != secret_for_references(linking.links_by_partner.get(partner, ()), partner, day):
                return False
            names = [new.key + new.record.setup_ms.to_bytes(8) for new in own]
            all_tokens = decrypt_references(key_of_day(link, day), names, [new.record.link for new in own])
            for new, tokens in zip(own, all_tokens, strict=True):
                new.tokens = tokens
        return True

    def _find_agreement(self, partner: str, quarter_hour: int) -> int:
        link = secret_at(self._links[partner], self._starts, partner, quarter_hour * QUARTER_HOUR_MS)
        return 0 if link is None else link.number

    def _describe_leg(self, new: _NewRecord, called: _Called, call_id: int | None) -> tuple[Leg, NumberToRate]:
        """Return a record's leg, and the digits that may decide its rate."""
        record = new.record
        route = new.route
        call_token, _, number_token, origin = new.tokens
        digits_max = self._maker.digits_of(route.partner, new.agreement)
        has_number = called.block is not None
        number = NumberToRate(called.digits[:digits_max], called.shown_digits)
        if route.lrn_at is not None and self._maker.has_rates(route.partner):
            number.lrn = read_lrn_at(new.private[_RAW], route.lrn_at).removeprefix("+")[:digits_max]
        direction, trunk = _direction_and_trunk(route.source, route.trunk_direction, route.trunk, record.leg)
        mos_milli, quality_scale = mos_of(record.quality)
        leg = Leg(
            partner=route.partner,
            agreement=new.agreement,
            place="",
            call_id=call_id,
            start_ms=record.setup_ms,
            answer_ms=record.answer_ms or None,
            talk_ms=called.talk_ms,
            call_key=call_token >> 1 or None,
            number_key=number_token >> 1 or None,
            minutes=self._minutes_near(route.partner, record.setup_ms, called.callee) if has_number else (),
            transit_key=called.transit_key if has_number else short_token(record.call_commitment),
            direction=direction,
            trunk=trunk,
            product=route.product or None,
            origin=origin,
            currency=self._currency_of(route.partner, new.agreement, direction),
            quality_scale=quality_scale,
            facts=_facts_of(record, route, called.block, mos_milli, quality_scale),
        )
        return leg, number

    def _minutes_near(self, partner: str, setup_ms: int, callee: bytes) -> Sequence[int]:
        """Return ``Leg.minutes``; none if a duplicate would begin in the same minute."""
        if DUPLICATE_MS <= setup_ms % MINUTE_MS < MINUTE_MS - DUPLICATE_MS:
            return ()
        hashes = []
        for time_ms in (setup_ms - DUPLICATE_MS, setup_ms + DUPLICATE_MS):
            keys = (self._day_key(partner, each // DAY_MS) for each in (time_ms, setup_ms))
            key = next(filter(None, keys))
            hashes += hash_called_numbers(key, [callee], [time_ms // MINUTE_MS], TOKEN_BYTES)
        return [int.from_bytes(each) >> 1 for each in hashes]

    def _day_key(self, partner: str, day: int) -> bytes | None:
        link = secret_for_references(self._links[partner], partner, day)
        return None if link is None else key_of_day(link, day)


def _called_of_each(records: Sequence[_NewRecord]) -> list[_Called]:
    found = list[_Called]()
    called = _Called(b"", -1, 0)
    for new in records:
        callee = new.private[_CALLEE]
        setup_ms = new.record.setup_ms
        duration_ms = talk_ms(new.record)
        if new.route.renumbering is not None:
            callee = new.route.renumbering.apply(callee)
        if setup_ms != called.setup_ms or duration_ms != called.talk_ms or callee != called.callee:
            called = _read_called(callee, setup_ms, duration_ms)
        found.append(called)
    return found


def _read_called(callee: bytes, setup_ms: int, duration_ms: int) -> _Called:
    if not callee.startswith(b"+"):
        return _Called(callee, setup_ms, duration_ms)
    digits = callee[1:].decode("utf-8", "surrogatepass")
    shown = shown_digits(digits)
    block = crc32(callee[1 : 1 + shown])
    return _Called(
        callee=callee,
        setup_ms=setup_ms,
        talk_ms=duration_ms,
        digits=digits,
        shown_digits=shown,
        block=block,
        transit_key=transit_key_of(setup_ms, duration_ms, block),
    )


@lru_cache(maxsize=4_096)
def _direction_and_trunk(source: str, trunk_direction: str | None, trunk: str, leg: int) -> tuple[str, str | None]:
    called = HashedCalledNumber(
        prefix="",
        number=None,
        first_minute=0,
        minutes=[],
        is_from_partner=source == FROM_PARTNER,
        is_to_partner=source == TO_PARTNER,
        trunk=trunk,
        trunk_direction=trunk_direction,
    )
    return called.direction_and_trunk(leg, "")


def _facts_of(record: CallRecord, route: CallRoute, block: int | None, mos_milli: int, quality_scale: str) -> LegFacts:
    energy_mj, co2_ug, energy_method, server_mj = energy_of(record.energy)
    return LegFacts(
        span_ms=record.end_ms - record.setup_ms,
        sip_code=record.sip_code,
        is_delivered=is_delivered(record),
        mos_milli=mos_milli,
        mos_scale=quality_scale.partition(";")[0],
        energy_mj=energy_mj,
        co2_ug=co2_ug,
        energy_method=energy_method,
        post_dial_ms=route.post_dial_ms,
        is_failover=route.is_failover,
        block=block,
        mos_gain_milli=route.mos_gain_milli,
        server_mj=server_mj,
    )
