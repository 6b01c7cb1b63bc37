"""Describes the columns of a call file for the Import page: what each is taken for, with sample values."""

import tempfile
from collections.abc import Iterator, Mapping, Sequence
from datetime import timedelta, timezone
from hashlib import sha256
from itertools import islice
from pathlib import Path
from statistics import mode
from typing import Final

from ledger.errors import ConfigError
from ledger.texts import Setting, Text
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.column_names import normalize_column_name
from ledgerd.base.tables.csv_rows import split_row
from ledgerd.base.tables.guesses import Guess, OptionValue
from ledgerd.base.tables.time_columns import is_empty_time, read_time
from ledgerd.carrier.backoffice.imports.import_messages import ImportReport
from ledgerd.cdr.platforms.ip_addresses import parse_ip_address
from ledgerd.file_checks.calls.call_file import COLUMN
from ledgerd.file_checks.calls.partial_records import CALL_ID_CHARACTERS_MIN
from ledgerd.file_checks.calls.switch_files import OpenTable, Switch, open_source
from ledgerd.file_checks.exports.export_file import ExportFile
from ledgerd.file_checks.exports.stated_columns import find_stated_columns
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.file_checks.web.column_lists import column_lists
from ledgerd.file_checks.web.controls import FIELDS
from ledgerd.file_checks.web.messages import ColumnChoice, FileColumns
from ledgerd.file_checks.web.wording import IMPORT_SECTIONS, page_text
from ledgerd.rating.decks.deck_choices import NONE

SAMPLE_VALUES: Final = 3
SAMPLE_CHARACTERS: Final = 40
FIRST_ROWS: Final = 50
NUMBER_DIGITS_MIN: Final = 9
LAYOUT_CHARACTERS: Final = 16
_EACH_SIDE: Final = {
    "sip_code": "SIP response", "q850_cause": "Q.850 cause", "post_dial": "Post-dial delay", "mos": "MOS",
    "r_factor": "R factor", "loss": "Packet loss (%)", "packets_received": "Packets received",
    "packets_lost": "Packets lost", "delay": "Delay (ms)", "jitter": "Jitter (ms)",
}  # fmt: skip
_LABELS: Final = {
    "customer": "Customer (name, trunk or IP)",
    "supplier": "Supplier (name, trunk or IP)",
    "customer_address": "Customer's IP",
    "supplier_address": "Supplier's IP",
    "incoming_called": "Number as received, with tech prefix",
    "outgoing_called": "Number as sent",
    "outgoing_caller": "Caller as sent",
    "outgoing_call_id": "Outgoing Call-ID",
    "last_attempt": "Last attempt",
    "part_number": "Part number",
    "part_flag": "Part flag",
    "charge": "Customer's charge",
    "billed": "Customer's billed duration",
    "supplier_charge": "Supplier's charge",
    "supplier_billed": "Supplier's billed duration",
    **_EACH_SIDE,
    **{f"outgoing_{field}": f"{label}, outgoing side" for field, label in _EACH_SIDE.items()},
}
"""The fields that an import has besides those of the file checks."""
_MAIN_FIELDS: Final = frozenset({"start", "called", "talk", "caller", "customer", "supplier"})
"""They are always shown."""


def describe_export(export: ExportFile, report: ImportReport) -> None:
    """Add to a report how the columns of an export were read."""
    file = export.file
    source = report.source
    used = {field: side.name for field, side in export.side_columns.items()} | dict(file.own.columns)
    used |= {field: column.name for field, column in (export.details.columns | find_stated_columns(file)).items()}
    report.columns = column_lists([file.reading()])["ours"]
    report.columns.columns += [ColumnChoice(field, label, used.get(field, "")) for field, label in _LABELS.items()]
    for choice in report.columns.columns:
        choice.is_used = choice.is_used or bool(choice.column) or choice.field in _MAIN_FIELDS
    cells = {column.name: column.filled for column in file.sample.columns}
    source.layout = _layout_of(cells, file.switch or file.offered_switch)
    source.samples = _samples_of(cells)
    source.switch = file.switch.layout.title if file.switch else ""
    source.is_talk_time_assumed = bool(export.assumed_talk_time)
    source.notes = [page_text(note, IMPORT_SECTIONS) for note in _notes_on(export)]
    report.excluded = export.count_skipped()
    report.doubts = export.doubts()


def describe_refused(path: Path, choices: Choices, report: ImportReport) -> None:
    """Add the columns of a file that was refused, as far as they can be read, so that the user can choose them."""
    with tempfile.TemporaryDirectory() as folder:
        table = _open_any_way(path, choices, Path(folder))
        cells = _first_cells(table) if table else {}
    labels = (FIELDS["ours"] | _LABELS) if cells else {}
    choosable = [ColumnChoice(field, label, is_used=field in _MAIN_FIELDS) for field, label in labels.items()]
    report.columns = FileColumns(list(cells), choosable, [], allows_none=False)
    if table is not None:
        report.source.layout = _layout_of(cells, table.switch or table.offered)
        report.source.samples = _samples_of(cells)


