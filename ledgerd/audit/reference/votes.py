"""Second, independent implementation of the audit: producers, elections, schedules and certificates.

Source: docs/spec/protocol.md, "Slots", "The state of a block", "Votes, certificates, finality".
"""

from typing import Any, NamedTuple

from ledgerd.audit.reference.hashes import is_signature_valid, tagged_hash, vote_hash
from ledgerd.audit.reference.state import NODE, RETIRING, REVOKED, State, root_by_siblings
from ledgerd.audit.reference.structs import EPOCH_ENTRY, PENDING_SET, STRUCK_ENTRY, TURN, TURNS_ENTRY, VOTING_ENTRY
from ledgerd.audit.reference.wire import Refused

VotingSet = tuple[int, list[Any]]
"""A voting set, the producers whose votes make blocks final: its number, and these producers."""


class BlockPoint(NamedTuple):
    """A block by height and id."""

    height: int
    block_id: bytes


# -- certificates --------------------------------------------------------------------------------------------------


def quorum_of(producers: list[Any]) -> int:
    """Return how many of these producers are a quorum: more than two thirds."""
    return 2 * len(producers) // 3 + 1


def required_voting_sets(voting: Any) -> list[VotingSet]:
    """Return the voting sets whose votes a block needs to become final.

    voting: the entry ``["voting"]`` of the state after that block. While a change is pending, both sets must vote.
    """
    sets: list[VotingSet] = [(voting.set_id, voting.producers)]
    return [*sets, (voting.set_id + 1, voting.pending.producers)] if voting.pending else sets


def check_certificate(certificate: Any, sets: list[VotingSet], chain_id: bytes) -> None:
    """Check that a certificate has the votes of a quorum of each voting set in ``sets``. Raises Refused."""
    if certificate.t_height <= certificate.s_height:
        raise Refused("t_height", "the vote's target block must be higher than its source block")
    if [part.set_id for part in certificate.parts] != [set_id for set_id, _ in sets]:
        raise Refused("parts", "signed by the wrong voting sets")
    digest = vote_hash(chain_id, certificate)
    for part, (_, producers) in zip(certificate.parts, sets, strict=True):
        bits = int.from_bytes(part.signers, "little")
        if len(part.signers) != (len(producers) + 7) // 8 or bits >> len(producers):
            raise Refused("parts.signers", "the bitmap does not match the voting set")
        signers = [producer for rank, producer in enumerate(producers) if (bits >> rank) & 1]
        if len(signers) != quorum_of(producers) or len(part.signatures) != len(signers):
            raise Refused("parts.signers", "the number of signers and signatures must equal the quorum")
        for producer, signature in zip(signers, part.signatures, strict=True):
            if not is_signature_valid(producer.public_key, digest, signature):
                raise Refused("parts.signatures", f"invalid signature for {producer.member_id}")


def check_voting_proof(proof: Any, trusted: VotingSet, chain_id: bytes) -> VotingSet | None:
    """Check that the voting set ``trusted`` made a block final. Raises Refused.

    Returns the next voting set if a change is pending, else None.
    """
    header = proof.header
    voting = proof.voting
    certificate = proof.certificate
    if header.chain_id != chain_id:
        raise Refused("header.chain_id", "the proof is for a different chain")
    if root_by_siblings(("voting",), voting, proof.siblings) != header.state_root:
        raise Refused("siblings", "the proof does not match the state root")
    if (voting.set_id, voting.producers) != trusted:
        raise Refused("voting", "the current voting set differs from the trusted one")
    link = certificate.s_height, certificate.s_id, certificate.t_height
    if link != (header.height, tagged_hash("header", header), header.height + 1):
        raise Refused("certificate", "the certificate does not finalise this block")
    try:
        check_certificate(certificate, required_voting_sets(voting), chain_id)
    except Refused as error:
        raise error.within("certificate") from None
    return required_voting_sets(voting)[-1] if voting.pending else None


# -- elections -----------------------------------------------------------------------------------------------------


