"""What new rows take over from damaged ones, and when a node may leave the chain to the others to make them."""

import os
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensus.restart_guard import SigningStatus
from consensus.rows import SigningWaitRow, read_vote_guard, signing_wait_key, vote_guard_key
from consensus.signing_permissions import read_status
from consensus.votes import VoteGuard
from ledger.codec import encode
from ledger.errors import StoreDamaged, StoreError
from ledger.storage.damaged_index import open_damaged_rows, read_intact_bodies
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import KeySpace, MemoryStore, WriteBatch, space_range
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.node.service.index_rebuild_preparation import (
    NodeStopCondition,
    PreservedRows,
    VotingSetView,
    find_unfinal_bodies,
    is_index_damage,
    read_preserved_rows,
    write_pending_transactions,
    write_preserved_rows,
)
from tests.ledgerd.audit.chains import Cluster, make_genesis, make_raw

OWN, NEXT, PEER = b"own key of 20 bytes.", b"next key of 20 bytes", b"evidence against one"
GUARD = VoteGuard(17, 15, 40)
NAMED = KeySpace.META.value + b"named"
OLD = 3_000
"""Rows in tables of LevelDB; what is written later is in its log."""


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """A damaged store whose last write, with the guard, came after the tables that do not hold."""
    store = LevelStore(tmp_path / "data")
    first = [(vote_guard_key(OWN), encode(VoteGuard(1, 0, 1))), (NAMED, b"old")]
    store.write(WriteBatch([*first, *((KeySpace.STATE.value + n.to_bytes(4), bytes(200)) for n in range(OLD))]))
    store.close()
    # Opening turns the log into a table.
    store = LevelStore(tmp_path / "data")
    store.write(WriteBatch([(vote_guard_key(OWN), encode(GUARD))]))
    store.close()
    (table,) = (tmp_path / "data" / "db").glob("*.ldb")
    raw = bytearray(table.read_bytes())
    for offset in range(100, len(raw) * 3 // 4, 2_000):
        raw[offset] ^= 1
    table.write_bytes(raw)
    return tmp_path / "data"


def kept_of(path: Path) -> PreservedRows:
    with open_damaged_rows(path / "db") as rows:
        return read_preserved_rows(rows, [OWN, NEXT], [NAMED])


def test_the_last_promise_is_kept_and_a_key_without_one_has_lost_it(path: Path) -> None:
    with pytest.raises(StoreDamaged) as caught:
        LevelStore(path)
    assert is_index_damage(caught.value, path)
    kept = kept_of(path)
    assert kept.guards == {OWN: [(vote_guard_key(OWN), encode(GUARD))]}
    store = MemoryStore()
    write_preserved_rows(store, kept, [OWN, NEXT])
    assert read_vote_guard(store) == GUARD
    assert (read_status(store, OWN), read_status(store, NEXT)) == (
        SigningStatus.AWAITING_REPORTS,
        SigningStatus.RECORD_LOST,
    )


def test_unreadable_vote_guard_does_not_fall_back_to_an_older_one(path: Path) -> None:
    """Its newest version is in a table that does not hold; in an older one it is whole."""
    with open_damaged_rows(path / "db"):
        # The log becomes a table, too.
        pass
    newest = max((path / "db").glob("*.ldb"), key=lambda table: table.name)
    raw = bytearray(newest.read_bytes())
    raw[10] ^= 1
    newest.write_bytes(raw)
    assert kept_of(path).guards == {}


def test_signing_wait_of_a_key_is_preserved(tmp_path: Path) -> None:
    store = LevelStore(tmp_path)
    rows = [(vote_guard_key(OWN), encode(GUARD)), (signing_wait_key(OWN), encode(SigningWaitRow("old")))]
    store.write(WriteBatch([*rows, (NAMED, b"value")]))
    store.close()
    assert kept_of(tmp_path) == PreservedRows({OWN: rows}, [(NAMED, b"value")], 0, goal_height=1, archived_below=0)


def test_submitted_transactions_in_no_block_are_queued_again(tmp_path: Path) -> None:
    genesis = make_genesis()
    cluster = Cluster(genesis, [LevelStore(tmp_path / "data"), *(MemoryStore() for _ in genesis.members[1:])])
    peer = cluster.peers[0]
    final = make_raw(genesis, [1], now_ms=cluster.now_ms)
    cluster.submit(final)
    while peer.engine.pool.records:
        cluster.step()
    alone, void = make_raw(genesis, [2], now_ms=cluster.now_ms), make_raw(genesis, [1], now_ms=cluster.now_ms + 1)
    checked = {raw: peer.engine.check_transaction(raw) for raw in (final, alone, void)}
    candidates = [(tx.tx_id, raw) for raw, tx in checked.items()]

    def waiting() -> list[bytes | None]:
        return [peer.store.body(key[1:]) for key, _ in peer.store.scan(*space_range(KeySpace.PENDING))]

    write_pending_transactions(peer.store, peer.engine, candidates, checked[alone].envelope.expires_ms)
    assert waiting() == []
    write_pending_transactions(peer.store, peer.engine, candidates, cluster.now_ms)
    assert waiting() == [alone]
    peer.store.close()


def test_pending_transactions_are_found_without_reading_old_ones(tmp_path: Path, monkeypatch) -> None:
    """By their rows, or if the index is unreadable, in the files of the last day."""
    monkeypatch.setattr("ledger.storage.segments.SEGMENT_BYTES", 200)
    old, final, pending = (bytes([number]) * 32 for number in range(3))
    store = LevelStore(tmp_path)
    store.write(WriteBatch([], [(old, bytes(150))]))
    store.write(WriteBatch([(KeySpace.PENDING.value + pending, b"")], [(final, b"final"), (pending, b"pending")]))
    store._segments.append([(b"u" * 32, b"unacknowledged")])
    store.close()
    os.utime(tmp_path / "segments" / "00000000.seg", ((now_ms() - 2 * DAY_MS) / 1000,) * 2)

    def found(rows) -> list[bytes]:
        return [raw for _, raw in read_intact_bodies(tmp_path, find_unfinal_bodies(tmp_path, rows, now_ms()))]

    with open_damaged_rows(tmp_path / "db") as rows:
        assert found(rows) == [b"pending", b"unacknowledged"]
    assert found(None) == [b"final", b"pending", b"unacknowledged"]


def test_segment_damage_and_write_errors_are_not_index_damage(tmp_path: Path) -> None:
    assert not is_index_damage(
        StoreDamaged("a segment file is missing", where=str(tmp_path / "segments" / "1.seg")), tmp_path
    )
    assert not is_index_damage(StoreError("disk write failed", where=str(tmp_path / "db")), tmp_path)


# --- when a node may leave -------------------------------------------------------------------------------------------

HEARTBEAT = 10


def quorum_of(voters: int) -> int:
    return voters - (voters - 1) // 3


@given(voters=st.sampled_from([4, 7]), away_slots=st.integers(1, 200), first=st.integers(0, 500))
def test_of_nodes_that_are_all_damaged_a_quorum_always_stays(voters: int, away_slots: int, first: int) -> None:
    """A chain at rest, with a block every heartbeat: all of them get their turn."""
    names = [bytes([rank]) for rank in range(voters)]
    leaves = [NodeStopCondition(HEARTBEAT) for _ in names]
    back: dict[int, int] = {}
    votes = dict.fromkeys(names, 0)
    height = 0
    for slot in range(first, first + 3 * HEARTBEAT * voters * (2 + away_slots // HEARTBEAT)):
        away = {rank for rank, until in back.items() if slot < until}
        assert voters - len(away) >= quorum_of(voters)
        if slot % HEARTBEAT == 0:
            height += 1
            votes |= {name: height for rank, name in enumerate(names) if rank not in away}
        for rank in set(range(voters)) - back.keys():
            # Whoever makes new rows is connected as well, and its last vote is remembered.
            others = VotingSetView(slot, height, rank, voters, {n: v for n, v in votes.items() if n != names[rank]})
            if not leaves[rank].reason_to_wait(others, lambda keys: len(keys) >= quorum_of(voters)):
                back[rank] = slot + away_slots
    assert len(back) == voters


@pytest.mark.parametrize(
    ("others", "reason"),
    [
        (VotingSetView(0, 5, 0, 4, {b"a": 5, b"b": 5, b"c": 5}), "no new block has been finalised"),
        (VotingSetView(0, 6, 0, 4, {b"a": 6, b"b": 6, b"c": 5}), "only 2 voting"),
        (VotingSetView(0, 6, 0, 4, {b"a": 6, b"b": 7}), "only 2 voting"),
        (
            VotingSetView(HEARTBEAT, 6, 0, 4, {b"a": 6, b"b": 6, b"c": 6}),
            "this node's turn begins in 110 s",
        ),
        (VotingSetView(0, 6, 1, 4, {b"a": 6, b"b": 6, b"c": 6}), "this node's turn begins in 30 s"),
        (VotingSetView(0, 6, 0, 4, {b"a": 6, b"b": 6, b"c": 6}), ""),
        (VotingSetView(HEARTBEAT, 6, None, 4, {b"a": 6, b"b": 6, b"c": 6}), ""),
    ],
)
def test_stop_condition_gives_the_reason_to_wait(others: VotingSetView, reason: str) -> None:
    leave = NodeStopCondition(HEARTBEAT)
    assert (
        leave.reason_to_wait(others._replace(final_height=5), lambda _keys: True)
        == "no new block has been finalised yet"
    )
    found = leave.reason_to_wait(others, lambda keys: len(keys) >= 3)
    assert reason in found
    assert bool(reason) == bool(found)
