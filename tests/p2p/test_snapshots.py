"""A node that joins from a snapshot gets a correct and complete state, despite dishonest peers and crashes."""

from collections.abc import Callable

import msgspec
import pytest

from consensus import snapshot, snapshot_reader, snapshot_records
from consensus.rows import JOINING, read_final_id, read_final_point, read_header, read_joined_snapshot
from consensus.snapshot_reader import Section
from ledger.state.record_pages import PAGES_HEIGHT, PagedMinute, split_keys
from ledger.storage.store import KeySpace, MemoryStore, Store, WriteBatch, space_range
from ledgerd.node.simulator.disk import Crashed, SimStore, WriteOutcome
from p2p import limits
from p2p.messages import GetPart, GetSnapshot, Message, NoSnapshot, Row, Snapshot, SnapshotPart, SnapshotRefusal
from tests.ledgerd.audit.chains import Cluster, govern, make_raw
from tests.p2p.snapshot_kit import GENESIS, Lie, Net, catch_up, governed, governed_rows, store_of

ALFA, BRAVO = b"alfa" * 5, b"bravo" * 4


@pytest.fixture(autouse=True)
def _small_subtrees(monkeypatch: pytest.MonkeyPatch) -> None:
    """Have a root in the history for every eight blocks: a chain of a thousand takes long to make."""
    monkeypatch.setattr(snapshot_reader, "HISTORY_LEAVES", 8)
    monkeypatch.setattr(snapshot, "HISTORY_LEAVES", 8)


@pytest.fixture(autouse=True)
def _every_minute_is_busy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_records, "PAGED_KEYS_MIN", 1)


def expected_pages(store: Store) -> dict[bytes, bytes | None]:
    """Return the rows of pages that the rows of record keys in ``store`` give."""
    minutes: dict[int, set[bytes]] = {}
    for key, row in store.scan(*space_range(KeySpace.RECORD)):
        minutes.setdefault(int.from_bytes(key[1:5]), set()).update(split_keys(row))
    pages = dict(row for minute, keys in minutes.items() for row in PagedMinute.from_keys(minute, keys).rows())
    return pages | {PAGES_HEIGHT: read_final_point(store).height.to_bytes(8)}


def with_a_liar() -> Net:
    """Return a newcomer with two peers, of which the first one asked may lie."""
    return Net({BRAVO: store_of(governed_rows()), ALFA: store_of(governed_rows())})


def is_joined(net: Net) -> bool:
    """Tell whether the newcomer has the state, the final block and the records that its chain has."""
    rows = governed_rows()
    same = [
        dict(net.store.scan(*space_range(space))) == {key: value for key, value in rows.items() if key[:1] == space}
        for space in (KeySpace.STATE, KeySpace.RECORD)
    ]
    if not (net.is_finished and all(same) and read_final_point(net.store) == read_final_point(store_of(rows))):
        return False
    return dict(net.store.scan(*space_range(KeySpace.RECORD_PAGE))) == expected_pages(net.store)


def test_new_node_joins_from_a_peers_snapshot() -> None:
    net = Net({ALFA: store_of(governed_rows())})
    net.connect()
    assert net.run()
    assert is_joined(net)
    joined = read_joined_snapshot(net.store)
    assert joined is not None
    assert joined.height == net.joining.receiver.height


@pytest.mark.slow
@pytest.mark.parametrize("slots", [3, 23, 38])
def test_joined_node_continues_like_any_other(slots: int) -> None:
    cluster = governed(slots)
    net = Net({ALFA: cluster.peers[0].store})
    net.connect()
    assert net.run()
    old, new = cluster.peers[0], cluster.add(net.store)
    catch_up(new, old, now_ms=cluster.now_ms)
    govern(cluster, slots=60)
    assert new.engine.final.block_id == old.engine.final.block_id
    assert new.engine.final.height > slots
    assert dict(new.store.scan(*space_range(KeySpace.RECORD))) == dict(old.store.scan(*space_range(KeySpace.RECORD)))
    # What it has since then it can give to the next one.
    next_one = Net({BRAVO: net.store})
    next_one.connect()
    assert next_one.run()
    assert is_joined(next_one)


