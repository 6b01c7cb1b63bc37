"""Updates over a link that fails: nothing is sent twice, and the copy changes completely or not at all."""

import io
import random
import threading
from compression import zstd
from contextlib import closing, contextmanager

import msgspec
import pytest

from ledger.errors import PeerError
from ledgerd.carrier.billing.legs.call_database import CallDatabase, open_read_only
from ledgerd.carrier.upkeep.standby import follower, large_databases
from ledgerd.carrier.upkeep.standby.changes import (
    BLOCK_BYTES,
    Commit,
    CompressedBlock,
    Receiver,
    encode_frame,
    read_changes,
    take_inventory,
)
from ledgerd.carrier.upkeep.standby.file_changes import FileOpener
from ledgerd.carrier.upkeep.standby.link import PrimaryLink, StandbyRequest, read_primary_link, write_link
from ledgerd.carrier.upkeep.standby.snapshot import Update, oldest_database_ms, stream_snapshot
from ledgerd.doctor.standby_findings import examine_standby
from tests.kits.waiting import wait_until

DATABASE = "chains/a/settlement/calls.duckdb"


class Link:
    """The real standby and the real snapshots, with a connection that ends after ``cut_at`` bytes."""

    def __init__(self, folder):
        self.home, self.standby, self.copy = folder / "home", folder / "standby", folder / "standby/standby-copy"
        (self.home / DATABASE).parent.mkdir(parents=True)
        self.standby.mkdir()
        write_link(self.standby, PrimaryLink(endpoint="", pins=[], credential=b""))
        self.opener, self.large = FileOpener(self.home), large_databases.LargeDatabases(self.home)
        self.copies, self.cut_at, self.sent = [{}], None, b""

    def frames(self, link, receiver):
        update = Update(self.copies[link.sequence], receiver, not link.sequence)
        after = yield from stream_snapshot(self.opener, self.large, [], update)
        self.copies.append(after)
        database_ms = oldest_database_ms(after, 1 << 60)
        yield encode_frame(Commit(len(self.copies) - 1, 1, database_ms, unfinished=self.large.unfinished()))

    @contextmanager
    def ask_primary(self, link, _step, _inventory, receiver):
        self.sent = b"".join(self.frames(link, receiver))[: self.cut_at]
        yield io.BytesIO(self.sent)

    def update(self, cut_at=None):
        self.cut_at = cut_at
        return follower.try_update(self.standby)

    def is_equal(self):
        return take_inventory(self.home) == take_inventory(self.copy)


@pytest.fixture
def link(tmp_path, monkeypatch):
    link = Link(tmp_path)
    monkeypatch.setattr(follower, "ask_primary", link.ask_primary)
    monkeypatch.setattr(follower, "PART_BYTES_MAX", follower.PART_BYTES_MIN)
    monkeypatch.setattr(large_databases, "LARGE_BYTES", BLOCK_BYTES)
    monkeypatch.setattr(large_databases, "REST_FACTOR", 0)
    with closing(link.opener), closing(link.large):
        assert link.update() == ""
        yield link


def received_bytes(link):
    return sum(path.stat().st_size for path in (link.standby / "standby-received").iterdir())


@pytest.mark.parametrize("seed", range(2))
def test_interrupted_update_continues_and_changes_nothing_until_it_is_complete(link, seed):
    draw, before = random.Random(seed), take_inventory(link.copy)
    (link.home / "grown").write_bytes(draw.randbytes(20 * BLOCK_BYTES))
    sizes = []
    while link.update(cut_at=draw.randrange(4 * BLOCK_BYTES, 6 * BLOCK_BYTES)):
        sizes.append(len(link.sent))
        assert (take_inventory(link.copy), len(sizes) < 8) == (before, True)
        (link.home / "other").write_bytes(draw.randbytes(100))
    assert link.is_equal()
    # Each interruption loses at most the block that was on its way.
    assert sum(sizes) + len(link.sent) < (21 + len(sizes)) * BLOCK_BYTES
    assert received_bytes(link) == 0


def test_blocks_that_a_crash_has_damaged_are_fetched_again(link):
    (link.home / "grown").write_bytes(random.Random(1).randbytes(6 * BLOCK_BYTES))
    assert link.update(cut_at=5 * BLOCK_BYTES)
    with (link.standby / "standby-received/blocks").open("r+b") as file:
        file.seek(100)
        file.write(bytes(100))
        file.truncate(3 * BLOCK_BYTES)
    assert (link.update(), link.is_equal()) == ("", True)


