"""The work on a call that needs no earlier call: its trunks, numbers, fingerprint and routing slips.

The router does this itself, unless a worker has done it in advance. A worker's result names what it assumed, and is
used only if that still holds. A worker that is out of date therefore changes no outcome.

Source: docs/operate/workers.md.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import batched
from typing import Final

import msgspec

from ledgerd.carrier.mediation.duplicates.fingerprints import FingerprintKeys, make_fingerprints
from ledgerd.carrier.mediation.routed_calls.examination import (
    Examination,
    ExaminedCall,
    ReadCall,
    examine_calls,
    judge_calls,
)
from ledgerd.carrier.mediation.routed_calls.fingerprint import Fingerprint
from ledgerd.carrier.mediation.routed_calls.held_calls import PreparedSide
from ledgerd.carrier.mediation.routed_calls.quotes import without_rates
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable, make_slip
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.records.partners.call_routes import talk_seconds

CHUNK_CALLS: Final = 250
"""So many calls are prepared together. Their parsed CDRs are in memory meanwhile."""


class PreparedCall(msgspec.Struct, gc=False):
    """A new call, as it will be delivered unless it repeats an earlier one."""

    read: ReadCall
    examination: Examination
    fingerprint: Fingerprint
    sides: Sequence[PreparedSide]
    """For each of its deliveries; none if a number is in doubt, because prices then decide."""


class WorkerResult(msgspec.Struct, array_like=True, gc=False):
    """A ``PreparedCall`` as a worker sends it."""

    trunks_version: bytes
    reading: bytes
    """The call, from ``encode_call``."""
    examination: Examination
    fingerprint: Fingerprint
    deliveries: bytes
    """Those that the worker expects, from ``encode_deliveries``."""
    sides: list[PreparedSide]


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(WorkerResult).decode


def encode_deliveries(read: ReadCall) -> bytes:
    """Return a value that is equal for calls with the same deliveries."""
    return _encode(read.route.deliveries)


def decode_worker_result(data: bytes, trunks_version: bytes) -> WorkerResult | None:
    """Return a worker's result; None if it is invalid, or was computed with other trunks or settings."""
    try:
        result = _decode(data)
    except msgspec.DecodeError:
        return None
    return result if result.trunks_version == trunks_version else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Preparer:
    """Prepares calls by the trunks and agreements of one moment."""

    table: RoutingTable
    now_ms: int
    region: str
    usual_format: Callable[[str], str | None]
    """Returns the number format that a trunk's earlier calls have shown."""
    fingerprint_keys: FingerprintKeys

    def prepare(self, calls: Sequence[SourceCall]) -> Iterator[PreparedCall]:
        """Yield each new call. A chunk is prepared only when it is needed, by the number formats known by then."""
        for chunk in batched(calls, CHUNK_CALLS, strict=False):
            examined = examine_calls(chunk, self.table, self.now_ms, region=self.region, usual_format=self.usual_format)
            reads = [read for read, _ in examined]
            examinations = [examination for _, examination in examined]
            verdicts = judge_calls(reads, without_rates, self.table, self.now_ms)
            sides = map(_sides_of, reads, verdicts, strict=True)
            yield from map(PreparedCall, reads, examinations, self.fingerprints_of(reads), sides, strict=True)

    def adopt(self, call: SourceCall, result: WorkerResult) -> PreparedCall:
        """Return a call as a worker with the same trunks has prepared it."""
        read = result.examination.to_read_call(call, self.table, self.now_ms)
        # An agreement may have begun, or a chain stopped, since the worker got its plan.
        sides = result.sides if result.deliveries == encode_deliveries(read) else ()
        return PreparedCall(read, result.examination, result.fingerprint, sides)

    def fingerprints_of(self, reads: Sequence[ReadCall]) -> list[Fingerprint]:
        """Return the fingerprint of each call, new or held."""
        return make_fingerprints(self.fingerprint_keys, [read.call for read in reads], [read.trunks for read in reads])


def _sides_of(read: ReadCall, verdict: ExaminedCall) -> list[PreparedSide]:
    call = read.call
    for direction in read.route.directions:
        if read.called[direction].is_in_doubt and talk_seconds(call):
            return []
    return [
        PreparedSide(delivery.chain, make_slip(call, delivery, verdict.sides)) for delivery in read.route.deliveries
    ]
