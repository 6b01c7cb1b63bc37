"""File faults are reported, and lose no acknowledged write."""

import errno
import fcntl
import os
import random
import shutil
import subprocess
import sys
import threading
import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ledger.errors import StoreDamaged, StoreError, StoreFull, StoreLocked, StoreVersion
from ledger.storage.data_directory import copy_for_audit
from ledger.storage.leveldb import RESERVE_BYTES, LevelStore
from ledger.storage.segments import POINTER
from ledger.storage.store import KeySpace, WriteBatch, height_key, space_range
from tests.ledger.storage.failing_database import FailingDatabase

HEAD = KeySpace.META.value + b"head"
HEIGHTS = space_range(KeySpace.HEIGHT)


def tx(number: int) -> bytes:
    return number.to_bytes(32, "big")


def body_of(number: int) -> bytes:
    return b"%d." % number * (number % 97 + 1)


def step(number: int) -> WriteBatch:
    """A batch like those of a node: two bodies, a row, and a pointer to the newest."""
    bodies = [(tx(2 * number + i), body_of(2 * number + i)) for i in range(2)]
    return WriteBatch([(height_key(number), b"block %d" % number), (HEAD, b"%d" % number)], bodies)


def check_steps(store: LevelStore, count: int) -> None:
    """Exactly the first ``count`` steps are in ``store``."""
    rows = [(height_key(number), b"block %d" % number) for number in range(count)]
    assert list(store.scan(*HEIGHTS)) == rows
    assert store.get(HEAD) == (b"%d" % (count - 1) if count else None)
    bodies = [store.body(tx(number)) for number in range(2 * count + 2)]
    assert bodies == [body_of(number) for number in range(2 * count)] + [None, None]


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """A store of ten steps, closed."""
    path = tmp_path / "data"
    store = LevelStore(path)
    for number in range(10):
        store.write(step(number))
    store.close()
    return path


