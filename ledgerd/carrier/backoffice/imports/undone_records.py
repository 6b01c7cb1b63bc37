"""Finds the records that the router has delivered for some CDRs, in the accounts of the running chains.

A record belongs to a CDR if it has the partner, the times and the Call-ID. After an erasure, the times must do.

Source: docs/adr/0065.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache
from typing import Final, NamedTuple

from ledger.errors import StoreError
from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.carrier.billing.accounts.follower import AccountFollower
from ledgerd.carrier.billing.formats.account_parts import SHIFT_DAYS
from ledgerd.carrier.billing.terms.partner_terms import Amendment
from ledgerd.carrier.mediation.duplicates.fingerprints import FingerprintKeys, hash_call_ids
from ledgerd.carrier.mediation.duplicates.sightings import Sighting
from ledgerd.carrier.mediation.sources.file_release import UndoneRecord
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.carrier.service.recorded_calls import locate_records, query_calls
from ledgerd.records.partners.call_routes import decode_routes

_QUERY: Final = """SELECT * FROM (
        SELECT partner, place, start_ms - coalesce(shift_ms, 0) AS setup_ms, (talk_ms + 999) // 1000 AS seconds
        FROM book.seen WHERE is_ours AND start_ms BETWEEN $low AND $high)
    WHERE setup_ms IN (SELECT unnest(string_split($setups, ' '))::BIGINT)
        OR setup_ms // $minute IN (SELECT try_cast(unnest(string_split($minutes, ' ')) AS BIGINT))"""


class FoundSide(NamedTuple):
    """A side that was delivered for a CDR."""

    sighting: Sighting
    record: UndoneRecord | None
    """None if no account has it."""
    is_withdrawn: bool = False
    has_moved: bool = False
    """It was withdrawn because of its trunk, and would return with that."""
    direction: str = ""


class _Wanted(NamedTuple):
    sighting: Sighting
    partner: str
    direction: str

    @property
    def place_in_time(self) -> tuple[str, int, int]:
        cdr = self.sighting.cdr
        return self.partner, cdr.setup_ms // MINUTE_MS, -(-max(cdr.talk_ms, 0) // 1000)

    def may_begin_at(self, setup_ms: int) -> bool:
        """The record of a sensitive call, which has no numbers, begins earlier in the same minute."""
        cdr = self.sighting.cdr
        return setup_ms == cdr.setup_ms or (not cdr.called and setup_ms < cdr.setup_ms)


class _Private(NamedTuple):
    """What a vault still has of a record."""

    call_id: int | None = None
    """As in ``Fingerprint``."""
    directions: frozenset[str] = frozenset()


def follower_of(runners: Mapping[str, ChainRunner], chain: str) -> AccountFollower:
    """Return what keeps the accounts of a chain. Raises StoreError."""
    runner = runners.get(chain)
    if runner is None or runner.agent is None or (follower := runner.settlement.follower) is None:
        raise StoreError(f"the chain {chain} is not running")
    return follower


class RecordFinder:
    """Gives each record to one side. Methods block, and raise LedgerError."""

    def __init__(self, runners: Mapping[str, ChainRunner], keys: FingerprintKeys) -> None:
        self._runners = runners
        self._keys = keys
        self._amendments = cache(self._read_amendments)
        self._taken = set[UndoneRecord]()

    def find(self, sightings: Sequence[Sighting]) -> Iterator[FoundSide]:
        """Yield the sides of CDRs that follow those of the previous call in time."""
        by_chain = defaultdict[str, set[_Wanted]](set)
        for sighting in sightings:
            for delivery, ends in sighting.passages:
                directions = [end.direction for end in ends] or [""] * len(delivery.routes)
                for route, direction in zip(delivery.routes, directions, strict=True):
                    if route.partner in delivery.partners:
                        by_chain[delivery.chain].add(_Wanted(sighting, route.partner, direction))
        first_ms = min((sighting.cdr.setup_ms for sighting in sightings), default=0)
        self._taken = {record for record in self._taken if record.setup_ms >= first_ms - 2 * MINUTE_MS}
        for chain, wanted in by_chain.items():
            yield from self._find_on_chain(chain, sorted(wanted, key=lambda each: (each.sighting.name, *each[1:])))

    def _find_on_chain(self, chain: str, wanted: Sequence[_Wanted]) -> Iterator[FoundSide]:
        candidates = self._read_candidates(chain, wanted)
        private = self._read_private(chain, [record for own in candidates.values() for record in own])
        for side in wanted:
            amendments = self._amendments(chain, side.partner)
            call_id = side.sighting.cdr.call_id
            ranked = [
                (
                    (amendment.talk_ms == 0, not amendment.moved_talk_ms),
                    (known.call_id is None, side.direction not in known.directions),
                    record,
                )
                for record in candidates.get(side.place_in_time, ())
                for known in [private.get(record.place, _Private())]
                for amendment in [amendments.get((True, record.place), Amendment(range(0), 0, None))]
                if record not in self._taken and side.may_begin_at(record.setup_ms) and known.call_id in {None, call_id}
            ]
            if not ranked:
                yield FoundSide(side.sighting, None, direction=side.direction)
                continue
            # An earlier generation of the call has the same Call-ID, and is already withdrawn.
            (is_withdrawn, has_stayed), _, record = min(ranked)
            self._taken.add(record)
            yield FoundSide(side.sighting, record, is_withdrawn, not has_stayed, side.direction)

    def _read_candidates(self, chain: str, wanted: Sequence[_Wanted]) -> dict[tuple[str, int, int], list[UndoneRecord]]:
        """Return the records that have the partner and about the times of any side, by ``place_in_time``."""
        cdrs = [each.sighting.cdr for each in wanted]
        margin_ms = SHIFT_DAYS * DAY_MS
        setups_ms = {cdr.setup_ms for cdr in cdrs}
        values = {
            "low": min(setups_ms) - margin_ms,
            "high": max(setups_ms) + margin_ms,
            "setups": " ".join(map(str, setups_ms)),
            "minute": MINUTE_MS,
            "minutes": " ".join({str(cdr.setup_ms // MINUTE_MS) for cdr in cdrs if not cdr.called}),
        }
        rows = query_calls(follower_of(self._runners, chain), chain, _QUERY, values)
        candidates: dict[tuple[str, int, int], list[UndoneRecord]] = {each.place_in_time: [] for each in wanted}
        for partner, place, setup_ms, seconds in rows:
            if (own := candidates.get((partner, setup_ms // MINUTE_MS, seconds))) is not None:
                own.append(UndoneRecord(chain, partner, place, setup_ms))
        return candidates

    def _read_private(self, chain: str, records: Iterable[UndoneRecord]) -> dict[str, _Private]:
        """Return by place what the chain's vault has of some records."""
        running = self._runners[chain].running
        if running is None or running.agent is None:
            raise StoreError(f"the chain {chain} is not running")
        positions = locate_records(running, (record.place for record in records))
        places = {position.record_key: place for place, position in positions.items()}
        routes, _, call_ids = running.agent.vault.routed_records(list(places))
        texts = [call_id.decode("utf-8", "surrogatepass") for call_id in call_ids.values()]
        hashes = dict(zip(call_ids, hash_call_ids(self._keys, texts), strict=True))
        return {
            place: _Private(hashes.get(key), frozenset().union(*(each.ends for each in decode_routes(routes[key]))))
            for key, place in places.items()
            if key in routes
        }

    def _read_amendments(self, chain: str, partner: str) -> Mapping[tuple[bool, str], Amendment]:
        return follower_of(self._runners, chain).settlement.read_corrections(partner).amendments()
