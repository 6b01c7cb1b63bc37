"""Reads the answered records in the accounts, and their CDRs, for the comparison with the present trunks."""

from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from decimal import Decimal
from itertools import batched, chain
from operator import attrgetter
from sys import intern
from typing import Any, Final, NamedTuple

import msgspec

from ledger.errors import StoreError
from ledger.util.time_units import DAY_MS, QUARTER_HOUR_MS
from ledgerd.agent.call_counts import DELIVERED, CallCount
from ledgerd.carrier.backoffice.trunks.moves.call_filter import CallEnd, CallFilter
from ledgerd.carrier.billing.accounts.follower import AccountFollower
from ledgerd.carrier.billing.accounts.former_vaults import vaults_of
from ledgerd.carrier.billing.formats.account_parts import SHIFT_DAYS
from ledgerd.carrier.billing.legs.call_database import FOREVER_MS
from ledgerd.carrier.billing.legs.called_numbers import ASSUMED_MARK
from ledgerd.carrier.billing.legs.leg_table import PLACE
from ledgerd.carrier.billing.legs.moved_calls import read_moved_records
from ledgerd.carrier.billing.statements.own_calls import OwnCalls
from ledgerd.carrier.installation.reconciliation import Size
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.carrier.service.recorded_calls import locate_records, query_calls
from ledgerd.rating.periods import runs_of
from ledgerd.records.partners.call_routes import CallRoute, decode_routes

CallKey = tuple[int, int, int | None]
_BATCH_SIZE: Final = 500
"""Records that are read at once. New calls wait for the vault meanwhile."""
_QUERY_RECORDS_MAX: Final = 5_000
"""Unless one quarter of an hour has more."""
_SETUP_MS: Final = attrgetter("setup_ms")
_OWN_SIDES: Final = f"""SELECT partner, {PLACE} AS place, start_ms, start_ms - coalesce(shift_ms, 0) AS setup_ms,
        recorded_talk_ms AS talk_ms, (coalesce(corrected_talk_ms, recorded_talk_ms) + 999) // 1000 AS seconds,
        direction, trunk, product, price, currency, call_id, prefix
    FROM book.leg WHERE outcome <> 'duplicate' AND start_ms BETWEEN $low AND $high"""  # noqa: S608 - a constant
_SHARED_SIDES: Final = """SELECT seen.partner, place, seen.start_ms, seen.start_ms - coalesce(shift_ms, 0) AS setup_ms,
        talk_ms, seconds_ours AS seconds, direction, trunk, product, price_ours AS price, currency, call_id,
        prefix
    FROM book.seen seen JOIN book.call_row calls ON calls.partner = seen.partner AND record_ours = place
    WHERE is_ours AND outcome <> 'duplicate'
        AND seen.start_ms BETWEEN $low AND $high AND calls.start_ms BETWEEN $low AND $high"""
_ANSWERED: Final = """(SELECT * REPLACE (coalesce(talk_ms, 0) AS talk_ms, coalesce(seconds, 0) AS seconds,
        coalesce(trunk, '') AS trunk, coalesce(product, '') AS product)
    FROM ({sides}) WHERE (talk_ms > 0 OR seconds > 0) AND setup_ms >= $from_ms AND setup_ms < $until_ms)"""
_ROWS: Final = "SELECT * FROM {answered}"
_SUMMARY_RECORDS_MAX: Final = 100_000
"""Records that the database groups into calls at once, unless one day has more."""
_DAY_SIZES: Final = f"SELECT start_ms // {DAY_MS}, count(*) FROM {{answered}} GROUP BY 1 ORDER BY 1"  # noqa: S608 - a constant
_SUMMARIES: Final = f"""WITH calls AS (
        SELECT start_ms // {DAY_MS} AS day, setup_ms // {QUARTER_HOUR_MS} * {QUARTER_HOUR_MS} AS slot_ms,
            string_agg(concat_ws(' ', partner, coalesce(direction, ''), hex(trunk)), ',') AS ends, count(*) AS records,
            bit_xor(hash(partner, place, start_ms, seconds, direction, trunk, product)) AS checksum
        FROM {{answered}} GROUP BY day, setup_ms, talk_ms, call_id, if(call_id IS NULL, place, '')
    ), alike AS (
        SELECT day, ends, slot_ms, bit_xor(checksum) AS checksum, sum(records)::BIGINT AS records
        FROM calls GROUP BY ALL
    )
    SELECT day, ends, list((slot_ms, checksum, records)) FROM alike GROUP BY ALL"""  # noqa: S608 - a constant
