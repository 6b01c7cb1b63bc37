"""What the doctor makes of final blocks: proven from genesis, a lie, silence, two histories; over sources in memory."""

from typing import Any

import pytest

from ledger.genesis import Genesis
from ledgerd.audit.light.client import LightClient
from ledgerd.audit.light.follow import Follower
from ledgerd.doctor.answers import Answers, HistoryConflict, ProofResult
from ledgerd.doctor.chain_findings import findings_of_chain
from ledgerd.doctor.findings import Level
from ledgerd.doctor.gather import _compare_histories, _follow_with_proofs
from ledgerd.remote import ApiFault
from tests.ledgerd.audit.chains import Cluster, governed_chain, parted_chain
from tests.ledgerd.audit.light_kit import PeerSource


@pytest.fixture(scope="module")
def genesis(cluster: Cluster) -> Genesis:
    return cluster.genesis


@pytest.fixture(scope="module")
def cluster() -> Cluster:
    """A chain of 59 final blocks whose voting set has changed four times."""
    return governed_chain()


@pytest.fixture(scope="module")
def young() -> Cluster:
    """The same chain, as it was at height 24."""
    return governed_chain(slots=25)


@pytest.fixture(scope="module")
def forked() -> Cluster:
    return parted_chain()


def no_answer(_question: str, _answer: Any) -> Any:
    raise ApiFault("no response from the node: refused", status=0)


def follower(cluster: Cluster, genesis: Genesis, name: str = "http://a") -> tuple[Follower, PeerSource]:
    source = PeerSource(cluster.peers[0], genesis, name=name)
    return Follower(LightClient(genesis), source), source


def test_a_final_block_is_proven_over_every_change_of_the_voting_set(cluster: Cluster, genesis: Genesis) -> None:
    one, source = follower(cluster, genesis)
    assert _follow_with_proofs(one) == ProofResult(59)
    # Not a header beyond what the proofs need: an examination is to be quick, however long the chain.
    assert "headers" not in source.asked


def test_false_proof_is_distinguished_from_no_response(cluster: Cluster, genesis: Genesis) -> None:
    one, source = follower(cluster, genesis)
    source.forge = lambda question, answer: answer[:-1] if question == "history" else answer
    proof = _follow_with_proofs(one)
    assert (bool(proof.false_answer), proof.missing_answer) == (True, "")

    other, source = follower(cluster, genesis)
    source.forge = no_answer
    assert _follow_with_proofs(other) == ProofResult(0, missing_answer="no response from the node: refused")


def test_nodes_of_one_history_do_not_conflict(cluster: Cluster, genesis: Genesis) -> None:
    followers = [follower(cluster, genesis, name)[0] for name in ("http://a", "http://b")]
    for each in followers:
        _follow_with_proofs(each)
    assert _compare_histories(followers) == []
    assert _compare_histories([]) == []


def test_nodes_with_different_histories_conflict(cluster: Cluster, forked: Cluster, genesis: Genesis) -> None:
    pairs = ((cluster, "http://a"), (forked, "http://c"), (cluster, "http://b"))
    followers = [follower(chain, genesis, name)[0] for chain, name in pairs]
    for each in followers:
        assert not _follow_with_proofs(each).false_answer
    (conflict,) = _compare_histories(followers)
    assert conflict.urls == ("http://c", "http://a")
    assert "two different blocks are final at the same height" in conflict.what


def test_node_that_is_silent_during_comparison_is_reported(cluster: Cluster, young: Cluster, genesis: Genesis) -> None:
    """It may have proven its own final block before, and have signed another history as well."""
    (low, _), (high, source) = follower(young, genesis, "http://b"), follower(cluster, genesis)
    for each in (low, high):
        assert not _follow_with_proofs(each).false_answer
    source.forge = no_answer
    (unknown,) = _compare_histories([high, low])
    assert unknown == HistoryConflict(("http://b", "http://a"), "no response from the node: refused", is_proven=False)
    (finding,) = findings_of_chain(Answers((), conflicts=[unknown]))
    assert (finding.level, finding.about) == (Level.WARN, "http://b and http://a")
    assert finding.what == "could not confirm a common history: no response from the node: refused"
