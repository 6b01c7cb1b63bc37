"""Pairs calls on request, a slice of time after the other, and remembers only their counts.

The records table finds the transactions, and the blocks supply the records, because a link can only be read with its
record's key. Stored pairs would be another store to repair and to erase from.

A slice is an hour, or a part of a busy one. Its length depends only on the two members' records, so both members cut
alike. Its counts stay valid until either member has another record near it.

Source: docs/operate/pairs.md.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Hashable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import lru_cache, partial
from pathlib import Path
from typing import Final, NamedTuple

from aiohttp import web

from ledger.errors import StoreDamaged
from ledger.partner_references import ReferenceSecret
from ledger.rules.written_rule_compiler import compile_flagging_rules
from ledger.state.transition import block_time_ms
from ledger.state_entries import WrittenRule
from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.governance.service_level import levels_in
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.pairs.key_exchange import KeyExchange
from ledgerd.node.api.records.call_times import RecordsOfTransaction, count_by_minute, find_transactions
from ledgerd.node.api.records.query_runner import QueryRunner
from ledgerd.pairs.call_records import MemberRecord, PairKeys, read_member_records
from ledgerd.pairs.comparison import MARGIN_MS, ComparedCall, MemberCalls, compare_calls
from ledgerd.pairs.counts import CallCounts, sum_counts
from ledgerd.records.vault.pair_settings import Period
from ledgerd.records.vault.reference_secrets import read_reference_secrets

SLICE_RECORDS: Final = 60_000
"""An hour with more records of the two members is divided, which bounds the memory."""
SLICE_MINUTES: Final = (60, 30, 20, 10, 5)
CACHED_SLICES_MAX: Final = 20_000
PAUSE_S: Final = 0.005
_MARGIN_MINUTES: Final = MARGIN_MS // MINUTE_MS
_HOUR_MINUTES: Final = HOUR_MS // MINUTE_MS

LevelRules = tuple[WrittenRule, ...]


class Partner(NamedTuple):
    """Another member, with all that a comparison depends on besides the records."""

    keys: PairKeys
    our_periods: tuple[Period, ...]
    their_periods: tuple[Period, ...]

    @property
    def name(self) -> str:
        """Its member ID."""
        return self.keys.partner


class Slice(NamedTuple):
    """The calls with a partner that were set up in some minutes, counted since 1970."""

    partner: Partner
    minutes: range
    records: tuple[int, int]
    """How many we and the partner have, with the margins."""
    have_later_records: tuple[bool, bool]
    height: int
    """Later blocks are left out."""

    @property
    def with_margins(self) -> range:
        """The minutes whose records are read."""
        return range(self.minutes.start - _MARGIN_MINUTES, self.minutes.stop + _MARGIN_MINUTES)

    def has(self, call: ComparedCall) -> bool:
        """Return whether a call belongs to this slice, and not to its margins."""
        return call.record.setup_ms // MINUTE_MS in self.minutes


class _Cached(NamedTuple):
    inputs: Hashable
    counts: CallCounts


class PairingJob:
    """Compares this member's records with those of its partners, in a thread of its own."""

    def __init__(
        self, node: Backend, exchange: KeyExchange, queries: QueryRunner, agreements: tuple[Path, bytes] | None
    ) -> None:
        """agreements: the file with the keys of the member's agreements, and its secret."""
        self._node = node
        self._exchange = exchange
        self._queries = queries
        self._agreements = agreements
        self._thread = ThreadPoolExecutor(1, "pairing")
        self._turn = asyncio.Lock()
        self._cache: dict[tuple[str, range, LevelRules], _Cached] = {}

    async def close(self) -> None:
        """Wait for the thread, because the store is about to be closed."""
        await asyncio.to_thread(self._thread.shutdown, cancel_futures=True)

    @property
    def level_rules(self) -> LevelRules:
        """The rules of the levels in force."""
        return tuple(level.to_rule() for level in levels_in(self._node.engine.final.chain.state.written))

    async def partners(self, also: str | None = None) -> dict[str, Partner]:
        """Return the members with a trunk at either side or an agreement, and one more. Raises LedgerError."""
        member_id = self._node.member_id or ""
        secrets = list[ReferenceSecret]()
        if self._agreements is not None:
            secrets = await asyncio.to_thread(read_reference_secrets, *self._agreements)
        settings = self._exchange.settings
        names = {trunk.partner for trunk in settings.trunks.values()} | {secret.member_id for secret in secrets}
        names |= settings.our_periods.keys() | settings.their_periods.keys() | set(filter(None, [also]))
        return {
            name: Partner(
                PairKeys(
                    member_id,
                    name,
                    tuple(self._exchange.keys_with(name)),
                    tuple(secret for secret in secrets if secret.member_id == name),
                ),
                tuple(settings.our_periods.get(name, ())),
                tuple(settings.their_periods.get(name, ())),
            )
            for name in sorted(names - {member_id})
        }

    async def slices(self, partners: Sequence[Partner], hours: range) -> list[Slice]:
        """Return the slices with records in some hours since 1970, in order of time. Raises StoreError."""
        partners = [each for each in partners if each.our_periods or each.their_periods or each.keys.agreements]
        if not partners:
            return []
        await self._queries.require_height(self._node.engine.final.height - 1)
        members = [partners[0].keys.member_id, *(partner.name for partner in partners)]
        # The hour after them shows whether a member has recorded later calls.
        minutes = range(hours.start * _HOUR_MINUTES - _MARGIN_MINUTES, (hours.stop + 1) * _HOUR_MINUTES)
        height, counts = await self._queries.run(
            lambda session: (session.snapshot.progress.height, count_by_minute(session, members, minutes))
        )
        slices = [each for partner in partners for each in _cut_slices(partner, hours, counts, height)]
        return sorted(slices, key=lambda each: (each.minutes.start, each.minutes.stop))

    async def count_days(
        self, partners: Sequence[Partner], days: range, rules: LevelRules
    ) -> dict[str, dict[int, CallCounts]]:
        """Return the counts by partner and day. Raises LedgerError."""
        counted: dict[str, dict[int, CallCounts]] = {partner.name: {} for partner in partners}
        for day in days:
            for name, counts in (await self.count_hours(partners, hours_of(day), rules)).items():
                if counts.calls:
                    counted[name][day] = counts
        return counted

    async def count_hours(self, partners: Sequence[Partner], hours: range, rules: LevelRules) -> dict[str, CallCounts]:
        """Return the counts by partner. Raises LedgerError."""
        counted: dict[str, list[CallCounts]] = {partner.name: [] for partner in partners}
        # Our own records are the same for every partner, so those of the last slice are kept.
        ours: dict[range, list[MemberRecord]] = {}
        for each in await self.slices(partners, hours):
            counts = self.known_counts(each, rules)
            if counts is None:
                counts = (await self.compare(each, rules, ours))[1]
            counted[each.partner.name].append(counts)
        return {name: sum_counts(stretches) for name, stretches in counted.items()}

    def known_counts(self, each: Slice, rules: LevelRules) -> CallCounts | None:
        """Return the counts of a slice if they are still valid."""
        cached = self._cache.get((each.partner.name, each.minutes, rules))
        return cached.counts if cached and cached.inputs == self._inputs_of(each, cached.counts) else None

    def _inputs_of(self, each: Slice, counts: CallCounts) -> Hashable:
        # A call that waits gets its outcome as time passes.
        return each.partner, each.records, each.height if counts.calls["waiting"] else None

    async def compare(
        self, each: Slice, rules: LevelRules, ours: dict[range, list[MemberRecord]] | None = None
    ) -> tuple[list[ComparedCall], CallCounts]:
        """Return the calls of a slice with its margins, and the counts without them. Raises LedgerError."""
        keys = each.partner.keys
        ours = {} if ours is None else ours
        # One slice at a time bounds the memory, however many requests there are.
        async with self._turn:
            if each.minutes not in ours:
                ours.clear()
                ours[each.minutes] = await self._read(keys.member_id, each, rules)
            theirs = await self._read(keys.partner, each, rules)
            members = {
                keys.member_id: MemberCalls(ours[each.minutes], each.partner.our_periods, each.have_later_records[0]),
                keys.partner: MemberCalls(theirs, each.partner.their_periods, each.have_later_records[1]),
            }
            final_ms = block_time_ms(self._node.genesis, max(0, self._node.engine.final.slot))
            calls, counts = await self._in_thread(partial(_compare_slice, each, members, final_ms))
        if len(self._cache) >= CACHED_SLICES_MAX:
            del self._cache[next(iter(self._cache))]
        self._cache[keys.partner, each.minutes, rules] = _Cached(self._inputs_of(each, counts), counts)
        return calls, counts

    async def _read(self, member_id: str, each: Slice, rules: LevelRules) -> list[MemberRecord]:
        places = await self._queries.run(
            lambda session: find_transactions(session, member_id, each.with_margins, each.height)
        )
        return await self._in_thread(partial(self._read_transactions, places, rules))

    def _read_transactions(self, places: Sequence[RecordsOfTransaction], rules: LevelRules) -> list[MemberRecord]:
        bad_levels = _compile_levels(rules) if rules else None
        bodies = self._node.store.bodies([place.tx_id for place in places])
        records = list[MemberRecord]()
        for raw, (tx_id, position, indexes) in zip(bodies, places, strict=True):
            if raw is None:
                raise StoreDamaged("a final transaction is missing", where=tx_id.hex())
            records += read_member_records(raw, tx_id, position, indexes, bad_levels)
        return records

    async def _in_thread[T](self, work: Callable[[], T]) -> T:
        await asyncio.sleep(PAUSE_S)
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)


