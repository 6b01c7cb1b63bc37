"""A table that forgets by itself, whatever is done to its entries meanwhile."""

from hypothesis import given
from hypothesis import strategies as st

from ledgerd.call_verification.ttl_cache import RECHECK_MS, TTLCache

HOUR_MS = 3_600_000


@given(
    st.lists(
        st.tuples(st.sampled_from(["put", "keep", "pop", "wait"]), st.integers(0, 5), st.integers(1, 2 * RECHECK_MS)),
        max_size=60,
    )
)
def test_an_entry_is_there_until_its_time_is_over(steps):
    table, expected, now_ms = TTLCache[int](100), {}, 0
    for step, name, span_ms in steps:
        key, until_ms = bytes([name]), now_ms + span_ms
        if step == "put":
            table.put(key, name, until_ms)
            expected[key] = until_ms
        elif step == "keep":
            table.set_expiry(key, until_ms)
            expected.update({key: until_ms} if key in expected else {})
        elif step == "pop":
            assert (table.pop(key) is None) == (key not in expected)
            expected.pop(key, None)
        else:
            now_ms += span_ms
        table.expire(now_ms)
        expected = {key: until_ms for key, until_ms in expected.items() if until_ms > now_ms}
        assert {key for key in map(bytes, ([name] for name in range(6))) if table.get(key) is not None} == set(expected)


def test_entries_removed_early_take_no_memory():
    table = TTLCache[int](100)
    for number in range(2_000):
        now_ms, key = number * 1_000, number.to_bytes(4)
        table.put(key, number, now_ms + RECHECK_MS)
        table.set_expiry(key, now_ms + 12 * HOUR_MS)
        table.set_expiry(key, now_ms + 60_000)
        table.expire(now_ms)
    assert len(table) <= 61
    assert len(table._checks) <= 2 * RECHECK_MS // 1_000


def test_oldest_entry_is_evicted_when_the_cache_is_full():
    table = TTLCache[int](2)
    for number in range(5):
        table.put(bytes([number]), number, number + 10)
    assert [table.get(bytes([number])) for number in range(5)] == [None, None, None, 3, 4]
