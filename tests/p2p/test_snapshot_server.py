"""A snapshot server limits its peers and its rate, and closes snapshots that nobody reads."""

from collections.abc import Iterator

import pytest

from consensus import snapshot_reader
from consensus.rows import history_root_key
from consensus.snapshot_reader import Section, read_part
from ledger.block import block_id_of
from ledger.storage.store import KeySpace, MemoryStore, MemoryView
from p2p import limits
from p2p.messages import GetPart, GetSnapshot, Message, NoSnapshot, Snapshot, SnapshotPart, SnapshotRefusal
from p2p.snapshot_server import BEHIND, BUSY, GONE, STILL_FETCHING, SnapshotServer
from tests.ledgerd.audit.chains import Cluster, make_genesis, make_raw
from tests.p2p.snapshot_kit import governed_rows, store_of

PEERS = [bytes([number]) * 20 for number in range(limits.SNAPSHOT_PEERS_MAX + 1)]


class CountingStore(MemoryStore):
    """Counts its open views."""

    opened = closed = 0

    def view(self) -> MemoryView:
        self.opened += 1
        store = self

        class View(MemoryView):
            def close(self) -> None:
                store.closed += 1

        return View(self.scan(b"\x10", b"\xff"))


@pytest.fixture
def store() -> CountingStore:
    store = CountingStore()
    for key, value in governed_rows().items():
        if key[0] != 0x20:
            store._put(key, value)
    return store


@pytest.fixture
def giver(store: CountingStore) -> Iterator[SnapshotServer]:
    giver = SnapshotServer(store.view)
    yield giver
    giver.close()
    assert store.opened == store.closed


def ask(giver: SnapshotServer, question: GetSnapshot | GetPart, peer: bytes, now_ms: int) -> Message | None:
    """Return the answer to a question, None where it is not due yet."""
    refusal = giver.receive(question, peer, now_ms=now_ms)
    if refusal is not None:
        return refusal
    work = giver.take_task(now_ms=now_ms)
    if work is None:
        return None
    assert giver.take_task(now_ms=now_ms) is None
    answer = work.answer()
    giver.task_done(answer, now_ms=now_ms)
    return answer


def test_a_snapshot_is_shared_for_a_while(store: CountingStore, giver: SnapshotServer) -> None:
    assert isinstance(ask(giver, GetSnapshot(0), PEERS[0], 0), Snapshot)
    assert isinstance(ask(giver, GetSnapshot(0), PEERS[1], 1_000), Snapshot)
    assert store.opened == 1
    assert isinstance(ask(giver, GetSnapshot(0), PEERS[1], limits.SNAPSHOT_SHARED_MS), Snapshot)
    assert store.opened == 2


def test_number_of_peers_served_concurrently_is_limited(giver: SnapshotServer) -> None:
    *served, late = PEERS
    for peer in served:
        assert isinstance(ask(giver, GetSnapshot(0), peer, 0), Snapshot)
    assert ask(giver, GetSnapshot(0), late, 1) is BUSY
    assert isinstance(ask(giver, GetSnapshot(0), served[0], limits.SNAPSHOT_IDLE_MS - 1), Snapshot)
    # The others have asked for nothing since.
    assert isinstance(ask(giver, GetSnapshot(0), late, limits.SNAPSHOT_IDLE_MS), Snapshot)


def test_snapshot_parts_are_rate_limited(monkeypatch: pytest.MonkeyPatch, giver: SnapshotServer) -> None:
    monkeypatch.setattr(limits, "SNAPSHOT_BYTES_PER_S", 10_000)
    found = ask(giver, GetSnapshot(0), PEERS[0], 0)
    assert isinstance(found, Snapshot)
    question = GetPart(block_id_of(found.sealed.header), Section.STATE, b"", 0)
    part = ask(giver, question, PEERS[0], 0)
    assert isinstance(part, SnapshotPart)
    rest_ms = 1000 * sum(len(row.value) for row in part.rows) // 10_000
    assert rest_ms > 100
    assert ask(giver, question, PEERS[0], rest_ms - 1) is None
    assert giver.next_timer_ms() == rest_ms
    assert isinstance(ask(giver, question, PEERS[0], rest_ms), SnapshotPart)


def test_server_pauses_for_as_long_as_the_last_task_took(giver: SnapshotServer) -> None:
    """The server pauses for as long as its last task took, because a small request can make it read the whole state."""
    assert giver.receive(GetSnapshot(10**6), PEERS[0], now_ms=0) is None
    work = giver.take_task(now_ms=0)
    assert work is not None
    giver.task_done(work.answer(), now_ms=700)
    assert ask(giver, GetSnapshot(10**6), PEERS[0], 1_399) is None
    assert giver.next_timer_ms() == 1_400
    assert ask(giver, GetSnapshot(10**6), PEERS[0], 1_400) is BEHIND