def test_blocks_are_compressed(link):
    (link.home / "sparse").write_bytes(b"".join(bytes([number]) * BLOCK_BYTES for number in range(4)))
    assert (link.update(), link.is_equal(), len(link.sent) > BLOCK_BYTES) == ("", True, False)


def test_block_that_decompresses_to_more_than_a_block_is_refused():
    frame = encode_frame(CompressedBlock(0, zstd.compress(bytes(BLOCK_BYTES + 1))))
    with pytest.raises(PeerError, match="invalid compressed block"):
        next(read_changes(io.BytesIO(frame)))


def test_a_stored_commit_may_have_only_its_first_fields():
    data = msgspec.msgpack.encode(["Commit", 1, 2])
    assert list(read_changes(io.BytesIO(len(data).to_bytes(4) + data))) == [Commit(1, 2)]


def test_a_request_must_say_what_its_standby_reads():
    request = {"step": "stop", "sequence": 1, "copied_ms": 2}
    with pytest.raises(msgspec.ValidationError, match="receiver"):
        msgspec.convert(request, StandbyRequest)
    of_release_1_9 = request | {"receiver": {"reads_compressed": True}}
    assert msgspec.convert(of_release_1_9, StandbyRequest).receiver == Receiver()


def test_large_database_delays_nothing_and_arrives_whole(link):
    draw, may_compare = random.Random(1), threading.Event()

    @contextmanager
    def slow_comparison(_folder):
        may_compare.wait()
        yield

    (link.home / DATABASE).write_bytes(old := draw.randbytes(100))
    (link.home / f"{DATABASE}.wal").write_bytes(b"log")
    assert link.update() == ""
    old_ms = read_primary_link(link.standby).database_ms
    link.large.defer_checkpoints = slow_comparison
    (link.home / DATABASE).write_bytes(new := draw.randbytes(14 * BLOCK_BYTES))
    (link.home / f"{DATABASE}.wal").unlink()
    sizes = []

    def has_arrived():
        (link.home / "books").write_bytes(books := draw.randbytes(10))
        if len(sizes) % 2:
            link.update(cut_at=2 * BLOCK_BYTES)
        assert (link.update(), (link.copy / "books").read_bytes()) == ("", books)
        sizes.append(len(link.sent))
        is_old = read_primary_link(link.standby).database_ms == old_ms
        files = [path.read_bytes() for path in sorted((link.copy / DATABASE).parent.iterdir())]
        assert files == ([old, b"log"] if is_old else [new])
        return not is_old

    try:
        assert not has_arrived()
    finally:
        may_compare.set()
    wait_until(lambda: sizes, has_arrived)
    assert max(sizes) < 5 * BLOCK_BYTES
    assert (link.update(), link.is_equal(), received_bytes(link)) == ("", True, 0)


def test_file_of_a_database_does_not_change_while_checkpoints_are_deferred(tmp_path):
    path = tmp_path / "calls.duckdb"
    with closing(CallDatabase(path, bytes(32), "alpha", 7)) as tables:
        tables.db.execute("CREATE TABLE book.later (value UBIGINT); SET checkpoint_threshold = '1KB'")
        with tables.deferring_checkpoints():
            before = path.read_bytes()
            tables.db.execute("INSERT INTO book.later SELECT hash(range) FROM range(5000)")
            tables.release_memory()
            assert path.read_bytes() == before
        assert tables.fetch_rows("SELECT current_setting('checkpoint_threshold')") == [("16.0 MiB",)]
    with open_read_only(path) as tables:
        assert tables.fetch_rows("SELECT count(*) FROM book.later") == [(5000,)]


@pytest.mark.parametrize(("age_hours", "level"), [(0, "ok"), (2, "warn"), (25, "bad")])
def test_doctor_shows_the_age_of_the_database(tmp_path, age_hours, level):
    now_ms = 1 << 40
    times = {"copied_ms": now_ms, "database_ms": now_ms - age_hours * 3_600_000}
    write_link(tmp_path, PrimaryLink(endpoint="", pins=[], credential=b"", sequence=1, **times))
    levels = {finding.about: finding.level.value for finding in examine_standby(tmp_path, now_ms)}
    assert levels == {"copy": "ok", "calls.duckdb": level}
