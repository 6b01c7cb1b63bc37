"""Counts final blocks by member and day, for nodes and for audits alike."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import date
from functools import lru_cache
from itertools import zip_longest
from typing import Final, NamedTuple

import msgspec

from ledger.block import BodyItem, is_void
from ledger.codec import INT_MAX, decode
from ledger.errors import EncodingError, StoreDamaged
from ledger.transaction import Kind
from ledgerd.audit.chain.raw_blocks import RawBlock
from ledgerd.base.schemas.governance import MonthlyShare
from ledgerd.governance.levels.counting_loop import (
    TRAFFIC,
    Conditions,
    LevelCounts,
    Listed,
    RowKey,
    compile_loop,
    width_of,
)

EXAMPLES_MAX: Final = 3
"""Number of bad calls that are named for each member and month."""
LAST_DAY: Final = 2_932_896
"""The last day of the year 9999, after which Python has no date. Only an invalid block has a later call."""
_FIRST_ORDINAL: Final = date(1970, 1, 1).toordinal()


@lru_cache(maxsize=1_024)
def date_of(day: int) -> str:
    """Return a day since 1970 as YYYY-MM-DD."""
    return date.fromordinal(_FIRST_ORDINAL + max(0, min(day, LAST_DAY))).isoformat()


def day_of(day: date) -> int:
    """Return a date as a day since 1970."""
    return day.toordinal() - _FIRST_ORDINAL


def month_of(day: int) -> str:
    """Return the month of a day since 1970, as YYYY-MM."""
    return date_of(day)[:7]


def add_columns(rows: Iterable[Sequence[int]]) -> list[int]:
    """Return the sum of each column; nothing if there are no rows."""
    return [sum(column) for column in zip_longest(*rows, fillvalue=0)]


class Cell(NamedTuple):
    """The calls that a member set up on one day. Only ``TRAFFIC`` tells their MOS scales apart."""

    member_id: str
    day: int
    scale: int


@dataclass(slots=True)
class MonthTally:
    """The counts of the calls that were set up in one month.

    Attributes:
        examples: each member's first bad calls, as TX_ID/INDEX.
    """

    cells: dict[Cell, list[int]] = field(default_factory=dict)
    examples: dict[str, list[str]] = field(default_factory=dict)

    def by_member(self) -> dict[str, dict[Cell, list[int]]]:
        """Return the cells of each member that has records, in order."""
        members: dict[str, dict[Cell, list[int]]] = {}
        for cell, columns in sorted(self.cells.items()):
            members.setdefault(cell.member_id, {})[cell] = columns
        return members


@dataclass(slots=True)
class Tally:
    """The counts for one pair of conditions over consecutive blocks.

    Attributes:
        recent: the covered and the bad calls, by member and by the period in which they ended.
    """

    months: dict[str, MonthTally] = field(default_factory=dict)
    recent: dict[tuple[str, int], list[int]] = field(default_factory=dict)

    def add(self, other: Tally, *, is_earlier: bool = False) -> None:
        """Add the counts of the blocks that directly follow these, or precede them."""
        for month, added in other.months.items():
            own = self.months.setdefault(month, MonthTally())
            for cell, columns in added.cells.items():
                own.cells[cell] = add_columns([own.cells.get(cell, ()), columns])
            for member_id, examples in added.examples.items():
                kept = own.examples.get(member_id, [])
                own.examples[member_id] = (examples + kept if is_earlier else kept + examples)[:EXAMPLES_MAX]
        for key, columns in other.recent.items():
            self.recent[key] = add_columns([self.recent.get(key, ()), columns])

    def shares(self, month: str = "") -> list[MonthlyShare]:
        """Return the shares of a rule, ordered by member and month. month: empty for all."""
        shares = []
        for name, tally in self.months.items():
            for member_id, cells in tally.by_member().items() if month in {"", name} else ():
                counts = LevelCounts(*add_columns(cells.values()))
                share = MonthlyShare(
                    member_id=member_id,
                    month=name,
                    answered=counts.covered,
                    matched=counts.bad,
                    matched_unanswered=counts.bad_outside,
                    examples=tally.examples.get(member_id, []),
                    user_records=counts.user_records,
                    user_answered=counts.user_covered,
                    user_matched=counts.user_bad,
                )
                shares.append(share)
        return sorted(shares, key=lambda share: (share.member_id, share.month))


class _Envelope(msgspec.Struct, array_like=True, gc=False):
    version: int
    chain_id: msgspec.Raw
    kind: int
    member_id: str


class _Transaction(msgspec.Struct, array_like=True, gc=False):
    envelope: _Envelope
    signature: msgspec.Raw
    items: list[bytes]


_decode_transaction: Final = msgspec.msgpack.Decoder(_Transaction).decode


class BlockCounter:
    """Counts blocks in ascending order, without duplicates.

    Attributes:
        records: how many it has read.
    """

    def __init__(self, counted: Iterable[Conditions], *, recent_ms: int = INT_MAX) -> None:
        """recent_ms: calls that ended from then on are also counted by period."""
        self.records = 0
        self._counted = tuple(sorted(set(counted)))
        self._recent_ms = recent_ms
        self._count = compile_loop(self._counted, "bad", EXAMPLES_MAX)
        self._by_member: dict[str, tuple[dict[RowKey, list[int]], list[Listed]]] = {}

    def add(self, block: RawBlock) -> None:
        """Count a block. Raises LedgerError if it cannot be read."""
        try:
            for tx_id, member_id, indexes, items in _record_transactions(block):
                self.records += len(indexes)
                rows, listed = self._by_member.setdefault(member_id, ({}, []))
                self._count(indexes, [items[index] for index in indexes], tx_id, self._recent_ms, rows, listed)
        except (msgspec.DecodeError, TypeError, AttributeError, UnicodeDecodeError, RecursionError) as error:
            raise EncodingError(f"invalid record: {error}", where=f"height {block.height}") from None

    def tallies(self) -> dict[Conditions, Tally]:
        """Return the counts so far."""
        tallies = {conditions: Tally() for conditions in self._counted}
        for member_id, (rows, listed) in self._by_member.items():
            for (day, period, scale), row in rows.items():
                offset = 0
                for conditions, tally in tallies.items():
                    columns = row[offset : offset + width_of(conditions)]
                    offset += len(columns)
                    cells = tally.months.setdefault(month_of(day), MonthTally()).cells
                    cell = Cell(member_id, day, scale if conditions == TRAFFIC else 0)
                    cells[cell] = add_columns([cells.get(cell, ()), columns])
                    if period and conditions != TRAFFIC and (counts := LevelCounts(*columns)).covered:
                        before = tally.recent.get((member_id, period), ())
                        tally.recent[member_id, period] = add_columns([before, (counts.covered, counts.bad)])
            for position, day, tx_id, index in listed:
                examples = tallies[self._counted[position]].months[month_of(day)].examples.setdefault(member_id, [])
                if len(examples) < EXAMPLES_MAX:
                    examples.append(f"{tx_id.hex()}/{index}")
        return tallies


class CallSelection(NamedTuple):
    """The calls behind one count.

    Attributes:
        column: ``covered``, ``bad`` or ``unmeasured``.
        dates: a month or a day; empty for all.
    """

    conditions: Conditions
    column: str
    member_id: str
    dates: str


def list_calls(block: RawBlock, selection: CallSelection) -> tuple[list[tuple[bytes, int, bytes]], int]:
    """Return the transaction ID, index and encoding of a valid block's selected calls, and its number of records."""
    count = compile_loop((selection.conditions,), selection.column, INT_MAX)
    calls = []
    records = 0
    for tx_id, member_id, indexes, items in _record_transactions(block):
        records += len(indexes)
        if member_id == selection.member_id:
            listed: list[Listed] = []
            count(indexes, [items[index] for index in indexes], tx_id, INT_MAX, {}, listed)
            calls += [
                (tx_id, index, items[index]) for _, day, _, index in listed if date_of(day).startswith(selection.dates)
            ]
    return calls, records


