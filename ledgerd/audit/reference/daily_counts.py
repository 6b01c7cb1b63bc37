"""Second, independent implementation of the audit: what the state counts by day, and each member's daily allowance.

Source: docs/spec/protocol.md, "Counted days", "Daily allowance".
"""

from ledgerd.audit.reference.hashes import tagged_hash
from ledgerd.audit.reference.state import State
from ledgerd.audit.reference.structs import COUNTED_DAY, HORIZON_ENTRY, SPENT_ENTRY, USAGE_ENTRY
from ledgerd.audit.reference.wire import ZERO32, Refused

DAY_MS = 86_400_000
DAY_MINUTES = 1_440


def earliest_setup_minute(state: State) -> int:
    """Return the earliest minute (since 1970) in which a call may have been set up for its record to be accepted."""
    horizon = state.get("horizon")
    return horizon.oldest_day * DAY_MINUTES + 1 if horizon else 0


def drop_old_days(state: State, height: int, time_ms: int) -> None:
    """Update the retention cutoff, the first day whose records the state still knows, and remove all days before it."""
    if state.protocol.version < 2:
        return
    day = max(0, time_ms - state.parameters.record_window_ms - 31 * DAY_MS) // DAY_MS
    horizon = state.get("horizon")
    if horizon is None:
        complete = (time_ms + 2 * state.parameters.slot_ms) // DAY_MS + 1 if height > 1 else 0
        state.put(("horizon",), HORIZON_ENTRY(day, complete, height))
    elif day > horizon.oldest_day:
        state.put(("horizon",), horizon._replace(oldest_day=day))
        for key, _ in state.scan("counted"):
            if int.from_bytes(key[1]) < day:
                state.put(key, None)


def add_counted_records(
    state: State, height: int, time_ms: int, counted: dict[int, list[bytes]], spent: list[tuple[bytes, int]]
) -> None:
    """Update the state's digest and number of records for each day, and add the ids of transactions without records.

    counted: the block's record keys without duplicates, by the minute (since 1970) of the call's setup. spent: id and
    expiry time of each transaction without records.
    """
    if not state.get("horizon"):
        return
    days: dict[int, list[tuple[int, bytes]]] = {}
    for minute in sorted(counted):
        days.setdefault(minute // DAY_MINUTES, []).append((minute, b"".join(sorted(counted[minute]))))
    for day, rows in days.items():
        key = "counted", day.to_bytes(4)
        previous = state.get(*key) or COUNTED_DAY(ZERO32, 0)
        records = sum(len(counted[minute]) for minute, _ in rows)
        state.put(key, COUNTED_DAY(tagged_hash("counted", [previous.digest, height, rows]), previous.records + records))
    if spent:
        for name, entry in state.scan("spent"):
            if entry.until_ms <= time_ms:
                state.put(name, None)
        entry = SPENT_ENTRY(max(expires_ms for _, expires_ms in spent), [tx_id for tx_id, _ in spent])
        state.put(("spent", height.to_bytes(8)), entry)


DAY_MS = 86_400_000
MEGABYTE = 1_000_000
USUAL_MEGABYTES = 20_000


class Allowances:
    """Counts how many bytes each member adds to the chain in a day, and enforces the limit.

    before: the state before the transactions of the current block. time_ms: time of that block.
    """

    def __init__(self, before: State, time_ms: int) -> None:
        self.before = before
        self.day = time_ms // DAY_MS
        self.is_in_force = before.protocol.version >= 3
        self.used: dict[str, list[int]] = {}

    def add(self, member_id: str, size: int, *, is_records: bool, is_submitted: bool) -> None:
        """Count the bytes of a transaction. Raises Refused above the member's daily allowance.

        is_records: the transaction contains records. is_submitted: it is of a kind that keys with the role ``submit``
        sign. Both decide which limit applies.
        """
        if not self.is_in_force:
            return
        if member_id not in self.used:
            entry = self.before.get("usage", member_id)
            is_today = entry is not None and entry.day == self.day
            self.used[member_id] = [entry.record_bytes, entry.other_bytes] if is_today else [0, 0]
        used = self.used[member_id]
        used[0 if is_records else 1] += size
        entry = self.before.get("allowance", member_id) or self.before.get("allowance", "")
        allowance = MEGABYTE * (entry.megabytes if entry else USUAL_MEGABYTES)
        limit = allowance if is_records else allowance // (20 if is_submitted else 10)
        if used[0 if is_records else 1] > limit:
            raise Refused("", "exceeds the member's daily allowance")

    def write_to(self, state: State) -> None:
        """Write the counts to the state after the block."""
        for member_id, used in self.used.items():
            if state.get("member", member_id):
                state.put(("usage", member_id), USAGE_ENTRY(self.day, *used))
