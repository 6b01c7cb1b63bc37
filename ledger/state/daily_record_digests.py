"""Computes, for each day, a digest of the records that counted: all except duplicates (since protocol version 2).

The state has these digests. So a node that begins with a snapshot can verify that the record keys it receives are right
and complete, by the header of one final block. The state also has the ids of transactions without records until they
expire. Nothing older than the retention cutoff can affect a later block.

Source: docs/spec/protocol.md, "Counted days".
"""

from collections.abc import Iterable, Mapping, Sequence
from itertools import groupby
from typing import Any, Final

from ledger.codec import ZERO32
from ledger.crypto import hash_of
from ledger.genesis import Genesis
from ledger.state.record_index import Overlay
from ledger.state.record_pages import KEY_BYTES
from ledger.state.state import State, StateKey
from ledger.state_entries import DailyRecordDigest, RetentionEntry, UsedTransactionsEntry
from ledger.util.time_units import DAY_MS

DAY_MINUTES: Final = 1_440

Row = tuple[int, bytes]
"""A minute since 1970, and the record keys of the calls set up in it that one block counted: joined, ascending."""


def day_entry_key(day: int) -> bytes:
    """Return the number of a day since 1970 as 4 bytes, as in the key of its state entry."""
    return day.to_bytes(4)


def update_counted_days(
    days: Mapping[bytes, DailyRecordDigest], height: int, rows: Iterable[Row]
) -> dict[bytes, DailyRecordDigest]:
    """Return the new entries of the days to which a block added record keys.

    days: the entries before the block. rows: the record keys that it added, ascending by minute. Call this for every
    block, in order of height.
    """
    changed = {}
    for day, group in groupby(rows, lambda row: row[0] // DAY_MINUTES):
        name = day_entry_key(day)
        counted = list(group)
        before = days.get(name, NOTHING_COUNTED)
        records = sum(len(keys) for _, keys in counted) // KEY_BYTES
        changed[name] = DailyRecordDigest(
            hash_of("counted", (before.digest, height, counted)), before.records + records
        )
    return changed


NOTHING_COUNTED: Final = DailyRecordDigest(ZERO32, 0)
"""The value for a day without an entry."""


SINCE_VERSION: Final = 2
CALL_MS_MAX: Final = 31 * DAY_MS
"""How long before the beginning of the record window (``Parameters.record_window_ms``) an accepted call may have been
set up. Longer calls are taken for faults of a clock."""
AHEAD_SLOTS: Final = 2
"""How many slots a record or transaction may be ahead of block time: clocks are never exactly equal."""

UsedTransaction = tuple[bytes, int]
"""Id and expiry time of a transaction without records that is in a block."""


def earliest_setup_minute(state: State) -> int:
    """Return the earliest setup minute of records that later blocks may still contain.

    This is the second minute of the oldest day whose records the state still knows. A record with a setup in the first
    minute may duplicate one with a setup just before midnight, and the records of the previous day are not known.
    """
    return 0 if state.horizon is None else state.horizon.oldest_day * DAY_MINUTES + 1


def will_allow_snapshots(genesis: Genesis) -> bool:
    """Return whether nodes can start from a snapshot of a chain, at least some time after its first blocks.

    For this, the state needs digests of all records that later records could duplicate. A chain that began at version 1
    without the rule module ``call-shape`` may never have them: it accepted records with a setup time far in the future.
    """
    return genesis.version >= SINCE_VERSION or any(pin.module == "call-shape" for pin in genesis.rules.modules)


def drop_old_days(state: State, height: int, time_ms: int) -> State:
    """Move the retention cutoff forward at the beginning of a block; return the state without entries of older days.

    height, time_ms: height and time of the block.
    """
    if state.protocol.version < SINCE_VERSION:
        return state
    parameters = state.parameters
    horizon = state.horizon
    oldest = max(0, time_ms - parameters.record_window_ms - CALL_MS_MAX) // DAY_MS
    if horizon is None:
        # Earlier blocks have no digests, and may have counted records that end up to AHEAD_SLOTS in the future.
        complete = 0 if height == 1 else (time_ms + AHEAD_SLOTS * parameters.slot_ms) // DAY_MS + 1
        return state.changed({("horizon",): RetentionEntry(oldest, complete, height)})
    if oldest <= horizon.oldest_day:
        return state
    changes: dict[StateKey, Any] = {
        ("horizon",): RetentionEntry(oldest, horizon.complete_day, horizon.since_height),
        **{("counted", name): None for name in state.entries_of("counted") if name < day_entry_key(oldest)},
    }
    return state.changed(changes)


def add_counted_records(
    state: State, height: int, time_ms: int, counted: Overlay, spent: Sequence[UsedTransaction]
) -> State:
    """Return the state with new digests of the records that a block counted, and the ids of its other transactions.

    counted: the keys of the records that the block counted. spent: its transactions without records.
    """
    if state.horizon is None:
        return state
    changed = update_counted_days(state.entries_of("counted"), height, counted.rows().items())
    changes: dict[StateKey, Any] = {("counted", name): day for name, day in changed.items()}
    if spent:
        held = state.entries_of("spent").items()
        changes |= {("spent", name): None for name, entry in held if entry.until_ms <= time_ms}
        until_ms = max(expires_ms for _, expires_ms in spent)
        changes["spent", height.to_bytes(8)] = UsedTransactionsEntry(until_ms, [tx_id for tx_id, _ in spent])
    return state.changed(changes) if changes else state