def judge_calls(
    block: RawBlock, conditions: Conditions, member_id: str, days: range, is_wanted: Callable[[bytes], bool]
) -> Iterator[list[tuple[bytes, bool]]]:
    """Yield a member's covered calls of some days in a valid block: each encoded, and with whether it is bad.

    is_wanted: selects transactions by their ID. There is one list for each.
    """
    list_covered, list_bad = (compile_loop((conditions,), column, INT_MAX) for column in ("covered", "bad"))
    for tx_id, owner, indexes, items in _record_transactions(block):
        if owner == member_id and is_wanted(tx_id):
            counted = [items[index] for index in indexes]
            covered: list[Listed] = []
            bad: list[Listed] = []
            list_covered(indexes, counted, tx_id, INT_MAX, {}, covered)
            list_bad(indexes, counted, tx_id, INT_MAX, {}, bad)
            bad_indexes = {index for _, _, _, index in bad}
            yield [(items[index], index in bad_indexes) for _, day, _, index in covered if day in days]


def _record_transactions(block: RawBlock) -> Iterator[tuple[bytes, str, Sequence[int], list[bytes]]]:
    """Yield the ID and member of each transaction with records, the indexes of those that count, and all records."""
    for item, raw in zip(decode(block.body, list[BodyItem]), block.transactions, strict=False):
        if raw is None:
            raise StoreDamaged("the transaction is missing", where=f"height {block.height}", expected=item.tx_id)
        transaction = _decode_transaction(raw)
        if transaction.envelope.kind == Kind.RECORDS:
            indexes: Sequence[int] = range(len(transaction.items))
            if item.void_bitmap:
                indexes = [index for index in indexes if not is_void(item.void_bitmap, index)]
            yield item.tx_id, transaction.envelope.member_id, indexes, transaction.items
