"""The process that reads a call file for an import: it counts the calls, and sends them unless it is a preview."""

from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import ExitStack
from itertools import chain, count
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from ledger.errors import ConfigError, EncodingError, LedgerError
from ledgerd.agent.dead_letters.causes import cause_of
from ledgerd.agent.sources.spooler import validate_document
from ledgerd.carrier.backoffice.imports.call_files import Batches, OpenCallFile, open_call_file
from ledgerd.carrier.backoffice.imports.checks.source_messages import StatedCharges
from ledgerd.carrier.backoffice.imports.checks.stated_charges import route_charges
from ledgerd.carrier.backoffice.imports.checks.unread_files import ROW_BYTES
from ledgerd.carrier.backoffice.imports.import_messages import (
    Batch,
    FileNumbers,
    ImportJob,
    ImportReport,
    ImportRequest,
    NewTrunks,
    ReadDocument,
    SampleCall,
)
from ledgerd.carrier.backoffice.imports.rereading.imported_rows import RowDigest
from ledgerd.carrier.installation.reconciliation import Size
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.carrier.mediation.router.step_size import READ_BYTES, READ_DOCUMENTS
from ledgerd.carrier.mediation.sources.switch_names import find_switch_name
from ledgerd.carrier.service.uploads.job_process import Progress, serve_job
from ledgerd.cdr.invalid_record_limit import has_too_many_invalid, too_many_invalid_error
from ledgerd.cdr.platforms.base import TIME_MS_MAX, Adapter, FoundDocument
from ledgerd.cdr.platforms.leg_direction import INCOMING
from ledgerd.cdr.platforms.parsed_calls import CUMULATIVE, Source, SourceCall, encode_call
from ledgerd.cdr.trunks.assigned import IMPORTED, trunks_of_call
from ledgerd.cdr.trunks.declarations import TrunkDeclaration
from ledgerd.file_checks.exports.stated_columns import (
    CHECKED_ROWS_MAX,
    PREVIEWED_ROWS_MAX,
    StatedSampler,
    sampler_for,
    sampler_for_preset,
)
from ledgerd.file_checks.web.messages import Question
from ledgerd.file_checks.web.wording import IMPORT_SECTIONS, page_error
from ledgerd.records.partners.call_routes import talk_seconds

SAMPLE_CALLS: Final = 10
TRUNK_SAMPLE_CALLS: Final = 200
_PARTNER_QUESTION: Final = (
    "This file names no trunks. Enter the partner whose calls it contains, or choose its customer and supplier columns."
)


def run_job(job: ImportJob) -> Iterator[Progress | NewTrunks | Batch | FileNumbers | ImportReport | StatedCharges]:
    """Read a file. The report comes last, except for the charges that the service adds to it."""
    report = ImportReport(choices=job.choices)
    charges = None
    try:
        with ExitStack() as stack:
            charges = yield from _read_calls(job, open_call_file(job, report, stack), report)
    except LedgerError as error:
        report.refusal = page_error(error, IMPORT_SECTIONS)
    yield report
    if charges is not None:
        yield charges