@pytest.fixture
def small_segments(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ledger.storage.segments.SEGMENT_BYTES", 400)


def files(path: Path) -> dict[str, bytes]:
    return {str(p.relative_to(path)): p.read_bytes() for p in sorted(path.rglob("*")) if p.is_file()}


def flip(path: Path, offset: int) -> None:
    data = bytearray(path.read_bytes())
    data[offset] ^= 0x10
    path.write_bytes(data)


def test_written_data_survives_reopening(path: Path) -> None:
    for _ in range(2):
        store = LevelStore(path, create=False)
        check_steps(store, 10)
        store.close()


def test_bodies_roll_over_into_further_segments(tmp_path: Path, small_segments: None) -> None:
    store = LevelStore(tmp_path)
    for number in range(10):
        store.write(step(number))
    check_steps(store, 10)
    assert len(list((tmp_path / "segments").iterdir())) > 4
    store.write(WriteBatch(bodies=[(tx(999), bytes(5000))]))
    store.close()
    again = LevelStore(tmp_path)
    assert again.body(tx(999)) == bytes(5000)
    check_steps(again, 10)
    again.close()


def test_missing_directory_is_not_created_when_create_is_false(tmp_path: Path) -> None:
    with pytest.raises(StoreError, match="no store found"):
        LevelStore(tmp_path / "typo", create=False)
    assert list(tmp_path.iterdir()) == []


def test_file_in_place_of_the_data_directory_raises_a_store_error(tmp_path: Path) -> None:
    (tmp_path / "data").write_text("not a directory")
    with pytest.raises(StoreError, match="disk write failed"):
        LevelStore(tmp_path / "data")


# --- damage


def test_a_torn_tail_is_cut_off(path: Path) -> None:
    """Opening a store removes the segment bytes left by a crash between syncing bodies and writing their rows."""
    segment = path / "segments" / "00000000.seg"
    whole = segment.read_bytes()
    segment.write_bytes(whole + b"LSEG half a frame")
    (path / "segments" / "00000001.seg").write_bytes(b"LSEG a segment just begun")
    store = LevelStore(path)
    assert (segment.read_bytes(), list((path / "segments").iterdir())) == (whole, [segment])
    store.write(step(10))
    check_steps(store, 11)
    store.close()


def test_truncated_segment_is_reported_as_damage(path: Path) -> None:
    segment = path / "segments" / "00000000.seg"
    os.truncate(segment, segment.stat().st_size - 1)
    with pytest.raises(StoreDamaged, match=r"is truncated .* Restore the data directory from a backup") as caught:
        LevelStore(path)
    assert caught.value.where == str(segment)


@pytest.mark.parametrize("which", [0, 1, -1])
@pytest.mark.parametrize("fault", ["missing", "short"])
def test_every_segment_is_checked_at_opening(tmp_path: Path, small_segments: None, which: int, fault: str) -> None:
    store = LevelStore(tmp_path)
    for number in range(10):
        store.write(step(number))
    store.close()
    segment = sorted((tmp_path / "segments").iterdir())[which]
    if fault == "missing":
        segment.unlink()
    else:
        os.truncate(segment, segment.stat().st_size - 1)
    with pytest.raises(StoreDamaged) as caught:
        LevelStore(tmp_path)
    assert caught.value.where == str(segment)


def test_segment_deleted_while_the_store_is_open_is_reported(path: Path) -> None:
    store = LevelStore(path)
    (path / "segments" / "00000000.seg").unlink()
    with pytest.raises(StoreDamaged, match=r"00000000\.seg: a segment file is missing"):
        store.body(tx(1))
    store.close()


def test_any_flipped_byte_of_a_segment_is_found_by_reading(path: Path) -> None:
    segment = path / "segments" / "00000000.seg"
    sizes = [44 + len(body_of(number)) for number in range(20)]
    offset = 0
    for number, size in enumerate(sizes):
        for at in (offset, offset + 5, offset + 9, offset + 20, offset + 44, offset + size - 1):
            flip(segment, at)
            store = LevelStore(path)
            with pytest.raises(StoreDamaged) as caught:
                store.body(tx(number))
            assert caught.value.where == f"{segment} at {offset}"
            store.close()
            flip(segment, at)
        offset += size
    assert offset == segment.stat().st_size


def read_all(path: Path) -> str:
    """Open and read everything with checksums: ``whole`` or ``damaged``, and nothing else may come of it."""
    try:
        store = LevelStore(path, create=False)
    except StoreDamaged:
        return "damaged"
    try:
        check_steps(store, 10)
    except StoreDamaged:
        return "damaged"
    finally:
        store.close()
    return "whole"


@pytest.mark.parametrize("pattern", ["*.ldb", "MANIFEST-*", "CURRENT"])
def test_a_flipped_byte_of_leveldb_is_found_or_harmless(path: Path, tmp_path: Path, pattern: str) -> None:
    """A flipped byte never yields wrong rows. It is reported as damage, or is harmless, as in a Bloom filter."""
    LevelStore(path).close()
    [name] = [p.relative_to(path) for p in (path / "db").glob(pattern)]
    size = (path / name).stat().st_size
    results = set()
    for offset in {*range(0, size, max(1, size // 40)), size - 1}:
        copy = tmp_path / f"copy{offset}"
        shutil.copytree(path, copy)
        flip(copy / name, offset)
        results.add(read_all(copy))
        shutil.rmtree(copy)
    assert "damaged" in results


LENGTH_OFFSET = 5
"""Of the upper byte of the length in a record of the log; the ten records have the same size."""


def test_a_flipped_byte_in_the_log_is_found(path: Path, tmp_path: Path) -> None:
    """A flipped byte in LevelDB's write-ahead log is reported as damage, because ``paranoid_checks`` is set.

    The exception is the upper byte of a length: the record then looks like a last one truncated by a crash.
    """
    [name] = [p.relative_to(path) for p in (path / "db").glob("*.log")]
    size = (path / name).stat().st_size
    for offset in range(0, size * 9 // 10, size // 60):
        if offset % (size // 10) == LENGTH_OFFSET:
            continue
        copy = tmp_path / f"copy{offset}"
        shutil.copytree(path, copy)
        flip(copy / name, offset)
        assert read_all(copy) == "damaged", offset
        shutil.rmtree(copy)


@pytest.mark.parametrize("rows", [100, 1_000], ids=["one block of the log", "several"])
def test_a_write_that_a_power_cut_left_without_a_page_is_cut_off(path: Path, tmp_path: Path, rows: int) -> None:
    """An unacknowledged last write with a missing page is discarded, and the store opens with all earlier ones.

    Pages reach the disk in any order, and LevelDB alone would report the gap as damage.
    """
    store = LevelStore(path)
    store.write(step(10))
    [log] = (path / "db").glob("*.log")
    begin = log.stat().st_size
    store.write(WriteBatch([(KeySpace.META.value + b"%d" % number, b"x" * 90) for number in range(rows)]))
    end = log.stat().st_size
    pages = range(begin - begin % 4096, end, 4096)
    for page in {*pages[:3], *pages[-2:]}:
        copy = tmp_path / f"copy{page}"
        shutil.copytree(path, copy)
        with (copy / "db" / log.name).open("r+b") as file:
            file.seek(max(begin, page))
            file.write(bytes(min(page + 4096, end) - max(begin, page)))
        opened = LevelStore(copy)
        check_steps(opened, 11)
        assert opened.get(KeySpace.META.value + b"1") is None
        opened.write(step(11))
        opened.close()
        check_steps(LevelStore(copy), 12)
    store.close()


@pytest.mark.parametrize("pattern", ["*.ldb", "MANIFEST-*", "CURRENT"])
def test_a_missing_file_of_leveldb_is_damage(path: Path, pattern: str) -> None:
    """A missing LevelDB file is reported as damage. In particular, losing CURRENT must not create an empty store."""
    LevelStore(path).close()
    [file] = (path / "db").glob(pattern)
    file.unlink()
    with pytest.raises(StoreDamaged) as caught:
        LevelStore(path)
    assert caught.value.where == str(path / "db")


def test_damage_found_while_reading_names_the_directory(path: Path) -> None:
    store = LevelStore(path)
    store.write(WriteBatch([(height_key(number), bytes(100)) for number in range(2000)]))
    store.close()
    LevelStore(path).close()
    table = max((path / "db").glob("*.ldb"), key=lambda p: p.stat().st_size)
    flip(table, table.stat().st_size // 2)
    store = LevelStore(path)
    uses: list[Callable[[], object]] = [
        lambda: [store.get(height_key(number)) for number in range(2000)],
        lambda: list(store.scan(*HEIGHTS)),
        lambda: list(store.scan(*HEIGHTS, reverse=True)),
        lambda: list(store.scan(height_key(500), height_key(1500))),
        lambda: store.drop_range(*HEIGHTS),
    ]
    assert store.get(height_key(1900)) == bytes(100)
    for use in uses:
        with pytest.raises(StoreDamaged, match="Restore the data directory from a backup") as caught:
            use()
        assert caught.value.where == str(path / "db")
    store.close()


# --- version and lock


@pytest.mark.parametrize(
    ("line", "kind", "hint"),
    [
        ("ledgerd store 4\n", StoreVersion, "Use the newer ledgerd release"),
        ("ledgerd store 1\n", StoreVersion, "Use the older release"),
        ("ledgerd store x\n", StoreDamaged, "Restore the data"),
        ("ledgerd store 1", StoreDamaged, "Restore the data"),
        ("ledgerd store 15", StoreDamaged, "Restore the data"),
        ("", StoreDamaged, "Restore the data"),
    ],
)
def test_another_format_version_is_refused(path: Path, line: str, kind: type[StoreError], hint: str) -> None:
    (path / "FORMAT").write_text(line)
    before = files(path / "db")
    with pytest.raises(kind) as caught:
        LevelStore(path)
    assert caught.value.hint.startswith(hint)
    assert files(path / "db") == before


def test_missing_format_file_is_reported_as_damage(path: Path) -> None:
    (path / "FORMAT").unlink()
    with pytest.raises(StoreDamaged, match="the FORMAT file is missing"):
        LevelStore(path)


def test_interrupted_store_creation_is_completed_on_the_next_open(tmp_path: Path) -> None:
    LevelStore(tmp_path).close()
    (tmp_path / "FORMAT").unlink()
    store = LevelStore(tmp_path)
    store.write(step(0))
    check_steps(store, 1)
    store.close()


def test_second_open_fails_and_names_the_process_holding_the_lock(path: Path) -> None:
    store = LevelStore(path)
    with pytest.raises(StoreLocked, match=f"process {os.getpid()} has this data directory open"):
        LevelStore(path)
    with pytest.raises(StoreLocked):
        copy_for_audit(path, path.parent / "copy")
    assert not (path.parent / "copy").exists()
    check_steps(store, 10)
    store.close()
    LevelStore(path).close()


def test_shared_lock_allows_an_audit_copy_but_blocks_opening(path: Path, tmp_path: Path) -> None:
    with (path / "LOCK").open() as other:
        fcntl.flock(other, fcntl.LOCK_SH)
        copy_for_audit(path, tmp_path / "copy")
        with pytest.raises(StoreLocked):
            LevelStore(path)
    LevelStore(path).close()


def test_a_second_process_is_refused(path: Path) -> None:
    store = LevelStore(path)
    code = f"from ledger.storage.leveldb import LevelStore\nLevelStore({str(path)!r})"
    second = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=60, check=False)
    store.close()
    assert f"StoreLocked: {path}: process {os.getpid()} has this data directory open" in second.stderr


@pytest.fixture
def evidence(path: Path, tmp_path: Path) -> Iterator[LevelStore]:
    """The store of ten steps with bytes that a crash left behind its end, opened as whoever examines it does."""
    with (path / "segments" / "00000000.seg").open("ab") as segment:
        segment.write(b"torn")
    (path / "segments" / "00000001.seg").write_bytes(b"never acknowledged")
    copy_for_audit(path, tmp_path / "copy")
    store = LevelStore(tmp_path / "copy", create=False, bodies_from=path)
    yield store
    store.close()


def test_audit_copy_is_read_only_and_leaves_the_original_unchanged(path: Path, evidence: LevelStore) -> None:
    before = files(path)
    check_steps(evidence, 10)
    with pytest.raises(StoreError, match="read-only"):
        evidence.write(step(10))
    with pytest.raises(StoreError, match="read-only"):
        evidence.drop_range(*HEIGHTS)
    check_steps(evidence, 10)
    evidence.close()
    assert files(path) == before


def test_bodies_are_not_copied(evidence: LevelStore, tmp_path: Path) -> None:
    assert {file.name for file in (tmp_path / "copy").iterdir()} == {"FORMAT", "LOCK", "db"}


def test_audit_copy_stays_readable_while_the_node_writes(path: Path, evidence: LevelStore) -> None:
    node = LevelStore(path)
    for number in range(10, 30):
        node.write(step(number))
    check_steps(evidence, 10)
    check_steps(node, 30)
    node.close()


def test_audit_copy_reports_a_truncated_segment(path: Path, tmp_path: Path) -> None:
    segment = path / "segments" / "00000000.seg"
    os.truncate(segment, segment.stat().st_size - 1)
    before = files(path)
    copy_for_audit(path, tmp_path / "copy")
    with pytest.raises(StoreDamaged, match="is truncated") as caught:
        LevelStore(tmp_path / "copy", create=False, bodies_from=path)
    assert (caught.value.where, files(path)) == (str(segment), before)


def test_pipe_in_place_of_a_file_does_not_block(path: Path, evidence: LevelStore, tmp_path: Path) -> None:
    segment = path / "segments" / "00000000.seg"
    segment.unlink()
    os.mkfifo(segment)
    with pytest.raises(StoreError) as caught:
        evidence.body(tx(0))
    assert caught.value.where.startswith(str(segment))
    (path / "LOCK").unlink()
    os.mkfifo(path / "LOCK")
    copy_for_audit(path, tmp_path / "second")
    with pytest.raises(StoreDamaged, match="a segment file is missing"):
        LevelStore(tmp_path / "second", create=False, bodies_from=path)


def test_forged_pointer_length_does_not_cause_a_large_allocation(path: Path) -> None:
    store = LevelStore(path)
    segments = store._segments
    tracemalloc.start()
    with pytest.raises(StoreDamaged, match="damaged"):
        segments.read(tx(0), POINTER.pack(0, 0, 0xFFFF_FFFF))
    _, most = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    store.close()
    assert most < 1 << 20


def test_a_copy_needs_a_store_and_a_new_directory(path: Path, tmp_path: Path) -> None:
    copy_for_audit(path, tmp_path / "copy")
    with pytest.raises(StoreError, match="already exists"):
        copy_for_audit(path, tmp_path / "copy")
    with pytest.raises(StoreError, match="no store found"):
        copy_for_audit(tmp_path, tmp_path / "other")


# --- full disk


class Failing:
    """Stands for one call of the operating system: fails once armed, works otherwise."""

    def __init__(self, real: Callable[..., Any], code: int) -> None:
        self.real, self.code, self.armed = real, code, False

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        if self.armed:
            self.armed = False
            raise OSError(self.code, os.strerror(self.code))
        return self.real(*args, **kwargs)


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO])
@pytest.mark.parametrize("call", ["open", "ftruncate", "pwrite", "fdatasync", "fsync"])
def test_failed_system_call_affects_only_the_current_write(
    tmp_path: Path, small_segments: None, monkeypatch: pytest.MonkeyPatch, call: str, code: int
) -> None:
    failing = Failing(getattr(os, call), code)
    monkeypatch.setattr(os, call, failing)
    store = LevelStore(tmp_path / "data")
    kinds = set()
    for number in range(20):
        failing.armed = True
        try:
            store.write(step(number))
        except StoreError as error:
            kinds.add(type(error))
            failing.armed = False
            check_steps(store, number)
            store.write(step(number))
        failing.armed = False
        check_steps(store, number + 1)
    assert kinds == {StoreError if code == errno.EIO else StoreFull}
    store.close()
    store = LevelStore(tmp_path / "data")
    check_steps(store, 20)
    store.close()


@pytest.mark.parametrize("call", ["ftruncate", "fsync"])
def test_failure_while_reopening_a_segment_loses_no_data(
    path: Path, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    """If a write fails, and reopening its segment fails too, no data is lost and a later write succeeds."""
    store = LevelStore(path)
    for failing in ("fdatasync", call):
        with monkeypatch.context() as patch, pytest.raises(StoreError):
            fails_once = Failing(getattr(os, failing), errno.EIO)
            fails_once.armed = True
            patch.setattr(os, failing, fails_once)
            store.write(step(10))
        check_steps(store, 10)
    store.write(step(10))
    check_steps(store, 11)
    store.close()


def test_partial_write_on_a_full_disk_is_rolled_back(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """If the disk fills during a write, the partial data is removed, and the write succeeds once there is space."""
    store = LevelStore(path)
    real = os.pwrite
    room = [50]

    def pwrite(fd: int, data: bytes, offset: int) -> int:
        if room[0] == 0:
            raise OSError(errno.ENOSPC, "No space left on device")
        written = real(fd, data[: room[0]], offset)
        room[0] -= written
        return written

    monkeypatch.setattr(os, "pwrite", pwrite)
    size = (path / "segments" / "00000000.seg").stat().st_size
    with pytest.raises(StoreFull):
        store.write(step(10))
    assert (path / "segments" / "00000000.seg").stat().st_size == size
    room[0] = 10**9
    store.write(step(10))
    check_steps(store, 11)
    store.close()


@pytest.mark.parametrize("reached_the_log", [False, True])
@pytest.mark.parametrize(
    ("text", "kind"),
    [
        (os.strerror(errno.ENOSPC), StoreError),
        (os.strerror(errno.EROFS), StoreError),
        ("Input/output error", StoreDamaged),
    ],
)
def test_after_a_failed_batch_the_store_only_reads_until_it_is_opened_again(
    path: Path, reached_the_log: bool, text: str, kind: type[StoreError]
) -> None:
    """After a failed LevelDB write, the store is read-only. Once reopened, it has all of that batch or none."""
    store = LevelStore(path)
    store._db = FailingDatabase(store._db, reached_the_log, text)
    for _ in range(2):
        with pytest.raises(StoreError) as caught:
            store.write(step(10))
        assert type(caught.value) is kind
        check_steps(store, 10)
    with pytest.raises(kind):
        store.drop_range(*HEIGHTS)
    store.close()
    store = LevelStore(path)
    check_steps(store, 11 if reached_the_log else 10)
    store.write(WriteBatch(bodies=[(tx(99), b"new")]))
    assert store.body(tx(99)) == b"new"
    store.close()


def test_write_into_the_disk_reserve_is_refused(path: Path) -> None:
    store = LevelStore(path, reserve_bytes=1 << 60)
    with pytest.raises(StoreFull, match="Free some disk space and retry"):
        store.write(step(10))
    check_steps(store, 10)
    store.drop_range(*HEIGHTS)
    assert list(store.scan(*HEIGHTS)) == []
    store.close()


def test_reserve_grows_with_the_tables_that_a_compaction_may_rewrite(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The disk reserve grows with LevelDB's tables, so a constant 3 MB beyond the fixed reserve becomes too little."""
    disk = SimpleNamespace(f_bavail=RESERVE_BYTES + 3_000_000, f_frsize=1, f_files=0)
    monkeypatch.setattr("os.statvfs", lambda _path: disk)
    with closing(LevelStore(tmp_path)) as store, pytest.raises(StoreFull):
        for number in range(25):
            store.write(WriteBatch([(height_key(number), filler_of(number))]))
    assert number >= 14
    with closing(LevelStore(tmp_path)) as store:
        with pytest.raises(StoreFull):
            store.write(step(0))
        store.drop_range(*HEIGHTS)
        store.write(step(0))


def test_compaction_writes_large_tables(tmp_path: Path) -> None:
    with closing(LevelStore(tmp_path)) as store:
        for first in (0, 1):
            store.write(WriteBatch([(height_key(number), filler_of(0)) for number in range(first, 100, 2)]))
        store.drop_range(height_key(50), height_key(51))
    assert [table.stat().st_size // 1_000_000 for table in (tmp_path / "db").glob("*.ldb")] == [19]


def filler_of(number: int) -> bytes:
    """Return 200,000 bytes that no compression makes shorter."""
    return random.Random(number).randbytes(200_000)


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A disk of 72 MB and 200 files, 32 MB of them taken by a file that can be deleted."""
    disk = tmp_path / "disk"
    disk.mkdir()
    command = ["mount", "-t", "tmpfs", "-o", "size=72m,nr_inodes=200", "tmpfs", str(disk)]
    if os.geteuid() != 0 or subprocess.run(command, capture_output=True, check=False).returncode:
        pytest.skip("needs the right to mount a small disk")
    (disk / "ballast").write_bytes(bytes(32 << 20))
    yield disk
    # Lazily: a test that failed may have left files open.
    subprocess.run(["umount", "--lazy", str(disk)], check=True)


@pytest.mark.slow
def test_store_recovers_from_a_full_disk(small_disk: Path) -> None:
    """On a full disk, writes fail and reads work. Once space is freed, writes succeed without a restart."""
    store = LevelStore(small_disk / "data", reserve_bytes=0)

    def batch(number: int) -> WriteBatch:
        return WriteBatch([(HEAD, b"%d" % number)], [(tx(number), filler_of(number))])

    def check(count: int) -> None:
        assert store.get(HEAD) == b"%d" % (count - 1)
        for number in range(count + 1):
            assert store.body(tx(number)) == (filler_of(number) if number < count else None)

    written = 0
    with pytest.raises(StoreFull):
        for written in range(1000):
            store.write(batch(written))
    assert written > 20
    for _ in range(3):
        with pytest.raises(StoreFull):
            store.write(batch(written))
        check(written)
    (small_disk / "ballast").unlink()
    for number in range(written, written + 5):
        store.write(batch(number))
    check(written + 5)
    store.close()
    store = LevelStore(small_disk / "data", reserve_bytes=0)
    check(written + 5)
    store.close()


def test_disk_reserve_stops_row_writes_before_leveldb_runs_out_of_space(small_disk: Path) -> None:
    """The reserve rejects writes before the disk is full, because LevelDB accepts no more writes after one fails."""
    store = LevelStore(small_disk / "data", reserve_bytes=24 << 20)
    refused = 0
    for number in range(300):
        try:
            store.write(WriteBatch([(height_key(number), filler_of(number))]))
        except StoreFull:
            refused += 1
    assert refused > 0
    (small_disk / "ballast").unlink()
    store.write(step(0))
    store.close()


def test_store_stays_readable_and_recovers_when_inodes_run_out(small_disk: Path) -> None:
    """Without free inodes, writes raise StoreFull and reads work. Once inodes are freed, writes succeed again."""
    (small_disk / "ballast").unlink()
    store = LevelStore(small_disk / "data", reserve_bytes=1)
    store.write(step(0))
    others = [small_disk / str(number) for number in range(200)]
    with pytest.raises(OSError, match="No space left"):
        for path in others:
            path.touch()
    filler = WriteBatch([(KeySpace.META.value + b"filler", bytes(1 << 20))])
    with pytest.raises(StoreFull):
        for _ in range(50):
            store.write(filler)
    for _ in range(2):
        with pytest.raises(StoreFull):
            store.write(step(1))
        check_steps(store, 1)
    for path in others:
        path.unlink(missing_ok=True)
    store.write(step(1))
    check_steps(store, 2)
    store.close()


# --- threads and crashes


def test_reading_while_another_thread_writes(tmp_path: Path, small_segments: None) -> None:
    """A concurrent reader that sees a batch's row also sees that batch's bodies and the earlier rows."""
    store = LevelStore(tmp_path)
    faults: list[BaseException] = []
    has_read = threading.Event()

    def work() -> None:
        try:
            for number in range(150):
                store.write(step(number))
                assert has_read.wait(60)
        except BaseException as error:
            faults.append(error)

    writer = threading.Thread(target=work)
    writer.start()
    reads = 0
    while writer.is_alive():
        newest = store.get(HEAD)
        if newest is not None:
            number = int(newest)
            assert store.body(tx(2 * number + 1)) == body_of(2 * number + 1)
            assert len(list(store.scan(*HEIGHTS))) >= number
            reads += 1
            has_read.set()
    writer.join()
    assert faults == []
    assert reads > 0
    check_steps(store, 150)
    store.close()


def test_unfinished_scan_does_not_prevent_reopening(path: Path) -> None:
    store = LevelStore(path)
    scan = store.scan(*HEIGHTS)
    assert next(scan) == (height_key(0), b"block 0")
    store.close()
    del scan
    LevelStore(path).close()


WRITER = """
import sys
import ledger.storage.segments
from ledger.storage.leveldb import LevelStore
from tests.ledger.storage.test_leveldb import HEAD, step
ledger.storage.segments.SEGMENT_BYTES = 5_000
store = LevelStore(sys.argv[1])
number = int(store.get(HEAD) or b"-1") + 1
while True:
    store.write(step(number))
    print(number, flush=True)
    number += 1
"""


@pytest.mark.slow
def test_kill_9_loses_nothing_acknowledged_and_leaves_nothing_half(tmp_path: Path) -> None:
    rng = random.Random(20)
    root = Path(__file__).parents[3]
    acknowledged = -1
    for _ in range(20):
        command = [sys.executable, "-c", WRITER, str(tmp_path / "data")]
        with subprocess.Popen(command, cwd=root, stdout=subprocess.PIPE, text=True) as writer:
            assert writer.stdout is not None
            for _ in range(rng.randrange(1, 40)):
                acknowledged = int(writer.stdout.readline())
            writer.kill()
            # What was still in the pipe was acknowledged too.
            acknowledged = max([acknowledged, *(int(line) for line in writer.stdout if line.endswith("\n"))])
        store = LevelStore(tmp_path / "data")
        count = int(store.get(HEAD) or b"-1") + 1
        assert count in {acknowledged + 1, acknowledged + 2}
        check_steps(store, count)
        store.close()
