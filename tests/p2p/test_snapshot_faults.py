"""A joining node rejects malformed snapshots, and finishes with another peer if one fails."""

from itertools import count

import pytest
from msgspec.structs import replace

from consensus import snapshot
from consensus.rows import (
    FINAL_CERTIFICATE,
    HISTORY_LEAVES,
    SET_CHANGE_PREFIX,
    history_root_key,
    read_final_point,
)
from consensus.snapshot_reader import Section, why_no_snapshot
from consensus.snapshot_records import read_complete_days
from consensus.voting_set_proof import VotingProof
from ledger import merkle
from ledger.codec import decode, encode
from ledger.state_entries import RetentionEntry
from ledger.storage.store import KeySpace, WriteBatch, height_key, space_range
from ledger.util.time_units import DAY_MS
from p2p import limits, snapshot_server
from p2p.messages import GetPart, GetSnapshot, Row, SnapshotPart
from tests.ledger.ledger_samples import STATE
from tests.ledgerd.audit.chains import FIVE, Cluster, govern, make_genesis, make_raw
from tests.p2p.snapshot_kit import GENESIS, Lie, Net, governed_rows, store_of

FIRST = b"bravo" * 4
"""The peer that is asked first."""
SECOND = b"alfa" * 5
ROW_BYTES_MAX = 20_000


def network(*peers: bytes) -> Net:
    return Net({peer: store_of(governed_rows()) for peer in peers})


def join(net: Net) -> None:
    """Join, and check that the new node has the chain's final block, state and records."""
    net.connect()
    assert net.run()
    source = store_of(governed_rows())
    assert read_final_point(source) == read_final_point(net.store)
    for space in (KeySpace.STATE, KeySpace.RECORD):
        assert dict(source.scan(*space_range(space))) == dict(net.store.scan(*space_range(space)))


def changing(section: Section, change) -> Lie:
    def answer(request, part):
        return change(part) if isinstance(request, GetPart) and request.section is section else part

    return answer


def without_rows(part):
    return SnapshotPart([], left=0, is_last=0)


def with_another_unfinished_row(part):
    return SnapshotPart([Row(part.rows[0].key + b"x", b"x")], left=1, is_last=0)


def with_oversized_row(part):
    return replace(part, rows=[Row(part.rows[0].key, bytes(ROW_BYTES_MAX + 1))])


def with_truncated_row(part):
    return replace(part, rows=[Row(part.rows[0].key, part.rows[0].value[:-1])])


@pytest.mark.parametrize(
    ("section", "change", "reason"),
    [
        (Section.STATE, without_rows, "the snapshot part is empty"),
        (Section.STATE, with_another_unfinished_row, "row is incomplete"),
        (Section.STATE, with_oversized_row, "a row is too large"),
        (Section.HEADERS, lambda part: replace(part, rows=[]), "headers are missing"),
        (Section.RECORDS, with_truncated_row, "a row of record keys is truncated"),
    ],
)
def test_peer_with_a_malformed_part_is_banned(monkeypatch, section, change, reason):
    """A peer that sends a malformed part is banned for that reason, and the node joins from another peer."""
    monkeypatch.setattr(snapshot, "VALUE_BYTES_MAX", ROW_BYTES_MAX)
    net = network(FIRST, SECOND)
    net.lies[FIRST] = changing(section, change)
    join(net)
    assert list(net.banned) == [FIRST]
    assert reason in net.banned[FIRST]


def of_another_chain(proof):
    return replace(proof, header=replace(proof.header, chain_id=bytes(32)))


def skipping_a_height(proof):
    return replace(proof, certificate=replace(proof.certificate, t_height=proof.header.height + 2))


