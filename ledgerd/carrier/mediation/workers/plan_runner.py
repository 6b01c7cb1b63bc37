"""What a worker does with documents: it prepares their calls as the router would, and builds and prices their records.

Source: docs/operate/workers.md.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from ledger.emergency_priority import is_urgent_record
from ledger.errors import LedgerError
from ledgerd.agent.building.build_results import BuiltRecord, PreparedRecord
from ledgerd.agent.building.record_drafter import CallToBuild
from ledgerd.agent.building.worker_pricing import WorkerPricer
from ledgerd.agent.spool.frames import PREPARED
from ledgerd.carrier.mediation.routed_calls.held_calls import PreparedSide
from ledgerd.carrier.mediation.router.preparation import PreparedCall, Preparer, WorkerResult, encode_deliveries
from ledgerd.carrier.mediation.router.work_plans import WorkPlan
from ledgerd.cdr.platforms.base import FoundDocument
from ledgerd.cdr.platforms.parsed_calls import SourceCall, encode_call
from ledgerd.records.sensitive_calls import parse_stored

CLOCK_MARGIN_MS: Final = 1_000
"""Records are checked as of this much earlier, because an agent's clock follows its node's only roughly."""
_encode: Final = msgspec.msgpack.Encoder().encode


class PlanRunner:
    """Works by one plan."""

    def __init__(self, plan: WorkPlan, pricer: WorkerPricer | None = None) -> None:
        """pricer: from the plan's ``pricing``."""
        self._plan = plan
        self._pricer = pricer
        self._builders = {chain: copy.make_builder() for chain, copy in plan.builders.items()}

    def run(
        self, kind: int, documents: Sequence[FoundDocument], usual_formats: Mapping[str, str], now_ms: int
    ) -> list[bytes]:
        """Return the result for each document, for ``Frame.with_reading``; empty for those left to the router."""
        calls = list[SourceCall]()
        readings = dict[int, bytes]()
        for index, document in enumerate(documents):
            call = self._whole_call(kind, document)
            if call is not None and (reading := encode_call(call, document.document)):
                calls.append(call)
                readings[index] = reading
        preparer = Preparer(
            table=self._plan.table,
            now_ms=now_ms,
            region=self._plan.region,
            usual_format=usual_formats.get,
            fingerprint_keys=self._plan.fingerprint_keys,
        )
        prepared = list(preparer.prepare(calls))
        self._add_records(prepared, now_ms - CLOCK_MARGIN_MS)
        results = dict(zip(readings, map(self._encode_result, prepared, readings.values(), strict=True), strict=True))
        return [results.get(index, b"") for index in range(len(documents))]

    def _whole_call(self, kind: int, found: FoundDocument) -> SourceCall | None:
        """Return the call in a document, unless the router has to reject it or join it with others."""
        if found.fault is not None:
            return None
        try:
            call = found.source or parse_stored(self._plan.adapters[kind], found.document)
        except LedgerError, ArithmeticError, LookupError, TypeError, ValueError:
            return None
        return call if isinstance(call, SourceCall) and not self._plan.times.call_wait_ms(call) else None

    def _add_records(self, calls: Sequence[PreparedCall], now_ms: int) -> None:
        by_chain = defaultdict[str, list[tuple[PreparedSide, SourceCall]]](list)
        for call in calls:
            for side in call.sides:
                by_chain[side.chain].append((side, call.read.call))
        for chain in by_chain.keys() & self._builders.keys():
            builder = self._builders[chain]
            sides = by_chain[chain]
            records = builder.build_records([CallToBuild(call, call, side.slip) for side, call in sides], now_ms)
            for (side, _), record in zip(sides, records, strict=True):
                # An agent looks for emergency calls only among the documents that come without a record.
                if isinstance(record, BuiltRecord) and not record.refusal and not is_urgent_record(record.data):
                    side.record = PreparedRecord(builder.version, now_ms, record)
            linking = builder.settings.profile.linking
            if self._pricer is not None and linking is not None and chain == self._plan.table.own_chain:
                self._pricer.add_legs(linking, [side.record.record for side, _ in sides if side.record is not None])

    def _encode_result(self, call: PreparedCall, reading: bytes) -> bytes:
        result = WorkerResult(
            trunks_version=self._plan.trunks_version,
            reading=reading,
            examination=call.examination,
            fingerprint=call.fingerprint,
            deliveries=encode_deliveries(call.read),
            sides=list(call.sides),
        )
        try:
            return PREPARED + _encode(result)
        except UnicodeEncodeError:
            return b""
