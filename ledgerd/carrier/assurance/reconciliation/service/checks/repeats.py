"""Checks whether recorded calls may be billed twice, or for too long.

Source: docs/operate/duplicates.md, and docs/settle/closing.md, "Notices".
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from functools import partial
from itertools import combinations

from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.assurance.reconciliation.service.checks.facts import Facts
from ledgerd.carrier.billing.findings import (
    Finding,
    Question,
    format_days,
    format_minute,
    list_names,
    question_id,
)
from ledgerd.carrier.installation.reconciliation import Size
from ledgerd.carrier.mediation.duplicates.paired_calls import PairedDay
from ledgerd.carrier.mediation.routed_calls.table import HOLD_MS
from ledgerd.carrier.mediation.sources.file_log import corrections_decision
from ledgerd.carrier.mediation.sources.server_pairs import SUBJECT as SERVER_PAIRS
from ledgerd.carrier.mediation.sources.server_pairs import ServerPair
from ledgerd.carrier.mediation.sources.source_counts import DAY_HOURS, HourCount, Hours, layouts_named, sum_counts


def find_paired_calls(facts: Facts) -> Iterator[Finding]:
    """Find the days on which a source has reported a partner's calls twice."""
    pairs = facts.router.store.earlier.delivered.pairs
    log = facts.router.store.sources.files
    days = [day for day in sorted(facts.calls_by_day) if facts.days[0] <= day <= facts.days[1]]
    if not facts.is_period:
        # Judging a day reads all its calls, so an old one is listed only once a period has asked about it.
        days = [day for day in days if day * DAY_MS > facts.now_ms - HOLD_MS or pairs.was_judged(day)]
    by_partner = defaultdict[str, list[PairedDay]](list)
    found = list(pairs.find(days))
    yield from _find_server_pairs(facts, {(paired.partner, paired.day) for paired in found})
    for paired in found:
        if facts.partner in {"", paired.partner} and not log.is_ignored(_decision_name(paired)):
            by_partner[paired.partner].append(paired)
    for partner, paired_days in by_partner.items():
        calls = format_count(2 * sum(paired.pairs for paired in paired_days), "call")
        decisions = [_decision_name(paired) for paired in paired_days]
        question = Question(
            id=question_id("pairs", decisions),
            source="",
            text=f"On {format_days(paired.day for paired in paired_days)} (UTC), {calls} with {partner} arrived in "
            "pairs with the same numbers, start and duration. If two servers or both sides of a B2BUA report them, "
            "stop one. Then undo the import, or withdraw the copies with a correction and confirm the rest.",
            confirm=partial(log.ignore, decisions),
        )
        for paired in paired_days:
            span_ms = paired.day * DAY_MS, (paired.day + 1) * DAY_MS
            size = Size(paired.pairs, paired.seconds)
            yield Finding("parallel_sources", partner, *span_ms, size, wording="paired_calls", question=question)


