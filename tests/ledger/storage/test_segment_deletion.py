"""Unneeded segment files are deleted, and the store opens after a crash at any point."""

import errno
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from ledger.errors import StoreError
from ledger.storage.leveldb import LevelStore
from ledger.storage.leveldb_handle import write_rows
from ledger.storage.store import MemoryStore, UnusedFile, WriteBatch, transaction_key
from tests.ledger.storage.failing_database import FailingDatabase

COUNT = 40


def tx(number: int) -> bytes:
    return number.to_bytes(32)


def nobody(_tx_id: bytes) -> bool:
    return False


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "data"


@pytest.fixture
def store(path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LevelStore]:
    """Forty bodies in files of a few each."""
    monkeypatch.setattr("ledger.storage.segments.SEGMENT_BYTES", 1_000)
    store = LevelStore(path)
    for number in range(COUNT):
        store.write(WriteBatch(bodies=[(tx(number), bytes([number]) * 150)]))
    yield store
    store.close()


def drop(store: LevelStore, numbers: range) -> None:
    store.write(WriteBatch([(transaction_key(tx(number)), None) for number in numbers]))


def files(path: Path) -> list[str]:
    return sorted(file.name for file in (path / "segments").iterdir())


def give_back(store: LevelStore, is_waste: Callable[[bytes], bool] = nobody) -> list[UnusedFile]:
    found = list(store.unused_files(is_waste))
    for spent in found:
        store.delete_file(spent)
    return found


def check(store: LevelStore, first: int) -> None:
    """All from ``first`` on is there, and nothing before."""
    assert [store.body(tx(number)) for number in range(first)] == [None] * first
    for number in range(first, COUNT):
        assert store.body(tx(number)) == bytes([number]) * 150
    assert store.damage is None


def test_segment_is_deleted_once_all_its_bodies_are_dropped(store: LevelStore, path: Path) -> None:
    before = files(path)
    assert give_back(store) == []
    drop(store, range(12))
    found = give_back(store)
    assert [spent.number for spent in found] == [0, 1]
    assert sum(spent.size for spent in found) == 10 * 194
    assert files(path) == before[2:]
    check(store, 12)
    assert [portion for portion in store.verify_checksums() if portion.size] != []
    store.close()
    opened = LevelStore(path)
    check(opened, 12)
    opened.write(WriteBatch(bodies=[(tx(99), b"more")]))
    assert opened.body(tx(99)) == b"more"
    opened.close()


def test_active_segment_is_not_deleted(store: LevelStore, path: Path) -> None:
    drop(store, range(COUNT))
    give_back(store)
    assert files(path) == ["00000007.seg"]
    store.write(WriteBatch(bodies=[(tx(0), b"again")]))
    assert store.body(tx(0)) == b"again"


def test_slowly_growing_file_is_deleted_too(store: LevelStore, path: Path) -> None:
    """The active segment is closed once its first body is dropped, so that it can be deleted before it is full."""
    drop(store, range(35))
    store.begin_file_if_first_dropped()
    assert store._segments.tail[0] == 7, "it begins with the thirty-sixth"
    drop(store, range(35, 36))
    store.begin_file_if_first_dropped()
    store.write(WriteBatch(bodies=[(tx(100), b"in a file of its own")]))
    store.begin_file_if_first_dropped()
    drop(store, range(36, COUNT))
    give_back(store)
    assert files(path) == ["00000008.seg"]
    store.close()
    opened = LevelStore(path)
    assert opened.body(tx(100)) == b"in a file of its own"
    opened.close()


def test_store_closed_during_a_segment_rollover_reopens_undamaged(store: LevelStore, path: Path) -> None:
    drop(store, range(COUNT))
    store.begin_file_if_first_dropped()
    store.begin_file_if_first_dropped()
    store.close()
    opened = LevelStore(path)
    give_back(opened)
    assert files(path) == []
    opened.write(WriteBatch(bodies=[(tx(0), b"again")]))
    opened.close()
    opened = LevelStore(path)
    assert opened.body(tx(0)) == b"again"
    assert opened.damage is None
    opened.close()


