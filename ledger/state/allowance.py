"""Limits how many bytes each member may add to the chain in a day (since version 3 of the protocol).

Every transaction counts with its encoded size on the day of its block. Records may use the whole allowance. Other
transactions may use a twentieth of it if a submit key can sign them, and a tenth if this takes a node or govern key. So
a thief of a submit key cannot use up the bytes that the member needs to revoke this key.

Source: docs/spec/protocol.md, "Daily allowance".
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from ledger.genesis import Role
from ledger.state.protocol_versions import role_of
from ledger.state.state import State, StateKey
from ledger.state_entries import ALL_MEMBERS, AllowanceEntry, DailyUsageEntry
from ledger.transaction import Envelope, Kind
from ledger.util.time_units import DAY_MS

SINCE_VERSION: Final = 3
MEGABYTE: Final = 1_000_000
DEFAULT_MB: Final = 20_000
"""Enough for a hundred million records a day: the call attempts of a very large carrier."""
OTHER_PART: Final = 20
"""Transactions without records may use 1/OTHER_PART of the allowance."""
GOVERNING_PART: Final = 10
"""Transactions without records may use 1/GOVERNING_PART of the allowance if a node or govern key signed them."""


def allowance_of(state: State, member_id: str) -> int:
    """Return how many bytes a member may add to the chain in a day."""
    entries: Mapping[Any, AllowanceEntry] = state.entries_of("allowance")
    entry = entries.get(member_id) or entries.get(ALL_MEMBERS)
    return (DEFAULT_MB if entry is None else entry.megabytes) * MEGABYTE


def daily_byte_limit(allowance: int, kind: Kind) -> int:
    """Return the daily limit in bytes for a transaction of ``kind``: the whole allowance for records, else a part."""
    if kind is Kind.RECORDS:
        return allowance
    return allowance // (OTHER_PART if role_of(kind) is Role.SUBMIT else GOVERNING_PART)


def usage_of(state: State, member_id: str, time_ms: int) -> DailyUsageEntry:
    """Return how many bytes of records and of other transactions a member added on the day of ``time_ms``."""
    day = time_ms // DAY_MS
    entry: DailyUsageEntry | None = state.entries_of("usage").get(member_id)
    return entry if entry is not None and entry.day == day else DailyUsageEntry(day, 0, 0)


def usage_after(usage: DailyUsageEntry, kind: Kind, size: int) -> DailyUsageEntry:
    """Return ``usage`` with one more transaction of ``size`` bytes added."""
    if kind is Kind.RECORDS:
        return DailyUsageEntry(usage.day, usage.record_bytes + size, usage.other_bytes)
    return DailyUsageEntry(usage.day, usage.record_bytes, usage.other_bytes + size)


def is_within(usage: DailyUsageEntry, allowance: int, kind: Kind) -> bool:
    """Return whether a member's usage is within ``daily_byte_limit`` for transactions of ``kind``."""
    used = usage.record_bytes if kind is Kind.RECORDS else usage.other_bytes
    return used <= daily_byte_limit(allowance, kind)


class AllowanceUse(NamedTuple):
    """A daily limit of a member, for records or for other transactions, and how much of it was used today."""

    used_bytes: int
    limit_bytes: int


def allowance_uses(state: State, member_id: str, time_ms: int) -> dict[str, AllowanceUse]:
    """Return a member's limits on the day of ``time_ms``, and how much it has used of each.

    The key ``records`` is for transactions with records, and ``other`` for all others. The limit of ``other`` is the
    one for transactions that a submit key can sign.

    The result is empty if the chain is at a protocol version without allowances.
    """
    if state.protocol.version < SINCE_VERSION:
        return {}
    usage = usage_of(state, member_id, time_ms)
    allowance = allowance_of(state, member_id)
    return {
        "records": AllowanceUse(usage.record_bytes, daily_byte_limit(allowance, Kind.RECORDS)),
        "other": AllowanceUse(usage.other_bytes, daily_byte_limit(allowance, Kind.LETTER)),
    }


class BlockUsage:
    """Counts how many bytes each member has added on the day of a block, while the block is being filled."""

    def __init__(self, begin: State, time_ms: int) -> None:
        """Begin with the usage in the state before the block's transactions."""
        self._begin = begin
        self._time_ms = time_ms
        self._is_limited = begin.protocol.version >= SINCE_VERSION
        self._usages: dict[str, DailyUsageEntry] = {}

    def fits(self, envelope: Envelope, size: int) -> bool:
        """Return whether a transaction of ``size`` bytes is still within the daily allowance of its member."""
        if not self._is_limited:
            return True
        allowance = allowance_of(self._begin, envelope.member_id)
        return is_within(self._usage_after(envelope, size), allowance, envelope.kind)

    def add(self, envelope: Envelope, size: int) -> None:
        """Add the size of a transaction, which is now in the block, to the usage of its member."""
        if self._is_limited:
            self._usages[envelope.member_id] = self._usage_after(envelope, size)

    def add_to_state(self, state: State) -> State:
        """Return ``state`` with the new usage of all members; called once, at the end of the block."""
        changes: dict[StateKey, Any] = {
            ("usage", member_id): usage for member_id, usage in self._usages.items() if member_id in state.members
        }
        return state.changed(changes) if changes else state

    def _usage_after(self, envelope: Envelope, size: int) -> DailyUsageEntry:
        member_id = envelope.member_id
        usage = self._usages.get(member_id) or usage_of(self._begin, member_id, self._time_ms)
        return usage_after(usage, envelope.kind, size)