def with_sample_numbers(guess: Guess, samples: Mapping[str, Sequence[str]]) -> Guess:
    """Return a guess about the column of called numbers with a value of each column that it offers."""

    def with_sample(reading: str, options: Mapping[str, OptionValue]) -> str:
        columns = options.get("ours_columns")
        values = samples.get(columns.get("called", ""), ()) if isinstance(columns, dict) else ()
        return f"{reading} (e.g. {values[0]})" if values and guess.subject == COLUMN else reading

    others = tuple(other._replace(reading=with_sample(other.reading, other.options)) for other in guess.alternatives)
    return guess._replace(reading=with_sample(guess.reading, guess.confirm), alternatives=others)


def _open_any_way(path: Path, choices: Choices, folder: Path) -> OpenTable | None:
    own = choices.for_side("ours")
    for each in (own, own._replace(switch=NONE, layout=None)):
        try:
            return open_source([path], each, choices.where, folder)
        except ConfigError:
            continue
    return None


def _first_cells(table: OpenTable) -> dict[str, list[str]]:
    sheet = table.sheet
    with sheet.path.open(encoding="utf-8-sig", errors="replace") as stream:
        lines = islice(stream, sheet.head_lines, sheet.head_lines + FIRST_ROWS)
        rows = [split_row(line.rstrip("\n"), sheet.delimiter) or [] for line in lines]
    return {
        name: [cell for row in rows if place < len(row) and (cell := row[place].strip())]
        for place, name in enumerate(sheet.names)
    }


def _samples_of(cells: Mapping[str, Sequence[str]]) -> dict[str, list[str]]:
    return {
        name: [cell[:SAMPLE_CHARACTERS] for cell in islice(dict.fromkeys(values), SAMPLE_VALUES)]
        for name, values in cells.items()
    }


def _layout_of(cells: Mapping[str, Sequence[str]], switch: Switch | None) -> str:
    """Return what identifies a source: its header, or else the kind of its records or of each column."""
    if switch is not None and switch.name and switch.layout.records:
        return switch.name
    is_unnamed = all(name.startswith("column ") for name in cells)
    parts = [_kind_of(values) if is_unnamed else normalize_column_name(name) for name, values in cells.items()]
    return sha256(" ".join(parts).encode()).hexdigest()[:LAYOUT_CHARACTERS]


def _kind_of(values: Sequence[str]) -> str:
    """Return what a column without a name mostly has, in terms that do not change from one file to the next."""

    def kind(value: str) -> str:
        if parse_ip_address(value):
            return "address"
        if value.removeprefix("+").isdecimal():
            return "number" if len(value) >= NUMBER_DIGITS_MIN else "other"
        return "time" if read_time(value) else "other"

    return mode(map(kind, [value for value in values[:FIRST_ROWS] if not is_empty_time(value)] or [""]))


def _notes_on(export: ExportFile) -> Iterator[str | Text]:
    file = export.file
    if file.switch is not None:
        yield f"the file is {file.switch.remark}"
    if file.switch is not None and (west := file.switch.minutes_west) is not None:
        stated = f"the switch writes its times in {timezone(timedelta(minutes=-west))}"
        yield (
            stated if file.uses_stated_zone else f"{stated}, but they are read in the chosen zone, {file.own.timezone}"
        )
    if file.offered_switch is not None and not export.choices.switch:
        title = file.offered_switch.layout.title
        setting = Setting("switch", file.offered_switch.name)
        yield Text(f"the file fits the profile for {title}. To use it, choose ", setting)
    yield from (Text(guess.statement(), f", because {guess.evidence}") for guess in export.guesses() if guess.evidence)
    if export.ringing:
        yield f"any ringing is billed, because {export.ringing}"
    if export.assumed_talk_time:
        yield export.assumed_talk_time
    if export.has_short_call_ids:
        yield f"Call-IDs under {CALL_ID_CHARACTERS_MIN} characters may not be unique, and are replaced by generated IDs"
    yield from export.details.notes
    if labels := export.unused_labels:
        yield f"these columns are not used: {'; '.join(map(str, labels))}"
    for is_filtered, rows, seconds in export.excluded_rows():
        reason = "excluded by the filter" if is_filtered else "internal, or to an extension, a name or a short code"
        yield f"skipped: {format_count(rows, 'call')} ({seconds / 60:,.1f} minutes), {reason}"