def test_body_written_after_a_failed_rollover_is_not_deleted(store: LevelStore, path: Path) -> None:
    """A body written after a failed rollover is kept, even if LevelDB's log recorded the segment as closed."""
    store.write(WriteBatch(bodies=[(tx(99), b"first")]))
    drop(store, range(99, 100))
    store._db = FailingDatabase(store._db, reached_the_log=True, text=os.strerror(errno.ENOSPC))
    with pytest.raises(StoreError):
        store.begin_file_if_first_dropped()
    store.close()
    opened = LevelStore(path)
    opened.write(WriteBatch(bodies=[(tx(100), b"behind it")]))
    give_back(opened)
    assert opened.body(tx(100)) == b"behind it"
    opened.close()


def test_rewritten_body_survives_deletion_of_its_old_segment(store: LevelStore, path: Path) -> None:
    store.write(WriteBatch(bodies=[(tx(0), b"again")]))
    drop(store, range(1, 5))
    give_back(store)
    assert files(path)[0] == "00000001.seg"
    assert store.body(tx(0)) == b"again"


def test_unneeded_body_is_deleted_with_its_segment(store: LevelStore, path: Path) -> None:
    drop(store, range(4))
    assert give_back(store) == []
    assert [spent.waste for spent in give_back(store, lambda tx_id: tx_id == tx(4))] == [[tx(4)]]
    assert files(path)[0] == "00000001.seg"
    assert not store.has_body(tx(4))


def test_unneeded_body_rewritten_before_the_deletion_is_kept(store: LevelStore) -> None:
    drop(store, range(4))
    (spent,) = store.unused_files(lambda tx_id: tx_id == tx(4))
    store.write(WriteBatch(bodies=[(tx(4), b"needed after all")]))
    store.delete_file(spent)
    assert store.body(tx(4)) == b"needed after all"


@pytest.mark.parametrize("moment", ["before the file", "after the file"])
def test_deletion_interrupted_by_a_crash_completes_at_the_next_start(
    store: LevelStore, path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, moment: str
) -> None:
    drop(store, range(5))
    (spent,) = store.unused_files(nobody)
    delete = store._segments.delete

    def crash(segment: int) -> None:
        if moment == "after the file":
            delete(segment)
        shutil.copytree(path, tmp_path / "crashed")
        raise StoreError("power is gone")

    monkeypatch.setattr(store._segments, "delete", crash)
    with pytest.raises(StoreError):
        store.delete_file(spent)
    opened = LevelStore(tmp_path / "crashed")
    check(opened, 5)
    assert files(tmp_path / "crashed")[0] == "00000001.seg"
    assert list(opened.unused_files(nobody)) == []
    opened.close()


def test_read_during_segment_deletion_returns_none_without_damage(
    store: LevelStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If a segment is deleted between looking up a body and reading it, the body is missing but not damaged."""
    read = store._segments.read

    def slowly(tx_id: bytes, pointer: bytes) -> bytes:
        drop(store, range(5))
        give_back(store)
        return read(tx_id, pointer)

    monkeypatch.setattr(store._segments, "read", slowly)
    assert store.body(tx(0)) is None
    assert store.damage is None


def test_memory_has_no_files() -> None:
    store = MemoryStore()
    assert list(store.unused_files(nobody)) == []


def test_copy_is_a_consistent_snapshot_and_defers_segment_deletion(
    store: LevelStore, path: Path, tmp_path: Path
) -> None:
    """A copy is unaffected by concurrent writes and drops. Unused segments are deleted only after it is complete."""
    drop(store, range(2))
    with store.contents_for_copy() as copy:
        drop(store, range(2, 20))
        store.write(WriteBatch([(b"\x70new", b"")], [(tx(99), b"new")]))
        give_back(store)
        assert files(path)[0] == "00000000.seg"
        (tmp_path / "copy" / "segments").mkdir(parents=True)
        for file, size in copy.segments.items():
            (tmp_path / "copy" / "segments" / file.name).write_bytes(file.read_bytes()[:size])
        write_rows(tmp_path / "copy", copy.rows)
    assert files(path)[0] == "00000004.seg"
    copied = LevelStore(tmp_path / "copy")
    check(copied, 2)
    assert (copied.body(tx(99)), copied.get(b"\x70new")) == (None, None)
    copied.write(WriteBatch(bodies=[(tx(100), b"goes on")]))
    copied.close()