def _find_server_pairs(facts: Facts, asked: Collection[tuple[str, int]]) -> Iterator[Finding]:
    """Find the calls that two servers have reported, however few. asked: partners and days with their own question."""
    sources = facts.router.store.sources
    by_source = defaultdict[str, list[ServerPair]](list)
    for pair in sources.server_pairs.read(facts.from_ms, facts.until_ms):
        if facts.partner in {"", pair.partner} and (pair.partner, pair.setup_ms // DAY_MS) not in asked:
            by_source[pair.source].append(pair)
    for source, pairs in by_source.items():
        starts_ms = sorted({pair.setup_ms for pair in pairs})
        question = Question(
            id=question_id("servers", source),
            source=source,
            text=f"Two servers of {facts.title_of(source)} have each reported {format_count(len(starts_ms), 'call')} "
            f"with the same numbers, start and duration: {list_names(map(format_minute, starts_ms))} UTC. If these are "
            "the same calls, stop one server from reporting them, and withdraw the copies with a correction. A "
            "confirmation also applies to later calls.",
            confirm=partial(sources.doubts.accept, source, SERVER_PAIRS),
        )
        for pair in pairs:
            span_ms = pair.setup_ms, pair.setup_ms + 1
            size = Size(1, pair.seconds)
            yield Finding("parallel_sources", pair.partner, *span_ms, size, wording="paired_calls", question=question)


def _decision_name(paired: PairedDay) -> bytes:
    return f"pairs/{paired.partner}/{paired.day}".encode()


def find_listed_copies(facts: Facts) -> Iterator[Finding]:
    """Find the recorded calls that are listed as possible duplicates."""
    for copy in facts.router.store.earlier.delivered.copies.read():
        yield Finding("recorded_twice", copy.partner, copy.setup_ms, copy.setup_ms + 1, Size(1, copy.seconds))


def find_uncompared_feeds(facts: Facts) -> Iterator[Finding]:
    """Point out two feeds that have calls of the same partner and hours, but no call in common, even through others."""
    if len(facts.hours) < 2:
        return
    partners = facts.router.store.sources.counts.read_partners()
    compared = facts.router.store.earlier.delivered.compared_layouts()
    log = facts.router.store.sources.files
    feeds = [source for source in sorted(facts.hours) if not log.is_ignored(corrections_decision(source))]
    for source, other in combinations(feeds, 2):
        common_partners = partners[source] & partners[other]
        decision = f"uncompared/{source}/{other}".encode()
        is_compared = not _linked_layouts(layouts_named(source), compared).isdisjoint(layouts_named(other))
        is_concerned = facts.partner in common_partners if facts.partner else bool(common_partners)
        if is_compared or not is_concerned or log.is_ignored(decision):
            continue
        by_day = _sum_by_day(facts.hours[source], facts.span_hours)
        other_by_day = _sum_by_day(facts.hours[other], facts.span_hours)
        common_hours = facts.hours[source].keys() & facts.hours[other].keys()
        overlapping = {hour // DAY_HOURS for hour in common_hours if hour in facts.span_hours}
        if not (days := sorted(by_day.keys() & other_by_day.keys() & overlapping)):
            continue
        summary = (
            f"On {{days}} (UTC), {facts.title_of(source)} and {facts.title_of(other)} have calls with the same "
            "partners, but no call in common. All are billed, which is correct if two switches share the traffic. If "
            "one repeats the other with different times or numbers, undo its import."
        )
        question = Question(
            id=question_id("uncompared", source, other),
            source=source,
            text=summary.replace("{days}", format_days(days)),
            confirm=partial(log.ignore, [decision]),
            summary=summary,
        )
        for day in days:
            fewer = min(by_day[day], other_by_day[day], key=lambda count: count.calls)
            span_ms = day * DAY_MS, (day + 1) * DAY_MS
            size = Size(fewer.calls, fewer.seconds)
            yield Finding("parallel_sources", "", *span_ms, size, stops_closing=False, question=question)


def _linked_layouts(layouts: Iterable[int], pairs: Collection[frozenset[int]]) -> set[int]:
    """Return some layouts, and all that a chain of pairs leads to."""
    linked = set(layouts)
    while further := {layout for pair in pairs if pair & linked for layout in pair} - linked:
        linked |= further
    return linked


def _sum_by_day(hours: Hours, span: range) -> dict[int, HourCount]:
    """Return the days with answered calls."""
    by_day = defaultdict[int, list[HourCount]](list)
    for hour, count in hours.items():
        if hour in span and count.calls:
            by_day[hour // DAY_HOURS].append(count)
    return {day: sum_counts(counts) for day, counts in by_day.items()}


def find_timed_out_calls(facts: Facts) -> Iterator[Finding]:
    """Point out the calls that a proxy's timer ended."""
    if calls := facts.router.store.sources.timed_out.read(facts.partner, facts.from_ms, facts.until_ms):
        starts = list_names(f"{format_minute(call.setup_ms)} UTC" for call in calls)
        text = (
            f"A timer ended {format_count(len(calls), 'call')} with {facts.partner} (cause 102), as it does after "
            f"a lost BYE: {starts}. The time until then is billed, unless you correct the duration."
        )
        summary = "A timer ended calls on {days} (UTC), as it does after a lost BYE. The time until then is billed."
        question = Question(question_id("timer", facts.partner), "", text, summary=summary)
        for call in calls:
            span_ms = call.setup_ms, call.setup_ms + 1
            yield Finding(
                "misread", call.partner, *span_ms, Size(1, call.seconds), stops_closing=False, question=question
            )