"""For each day and each combination of trunks, the slots that have such calls."""
_PRICES: Final = f"""SELECT start_ms // {DAY_MS}, setup_ms // {QUARTER_HOUR_MS} * {QUARTER_HOUR_MS}, partner,
        bit_xor(hash(place, price, currency))
    FROM {{answered}} GROUP BY ALL"""  # noqa: S608 - a constant


class SlotSummary(msgspec.Struct):
    """Answered records that were set up in one quarter of an hour."""

    slot_ms: int
    checksum: int = 0
    """Covers no prices, because few results depend on them."""
    price_checksums: dict[str, int] = {}
    """By partner."""
    records: int = 0
    selected: int = 0
    """The number of records whose calls may have used a changed trunk."""
    partners: set[str] = set()
    """The partners of the selected records."""


class RecordedSide(NamedTuple):
    """An answered record in an account."""

    chain: str
    partner: str
    place: str
    start_ms: int
    """As it is billed. Trunks apply to ``setup_ms``, the recorded time."""
    setup_ms: int
    talk_ms: int
    seconds: int
    """As it is billed; 0 if it was withdrawn."""
    direction: str
    trunk: str
    product: str
    price: Decimal | None
    currency: str | None
    call_id: int | None
    prefix: str | None
    """The first digits of the called number, which an erasure keeps."""

    @property
    def call(self) -> CallKey:
        """What the records have in common that were made from one CDR."""
        return self.setup_ms, self.talk_ms, self.call_id

    @property
    def trunk_name(self) -> str:
        """The trunk that it was recorded with; empty if that is unknown."""
        return self.trunk.removeprefix(ASSUMED_MARK).strip()


def _follower_of(runner: ChainRunner) -> AccountFollower:
    if (follower := runner.settlement.follower) is None:
        raise StoreError("the chain is not running", where=runner.chain.name)
    return follower


def _query(runner: ChainRunner, query: str, values: Mapping[str, object]) -> list[Any]:
    answered = _ANSWERED.format(sides=_OWN_SIDES if runner.accounts is not None else _SHARED_SIDES)
    return query_calls(_follower_of(runner), runner.chain.name, query.format(answered=answered), values)


def _read_sides(runner: ChainRunner, from_ms: int, until_ms: int) -> list[Any]:
    margin_ms = SHIFT_DAYS * DAY_MS
    values = {"from_ms": from_ms, "until_ms": until_ms, "low": from_ms - margin_ms, "high": until_ms + margin_ms}
    return _query(runner, _ROWS, values)


