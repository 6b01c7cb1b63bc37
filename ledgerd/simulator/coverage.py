"""Counts how often situations, such as a crash during a write, occur in simulations, to show that each is tested.

``tests/simulation`` requires that fixed seeds reach each of them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field

_DEPTHS = ("1", "2 to 3", "4 and more")
_BANDS = ("1", "2 to 3", "4 to 7", "8 to 15", "16 and more")

SIZES: Mapping[str, str] = {
    "step": "things that happened to nodes: messages, timers, submissions, starts",
    "message": "messages sent",
    "message lost": "messages that the network did not carry",
    "block sealed": "blocks sealed with transactions",
    "empty block sealed": "blocks sealed for votes owed, or as heartbeat",
    "block final": "heights made final",
    "transaction submitted": "transactions given to nodes",
    "transaction accepted": "transactions that a quorum had on disk",
}
"""Counted actions, with their descriptions."""

STATES: Mapping[str, str] = {
    **{f"reorganisation of {band}": "blocks that an honest node left for a better branch" for band in _DEPTHS},
    **{f"nothing final for {band} slots": "on an honest node, until something was" for band in _BANDS[1:]},
    "partition with a quorum": "one side can go on",
    "partition without a quorum": "no side can",
    "crash: write lost": "nothing of the batch was on disk",
    "crash: write torn": "part of it was, and was cut off at the restart",
    "crash: write kept": "all of it was, and the node never knew",
    "crash: before a message": "what was written was not said, or to nobody yet",
    "crash: after a transaction is stored": "nobody was told",
    "restart with unfinal blocks": "validated again from disk",
    "restart with nothing unfinal": "only the final point was needed",
    "clock drifts": "a clock began to run at another rate",
    "clock jumps": "a clock was set forward or back",
    "double-vote proven": "proof of two votes at one height",
    "surrounding-vote proven": "proof of a vote around another",
    "double-block proven": "proof of two blocks in one slot",
    "lie refused": "a message that no honest node sends",
    "transaction dropped: void": "all its records had counted in others",
    "block archived and dropped": "on an honest node that keeps what is young",
    "archived block asked for": "by a peer that was away for long, and read from the archive",
    "archive in trouble": "away, full, or altering what it is given",
    "rot on a disk": "a bit of a final transaction, unseen until it is read",
    "rot in an archive": "a bit of a file, or all of it",
    "disk replaced": "a node lost all it had, and joins by a snapshot",
    "joined by a snapshot": "it was given one, and is like any other",
    "crash: while a file is archived": "before it is in its place, or just behind that",
}
"""Situations that faults cause, with their descriptions."""

_KINDS = ("delegate", "candidate", "key", "propose", "approve", "evidence", "grant")
CHANGES: Mapping[str, str] = {
    **{f"governs: {kind}": "handed in by a member, whether it fits or not" for kind in _KINDS},
    **{f"in the chain: {kind}": "in a final block" for kind in _KINDS},
    "election": "epochs that began on the final chain",
    "election with other winners": "other members hold the seats",
    "set change scheduled": "the voting set is to become another one",
    "set change completed": "it has",
    "certificate of one set": "in the header of a final block",
    "certificate of two sets": "the same, while a change is under way",
    "voting set grows": "more voters than before",
    "voting set shrinks": "fewer",
    "key rotated in the voting set": "a member votes with another key",
    "liar leaves the voting set": "withdrawn, struck, removed or not elected",
    "liar joins the voting set": "elected, and proven alive",
    "decision submitted": "on other rules, by enough members or too few",
    "in the chain: amend": "a decision that took effect",
    "allowance used up": "a transaction was still pending at the end, over its member's daily allowance",
    "decision over an allowance": "the same, for a decision on other rules",
    "program too old": "a node stopped, since the chain went on by rules that it does not have",
    "transaction dropped: refused": "signed before the rules changed, and refused since",
    "records made anew": "by the carrier whose records were refused",
}
"""Situations of governance and elections, with their descriptions."""


@dataclass
class Coverage:
    """Counts of the situations that occurred in many schedules (simulated runs).

    Attributes:
        times: total occurrences.
        schedules: number of schedules with at least one.
        types: number of schedules by type.
    """

    times: Counter[str] = field(default_factory=Counter)
    schedules: Counter[str] = field(default_factory=Counter)
    types: Counter[str] = field(default_factory=Counter)

    def add(self, schedule_type: str, event_counts: Counter[str]) -> None:
        """Add the counts of one schedule."""
        self.times.update(event_counts)
        self.schedules.update(name for name, times in event_counts.items() if times)
        self.types[schedule_type] += 1

    def merge(self, other: Coverage) -> None:
        """Add the counts of ``other``."""
        self.times.update(other.times)
        self.schedules.update(other.schedules)
        self.types.update(other.types)

    @property
    def total(self) -> int:
        """Return the number of schedules."""
        return self.types.total()

    def figures(self) -> dict[str, dict[str, int]]:
        """Return all counts for the JSON output."""
        names = [*SIZES, *STATES, *CHANGES]
        return {
            "shapes": dict(sorted(self.types.items())),
            "times": {name: self.times[name] for name in names},
            "schedules": {name: self.schedules[name] for name in names},
        }
