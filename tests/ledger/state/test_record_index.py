"""The record index is exact, uses bounded memory and survives a restart."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ledger.batch_crypto import sorted_row
from ledger.errors import StoreDamaged
from ledger.state import final_keys
from ledger.state.record_index import Overlay, RecordIndex, RecordsOnBranch
from ledger.state.record_pages import has_key, split_keys
from ledger.storage.store import KeySpace, MemoryStore, WriteBatch, record_keys_key, space_range
from tests.ledger.state.index_kit import shrink_limits


def key(number: int) -> bytes:
    return number.to_bytes(16, "big")


EVERY_KEY = frozenset(map(key, range(31)))


def overlay(minutes: dict[int, set[int]], tx_ids: set[int] = frozenset()) -> Overlay:  # type: ignore[assignment]
    made = Overlay()
    for minute, numbers in minutes.items():
        made.add(minute, {key(n) for n in numbers})
    made.tx_ids = {n.to_bytes(32, "big") for n in tx_ids}
    return made


def test_rows_are_one_for_each_block_and_minute_with_sorted_keys() -> None:
    index = RecordIndex(MemoryStore())
    rows = index.add(7, overlay({5: {3, 1, 2}, 6: {9}}, {4}))
    height = (7).to_bytes(8, "big")
    assert sorted(rows) == [
        (KeySpace.LOCATION.value + (4).to_bytes(32, "big"), height),
        (record_keys_key(5, height), key(1) + key(2) + key(3)),
        (record_keys_key(6, height), key(9)),
    ]
    assert rows[0][0] == b"\x30" + (5).to_bytes(4, "big") + height


@given(st.sets(st.binary(min_size=16, max_size=16), max_size=6))
def test_a_row_has_the_keys_in_order(keys: set[bytes]) -> None:
    assert split_keys(sorted_row(keys)) == tuple(sorted(keys))


def test_overlay_rows_reflect_added_keys() -> None:
    made = overlay({6: {9}, 5: {3, 1}})
    assert made.rows() == {5: key(1) + key(3), 6: key(9)}
    assert list(made.rows()) == [5, 6]
    made.add(5, {key(2)})
    assert made.rows()[5] == key(1) + key(2) + key(3)


def test_an_empty_set_makes_no_row() -> None:
    made = Overlay()
    made.add(5, set())
    assert RecordIndex(MemoryStore()).add(1, made) == []


def test_added_entries_are_visible_before_they_are_written() -> None:
    index = RecordIndex(MemoryStore())
    index.add(7, overlay({5: {1}}, {4}))
    assert index.find(5, EVERY_KEY) == {key(1)}
    assert index.find(6, EVERY_KEY) == set()
    assert index.height_of((4).to_bytes(32, "big")) == 7
    assert index.height_of(bytes(32)) is None


def test_truncated_row_is_reported_as_store_damage() -> None:
    store = MemoryStore()
    store.write(WriteBatch([(record_keys_key(5, bytes(8)), bytes(17))]))
    with pytest.raises(StoreDamaged) as caught:
        RecordIndex(store).find(5, EVERY_KEY)
    assert (caught.value.where, caught.value.actual) == ("minute 5", "17")


def test_lookup_after_the_last_valid_minute_finds_nothing() -> None:
    index = RecordIndex(MemoryStore())
    assert index.find(4_102_444_800_000 // 60_000 + 1, EVERY_KEY) == set()


def test_a_key_that_straddles_two_others_is_not_found():
    first, second = bytes(range(16)), bytes(range(16, 32))
    straddling = bytes(range(8, 24))
    assert [has_key(first + second, one) for one in (first, straddling, second)] == [True, False, True]
    assert has_key(first + second + straddling, straddling)


class CountingStore(MemoryStore):
    """Counts the scans, and the bytes that are read."""

    scans = bytes_read = 0

    def get(self, row_key):
        row = super().get(row_key)
        self.bytes_read += len(row or b"")
        return row

    def scan(self, start, stop, *, reverse=False):
        self.scans += 1
        for row in super().scan(start, stop, reverse=reverse):
            self.bytes_read += len(row[1])
            yield row


def finalise(index, store, height, minutes):
    """Look up the keys of a block, and make it final."""
    block = overlay(minutes)
    assert not any(index.find(minute, keys) for minute, keys in block.minutes.items())
    store.write(WriteBatch(index.add(height, block)))
    index.trim()


def two_keys_in_each(height, minutes):
    return {minute: {height * 2, height * 2 + 1} for minute in minutes}


def test_minutes_that_every_block_uses_are_read_once(monkeypatch):
    monkeypatch.setattr(final_keys, "IDLE_KEYS_MAX", 10)
    store = CountingStore()
    index = RecordIndex(store)
    for height in range(1, 11):
        finalise(index, store, height, two_keys_in_each(height, range(15)))
    assert store.scans == 15


def test_idle_minutes_leave_memory_after_some_blocks(monkeypatch):
    monkeypatch.setattr(final_keys, "IDLE_KEYS_MAX", 10)
    store = MemoryStore()
    index = RecordIndex(store)
    held = []
    for height in range(1, 3 + final_keys.IDLE_BLOCKS):
        finalise(index, store, height, two_keys_in_each(height, range(15) if height == 1 else [100]))
        held.append(len(index._keys._sets))
    assert held == [15, 16, 16, 3]


def test_the_number_of_empty_minutes_in_memory_is_bounded(monkeypatch):
    monkeypatch.setattr(final_keys, "MINUTES_MAX", 3)
    index = RecordIndex(MemoryStore())
    for minute in (1, 2, 3, 4, 5, 1):
        index.find(minute, EVERY_KEY)
    index.add(1, Overlay())
    assert sorted(index._keys._sets) == [1, 4, 5]


@pytest.mark.parametrize("others", [5_000, 50_000])
def test_a_late_record_reads_one_page_however_busy_its_minute_was(monkeypatch, others):
    monkeypatch.setattr(final_keys, "KEYS_MAX", 1_000)
    store = CountingStore()
    finalise(RecordIndex(store), store, 1, {7: set(range(0, 2 * others, 2))})
    store.bytes_read = store.scans = 0
    assert RecordIndex(store, 1).find(7, {key(1_000), key(1_001)}) == {key(1_000)}
    assert store.scans == 0
    assert store.bytes_read <= 4_096 + others // 10


def test_a_minute_that_is_still_filling_after_a_restart_stores_each_key_once():
    store = MemoryStore()
    finalise(RecordIndex(store), store, 1, {7: set(range(5_000))})
    finalise(index := RecordIndex(store, 1), store, 2, {7: set(range(5_000, 6_000))})
    assert index.find(7, {key(1), key(5_999), key(6_000)}) == {key(1), key(5_999)}
    assert not list(store.scan(*space_range(KeySpace.RECORD_PAGE)))


def test_lookups_in_the_history_of_an_earlier_release_stay_within_the_memory_limits(monkeypatch):
    shrink_limits(monkeypatch, keys_max=6, paged_keys_min=4, new_pages_keys_max=20)
    store = MemoryStore()
    sizes = {minute: 3 if minute % 2 else 10 for minute in range(40)}
    store.write(WriteBatch([(record_keys_key(m, bytes(8)), b"".join(map(key, range(n)))) for m, n in sizes.items()]))
    index = RecordIndex(store)
    assert {minute: len(index.find(minute, EVERY_KEY)) for minute in sizes} == sizes
    assert all(index.find(minute, {key(2), key(20)}) == {key(2)} for minute in sizes)
    assert (sum(map(len, index._keys._sets.values())), len(index._keys._new_pages)) == (6, 2)


def test_missing_page_is_reported_as_store_damage(monkeypatch):
    shrink_limits(monkeypatch)
    store = MemoryStore()
    finalise(RecordIndex(store), store, 1, {7: set(range(6))})
    first_page = [row_key for row_key, _ in store.scan(*space_range(KeySpace.RECORD_PAGE))][1]
    store.write(WriteBatch([(first_page, None)]))
    with pytest.raises(StoreDamaged, match="minute 7"):
        RecordIndex(store, 1).find(7, {key(0)})


def test_a_branch_sees_its_own_overlays_and_the_final_chain() -> None:
    index = RecordIndex(MemoryStore())
    index.add(1, overlay({5: {1}}, {1}))
    left, right = overlay({5: {2}}, {2}), overlay({5: {3}, 6: {4}}, {3})
    seen = RecordsOnBranch(index, [left])
    assert seen.find(5, EVERY_KEY) == {key(1), key(2)}
    assert RecordsOnBranch(index, [right]).find(6, EVERY_KEY) == {key(4)}
    seen.overlay.add(5, {key(9)})
    assert seen.find(5, EVERY_KEY) == {key(1), key(2), key(9)}
    assert RecordsOnBranch(index, [left]).find(5, EVERY_KEY) == {key(1), key(2)}
    ids = [n.to_bytes(32, "big") for n in (1, 2, 3)]
    assert [seen.has_transaction(tx_id) for tx_id in ids] == [True, True, False]


NUMBERS = st.sets(st.integers(0, 30), min_size=1, max_size=12)
STEPS = st.lists(
    st.tuples(
        st.dictionaries(st.integers(0, 4), NUMBERS, max_size=3),
        st.sampled_from(["keep", "write", "write", "restart", "earlier release"]),
        st.dictionaries(st.integers(0, 4), NUMBERS, max_size=3),
    ),
    max_size=14,
)


@pytest.mark.slow
@settings(max_examples=150)
@given(STEPS, st.integers(0, 30), st.integers(1, 8), st.integers(0, 20))
def test_it_is_a_set_of_keys_by_minute_whatever_is_paged_or_restarted(steps, keys_max, paged_keys_min, new_pages):
    store, unwritten = MemoryStore(), []
    index = RecordIndex(store)
    model: dict[int, set[bytes]] = {minute: set() for minute in range(5)}
    heights: dict[bytes, int] = {}
    with pytest.MonkeyPatch.context() as patch:
        shrink_limits(patch, keys_max=keys_max, paged_keys_min=paged_keys_min, new_pages_keys_max=new_pages)
        for height, (minutes, then, asked) in enumerate(steps, start=1):
            rows = index.add(height, overlay(minutes, {height}))
            if then == "earlier release":
                # It writes the rows of blocks, and knows nothing of pages.
                rows = [row for row in rows if not row[0].startswith(KeySpace.RECORD_PAGE.value)]
            unwritten += rows
            assert sum(map(len, index._keys._sets.values())) <= keys_max
            heights[height.to_bytes(32, "big")] = height
            for minute, numbers in minutes.items():
                model[minute].update(map(key, numbers))
            if then != "keep":
                store.write(WriteBatch(unwritten))
                unwritten = []
                index.trim()
            if then in {"restart", "earlier release"}:
                index = RecordIndex(store, height)
            for minute, numbers in asked.items():
                keys = set(map(key, numbers))
                assert index.find(minute, keys) == model[minute] & keys
            assert {tx_id: index.height_of(tx_id) for tx_id in heights} == heights
        assert {minute: index.find(minute, EVERY_KEY) for minute in model} == model