# -- liars -------------------------------------------------------------------------------------------------------------


def altered(data: bytes) -> bytes:
    middle = len(data) // 2
    return data[:middle] + bytes([data[middle] ^ 1]) + data[middle + 1 :]


def change_value(rows: list[Row]) -> list[Row]:
    return [*rows[:-1], Row(rows[-1].key, altered(rows[-1].value))]


def change_key(rows: list[Row]) -> list[Row]:
    return [*rows[:-1], Row(altered(rows[-1].key), rows[-1].value)]


def cut_short(rows: list[Row]) -> list[Row]:
    return rows[:-1]


def leave_out_the_first(rows: list[Row]) -> list[Row]:
    return rows[1:]


def add_one(rows: list[Row]) -> list[Row]:
    return [*rows, Row((int.from_bytes(rows[-1].key) + 1).to_bytes(len(rows[-1].key)), rows[-1].value)]


def say_one_twice(rows: list[Row]) -> list[Row]:
    return [*rows, rows[-1]]


@pytest.mark.parametrize("lie", [change_value, change_key, cut_short, leave_out_the_first, add_one, say_one_twice])
@pytest.mark.parametrize("section", list(Section))
def test_forged_snapshot_is_refused(section: Section, lie: Callable[[list[Row]], list[Row]]) -> None:
    def tell(question: Message, answer: Message) -> Message | None:
        if isinstance(question, GetPart) and question.section is section and isinstance(answer, SnapshotPart):
            return msgspec.structs.replace(answer, rows=lie(answer.rows))
        return answer

    net = with_a_liar()
    net.lies[BRAVO] = tell
    net.connect()
    assert net.run()
    assert is_joined(net)
    if section is Section.HEADERS and lie is leave_out_the_first:
        # More of them than it takes were asked for.
        assert net.banned == {}
    else:
        assert list(net.banned) == [BRAVO]


def with_other(field: str) -> Lie:
    """Return the lie of who gives another block's ``field``."""

    def tell(_question: Message, answer: Message) -> Message | None:
        if not isinstance(answer, Snapshot):
            return answer
        header = answer.sealed.header
        others = {
            "body": answer.body[:-1],
            "sealed": msgspec.structs.replace(answer.sealed, signature=bytes(63) + b"\x01"),
            "proof": msgspec.structs.replace(answer.proof, header=msgspec.structs.replace(header, slot=0)),
        }
        return msgspec.structs.replace(answer, **{field: others[field]})

    return tell


@pytest.mark.parametrize("field", ["body", "sealed", "proof"])
def test_forged_final_block_is_refused(field: str) -> None:
    net = with_a_liar()
    net.lies[BRAVO] = with_other(field)
    net.connect()
    assert net.run()
    assert is_joined(net)
    assert list(net.banned) == [BRAVO]


def test_an_older_snapshot_than_asked_for_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SNAPSHOT_BEHIND_BLOCKS", 5)
    net = with_a_liar()
    old = Net({BRAVO: store_of(governed_rows(30))})
    old.givers[BRAVO].receive(GetSnapshot(0), b"new", now_ms=0)
    work = old.givers[BRAVO].take_task(now_ms=0)
    assert work is not None
    stale = work.answer()
    net.lies[BRAVO] = lambda _question, answer: stale if isinstance(answer, Snapshot) else answer
    net.connect()
    assert net.run()
    assert is_joined(net)
    assert "the snapshot is older than requested" in net.banned[BRAVO]


def test_a_state_without_end_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot, "STATE_BYTES_MAX", 50_000)
    numbers = iter(range(10**6))

    def tell(question: Message, answer: Message) -> Message | None:
        if isinstance(question, GetPart) and question.section is Section.STATE:
            return SnapshotPart([Row(b"\xff" + next(numbers).to_bytes(8), bytes(4_000))], 0, 0)
        return answer

    net = with_a_liar()
    net.lies[BRAVO] = tell
    net.connect()
    assert net.run()
    assert is_joined(net)
    assert "too large" in net.banned[BRAVO]


