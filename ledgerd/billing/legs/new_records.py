"""Describes the legs of a batch from its new records, without the chain or the vault.

``making`` gives the same legs when they have to be rebuilt from those two.

Source: docs/adr/0061.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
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
from ledgerd.agent.delivery.outbox import SignedTransaction
from ledgerd.billing.legs.batches import Batch, LeftOut
from ledgerd.billing.legs.called_numbers import HashedCalledNumber
from ledgerd.billing.legs.leg import Leg
from ledgerd.billing.legs.leg_facts import LegFacts, is_delivered
from ledgerd.billing.legs.making import LegMaker
from ledgerd.billing.legs.partner_records import TOKEN_BYTES, energy_of, mos_of, short_token
from ledgerd.billing.legs.pricing import NumberToRate
from ledgerd.billing.legs.transit_margin import transit_key_of
from ledgerd.cdr.account_tags import account_tag
from ledgerd.cdr.call_ids import derive_call_ids
from ledgerd.cdr.call_routes import FROM_PARTNER, TO_PARTNER, CallRoute
from ledgerd.cdr.day_keys import key_of_day
from ledgerd.cdr.partner_references import PartnerReferences
from ledgerd.cdr.ported_numbers import read_lrn_at
from ledgerd.rating.call_matching import DUPLICATE_MS
from ledgerd.vault.call_destinations import shown_digits

_CALLEE, _CALL_ID, _RAW = map(PRIVATE_FIELDS.index, ("callee", "call_id", "raw"))
_decode_routes: Final = msgspec.json.Decoder(tuple[CallRoute, ...]).decode


class _NewRecord(msgspec.Struct, gc=False):
    """A record that names a partner."""

    record: LinkedRecord
    key: bytes
    place: str
    route: CallRoute
    private: Sequence[bytes]
    agreement: int


class DescribedBatches(NamedTuple):
    """The batches of some transactions, whose legs have no prices yet."""

    by_transaction: dict[bytes, Batch]
    calls: list[tuple[Leg, NumberToRate]]


class NewRecordReader:
    """Describes new records by the terms of all own accounts at one moment. One thread at a time may use it."""

    def __init__(self, maker: LegMaker, links: Sequence[ReferenceSecret], starts: AgreementStarts) -> None:
        self._maker, self._starts = maker, starts
        self._links = defaultdict[str, list[ReferenceSecret]](list)
        for link in links:
            self._links[link.member_id].append(link)
        self._first_ms = min(starts.values()) // DAY_MS * DAY_MS
        self._agreement_in = lru_cache(maxsize=4_096)(self._find_agreement)

    def describe(
        self, linking: PartnerReferences, records: Mapping[bytes, BuiltRecord], signed: Sequence[SignedTransaction]
    ) -> DescribedBatches | None:
        """Return the batches; None if a record was made with other keys or without a route, and has to be read back.

        linking: with which the records were built. records: by their keys.
        """
        described = DescribedBatches({}, [])
        for transaction in signed:
            batch = described.by_transaction[transaction.tx_id] = Batch([], [])
            if (by_account := self._sort_records(transaction, records, batch.left_out)) is None:
                return None
            for (partner, day), own in by_account.items():
                link = secret_for_references(self._links[partner], partner, day)
                if link is None or link != secret_for_references(
                    linking.links_by_partner.get(partner, ()), partner, day
                ):
                    return None
                calls = self._describe_account(key_of_day(link, day), linking.call_secret, own)
                batch.legs += [leg for leg, _ in calls]
                described.calls.extend(calls)
        return described

    def _sort_records(
        self, transaction: SignedTransaction, records: Mapping[bytes, BuiltRecord], left_out: list[LeftOut]
    ) -> dict[tuple[str, int], list[_NewRecord]] | None:
        """Return a transaction's records by partner and day, and add those without an account to ``left_out``."""
        built, tx_id = [records[key] for key in transaction.keys], transaction.tx_id.hex()
        by_account = defaultdict[tuple[str, int], list[_NewRecord]](list)
        for index, (made, record) in enumerate(zip(built, read_records([one.data for one in built]), strict=True)):
            if record.setup_ms < self._first_ms:
                continue
            if isinstance(record, LinkedRecord):
                entry = made.entry
                route = _decode_routes(entry.routes)[0] if entry.routes else None
                if route is None or entry.fields is None or not record.link.startswith(account_tag(route.partner)):
                    return None
                if agreement := self._agreement_in(route.partner, record.setup_ms // QUARTER_HOUR_MS):
                    new = _NewRecord(
                        record, entry.record_key, f"{tx_id}/{index}", route, entry.fields.values, agreement
                    )
                    by_account[route.partner, record.setup_ms // DAY_MS].append(new)
                    continue
            left_out.append(LeftOut(record.setup_ms, talk_ms(record), isinstance(record, StreamRecord)))
        return by_account

    def _find_agreement(self, partner: str, quarter_hour: int) -> int:
        link = secret_at(self._links[partner], self._starts, partner, quarter_hour * QUARTER_HOUR_MS)
        return 0 if link is None else link.number

    def _describe_account(
        self, day_key: bytes, call_secret: bytes, records: Sequence[_NewRecord]
    ) -> list[tuple[Leg, NumberToRate]]:
        names = [new.key + new.record.setup_ms.to_bytes(8) for new in records]
        tokens = decrypt_references(day_key, names, [new.record.link for new in records])
        call_ids = derive_call_ids(call_secret, [(new.private[_CALL_ID], new.record.setup_ms) for new in records])
        calls = []
        for new, (call_token, _, number_token, origin), call_id in zip(records, tokens, call_ids, strict=True):
            record, route, digits_max = new.record, new.route, self._maker.digits_of(new.route.partner, new.agreement)
            callee = (
                new.private[_CALLEE] if route.renumbering is None else route.renumbering.apply(new.private[_CALLEE])
            )
            number, block = _number_to_rate(callee, digits_max)
            if route.lrn_at is not None and self._maker.has_rates(route.partner):
                number.lrn = read_lrn_at(new.private[_RAW], route.lrn_at).removeprefix("+")[:digits_max]
            direction, trunk = _direction_and_trunk(route.source, route.trunk_direction, route.trunk, record.leg)
            mos_milli, quality_scale = mos_of(record.quality)
            leg = Leg(
                partner=route.partner,
                agreement=new.agreement,
                place=new.place,
                call_id=call_id,
                start_ms=record.setup_ms,
                answer_ms=record.answer_ms or None,
                talk_ms=talk_ms(record),
                call_key=call_token >> 1 or None,
                number_key=number_token >> 1 or None,
                minutes=() if block is None else self._minutes_near(route.partner, record.setup_ms, callee),
                transit_key=_transit_key(record, block),
                direction=direction,
                trunk=trunk,
                product=route.product or None,
                origin=origin,
                currency=self._maker.currency_of(route.partner, new.agreement, direction),
                quality_scale=quality_scale,
                facts=_facts_of(record, route, block, mos_milli, quality_scale),
            )
            calls.append((leg, number))
        return calls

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


def _number_to_rate(callee: bytes, digits_max: int) -> tuple[NumberToRate, int | None]:
    """Return the digits that may decide the rate, and ``LegFacts.block``; neither unless the number has a plus."""
    if not callee.startswith(b"+"):
        return NumberToRate("", None), None
    digits = callee[1:].decode("utf-8", "surrogatepass")
    shown = shown_digits(digits)
    return NumberToRate(digits[:digits_max], shown), crc32(callee[1 : 1 + shown])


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


def _transit_key(record: CallRecord, block: int | None) -> int | None:
    if block is None:
        return short_token(record.call_commitment)
    return transit_key_of(record.setup_ms, talk_ms(record), block)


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
