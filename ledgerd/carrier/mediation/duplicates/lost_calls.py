"""Decides whether a call that waits among the dead letters is one that a partner's account lacks.

Source: docs/connect/agent.md, "Lost calls".
"""

from typing import Final

import msgspec
from msgspec.structs import replace

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.mediation.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.mediation.duplicates.fingerprints import make_fingerprints
from ledgerd.carrier.mediation.routed_calls.fingerprint import KEY_SLOT_BITS, first_key_at
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.questions import LOST_CALL
from ledgerd.cdr.trunks.assigned import trunks_of_call

_PAIRS: Final = (("src_ip", "dst_ip"), ("src_port", "dst_port"), ("from", "to"))
_OPPOSITE_FIELDS: Final = dict(_PAIRS) | {second: first for first, second in _PAIRS}


def partners_of_lost_call(call: SourceCall, table: RoutingTable) -> set[str]:
    """Return the partners at either end. Either party may have sent the BYE, so both directions are tried."""
    fields = {_OPPOSITE_FIELDS.get(name, name): value for name, value in msgspec.json.decode(call.raw).items()}
    reverse = replace(
        call,
        caller=call.callee,
        callee=call.caller,
        source_address=str(fields.get("src_ip", "")),
        raw=msgspec.json.encode(fields).decode(),
    )
    ends = {partner for each in (call, reverse) for partner in table.references.partners_of(each)[:2]}
    return ends - {"", table.carrier}


def is_needless(call: SourceCall, delivered: DeliveredCalls, table: RoutingTable) -> bool:
    """Return whether a waiting call has a record already, or was lost but has no partner. Blocks; raises StoreError."""
    (cdr,) = make_fingerprints(delivered.keys, [call], [trunks_of_call(call)])
    if call.question != LOST_CALL:
        earlier = [sighting.cdr for sighting in delivered.find([cdr.key], {}).values()]
        return any(other.is_answered and other.has_record_key_of(cdr) for other in earlier)
    if not partners_of_lost_call(call, table):
        return True
    # The setup is unknown, so the Call-ID is looked up in each slot of the day before the report.
    slot_ms = 1 << KEY_SLOT_BITS
    keys = [
        first_key_at(time_ms) + cdr.call_id for time_ms in range(call.end_ms + slot_ms, call.end_ms - DAY_MS, -slot_ms)
    ]
    return any(not sighting.cdr.is_attempt for sighting in delivered.find(keys, {}).values())
