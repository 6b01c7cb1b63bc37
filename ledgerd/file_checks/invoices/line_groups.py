"""Finds the calls that belong to each line of an invoice.

Lines are matched by destination or prefix, then by telephone number, day and rate. If it cannot be decided to which of
several lines a call belongs, the lines and their calls form one group. Lines that name no destination, such as
``Outbound minutes`` or a date, share all the calls that no other line has.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from functools import reduce
from itertools import pairwise
from typing import Final

from ledgerd.file_checks.invoices.call_sums import CallGroup, CallSums, party_key
from ledgerd.file_checks.invoices.explanation import PRICE_TOLERANCE, LineSums, usage_lines
from ledgerd.file_checks.invoices.invoice_table import InvoiceLine
from ledgerd.file_checks.invoices.moved_minutes import MovedMinutes, move_minutes
from ledgerd.rating.decks.destination_names import country_codes_of, match_destination_names, parse_destination_name

MOVED_RATES_MAX: Final = 6
"""Lines with more rates are for many destinations, whose differences have nothing to do with each other."""


@dataclass(slots=True)
class LineGroup:
    """Lines of an invoice and their calls."""

    lines: list[InvoiceLine] = field(default_factory=list)
    calls: list[CallGroup] = field(default_factory=list)
    is_listed: bool = True
    """Whether the calls of the lines can be found, by prefixes or by a destination that the price list has."""
    by_rate: list[LineGroup] = field(default_factory=list)
    """Its parts, if the invoice has moved minutes between them."""

    def sums(self, side: str, outcome: str = "") -> CallSums:
        """Return the totals of one carrier's calls. outcome: only calls with this outcome; empty: all."""
        sums = [call.sums for call in self.calls if call.side == side and outcome in {"", call.outcome}]
        return reduce(CallSums.add, sums) if sums else CallSums()


def find_moved_minutes(by_rate: Sequence[LineGroup], agreed: Sequence[str] = ()) -> MovedMinutes:
    """Compare the lines at each rate with the supplier's calls, or else with ours. agreed: as for ``move_minutes``."""
    side = "theirs" if any(call.side == "theirs" for part in by_rate for call in part.calls) else "ours"
    invoiced = [LineSums.from_lines(usage_lines(part.lines)) for part in by_rate]
    return move_minutes(invoiced, [part.sums(side) for part in by_rate], agreed or [""] * len(by_rate))


def group_lines(lines: Sequence[InvoiceLine], calls: Sequence[CallGroup], listed: Iterable[str]) -> list[LineGroup]:
    """Return groups of lines with their calls. Destinations that are not on the invoice have a group without lines.

    listed: names of the price list's destinations.
    """
    groups = _share_leftovers(_group_by_destination(lines, calls, listed))
    for split in (_split_by_party, _split_by_period, _split_by_rate):
        groups = [part for group in groups for part in split(group) if part.lines or part.calls]
    return groups


def _group_by_destination(
    lines: Sequence[InvoiceLine], calls: Sequence[CallGroup], listed: Iterable[str]
) -> list[LineGroup]:
    known = {call.destination for call in calls} | set(listed)
    related = match_destination_names([line.name for line in lines if line.name], known)
    parent: dict[tuple[str, str], tuple[str, str]] = {}

    def root(key: tuple[str, str]) -> tuple[str, str]:
        while (above := parent.setdefault(key, key)) != key:
            # Shorten the path to the root for later calls.
            parent[key] = parent[above]
            key = above
        return key

    first_keys: dict[str, tuple[str, str]] = {}
    for line in lines:
        if line.name not in first_keys:
            first_keys[line.name] = _line_key(line)
            for destination in related.get(line.name, ()):
                # Lines with prefixes stay apart, although their calls may have one name in the price list.
                if not line.prefixes or root(("destination", destination))[0] != "prefixes":
                    parent[root(("destination", destination))] = root(_line_key(line))
    groups: defaultdict[tuple[str, str], LineGroup] = defaultdict(LineGroup)
    for line in lines:
        group = groups[root(_line_key(line))]
        group.lines.append(line)
        group.is_listed = bool(line.prefixes or related.get(line.name))
    for call in calls:
        key = ("prefixes", call.prefixes) if call.prefixes else ("destination", call.destination)
        groups[root(key)].calls.append(call)
    return list(groups.values())


def _line_key(line: InvoiceLine) -> tuple[str, str]:
    return ("prefixes", line.prefixes) if line.prefixes else ("name", line.name)


