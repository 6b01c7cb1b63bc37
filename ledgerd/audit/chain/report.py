"""The result of an audit: how much of the chain is valid, and the first difference."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

from msgspec import to_builtins

from consensus.voting_set_proof import VotingProof
from ledger.block import EMPTY_TOTALS, Certificate, Totals
from ledger.errors import LedgerError, StoreError
from ledger.readable_json import to_readable
from ledger.state_entries import KeyEntry
from ledgerd.audit.unchecked import Unchecked, name_unchecked


@dataclass(frozen=True, slots=True)
class Difference:
    """The first error that an audit found in a chain.

    Attributes:
        height: height of the block; 0 is genesis.
        field: such as ``body[3].void_bitmap`` or a row of the data directory; empty for a damaged file.
        what: one sentence without a full stop.
        expected: the value that follows from earlier blocks; may be empty.
        actual: the value that was found; may be empty.
        where: the damaged file, else empty.
    """

    height: int
    field: str
    what: str
    expected: str = ""
    actual: str = ""
    where: str = ""

    @property
    def is_damage(self) -> bool:
        """Return whether data is damaged and cannot be read, rather than readable but wrong."""
        return bool(self.where)

    def to_json(self) -> dict[str, Any]:
        """Return the difference as JSON."""
        facts = {name: getattr(self, name) for name in self.__slots__}
        return facts | {"file": facts.pop("where")}

    def sentence(self) -> str:
        """Return the difference as one line of text."""
        text = f"damaged store at height {self.height}, {self.where}" if self.is_damage else f"height {self.height}"
        if self.field:
            text += f", field {self.field}"
        text += f": {self.what}"
        facts = [f"{name} {value}" for name, value in (("expected", self.expected), ("found", self.actual)) if value]
        return f"{text}: {', '.join(facts)}" if facts else text


def difference_of(error: LedgerError, height: int) -> Difference:
    """Convert an error in the block at ``height`` to a Difference."""
    if isinstance(error, StoreError):
        return Difference(height, "", error.what, error.expected, error.actual, where=error.where or "data directory")
    return Difference(height, error.where or "block", error.what, error.expected, error.actual)


@dataclass(frozen=True, slots=True)
class Progress:
    """The progress of an audit."""

    height: int
    final_height: int
    """Height of the last block to audit."""
    records: int


@dataclass(slots=True)
class AuditReport:
    """The result of an audit. Counts and totals include all valid blocks.

    Attributes:
        height, head_id: the last valid block; height 0 is genesis.
        head_time_ms: the time of that block; None for genesis.
        joined_height: height of the snapshot with which the node joined the chain, 0 if it has all blocks. Earlier
            blocks are not audited.
        resumed_height: the last block that an earlier run had checked; 0 unless the audit was resumed.
        struck: members that elections ejected for double signing.
        final_height: the highest block proven final.
        head_certificate: the votes that made the last block final; None without blocks, or if the audit ended before.
        final: the proof for light clients that the last block is final; None like ``head_certificate``.
        checked_rows: number of index rows that were compared with the blocks.
        lost_transactions: number of transactions on the disk that the node's database does not know.
        keys: the members' keys after the last block; empty unless all blocks are valid.
        first_difference: None if everything is valid.
    """

    source: str
    chain_id: bytes
    height: int = 0
    head_id: bytes = b""
    head_time_ms: int | None = None
    joined_height: int = 0
    resumed_height: int = 0
    blocks: int = 0
    transactions: int = 0
    records: int = 0
    void: int = 0
    totals: Totals = field(default_factory=lambda: EMPTY_TOTALS)
    elections: int = 0
    set_changes: int = 0
    struck: list[str] = field(default_factory=list)
    final_height: int = 0
    head_certificate: Certificate | None = None
    final: VotingProof | None = None
    checked_rows: int = 0
    lost_transactions: int = 0
    keys: Sequence[KeyEntry] = ()
    first_difference: Difference | None = None

    @property
    def ok(self) -> bool:
        """Return whether the audit found no difference."""
        return self.first_difference is None

    @property
    def new_blocks(self) -> int:
        """Return the number of valid blocks that this run has checked."""
        return max(0, self.height - max(self.resumed_height, self.joined_height))

    def not_checked(self) -> list[Unchecked]:
        """Return what a valid chain's verdict does not cover."""
        items = []
        if self.joined_height:
            items.append(Unchecked(f"Blocks up to {self.joined_height:,}, which the snapshot replaces"))
        if self.resumed_height:
            items.append(Unchecked(f"Blocks up to {self.resumed_height:,}, which an earlier run has checked"))
        return items + unlisted_transactions(self.lost_transactions)

    def to_json(self) -> dict[str, Any]:
        """Return the report as JSON. A later audit with ``--since`` checks that the chain still has these blocks."""
        names = [name for name in self.__slots__ if name not in {"final", "keys", "first_difference"}]
        difference = self.first_difference
        return {
            "ok": self.ok,
            **{name: to_readable(getattr(self, name)) for name in names},
            "new_blocks": self.new_blocks,
            "not_checked": to_builtins(self.not_checked()),
            "first_difference": None if difference is None else difference.to_json(),
        }

    def sentence(self) -> str:
        """Return the verdict as one line."""
        if self.first_difference is not None:
            return f"NOT OK: {self.first_difference.sentence()}"
        parts = [
            f"{self.blocks:,} blocks, {self.records:,} records ({self.void:,} void)",
            _count_with_noun(self.elections, "election", "elections"),
            _count_with_noun(self.set_changes, "voting set change", "voting set changes"),
            f"struck: {' '.join(self.struck)}" if self.struck else "",
            f"last block dated {format_time(self.head_time_ms)}" if self.head_time_ms is not None else "",
            f"final at height {self.height} id {self.head_id.hex()}",
        ]
        start = f"audited from the snapshot at block {self.joined_height}: " if self.joined_height else ""
        new = (
            f"; {_count_with_noun(self.new_blocks, 'new block', 'new blocks') or 'no new blocks'}"
            if self.resumed_height
            else ""
        )
        return f"OK: {start}" + ", ".join(filter(None, parts)) + new + name_unchecked(self.not_checked())


def unlisted_transactions(count: int) -> list[Unchecked]:
    """Return the item for transactions beyond the end of a database. A crash during a write leaves a few."""
    what = (
        f"The segments directory has {_count_with_noun(count, 'more transaction', 'more transactions')} than db lists, "
        "so a write was interrupted, or a file in db is missing or outdated"
    )
    return [Unchecked(what)] if count else []


def format_time(time_ms: int) -> str:
    """Return a time as in receipts, such as ``2026-11-21T18:30:00Z``."""
    return datetime.fromtimestamp(time_ms // 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


def _count_with_noun(count: int, singular: str, plural: str) -> str:
    """Return a count with its noun, such as ``3 blocks``; an empty text for 0."""
    return f"{count:,} {singular if count == 1 else plural}" if count else ""
