"""Finds the calls that belong to each line of an invoice.

If it cannot be decided to which of several lines a call belongs, the lines and their calls form a group. Example:
two lines for one destination at different prices, if the price list has a third price.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from datetime import date
from itertools import pairwise
from typing import NamedTuple

from ledgerd.settlement.prices.destination_names import match_destination_names
from ledgerd.settlement.supplier_invoices.explanation import PRICE_TOLERANCE, CallSums
from ledgerd.settlement.supplier_invoices.invoice_file import InvoiceLine


class CallGroup(NamedTuple):
    """The totals of one carrier's calls with the same destination, price, day and outcome."""

    side: str
    """``ours`` or ``theirs``."""
    prefixes: str
    """The invoice's cell with the prefix of the called numbers; empty if none has it."""
    destination: str
    """The name in the price list, or the country code as ``+355`` if the list has no name or no price."""
    rate: int | None
    day: date
    outcome: str
    """``matched``, or how the other carrier's record differs."""
    sums: CallSums


@dataclass(slots=True)
class LineGroup:
    """Lines of an invoice and their calls."""

    lines: list[InvoiceLine] = field(default_factory=list)
    calls: list[CallGroup] = field(default_factory=list)
    is_listed: bool = True
    """Whether the calls of the lines can be found, by prefixes or by a destination that the price list has."""

    def sums(self, side: str, outcome: str = "") -> CallSums:
        """Return the totals of one carrier's calls. outcome: only calls with this outcome; empty: all."""
        total = CallSums()
        for call in self.calls:
            if call.side == side and outcome in {"", call.outcome}:
                total = total.add(call.sums)
        return total


def group_lines(lines: Sequence[InvoiceLine], calls: Sequence[CallGroup], listed: Iterable[str]) -> list[LineGroup]:
    """Return groups of lines with their calls. Destinations that are not on the invoice have a group without lines.

    listed: names of the price list's destinations.
    """
    known = {one.destination for one in calls} | set(listed)
    related = match_destination_names([line.name for line in lines if line.name], known)
    parent: dict[tuple[str, str], tuple[str, str]] = {}

    def root(key: tuple[str, str]) -> tuple[str, str]:
        while (above := parent.setdefault(key, key)) != key:
            # Shorten the path to the root for later calls.
            parent[key] = parent[above]
            key = above
        return key

    for line in lines:
        key = _line_key(line)
        for destination in related.get(line.name, ()):
            parent[root(("destination", destination))] = root(key)
    found: defaultdict[tuple[str, str], LineGroup] = defaultdict(LineGroup)
    for line in lines:
        group = found[root(_line_key(line))]
        group.lines.append(line)
        group.is_listed = bool(line.prefixes or related.get(line.name))
    for call in calls:
        key = ("prefixes", call.prefixes) if call.prefixes else ("destination", call.destination)
        found[root(key)].calls.append(call)
    return [part for group in found.values() for part in _split_by_period(group)]


def _line_key(line: InvoiceLine) -> tuple[str, str]:
    return ("prefixes", line.prefixes) if line.prefixes else ("name", line.name)


def _split_by_period(group: LineGroup) -> list[LineGroup]:
    """Split a group by the periods of its lines, and then by price.

    It is only split by price if a line has no period, or if periods overlap.
    """
    periods = sorted({line.days for line in group.lines if line.days})
    has_overlap = any(later[0] <= earlier[1] for earlier, later in pairwise(periods))
    if len(periods) < 2 or has_overlap or not all(line.days for line in group.lines):
        return _split_by_rate(group)
    parts = {period: LineGroup([line for line in group.lines if line.days == period]) for period in periods}
    outside = LineGroup()
    for call in group.calls:
        period = next((period for period in periods if period[0] <= call.day <= period[1]), None)
        (parts[period] if period else outside).calls.append(call)
    return [split for part in parts.values() for split in _split_by_rate(part)] + ([outside] if outside.calls else [])


def _split_by_rate(group: LineGroup) -> list[LineGroup]:
    """Split a group whose lines have several prices per minute: one group for each price that lines and calls share.

    Such lines are for different hours or callers, or for the time before and after a change of the price. Lines at
    a price that no call has, and calls at a price that no line has, stay together in one group.
    """
    rates = {line.rate for line in group.lines}
    if len(rates) < 2 or None in rates:
        return [group]
    rest, parts = LineGroup(calls=list(group.calls)), list[LineGroup]()
    for rate in sorted(rate for rate in rates if rate is not None):
        same, others = list[CallGroup](), list[CallGroup]()
        for call in rest.calls:
            is_same = call.rate is not None and abs(call.rate - rate) <= rate * PRICE_TOLERANCE
            (same if is_same else others).append(call)
        lines = [line for line in group.lines if line.rate == rate]
        if same:
            parts.append(LineGroup(lines, same))
            rest.calls = others
        else:
            rest.lines += lines
    return [*parts, *([rest] if rest.lines or rest.calls else [])]
