"""Has the agent build the records of Kamailio CDRs whose sender waits for their positions. Nothing is stored here."""

from collections.abc import Sequence

import msgspec

from ledger.errors import LedgerError
from ledger.state.daily_record_digests import earliest_setup_minute
from ledger.util.time_units import MINUTE_MS
from ledgerd.agent.building.build_results import BuiltRecord
from ledgerd.agent.building.record_builder import AwaitedRecord, rules_of_state
from ledgerd.agent.chain_agent import ChainAgent
from ledgerd.base.http.errors import CallEndsInFuture
from ledgerd.node.api.context import Context
from ledgerd.node.api.ingest.batch import Parsed
from ledgerd.node.api.record_submitter import IncomingRecord
from ledgerd.records.partners.call_routes import RoutingSlip, encode_slip
from ledgerd.records.record_checks import EndsInFuture


async def build_cdrs(context: Context, documents: Sequence[bytes], *, is_routed: bool) -> list[Parsed]:
    """Return the record of each CDR, or its error; None for a failed attempt that needs no record.

    is_routed: a router is going to find the partners and record the call, so only errors and identity are needed.
    """
    agent = await context.agent_link.wait_for_agent()
    state = context.node.engine.head.chain.state
    # The agent polls the rules only once a minute, and an acknowledged record cannot be built again.
    await agent.follow_rules(rules_of_state(state))
    now_ms = context.parts.now_ms()
    results = await agent.build_for_sender(
        documents,
        now_ms=now_ms,
        horizon_ms=earliest_setup_minute(state) * MINUTE_MS,
        slip=encode_slip(RoutingSlip(())) if is_routed else b"",
    )

    def to_parsed(result: AwaitedRecord | LedgerError | None) -> Parsed:
        if isinstance(result, AwaitedRecord):
            return _incoming_record(agent, result, now_ms)
        # The platform's clock may be a little ahead. This error tells the sender to submit the CDR again later.
        return CallEndsInFuture.from_error(result) if isinstance(result, EndsInFuture) else result

    return list(map(to_parsed, results))


def _incoming_record(agent: ChainAgent, awaited: AwaitedRecord, now_ms: int) -> IncomingRecord:
    def from_built(built: BuiltRecord) -> IncomingRecord:
        return IncomingRecord(
            item=built.data,
            record_key=built.entry.record_key,
            entry=built.entry,
            kind=awaited.frame.kind,
            flags=built.flags,
            warnings=built.warnings,
            refusal=awaited.refusal,
            cdr=awaited.cdr,
            onward=from_built(built.onward) if built.onward else None,
        )

    async def after_conflict(record_key: bytes) -> IncomingRecord | None:
        built = await agent.build_after_attempt(record_key, awaited.frame, now_ms)
        return from_built(built) if built else None

    return msgspec.structs.replace(from_built(awaited.built), after_conflict=after_conflict)