class ElectionOutcome(NamedTuple):
    """The result of an election: the new producers, the next voting set, and members ejected for double signing."""

    seats: list[Any]
    voters: list[Any]
    struck: list[str]


def rank_candidates(state: State, idle: set[bytes], out: set[str]) -> list[Any]:
    """Return up to ``producer_count`` candidates, in descending order of the weight delegated to them.

    idle: key ids of producers that missed most of their slots. They come last, whatever their weight. out: members that
    are excluded.
    """
    weights = {
        key[1]: 0
        for key, candidate in state.scan("candidate")
        if key[1] not in out and state.is_active(candidate.key_id, key[1], NODE)
    }
    for key, weight in state.scan("delegation"):
        if key[2] in weights and state.get("member", key[1]):
            weights[key[2]] += weight
    order = sorted(weights, key=lambda name: (state.entries["candidate", name].key_id in idle, -weights[name], name))
    return [state.producer(name) for name in order[: state.parameters.producer_count]]


def put_first_seats(state: State, chain_id: bytes) -> None:
    """Add the first seats, schedule and voting set to the state of genesis."""
    seats = rank_candidates(state, set(), set())
    state.put(("epoch",), EPOCH_ENTRY(0, chain_id, seats))
    state.put(("turns",), TURNS_ENTRY([TURN(0, 0)] * len(seats)))
    state.put(("voting",), VOTING_ENTRY(0, seats, None))


