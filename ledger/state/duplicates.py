"""Finds the records of a transaction that have counted before.

A record is a duplicate (void) if a record with the same key, whose call was set up in the same minute, has already
counted. If the setup was within EDGE_MS of the minute before or after, that minute is searched as well. Each key is
looked up once, and the records are read only if some of them are duplicates.

Source: docs/spec/protocol.md, "Record identity".
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple

import msgspec

from ledger.block import EMPTY_TOTALS, MosTotal, Totals, is_void
from ledger.cdr import Leg, read_records, record_keys_of_calls
from ledger.codec import Bytes16, TimeMs
from ledger.errors import EncodingError
from ledger.record_summary import EDGE_MS, totals_of
from ledger.state.record_index import RecordsOnBranch
from ledger.state.validation import CheckedTransaction
from ledger.util.time_units import MINUTE_MS

ReadItems = Callable[[bytes], Sequence[bytes]]
"""Returns the encoded records of a checked transaction, given its id."""


class Judgement(NamedTuple):
    """Which records of a transaction count.

    Attributes:
        void: indexes of the duplicates.
        counted: setup minutes with the keys of all other records.
        totals: of the records that count, with the number of duplicates.
    """

    void: AbstractSet[int]
    counted: list[tuple[int, AbstractSet[bytes]]]
    totals: Totals


class RecordIdentity(msgspec.Struct, array_like=True, gc=False):
    """The first fields of a record of any version; decoding only these takes a fifth of the time."""

    version: int
    service: int
    leg: Leg
    party_commitment: msgspec.Raw
    call_commitment: Bytes16
    setup_ms: TimeMs
    answer_ms: TimeMs
    end_ms: TimeMs


_decode_identity: Final = msgspec.msgpack.Decoder(RecordIdentity).decode


def read_identities(items: Iterable[bytes]) -> list[RecordIdentity]:
    """Decode the first fields of encoded records, without checking the others. Raises EncodingError."""
    try:
        return [*map(_decode_identity, items)]
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError, OverflowError) as error:
        raise EncodingError(f"invalid record: {error}", where="items") from None


def judge_records(tx: CheckedTransaction, seen: RecordsOnBranch, read_items: ReadItems) -> Judgement:
    """Return which records of a transaction count after those in ``seen``, which is not changed."""
    hits = [(minute, known) for minute, keys in _lookups(tx) if (known := seen.find(minute, keys))]
    if not hits and not tx.has_repeats:
        return Judgement(frozenset(), [(group.minute, group.keys) for group in tx.minutes], tx.totals)
    known_in: defaultdict[int, set[bytes]] = defaultdict(set)
    for minute, known in hits:
        known_in[minute] |= known
    suspects: set[bytes] = set().union(*known_in.values())
    count = tx.envelope.item_count
    if not tx.has_repeats and len(suspects) == count:
        return Judgement(set(range(count)), [], msgspec.structs.replace(EMPTY_TOTALS, void=count))
    items = read_items(tx.tx_id)
    calls = read_identities(items)
    keys = record_keys_of_calls(tx.envelope.member_id, [(call.call_commitment, call.leg) for call in calls])
    if tx.has_repeats:
        suspects.update(key for key, times in Counter(keys).items() if times > 1)
    counted: list[tuple[int, AbstractSet[bytes]]] = [(group.minute, group.keys - suspects) for group in tx.minutes]
    void = set()
    for index in [index for index, key in enumerate(keys) if key in suspects]:
        key = keys[index]
        minutes = _minutes_to_search(calls[index].setup_ms)
        if any(key in known_in[minute] for minute in minutes):
            void.add(index)
        else:
            known_in[minutes[0]].add(key)
            counted.append((minutes[0], {key}))
    return Judgement(void, counted, _totals_without(void, tx.totals, items))


def has_only_duplicates(tx: CheckedTransaction, seen: RecordsOnBranch, read_items: ReadItems) -> bool:
    """Return whether every record of a transaction is a duplicate of one in ``seen``; False if it has no records."""
    for group in tx.minutes:
        new = group.keys - seen.find(group.minute, group.keys)
        for minute, near in ((group.minute - 1, group.near_previous), (group.minute + 1, group.near_next)):
            if near_and_new := near & new:
                new -= seen.find(minute, near_and_new)
        if new:
            return False
    # Of two records with one key, only one may be near the edge of the minute. The keys do not tell.
    return not judge_records(tx, seen, read_items).totals.records if tx.has_repeats else bool(tx.minutes)


def counted_keys(member_id: str, items: Sequence[bytes], bitmap: bytes) -> dict[int, set[bytes]]:
    """Return by setup minute the keys of a final transaction's records, without those that ``bitmap`` marks as void."""
    calls = [_decode_identity(item) for index, item in enumerate(items) if not is_void(bitmap, index)]
    keys = record_keys_of_calls(member_id, [(call.call_commitment, call.leg) for call in calls])
    by_minute: defaultdict[int, set[bytes]] = defaultdict(set)
    for call, key in zip(calls, keys, strict=True):
        by_minute[call.setup_ms // MINUTE_MS].add(key)
    return by_minute


def _lookups(tx: CheckedTransaction) -> Iterator[tuple[int, AbstractSet[bytes]]]:
    for group in tx.minutes:
        yield group.minute, group.keys
        if group.near_previous:
            yield group.minute - 1, group.near_previous
        if group.near_next:
            yield group.minute + 1, group.near_next


def _minutes_to_search(setup_ms: int) -> tuple[int, ...]:
    """Return the minute of a setup time, and the neighbouring one if the time is within EDGE_MS of it."""
    minute, offset = divmod(setup_ms, MINUTE_MS)
    if offset < EDGE_MS and minute:
        return minute, minute - 1
    return (minute, minute + 1) if offset >= MINUTE_MS - EDGE_MS else (minute,)


def _totals_without(void: AbstractSet[int], whole: Totals, items: Sequence[bytes]) -> Totals:
    """Return the totals of a transaction without its duplicates, by subtraction where that is possible."""
    if not void:
        return whole
    part = totals_of(read_records([items[index] for index in void]))
    taken = {(mos.method, mos.kind): mos for mos in part.mos}
    rated = []
    for mos in whole.mos:
        less = taken.get((mos.method, mos.kind))
        if less is None:
            rated.append(mos)
        elif less.count < mos.count and less.minimum_milli > mos.minimum_milli:
            count = mos.count - less.count
            sum_milli = mos.sum_milli - less.sum_milli
            rated.append(MosTotal(mos.method, mos.kind, count, sum_milli, mos.minimum_milli))
        elif less.count < mos.count:
            # A duplicate has the lowest MOS, and the totals do not tell the next one.
            kept = totals_of(read_records([item for index, item in enumerate(items) if index not in void]))
            return msgspec.structs.replace(kept, void=len(void))
    return Totals(
        records=whole.records - part.records,
        void=len(void),
        talk_ms=whole.talk_ms - part.talk_ms,
        octets=whole.octets - part.octets,
        device_mj=whole.device_mj - part.device_mj,
        network_mj=whole.network_mj - part.network_mj,
        server_mj=whole.server_mj - part.server_mj,
        co2_ug=whole.co2_ug - part.co2_ug,
        mos=rated,
    )
