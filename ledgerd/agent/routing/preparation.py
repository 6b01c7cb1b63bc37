"""The work on a call that needs no stored data: parsing, trunks, numbers and building. No I/O.

A worker does this in advance, and each result names what it assumed. The router and the agents use a result only if
that still holds, and otherwise compute it themselves. A worker that is out of date therefore changes no outcome.

Source: docs/operate/workers.md.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from ledger.errors import LedgerError
from ledgerd.agent.building.build_results import BuiltRecord, PreparedRecord
from ledgerd.agent.building.call_assembly import JoinTimeouts
from ledgerd.agent.building.record_builder import BuilderCopy
from ledgerd.agent.routing.examination import Examination, ReadCall, examine, judge_calls
from ledgerd.agent.routing.held_calls import RoutedCall
from ledgerd.agent.routing.quotes import without_rates
from ledgerd.agent.routing.table import Delivery, RoutingTable
from ledgerd.agent.spool.frames import PREPARED, Frame, detach_slip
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
    records: dict[tuple[str, str], bytes]
    """As ``RoutedCall.prepared``."""


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(PreparedCall).decode


def decode_prepared_call(data: bytes, trunks_version: bytes) -> PreparedCall | None:
    """Return a worker's result; None if it is invalid, or was computed with other trunks or settings."""
    try:
        prepared = _decode(data)
    except msgspec.DecodeError:
        return None
    return prepared if prepared.trunks_version == trunks_version else None


class _Side(NamedTuple):
    """A record that a call will probably need."""

    call: PreparedCall
    account: str
    frame: Frame


class Preparer:
    """Prepares calls by one plan."""

    def __init__(self, plan: WorkPlan) -> None:
        self.plan = plan
        self._builders = {chain: copy.make_builder() for chain, copy in plan.builders.items()}

    def prepare(self, task: PreparationTask) -> list[bytes]:
        """Return the result for each document, for ``Frame.with_reading``; empty for those left to the router."""
        plan, calls, sides = self.plan, list[PreparedCall | None](), defaultdict[str, list[_Side]](list)
        for frame in task.frames:
            call = self._whole_call(frame)
            if call is None or not (reading := frame.reading or encode_call(call, frame.document)):
                calls.append(None)
                continue
            read, examination = examine(
                call, plan.table, task.now_ms, region=plan.region, usual_format=task.usual_formats.get
            )
            calls.append(prepared := PreparedCall(plan.trunks_version, reading, examination, {}))
            for delivery, slip in self._expected_slips(read, task.now_ms):
                routed = Frame(0, task.now_ms, frame.kind, frame.document, reading, slip)
                sides[delivery.chain].append(_Side(prepared, delivery.account, routed))
        for chain in sides.keys() & self._builders.keys():
            self._build(chain, sides[chain], task.now_ms - CLOCK_MARGIN_MS)
        return list(map(_encode_call, calls))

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

    def _expected_slips(self, read: ReadCall, now_ms: int) -> Iterator[tuple[Delivery, bytes]]:
        """Yield what the router will decide, unless the call is a repeat or its numbers are in doubt."""
        (verdict,) = judge_calls([read], without_rates, self.plan.table, now_ms)
        routed = RoutedCall([(0, b"")], now_ms, read.call.end_ms)
        routed.describe(read.call, verdict.called, read.caller)
        for delivery in read.route.deliveries:
            _, _, slip = detach_slip(*routed.documents_for(delivery)[0])
            yield delivery, slip

    def _build(self, chain: str, sides: Sequence[_Side], now_ms: int) -> None:
        builder = self._builders[chain]
        for side, record in zip(sides, builder.build_all([side.frame for side in sides], now_ms), strict=True):
            if isinstance(record, BuiltRecord) and not record.refusal:
                prepared = PreparedRecord(builder.version, side.frame.slip, now_ms, record)
                side.call.records[chain, side.account] = PREPARED + _encode(prepared)


def _encode_call(call: PreparedCall | None) -> bytes:
    try:
        return b"" if call is None else PREPARED + _encode(call)
    except UnicodeEncodeError:
        return b""
