"""Finds the calls that a source may have, but has not delivered. Most doubts stop a closing until a person decides.

Source: docs/connect/import.md, "What stops a closing".
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from ledger.util.time_units import QUARTER_HOUR_MS
from ledgerd.base.runtime.clock import format_time
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.installation.reconciliation import ItemKind, Size
from ledgerd.carrier.reconciliation.findings import Finding
from ledgerd.carrier.routed_calls.manifests import RowSource
from ledgerd.carrier.router.router import Router
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.sources.dropped_copies import DroppedGroup
from ledgerd.carrier.sources.file_log import FailedFile, ImportRun, SkippedRows, without_numbers
from ledgerd.carrier.sources.gaps.empty_hours import (
    COMPARED_DAYS,
)
from ledgerd.carrier.sources.kept_files import kept_directory
from ledgerd.carrier.sources.service.checks.charge_figures import describe_figures, value_differences
from ledgerd.carrier.sources.service.checks.removed_files import find_removed_files
from ledgerd.carrier.sources.service.checks.unread_files import (
    ROW_BYTES,
    Problem,
    UnreadFile,
    digest_of,
    estimate_rows,
    find_unread_files,
    name_of_input,
)
from ledgerd.carrier.sources.service.source_facts import SourceFacts
from ledgerd.carrier.sources.source_counts import HourCount, source_name
from ledgerd.intake.agent.call_counts import DELIVERED, RECEIVED, read_call_counts
from ledgerd.intake.agent.inputs.file_summary import DoubtSubject
from ledgerd.intake.agent.inputs.watched_files import FolderSettings, FollowedFileSettings, parse_file_watch_settings
from ledgerd.intake.cdr.rows.export_ids import FILE_BITS
from ledgerd.rating.periods import Days

ID_BYTES: Final = 4
NAMED_FILES_MAX: Final = 3
ESTIMATED: Final = frozenset({"silent_days", "unread_files", "unfinished_import"})
STOPPED: Final = "It was stopped, or its file was deleted by an erasure or a restore."
_FILE_TEXTS: Final[dict[Problem, str]] = {
    "failed": "The watch {watch} could not read {files} to the end. Each file is in failed/, beside its reason. Fix "
    "the cause and move it back, or import it. If the watch has since read a good copy under the same name, delete the "
    "one in failed/.",
    "unmatched": "The watch {watch} does not read {files}, which may contain calls. Import each file, or give it a "
    "name and a place that the watch reads.",
    "empty": "The watch {watch} found nothing in {files}, not even column names, so a transfer may have failed. Send "
    "each file again, then remove the empty one from done/.",
    "stuck": "The watch {watch} should have read {files} by now. Check the permissions, and the service log.",
}
_DOUBT_TEXTS: Final[dict[DoubtSubject, str]] = {
    "short_numbers": "Answered calls to names or to numbers of up to six digits, such as extensions and short codes, "
    "were skipped in {source}. If a partner is charged for them, add a credit or debit note, or import them with "
    "their full numbers.",
    "ringing": "The durations in {source} seem to include ringing, which is then billed as talk time. If the switch "
    "can export answer times or talk times, undo these files and import them with that column.",
    "talk_time": "Nothing shows whether the durations in {source} include ringing, so they are billed as talk time. "
    "Compare one call with the switch. If they include it, undo these files and import them with answer times or talk "
    "times. The value is that of ten seconds for each call.",
    "charges": "The switch's own charges or billed durations in {source} differ from those by your rates. Check the "
    "columns, trunks and rates. The import preview of a file shows both amounts by account and day.",
    "zero_durations": "Many calls in {source} have an answer time, but no duration. They count as answered, so any "
    "minimum duration or connection fee is billed. If they failed, undo these files, and import them with a status "
    "column or with a filter that excludes these rows.",
    "outcomes": "Some rows of {source} have a duration and an unknown status or record type, which differs from that "
    "of other calls. They are billed as answered calls. If they are not, undo these files, and import them with a "
    "filter that excludes these rows.",
    "failovers": "Unanswered rows of {source} are followed at once by a row with the same numbers. Each counts as a "
    "call, so if the switch was trying another route, your customers' answer ratios are too low. No amount depends on "
    "it. If the switch can export Call-IDs or mark the last attempt, undo these files and import them with that "
    "column.",
}
_DOUBT_KINDS: Final[dict[DoubtSubject, ItemKind]] = {
    "short_numbers": "skipped_rows",
    "ringing": "misread",
    "talk_time": "misread",
    "charges": "misread",
    "zero_durations": "misread",
    "outcomes": "misread",
    "failovers": "unclear_attempts",
}


class Question(NamedTuple):
    """Calls that a source may lack."""

    id: str
    """Stays the same while the question is open."""
    source: str
    text: str
    missing: Sequence[Finding]
    """All of one kind."""
    confirm: Callable[[], None] | None = None
    """Notes that no calls are missing; None if that cannot be decided. Blocks; raises StoreError."""
    retire: Callable[[], None] | None = None
    """Notes that the source is no longer used; None unless it has been silent since."""
    is_task: bool = True
    """False if it concerns only the statements of its days."""
    stops_closing: bool = True


def question_id(*parts: object) -> str:
    """Return the ID of the question about something."""
    return sha256(ascii(parts).encode()).digest()[:ID_BYTES].hex()


def format_minute(time_ms: int) -> str:
    """Return a time in UTC, without its seconds and zone."""
    return format_time(time_ms)[:16].replace("T", " ")


class SourceQuestions:
    """Finds the questions at one moment. Methods block, and raise StoreError."""

    def __init__(self, facts: SourceFacts) -> None:
        self._facts, self._router, self._sources = facts, facts.router, facts.router.sources
        self._log, self._files, self._now_ms = self._sources.files, facts.files, facts.now_ms

    def _size_of_rows(self, rows: int) -> Size:
        """Return the answered calls that some unread rows probably have."""
        totals = self._facts.totals
        if not totals.calls:
            return Size(rows)
        calls = max(rows * totals.calls // totals.rows, 1)
        return Size(calls, calls * totals.seconds // totals.calls)

    def unread(
        self, watches: Sequence[FolderSettings | FollowedFileSettings], errors: Mapping[str, str]
    ) -> list[Question]:
        """Return the questions about what has not reached the spool. errors: by watch, why it fails."""
        return [
            *map(self._about_run, self._log.runs()),
            *self._about_undos(),
            *self._about_files(watches, errors),
        ]

    def unrecorded(self, partner: str = "") -> list[Question]:
        """Return the questions about rows that were skipped, dropped or doubted.

        partner: leave out the doubts that do not concern it.
        """
        doubts = list(self._about_doubts())
        unrelated = self._sources.counts.read_unrelated(partner, self._router.table) if doubts and partner else ()
        own = (doubt for doubt in doubts if doubt.source not in unrelated)
        return [*map(self._about_skipped, self._log.skipped()), *own, *self._about_dropped()]

    def _about_run(self, run: ImportRun) -> Question:
        stored = self._sources.counts.count_calls(run.file) if run.file else HourCount(0, 0, 0)
        if stored.calls and 0 < run.percent < 100:
            left = (100 - run.percent) / run.percent
            size = Size(max(round(stored.calls * left), 1), round(stored.seconds * left))
        else:
            size = self._size_of_rows(max(run.size * (100 - run.percent) // 100 // ROW_BYTES, 1))
        is_running, delay = is_resumable(self._router, run), self._log.delays.get(run.id, "")
        kind: ItemKind = "waiting" if is_running and not delay else "unfinished_import"
        text = f"The import of {run.name} " + (
            f"is waiting, and continues by itself. {delay}"
            if is_running
            else f"did not finish. {run.problem or STOPPED} Import the file again."
        )
        return Question(
            id=question_id("import", run.id),
            source=self._files[run.file].source if run.file in self._files else "",
            text=text,
            missing=[Finding(kind, "", 0, run.began_ms, size)],
            confirm=None if is_running else partial(self._log.save, ended=[run.id]),
        )

    def _about_undos(self) -> Iterator[Question]:
        for number, file in self._files.items():
            if file.undo is not None and file.is_undoing:
                delay, size = self._log.delays.get(number, ""), Size(max(file.undo.calls, 1), file.undo.seconds)
                text = (
                    f"Undoing the import of {self._facts.name_of(number)} is delayed, and continues by itself. {delay}"
                )
                missing = Finding("undoing" if delay else "waiting", "", 0, self._now_ms, size)
                yield Question(question_id("undo", number), file.source, text, [missing])

    def _about_files(
        self, watches: Sequence[FolderSettings | FollowedFileSettings], errors: Mapping[str, str]
    ) -> Iterator[Question]:
        groups = defaultdict[tuple[str, Problem], list[UnreadFile]](list)
        imported = {(file.size, file.digest) for file in self._files.values() if file.is_complete}
        sizes = {size for size, _ in imported}
        for file in find_unread_files(watches, self._now_ms):
            is_imported = file.size in sizes and any(digest_of(file).startswith(own) for _, own in imported)
            if not (is_imported or self._log.is_ignored(name_of_input(file))):
                is_stuck = file.problem == "waiting" and errors.get(file.watch)
                groups[file.watch, "stuck" if is_stuck else file.problem].append(file)
        failed = [file for (_, problem), files in groups.items() if problem == "failed" for file in files]
        directories = {each.name: each.directory for each in watches if isinstance(each, FolderSettings)}
        if removed := find_removed_files(self._log, failed, directories, imported):
            yield self._about_removed(removed)
        for (watch, problem), files in groups.items():
            kind: ItemKind = "waiting" if problem == "waiting" else "unread_files"
            inputs = sorted(map(name_of_input, files))
            yield Question(
                id=question_id("files", inputs),
                source="",
                text=_describe_files(watch, problem, files),
                missing=[Finding(kind, "", 0, f.modified_ms + 1, self._size_of_rows(estimate_rows(f))) for f in files],
                confirm=partial(self._log.ignore, inputs),
            )
        for watch in (each.name for each in watches if errors.get(each.name) and (each.name, "stuck") not in groups):
            if not self._log.is_ignored(name := f"{watch}/{errors[watch]}".encode(errors="replace")):
                text = f"The watch {watch} cannot read its files. The doctor and the service log show why."
                missing = [Finding("unread_files", "", 0, self._now_ms, Size(1))]
                yield Question(question_id("watch", name), "", text, missing, partial(self._log.ignore, [name]))

    def _about_removed(self, files: Sequence[FailedFile]) -> Question:
        keys = sorted(file.key for file in files)
        return Question(
            id=question_id("removed", keys),
            source="",
            text=f"A watch could not read {list_names(file.name for file in files)}. Each file has since been removed "
            "from failed/. Send it again, or import it.",
            missing=[Finding("unread_files", "", 0, f.modified_ms + 1, self._size_of_rows(f.rows)) for f in files],
            confirm=partial(self._log.save_failed_files, forgotten=keys),
        )

    def _about_skipped(self, skipped: SkippedRows) -> Question:
        calls, place = (
            format_count(skipped.calls, "answered call"),
            self._facts.title_of(skipped.source) or self._facts.name_of(skipped.file),
        )
        if skipped.reason == "too_old":
            text = f"{calls} of {place} could not be imported: calls must be less than a year old."
        else:
            text = (
                f"{calls} of {place} could not be imported: an earlier import read the same rows differently, e.g. in "
                "another time zone. If that import was wrong, undo it and import the file again."
            )
        size = Size(skipped.calls, skipped.seconds)
        return Question(
            id=question_id("skipped", *skipped),
            source=self._files[skipped.file].source if skipped.file in self._files else skipped.source,
            text=text,
            missing=[Finding("skipped_rows", "", skipped.from_ms, skipped.until_ms, size)],
            confirm=partial(self._log.accept_skipped, [skipped]),
            is_task=skipped.reason != "too_old",
        )

    def _about_doubts(self) -> Iterator[Question]:
        for (source, subject), doubts in self._sources.doubts.read().items():
            kind, text = _DOUBT_KINDS[subject], _DOUBT_TEXTS[subject].format(source=self._facts.title_of(source))
            missing = [Finding(kind, "", d.from_ms, d.until_ms, Size(d.calls, d.seconds)) for d in doubts.values()]
            if subject == "charges":
                figures = self._sources.doubts.read_figures(source)
                text += describe_figures(each for own in figures.values() for each in own)
                values = value_differences([figures[file] for file in doubts])
                missing = [
                    calls._replace(price=value, wording="other_charges") if value else calls
                    for calls, value in zip(missing, values, strict=True)
                ]
            if names := {self._facts.name_of(file) for file in doubts if file}:
                text += f" This concerns {list_names(names)}."
            yield Question(
                id=question_id("doubt", source, subject),
                source=source,
                text=f"{text} A confirmation also applies to later files.",
                missing=missing,
                confirm=partial(self._sources.doubts.accept, source, subject),
            )

    def _about_dropped(self) -> Iterator[Question]:
        by_file = defaultdict[int, list[DroppedGroup]](list)
        for group in self._sources.dropped.read():
            by_file[group.file].append(group)
        for file, groups in by_file.items():
            places = {
                self._facts.name_of(each.source) if each.source >> FILE_BITS else "your platform" for each in groups
            }
            start, end = format_minute(groups[0].slot_ms), format_minute(groups[-1].slot_ms + QUARTER_HOUR_MS)
            text = (
                f"Undoing the import of {self._facts.name_of(file)} has withdrawn calls whose CDRs from "
                f"{', '.join(sorted(places)[:NAMED_FILES_MAX])} were dropped as duplicates. Import the file again, or "
                f"send the CDRs of {start} to {end} UTC again."
            )
            missing = [
                Finding(
                    "dropped_copies", "", each.slot_ms, each.slot_ms + QUARTER_HOUR_MS, Size(each.calls, each.seconds)
                )
                for each in groups
            ]
            source = source_name(RowSource(0, file)) if file >> FILE_BITS else ""
            yield Question(
                question_id("dropped", file), source, text, missing, partial(self._sources.dropped.dismiss, file)
            )


def is_resumable(router: Router, run: ImportRun) -> bool:
    """Return whether an import is running, or will be once the service has started. Blocks."""
    return not run.problem and (kept_directory(router.directory) / run.id).exists()


def _describe_files(watch: str, problem: Problem, files: Sequence[UnreadFile]) -> str:
    if problem == "waiting":
        return ""
    names = (without_numbers(Path(file.path).name.encode(errors="replace").decode()) for file in files)
    return _FILE_TEXTS[problem].format(watch=watch, files=list_names(names))


def list_names(unsorted: Iterable[str]) -> str:
    """Return the first few names in order, and the number of the others."""
    names = sorted(unsorted)
    more = f" and {len(names) - NAMED_FILES_MAX:,} more" if len(names) > NAMED_FILES_MAX else ""
    return ", ".join(names[:NAMED_FILES_MAX]) + more


async def find_unread(service: CarrierService) -> list[Question]:
    """Return the questions about imports and watched files. Raises StoreError."""
    tables = service.platform.watch.items()
    watches = [parse_file_watch_settings(name, table) for name, table in tables if {"directory", "follow"} & set(table)]
    states = msgspec.json.decode(service.intake.api.health().body).get("watches", {}) if watches else {}
    errors = {name: state["error"] for name, state in states.items()}
    return await service.read_router(lambda router: SourceQuestions(SourceFacts(router)).unread(watches, errors))


def estimate_for(partner: str, days: Days, missing: Sequence[Finding], router: Router) -> list[Finding]:
    """Return the missing calls, with the estimates reduced to a partner's share of the traffic. Blocks."""
    received, own = Size(), Size()
    for count in read_call_counts(router.vault, days[0] - COMPARED_DAYS, days[1]):
        if count.outcome == RECEIVED:
            received += Size(count.calls, count.seconds)
        elif (count.outcome, count.partner) == (DELIVERED, partner):
            own += Size(count.calls, count.seconds)
    if not (0 < own.calls < received.calls and received.seconds):
        return list(missing)

    def share_of(size: Size) -> Size:
        return Size(-(-size.calls * own.calls // received.calls), -(-size.seconds * own.seconds // received.seconds))

    return [calls._replace(size=share_of(calls.size)) if calls.kind in ESTIMATED else calls for calls in missing]
