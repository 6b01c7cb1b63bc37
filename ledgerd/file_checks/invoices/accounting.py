"""Decides which amounts of an invoice are counted, and shows that every other one repeats them.

The most detailed table of calls is counted. Any other amount is a repetition if it equals a sum of counted lines, and
is counted if it does not. The grand total has the last word: if it is reached only by counting a repetition, or only
without a further amount, that is done. What neither a sum nor the grand total accounts for is reported as a doubt.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import accumulate, combinations
from typing import Final, NamedTuple

from ledgerd.file_checks.invoices import line_kinds
from ledgerd.file_checks.invoices.blocks import Block
from ledgerd.file_checks.invoices.invoice_table import InvoiceLine
from ledgerd.file_checks.invoices.line_kinds import (
    BALANCE,
    CALLS,
    CHARGE_KINDS,
    INBOUND,
    MESSAGES,
    OTHER,
    RESTATED,
    TAX,
    TOTAL,
)
from ledgerd.file_checks.invoices.totals import is_equal, sums_of_kinds
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.rating.decks.destination_names import parse_destination_name

SUMMARY_LINES_MAX: Final = 20
"""In a table without calls that has at most this many lines, each line may be the sum of another table."""
REVISED_MAX: Final = 3
CANDIDATES_MAX: Final = 16
"""The grand total may revise up to REVISED_MAX entries, among this many of the largest."""
NEAR_SHARE: Final = 0.1
"""A table of calls whose sum is this close to that of the counted calls is probably a breakdown of them."""


@dataclass(slots=True, eq=False)
class Entry:
    """Charges that are either all counted or all repetitions: a table, or a line of a summary."""

    lines: Sequence[InvoiceLine]
    label: str
    """Names the entry in ``include_lines`` and ``exclude_lines``."""
    title: str = ""
    is_counted: bool = True
    is_proven: bool = True
    """Sums, the grand total or the user show that ``is_counted`` is right."""
    is_fixed: bool = False
    """The grand total cannot change ``is_counted``."""
    is_part: bool = False
    """The counted lines have room for it, as for a list of the most expensive calls."""
    is_optional: bool = False

    @property
    def amount(self) -> int:
        """Return the sum of the lines."""
        return _sum(self.lines)


class Accounts(NamedTuple):
    """What became of the amounts of an invoice."""

    lines: list[InvoiceLine]
    """In the order of the invoice, with repetitions marked as RESTATED."""
    unproven: list[Entry]
    missed_total: InvoiceLine | None
    """The grand total, if the counted lines do not reach it."""
    table_totals: Collection[InvoiceLine] = ()
    """The totals that equal the lines of their own table."""


def account_for(blocks: Sequence[Block], choices: Choices) -> Accounts:
    """Return the lines of all blocks, each either counted or marked as a repetition."""
    blocks = sorted(blocks, key=lambda block: block.position)
    ledger = _Ledger(blocks)
    for labels, is_counted in ((choices.exclude_lines, False), (choices.include_lines, True)):
        for entry in ledger.entries:
            if not entry.is_fixed and entry.label and entry.label in map(str.lower, labels):
                entry.is_counted = is_counted
                entry.is_proven = True
                entry.is_fixed = True
    grand_totals = _find_grand_totals(blocks)
    is_reached = bool(grand_totals) and _reach(grand_totals, ledger.entries)
    return Accounts(
        lines=list(_mark_lines(blocks, ledger)),
        unproven=[entry for entry in ledger.entries if not entry.is_proven],
        missed_total=grand_totals[0] if grand_totals and not is_reached else None,
        table_totals={line for block in blocks for line in _own_totals(block)},
    )


class _Ledger:
    """Enters the blocks, the most detailed first, and compares each with what is counted so far."""

    def __init__(self, blocks: Sequence[Block]) -> None:
        self.entries: list[Entry] = []
        self._counted: list[InvoiceLine] = []
        self._by_kind = Counter[str]()
        self._subtotals: set[int] = set()
        self._call_sums: set[int] = set()
        printed = [block for block in blocks if not block.is_optional and _charges(block.lines)]
        self._labels = {id(block): f"table {number}" for number, block in enumerate(printed, 1)}
        self._line_labels = {
            id(line): f"{self._labels[id(block)]} item {number}"
            for block in printed
            for number, line in enumerate(_charges(block.lines), 1)
        }
        tables: defaultdict[int, list[Block]] = defaultdict(list)
        line_taxes: list[Block] = []
        for block in blocks:
            if block.is_optional and _is_tax_restated(block, blocks):
                line_taxes.append(block)
            elif block.is_copy or block.is_optional:
                self._enter(self._entry([block], is_counted=False))
            elif _charges(block.lines):
                tables[block.table].append(block)
        self._enter_main(tables.pop(0))
        for block in line_taxes:
            self._enter(self._entry([block]))
            self._call_sums.add(self._by_kind[CALLS] + _sum(block.lines))
        for table in sorted(tables.values(), key=_detail, reverse=True):
            self._enter_table(table)

    def _entry(self, blocks: Sequence[Block], *, is_counted: bool = True) -> Entry:
        first = blocks[0]
        lines = [line for block in blocks for line in _charges(block.lines)]
        label = self._labels.get(id(first), "")
        return Entry(lines, label, first.title, is_counted=is_counted, is_optional=first.is_optional)

    def _enter(self, entry: Entry) -> None:
        self.entries.append(entry)
        if entry.is_counted:
            self._counted += entry.lines
            self._subtotals |= {entry.amount, _sum(_calls(entry.lines))}
            for line in entry.lines:
                self._by_kind[line.kind] += line.amount
            self._call_sums |= {self._by_kind[CALLS], _sum(_calls(entry.lines))} - {0}

    def is_known_sum(self, amount: int, lines: int = 1) -> bool:
        """Return whether an amount, which is the sum of some lines, equals a table or whole kinds of counted lines."""
        sums = (sums_of_kinds(self._by_kind) | self._subtotals) - {0}
        return any(is_equal(amount, total, lines + len(self._counted)) for total in sums)

    def _repeats(self, lines: Sequence[InvoiceLine]) -> bool:
        """Return whether lines add up to a known sum, or to one counted line of their kind."""
        if tax := _sum(line for line in lines if line.kind == TAX):
            rest = [line for line in lines if line.kind != TAX]
            taxes = {self._by_kind[TAX], *(line.amount for line in self._counted if line.kind == TAX)}
            return tax in taxes and (not rest or self._repeats(rest))
        return self.is_known_sum(_sum(lines), len(lines)) or self._repeats_line(lines)

    def _repeats_calls(self, lines: Sequence[InvoiceLine]) -> bool:
        """Return whether lines add up to counted calls, with or without inbound calls and messages."""
        usage = sums_of_kinds({kind: self._by_kind[kind] for kind in (CALLS, INBOUND, MESSAGES)}) - {0}
        return any(is_equal(_sum(lines), total, len(lines) + len(self._counted)) for total in self._call_sums | usage)

    def _repeats_line(self, lines: Sequence[InvoiceLine]) -> bool:
        amount = _sum(lines)
        is_for_calls = any(map(_may_be_calls, lines))
        return any(
            is_equal(amount, line.amount, len(lines))
            and (_may_be_calls(line) and self._has_room(lines) if is_for_calls else line.kind != CALLS)
            for line in self._counted
        )

    def _has_room(self, lines: Sequence[InvoiceLine]) -> bool:
        """Return whether the counted calls amount to at least these lines, in total and for each country."""
        counted = _by_country(filter(_may_be_calls, self._counted))
        needs = [(_sum(lines), counted.total())]
        needs += [(amount, counted[name] + counted[""]) for name, amount in _by_country(lines).items() if name]
        return all(amount <= room or is_equal(amount, room, len(lines)) for amount, room in needs)

    def _enter_main(self, blocks: Sequence[Block]) -> None:
        """Count the blocks of the main table, apart from summaries and other groupings of the same calls."""
        first, *others = sorted(
            blocks, key=lambda block: (_has_usage(block.lines), _names_countries(block.lines)), reverse=True
        )
        main = self._entry([first])
        main.is_fixed = True
        self._enter(main)
        for block in others:
            calls = _calls(block.lines)
            if _has_usage(calls) or _names_countries(calls):
                # A single destination may equal the others by chance.
                is_regrouped = len(calls) > 1 or not _names_countries(calls)
                is_regrouped &= is_equal(_sum(calls), self._by_kind[CALLS], len(calls) + len(self._counted))
                is_regrouped = is_regrouped and _has_same_usage(calls, _calls(self._counted))
                self._enter(self._entry([block], is_counted=not is_regrouped))
            else:
                self._enter_charges(block)
        self._subtotals |= {line.amount for block in blocks for line in block.lines if line.kind == TOTAL}

    def _enter_table(self, blocks: Sequence[Block]) -> None:
        whole = self._entry(blocks, is_counted=False)
        if len(blocks) > 1 and self.is_known_sum(whole.amount, len(whole.lines)):
            self._enter(whole)
            return
        for block in sorted(blocks, key=lambda block: _detail([block]), reverse=True):
            if _has_usage(block.lines):
                self._enter_calls(block)
            else:
                self._enter_charges(block)

    def _enter_calls(self, block: Block) -> None:
        """Enter a further table of calls: a breakdown, a selection, or calls that no other table has."""
        entry = self._entry([block])
        usage = entry.lines if self._repeats(entry.lines) else [line for line in entry.lines if _may_be_calls(line)]
        if self._repeats(usage):
            entry.is_counted = False
        else:
            counted = _calls(self._counted)
            is_separate = _names_countries(usage) and _names_countries(counted) and not is_itemised(usage)
            is_separate = is_separate and {line.name for line in usage}.isdisjoint(line.name for line in counted)
            is_near = abs(_sum(usage) - _sum(counted)) <= NEAR_SHARE * _sum(counted)
            entry.is_part = self._has_room(usage)
            entry.is_counted = is_separate or not (entry.is_part or is_near)
            entry.is_proven = is_separate
        rest = [] if usage is entry.lines else [line for line in entry.lines if not _may_be_calls(line)]
        entry.lines = usage
        self._enter(entry)
        self._enter_each(rest)

    def _enter_charges(self, block: Block) -> None:
        """Enter a table without durations: a summary, or charges such as rentals."""
        entry = self._entry([block])
        for_calls = [line for line in entry.lines if _is_named_as_calls(line)]
        if len(for_calls) < len(entry.lines) and self._repeats(entry.lines):
            entry.is_counted = False
            self._enter(entry)
        elif len(for_calls) > 1 and (self._repeats_calls(for_calls) or self._repeats_line(for_calls)):
            self._enter(Entry(for_calls, entry.label, entry.title, is_counted=False))
            self._enter_each([line for line in entry.lines if not _is_named_as_calls(line)])
        elif len(entry.lines) <= SUMMARY_LINES_MAX:
            self._enter_each(entry.lines)
        else:
            entry.is_proven = not for_calls
            self._enter(entry)

    def _enter_each(self, lines: Sequence[InvoiceLine]) -> None:
        """Enter lines one by one. They may repeat other tables, but not each other."""
        entries = []
        exact = {line.amount for line in lines} & (sums_of_kinds(self._by_kind) | self._subtotals)
        for line in lines:
            label = self._line_labels[id(line)]
            # A sum that one line states exactly does not account for another line that is merely close to it.
            is_taken = line.amount not in exact and any(
                is_equal(line.amount, amount, len(self._counted) + 1) for amount in exact
            )
            if line.amount in exact - {self._by_kind[TAX]} or not _is_named_as_calls(line):
                is_repeated = self._repeats([line])
            else:
                is_repeated = self._repeats_calls([line]) or self._repeats_line([line])
            if is_repeated and not is_taken:
                entries.append(Entry([line], label, line.label, is_counted=False))
            elif _is_named_as_calls(line):
                entries.append(Entry([line], label, line.label, is_counted=False, is_proven=not line.amount))
            else:
                entries.append(Entry([line], label, line.label))
        for entry in entries:
            self._enter(entry)
        self._subtotals.add(sum(entry.amount for entry in entries if entry.is_counted))


def _is_tax_restated(tax: Block, blocks: Sequence[Block]) -> bool:
    """Return whether a summary or a total has the main table with the tax in its column, which no line charges."""
    main = [line for block in blocks if block.table == 0 and block is not tax for line in _charges(block.lines)]
    if tax.table != 0 or any(line.kind == TAX for line in main):
        return False
    printed = [line for block in blocks if not block.is_optional for line in block.lines]
    has_tax_line = any(line.kind == TAX for line in printed)
    gross = _sum(main) + _sum(tax.lines)
    candidates = _charges(printed) if has_tax_line else printed
    return any(is_equal(line.amount, gross, len(main)) for line in candidates)


# -- the grand total ---------------------------------------------------------------------------------------------------


def _find_grand_totals(blocks: Sequence[Block]) -> list[InvoiceLine]:
    """Return the totals named as final; else the largest one, unless it is only the sum of its own table."""
    named = list[InvoiceLine]()
    others = list[InvoiceLine]()
    for block in blocks:
        charges = _charges(block.lines)
        is_summary = not _has_usage(charges) and len(charges) > 1 and any(map(names_calls, charges))
        is_whole = is_summary or any(line.kind == TAX for line in charges)
        own = {id(line) for line in _own_totals(block)}
        for line in block.lines:
            if line.kind == TOTAL and line_kinds.is_grand_total(line.name):
                named.append(line)
            elif line.kind == TOTAL and not line_kinds.is_subtotal(line.name) and (is_whole or id(line) not in own):
                others.append(line)
    largest = max((abs(line.amount) for block in blocks for line in block.lines if line.kind == TOTAL), default=0)
    return named or [line for line in others if abs(line.amount) == largest]


def _own_totals(block: Block) -> Iterator[InvoiceLine]:
    """Yield the totals that add up the lines of their block, or those since the total before."""
    running = [0, *accumulate(line.amount * (line.kind in CHARGE_KINDS) for line in block.lines)]
    previous = 0
    for index, line in enumerate(block.lines):
        if line.kind == TOTAL:
            sums = (running[index], running[index] - running[previous], running[-1])
            if any(total and is_equal(line.amount, total, len(block.lines)) for total in sums):
                yield line
            previous = index


def _reach(grand_totals: Sequence[InvoiceLine], entries: Sequence[Entry]) -> bool:
    """Revise as few entries as possible so that the counted ones reach the grand total; return whether they do."""
    currency = grand_totals[0].currency
    amounts = {entry: _by_kind(entry.lines, currency) for entry in entries}
    counted = _by_kind((line for entry in entries if entry.is_counted for line in entry.lines), currency)
    count = sum(len(entry.lines) for entry in entries if entry.is_counted)
    candidates = [entry for entry in entries if entry.amount and not entry.is_fixed]
    candidates.sort(key=lambda entry: (entry.is_proven, not entry.is_optional, -abs(entry.amount)))
    for size in range(REVISED_MAX + 1):
        for revised in combinations(candidates[:CANDIDATES_MAX], size):
            sums = counted.copy()
            for entry in revised:
                (sums.subtract if entry.is_counted else sums.update)(amounts[entry])
            lines = count + sum(len(entry.lines) for entry in revised)
            if any(is_equal(total.amount, whole, lines) for total in grand_totals for whole in _whole_sums(sums)):
                for entry in revised:
                    entry.is_counted = not entry.is_counted
                    entry.is_proven = False
                for entry in entries:
                    # The total proves that an amount is charged. One that it leaves out must be part of another.
                    is_balance = all(line.kind == BALANCE for line in entry.lines)
                    entry.is_proven |= entry.is_counted or entry.is_part or is_balance
                return True
    return False


def _whole_sums(by_kind: Counter[str]) -> set[int]:
    """Return what a total of all charges may be: with or without tax, and with or without earlier balances."""
    return {by_kind.total() - tax - balance for tax in (0, by_kind[TAX]) for balance in (0, by_kind[BALANCE])}


def _mark_lines(blocks: Sequence[Block], ledger: _Ledger) -> Iterator[InvoiceLine]:
    entries = {id(line): entry for entry in ledger.entries for line in entry.lines}
    counted = [line for entry in ledger.entries if entry.is_counted for line in entry.lines]
    whole_sums = _whole_sums(_by_kind(counted, ""))
    for block in blocks:
        is_counted = {entries[id(line)].is_counted for line in _charges(block.lines)}
        if block.is_optional and True not in is_counted:
            continue
        own_totals = set(map(id, _own_totals(block)))
        is_summary = block.table != 0 and not _has_usage(block.lines)
        for line in block.lines:
            if line.kind == TOTAL:
                is_whole = any(is_equal(line.amount, total, len(counted)) for total in whole_sums)
                is_own = id(line) in own_totals
                is_repeated = False in is_counted if is_own else is_summary and ledger.is_known_sum(line.amount)
                is_final = is_whole or line_kinds.is_grand_total(line.name)
                yield line._replace(kind=RESTATED) if is_repeated and not is_final else line
            elif id(line) in entries and not entries[id(line)].is_counted:
                yield line._replace(kind=RESTATED, is_doubtful=False)
            elif is_summary and _may_be_calls(line) and (line.kind == CALLS or names_calls(line)):
                yield line._replace(kind=CALLS if names_calls(line) else OTHER, is_doubtful=False)
            else:
                yield line


# -- properties of lines -----------------------------------------------------------------------------------------------


def names_calls(line: InvoiceLine) -> bool:
    """Return whether the name of a line has a word for calls, or a country."""
    return line_kinds.mentions_calls(line.name) or bool(parse_destination_name(line.name).countries)


def is_itemised(lines: Sequence[InvoiceLine]) -> bool:
    """Return whether each line is a single call."""
    return bool(lines) and all(line.party and line.days and line.calls is None for line in lines)


def _sum(lines: Iterable[InvoiceLine]) -> int:
    return sum(line.amount for line in lines)


def _charges(lines: Iterable[InvoiceLine]) -> list[InvoiceLine]:
    return [line for line in lines if line.kind in CHARGE_KINDS]


def _calls(lines: Iterable[InvoiceLine]) -> list[InvoiceLine]:
    return [line for line in lines if line.kind == CALLS]


def _may_be_calls(line: InvoiceLine) -> bool:
    return line.kind == CALLS or (line.kind == OTHER and line.is_doubtful)


def _is_named_as_calls(line: InvoiceLine) -> bool:
    return _may_be_calls(line) and names_calls(line)


def _has_usage(lines: Sequence[InvoiceLine]) -> bool:
    """Return whether lines have durations, counts or called numbers. A quantity of 1 reads as 60 seconds."""
    calls = _calls(lines)
    return is_itemised(calls) or any((line.calls or 0) > 1 or (line.seconds or 60) != 60 for line in calls)


def _has_same_usage(first: Sequence[InvoiceLine], second: Sequence[InvoiceLine]) -> bool:
    seconds, other = (sum(float(line.seconds or 0) for line in lines) for lines in (first, second))
    return abs(seconds - other) <= len(first) + len(second)


def _names_countries(lines: Sequence[InvoiceLine]) -> bool:
    return any(line.prefixes or parse_destination_name(line.name).countries for line in _calls(lines))


def _detail(blocks: Sequence[Block]) -> tuple[bool, bool, bool, bool, int]:
    """Return a key that is greatest for the table that should be counted, of several that have the same charges."""
    lines = [line for block in blocks for line in _charges(block.lines)]
    is_summary = any(_is_named_as_calls(line) for line in lines)
    has_figures = any(line.seconds or line.rate or line.calls for line in lines)
    return _has_usage(lines), not is_itemised(_calls(lines)), not is_summary, has_figures, len(lines)


def _by_kind(lines: Iterable[InvoiceLine], currency: str) -> Counter[str]:
    """Return the sums of the lines by kind. currency: leave out the lines in another one."""
    sums = Counter[str]()
    for line in lines:
        sums[line.kind] += line.amount if not currency or line.currency in {"", currency} else 0
    return sums


def _by_country(lines: Iterable[InvoiceLine]) -> Counter[str]:
    sums = Counter[str]()
    for line in lines:
        sums[min(parse_destination_name(line.name).countries, default="")] += line.amount
    return sums
