"""A node remembers each key's highest vote and latest header, including the votes in certificates."""

from consensus.signing_permissions import LatestSignaturesByKey
from consensus.votes import Link, VotingSet
from ledger.block import SealedHeader
from ledgerd.node.simulator.sim_chain import producer_key
from tests.consensus.bench_kit import Bench, make_certificate, make_vote, point, resign

CHAIN_ID = bytes(32)


def test_the_highest_vote_is_remembered_whole() -> None:
    latest = LatestSignaturesByKey()
    votes = [make_vote(CHAIN_ID, 0, Link(point(s), point(t))) for s, t in ((1, 3), (3, 5), (2, 4))]
    for vote in votes:
        link = Link(point(vote.s_height), point(vote.t_height))
        latest.add_vote(link, vote.key_id, vote.signature)
    assert latest.vote_of(producer_key(0).key_id) == votes[1]
    assert latest.vote_of(producer_key(1).key_id) is None


def test_a_certificate_is_made_of_votes() -> None:
    bench = Bench()
    sets = bench.observer.head.voting
    places = {p.key_id: i for i, p in enumerate(sets[0].producers)}
    link = Link(point(1), point(2))
    signers = [0, 2, 3]
    latest = LatestSignaturesByKey()
    latest.add_certificate(make_certificate(CHAIN_ID, VotingSet(0, sets[0].producers), link, signers), sets)
    found = {n: latest.vote_of(producer_key(n).key_id) for n in range(4)}
    expected = {n: make_vote(CHAIN_ID, n, link) for n in range(4) if places[producer_key(n).key_id] in signers}
    assert {n: vote for n, vote in found.items() if vote} == expected


def test_certificate_of_an_unknown_voting_set_is_ignored() -> None:
    sets = Bench().observer.head.voting
    latest = LatestSignaturesByKey()
    certificate = make_certificate(CHAIN_ID, VotingSet(7, sets[0].producers), Link(point(1), point(2)), [0, 1, 2])
    latest.add_certificate(certificate, sets)
    assert [latest.vote_of(p.key_id) for p in sets[0].producers] == [None] * 4


def test_the_header_of_the_latest_slot_without_its_certificate() -> None:
    bench = Bench()
    bench.submit([1])
    sealed = [block.sealed for slot in range(12) if (block := bench.run_slot(slot))]
    by_key = {s.header.producer_key_id: s for s in sealed}
    assert any(s.certificate for s in by_key.values())
    latest = LatestSignaturesByKey()
    for one in reversed(sealed):
        latest.add_header(one)
    assert {key_id: latest.header_of(key_id) for key_id in by_key} == {
        key_id: SealedHeader(s.header, s.signature, None) for key_id, s in by_key.items()
    }


def test_an_earlier_header_does_not_replace_the_latest() -> None:
    """A producer that has lost its record would be told too low a slot, and could seal one twice."""
    bench = Bench()
    bench.submit([1])
    block = bench.run_slot(0)
    latest = LatestSignaturesByKey()
    for slot in (8, 12, 4):
        latest.add_header(resign(block, slot=slot).sealed)
    assert latest.header_of(block.sealed.header.producer_key_id).header.slot == 12