def with_unsigned_target(proof):
    return replace(proof, certificate=replace(proof.certificate, t_id=bytes(32)))


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (of_another_chain, "different chain"),
        (skipping_a_height, "does not finalise this block"),
        (with_unsigned_target, "signature"),
    ],
)
def test_voting_set_change_without_a_proof_of_finality_is_rejected(change, reason):
    """The block of a change must be of this chain, and a quorum must have signed the link from it to its child."""

    def with_changed_proofs(part):
        return replace(part, rows=[Row(row.key, encode(change(decode(row.value, VotingProof)))) for row in part.rows])

    net = network(FIRST, SECOND)
    net.lies[FIRST] = changing(Section.SET_CHANGES, with_changed_proofs)
    join(net)
    assert reason in net.banned[FIRST]


def test_rows_larger_than_a_part_are_reassembled(monkeypatch):
    """A row that does not fit into one message is requested piece by piece, and stored whole."""
    monkeypatch.setattr(limits, "SNAPSHOT_PART_BYTES", 200)
    net = network(FIRST)
    join(net)
    assert any(request.offset for request in net.sent[FIRST] if isinstance(request, GetPart))


def test_banned_peer_is_not_asked_after_it_reconnects():
    """A new connection does not give a peer with an invalid snapshot another try."""
    net = network(FIRST)
    net.lies[FIRST] = changing(Section.STATE, without_rows)
    net.connect()
    assert not net.run(50)
    net.joining.peer_down(FIRST, now_ms=net.now_ms)
    net.sent[FIRST].clear()

    net.connect()
    assert not net.run(50)
    assert net.sent[FIRST] == []
    assert net.joining.is_refused


def test_peer_with_a_damaged_store_declines_and_is_not_banned():
    """A node that cannot read its final block declines the request, and the new node joins from another peer."""
    damaged = store_of(governed_rows() | {FINAL_CERTIFICATE: b"damaged"})
    net = Net({FIRST: damaged, SECOND: store_of(governed_rows())})
    join(net)
    assert {type(request) for request in net.sent[FIRST]} == {GetSnapshot}
    assert net.banned == {}


def test_proof_without_a_change_of_the_voting_set_is_rejected():
    """A valid proof of finality cannot be passed off as a further change of the voting set."""
    proofs = []

    def append_final_proof(request, answer):
        if isinstance(request, GetSnapshot):
            proofs.append(answer.proof)
        elif request.section is Section.SET_CHANGES:
            key = (len(answer.rows) + 1).to_bytes(8)
            return replace(answer, rows=[*answer.rows, Row(key, encode(proofs[-1]))])
        return answer

    net = network(FIRST, SECOND)
    net.lies[FIRST] = append_final_proof
    join(net)
    assert "does not show a voting set change" in net.banned[FIRST]


def test_no_snapshot_until_the_digests_cover_every_day_that_matters():
    """After the upgrade to protocol version 2, a snapshot could not prove the record keys of earlier days."""
    assert "in 3 days" in why_no_snapshot(STATE.changed({("horizon",): RetentionEntry(10, 13, 1)}))
    assert why_no_snapshot(STATE.changed({("horizon",): RetentionEntry(13, 13, 1)})) == ""


def test_voting_set_changes_after_the_snapshot_are_rejected():
    """Each change may have a valid proof, but they must end with the voting set of the snapshot's block."""
    later_changes = {key: value for key, value in governed_rows().items() if key.startswith(SET_CHANGE_PREFIX)}
    net = Net({FIRST: store_of(governed_rows(20) | later_changes)})
    net.connect()
    assert not net.run(50)
    assert "changes do not match its chain state" in net.banned[FIRST]


def test_snapshot_that_cannot_prove_its_record_keys_is_rejected(monkeypatch):
    """The receiver checks for itself that the chain's state has digests of the record keys."""
    monkeypatch.setattr(snapshot_server, "why_no_snapshot", lambda state: "")
    cluster = Cluster(replace(GENESIS, version=1))
    govern(cluster, slots=10)
    net = Net({FIRST: cluster.peers[0].store}, genesis=cluster.genesis)
    net.connect()
    assert not net.run(50)
    assert "require protocol version 2" in net.banned[FIRST]


