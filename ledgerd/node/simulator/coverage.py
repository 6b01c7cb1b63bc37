"""Counts how often situations, such as a crash during a write, occur in simulations, to show that each is tested.

``tests/simulation`` requires that fixed seeds reach each of them.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field

_DEPTHS = ("1", "2 to 3", "4 and more")
_BANDS = ("1", "2 to 3", "4 to 7", "8 to 15", "16 and more")

SIZES: Mapping[str, str] = {
    "step": "node events: messages, timers, submissions and starts",
    "message": "messages sent",
    "message lost": "messages dropped by the network",
    "block sealed": "blocks sealed with transactions",
    "empty block sealed": "blocks sealed to carry votes, or as a heartbeat",
    "block final": "blocks finalised",
    "transaction submitted": "transactions submitted to nodes",
    "transaction accepted": "transactions stored by a quorum",
}
"""Counted actions, with their descriptions."""

STATES: Mapping[str, str] = {
    **{f"reorganisation of {band}": "blocks that an honest node abandoned for a better branch" for band in _DEPTHS},
    **{f"nothing final for {band} slots": "gap between final blocks on an honest node" for band in _BANDS[1:]},
    "partition with a quorum": "one side can make progress",
    "partition without a quorum": "neither side can make progress",
    "narrow link": "a node's bandwidth was limited, so that its messages queued",
    "connections lost silently": "they stayed open until their ends noticed",
    "crash: write lost": "none of the batch reached the disk",
    "crash: write torn": "part of the batch was written, and truncated on restart",
    "crash: write kept": "the batch was written, but the write was not confirmed",
    "crash: before a message": "data was written, but not all messages were sent",
    "crash: after a transaction is stored": "the transaction was stored, but not acknowledged",
    "restart with unfinal blocks": "non-final blocks were revalidated from disk",
    "restart with nothing unfinal": "only the final block had to be loaded",
    "clock drifts": "a clock's rate changed",
    "clock jumps": "a clock was set forward or back",
    "clock far ahead": "a clock jumped ahead by an hour to ten years",
    "clock far behind": "a clock jumped back by an hour to ten years",
    "start with a wrong clock": "a node started with its clock that far off",
    "double-vote proven": "proof of two votes at one height",
    "surrounding-vote proven": "proof of a vote that surrounds another",
    "double-block proven": "proof of two blocks in one slot",
    "lie refused": "a message that an honest node would never send",
    "transaction dropped: void": "all of the transaction's records were duplicates",
    "block archived and dropped": "on an honest node that keeps only recent blocks",
    "archived block asked for": "requested by a long-absent peer, and read from the archive",
    "archive in trouble": "the archive was unavailable, full, or corrupting data",
    "rot on a disk": "an undetected bit flip in a final transaction",
    "rot in an archive": "an archive file was corrupted or lost",
    "disk replaced": "a node lost all its data, and rejoins from a snapshot",
    "joined by a snapshot": "a node finished joining from a snapshot",
    "backfill complete": "a node fetched all blocks below its snapshot, and has the same rows as the others",
    "backfill killed": "a node crashed before its backfill was complete",
    "backfill across a set change": "the voting set had changed before the snapshot",
    "false history refused": "a peer sent a backfilling node altered headers, bodies or transactions",
    "crash: while a file is archived": "just before or after the file is moved into place",
}
"""Situations that faults cause, with their descriptions."""

_KINDS = ("delegate", "candidate", "key", "propose", "approve", "evidence", "grant")
CHANGES: Mapping[str, str] = {
    **{f"governs: {kind}": "submitted by a member, whether valid or not" for kind in _KINDS},
    **{f"in the chain: {kind}": "in a final block" for kind in _KINDS},
    "election": "epochs that began on the final chain",
    "election with other winners": "the seats went to different members",
    "set change scheduled": "a voting set change was scheduled",
    "set change completed": "a voting set change took effect",
    "certificate of one set": "in the header of a final block",
    "certificate of two sets": "in the header of a final block, during a set change",
    "voting set grows": "more voters than before",
    "voting set shrinks": "fewer voters than before",
    "key rotated in the voting set": "a member votes with a new key",
    "liar leaves the voting set": "withdrawn, ejected, removed or not elected",
    "liar joins the voting set": "elected, and proven alive",
    "decision submitted": "a rule change, with or without enough approvals",
    "in the chain: amend": "a decision that took effect",
    "allowance used up": "a transaction was still pending at the end, over its member's daily allowance",
    "decision over an allowance": "a rule change was still pending at the end, over the allowance",
    "program too old": "a node stopped because it does not support the new rules",
    "transaction dropped: refused": "signed before a rule change, and invalid after it",
    "records made anew": "resubmitted by the carrier whose records were rejected",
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
