"""Opens a call file with the profile of the switch that wrote it, before any column is guessed.

Source: docs/connect/switches.md.
"""

import tempfile
from collections.abc import Collection, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple
from zipfile import is_zipfile

from ledger.errors import EncodingError, InputError
from ledger.texts import Setting, Text
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.column_names import normalize_column_name
from ledgerd.base.tables.files import extract_texts
from ledgerd.base.tables.table_file import TableFile, open_table
from ledgerd.cdr.files.document_reader import gunzip_reader, read_up_to
from ledgerd.file_checks.calls.call_columns import CALL_COLUMNS
from ledgerd.file_checks.calls.column_contents import FITTING_SHARE, Column
from ledgerd.file_checks.calls.column_roles import RINGING_MS_MAX
from ledgerd.file_checks.calls.platform_files import PlatformFile, open_call_table
from ledgerd.file_checks.calls.switch_records import RecordConverter
from ledgerd.file_checks.verdict.choices import SWITCHES, CallFileChoices, Choices
from ledgerd.file_checks.verdict.layouts import Layout
from ledgerd.file_checks.verdict.profiles import switch_profile
from ledgerd.rating.decks.deck_choices import NONE

BEGIN_BYTES: Final = 128 * 1024
SAMPLE_LINES: Final = 200
CLOCK_STEP_MS: Final = 2_000
"""By how much a duration may exceed the difference of two times in whole seconds."""
_WITHOUT_PROFILE: Final = Text("To choose the columns yourself, use ", Setting("switch", NONE))


class Switch(NamedTuple):
    """The profile with which a file is read."""

    name: str
    """Empty for the user's own layout."""
    profile: Choices
    layout: Layout
    ignored: int = 0
    """The number of lines that describe no finished call."""
    minutes_west: int | None = None
    """By how much the first record's times are behind UTC; None if the records do not say."""

    @property
    def remark(self) -> str:
        """Return how the file was read, for a report."""
        lines = f", skipping {format_count(self.ignored, 'line')} without a finished call" if self.ignored else ""
        return f"read with the profile for {self.layout.title}{lines}"

    def apply(self, own: CallFileChoices, columns: Sequence[Column]) -> CallFileChoices:
        """Return the user's choices, completed by the profile as far as the file has its columns."""
        by_name = {normalize_column_name(column.name): column for column in columns}
        declared = {}
        for field, names in self.profile.columns.items():
            present = [by_name[key] for key in map(normalize_column_name, names.split("|")) if key in by_name]
            if present:
                declared[field] = next((column for column in present if column.filled), present[0]).name
        declared |= own.columns if self.name else {}
        if supplier := declared.get("supplier") or declared.get("supplier_address"):
            declared.setdefault("trunk", supplier)
        keeps_unit = not self.name or "talk" not in own.columns
        return own._replace(
            columns=declared,
            dates=self.profile.dates or own.dates,
            duration_unit=own.duration_unit or (self.profile.duration_unit if keeps_unit else ""),
            post_dial_unit=own.post_dial_unit or self.profile.post_dial_unit,
        )

    def check_durations(
        self, file: str, column: str, spans_ms: Sequence[int | None], talks_ms: Sequence[int | None]
    ) -> None:
        """Raise InputError if the durations in a column contradict the times of the calls."""
        pairs = [(span, talk) for span, talk in zip(spans_ms, talks_ms, strict=False) if span is not None and talk]
        fitting = sum(-CLOCK_STEP_MS <= span - talk <= RINGING_MS_MAX for span, talk in pairs)
        if fitting < FITTING_SHARE * len(pairs) - 1:
            problem = f"the durations in {column} contradict the times of the calls"
            raise self.misfit(problem, file)

    def misfit(self, problem: str, file: str) -> InputError:
        """Return the error for a file that does not fit the profile."""
        what = f"the file does not fit the profile for {self.layout.title}: {problem}"
        return InputError(what, where=file, hint=_WITHOUT_PROFILE)


class OpenTable(NamedTuple):
    """A call file as a table, with what was recognised in it."""

    sheet: TableFile
    platform: PlatformFile | None = None
    switch: Switch | None = None
    offered: Switch | None = None
    """The file is from this switch, but the user's choices describe it in another way."""