def test_late_answer_with_an_old_snapshot_is_ignored(monkeypatch):
    """A peer is not banned for an outdated snapshot if that may be its late answer to an earlier request."""
    monkeypatch.setattr(limits, "SNAPSHOT_BEHIND_BLOCKS", 5)
    old_server = snapshot_server.SnapshotServer(store_of(governed_rows(20)).view)
    old_server.receive(GetSnapshot(0), b"new", now_ms=0)
    first_answers = [None, old_server.take_task(now_ms=0).answer()]
    net = network(FIRST)
    net.lies[FIRST] = lambda request, answer: first_answers.pop(0) if first_answers else answer
    net.connect()
    assert net.run(30_000)
    assert read_final_point(net.store) == read_final_point(net.stores[FIRST])
    assert net.banned == {}


def test_more_headers_are_requested_until_they_prove_the_voting_set(monkeypatch):
    """If the first headers do not show whose votes count, the next request reaches further back."""
    are_sufficient = snapshot.are_headers_sufficient
    monkeypatch.setattr(
        snapshot, "are_headers_sufficient", lambda headers: len(headers) > 20 and are_sufficient(headers)
    )
    net = network(FIRST)
    join(net)
    first, second = (request.start for request in net.sent[FIRST][1:] if request.section is Section.HEADERS)
    assert second < first


@pytest.mark.slow
def test_snapshot_of_a_long_chain_is_served_without_a_stored_root_and_passed_on():
    """A server computes a missing root of the block ids, and a node that has joined from it can serve the next."""
    cluster = Cluster(replace(make_genesis(members=FIVE[:1]), version=2))
    for _ in range(2 * HISTORY_LEAVES + 10):
        cluster.step()
        cluster.slot += cluster.genesis.parameters.heartbeat_slots
    source = cluster.peers[0].store
    second_group = source.scan(height_key(HISTORY_LEAVES), height_key(2 * HISTORY_LEAVES))
    second_root = merkle.root([merkle.leaf_hash(block_id) for _, block_id in second_group])
    source.write(WriteBatch([(history_root_key(1), second_root)]))
    for _ in range(2):
        net = Net({FIRST: source}, genesis=cluster.genesis)
        net.connect()
        assert net.run()
        assert read_final_point(net.store) == read_final_point(source)
        source = net.store


@pytest.mark.parametrize("part_bytes", [200, limits.SNAPSHOT_PART_BYTES])
@pytest.mark.parametrize("late_days", [(0,), (1,), (0, 2)])
def test_interrupted_join_continues_after_late_records(monkeypatch, late_days, part_bytes):
    """A node that resumes a snapshot also gets the records that were added meanwhile, and bans no honest peer."""
    monkeypatch.setattr(limits, "SNAPSHOT_PART_BYTES", part_bytes)
    cluster = Cluster(GENESIS)
    cluster.slot += 3 * DAY_MS // GENESIS.parameters.slot_ms
    source = cluster.peers[0].store
    call_numbers = count()

    def record_calls(days):
        for day in days:
            calls = [next(call_numbers)]
            cluster.submit(make_raw(GENESIS, calls, now_ms=cluster.now_ms, spread_ms=1, age_ms=(2 - day) * DAY_MS))
            for _ in range(3):
                cluster.step()

    record_calls([0, 1, 2] * 3)
    interrupted = Net({FIRST: source})
    interrupted.connect()
    for _ in range(500):
        interrupted.step()
    assert len(read_complete_days(interrupted.store)) == 3

    record_calls(late_days)
    net = Net({FIRST: source}, store=interrupted.store)
    net.connect()
    assert net.run(), net.banned
    record_keys = dict(net.store.scan(*space_range(KeySpace.RECORD)))
    assert record_keys == dict(source.scan(*space_range(KeySpace.RECORD)))
    assert len(record_keys) == 9 + len(late_days)
