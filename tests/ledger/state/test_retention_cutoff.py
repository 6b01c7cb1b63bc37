"""The state tracks counted records back to the retention cutoff, and validation needs nothing older."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.codec import encode
from ledger.errors import UnusableTransaction
from ledger.rules.ruleset import default_rule_set_pin
from ledger.state.block_eligibility import check_for_block
from ledger.state.daily_record_digests import (
    CALL_MS_MAX,
    UsedTransaction,
    add_counted_records,
    day_entry_key,
    drop_old_days,
    earliest_setup_minute,
    will_allow_snapshots,
)
from ledger.state.record_index import Overlay, RecordIndex, RecordsOnBranch
from ledger.state.state import State, genesis_state
from ledger.state.transition import BodyBuilder
from ledger.state.validation import CheckedTransaction, check_transaction
from ledger.state_entries import ProtocolEntry, RetentionEntry, UsedTransactionsEntry
from ledger.storage.store import MemoryStore
from ledger.util.time_units import DAY_MS
from tests.ledger.ledger_samples import (
    CHAIN_ID,
    GENESIS,
    NOW_MS,
    PARAMETERS,
    STATE,
    NoRules,
    days_of_index,
    make_genesis,
    make_record,
    sign_records,
)

SECOND = genesis_state(msgspec.structs.replace(GENESIS, version=2))
TODAY = NOW_MS // DAY_MS
OLDEST = TODAY - 66
"""35 days of the window, and 31 that a call may have lasted."""
KEY = bytes(range(16))


def checked(*setups_ms: int, calls: list[int] | None = None) -> CheckedTransaction:
    """Return a transaction of calls that were set up at these times and have just ended."""
    numbers = calls or range(len(setups_ms))
    records = [make_record(n, setup_ms=at, end_ms=NOW_MS) for n, at in zip(numbers, setups_ms, strict=True)]
    raw = encode(sign_records(records))
    return check_transaction(raw, chain_id=CHAIN_ID, key_of=STATE.keys.get, rules=NoRules())


def counted_in(state: State, height: int, *days: int) -> State:
    overlay = Overlay()
    for day in days:
        overlay.add(day * 1_440 + 7, {KEY})
    return add_counted_records(state, height, NOW_MS, overlay, [])


def test_a_chain_of_version_1_has_nothing_of_it() -> None:
    overlay = Overlay()
    overlay.add(5, {KEY})
    assert drop_old_days(STATE, 1, NOW_MS) is STATE
    assert add_counted_records(STATE, 1, NOW_MS, overlay, [(bytes(32), NOW_MS)]) is STATE
    assert earliest_setup_minute(STATE) == 0


def test_first_cutoff_records_its_height_and_first_complete_day() -> None:
    assert drop_old_days(SECOND, 1, NOW_MS).horizon == RetentionEntry(OLDEST, 0, 1)
    switched = STATE.changed({("protocol",): ProtocolEntry(2, 1, 8)})
    assert drop_old_days(switched, 9, NOW_MS).horizon == RetentionEntry(OLDEST, TODAY + 1, 9)
    midnight = (TODAY + 1) * DAY_MS
    # Blocks before may have counted records that end two slots ahead of them.
    assert drop_old_days(switched, 9, midnight - 2_001).horizon == RetentionEntry(OLDEST, TODAY + 1, 9)
    assert drop_old_days(switched, 9, midnight - 2_000).horizon == RetentionEntry(OLDEST, TODAY + 2, 9)
    assert drop_old_days(SECOND, 1, 5).horizon == RetentionEntry(0, 0, 1)


def test_snapshots_require_version_2_or_the_call_shape_rules() -> None:
    assert not will_allow_snapshots(GENESIS)
    assert will_allow_snapshots(msgspec.structs.replace(GENESIS, version=2))
    assert will_allow_snapshots(make_genesis(rules=default_rule_set_pin("lifecycle")))


def test_days_before_the_cutoff_are_dropped_permanently() -> None:
    state = counted_in(drop_old_days(SECOND, 1, NOW_MS), 1, OLDEST, OLDEST + 1, TODAY)
    assert drop_old_days(state, 2, NOW_MS + 60_000) is state
    later = drop_old_days(state, 3, NOW_MS + DAY_MS)
    assert later.horizon == RetentionEntry(OLDEST + 1, 0, 1)
    assert set(later.entries_of("counted")) == {day_entry_key(OLDEST + 1), day_entry_key(TODAY)}
    wider = msgspec.structs.replace(PARAMETERS, record_window_ms=300 * DAY_MS)
    widened = later.changed({("parameters",): wider})
    assert drop_old_days(widened, 4, NOW_MS + DAY_MS) is widened


def test_call_set_up_before_the_cutoff_is_rejected() -> None:
    state = drop_old_days(SECOND, 1, NOW_MS)
    first_ms = OLDEST * DAY_MS + 60_000
    assert first_ms - 60_000 <= NOW_MS - PARAMETERS.record_window_ms - CALL_MS_MAX
    check_for_block(checked(first_ms, NOW_MS), state, NOW_MS)
    with pytest.raises(UnusableTransaction, match="set up before") as caught:
        check_for_block(checked(NOW_MS, first_ms - 1), state, NOW_MS)
    assert caught.value.where == "setup_ms"
    check_for_block(checked(first_ms - 1), SECOND, NOW_MS)


def test_ids_are_kept_until_the_last_has_expired() -> None:
    first: list[UsedTransaction] = [(b"a" * 32, NOW_MS + 9), (b"b" * 32, NOW_MS + 4)]
    state = add_counted_records(drop_old_days(SECOND, 1, NOW_MS), 1, NOW_MS, Overlay(), first)
    one = {(1).to_bytes(8): UsedTransactionsEntry(NOW_MS + 9, [b"a" * 32, b"b" * 32])}
    assert state.entries_of("spent") == one
    assert add_counted_records(state, 2, NOW_MS + 9, Overlay(), []) is state
    later: list[UsedTransaction] = [(b"c" * 32, NOW_MS + 20)]
    two = {(2).to_bytes(8): UsedTransactionsEntry(NOW_MS + 20, [b"c" * 32])}
    assert add_counted_records(state, 2, NOW_MS + 8, Overlay(), later).entries_of("spent") == one | two
    assert add_counted_records(state, 2, NOW_MS + 9, Overlay(), later).entries_of("spent") == two


MINUTE_MS = NOW_MS - 600_000
setups = st.sampled_from([MINUTE_MS + offset for offset in (-60_000, -2_000, 0, 2_000, 30_000, 57_000, 60_000, 63_000)])
transactions = st.lists(st.tuples(st.integers(0, 3), setups), min_size=1, max_size=6)


@given(st.lists(transactions, min_size=1, max_size=4))
def test_records_that_come_again_are_refused_by_the_rows_alone(many: list[list[tuple[int, int]]]) -> None:
    """The record index alone rejects a replayed transaction, so a node that joins by snapshot needs no old ids."""
    records: dict[bytes, list[tuple[int, int]]] = {}
    index = RecordIndex(MemoryStore())
    seen = RecordsOnBranch(index, [])

    def read(tx_id: bytes) -> list[bytes]:
        return [encode(make_record(call, setup_ms=at, end_ms=NOW_MS)) for call, at in records[tx_id]]

    builder = BodyBuilder(SECOND, 1, NOW_MS, seen, read)
    taken = []
    for calls in many:
        tx = checked(*(at for _, at in calls), calls=[call for call, _ in calls])
        records[tx.tx_id] = calls
        try:
            builder.add(tx)
        except UnusableTransaction:
            continue
        taken.append(tx)
    rows = [(minute, 1, keys) for minute, keys in seen.overlay.rows().items()]
    assert days_of_index(rows) == builder.state_after().entries_of("counted")
    known = Overlay()
    known.minutes = seen.overlay.minutes
    newcomer = BodyBuilder(builder.state_after(), 2, NOW_MS, RecordsOnBranch(index, [known]), read)
    for tx in taken:
        with pytest.raises(UnusableTransaction, match="all records in the transaction are duplicates"):
            newcomer.add(tx)
