"""A read or copy that cannot succeed raises an error of the store, and leaves the rest readable."""

import errno
import os
from contextlib import closing
from unittest.mock import Mock

import pytest

from ledger.errors import StoreDamaged, StoreError, StoreFull
from ledger.storage import data_directory, leveldb_handle
from ledger.storage.data_directory import copy_for_audit, lock
from ledger.storage.durable_files import read_json_file
from ledger.storage.leveldb import LevelStore
from ledger.storage.segments import Segments
from ledger.storage.store import KeySpace, WriteBatch, space_range
from tests.ledger.storage.kit import IDS, place_of

BODIES = {IDS[0]: b"first", IDS[1]: b"second", IDS[2]: b"third"}


@pytest.fixture
def segments(tmp_path):
    with closing(Segments(tmp_path)) as files:
        yield files


@pytest.fixture
def pointers(segments):
    positions, _ = segments.append(list(BODIES.items()))
    return dict(zip(BODIES, positions, strict=True))


def read_together(segments, pointers):
    return {tx_id: body for read in segments.body_readers(pointers, 100) for tx_id, body in read().items()}


def test_truncated_pointer_affects_only_its_transaction(segments, pointers):
    """A pointer of the wrong length is reported as damage, and the neighbouring transactions are still read."""
    pointers[IDS[1]] = pointers[IDS[1]][:-1]
    assert read_together(segments, pointers) == {IDS[0]: b"first", IDS[2]: b"third"}
    with pytest.raises(StoreDamaged, match="wrong length"):
        segments.read(IDS[1], pointers[IDS[1]])


def test_missing_segment_is_reported_by_the_single_read(segments, pointers):
    """A read of many transactions leaves out those of a missing file; a read of one of them reports the damage."""
    segments.path(0).unlink()
    assert read_together(segments, pointers) == {}
    with pytest.raises(StoreDamaged):
        segments.read(IDS[0], pointers[IDS[0]])


def test_listing_a_segment_stops_at_a_damaged_frame(segments, pointers):
    """A scan returns the transactions before a damaged frame; a full listing reports the frame's offset."""
    offset = place_of(IDS[1], pointers[IDS[1]]).begin
    data = bytearray(segments.path(0).read_bytes())
    data[offset] ^= 0xFF
    segments.path(0).write_bytes(data)

    assert list(segments.scan_body_pointers(0)) == [(IDS[0], pointers[IDS[0]])]
    with pytest.raises(StoreDamaged, match=f"at {offset}"):
        list(segments.body_pointers(0, len(data)))


def test_view_of_a_closed_store_refuses_reads(tmp_path):
    """A view that outlives its store raises StoreError, and can still be closed."""
    key = KeySpace.STATE.value + b"key"
    with closing(LevelStore(tmp_path)) as store:
        store.write(WriteBatch([(key, b"value")]))
        view = store.view()
        assert list(view.scan(*space_range(KeySpace.STATE))) == [(key, b"value")]
    with pytest.raises(StoreError, match="closed"):
        view.get(key)
    with pytest.raises(StoreError, match="closed"):
        list(view.scan(*space_range(KeySpace.STATE)))
    view.close()


def test_failed_copy_releases_the_store(tmp_path):
    """If the copy for an audit cannot be written, the error names the target, and a node can open the store."""
    LevelStore(tmp_path / "store").close()
    (tmp_path / "file").touch()
    with pytest.raises(StoreError, match="file/copy"):
        copy_for_audit(tmp_path / "store", tmp_path / "file/copy")
    LevelStore(tmp_path / "store").close()


def test_damaged_index_fails_a_read_of_many_transactions(tmp_path):
    """A transaction whose row is damaged is not reported as absent."""
    with closing(LevelStore(tmp_path)) as store:
        # These rows keep the transactions out of the table's first block, which a start reads.
        filler = [(KeySpace.HEADER.value + bytes([number]), b"x" * 5_000) for number in range(3)]
        store.write(WriteBatch(filler, list(BODIES.items())))
    LevelStore(tmp_path).close()
    (table,) = tmp_path.glob("db/*.ldb")
    data = bytearray(table.read_bytes())
    data[data.index(IDS[1][-16:], 15_000)] ^= 1
    table.write_bytes(data)
    with closing(LevelStore(tmp_path)) as store, pytest.raises(StoreDamaged, match="corruption"):
        store.body_readers(BODIES)


@pytest.mark.parametrize("content", [b"", b"[1", b'["text"]', b"\xff"])
def test_invalid_json_file_is_damage(tmp_path, content):
    """A file that is truncated or of another type is not mistaken for a missing one."""
    (tmp_path / "file").write_bytes(content)
    with pytest.raises(StoreDamaged, match="the list is damaged"):
        read_json_file(tmp_path / "file", list[int], StoreDamaged("the list is damaged"))


def test_lock_is_released_if_it_cannot_be_written(tmp_path, monkeypatch):
    """After a full disk, the next attempt does not find the directory locked by its own process."""
    with monkeypatch.context() as patch:
        patch.setattr(data_directory, "write_all", Mock(side_effect=OSError(errno.ENOSPC, "full")))
        with pytest.raises(OSError, match="full"):
            lock(tmp_path)
    LevelStore(tmp_path).close()


def test_full_disk_during_a_restore_is_not_damage(tmp_path, monkeypatch):
    """LevelDB's text for a full disk becomes StoreFull, and the database is closed."""
    database = Mock()
    database.write_batch.side_effect = leveldb_handle.DatabaseError(f"IO error: {os.strerror(errno.ENOSPC)}".encode())
    monkeypatch.setattr(leveldb_handle, "open_database", Mock(return_value=database))
    with pytest.raises(StoreFull):
        leveldb_handle.write_rows(tmp_path, [(b"key", b"value")])
    database.close.assert_called_once()