_compile_levels: Final = lru_cache(maxsize=8)(compile_flagging_rules)


def hours_of(day: int) -> range:
    """Return the hours of a day, both counted since 1970."""
    return range(day * DAY_MS // HOUR_MS, (day + 1) * DAY_MS // HOUR_MS)


def _compare_slice(
    each: Slice, members: dict[str, MemberCalls], final_ms: int
) -> tuple[list[ComparedCall], CallCounts]:
    keys = each.partner.keys
    calls = compare_calls(members, keys, final_ms)
    counts = CallCounts()
    for call in filter(each.has, calls):
        counts.add_call(call, keys.member_id)
    return calls, counts


def _cut_slices(partner: Partner, hours: range, counts: dict[str, Counter[int]], height: int) -> Iterator[Slice]:
    ours = counts[partner.keys.member_id]
    theirs = counts[partner.name]

    def count(minutes: range) -> tuple[int, int]:
        return sum(ours[minute] for minute in minutes), sum(theirs[minute] for minute in minutes)

    for hour in hours:
        whole = range(hour * _HOUR_MINUTES, (hour + 1) * _HOUR_MINUTES)
        records = sum(count(whole))
        fitting = (length for length in SLICE_MINUTES if records * length <= SLICE_RECORDS * _HOUR_MINUTES)
        length = next(fitting, SLICE_MINUTES[-1])
        for first in whole[::length]:
            minutes = range(first, first + length)
            if any(count(minutes)):
                near = range(first - _MARGIN_MINUTES, minutes.stop + _MARGIN_MINUTES)
                ours_later, theirs_later = count(range(near.stop, whole.stop + _HOUR_MINUTES))
                yield Slice(partner, minutes, count(near), (ours_later > 0, theirs_later > 0), height)


PAIRING_JOB: web.AppKey[PairingJob] = web.AppKey("pairing job", PairingJob)