def _read_calls(
    job: ImportJob, file: OpenCallFile, report: ImportReport
) -> Generator[Progress | NewTrunks | Batch | FileNumbers, None, StatedCharges | None]:
    request = job.request
    table = RoutingTable(job.carrier, job.assigned, declared=job.declared)
    # An export has one cursor, so nothing else may query it once its rows are being read.
    sampler = None if report.questions else _sampler_for(file, job, report.platform)
    batches = _in_large_batches(file.read(IMPORTED))
    first_documents, first_percent = next(batches)
    first_documents = [validate_document(file.adapter, document) for document in first_documents]
    report.names_no_trunks = not _names_trunks(file.adapter, first_documents, table)
    if report.names_no_trunks and not (request.partner or report.platform):
        report.questions.append(Question(_PARTNER_QUESTION, []))
    if request.partner and not report.names_no_trunks:
        raise ConfigError("this file names its trunks", hint="Import it without a partner, and assign its trunks")
    trunks = _trunks_for(request, job.declared) if report.names_no_trunks else {}
    table = RoutingTable(job.carrier, job.assigned, declared=trunks | job.declared)
    undeclared = {name: trunk for name, trunk in trunks.items() if name not in job.declared}
    is_storing = not (request.is_preview or report.questions)
    if report.questions:
        sampler = None
    if trunks:
        # Each row gets the name of the partner's trunk, so the first ones have to be read again.
        batches = _in_large_batches(file.read(next(iter(trunks))))
    else:
        batches = chain([(first_documents, first_percent)], batches)
    for documents, percent in batches:
        batch = Batch(int(file.adapter.kind), [], [])
        calls = list[SourceCall]()
        for document in documents:
            source = _parse(file.adapter, document)
            if not _count(source, job, table, report):
                continue
            batch.rows.append(_digest_of(source, file.adapter))
            if isinstance(source, SourceCall):
                calls.append(source)
                if sampler is not None:
                    sampler.add(source)
            if not is_storing:
                continue
            fault = source if isinstance(source, str) else ""
            reading = encode_call(source, document.document) if isinstance(source, SourceCall) else b""
            batch.documents.append(ReadDocument(document.document, document.line, fault, reading))
            if undeclared and isinstance(source, SourceCall):
                yield from _declare_used_trunks(source, undeclared)
        _check_invalid_rows(report)
        if batch.rows:
            batch = _with_trunks(batch, calls)
            yield replace(batch, layout=report.source.layout, begin_ms=report.begin_ms, percent=percent)
        yield Progress("Importing the calls" if is_storing else "Counting the calls", percent)
        if report.questions and report.sample:
            # The answers may change every figure.
            return None
    if is_storing and file.export is not None and (numbers := file.export.record_numbers()):
        yield FileNumbers(numbers)
    report.is_imported = is_storing
    before_ms = TIME_MS_MAX if request.before_ms is None else request.before_ms
    report.doubts = [each for each in report.doubts if each.until_ms > job.oldest_end_ms and each.from_ms < before_ms]
    return None if sampler is None else route_charges(sampler.sample, table, job.region)


def _declare_used_trunks(call: SourceCall, undeclared: dict[str, TrunkDeclaration]) -> Iterator[NewTrunks]:
    """Yield the trunks that this call is the first to need, and remove them from ``undeclared``."""
    fields = {trunk.field for trunk in trunks_of_call(call)}
    if used := [name for name, trunk in undeclared.items() if fields.issuperset(trunk.fields)]:
        yield NewTrunks({name: undeclared.pop(name) for name in used})


def _check_invalid_rows(report: ImportReport) -> None:
    """Raise EncodingError if too many of the rows so far are unreadable."""
    valid = report.calls + report.parts
    invalid = sum(report.unreadable.values())
    if has_too_many_invalid(valid=valid, invalid=invalid):
        raise too_many_invalid_error(EncodingError, valid=valid, invalid=invalid)


