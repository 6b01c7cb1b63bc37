"""Asks once about what the review finds in sources as a whole: whether their records are separate calls.

Source: docs/operate/duplicates.md, "Sources that run in parallel" and "Unmarked parts".
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import partial
from typing import Final

from ledger.util.time_units import MINUTE_MS
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.duplicates.doubts.parallel_sources import SourcePair
from ledgerd.carrier.duplicates.fingerprints import writers_named
from ledgerd.carrier.duplicates.rules.parallel_calls import ParallelCalls
from ledgerd.carrier.duplicates.rules.same_call import START_TOLERANCE_MS
from ledgerd.carrier.duplicates.rules.unmarked_parts import Cut, CutCall
from ledgerd.carrier.installation.reconciliation import Size
from ledgerd.carrier.installation.service_status import ServiceTask
from ledgerd.carrier.reconciliation.findings import Finding
from ledgerd.carrier.routed_calls.fingerprint import PRESETS
from ledgerd.carrier.routed_calls.manifests import RowSource
from ledgerd.carrier.router.router import Router
from ledgerd.carrier.sources.service.source_questions import Question, format_minute, list_names, question_id
from ledgerd.carrier.sources.source_counts import source_name
from ledgerd.rating.periods import format_time_offset

_IN_PARALLEL: Final = "have calls with the same partners at the same times, which do not match"
_UNCOMPARED: Final = "have calls with the same partners within a day of each other, but no call in common"
_CLOCK_MS: Final = 2 * START_TOLERANCE_MS


def find_review_questions(router: Router) -> list[Question]:
    """Return a question for each source or pair of sources. Blocks; raises StoreError."""
    delivered = router.earlier.delivered
    return [
        *(_ask_about_parallel(router, *each) for each in delivered.parallel.read().items()),
        *(_ask_about_uncompared(router, *each) for each in delivered.uncompared.read().items()),
        *(_ask_about_parts(router, *each) for each in delivered.cuts.read_continued().items()),
    ]


def find_questioned_calls(router: Router) -> list[Finding]:
    """Return the calls of those questions that stop a closing. Blocks; raises StoreError."""
    delivered = router.earlier.delivered
    mirrored = (calls for found in delivered.parallel.read().values() if _is_mirrored(found) for calls in found)
    continued = (call for calls in delivered.cuts.read_continued().values() for call in calls)
    return [*map(_as_missing, mirrored), *map(_part_as_missing, continued)]


def find_review_tasks(router: Router) -> list[ServiceTask]:
    """Return a task for each of the other questions. Blocks; raises StoreError."""
    delivered = router.earlier.delivered
    texts = [
        f"{_size_of(found)} may be billed twice: {_name_sources(router, pair)} {_IN_PARALLEL}"
        for pair, found in delivered.parallel.read().items()
        if not _is_mirrored(found)
    ]
    texts += [
        f"Up to {_size_of(found)} could not be checked for duplicates: {_name_sources(router, pair)} {_UNCOMPARED}"
        for pair, found in delivered.uncompared.read().items()
    ]
    remedy = "On the Import page, confirm that these are separate calls, or undo the import that repeats them."
    return [ServiceTask("sources", text, remedy) for text in texts]


def _ask_about_parallel(router: Router, pair: SourcePair, found: Sequence[ParallelCalls]) -> Question:
    is_mirrored, sources = _is_mirrored(found), _name_sources(router, pair)
    if is_mirrored:
        least_ms, most_ms = (select(abs(calls.shift_ms) for calls in found) for select in (min, max))
        has_one_offset = least_ms > _CLOCK_MS and most_ms - least_ms <= _CLOCK_MS
        clocks = f", {format_time_offset(least_ms)} apart" if has_one_offset else ""
        finding = f"{sources} have calls with the same partners, gaps and lengths{clocks}. They are probably copies"
    else:
        finding = f"{sources} {_IN_PARALLEL}. They are separate calls if two switches share the traffic"
    missing = [_as_missing(calls) for calls in found]
    return Question(
        id=question_id(*pair, is_mirrored),
        source=_title_of(router, pair.layout),
        text=f"{_between(missing)}, {finding}. All are billed. If they are copies, {_advise(router, found)}.",
        missing=missing,
        confirm=partial(router.earlier.delivered.parallel.confirm, pair, is_mirrored=is_mirrored),
        stops_closing=is_mirrored,
    )


def _ask_about_uncompared(router: Router, pair: SourcePair, found: Sequence[ParallelCalls]) -> Question:
    missing = [_as_missing(calls) for calls in found]
    return Question(
        id=question_id(*pair, "uncompared"),
        source=_title_of(router, pair.layout),
        text=(
            f"{_between(missing)}, {_name_sources(router, pair)} {_UNCOMPARED}. All are billed, which is correct if "
            "both have the right time zone and clock. To check that, import a file with some calls that both have. "
            "If one repeats calls of the other, undo its import, or withdraw those calls."
        ),
        missing=missing,
        confirm=partial(router.earlier.delivered.uncompared.confirm, pair),
        stops_closing=False,
    )


def _ask_about_parts(router: Router, layout: int, continued: Sequence[CutCall]) -> Question:
    missing, source = [_part_as_missing(call) for call in continued], _title_of(router, layout)
    cut = _describe_cuts({call.cut for call in continued})
    return Question(
        id=question_id(layout, "parts"),
        source=source,
        text=(
            f"{_between(missing)}, calls from {source or 'one source'} end{cut}, and a record with the same numbers "
            "follows without ringing. These are probably parts of long calls, but each is billed as a call, with any "
            "minimum duration and connection fee. Have the switch mark its partial records, and then undo the imports "
            "and import the calls again, or settle the difference with a note."
        ),
        missing=missing,
        confirm=partial(router.earlier.delivered.cuts.confirm, layout),
    )


def _describe_cuts(cuts: Collection[Cut]) -> str:
    timers_ms = {cut.timer_ms for cut in cuts}
    if len(timers_ms) > 1:
        return ""
    minutes, rest_ms = divmod(timer_ms := timers_ms.pop(), MINUTE_MS)
    timer = format_count(timer_ms // 1000, "second") if rest_ms else format_count(minutes, "minute")
    return f" after {timer}" if timer_ms else " at the same time of day"


def _between(missing: Sequence[Finding]) -> str:
    times_ms = min(calls.from_ms for calls in missing), max(calls.until_ms for calls in missing) - 1
    first, last = map(format_minute, times_ms)
    return f"At {first} UTC" if first == last else f"Between {first} and {last} UTC"


def _advise(router: Router, found: Sequence[ParallelCalls]) -> str:
    files = router.sources.files.files()
    names = {files[each].name for calls in found for each in (calls.writer, calls.other) if each in files} - {""}
    return f"undo the import that repeats them ({list_names(names)})" if names else "withdraw those of one source"


def _title_of(router: Router, layout: int) -> str:
    return router.sources.read_titles()(_source_of(router, layout))


def _name_sources(router: Router, pair: SourcePair) -> str:
    own, other = (_title_of(router, layout) or "another source" for layout in pair)
    return f"two {own}" if pair.layout == pair.other else f"{own} and {other}"


def _source_of(router: Router, layout: int) -> str:
    if layout >= PRESETS.stop:
        return source_name(RowSource(0, layout))
    return next((name for name in router.sources.counts.read_partners() if layout in writers_named(name)), "")


def _is_mirrored(found: Sequence[ParallelCalls]) -> bool:
    return any(calls.is_mirrored for calls in found)


def _size_of(found: Sequence[ParallelCalls]) -> Size:
    return sum((Size(calls.calls, calls.seconds) for calls in found), Size())


def _as_missing(calls: ParallelCalls) -> Finding:
    return Finding("parallel_sources", "", calls.first_ms, calls.last_ms + 1, Size(calls.calls, calls.seconds))


def _part_as_missing(call: CutCall) -> Finding:
    return Finding("misread", "", call.part_ms, call.part_ms + 1, Size(1, -(-call.part_talk_ms // 1000)))
