"""Opens a call file as ``ledgerctl connect`` would, so that its calls have the same identity either way."""

import io
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.errors import ConfigError, EncodingError
from ledgerd.carrier.backoffice.imports.checks.source_messages import FileSource
from ledgerd.carrier.backoffice.imports.import_messages import ZONE_QUESTION, ImportJob, ImportReport
from ledgerd.carrier.backoffice.imports.source_columns import describe_export, describe_refused, with_sample_numbers
from ledgerd.carrier.backoffice.imports.source_profiles import with_saved_profile
from ledgerd.cdr.files.document_reader import PIECE_DOCUMENTS, gunzip_reader, read_beginning, read_documents
from ledgerd.cdr.files.platform_guess import ARCHIVE_MAGICS, LOCAL_TIME_PLATFORMS, guess_platforms
from ledgerd.cdr.platforms.base import Adapter, FoundDocument
from ledgerd.cdr.platforms.mapping.adapter import export_adapter, preset_adapter
from ledgerd.cdr.platforms.mapping.mapping_file import preset_names
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.file_checks.exports.export_file import ExportFile
from ledgerd.file_checks.exports.questions import open_questions, settled_choices
from ledgerd.file_checks.exports.worker import to_documents
from ledgerd.file_checks.verdict.choices import SWITCHES, Choices, add_options
from ledgerd.file_checks.verdict.profiles import Profile, format_profile
from ledgerd.file_checks.web.controls import Control, page_controls
from ledgerd.file_checks.web.findings import answers_to
from ledgerd.file_checks.web.messages import Question
from ledgerd.file_checks.web.wording import IMPORT_SECTIONS, page_text
from ledgerd.rating.decks.deck_choices import NONE

_EXPORT_SETTINGS: Final = (
    "switch", "timezone", "dates", "duration_unit", "part_durations", "post_dial_unit", "ringing", "country",
    "strip_prefix", "direction", "inbound", "where", "encoding",
)  # fmt: skip
_TWO_ZONES: Final = ("UTC", "Asia/Tokyo")

Batches = Iterator[tuple[list[FoundDocument], int]]
"""Documents, with the percentage of the file that has been read."""


class OpenCallFile(NamedTuple):
    """A file with its adapter."""

    adapter: Adapter
    read: Callable[[str], Batches]
    """Takes the trunk of an export's rows that name none."""
    export: ExportFile | None = None


class _Attempt(NamedTuple):
    """A file as some choices read it."""

    file: OpenCallFile | ConfigError
    asked: set[str]
    """The settings that would answer its questions."""


def open_call_file(job: ImportJob, report: ImportReport, stack: ExitStack) -> OpenCallFile:
    """Open a file, and add its source, controls and open questions to ``report``. Raises LedgerError."""
    use = job.request.saved_profile
    file, asked = _try_choices(job, job.choices, report, stack)
    saved = job.saved_profiles.get(report.source.layout)
    choices = job.choices
    # The saved columns may settle a question that would otherwise bring in a saved filter.
    for is_second_step in (False, True):
        is_open = bool(report.questions) or isinstance(file, ConfigError) or _assumes_zone_column(file, choices)
        if saved is None or use == "replace" or (use == "answers" and not is_open):
            break
        wanted = with_saved_profile(job.choices, saved, None if use == "use" else asked if is_second_step else ())
        if wanted != choices:
            stack.close()
            choices = wanted
            file, asked = _try_choices(job, wanted, report, stack)
    # A file with the calls of only one direction raises no question.
    if saved is not None and use == "answers" and saved.inbound and not choices.inbound:
        stack.close()
        choices = replace(choices, inbound=saved.inbound)
        file, _ = _try_choices(job, choices, report, stack)
    if choices != job.choices:
        report.source.notes.insert(0, _saved_note(choices))
    report.source.is_known = saved is not None
    if isinstance(file, ConfigError):
        raise file
    if use != "answers" and not report.questions:
        report.source.profile = format_profile(Profile(_confirmed_choices(job, report.choices, file.export)))
    return file


def _assumes_zone_column(file: OpenCallFile, choices: Choices) -> bool:
    """Return whether only a column gives the times their zone, which an earlier answer may contradict."""
    return not choices.timezone and file.export is not None and file.export.file.zone_column is not None


