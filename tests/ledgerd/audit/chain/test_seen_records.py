"""The audit's own index is exact, whether its keys are in memory or on disk."""

import tempfile
from contextlib import closing

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.state.record_index import Overlay
from ledgerd.audit.chain import seen_records as index_module
from ledgerd.audit.chain.seen_records import SeenRecords
from tests.ledger.state.index_kit import shrink_limits

KEYS = [bytes([n]) * 16 for n in range(12)]

blocks = st.lists(st.dictionaries(st.integers(0, 6), st.sets(st.sampled_from(KEYS), min_size=1)), max_size=12)


def overlay_of(minutes: dict[int, set[bytes]]) -> Overlay:
    overlay = Overlay()
    for minute, keys in minutes.items():
        overlay.add(minute, keys)
    return overlay


@pytest.mark.slow
@given(blocks, st.integers(0, 20), st.integers(0, 8))
def test_behaves_like_a_dict(chain: list[dict[int, set[bytes]]], keys_max: int, unwritten_max: int) -> None:
    expected: dict[int, set[bytes]] = {minute: set() for minute in range(8)}
    with closing(SeenRecords()) as index, pytest.MonkeyPatch.context() as patch:
        shrink_limits(patch, keys_max=keys_max)
        patch.setattr(index_module, "UNWRITTEN_KEYS_MAX", unwritten_max)
        for height, minutes in enumerate(chain, start=1):
            assert {minute: index.find(minute, set(KEYS)) for minute in minutes} == {m: expected[m] for m in minutes}
            index.add_block_contents(height, overlay_of(minutes), {}, 0)
            for minute, keys in minutes.items():
                expected[minute].update(keys)
        assert {minute: index.find(minute, set(KEYS)) for minute in expected} == expected


def test_keys_leave_memory_and_temporary_files_are_deleted(monkeypatch, tmp_path) -> None:
    shrink_limits(monkeypatch, keys_max=4)
    monkeypatch.setattr(index_module, "UNWRITTEN_KEYS_MAX", 0)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    index = SeenRecords()
    for minute in range(6):
        assert not index.find(minute, set(KEYS))
        index.add_block_contents(minute + 1, overlay_of({minute: set(KEYS[:3])}), {}, 0)
    assert list(index._keys._sets) == [5]
    assert all(index.find(minute, set(KEYS)) == set(KEYS[:3]) for minute in range(6))
    assert len(list(tmp_path.iterdir())) == 1
    index.close()
    assert list(tmp_path.iterdir()) == []


def test_transactions_are_known_until_they_expire() -> None:
    index = SeenRecords()
    index.add_block_contents(1, Overlay(), {b"a": 60_000, b"b": 130_000}, 1_000)
    assert (index.height_of(b"a"), index.height_of(b"b"), index.height_of(b"c")) == (1, 1, None)
    index.add_block_contents(2, Overlay(), {b"c": 200_000}, 119_999)
    assert (index.height_of(b"a"), index.height_of(b"c")) == (1, 2)
    index.add_block_contents(3, Overlay(), {}, 120_000)
    assert (index.height_of(b"a"), index.height_of(b"b")) == (None, 1)
    index.close()
