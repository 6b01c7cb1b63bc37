"""Opens a call file as ``ledger-agent connect`` would, so that its calls have the same identity either way."""

from __future__ import annotations

import io
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from ledger.errors import EncodingError
from ledgerd.agent.discovery.platform_guess import ARCHIVE_MAGICS, LOCAL_TIME_PLATFORMS, guess_platforms
from ledgerd.agent.intake.document_reader import PIECE_DOCUMENTS, gunzip_reader, read_beginning, read_documents
from ledgerd.carrier_service.intake.import_messages import ImportJob, ImportReport
from ledgerd.cdr.platforms.base import Adapter, FoundDocument
from ledgerd.cdr.platforms.mapping.adapter import export_adapter, preset_adapter
from ledgerd.cdr.platforms.mapping.mapping_file import preset_names
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.file_checks.exports.export_file import ExportFile
from ledgerd.file_checks.exports.questions import open_questions
from ledgerd.file_checks.exports.worker import to_documents
from ledgerd.file_checks.verdict.choices import add_options
from ledgerd.file_checks.web.column_lists import column_lists
from ledgerd.file_checks.web.controls import Control, page_controls
from ledgerd.file_checks.web.findings import answers_to
from ledgerd.file_checks.web.messages import ColumnChoice, Question
from ledgerd.file_checks.web.wording import page_text

_ZONE_QUESTION: Final = "The times in this file have no time zone. Choose it in the “Time zone” setting."
_SIDE_LABELS: Final = {"customer": "Customer (name, trunk or IP)", "supplier": "Supplier (name, trunk or IP)"}
_TWO_ZONES: Final = ("UTC", "Asia/Tokyo")

Batches = Iterator[tuple[list[FoundDocument], int]]
"""Documents, with the percentage of the file that has been read."""


class OpenCallFile(NamedTuple):
    """A file with its adapter."""

    adapter: Adapter
    read: Callable[[str], Batches]
    """Takes the trunk of an export's rows that name none."""


def open_call_file(job: ImportJob, report: ImportReport, stack: ExitStack) -> OpenCallFile:
    """Open a file, and add its controls and open questions to ``report``. Raises LedgerError."""
    path = Path(job.file)
    # Only the rows of an export can be given a trunk.
    if not job.request.partner and (adapter := _platform_adapter(job, report)) is not None:
        return OpenCallFile(adapter, lambda _trunk: _platform_batches(path, adapter))
    report.controls = _controls(
        "timezone", "dates", "duration_unit", "part_durations", "country", "strip_prefix", "direction", "where"
    )
    defaults = {"timezone": job.choices.timezone or "UTC", "country": job.choices.country or job.region}
    export = stack.enter_context(ExportFile(path, add_options(job.choices, defaults)))
    report.columns = column_lists([export.file.reading()])["ours"]
    for role, label in _SIDE_LABELS.items():
        column = export.side_columns[role].name if role in export.side_columns else ""
        report.columns.columns.append(ColumnChoice(role, label, column, is_used=bool(column)))
    if not (export.file.is_zoned or job.choices.timezone):
        report.questions.append(Question(_ZONE_QUESTION, []))
    for guess in open_questions(path, export):
        report.questions.append(Question(page_text(guess.statement()), answers_to(guess, job.choices)))
    return OpenCallFile(export_adapter(), partial(_export_batches, export))


def _controls(*fields: str) -> list[Control]:
    return [control for control in page_controls() if control.field in fields]


def _platform_adapter(job: ImportJob, report: ImportReport) -> Adapter | None:
    """Return the adapter of the platform that wrote a file; None if it has to be read as an export."""
    with Path(job.file).open("rb") as stream:
        begin = read_beginning(gunzip_reader(stream.read))[0]
    configured, zone = Adapters(job.sources).by_name, job.choices.timezone
    presets = {name: preset_adapter(f"{name}@{zone or 'UTC'}") for name in preset_names() if name not in configured}
    adapters = {**configured, **presets}
    if begin.startswith(ARCHIVE_MAGICS) or not (platforms := guess_platforms(begin, adapters)):
        return None
    name = platforms[0]
    if name in presets and _times_differ(begin, *(preset_adapter(f"{name}@{other}") for other in _TWO_ZONES)):
        report.controls = _controls("timezone")
        report.questions += [] if zone else [Question(_ZONE_QUESTION, [])]
    elif name in LOCAL_TIME_PLATFORMS and name not in job.sources:
        # These adapters take their zone only from the service's configuration.
        readers = [Adapters({name: {"timezone": other}}).by_name[name] for other in _TWO_ZONES]
        if _times_differ(begin, *readers):
            return None
    report.platform = name
    return adapters[name]


def _times_differ(begin: bytes, first: Adapter, second: Adapter) -> bool:
    """Return whether two adapters read different times from the beginning of a file."""
    return list(_ends_ms(begin, first)) != list(_ends_ms(begin, second))


def _ends_ms(begin: bytes, adapter: Adapter) -> Iterator[int]:
    lines = io.BytesIO(begin[: begin.rfind(b"\n") + 1] or begin)
    for row in next(read_documents(adapter, lines.read)).found:
        with suppress(EncodingError):
            source = adapter.parse(row.document)
            if (call := source if isinstance(source, SourceCall) else source.call) is not None:
                yield call.end_ms or call.setup_ms


def _platform_batches(path: Path, adapter: Adapter) -> Batches:
    size = path.stat().st_size
    with path.open("rb") as stream:
        for chunk in read_documents(adapter, gunzip_reader(stream.read)):
            yield chunk.found, 100 * stream.tell() // size


def _export_batches(export: ExportFile, trunk: str) -> Batches:
    rows, total = export.rows(trunk), export.sides["ours"].rows
    while batch := list(islice(rows, PIECE_DOCUMENTS)):
        yield to_documents(batch), min(100, 100 * batch[-1].number // total)