def _saved_note(choices: Choices) -> str:
    applied = [
        *([f"the time zone {choices.timezone}"] if choices.timezone else []),
        *([f"the filter {', '.join(choices.where)}"] if choices.where else []),
        *(f"removing the prefix {prefix}" for prefix in choices.strip_prefix if prefix != NONE),
    ]
    return f"The profile from an earlier import was used{', with ' if applied else ''}{' and '.join(applied)}."


def _confirmed_choices(job: ImportJob, choices: Choices, export: ExportFile | None) -> Choices:
    """Return the choices with the columns that the user has seen. A guess about the numbers stays one."""
    if export is None:
        return choices
    settled = settled_choices(Path(job.file), export)
    return replace(settled, timezone=choices.timezone, country=choices.country, strip_prefix=choices.strip_prefix)


def _try_choices(job: ImportJob, choices: Choices, report: ImportReport, stack: ExitStack) -> _Attempt:
    path = Path(job.file)
    report.choices = choices
    report.questions = []
    report.source = FileSource()
    report.platform = ""
    report.columns = None
    report.excluded = 0
    report.doubts = []
    # Only the rows of an export can be given a trunk.
    may_be_platform = not (job.request.partner or choices.layout or choices.switch in SWITCHES)
    if may_be_platform and (adapter := _platform_adapter(job, choices.timezone, report)) is not None:
        report.source.layout = report.platform
        return _Attempt(OpenCallFile(adapter, lambda _trunk: _platform_batches(path, adapter, report)), set())
    report.controls = _controls(*_EXPORT_SETTINGS)
    try:
        export = stack.enter_context(
            _open_export(path, add_options(choices, {"country": choices.country or job.region}))
        )
    except ConfigError as error:
        describe_refused(path, choices, report)
        return _Attempt(error, set())
    if export.file.switch is not None:
        # The profile then still applies if the user changes a column.
        choices = report.choices = replace(choices, switch=export.file.switch.name)
    describe_export(export, report)
    if not (export.file.is_zoned or choices.timezone):
        report.questions.append(Question(ZONE_QUESTION, []))
    guesses = [with_sample_numbers(guess, report.source.samples) for guess in open_questions(path, export)]
    report.questions += [
        Question(page_text(guess.statement(), IMPORT_SECTIONS), answers_to(guess, choices)) for guess in guesses
    ]
    answers = (options for guess in guesses for options in (guess.confirm, *(o.options for o in guess.alternatives)))
    return _Attempt(OpenCallFile(export_adapter(), partial(_export_batches, export), export), set().union(*answers))


def _open_export(path: Path, choices: Choices) -> ExportFile:
    """Open an export. Without a chosen zone, a switch's records may state theirs, and a preset's file is in UTC."""
    export = ExportFile(path, choices)
    if choices.timezone or export.file.is_zoned or not export.file.is_from_platform:
        return export
    export.close()
    return ExportFile(path, replace(choices, timezone="UTC"))


def _controls(*fields: str) -> list[Control]:
    return [control for control in page_controls() if control.field in fields]


def _platform_adapter(job: ImportJob, zone: str, report: ImportReport) -> Adapter | None:
    """Return the adapter of the platform that wrote a file; None if it has to be read as an export."""
    with Path(job.file).open("rb") as stream:
        begin = read_beginning(gunzip_reader(stream.read))[0]
    configured = Adapters(job.sources).by_name
    presets = {name: preset_adapter(f"{name}@{zone or 'UTC'}") for name in preset_names() if name not in configured}
    adapters = {**configured, **presets}
    if begin.startswith(ARCHIVE_MAGICS) or not (platforms := guess_platforms(begin, adapters)):
        return None
    name = platforms[0]
    if name in presets and _times_differ(begin, *(preset_adapter(f"{name}@{other}") for other in _TWO_ZONES)):
        report.controls = _controls("timezone")
        report.questions += [] if zone else [Question(ZONE_QUESTION, [])]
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


def _platform_batches(path: Path, adapter: Adapter, report: ImportReport) -> Batches:
    size = path.stat().st_size
    report.excluded = 0
    with path.open("rb") as stream:
        for chunk in read_documents(adapter, gunzip_reader(stream.read)):
            report.excluded += len(chunk.left_out)
            yield chunk.found, 100 * stream.tell() // size


def _export_batches(export: ExportFile, trunk: str) -> Batches:
    rows = export.rows(trunk)
    total = export.sides["ours"].rows
    while batch := list(islice(rows, PIECE_DOCUMENTS)):
        yield to_documents(batch), min(100, 100 * batch[-1].number // total)