def _sampler_for(file: OpenCallFile, job: ImportJob, platform: str) -> StatedSampler | None:
    rows_max = PREVIEWED_ROWS_MAX if job.request.is_preview else CHECKED_ROWS_MAX
    if file.export is None:
        return sampler_for_preset(platform, Path(job.file).stat().st_size // ROW_BYTES, rows_max)
    return sampler_for(file.export.file, file.export.sides["ours"].rows, rows_max)


def _with_trunks(batch: Batch, calls: Sequence[SourceCall]) -> Batch:
    """Return a batch with the trunks and switches of an even sample of its calls."""
    sample = calls[:: len(calls) // TRUNK_SAMPLE_CALLS + 1]
    trunks = {f"{trunk.field}={trunk.value}" for call in sample for trunk in trunks_of_call(call)}
    switches = frozenset(find_switch_name(call.raw) for call in sample) - {""}
    return replace(batch, trunks=switches | trunks, switches=switches)


def _digest_of(source: Source | str, adapter: Adapter) -> RowDigest | None:
    if not isinstance(source, SourceCall) or not adapter.depends_on_options:
        return None
    return RowDigest.of(source, adapter)


def _in_large_batches(batches: Batches) -> Batches:
    """Join batches up to the size of a step of the router, because each one costs several disk syncs."""
    joined = list[FoundDocument]()
    size = 0
    for documents, percent in batches:
        for document in documents:
            joined.append(document)
            size += len(document.document)
            if len(joined) >= READ_DOCUMENTS or size >= READ_BYTES:
                yield joined, percent
                joined = []
                size = 0
    yield joined, 100


def _names_trunks(adapter: Adapter, documents: Sequence[FoundDocument], table: RoutingTable) -> bool:
    """Return whether any of the first rows of a file has a field that shows whose call it is."""
    calls = [call for document in documents if isinstance(call := _parse(adapter, document), SourceCall)]
    has_trunk = any(trunk.value != IMPORTED for call in calls for trunk in trunks_of_call(call))
    return has_trunk or any(table.references.partners_of(call)[0] for call in calls)


def _trunks_for(request: ImportRequest, declared: Mapping[str, TrunkDeclaration]) -> dict[str, TrunkDeclaration]:
    """Return the trunk for the rows of a file that names none, and that for the rows which it marks as inbound."""
    if request.partner is None:
        return {}
    partner = request.partner
    product = request.product
    direction = request.direction
    stem = "_".join(filter(None, (IMPORTED, "from" if direction == INCOMING else "to", partner, product)))
    # The trunk of an earlier import may have been corrected since.
    taken = {
        key
        for key, trunk in declared.items()
        if (trunk.partner, trunk.product, trunk.direction) != (partner, product, direction)
    }
    name = next(name for name in chain([stem], (f"{stem}_{number}" for number in count(2))) if name not in taken)
    return {
        name: TrunkDeclaration(partner=partner, product=product, direction=direction, fields={"trunk": name}),
        f"{name}_inbound": TrunkDeclaration(
            partner=partner, product=product, direction=INCOMING, fields={"incoming_trunk": name}
        ),
    }


def _parse(adapter: Adapter, document: FoundDocument) -> Source | str:
    """Return a parsed document, or why it is invalid."""
    document = validate_document(adapter, document)
    try:
        return document.fault.sentence() if document.fault else document.source or adapter.parse(document.document)
    except EncodingError as error:
        return error.sentence()


def _count(source: Source | str, job: ImportJob, table: RoutingTable, report: ImportReport) -> bool:
    """Add a row to the report, and return whether it is to be stored."""
    if isinstance(source, str):
        cause = cause_of(source)
        report.unreadable[cause] = report.unreadable.get(cause, 0) + 1
        return True
    if not isinstance(source, SourceCall):
        report.parts += 1
        return True
    setup_ms = source.setup_ms or source.end_ms
    seconds = talk_seconds(source)
    if source.end_ms < job.oldest_end_ms:
        report.too_old += 1
        if seconds:
            report.too_old_answered += Size(1, seconds)
            report.too_old_until_ms = max(report.too_old_until_ms, setup_ms + 1)
        return False
    if job.request.before_ms is not None and setup_ms >= job.request.before_ms:
        report.too_new += 1
        return False
    if source.has_more_parts:
        report.parts += 1
        report.seconds += 0 if source.part_durations == CUMULATIVE else seconds
        return True
    report.calls += 1
    report.answered += seconds > 0
    report.seconds += seconds
    report.first_ms = min(report.first_ms or setup_ms, setup_ms)
    report.last_ms = max(report.last_ms, setup_ms)
    owners = set(table.references.partners_of(source)[:2]) - {""}
    for partner in owners - {job.carrier} or owners or {""}:
        report.by_partner[partner] = report.by_partner.get(partner, 0) + 1
    if len(report.sample) < SAMPLE_CALLS:
        report.sample.append(SampleCall(setup_ms=setup_ms, seconds=seconds, caller=source.caller, called=source.callee))
    return True


if __name__ == "__main__":
    serve_job(ImportJob, run_job)