def test_unread_snapshot_is_closed(store: CountingStore, giver: SnapshotServer) -> None:
    found = ask(giver, GetSnapshot(0), PEERS[0], 0)
    assert isinstance(found, Snapshot)
    assert giver.next_timer_ms() == limits.SNAPSHOT_IDLE_MS
    assert giver.take_task(now_ms=limits.SNAPSHOT_IDLE_MS) is None
    assert store.closed == 1
    assert giver.next_timer_ms() is None
    question = GetPart(block_id_of(found.sealed.header), Section.STATE, b"", 0)
    assert ask(giver, question, PEERS[0], limits.SNAPSHOT_IDLE_MS) is GONE


def test_snapshot_expires_at_its_maximum_age_even_while_read(store: CountingStore, giver: SnapshotServer) -> None:
    found = ask(giver, GetSnapshot(0), PEERS[0], 0)
    assert isinstance(found, Snapshot)
    question = GetPart(block_id_of(found.sealed.header), Section.BLOCKS, b"", 0)
    for now_ms in range(0, limits.SNAPSHOT_AGE_MS, limits.SNAPSHOT_IDLE_MS // 2):
        assert isinstance(ask(giver, question, PEERS[0], now_ms), SnapshotPart)
    assert ask(giver, question, PEERS[0], limits.SNAPSHOT_AGE_MS) is GONE


def test_a_large_snapshot_stays_open_longer(monkeypatch: pytest.MonkeyPatch, giver: SnapshotServer) -> None:
    monkeypatch.setattr(limits, "SNAPSHOT_RECORDS_PER_S", 1)
    monkeypatch.setattr(limits, "SNAPSHOT_AGE_MS", 0)
    monkeypatch.setattr(limits, "SNAPSHOT_IDLE_MS", 1)
    records = sum(len(row) // 16 for key, row in governed_rows().items() if key[:1] == KeySpace.RECORD)
    found = ask(giver, GetSnapshot(0), PEERS[0], 0)
    question = GetPart(block_id_of(found.sealed.header), Section.BLOCKS, b"", 0)
    assert isinstance(ask(giver, question, PEERS[0], 1000 * records - 1), SnapshotPart)
    assert ask(giver, question, PEERS[0], 1000 * records) is GONE


def test_snapshot_refusal_states_the_reason() -> None:
    old = Cluster(make_genesis())
    for slot in range(6):
        old.submit(make_raw(old.genesis, [slot], now_ms=old.now_ms))
        old.step()
    answer = ask(SnapshotServer(old.peers[0].store.view), GetSnapshot(0), PEERS[0], 0)
    assert isinstance(answer, NoSnapshot)
    assert answer.why is SnapshotRefusal.NEVER
    assert answer.reason.startswith("snapshots require protocol version 2")
    assert ask(SnapshotServer(store_of(governed_rows()).view), GetSnapshot(10**6), PEERS[0], 0) is BEHIND
    answer = ask(SnapshotServer(MemoryStore().view), GetSnapshot(0), PEERS[0], 0)
    assert answer == NoSnapshot(SnapshotRefusal.LATER, "the chain has no final block yet")


def test_snapshot_is_deferred_until_history_roots_are_computed(
    monkeypatch: pytest.MonkeyPatch, store: CountingStore, giver: SnapshotServer
) -> None:
    monkeypatch.setattr(snapshot_reader, "HISTORY_LEAVES", 8)
    monkeypatch.setattr(snapshot_reader, "COMPUTED_MAX", 2)
    assert ask(giver, GetSnapshot(0), PEERS[0], 0) is STILL_FETCHING
    for index in range(5):
        store._put(history_root_key(index), bytes(32))
    assert isinstance(ask(giver, GetSnapshot(0), PEERS[0], 0), Snapshot)


@pytest.mark.parametrize("room", [20, 500, 10**6])
@pytest.mark.parametrize("section", list(Section))
def test_parts_of_any_size_make_the_same_rows(store: CountingStore, section: Section, room: int) -> None:
    found = ask(SnapshotServer(store.view), GetSnapshot(0), PEERS[0], 0)
    assert isinstance(found, Snapshot)
    view = MemoryView(store.scan(b"\x10", b"\xff"))
    whole = read_part(view, found.sealed.header, section, b"", 0, 10**9)
    assert whole.is_last
    rows: dict[bytes, bytes] = {}
    start, offset = b"", 0
    for _ in range(10**5):
        part = read_part(view, found.sealed.header, section, start, offset, room)
        for key, value in part.rows:
            rows[key] = rows.get(key, b"") + value
        if part.is_last:
            break
        last = part.rows[-1][0]
        start, offset = (last, len(rows[last])) if part.left else (last + b"\x00", 0)
    assert list(rows.items()) == whole.rows


def test_reader_continues_when_its_snapshot_is_opened_again(monkeypatch, store, giver) -> None:
    """A second snapshot of the same block replaces the first, whose view is closed."""
    monkeypatch.setattr(limits, "SNAPSHOT_SHARED_MS", 1_000)
    first = ask(giver, GetSnapshot(0), PEERS[0], 0)
    assert ask(giver, GetSnapshot(0), PEERS[1], 1_000) == first
    assert (store.opened, store.closed) == (2, 1)
    part = ask(giver, GetPart(block_id_of(first.sealed.header), Section.STATE, b"", 0), PEERS[0], 2_000)
    assert part.rows