def hold_election(state: State, turns: list[Any]) -> ElectionOutcome:
    """Return the result of the election at the end of an epoch.

    state: after the epoch's last block. turns: how many slots each seat sealed and missed in the epoch.
    """
    voting = state.entries["voting",]
    old_seats = state.entries["epoch",].seats
    struck = {key[1]: entry for key, entry in state.scan("struck")}
    waiting = [name for _, name in sorted((entry.height, name) for name, entry in struck.items() if not entry.is_out)]
    producers = old_seats + voting.producers + (voting.pending.producers if voting.pending else [])
    office = {producer.member_id for producer in producers}
    queue = [name for name in waiting if name in office][: (len(voting.producers) - 1) // 3]
    ejected = [name for name in waiting if name not in office or name in queue]
    excluded = {name for name, entry in struck.items() if entry.is_out or name in ejected}
    idle = {seat.key_id for seat, turn in zip(old_seats, turns, strict=True) if turn.missed > turn.sealed}
    proven = {seat.key_id for seat, turn in zip(old_seats, turns, strict=True) if turn.sealed}
    seats = rank_candidates(state, idle, excluded) or old_seats
    present = {producer.member_id: producer for producer in voting.producers}
    voters = []
    free = 0
    for seat in seats:
        if seat in voting.producers or seat.key_id in proven:
            voters.append(seat)
        elif seat.member_id in present:
            voters.append(present[seat.member_id])
        else:
            free += 1
    elected = {seat.member_id for seat in seats}
    leaving = [p for p in voting.producers if p.member_id not in elected and p.member_id not in excluded]
    return ElectionOutcome(seats, voters + leaving[:free], ejected)


# -- slots ---------------------------------------------------------------------------------------------------------


class Schedule(NamedTuple):
    """The order of the producers in an epoch."""

    epoch: int
    seed: bytes
    first_slot: int
    order: list[Any]

    def owner(self, slot: int) -> Any:
        """Return the producer of a slot of this epoch."""
        return self.order[(slot - self.first_slot) % len(self.order)]

    def add_missed(self, seats: list[Any], turns: list[Any], first: int, end: int) -> list[Any]:
        """Count the slots from ``first`` to ``end - 1`` as missed by their producers, and return the new counts.

        seats: the producers. turns: for each of them, the numbers of slots sealed and missed so far.
        """
        size = len(self.order)
        new_turns = []
        for seat, turn in zip(seats, turns, strict=True):
            first_own = self.first_slot + self.order.index(seat)
            # Of the slots own, own + size, own + 2 size, ... those below ``end`` less those below ``first``.
            count = max(0, -((first_own - end) // size)) - max(0, -((first_own - first) // size))
            new_turns.append(TURN(turn.sealed, turn.missed + count) if first < end else turn)
        return new_turns


def make_schedule(seats: list[Any], epoch: int, seed: bytes, epoch_slots: int) -> Schedule:
    """Return the schedule of an epoch: its seats in an order that follows from ``seed``."""
    order = list(seats)
    for i in range(len(order) - 1, 0, -1):
        j = int.from_bytes(tagged_hash("schedule", [seed, epoch, i])) % (i + 1)
        order[i], order[j] = order[j], order[i]
    return Schedule(epoch, seed, epoch * epoch_slots, order)


def schedule_for(
    state: State, schedule: Schedule, slot: int, parent_slot: int, final: BlockPoint, awaits_votes: bool
) -> tuple[Schedule, ElectionOutcome | None]:
    """Return the schedule for a new block in ``slot``: it says which producer may seal in which slot of the epoch.

    Also returns the result of the election if the new block begins an epoch, else None.

    state, schedule, parent_slot: state, schedule and slot of the new block's parent. final: the last final block,
    by the votes in the chain up to the parent. awaits_votes: a quorum has not voted for all transactions yet, so empty
    slots count as missed.
    """
    epoch_slots = state.parameters.epoch_slots
    epoch = slot // epoch_slots
    if epoch == schedule.epoch:
        return schedule, None
    turns = state.entries["turns",].turns
    if awaits_votes:
        end = schedule.first_slot + epoch_slots
        turns = schedule.add_missed(state.entries["epoch",].seats, turns, parent_slot + 1, end)
    election = hold_election(state, turns)
    return make_schedule(election.seats, epoch, final.block_id, epoch_slots), election


def begin_block(
    state: State,
    schedule: Schedule,
    election: ElectionOutcome | None,
    slot: int,
    parent: tuple[int, int],
    final: BlockPoint,
    awaits_votes: bool,
) -> None:
    """Make the changes to the state with which a new block begins, before its transactions are applied.

    schedule, election: the result of ``schedule_for``. slot: the new block's slot. parent: height and slot of its
    parent. final: the last final block, including the votes in the new block's header. awaits_votes: see
    ``schedule_for``.
    """
    parent_height, parent_slot = parent
    old_voting = state.entries["voting",]
    voting = old_voting
    # 1. Completion
    if old_voting.pending and final.height >= old_voting.pending.height:
        voting = VOTING_ENTRY(old_voting.set_id + 1, old_voting.pending.producers, None)
    turns = state.entries["turns",].turns
    seats = state.entries["epoch",].seats
    first = parent_slot + 1
    # 2. Election
    if election:
        seats = election.seats
        first = schedule.first_slot
        turns = [TURN(0, 0)] * len(seats)
        state.put(("epoch",), EPOCH_ENTRY(schedule.epoch, schedule.seed, seats))
        for name in election.struck:
            state.put(("struck", name), STRUCK_ENTRY(state.entries["struck", name].height, 1))
            state.put(("candidate", name), None)
            for key, _ in state.scan("delegation"):
                if key[2] == name:
                    state.put(key, None)
        new_keys = {voter.key_id for voter in election.voters}
        if not old_voting.pending and new_keys and new_keys != {producer.key_id for producer in old_voting.producers}:
            pending = PENDING_SET(parent_height + 1, election.voters)
            voting = VOTING_ENTRY(old_voting.set_id, old_voting.producers, pending)
    if voting != old_voting:
        state.put(("voting",), voting)
    # 3. Turns
    if awaits_votes:
        turns = schedule.add_missed(seats, turns, first, slot)
    owner = schedule.owner(slot)
    turns = [
        TURN(turn.sealed + 1, turn.missed) if seat == owner else turn for seat, turn in zip(seats, turns, strict=True)
    ]
    state.put(("turns",), TURNS_ENTRY(turns))
    # 4. Retirement
    if election or voting != old_voting:
        office = state.producer_key_ids()
        for key, entry in state.scan("key"):
            if entry.standing == RETIRING and key[1] not in office:
                state.put(key, entry._replace(standing=REVOKED))
