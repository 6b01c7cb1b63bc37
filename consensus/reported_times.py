"""Remembers the time that each voter has reported, to tell whether this node's clock is right.

A block for a future slot raises its producer's guard, which then forbids every earlier slot and is never lowered. So a
clock that is wrong for seconds could stop a producer for years, unless the time is confirmed before each block.

Source: docs/spec/consensus.md, "Sealing only at a confirmed time".
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from consensus.votes import VotingSet, faults_tolerated

CONFIRMED_MS = 30_000
"""A report confirms the times that are at most this far from it. Peers report every five seconds."""


class _Report(NamedTuple):
    """The slot by the clock of a peer, and by this node's clock when the report arrived."""

    peer_slot: int
    own_slot: int


class ReportedTimes:
    """The latest report of each peer. own_key_ids: the keys of this node."""

    def __init__(self, own_key_ids: Collection[bytes], slot_ms: int) -> None:
        self._own_key_ids = own_key_ids
        # A slot has no finer times, so the next one counts even if slots are longer than the limit.
        self._distance_max = max(CONFIRMED_MS // slot_ms, 1)
        self._reports: dict[str | bytes, _Report] = {}

    def add(self, peer: str | bytes, *, peer_slot: int, own_slot: int) -> None:
        """Record a report. peer: its member id or, if the member is not known, its key id."""
        self._reports[peer] = _Report(peer_slot, own_slot)

    def is_sole_voter(self, sets: Sequence[VotingSet]) -> bool:
        """Return whether no other node votes, so that none can confirm the time."""
        return all(voter.key_id in self._own_key_ids for voting_set in sets for voter in voting_set.producers)

    def confirms(self, slot: int, sets: Sequence[VotingSet]) -> bool:
        """Return whether f + 1 other voters of a set, and so an honest one, have reported a time near ``slot``."""
        return any(
            sum(self._is_near(report, slot) for report in self._reports_of(voting_set))
            > faults_tolerated(len(voting_set.producers))
            for voting_set in sets
        )

    def _is_near(self, report: _Report, slot: int) -> bool:
        # A report from before a jump of this clock confirms nothing after it. Its sender may have had the same wrong
        # time, and have been corrected or disconnected since.
        is_recent = abs(slot - report.own_slot) <= self._distance_max
        return is_recent and abs(slot - report.peer_slot) <= self._distance_max

    def _reports_of(self, voting_set: VotingSet) -> list[_Report]:
        others = (voter for voter in voting_set.producers if voter.key_id not in self._own_key_ids)
        reports = (self._reports.get(voter.member_id) or self._reports.get(voter.key_id) for voter in others)
        return [report for report in reports if report is not None]
