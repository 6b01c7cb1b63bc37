"""The position of a final block, derived from a few headers, equals that stored by a node with all blocks."""

from collections.abc import Callable

import msgspec
import pytest

from consensus.epochs import voting_sets
from consensus.position_from_headers import VotingSetStart, are_headers_sufficient, check_linked, derive_position
from consensus.recovery import genesis_node, make_final_point
from consensus.rows import read_final_id, read_header, read_voting_set_changes
from consensus.votes import VotingSet
from ledger.block import Block, SealedHeader, Vote
from ledger.errors import InvalidProof
from ledger.genesis import Genesis
from ledger.storage.store import Store
from tests.ledgerd.audit.chains import FIVE, Cluster, govern, make_genesis, make_raw


def headers_up_to(store: Store, block_id: bytes) -> list[SealedHeader]:
    """Return the headers up to a block, ascending, as many as it takes."""
    headers: list[SealedHeader] = []
    while not are_headers_sufficient(headers):
        sealed = read_header(store, headers[0].header.parent_id if headers else block_id)
        assert sealed is not None
        headers.insert(0, sealed)
    return headers


def header_at(store: Store, height: int) -> SealedHeader | None:
    """Return the final header at a height, None below 1."""
    return read_header(store, read_final_id(store, max(0, height)) or b"")


def changes_of(genesis: Genesis, store: Store) -> dict[int, VotingSetStart]:
    """Return the voting sets that a store proves."""
    changes = {0: VotingSetStart(0, voting_sets(genesis_node(genesis).chain.state)[0])}
    for proof in read_voting_set_changes(store):
        assert proof.voting.pending is not None
        set_id, pending = proof.voting.set_id + 1, proof.voting.pending
        changes[set_id] = VotingSetStart(pending.height, VotingSet(set_id, tuple(pending.producers)))
    return changes


def watch(cluster: Cluster, seen: dict[int, int]) -> None:
    """Hold the first producer's final block against what its headers say, with how many of them."""
    peer = cluster.peers[0]
    root = peer.engine.tree.root
    if root.block is None or root.height in seen:
        return
    headers = headers_up_to(peer.store, root.block_id)
    position, voting, below = derive_position(root.chain, headers, changes_of(cluster.genesis, peer.store))
    expected = make_final_point(
        peer.engine.tree.root.position, peer.engine.tree.root.voting, peer.engine.tree.below.values()
    )
    found = make_final_point(position, voting, below)
    if expected.last_records_height <= position.finality.justified.height:
        # Which of the blocks below it was the last one with records is of no consequence.
        expected = msgspec.structs.replace(expected, last_records_height=0)
    assert found == expected
    more = [sealed for height in (1, 2) if (sealed := header_at(peer.store, headers[0].header.height - height))]
    assert derive_position(root.chain, [*more[::-1], *headers], changes_of(cluster.genesis, peer.store))[0] == position
    assert position.awaits_votes is root.position.awaits_votes
    seen[root.height] = len(headers)


def all_arrive(_message: Block | Vote) -> bool:
    return True


@pytest.mark.parametrize("lost", [set(), {4, 5, 16, 17, 18, 19, 33, 34, 35, 48, 49}])
def test_position_derived_from_headers_matches_the_stored_position(
    monkeypatch: pytest.MonkeyPatch, lost: set[int]
) -> None:
    cluster = Cluster(make_genesis(members=FIVE, seats=4))
    seen: dict[int, int] = {}
    step = cluster.step

    def watched_step(*, deliver: Callable[[Block | Vote], bool] = all_arrive) -> None:
        slot = cluster.slot
        step(deliver=lambda message: deliver(message) and not (isinstance(message, Vote) and slot in lost))
        watch(cluster, seen)

    monkeypatch.setattr(cluster, "step", watched_step)
    govern(cluster)
    assert len(changes_of(cluster.genesis, cluster.peers[0].store)) == 5
    assert len(seen) > 30
    assert max(seen.values()) < 16
    assert sorted(seen.values())[1] == 2


def test_headers_that_do_not_link_are_refused() -> None:
    cluster = Cluster(make_genesis())
    for slot in range(8):
        cluster.submit(make_raw(cluster.genesis, [slot], now_ms=cluster.now_ms))
        cluster.step()
    peer = cluster.peers[0]
    height = peer.engine.final.height
    ids = [read_final_id(peer.store, height - 2 + index) or b"" for index in range(3)]
    first, second, final = (read_header(peer.store, block_id) for block_id in ids)
    assert first
    assert second
    assert final
    below = [first, second]
    check_linked(below, final)
    without = msgspec.structs.replace(final, certificate=None)
    others = [([first], final), (below[::-1], final), (below, without), (below, second)]
    for wrong, above in others:
        with pytest.raises(InvalidProof):
            check_linked(wrong, above)
