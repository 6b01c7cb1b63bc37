"""Describes a carrier's sources, with their files and the hours that they cover, from the sums of the manifests.

Source: docs/connect/import.md, "Sources".
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, Literal

import msgspec

from ledger.storage.durable_files import is_present
from ledger.util.time_units import HOUR_MS
from ledgerd.agent.sources.source_states import SourceState
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.backoffice.imports.import_progress import format_file_id
from ledgerd.carrier.backoffice.imports.source_notes import describe_notes
from ledgerd.carrier.installation.reconciliation import ItemKind, Size, Worth
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.sources.file_log import ImportRun, SourceFile, WatchedFile
from ledgerd.carrier.mediation.sources.kept_files import kept_directory
from ledgerd.carrier.mediation.sources.source_counts import DAY_HOURS, FileRows, Hours
from ledgerd.rating.periods import format_day

WATCHED_FILES_MAX: Final = 1_000
FileState = Literal["importing", "interrupted", "finished", "read", "undoing", "undone"]

STOPPED: Final = "It was stopped, or its file was deleted by an erasure or a restore."


class RowTotals(msgspec.Struct, frozen=True, kw_only=True):
    """What became of some rows. A row counts again if it is sent again or retried."""

    read: int
    """The sum of the others."""
    recorded: int
    """They were passed on to a partner's account."""
    repeated: int
    rejected: int
    """They were unreadable, invalid or possible duplicates."""
    held: int
    """They wait for a trunk, a partner or rates, or expired while they did."""
    skipped: int
    other: int
    """They have no partner, or are parts of calls."""


class SourceView(msgspec.Struct, frozen=True, kw_only=True):
    """A platform, a mapping, or all exports with the same columns."""

    name: str
    rows: RowTotals
    read_ms: int
    """When its last row was read."""
    hours: dict[str, list[int]]
    """For each day in UTC that has any, its calls by the hour of their setup."""
    notes: list[str] = []
    """What was assumed about its calls, or not checked. This stops no closing."""


class FileView(msgspec.Struct, frozen=True, kw_only=True):
    """An imported file, or an export from a watch."""

    id: str
    """Empty until its first row has been read."""
    source: str
    name: str
    """Digits that may be a telephone number are masked. Empty if it is unknown."""
    state: FileState
    """`read`: its rows were stored, but no import has read it to its end, as with a watched export."""
    problem: str = ""
    """Why it is interrupted or delayed, or why it could not be undone."""
    changed_ms: int
    from_ms: int = 0
    """With `until_ms`, the whole hours in which its calls were set up; 0 if it has none."""
    until_ms: int = 0
    rows: RowTotals
    withdrawn: int = 0
    """The records that its undo has withdrawn."""
    unfound: int = 0
    """The sides of its answered calls that the undo did not find in any account."""


class QuestionView(msgspec.Struct, frozen=True, kw_only=True):
    """Calls that may be missing.

    With the kind `misread` they may be wrong, and with `parallel_sources` repeated.
    """

    id: str
    kind: ItemKind
    source: str
    """Empty if it is unknown."""
    text: str
    from_ms: int
    """With `until_ms`, when the calls may have been set up."""
    until_ms: int
    size: Size
    worth: Worth | None
    """At the average price of a side; null if that is unknown."""
    can_confirm: bool
    can_retire: bool
    """The source has had no call since, and can be declared out of use."""
    finding: str
    """What a confirmation states, such as `no calls are missing`."""
    stops_closing: bool = True
    """Whether the periods of these calls cannot be closed until it is decided."""
    can_confirm_permanently: bool = False
    """Whether a confirmation can also stop the comparison of the source's later files."""
    is_size_known: bool = True
    """If not, `size` is one call."""


class SourceList(msgspec.Struct, frozen=True):
    """Where the calls came from."""

    sources: list[SourceView]
    files: list[FileView]
    """All imports, and the last 1,000 watched exports with calls in the chosen span; the latest first."""
    questions: list[QuestionView]
    watches: list[SourceState] = []
    """The state of each source in the configuration."""


def is_resumable(router: Router, run: ImportRun) -> bool:
    """Return whether an import is running, or will be once the service has started. Blocks."""
    return not run.problem and is_present(kept_directory(router.directory) / run.id)


def _totals_of(rows: Iterable[FileRows], files: Sequence[SourceFile], watched: Iterable[WatchedFile]) -> RowTotals:
    fates = Counter[str]()
    for each in rows:
        fates[each.fate] += each.rows
    unreadable = sum(file.unreadable for file in files)
    skipped = sum(file.skipped for file in files) + sum(file.skipped for file in watched)
    return RowTotals(
        read=fates.total() + unreadable + skipped,
        recorded=fates["delivered"],
        repeated=fates["repeated"],
        rejected=fates["rejected"] + unreadable,
        held=max(fates["held"], 0),
        skipped=skipped,
        other=fates["no_partner"] + fates["incomplete"],
    )