def _share_leftovers(groups: Sequence[LineGroup]) -> list[LineGroup]:
    """Give the calls that no line names to the line for their country, or to the lines that name no destination."""
    kept = list[LineGroup]()
    pool = LineGroup()
    by_code: defaultdict[str, list[LineGroup]] = defaultdict(list)
    leftovers: defaultdict[str, list[LineGroup]] = defaultdict(list)
    for group in groups:
        if not group.lines:
            leftovers[group.calls[0].country_code].append(group)
        elif group.is_listed or parse_destination_name(group.lines[0].name).countries:
            kept.append(group)
            for code in country_codes_of(group.lines[0].name):
                by_code[code].append(group)
        else:
            pool.lines += group.lines
    for code, others in leftovers.items():
        calls = [call for group in others for call in group.calls]
        unlisted = [group for group in by_code[code] if not group.is_listed]
        if unlisted:
            for group in unlisted[1:]:
                unlisted[0].lines += group.lines
                group.lines = []
            unlisted[0].is_listed = True
        # "Germany" may be the fixed network, or the whole country.
        owner = next(iter(unlisted), None) or next((group for group in by_code[code] if _has_room(group, calls)), None)
        if owner or pool.lines:
            (owner or pool).calls += calls
        else:
            kept += others
    if not pool.calls:
        return [*kept, *(LineGroup([line], is_listed=False) for line in pool.lines)]
    return [*kept, pool]


def _has_room(group: LineGroup, calls: Sequence[CallGroup]) -> bool:
    """Return whether the lines for a whole country agree better with our calls if these calls are added."""
    if any(line.prefixes or parse_destination_name(line.name).words for line in group.lines):
        return False
    own = group.sums("ours")
    more = LineGroup(calls=list(calls)).sums("ours")
    seconds = sum(line.seconds or 0 for line in group.lines)
    return (
        seconds > own.billed + more.billed // 2
        if seconds
        else sum(line.amount for line in group.lines) > own.price + more.price // 2
    )


def _split_by_party(group: LineGroup) -> list[LineGroup]:
    """Split a group by the telephone numbers of its lines."""
    if not any(call.party for call in group.calls):
        return [group]
    parts: defaultdict[str, LineGroup] = defaultdict(LineGroup)
    for line in group.lines:
        parts[party_key(line.party)].lines.append(line)
    for call in group.calls:
        parts[call.party if call.party in parts else ""].calls.append(call)
    return list(parts.values())


def _split_by_period(group: LineGroup) -> list[LineGroup]:
    """Split a group by the periods of its lines, unless a line has none or they overlap."""
    periods = sorted({line.days for line in group.lines if line.days})
    has_overlap = any(later[0] <= earlier[1] for earlier, later in pairwise(periods))
    if len(periods) < 2 or has_overlap or not all(line.days for line in group.lines):
        return [group]
    parts = {period: LineGroup(is_listed=group.is_listed) for period in periods}
    outside = LineGroup()
    for line in group.lines:
        parts[line.days or periods[0]].lines.append(line)
    starts = [first for first, _ in periods]
    for call in group.calls:
        period = periods[bisect_right(starts, call.day or starts[0]) - 1]
        (parts[period] if call.day and period[0] <= call.day <= period[1] else outside).calls.append(call)
    return [*parts.values(), outside]


def _split_by_rate(group: LineGroup) -> list[LineGroup]:
    """Split a group whose lines have several rates: one group for each rate that lines and calls share.

    Such lines are for different hours or callers, or for the time before and after a change of the rate. Lines at
    a rate that no call has, and calls at a rate that no line has, stay together in one group. So do all rates if
    the invoice has moved minutes between them.
    """
    rates = sorted({line.rate for line in group.lines if line.rate is not None})
    if len(rates) < 2 or any(line.rate is None for line in group.lines):
        return [group]
    parts: defaultdict[int | None, LineGroup] = defaultdict(lambda: LineGroup(is_listed=group.is_listed))
    for call in group.calls:
        index = bisect_left(rates, call.rate or 0)
        nearest = min(rates[max(index - 1, 0) : index + 1], key=lambda rate: abs(rate - (call.rate or 0)))
        is_same = call.rate is not None and abs(call.rate - nearest) <= nearest * PRICE_TOLERANCE
        parts[nearest if is_same else None].calls.append(call)
    for line in group.lines:
        parts[line.rate if line.rate in parts else None].lines.append(line)
    by_rate = [part for part in parts.values() if part.lines]
    if len(by_rate) > MOVED_RATES_MAX or not find_moved_minutes(by_rate).reasons:
        return list(parts.values())
    joined = LineGroup(group.lines, [call for part in by_rate for call in part.calls], group.is_listed, by_rate)
    return [joined, *(part for part in parts.values() if not part.lines)]
