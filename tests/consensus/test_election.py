"""An election gives the seats to the candidates with the most delegated weight."""

from dataclasses import replace
from types import MappingProxyType

import msgspec
import pytest

from consensus.election import elect, founding_state, hold_election
from ledger.state.state import State, genesis_state
from ledger.state_entries import EjectionEntry, PendingSet, Producer, ProducerSlotCounts, VotingEntry
from ledgerd.node.simulator.sim_chain import make_genesis, member_name, producer_key


def state(delegations: dict[tuple[str, str], int], seats: int = 2) -> State:
    base = genesis_state(make_genesis(4))
    parameters = msgspec.structs.replace(base.parameters, producer_count=seats)
    return replace(base, delegations=MappingProxyType(delegations), parameters=parameters)


def seats(delegations: dict[tuple[str, str], int], count: int = 2) -> list[str]:
    return [p.member_id[-1] for p in elect(state(delegations, count))]


def names(*pairs: tuple[int, int, int]) -> dict[tuple[str, str], int]:
    return {(f"carrier-{a:02d}", f"carrier-{b:02d}"): weight for a, b, weight in pairs}


def test_candidates_are_ranked_by_weight() -> None:
    assert seats(names((0, 3, 5), (1, 3, 5), (2, 1, 9))) == ["3", "1"]


def test_ties_by_member_id() -> None:
    assert seats(names((0, 3, 5), (1, 2, 5))) == ["2", "3"]


def test_candidates_without_weight_fill_seats_left() -> None:
    assert seats(names((0, 3, 5)), 3) == ["3", "0", "1"]


def test_delegations_by_or_to_strangers_do_not_count() -> None:
    assert seats({("stranger", "carrier-03"): 99, ("carrier-00", "stranger"): 99, ("carrier-00", "carrier-02"): 1}) == [
        "2",
        "0",
    ]


def test_a_seat_has_the_candidates_node_key() -> None:
    first = elect(state(names((0, 3, 5))))[0]
    assert (first.key_id, first.public_key) == (producer_key(3).key_id, producer_key(3).public_key)


def with_four_of_eight_in_office() -> State:
    """Return a state in which members 0 to 3 produce and vote, and all eight are candidates."""
    genesis = make_genesis(8)
    parameters = msgspec.structs.replace(genesis.parameters, producer_count=4)
    return founding_state(msgspec.structs.replace(genesis, parameters=parameters))


@pytest.mark.parametrize("newcomers", [1, 2, 3])
def test_each_newcomer_that_has_not_sealed_leaves_one_former_producer_its_vote(newcomers: int) -> None:
    """Fewer voters would tolerate fewer faults, and more would need a larger quorum."""
    elected = [*range(4 - newcomers), *range(4, 4 + newcomers)]
    before = replace(with_four_of_eight_in_office(), delegations=MappingProxyType(names(*((n, n, 5) for n in elected))))
    result = hold_election(before, [ProducerSlotCounts(1, 0)] * 4)
    assert [[int(p.member_id[-1]) for p in chosen] for chosen in (result.seats, result.voting)] == [
        elected,
        [0, 1, 2, 3],
    ]


def test_an_election_ejects_no_more_of_a_pending_set_than_it_tolerates() -> None:
    before = with_four_of_eight_in_office()
    coming = [Producer(member_name(n), producer_key(n).key_id, producer_key(n).public_key) for n in range(4, 8)]
    changes = {("struck", member_name(n)): EjectionEntry(n, 0) for n in (4, 5)}
    pending = {("voting",): VotingEntry(0, before.voting.producers, PendingSet(1, coming))}
    assert hold_election(before.changed(changes | pending), [ProducerSlotCounts(1, 0)] * 4).struck == [member_name(4)]
