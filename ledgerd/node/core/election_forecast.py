"""Predicts the next election, and whether the producers that are up would be a quorum of its voting set.

A change of the voting set needs a quorum of the new set, and cannot be cancelled. Without that quorum nothing becomes
final, not even a transaction that would undo the change.

One election is enough to look at. Later ones add only producers that have just sealed a block, and each of those raises
the quorum by at most one.

Source: docs/operate/members.md, "Changes that would halt the chain".
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from consensus.election import hold_election
from consensus.votes import quorum_of
from ledger.errors import UnusableTransaction
from ledger.state.governance import apply_non_record_payload, carry_out
from ledger.state.governance_payloads import Approval, CandidateChange, Delegations, KeyChanges
from ledger.state.state import State
from ledger.state_entries import Proposal, VotingEntry

SILENT_BLOCKS: Final = 3
"""A connected producer counts as down if its last vote is more than this many blocks behind the newest vote."""

MemberChange = KeyChanges | CandidateChange | Delegations | Proposal | Approval


@dataclass(frozen=True, slots=True)
class Forecast:
    """The result of an election if it were held now. Members are listed by rank.

    Attributes:
        down: the voters that are not up.
        is_change: whether the voters differ from the present ones.
    """

    seats: tuple[str, ...]
    voters: tuple[str, ...]
    down: tuple[str, ...]
    is_change: bool

    @property
    def quorum(self) -> int:
        """Return how many of the voters are needed."""
        return quorum_of(len(self.voters))

    @property
    def has_quorum(self) -> bool:
        """Return whether enough of the voters are up."""
        return len(self.voters) - len(self.down) >= self.quorum


def members_up(connected: Collection[str], last_votes: Mapping[str, int | None]) -> set[str]:
    """Return the connected members, except for producers that have stopped voting.

    last_votes: by member, the height of its last vote; None if this node has seen none yet.
    """
    heights = {member: height for member, height in last_votes.items() if height is not None}
    newest = max(heights.values(), default=0)
    return {member for member in connected if newest - heights.get(member, newest) <= SILENT_BLOCKS}


def forecast_election(state: State, up: Collection[str]) -> Forecast:
    """Return the result of an election on ``state``; up: the members whose nodes are up."""
    pending = state.voting.pending
    if pending is not None:
        # No other change begins before this one is complete.
        state = state.changed({("voting",): VotingEntry(state.voting.set_id + 1, pending.producers, None)})
    election = hold_election(state, state.turns.turns)
    producers = election.voting or state.voting.producers
    voters = tuple(producer.member_id for producer in producers)
    return Forecast(
        seats=tuple(seat.member_id for seat in election.seats),
        voters=voters,
        down=tuple(member for member in voters if member not in up),
        is_change=set(voters) != {producer.member_id for producer in state.voting.producers},
    )


def state_after(state: State, change: MemberChange, *, member_id: str, height: int, time_ms: int) -> State:
    """Return the state after a member's change, as if any proposal were adopted. Raises UnusableTransaction."""
    if isinstance(change, Approval):
        entry = state.proposals.get(change.proposal_id)
        if entry is None:
            raise UnusableTransaction("no such open proposal", "proposal_id", actual=change.proposal_id)
        change = entry.proposal
    if isinstance(change, Proposal):
        return carry_out(state, change, height)
    return apply_non_record_payload(state, change, member_id=member_id, tx_id=b"", height=height, time_ms=time_ms)


def state_with_seats(state: State, seats: int) -> State:
    """Return the state after a decision that sets the number of seats."""
    return state.changed({("parameters",): replace(state.parameters, producer_count=seats)})
