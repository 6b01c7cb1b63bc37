"""Second, independent implementation of the audit: the checkpoints with which members anchor their logs.

Source: docs/spec/protocol.md, "Anchors".
"""

from typing import Any

from ledgerd.audit.reference.hashes import tagged_hash
from ledgerd.audit.reference.state import State
from ledgerd.audit.reference.structs import ANCHOR_ENTRY, LOG_RANGE
from ledgerd.audit.reference.wire import ZERO32, Refused

ANCHOR = 19
"""The kind of these transactions."""
LOGS = "books", "batches"


def check_ranges(payload: Any) -> None:
    """Check a checkpoint without the state. Raises Refused."""
    for log in LOGS:
        if getattr(payload, log).last < getattr(payload, log).first:
            raise Refused(f"{log}.last", "the end is before the start")


def apply_anchor(state: State, member_id: str, payload: Any) -> None:
    """Apply a member's checkpoint to the state. Raises Refused."""
    if not state.get("member", member_id):
        raise Refused("envelope.member_id", "the sender is not a member")
    entry = state.get("anchor", member_id)
    if payload.number != (entry.latest.number + 1 if entry else 1):
        raise Refused("number", "not the next number")
    if payload.previous != (tagged_hash("anchor", entry.latest) if entry else ZERO32):
        raise Refused("previous", "not the digest of the previous checkpoint")
    for log in LOGS:
        old = getattr(entry.latest, log) if entry else LOG_RANGE(0, 0, 0, 0, ZERO32)
        new = getattr(payload, log)
        restarts = new.restarts - old.restarts
        if restarts not in {0, 1} or (restarts == 0 and new != old and new.last <= old.last):
            raise Refused(log, "the range does not extend the previous one")
    state.put(("anchor", member_id), ANCHOR_ENTRY(payload, entry.first_books if entry else payload.books))