def open_source(files: Sequence[Path], own: CallFileChoices, where: Sequence[str], folder: Path) -> OpenTable:
    """Open call files with the profile that the user chose, or that they fit. Raises ConfigError."""
    if own.layout is not None:
        profile = Choices(columns=dict(own.columns))
        return _open_with(Switch("", profile, own.layout), files, folder, own.encoding)
    if own.switch not in {"", NONE}:
        return _open_with(_included(own.switch), files, folder, own.encoding)
    switch = _recognise_records(files[0])
    if switch is not None and _may_apply(switch, own, where):
        return _open_with(switch, files, folder, own.encoding)
    sheet, platform = open_call_table(files, own, folder)
    if platform is not None:
        return OpenTable(sheet, platform)
    if switch is None and files[0].is_file() and is_zipfile(files[0]):
        switch = _recognise_records(sheet.path)
        if switch is not None and _may_apply(switch, own, where):
            return _open_with(switch, files, folder, own.encoding)
    switch = switch or next((each for each in map(_included, SWITCHES) if _has_header(each, sheet)), None)
    is_applied = switch is not None and _may_apply(switch, own, where)
    return OpenTable(sheet, switch=switch) if is_applied else OpenTable(sheet, offered=switch)


def _included(name: str) -> Switch:
    profile = switch_profile(name)
    assert profile.layout is not None
    return Switch(name, profile, profile.layout)


def _may_apply(switch: Switch, own: CallFileChoices, where: Sequence[str]) -> bool:
    """Return whether the user's choices leave room for a profile. Earlier profiles name the called number."""
    if own.switch == NONE or "called" in own.columns:
        return False
    names = (*own.columns.values(), *where)
    return not (switch.layout.records and any(normalize_column_name(name).startswith("column") for name in names))


def _recognise_records(file: Path) -> Switch | None:
    """Return the switch whose records a file begins with. The table reader reports unreadable files."""
    try:
        if not file.is_file():
            return None
        with file.open("rb") as stream:
            begin = read_up_to(gunzip_reader(stream.read), BEGIN_BYTES)
    except OSError, EncodingError:
        return None
    lines = begin.decode("utf-8-sig", "replace").split("\n")[: -1 if len(begin) >= BEGIN_BYTES else None]
    sample = [text for line in lines[:SAMPLE_LINES] if (text := line.strip())]
    switches = (switch for switch in map(_included, SWITCHES) if switch.layout.records)
    return next((switch for switch in switches if RecordConverter(switch.layout).recognises(sample)), None)


def _missing_columns(layout: Layout, names: Collection[str]) -> list[str]:
    keys = set(map(normalize_column_name, names))
    missing = (each for each in layout.required if keys.isdisjoint(map(normalize_column_name, each.split("|"))))
    return [each.replace("|", " or ") for each in missing]


def _has_header(switch: Switch, sheet: TableFile) -> bool:
    return bool(switch.layout.required) and not _missing_columns(switch.layout, sheet.names)


def _open_with(switch: Switch, files: Sequence[Path], folder: Path, code_page: str) -> OpenTable:
    layout = switch.layout
    name = str(files[0])
    if layout.required:
        names = [name for each in layout.required for name in each.split("|")]
        sheet = open_table(files, CALL_COLUMNS, folder, names, code_page)
        if missing := _missing_columns(layout, sheet.names):
            raise switch.misfit(f"its header lacks {', '.join(missing)}", name)
        return OpenTable(sheet, switch=switch)
    parts = [part.path for file in files for part in extract_texts(file, Path(tempfile.mkdtemp(dir=folder)), code_page)]
    table = folder / "records.csv"
    called = switch.profile.columns.get("called", "")
    try:
        counts = RecordConverter(layout).convert(name, parts, table, called_column=called)
    except InputError as error:
        error.replace_hint(_WITHOUT_PROFILE)
        raise
    sheet = open_table(table, CALL_COLUMNS, folder, layout.column_names())
    switch = switch._replace(ignored=counts.ignored, minutes_west=counts.minutes_west)
    return OpenTable(replace(sheet, name=name), switch=switch)
