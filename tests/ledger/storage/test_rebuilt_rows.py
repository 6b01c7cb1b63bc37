"""Rebuilt rows replace damaged ones atomically, even if a crash interrupts the exchange."""

import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from ledger.errors import StoreDamaged, StoreError
from ledger.storage import rebuilt_rows
from ledger.storage.damaged_index import ReplacedIndexes
from ledger.storage.leveldb import LevelStore
from ledger.storage.rebuilt_rows import (
    DAMAGED_DIRECTORY,
    NEW_DIRECTORY,
    REBUILD_DIRECTORY,
    begin_rebuild,
    delete_interrupted_rebuild,
    delete_replaced_rows,
    replace_rows,
)
from ledger.storage.store import WriteBatch, transaction_key

COUNT = 40
ROW = b"\x70name"


def tx(number: int) -> bytes:
    return number.to_bytes(32)


def body(number: int) -> bytes:
    return bytes([number]) * 150


@pytest.fixture
def path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A store of forty bodies, in files of five."""
    monkeypatch.setattr("ledger.storage.segments.SEGMENT_BYTES", 1_000)
    store = LevelStore(tmp_path / "data")
    for number in range(COUNT):
        store.write(WriteBatch([(ROW, b"old")], [(tx(number), body(number))]))
    store.close()
    return tmp_path / "data"


def damage_rows(path: Path) -> None:
    """Make LevelDB unreadable."""
    for file in (path / "db").glob("MANIFEST-*"):
        file.write_bytes(b"\xff" * 100)


def renew(path: Path) -> None:
    """Make new rows that have one body more, up to where they are to take the place of the old ones."""
    store = LevelStore(begin_rebuild(path))
    store.write(WriteBatch([(ROW, b"new")], [(tx(COUNT), body(COUNT))]))
    store.close()


def index_all(store: LevelStore) -> None:
    while store.index_more_bodies():
        pass


def bodies(path: Path) -> tuple[bytes | None, set[int]]:
    """Open a store; return what its row says, and which bodies it has, each of them whole."""
    store = LevelStore(path, create=False)
    try:
        index_all(store)
        found = {number for number in range(COUNT + 1) if store.has_body(tx(number))}
        assert all(store.body(tx(number)) == body(number) for number in found)
        assert [portion.damage for portion in store.verify_checksums() if portion.damage] == []
        return store.get(ROW), found
    finally:
        store.close()


def test_new_rows_have_every_transaction(path: Path) -> None:
    damage_rows(path)
    with pytest.raises(StoreDamaged):
        LevelStore(path)
    renew(path)
    replace_rows(path)
    assert bodies(path) == (b"new", {*range(COUNT + 1)})
    assert (path / DAMAGED_DIRECTORY).is_dir()
    delete_replaced_rows(path, keep_latest=True)
    assert (path / DAMAGED_DIRECTORY).is_dir()
    delete_replaced_rows(path, keep_latest=False)
    assert sorted(entry.name for entry in path.iterdir()) == ["FORMAT", "LOCK", "db", "segments"]
    assert bodies(path) == (b"new", {*range(COUNT + 1)})


def test_incomplete_rebuild_keeps_the_old_rows(path: Path) -> None:
    renew(path)
    assert bodies(path) == (b"old", {*range(COUNT)})
    delete_interrupted_rebuild(path)
    assert not (path / REBUILD_DIRECTORY).exists()
    assert bodies(path) == (b"old", {*range(COUNT)})


def test_rebuild_points_to_the_latest_copy_of_a_rewritten_body(path: Path) -> None:
    store = LevelStore(path)
    store.write(WriteBatch(bodies=[(tx(0), body(0))]))
    pointer = store.get(transaction_key(tx(0)))
    store.close()
    new = LevelStore(begin_rebuild(path))
    index_all(new)
    assert new.get(transaction_key(tx(0))) == pointer
    new.close()


def test_old_segments_are_indexed_from_the_latest_and_never_deleted_before(path: Path) -> None:
    """After a rebuild, segments are indexed newest first, across restarts. None is deletable until fully indexed."""
    renew(path)
    replace_rows(path)
    counts = []
    is_more = True
    while is_more:
        with pytest.MonkeyPatch.context() as patch, closing(LevelStore(path)) as store:
            patch.setattr("ledger.storage.segments.PORTION_BYTES", 400)
            readable = {number for number in range(COUNT) if store.has_body(tx(number))}
            whole_files = {file for file in range(COUNT // 5) if readable >= {*range(5 * file, 5 * file + 5)}}
            assert {file.number for file in store.unused_files(lambda _: True)} <= whole_files
            assert all(file in whole_files for file in range(min(readable, default=COUNT) // 5 + 1, COUNT // 5))
            counts.append(len(readable))
            is_more = store.index_more_bodies()
    assert (counts[:4], counts[-1]) == ([0, 2, 4, 5], COUNT)


def test_second_repair_keeps_the_rows_that_the_first_replaced(path: Path) -> None:
    for _ in range(2):
        renew(path)
        replace_rows(path)
    with closing(ReplacedIndexes(path)) as replaced:
        assert (replaced.get(ROW), replaced.body(tx(3))) == (b"new", body(3))
    delete_replaced_rows(path, keep_latest=True)
    with closing(ReplacedIndexes(path)) as replaced:
        assert (replaced.get(ROW), replaced.body(tx(3))) == (b"new", None)


def test_rebuild_skips_the_rest_of_a_segment_after_damage(path: Path) -> None:
    segment = path / "segments" / "00000001.seg"
    raw = bytearray(segment.read_bytes())
    # Of the second of its five bodies.
    raw[len(raw) * 3 // 10] ^= 1
    segment.write_bytes(raw)
    renew(path)
    replace_rows(path)
    assert bodies(path) == (b"new", {*range(COUNT + 1)} - {6, 7, 8, 9})


def test_store_without_transactions_can_be_rebuilt(tmp_path: Path) -> None:
    LevelStore(tmp_path / "data").close()
    renew(tmp_path / "data")
    replace_rows(tmp_path / "data")
    assert bodies(tmp_path / "data") == (b"new", {COUNT})


class Crash(Exception):
    """The process ends here."""


def steps_until(count: int) -> Callable[[Callable[..., object]], Callable[..., object]]:
    """Return what makes functions crash before the step after so many, counted over all of them."""
    left = [count]

    def of(step: Callable[..., object]) -> Callable[..., object]:
        def run(*given: object, **more: object) -> object:
            if not left[0]:
                raise Crash
            left[0] -= 1
            return step(*given, **more)

        return run

    return of


@pytest.mark.parametrize("has_earlier", [False, True])
def test_a_crash_in_the_exchange_leaves_the_old_rows_or_the_new(
    path: Path, has_earlier: bool, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """A crash at any rename, sync or deletion of the exchange leaves either all old rows or all new ones."""
    renew(path)
    if has_earlier:
        (path / DAMAGED_DIRECTORY).mkdir()
        (path / DAMAGED_DIRECTORY / "CURRENT").write_bytes(b"of an earlier replace_rows")
    found = []
    for count in range(20):
        copy = tmp_path / f"copy-{count}"
        shutil.copytree(path, copy, symlinks=True)
        with monkeypatch.context() as patched:
            crashing = steps_until(count)
            patched.setattr(Path, "rename", crashing(Path.rename))
            patched.setattr(rebuilt_rows, "sync_directory", crashing(rebuilt_rows.sync_directory))
            patched.setattr(rebuilt_rows.shutil, "rmtree", crashing(shutil.rmtree))
            try:
                replace_rows(copy)
                is_over = True
            except Crash:
                is_over = False
        found.append(bodies(copy))
        assert not (copy / NEW_DIRECTORY).exists()
        if is_over:
            break
    old, new = (b"old", {*range(COUNT)}), (b"new", {*range(COUNT + 1)})
    assert found == [old] + [new] * (len(found) - 1)
    assert len(found) > 6


def test_failed_replacement_is_reported_and_keeps_the_old_rows(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    renew(path)
    (path / REBUILD_DIRECTORY / "db").rename(path / "elsewhere")
    with pytest.raises(StoreError, match="disk write failed"):
        replace_rows(path)
    assert bodies(path) == (b"old", {*range(COUNT)})
