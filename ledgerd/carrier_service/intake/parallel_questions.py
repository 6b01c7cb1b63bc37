"""Asks once whether two sources that run in parallel have separate calls.

Source: docs/operate/duplicates.md, "Sources that run in parallel".
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from hashlib import sha256
from typing import Final

from ledgerd.agent.routing.doubts.parallel_sources import SourcePair
from ledgerd.agent.routing.fingerprints import writers_named
from ledgerd.agent.routing.manifests import RowSource
from ledgerd.agent.routing.router import Router
from ledgerd.agent.routing.sources.source_counts import source_name
from ledgerd.carrier.reconciliation import Size
from ledgerd.carrier.service_status import ServiceTask
from ledgerd.carrier_service.call_flow import Missing
from ledgerd.carrier_service.intake.source_questions import ID_BYTES, Question, list_names
from ledgerd.cdr.identity.fingerprint import PRESETS
from ledgerd.cdr.identity.parallel_calls import ParallelCalls
from ledgerd.cdr.identity.same_call import START_TOLERANCE_MS
from ledgerd.rating.periods import format_time_offset
from ledgerd.runtime.clock import format_time

_IN_PARALLEL: Final = "have calls with the same partners at the same times, which do not match"
_CLOCK_MS: Final = 2 * START_TOLERANCE_MS


def find_parallel_questions(router: Router) -> list[Question]:
    """Return a question for each pair of sources. Blocks; raises StoreError."""
    by_pair = router.earlier.delivered.parallel.read()
    return [_ask(router, pair, found) for pair, found in by_pair.items()]


def find_mirrored_calls(router: Router) -> list[Missing]:
    """Return the calls of those questions that stop a closing. Blocks; raises StoreError."""
    by_pair = router.earlier.delivered.parallel.read()
    return [_as_missing(calls) for found in by_pair.values() if _is_mirrored(found) for calls in found]


def find_parallel_tasks(router: Router) -> list[ServiceTask]:
    """Return a task for each of the other questions. Blocks; raises StoreError."""
    remedy = "On the Import page, confirm that these are separate calls, or undo the import that repeats them."
    return [
        ServiceTask(
            "sources", f"{_size_of(found)} may be billed twice: {_name_sources(router, pair)} {_IN_PARALLEL}", remedy
        )
        for pair, found in router.earlier.delivered.parallel.read().items()
        if not _is_mirrored(found)
    ]


def _ask(router: Router, pair: SourcePair, found: Sequence[ParallelCalls]) -> Question:
    first_ms, last_ms = min(calls.first_ms for calls in found), max(calls.last_ms for calls in found)
    first, last = (format_time(time_ms)[:16].replace("T", " ") for time_ms in (first_ms, last_ms))
    is_mirrored, sources = _is_mirrored(found), _name_sources(router, pair)
    if is_mirrored:
        least_ms, most_ms = (select(abs(calls.shift_ms) for calls in found) for select in (min, max))
        has_one_offset = least_ms > _CLOCK_MS and most_ms - least_ms <= _CLOCK_MS
        clocks = f", {format_time_offset(least_ms)} apart" if has_one_offset else ""
        finding = f"{sources} have calls with the same partners, gaps and lengths{clocks}. They are probably copies"
    else:
        finding = f"{sources} {_IN_PARALLEL}. They are separate calls if two switches share the traffic"
    files = router.sources.files.files()
    names = {files[each].name for calls in found for each in (calls.writer, calls.other) if each in files} - {""}
    advice = f"undo the import that repeats them ({list_names(names)})" if names else "withdraw those of one source"
    return Question(
        id=sha256(ascii((*pair, is_mirrored)).encode()).digest()[:ID_BYTES].hex(),
        source=router.sources.read_titles()(_source_of(router, pair.layout)),
        text=f"Between {first} and {last} UTC, {finding}. All are billed. If they are copies, {advice}.",
        missing=[_as_missing(calls) for calls in found],
        confirm=partial(router.earlier.delivered.parallel.confirm, pair, is_mirrored=is_mirrored),
        stops_closing=is_mirrored,
    )


def _name_sources(router: Router, pair: SourcePair) -> str:
    title_of = router.sources.read_titles()
    own, other = (title_of(_source_of(router, layout)) or "another source" for layout in pair)
    return f"two {own}" if pair.layout == pair.other else f"{own} and {other}"


def _source_of(router: Router, layout: int) -> str:
    if layout >= PRESETS.stop:
        return source_name(RowSource(0, layout))
    return next((name for name in router.sources.counts.read_partners() if layout in writers_named(name)), "")


def _is_mirrored(found: Sequence[ParallelCalls]) -> bool:
    return any(calls.is_mirrored for calls in found)


def _size_of(found: Sequence[ParallelCalls]) -> Size:
    return sum((Size(calls.calls, calls.seconds) for calls in found), Size())


def _as_missing(calls: ParallelCalls) -> Missing:
    return Missing("parallel_sources", "", calls.first_ms, calls.last_ms + 1, Size(calls.calls, calls.seconds))