class SlotSummaries:
    """Summarises the records of one chain, and keeps the result for each day until its calls change."""

    def __init__(self, calls: CallFilter) -> None:
        self._calls = calls
        self._edition: object = None
        self._versions: dict[int, int] = {}
        self._by_day: dict[int, dict[int, SlotSummary]] = {}

    def read(self, runner: ChainRunner, from_ms: int, until_ms: int) -> list[SlotSummary]:
        """Return the summaries of a span, several for a slot with shifted calls. Blocks; raises StoreError."""
        follower = _follower_of(runner)
        dropped = query_calls(follower, runner.chain.name, "SELECT count(*) FROM book.dropped_day", {})
        if self._edition != (follower, dropped):
            self._edition = follower, dropped
            self._versions = {}
        versions = Counter[int]()
        for of_partner in follower.tables.read_versions().values():
            versions.update(of_partner)
        days = range(from_ms // DAY_MS - SHIFT_DAYS, until_ms // DAY_MS + SHIFT_DAYS + 1)
        for first, last in runs_of([day for day in days if self._versions.get(day) != versions[day]]):
            self._read_days(runner, range(first, last + 1))
            self._versions.update((day, versions[day]) for day in range(first, last + 1))
        summaries = chain.from_iterable(by_slot.values() for by_slot in self._by_day.values())
        return [summary for summary in summaries if from_ms - QUARTER_HOUR_MS < summary.slot_ms < until_ms]

    def _read_days(self, runner: ChainRunner, days: range) -> None:
        self._by_day = {day: summaries for day, summaries in self._by_day.items() if day not in days}
        for batch in _split_days(runner, days):
            for day, encoded_ends, slots in _query(runner, _SUMMARIES, _span_of(batch)):
                ends = _decode_ends(encoded_ends)
                partners = {end.partner for end in ends}
                by_slot = self._by_day.setdefault(day, {})
                for slot_ms, checksum, records in slots:
                    summary = by_slot.get(slot_ms) or by_slot.setdefault(slot_ms, SlotSummary(slot_ms))
                    summary.checksum ^= checksum
                    summary.records += records
                    if self._calls.selects(ends, slot_ms):
                        summary.selected += records
                        summary.partners |= partners
            for day, slot_ms, partner, checksum in _query(runner, _PRICES, _span_of(batch)):
                summary = self._by_day.setdefault(day, {}).setdefault(slot_ms, SlotSummary(slot_ms))
                summary.price_checksums[intern(partner)] = checksum


def _span_of(days: range) -> dict[str, int]:
    return {"from_ms": 0, "until_ms": FOREVER_MS, "low": days.start * DAY_MS, "high": days.stop * DAY_MS - 1}


def _split_days(runner: ChainRunner, days: range) -> Iterator[range]:
    """Yield runs of days that are small enough for one query, and together have all records of ``days``."""
    first = days.start
    size = 0
    for day, records in _query(runner, _DAY_SIZES, _span_of(days)):
        if size and size + records > _SUMMARY_RECORDS_MAX:
            yield range(first, day)
            first = day
            size = 0
        size += records
    if size:
        yield range(first, days.stop)


def _decode_ends(text: str) -> frozenset[CallEnd]:
    """Read a call's records from ``_SUMMARIES``. A trunk's name may have any character, so it is in hexadecimal."""
    ends = (end.split(" ") for end in text.split(","))
    return frozenset(
        CallEnd(intern(partner), direction, bytes.fromhex(trunk).decode()) for partner, direction, trunk in ends
    )


def read_slots(
    runners: Mapping[str, ChainRunner], slots_ms: Collection[int], counts: Mapping[int, int], margin_ms: int
) -> Iterator[tuple[int, list[RecordedSide]]]:
    """Yield quarters of an hour, the latest first, with the records that were set up in or around each.

    counts: the records of every quarter. A query costs as much as a thousand records, so quiet ones share one.
    Blocks; raises StoreError.
    """
    runs = list[list[int]]()
    size = 0
    for slot_ms in sorted(counts, reverse=True):
        size += counts[slot_ms]
        if slot_ms in slots_ms:
            if not runs or size > _QUERY_RECORDS_MAX:
                runs.append([])
                size = counts[slot_ms]
            runs[-1].append(slot_ms)
    for run in runs:
        span_ms = run[-1] - margin_ms, run[0] + QUARTER_HOUR_MS + margin_ms
        sides = [RecordedSide(name, *row) for name, runner in runners.items() for row in _read_sides(runner, *span_ms)]
        sides.sort(key=_SETUP_MS)
        for slot_ms in run:
            first = bisect_left(sides, slot_ms - margin_ms, key=_SETUP_MS)
            end = bisect_left(sides, slot_ms + QUARTER_HOUR_MS + margin_ms, key=_SETUP_MS)
            yield slot_ms, sides[first:end]


def read_dropped(runner: ChainRunner, first_day: int) -> Iterator[CallCount]:
    """Yield the records that ``keep_days`` has dropped, from a day on. Blocks; raises StoreError."""
    if runner.accounts is None:
        return
    query = "SELECT * FROM book.dropped_day WHERE day >= $day"
    for partner, day, counts in query_calls(_follower_of(runner), runner.chain.name, query, {"day": first_day}):
        for calls in msgspec.msgpack.decode(counts, type=list[OwnCalls]):
            size = sum((size for outcome, size in calls.outcomes.items() if outcome != "duplicates"), Size())
            yield CallCount(
                day=day,
                outcome=DELIVERED,
                partner=partner,
                chain=runner.chain.name,
                calls=size.calls,
                seconds=size.seconds,
                changed_ms=(day + 1) * DAY_MS,
            )


def read_records(
    runner: ChainRunner, partner: str, sides: Sequence[RecordedSide]
) -> Iterator[tuple[RecordedSide, Mapping[str, bytes], CallRoute | None]]:
    """Yield each side with those of its private fields that were not erased, and its stored route."""
    running = runner.running
    agent = runner.agent
    follower = runner.settlement.follower
    if running is None or agent is None or follower is None:
        raise StoreError("the chain is not running", where=runner.chain.name)
    keys = {place: at.record_key for place, at in locate_records(running, (side.place for side in sides)).items()}
    if len(keys) < len(sides) and partner in runner.moves:
        days = min(map(_SETUP_MS, sides)) // DAY_MS, max(map(_SETUP_MS, sides)) // DAY_MS
        keys |= {
            each.place: each.record_key for each in read_moved_records(follower.settlement.journal_of(partner), days)
        }
    with vaults_of(runner, agent.vault, partner) as vaults:
        for batch in batched(sides, _BATCH_SIZE, strict=False):
            stored = dict[bytes, tuple[str, dict[str, bytes]]]()
            for vault in vaults:
                wanted = {keys[side.place] for side in batch if side.place in keys} - stored.keys()
                stored |= vault.routes_and_values(list(wanted))
            for side in batch:
                routes, fields = stored.get(keys.get(side.place, b""), ("", {}))
                yield side, fields, next((route for route in decode_routes(routes) if route.partner == partner), None)
