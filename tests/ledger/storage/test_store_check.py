"""A checksum scan of an open store finds damage before any read does, and the store remembers it."""

import errno
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from ledger.errors import StoreDamaged, StoreError
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import KeySpace, WriteBatch, height_key, space_range

SEGMENT_BYTES = 1_000
ROWS = 2_000


def tx(number: int) -> bytes:
    return number.to_bytes(32, "big")


def flip(path: Path, offset: int) -> None:
    """Change a bit where it lies: LevelDB has its tables mapped, and must not see them shorter."""
    fd = os.open(path, os.O_RDWR)
    os.pwrite(fd, bytes([os.pread(fd, 1, offset)[0] ^ 0x10]), offset)
    os.close(fd)


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LevelStore]:
    """A store that was closed and is open again: with a table, and several segments."""
    monkeypatch.setattr("ledger.storage.segments.SEGMENT_BYTES", SEGMENT_BYTES)
    monkeypatch.setattr("ledger.storage.segments.PORTION_BYTES", 300)
    store = LevelStore(tmp_path / "data")
    store.write(WriteBatch([(height_key(number), bytes([number % 251]) * 50) for number in range(ROWS)]))
    for number in range(40):
        store.write(WriteBatch([], [(tx(number), b"%d" % number * (10 * number % 170 + 1))]))
    store.close()
    store = LevelStore(tmp_path / "data")
    yield store
    store.close()


def read_all(store: LevelStore, place: bytes = b"") -> list[int]:
    """Read everything from a place on; return how many bytes each portion had."""
    return [portion.size for portion in store.verify_checksums(place)]


def segments_of(path: Path) -> list[Path]:
    return sorted((path / "data" / "segments").glob("*.seg"))


def test_intact_store_is_fully_checked_despite_concurrent_writes(store: LevelStore, tmp_path: Path) -> None:
    """A scan reads all existing data in small portions, and does not report concurrent writes as damage."""
    bodies = sum(path.stat().st_size for path in segments_of(tmp_path))
    portions = store.verify_checksums()
    read = next(portions).size
    store.write(WriteBatch([(height_key(ROWS), b"new")], [(tx(100), bytes(SEGMENT_BYTES))]))
    read += sum(portion.size for portion in portions)
    assert read >= bodies + ROWS * 59
    assert max(read_all(store)) < 16_000
    assert store.damage is None


def test_checksum_scan_finds_every_damaged_body(store: LevelStore, tmp_path: Path) -> None:
    paths = segments_of(tmp_path)
    assert len(paths) > 3
    for path in paths:
        for offset in range(0, path.stat().st_size, 37):
            flip(path, offset)
            assert sum(read_all(store))
            assert store.damage is not None
            place, _, at = store.damage.where.rpartition(" at ")
            assert (place, int(at) <= offset) == (str(path), True)
            store._damages.clear()
            flip(path, offset)
    assert sum(read_all(store))
    assert store.damage is None


def test_batch_read_fails_only_at_the_damaged_body(store: LevelStore, tmp_path: Path) -> None:
    whole = [store.body(tx(number)) for number in range(40)]
    flip(segments_of(tmp_path)[0], 60)
    asked = [tx(number) for number in range(40)]
    with pytest.raises(StoreDamaged, match="the body of transaction"):
        list(store.bodies(asked))
    assert store.damage is not None
    damaged = [number for number in range(40) if store.damage.what.endswith(f"{tx(number).hex()} is damaged")]
    assert len(damaged) == 1
    found = [next(store.bodies([tx_id])) for tx_id in asked if tx_id != tx(damaged[0])]
    assert found == [body for number, body in enumerate(whole) if number != damaged[0]]
    before = store.bodies(asked)
    assert [next(before) for _ in range(damaged[0])] == whole[: damaged[0]]


def test_damaged_table_is_detected_and_bodies_are_still_checked(store: LevelStore, tmp_path: Path) -> None:
    table = max((tmp_path / "data" / "db").glob("*.ldb"), key=lambda path: path.stat().st_size)
    flip(table, table.stat().st_size // 2)
    assert sum(read_all(store)) >= sum(path.stat().st_size for path in segments_of(tmp_path))
    assert store.damage is not None
    assert store.damage.where == str(tmp_path / "data" / "db")


def test_check_resumes_after_a_restart(store: LevelStore, tmp_path: Path) -> None:
    whole = list(store.verify_checksums())
    store.close()
    again = LevelStore(tmp_path / "data")
    for number in range(0, len(whole), 7):
        assert list(again.verify_checksums(whole[number].place)) == whole[number + 1 :]
    again.close()


def test_check_resumed_at_a_damaged_position_detects_it_at_once(store: LevelStore, tmp_path: Path) -> None:
    """After a restart, a scan resumed at the position of damage reports it in its first portion."""
    table = max((tmp_path / "data" / "db").glob("*.ldb"), key=lambda path: path.stat().st_size)
    flip(table, table.stat().st_size // 2)
    flip(segments_of(tmp_path)[2], 400)
    before, places = b"", []
    for portion in store.verify_checksums():
        if portion.damage is not None:
            places.append(before)
        before = portion.place
    store.close()
    again = LevelStore(tmp_path / "data")
    assert [next(again.verify_checksums(place)).damage is not None for place in places] == [True, True]
    assert [*again.damaged_files] == [2]
    again.close()


def test_a_lost_segment_is_found(store: LevelStore, tmp_path: Path) -> None:
    segments_of(tmp_path)[1].unlink()
    assert sum(read_all(store))
    assert store.damage is not None
    assert store.damage.what == "a segment file is missing"


def test_a_sector_that_cannot_be_read_is_damage(store: LevelStore, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> bytes:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    monkeypatch.setattr("ledger.storage.segments.os.pread", fail)
    with pytest.raises(StoreDamaged, match="disk I/O error"):
        store.body(tx(1))


def test_store_remembers_the_first_damage_that_a_read_finds(store: LevelStore, tmp_path: Path) -> None:
    """The store keeps the first damage that a read finds. Later errors do not replace it."""
    flip(segments_of(tmp_path)[0], 5)
    with pytest.raises(StoreDamaged) as first:
        store.body(tx(0))
    assert store.damage is first.value
    table = max((tmp_path / "data" / "db").glob("*.ldb"), key=lambda path: path.stat().st_size)
    flip(table, table.stat().st_size // 2)
    with pytest.raises(StoreDamaged):
        list(store.scan(*space_range(KeySpace.HEIGHT)))
    with pytest.raises(StoreDamaged):
        [store.get(height_key(number)) for number in range(ROWS)]
    assert store.damage is first.value


def test_a_store_that_is_closed_meanwhile_is_not_damaged(store: LevelStore) -> None:
    portions = store.verify_checksums()
    next(portions)
    store.close()
    with pytest.raises(StoreError, match="closed"):
        list(portions)
    assert store.damage is None
