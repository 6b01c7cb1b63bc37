"""Elects the producers that seal the blocks of an epoch, and those that vote.

The results depend only on the blocks of a branch, so all nodes that follow it agree on them.

Source: docs/spec/consensus.md, "Elections".
"""

from collections.abc import Collection
from dataclasses import dataclass

from consensus.votes import faults_tolerated
from ledger.genesis import Genesis, Role, chain_id_of
from ledger.state.state import State, genesis_state
from ledger.state_entries import EpochEntry, Producer, ProducerSlotCounts, ProducerSlotCountsEntry, VotingEntry


@dataclass(frozen=True, slots=True)
class ElectionResult:
    """The result of an election: the new producers, the producers that should vote, and the ejected members.

    Attributes:
        seats: the producers by rank.
        voting: the producers that should vote, by rank.
        struck: the members ejected by this election, because of a proven fault.
    """

    seats: list[Producer]
    voting: list[Producer]
    struck: list[str]


def founding_state(genesis: Genesis) -> State:
    """Return the state before the first block: that of the genesis file, with the first producers elected."""
    state = genesis_state(genesis)
    seats = elect(state)
    return state.changed(
        {
            ("epoch",): EpochEntry(0, chain_id_of(genesis), seats),
            ("turns",): ProducerSlotCountsEntry([ProducerSlotCounts(0, 0)] * len(seats)),
            ("voting",): VotingEntry(0, seats, None),
        }
    )


def hold_election(state: State, turns: list[ProducerSlotCounts]) -> ElectionResult:
    """Elect the producers of the next epoch from the candidates and delegated weights in ``state``.

    turns: how each producer used its slots in the epoch that ended, in the order of the seats.
    """
    ejected = _find_ejected(state)
    excluded = {name for name, entry in state.struck.items() if entry.is_out} | set(ejected)
    record = {seat.key_id: turn for seat, turn in zip(state.epoch.seats, turns, strict=True)}
    idle = {key_id for key_id, turn in record.items() if turn.missed > turn.sealed}
    # Without candidates the present producers keep their seats, or the chain would end here.
    seats = elect(state, idle=idle, excluded=excluded) or state.epoch.seats
    active = {key_id for key_id, turn in record.items() if turn.sealed}
    return ElectionResult(seats, _elect_voters(state, seats, active, excluded), ejected)


def elect(state: State, *, idle: Collection[bytes] = (), excluded: Collection[str] = ()) -> list[Producer]:
    """Return the producers by rank: most delegated weight first, ties by member id; one seat for each member.

    idle: keys that missed more than half of their slots in the epoch that ended: they rank last.
    excluded: members that may not produce, because they were ejected.
    """
    weights = {
        name: 0
        for name, candidate in state.candidates.items()
        if name not in excluded and state.key_with_role(candidate.key_id, Role.NODE)
    }
    for (member_id, candidate_id), weight in state.delegations.items():
        if candidate_id in weights and member_id in state.members:
            weights[candidate_id] += weight

    def rank(name: str) -> tuple[bool, int, str]:
        return state.candidates[name].key_id in idle, -weights[name], name

    seats = []
    for name in sorted(weights, key=rank)[: state.parameters.producer_count]:
        key_id = state.candidates[name].key_id
        seats.append(Producer(name, key_id, state.keys[key_id].public_key))
    return seats


def _find_ejected(state: State) -> list[str]:
    """Return the members with a proven fault that this election ejects.

    Of the members that produce or vote, one election ejects at most ``faults_tolerated``. The next elections eject the
    rest.
    """
    pending = state.voting.pending
    office = [*state.epoch.seats, *state.voting.producers, *(pending.producers if pending else ())]
    in_office = {producer.member_id for producer in office}
    waiting = sorted((entry.height, name) for name, entry in state.struck.items() if not entry.is_out)
    first = [name for _, name in waiting if name in in_office][: faults_tolerated(len(state.voting.producers))]
    return [name for _, name in waiting if name not in in_office or name in first]


def _elect_voters(state: State, seats: list[Producer], active: set[bytes], excluded: set[str]) -> list[Producer]:
    """Return the producers that should vote, by rank: those with a seat whose nodes have shown that they run.

    A newly elected producer (in ``seats``) votes only after it has sealed a block (``active``), so that the election of
    a node that is down cannot stop finality. Until then, its member votes with its previous key. If the member has not
    voted before, a producer that has just lost its seat keeps its vote instead.
    """
    voting = {producer.member_id: producer for producer in state.voting.producers}
    elected = {seat.member_id for seat in seats}
    leaving = [p for p in state.voting.producers if p.member_id not in elected and p.member_id not in excluded]
    wanted = []
    absent = 0
    for seat in seats:
        if seat in state.voting.producers or seat.key_id in active:
            wanted.append(seat)
        elif seat.member_id in voting:
            wanted.append(voting[seat.member_id])
        else:
            absent += 1
    return wanted + leaving[:absent]
