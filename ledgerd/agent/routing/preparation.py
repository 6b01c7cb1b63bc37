"""The work on a call that needs no stored data: parsing, trunks, numbers and building. No I/O.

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
from ledgerd.agent.building.build_results import BuiltRecord, PreparedRecord
from ledgerd.agent.building.call_assembly import JoinTimeouts
from ledgerd.agent.building.record_builder import BuilderCopy
from ledgerd.agent.building.record_drafter import CallToBuild
from ledgerd.agent.routing.examination import Examination, ReadCall, examine, judge_calls
from ledgerd.agent.routing.fingerprints import FingerprintKeys, make_fingerprints
from ledgerd.agent.routing.held_calls import PreparedSide
from ledgerd.agent.routing.quotes import without_rates
from ledgerd.agent.routing.table import Route, RoutingTable, make_slip
from ledgerd.agent.spool.frames import PREPARED, Frame
from ledgerd.cdr.call_routes import talk_seconds
from ledgerd.cdr.identity.fingerprint import Fingerprint
from ledgerd.cdr.platforms.base import Adapter
from ledgerd.cdr.platforms.parsed_calls import SourceCall, decode_call, encode_call
from ledgerd.cdr.sensitive_calls import parse_stored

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


class _ExaminedCall(NamedTuple):
    frame: Frame
    reading: bytes
    read: ReadCall
    examination: Examination


class Preparer:
    """Prepares calls by one plan."""

    def __init__(self, plan: WorkPlan) -> None:
        self.plan = plan
        self._builders = {chain: copy.make_builder() for chain, copy in plan.builders.items()}

    def prepare(self, task: PreparationTask) -> list[bytes]:
        """Return the result for each document, for ``Frame.with_reading``; empty for those left to the router."""
        examined = {index: call for index, frame in enumerate(task.frames) if (call := self._examine(frame, task))}
        reads = [call.read for call in examined.values()]
        fingerprints = make_fingerprints(
            self.plan.fingerprint_keys, [read.call for read in reads], [read.trunks for read in reads]
        )
        calls, by_chain = dict[int, PreparedCall](), defaultdict[str, list[tuple[PreparedSide, _ExaminedCall]]](list)
        for (index, call), fingerprint in zip(examined.items(), fingerprints, strict=True):
            sides = self._expected_sides(call.read, task.now_ms)
            calls[index] = PreparedCall(
                trunks_version=self.plan.trunks_version,
                reading=call.reading,
                examination=call.examination,
                fingerprint=fingerprint,
                deliveries=_encode(call.read.route.deliveries),
                sides=sides,
            )
            for side in sides:
                by_chain[side.chain].append((side, call))
        for chain in by_chain.keys() & self._builders.keys():
            self._build(chain, by_chain[chain], task.now_ms - CLOCK_MARGIN_MS)
        return [_encode_call(calls.get(index)) for index in range(len(task.frames))]

    def _examine(self, frame: Frame, task: PreparationTask) -> _ExaminedCall | None:
        call = self._whole_call(frame)
        if call is None or not (reading := frame.reading or encode_call(call, frame.document)):
            return None
        read, examination = examine(
            call, self.plan.table, task.now_ms, region=self.plan.region, usual_format=task.usual_formats.get
        )
        return _ExaminedCall(frame, reading, read, examination)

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

    def _expected_sides(self, read: ReadCall, now_ms: int) -> list[PreparedSide]:
        """Return what the router will decide, unless the call is a repeat. The records are not built yet."""
        if talk_seconds(read.call) and any(called.is_in_doubt for _, _, called in read.sides()):
            return []
        (verdict,) = judge_calls([read], without_rates, self.plan.table, now_ms)
        return [PreparedSide(each.chain, make_slip(read.call, each, verdict.sides)) for each in read.route.deliveries]

    def _build(self, chain: str, sides: Sequence[tuple[PreparedSide, _ExaminedCall]], now_ms: int) -> None:
        builder = self._builders[chain]
        calls = [CallToBuild(examined.read.call, examined.read.call, side.slip) for side, examined in sides]
        for (side, _), record in zip(sides, builder.build_records(calls, now_ms), strict=True):
            # An agent looks for emergency calls only among the documents that come without a record.
            if isinstance(record, BuiltRecord) and not record.refusal and not is_urgent_record(record.data):
                side.record = PreparedRecord(builder.version, now_ms, record)


def _encode_call(call: PreparedCall | None) -> bytes:
    try:
        return b"" if call is None else PREPARED + _encode(call)
    except UnicodeEncodeError:
        return b""
