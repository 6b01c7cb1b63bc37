"""The maker of the vectors of counted days; ``make-vectors`` runs it."""

from hashlib import sha256
from typing import Any

from consensus.election import founding_state
from ledger.codec import encode
from ledger.state.daily_record_digests import DAY_MINUTES, add_counted_records, drop_old_days, earliest_setup_minute
from ledger.state.record_index import Overlay
from ledger.state.state import State, state_changes
from ledger.state_entries import ProtocolEntry
from ledger.util.time_units import DAY_MS
from tests.vector_makers.ledger_vectors import GENESIS_MS, sample_genesis

DAY = GENESIS_MS // DAY_MS
BLOCKS: list[tuple[int, int, dict[int, list[int]], dict[int, int]]] = [
    # Height, milliseconds after genesis, number of calls by minute after the day of genesis, expiry of others after it.
    (1, 1_000, {}, {}),
    (2, 2_000, {0: [1, 2], 3: [3], DAY_MINUTES - 1: [4]}, {1: 9_000, 2: 5_000}),
    (3, 3_000, {0: [5], -1: [1]}, {}),
    (4, 8_999, {}, {3: 20_000}),
    (5, 9_000, {}, {4: 20_000}),
    (6, 66 * DAY_MS, {66 * DAY_MINUTES: [6]}, {}),
    (7, 67 * DAY_MS, {}, {}),
]


def _key(number: int) -> bytes:
    return sha256(b"record %d" % number).digest()[:16]


def _steps(state: State, first_height: int) -> list[dict[str, Any]]:
    made = []
    for height, after_ms, minutes, others in BLOCKS:
        place, time_ms = first_height - 1 + height, GENESIS_MS + after_ms
        overlay = Overlay()
        for minute, numbers in minutes.items():
            overlay.add(DAY * DAY_MINUTES + minute, {_key(number) for number in numbers})
        spent = [(sha256(b"other %d" % number).digest(), GENESIS_MS + ms) for number, ms in others.items()]
        begun = drop_old_days(state, place, time_ms)
        after = add_counted_records(begun, place, time_ms, overlay, spent)
        changes = sorted(state_changes(state, after).items(), key=lambda change: encode(change[0]))
        made.append(
            {
                "height": place,
                "time_ms": time_ms,
                "first_minute": earliest_setup_minute(begun),
                "counted": [
                    {"minute": DAY * DAY_MINUTES + minute, "record_keys": [_key(number).hex() for number in numbers]}
                    for minute, numbers in minutes.items()
                ],
                "others": [{"tx_id": tx_id.hex(), "expires_ms": expires_ms} for tx_id, expires_ms in spent],
                "changes": [
                    {"key": encode(name).hex(), "value": None if value is None else encode(value).hex()}
                    for name, value in changes
                ],
                "state_root": after.tree.root.hex(),
            }
        )
        state = after
    return made


def make_counted_days() -> dict[str, Any]:
    """Return what blocks do to the entries of one chain founded at version 2, and of one that went on to it."""
    founded = founding_state(sample_genesis())
    chains = [(ProtocolEntry(2, 0, 0), 1), (ProtocolEntry(2, 1, 8), 9)]
    return {
        "about": "What the state says of records and transactions that counted. Each chain begins with the state of "
        "genesis.json and `protocol`.",
        "chains": [
            {"protocol": encode(entry).hex(), "blocks": _steps(founded.changed({("protocol",): entry}), height)}
            for entry, height in chains
        ],
    }


MAKERS = {"counted_days.json": make_counted_days}
