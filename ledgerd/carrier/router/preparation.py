"""The work on a call that needs no earlier call: parsing, trunks, numbers, building and pricing.

A worker does this in advance, and each result names what it assumed. The router and the agents use a result only if
that still holds, and otherwise compute it themselves. A worker that is out of date therefore changes no outcome.

Source: docs/operate/workers.md.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from ledger.emergency_priority import is_urgent_record
from ledger.errors import LedgerError
from ledgerd.carrier.duplicates.fingerprints import FingerprintKeys, make_fingerprints
from ledgerd.carrier.routed_calls.examination import Examination, ReadCall, Verdict, examine_calls, judge_calls
from ledgerd.carrier.routed_calls.fingerprint import Fingerprint
from ledgerd.carrier.routed_calls.held_calls import PreparedSide
from ledgerd.carrier.routed_calls.quotes import without_rates
from ledgerd.carrier.routed_calls.table import Route, RoutingTable, make_slip
from ledgerd.intake.agent.building.build_results import BuiltRecord, PreparedRecord
from ledgerd.intake.agent.building.call_assembly import JoinTimeouts
from ledgerd.intake.agent.building.record_builder import BuilderCopy
from ledgerd.intake.agent.building.record_drafter import CallToBuild
from ledgerd.intake.agent.building.worker_pricing import PricingCopy, WorkerPricer
from ledgerd.intake.agent.spool.frames import PREPARED, Frame
from ledgerd.intake.cdr.call_routes import talk_seconds
from ledgerd.intake.cdr.platforms.base import Adapter
from ledgerd.intake.cdr.platforms.parsed_calls import SourceCall, decode_call, encode_call
from ledgerd.intake.cdr.sensitive_calls import parse_stored

CLOCK_MARGIN_MS: Final = 1_000
"""Records are checked as of this much earlier, because an agent's clock follows its node's only roughly."""


class WorkPlan(NamedTuple):
    """The trunks, agreements and settings with which workers prepare calls."""

    version: bytes
    """Changes with any of them."""
    trunks_version: bytes
    """Changes with whatever an ``Examination`` depends on, other than the evidence of number formats."""
    table: RoutingTable
    adapters: Mapping[int, Adapter]
    times: JoinTimeouts
    region: str
    fingerprint_keys: FingerprintKeys
    builders: Mapping[str, BuilderCopy]
    """By chain."""
    pricing: PricingCopy | None
    """For the records of the carrier's chain; None if the service has to price them."""


class PreparationTask(msgspec.Struct, array_like=True, gc=False):
    """Documents to prepare."""

    frames: Sequence[Frame]
    usual_formats: dict[str, str]
    now_ms: int


class PreparedCall(msgspec.Struct, array_like=True, gc=False):
    """A worker's result for a CDR that describes a whole call."""

    trunks_version: bytes
    reading: bytes
    examination: Examination
    fingerprint: Fingerprint
    deliveries: bytes
    """Those that the worker expects, encoded."""
    sides: list[PreparedSide]
    """For each of them; none if a number is in doubt, because prices then decide."""

    def expects(self, route: Route) -> bool:
        """Return whether ``sides`` were prepared for the deliveries of a route."""
        return self.deliveries == _encode(route.deliveries)


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(PreparedCall).decode


def decode_prepared_call(data: bytes, trunks_version: bytes) -> PreparedCall | None:
    """Return a worker's result; None if it is invalid, or was computed with other trunks or settings."""
    try:
        prepared = _decode(data)
    except msgspec.DecodeError:
        return None
    return prepared if prepared.trunks_version == trunks_version else None


class Preparer:
    """Prepares calls by one plan."""

    def __init__(self, plan: WorkPlan, pricer: WorkerPricer | None = None) -> None:
        """pricer: from the plan's ``pricing``."""
        self.plan, self.pricer = plan, pricer
        self._builders = {chain: copy.make_builder() for chain, copy in plan.builders.items()}

    def prepare(self, task: PreparationTask) -> list[bytes]:
        """Return the result for each document, for ``Frame.with_reading``; empty for those left to the router."""
        plan, frames = self.plan, task.frames
        parsed = list(map(self._whole_call, frames))
        readings = [
            b"" if call is None else frame.reading or encode_call(call, frame.document)
            for frame, call in zip(frames, parsed, strict=True)
        ]
        calls = [call for call, reading in zip(parsed, readings, strict=True) if call and reading]
        examined = list(
            examine_calls(calls, plan.table, task.now_ms, region=plan.region, usual_format=task.usual_formats.get)
        )
        reads = [read for read, _ in examined]
        fingerprints = make_fingerprints(plan.fingerprint_keys, calls, [read.trunks for read in reads])
        all_sides = self._expected_sides(reads, task.now_ms)
        self._build(calls, all_sides, task.now_ms - CLOCK_MARGIN_MS)
        prepared = (
            PreparedCall(plan.trunks_version, reading, examination, fingerprint, _encode(read.route.deliveries), sides)
            for reading, (read, examination), fingerprint, sides in zip(
                filter(None, readings), examined, fingerprints, all_sides, strict=True
            )
        )
        return [reading and _encode_call(next(prepared)) for reading in readings]

    def _whole_call(self, frame: Frame) -> SourceCall | None:
        """Return the call in a document, unless the router has to reject it or join it with others."""
        try:
            adapter = self.plan.adapters[frame.kind]
            call = (
                decode_call(frame.reading, frame.document) if frame.reading else parse_stored(adapter, frame.document)
            )
        except (LedgerError, ArithmeticError, LookupError, TypeError, ValueError):
            return None
        return call if isinstance(call, SourceCall) and not self.plan.times.call_wait_ms(call) else None

    def _expected_sides(self, reads: Sequence[ReadCall], now_ms: int) -> list[list[PreparedSide]]:
        """Return what the router will decide for each call, unless it is a repeat. The records are not built yet."""
        verdicts = judge_calls(reads, without_rates, self.plan.table, now_ms)
        return list(map(_sides_by, reads, verdicts))

    def _build(self, calls: Sequence[SourceCall], all_sides: Sequence[Sequence[PreparedSide]], now_ms: int) -> None:
        by_chain = defaultdict[str, list[tuple[PreparedSide, SourceCall]]](list)
        for call, sides in zip(calls, all_sides, strict=True):
            for side in sides:
                by_chain[side.chain].append((side, call))
        for chain in by_chain.keys() & self._builders.keys():
            builder, own = self._builders[chain], by_chain[chain]
            records = builder.build_records([CallToBuild(call, call, side.slip) for side, call in own], now_ms)
            for (side, _), record in zip(own, records, strict=True):
                # An agent looks for emergency calls only among the documents that come without a record.
                if isinstance(record, BuiltRecord) and not record.refusal and not is_urgent_record(record.data):
                    side.record = PreparedRecord(builder.version, now_ms, record)
            linking = builder.settings.profile.linking
            if self.pricer is not None and linking is not None and chain == self.plan.table.own_chain:
                self.pricer.add_legs(linking, [side.record.record for side, _ in own if side.record is not None])


def _sides_by(read: ReadCall, verdict: Verdict) -> list[PreparedSide]:
    if talk_seconds(read.call) and any(called.is_in_doubt for _, _, called in read.sides()):
        return []
    return [PreparedSide(each.chain, make_slip(read.call, each, verdict.sides)) for each in read.route.deliveries]


def _encode_call(call: PreparedCall) -> bytes:
    try:
        return PREPARED + _encode(call)
    except UnicodeEncodeError:
        return b""