def test_peer_that_sends_endless_parts_is_abandoned(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SNAPSHOT_AGE_MS", 1_000)
    numbers = iter(range(10**6))

    def tell(question: Message, answer: Message) -> Message | None:
        if isinstance(question, GetPart) and question.section is Section.STATE:
            return SnapshotPart([Row(b"\xff" + next(numbers).to_bytes(8), b"")], 0, 0)
        return answer

    net = with_a_liar()
    net.lies[BRAVO] = tell
    net.connect()
    assert net.run()
    assert is_joined(net)
    assert net.now_ms < 2_000
    assert len(net.sent[BRAVO]) > 50


@pytest.mark.parametrize("section", [None, Section.STATE, Section.RECORDS])
def test_silent_peer_is_replaced_without_a_ban(section: Section | None) -> None:
    net = with_a_liar()
    net.lies[BRAVO] = lambda question, answer: (
        None if section is None or (isinstance(question, GetPart) and question.section is section) else answer
    )
    net.connect()
    assert net.run()
    assert is_joined(net)
    assert net.banned == {}


def test_invalid_snapshots_from_all_peers_are_reported() -> None:
    net = Net({ALFA: store_of(governed_rows())})
    net.lies[ALFA] = with_other("body")
    net.connect()
    assert not net.run(200)
    assert "a peer sent an invalid snapshot: snapshot: the block does not match the finality proof" in (
        net.joining.problem
    )
    # It is banned, and not connected any more.
    net.joining.peer_down(ALFA, now_ms=net.now_ms)
    assert "invalid snapshot" in net.joining.problem
    assert read_final_point(net.store) is None


def test_peer_without_a_snapshot_gives_the_reason() -> None:
    cluster_of_version_1 = store_of(governed_rows())
    net = Net({ALFA: cluster_of_version_1})
    net.lies[ALFA] = lambda _question, _answer: NoSnapshot(
        SnapshotRefusal.NEVER, "snapshots require protocol version 2"
    )
    net.connect()
    assert not net.run(200)
    assert net.joining.problem == "snapshots require protocol version 2"
    assert len(net.sent[ALFA]) == 1


# -- crashes -----------------------------------------------------------------------------------------------------------


class StruckStore(SimStore):
    """A store that is struck at one of its writes."""

    def __init__(self, at: int, fate: WriteOutcome) -> None:
        super().__init__()
        self.left, self.fate = at, fate

    def write(self, batch: WriteBatch) -> None:
        self.left -= 1
        if self.left == 0:
            self.crash_outcome = self.fate
        super().write(batch)


def states_of(store: Store) -> tuple[bool, bool]:
    return store.get(JOINING) is not None, read_final_point(store) is not None


@pytest.mark.parametrize("fate", list(WriteOutcome))
def test_join_recovers_from_a_crash_at_any_write(monkeypatch: pytest.MonkeyPatch, fate: WriteOutcome) -> None:
    monkeypatch.setattr(limits, "SNAPSHOT_PART_BYTES", 2_000)
    crashes = 0
    for at in range(1, 100):
        store = StruckStore(at, fate)
        net = Net({ALFA: store_of(governed_rows())}, store=store)
        net.connect()
        try:
            assert net.run()
            break
        except Crashed:
            crashes += 1
        store.recover()
        is_joining, is_whole = states_of(store)
        # Nothing yet, or it goes on joining, or it is a node.
        assert (is_joining, is_whole) in {(False, False), (True, False), (False, True)}
        if not is_whole:
            assert is_joining or not list(store.scan(b"\x10", b"\xff"))
            net = Net({ALFA: store_of(governed_rows())}, store=store)
            net.connect()
            assert net.run()
        else:
            net.is_finished = True
        assert is_joined(net)
        assert states_of(store) == (False, True)
    assert crashes > 5


def test_days_that_are_whole_are_not_fetched_again() -> None:
    store = MemoryStore()
    net = Net({ALFA: store_of(governed_rows())}, store=store)
    net.connect()
    while net.joining.receiver is None or not net.joining.is_complete:
        net.step()
    again = Net({ALFA: store_of(governed_rows())}, store=store)
    again.connect()
    assert again.run()
    assert is_joined(again)
    (question,) = [q for q in again.sent[ALFA] if isinstance(q, GetPart) and q.section is Section.RECORDS]
    assert question.start == b"\xff" * 4
    assert GENESIS.version == 2


def test_another_peer_takes_over_when_one_leaves(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SNAPSHOT_PART_BYTES", 2_000)
    net = with_a_liar()
    net.connect()
    while not any(isinstance(q, GetPart) and q.section is Section.RECORDS for q in net.sent[BRAVO]):
        net.step()
    assert net.sent[ALFA] == []
    net.joining.peer_down(BRAVO, now_ms=net.now_ms)
    assert net.run()
    assert is_joined(net)
    assert net.banned == {}


@pytest.mark.parametrize("section", [Section.HISTORY, Section.BEGINNING, Section.BLOCKS])
def test_partially_downloaded_history_is_not_stored(section: Section) -> None:
    """History is stored only when complete, so a peer that sends forged rows and disconnects leaves none behind."""

    def tell(question: Message, answer: Message) -> Message | None:
        if isinstance(question, GetPart) and question.section is section and isinstance(answer, SnapshotPart):
            return SnapshotPart([Row(answer.rows[0].key, bytes(32))], 0, 0)
        return answer

    net = with_a_liar()
    net.lies[BRAVO] = tell
    net.connect()
    while not any(isinstance(q, GetPart) and q.section is section and q.start[8:] for q in net.sent[BRAVO]):
        net.step()
    assert [key for key, _ in net.store.scan(b"\x10", b"\xff")] == [JOINING]
    net.joining.peer_down(BRAVO, now_ms=net.now_ms)
    assert net.run()
    assert is_joined(net)


def test_expired_snapshot_download_is_restarted() -> None:
    net = Net({ALFA: store_of(governed_rows())})
    gone = iter([NoSnapshot(SnapshotRefusal.GONE, "this snapshot has expired")])
    net.lies[ALFA] = lambda question, answer: (
        next(gone, answer) if isinstance(question, GetPart) and question.section is Section.HISTORY else answer
    )
    net.connect()
    assert net.run()
    assert is_joined(net)
    assert len([question for question in net.sent[ALFA] if isinstance(question, GetSnapshot)]) == 2


def test_snapshot_omits_expired_records_without_affecting_consensus() -> None:
    window = msgspec.structs.replace(GENESIS.parameters, record_window_ms=60_000)
    cluster = Cluster(msgspec.structs.replace(GENESIS, parameters=window))

    def pass_slots(also: int) -> None:
        for call in range(20):
            cluster.submit(make_raw(cluster.genesis, [call, call + also], now_ms=cluster.now_ms, spread_ms=1))
            cluster.step()

    pass_slots(also=20)
    cluster.slot += 40 * 86_400
    pass_slots(also=20)
    old = cluster.peers[0]
    net = Net({ALFA: old.store}, genesis=cluster.genesis)
    net.connect()
    assert net.run()
    theirs, ours = (dict(store.scan(*space_range(KeySpace.RECORD))) for store in (old.store, net.store))
    assert ours.items() < theirs.items()
    assert 0 < len(ours) <= len(theirs) // 2 + 1
    new = cluster.add(net.store)
    catch_up(new, old, now_ms=cluster.now_ms)
    # The same calls again: half of each transaction is void, for who has all blocks and who has not.
    pass_slots(also=40)
    since = range(net.joining.receiver.height + 1, new.engine.final.height + 1)
    headers = [read_header(net.store, read_final_id(net.store, height) or b"") for height in since]
    assert sum(sealed.header.totals.void for sealed in headers if sealed) > 5
    assert new.engine.final.block_id == old.engine.final.block_id
