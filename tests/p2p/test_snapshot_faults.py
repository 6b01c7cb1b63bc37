"""A joining node rejects malformed snapshots, and finishes with another peer if one fails."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from consensus import snapshot
from consensus.rows import FINAL_CERTIFICATE, read_final_point
from consensus.snapshot_reader import Section, why_no_snapshot
from consensus.voting_set_proof import VotingProof
from ledger.codec import decode, encode
from ledger.state_entries import RetentionEntry
from ledger.storage.store import KeySpace, space_range
from p2p import limits
from p2p.messages import GetPart, GetSnapshot, Row, SnapshotPart
from tests.ledger.ledger_samples import STATE
from tests.p2p.snapshot_kit import Lie, Net, governed_rows, store_of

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