class SourceLister:
    """Describes the sources at one moment. Methods block, and raise StoreError."""

    def __init__(self, router: Router, refusals: Mapping[int, str]) -> None:
        """refusals: by file, why it could not be undone."""
        self._router = router
        self._refusals = refusals
        self._log = router.store.sources.files
        self._runs = self._log.runs()
        self._files = self._log.files()
        self._title_of = router.store.sources.read_titles()
        self._spans = router.store.sources.counts.read_spans()
        self._rows = router.store.sources.counts.read_rows()
        self._watched = self._log.watched()
        self._exports = {file.number: file for file in self._watched if file.number}
        self._rows_by_file = defaultdict[int, list[FileRows]](list)
        for rows in self._rows:
            self._rows_by_file[rows.file].append(rows)

    def sources(self, span_ms: tuple[int, int], options: Mapping[str, Any]) -> list[SourceView]:
        """Return the sources with their hours in a span of time, the most recently active first.

        options: the ``[sources]`` table of the configuration.
        """
        noted = {key: list(map(self._name_of, files)) for key, files in self._router.store.sources.notes.read().items()}
        for source, file in self._router.store.sources.charges.read_files():
            noted.setdefault((source, "waiting_charges"), []).append(self._name_of(file))
        notes = describe_notes(noted, self._rows, options)
        hours = self._router.store.sources.counts.read_hours(now_ms())
        views = []
        names = {rows.source for rows in self._rows} | {file.source for file in self._files.values()}
        for name in names | {file.source for file in self._watched}:
            rows = [each for each in self._rows if each.source == name]
            files = [file for file in self._files.values() if file.source == name]
            watched = [file for file in self._watched if file.source == name]
            times_ms = [*(each.read_ms for each in rows), *(file.read_ms for file in watched)]
            view = SourceView(
                name=self._title_of(name),
                rows=_totals_of(rows, files, watched),
                read_ms=max([*times_ms, *(file.changed_ms for file in files)]),
                hours=_by_day(hours.get(name, {}), span_ms),
                notes=notes.get(name, []),
            )
            views.append(view)
        return sorted(views, key=lambda view: (-view.read_ms, view.name))

    def files(self, span_ms: tuple[int, int]) -> list[FileView]:
        """Return what ``SourceList.files`` has."""
        watched = [
            number
            for number in (self._rows_by_file.keys() | self._exports.keys()) - self._files.keys() - {0}
            if (span := self._spans.get(number, span_ms))[0] < span_ms[1] and span[1] > span_ms[0]
        ]
        watched.sort(key=lambda number: -self._read_ms(number))
        views = list(map(self.file, [*self._files, *watched[:WATCHED_FILES_MAX]]))
        for run in (run for run in self._runs if not run.file):
            state, problem = self._state_of_run(run)
            no_rows = _totals_of((), (), ())
            views.append(
                FileView(
                    id="", source="", name=run.name, state=state, problem=problem, changed_ms=run.began_ms, rows=no_rows
                )
            )
        return sorted(views, key=lambda view: -view.changed_ms)

    def file(self, number: int) -> FileView:
        """Describe a file that has rows, or that an import or a watch has read."""
        rows = self._rows_by_file[number]
        watched = self._exports.get(number)
        file = self._files.get(number) or SourceFile(number=number, source=(watched or rows[0]).source, changed_ms=0)
        state, problem = self._state_of(file)
        from_ms, until_ms = self._spans.get(number, (0, 0))
        undo = file.undo if state == "undone" else None
        return FileView(
            id=format_file_id(number),
            source=self._title_of(file.source),
            name=self._name_of(number),
            state=state,
            problem=problem or self._refusals.get(number, ""),
            changed_ms=file.changed_ms or self._read_ms(number),
            from_ms=from_ms,
            until_ms=until_ms,
            rows=_totals_of(rows, [file], [watched] if watched else []),
            withdrawn=undo.withdrawn if undo else 0,
            unfound=undo.unfound if undo else 0,
        )

    def _name_of(self, number: int) -> str:
        file = self._files.get(number)
        watched = self._exports.get(number)
        return (file and file.name) or (watched.name if watched else "")

    def _read_ms(self, number: int) -> int:
        times_ms = [rows.read_ms for rows in self._rows_by_file[number]]
        return max(times_ms) if times_ms else self._exports[number].read_ms

    def _state_of(self, file: SourceFile) -> tuple[FileState, str]:
        if file.is_undoing:
            return "undoing", self._log.delays.get(file.number, "")
        if runs := [run for run in self._runs if run.file == file.number]:
            return self._state_of_run(runs[-1])
        if file.undo is not None and not self._rows_by_file[file.number]:
            return "undone", ""
        return "finished" if file.is_complete else "read", ""

    def _state_of_run(self, run: ImportRun) -> tuple[FileState, str]:
        if is_resumable(self._router, run):
            return "importing", self._log.delays.get(run.id, "")
        return "interrupted", run.problem or STOPPED


def _by_day(hours: Hours, span_ms: tuple[int, int]) -> dict[str, list[int]]:
    days: dict[str, list[int]] = {}
    for hour in sorted(hour for hour in hours if span_ms[0] <= hour * HOUR_MS < span_ms[1]):
        days.setdefault(format_day(hour // DAY_HOURS), [0] * DAY_HOURS)[hour % DAY_HOURS] = hours[hour].rows
    return days
