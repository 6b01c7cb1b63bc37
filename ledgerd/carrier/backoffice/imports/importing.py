"""Imports an uploaded file of the carrier's own calls, which then take the same path as CDRs from any source.

Source: docs/connect/import.md.
"""

import asyncio
import tempfile
from collections.abc import AsyncGenerator, Collection
from contextlib import aclosing
from functools import partial
from itertools import compress
from pathlib import Path
from typing import Final

import msgspec
from aiohttp import web

from ledger.errors import FieldError
from ledger.util.time_units import HOUR_MS
from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Content, Route
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.backoffice.imports.checks.charge_comparison import check_charges
from ledgerd.carrier.backoffice.imports.checks.source_messages import StatedCharges
from ledgerd.carrier.backoffice.imports.import_messages import (
    Batch,
    FileNumbers,
    ImportJob,
    ImportReport,
    ImportRequest,
    NewTrunks,
    ReadDocument,
)
from ledgerd.carrier.backoffice.imports.import_progress import ImportProgress
from ledgerd.carrier.backoffice.imports.rejected_rows import OpenRejections, with_file_note
from ledgerd.carrier.backoffice.imports.rereading.imported_rows import ImportedRows
from ledgerd.carrier.backoffice.imports.running_imports import IMPORTS
from ledgerd.carrier.backoffice.imports.saved_zones import SavedZones
from ledgerd.carrier.backoffice.imports.source_profiles import read_source_profiles, save_source_profile
from ledgerd.carrier.installation.activity import record_activity
from ledgerd.carrier.mediation.routed_calls.manifests import RowSource
from ledgerd.carrier.mediation.routed_calls.table import HISTORY_MS
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.router.step_size import READ_DOCUMENTS
from ledgerd.carrier.mediation.sources.file_log import corrections_decision
from ledgerd.carrier.mediation.sources.source_counts import source_name
from ledgerd.carrier.mediation.trunks.trunks_file import declare_trunk
from ledgerd.carrier.service.carrier_service import SERVICE, CarrierService
from ledgerd.carrier.service.json_requests import as_invalid_input
from ledgerd.carrier.service.uploads.job_process import run_in_process
from ledgerd.carrier.service.uploads.routes import UPLOAD_ID, UPLOAD_PATH, UPLOADS, upload_of
from ledgerd.carrier.service.uploads.uploaded_files import UploadedFile, UploadState
from ledgerd.cdr.platforms.base import FoundDocument
from ledgerd.cdr.platforms.parsed_calls import decode_call
from ledgerd.cdr.redundant_figures import WINDOW_CALLS
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.file_checks.web.open_checks import choose_file_name

BODY_BYTES_MAX: Final = 65_536
BACKLOG_MAX: Final = 2 * READ_DOCUMENTS
"""An import pauses while more documents than this wait for the router, so that new calls are not delayed."""
PAUSE_S: Final = 0.05
_WORKER: Final = "ledgerd.carrier.backoffice.imports.import_worker"
_Message = NewTrunks | Batch | FileNumbers | ImportReport | StatedCharges
_decode: Final = msgspec.msgpack.Decoder(_Message).decode


async def post_import(request: web.Request) -> UploadState:
    """Start to preview or import an uploaded file."""
    service = request.app[SERVICE]
    file = upload_of(request)
    asked = await read_json(request, ImportRequest, bytes_max=BODY_BYTES_MAX)
    try:
        with as_invalid_input():
            choices = msgspec.convert(asked.choices | {"memory_mib": 0}, Choices).checked()
    except msgspec.ValidationError as error:
        raise FieldError(f"invalid request: {error}", where="choices") from None
    job = ImportJob(
        file=choose_file_name(file.name, []),
        request=asked,
        choices=choices,
        saved_profiles=await asyncio.to_thread(read_source_profiles, service.carrier),
        sources=dict(service.platform.sources),
        region=service.platform.region,
        carrier=service.carrier.name,
        assigned=dict(service.trunks.tables),
        declared=dict(service.trunks.declared),
        oldest_end_ms=now_ms() - HISTORY_MS,
    )
    if not asked.is_preview:
        return await request.app[IMPORTS].begin(file, job)
    return request.app[UPLOADS].start(file, partial(import_file, service, file, job, None))


async def import_file(
    service: CarrierService, file: UploadedFile, job: ImportJob, progress: ImportProgress | None
) -> ImportReport:
    """Read a file from its beginning. progress: stores its batches; None for a preview."""
    report = ImportReport(choices=job.choices)
    stored = 0
    reread = 0
    repeated = 0
    rejections = await asyncio.to_thread(OpenRejections, service.carrier.spool)
    with tempfile.TemporaryDirectory(prefix=progress.folder_prefix if progress else "ledgerd-import-") as folder:
        await asyncio.to_thread((progress or file).copy_to, Path(folder, job.file))
        async with aclosing(_read_file(service, Path(folder), job, file, progress)) as messages:
            async for message in messages:
                if isinstance(message, Batch):
                    batch, count = await _check_reread(service, message, job.request)
                    reread += count
                    repeated += await _count_repeated(service, message)
                    if progress is not None:
                        await _note_corrections(service, batch, rejections)
                        await progress.store(message, batch, partial(_store, service), file.state.progress)
                        stored += len(batch.documents)
                elif isinstance(message, NewTrunks):
                    # A resumed import has declared them before, and they may have been corrected since.
                    for name, trunk in message.trunks.items():
                        if name not in service.trunks.declared:
                            await asyncio.to_thread(declare_trunk, service.carrier, name, trunk, may_replace=True)
                    service.reload_trunks()
                elif isinstance(message, StatedCharges):
                    check = await asyncio.to_thread(check_charges, service, message)
                    report.comparison = check.comparison
                    report.doubts = [*report.doubts, *check.doubts]
                    if progress is not None:
                        progress.charges = check
                elif isinstance(message, FileNumbers):
                    if progress is not None:
                        progress.numbers = message.numbers
                else:
                    report = message
                    await asyncio.to_thread(save_source_profile, service.carrier, job, report)
    report.reread = reread
    report.repeated = repeated
    if stored and progress is not None:
        # Only now are all noted rows in the spool.
        await asyncio.to_thread(rejections.settle)
        await service.read_router(partial(_note_source_of_corrections, progress.run.file, rejections.corrected_files))
        text = f"Imported {format_count(stored, 'CDR')} from {progress.run.name or 'a file'}"
        await asyncio.to_thread(record_activity, service.carrier, "books", text, job.request.partner or "")
        if report.refusal:
            report.refusal += f" The import stopped after {format_count(stored, 'CDR')}."
    elif report.calls > rejections.count:
        # A smaller file probably corrects the rejected rows, which belong to hours that have calls.
        report.already_received = await service.read_router(partial(_count_received, report))
    return report


def _count_received(report: ImportReport, router: Router) -> int:
    """Return the answered calls that the service has in the hours of a file."""
    hours = range(report.first_ms // HOUR_MS, report.last_ms // HOUR_MS + 1)
    by_source = router.store.sources.counts.read_hours(now_ms()).values()
    received = [
        (hour, count.calls) for own in by_source for hour, count in own.items() if count.calls and hour in hours
    ]
    # The file before may end in its first hour, or the next one begin in its last.
    only_adjoins = len(hours) > 1 and {hour for hour, _ in received} in ({hours[0]}, {hours[-1]})
    return 0 if only_adjoins else sum(calls for _, calls in received)


def _note_source_of_corrections(file: int, corrected: Collection[int], router: Router) -> None:
    """Note that a file with other columns is no further feed, but corrects the rejected rows of some files."""
    source, *others = (source_name(RowSource(0, number)) for number in (file, *corrected))
    is_new = all(each.number == file or each.source != source for each in router.store.sources.files.files().values())
    if others and source not in others and is_new:
        router.store.sources.files.ignore([corrections_decision(source)])


async def _read_file(
    service: CarrierService, folder: Path, job: ImportJob, file: UploadedFile, progress: ImportProgress | None
) -> AsyncGenerator[_Message]:
    """Yield the reader's messages. It starts again without the saved time zone if that may be another switch's."""
    for is_doubted in (False, True):
        zones = await service.read_router(partial(SavedZones, job, is_doubted))
        is_first = True
        async with aclosing(run_in_process(_WORKER, folder, zones.job, file.show)) as messages:
            async for encoded in messages:
                if isinstance(message := _decode(encoded), ImportReport):
                    await service.read_router(partial(zones.finish, message, progress.run.file if progress else 0))
                elif isinstance(message, Batch):
                    if is_first and await service.read_router(partial(zones.shows_other_switch, message)):
                        break
                    is_first = False
                    zones.trunks |= message.trunks
                yield message
            else:
                return


async def _count_repeated(service: CarrierService, batch: Batch) -> int:
    rows = list(filter(None, batch.rows))
    return await service.read_router(lambda router: ImportedRows(router.vault).count_repeated(rows))


async def _note_corrections(service: CarrierService, batch: Batch, rejections: OpenRejections) -> None:
    """Match the rows of a batch with the rejected rows of earlier files."""

    def note(router: Router) -> None:
        known = ImportedRows(router.vault).find_known(list(filter(None, batch.rows)))
        for (data, _, fault, reading), digest in zip(batch.documents, batch.rows, strict=True):
            if fault:
                rejections.note_rejected(data)
            elif reading:
                rejections.note_call(decode_call(reading, data), is_new=digest not in known)

    if rejections and batch.documents:
        await service.read_router(note)


async def _check_reread(service: CarrierService, batch: Batch, request: ImportRequest) -> tuple[Batch, int]:
    """Return what to store of a batch, and how many of its rows an earlier import read differently."""
    rows = list(filter(None, batch.rows))
    reread = await service.read_router(lambda router: ImportedRows(router.vault).find_reread(rows))
    is_kept = [request.includes_reread or row not in reread for row in batch.rows]
    kept = Batch(batch.kind, list(compress(batch.documents, is_kept)), list(compress(batch.rows, is_kept)))
    return kept, sum(row in reread for row in rows)


async def _store(service: CarrierService, batch: Batch, file: int) -> None:
    while service.router.backlog - service.router.unjoined_document_count > BACKLOG_MAX:  # noqa: ASYNC110 - no event
        await asyncio.sleep(PAUSE_S)
    # The reader has validated every row. The intake needs only the last calls, to compare their times and durations.
    documents = [_as_found(document, file, has_call=False) for document in batch.documents[:-WINDOW_CALLS]]
    documents += [_as_found(document, file, has_call=True) for document in batch.documents[-WINDOW_CALLS:]]
    # After a crash between these two steps, the same settings still import the rows.
    rows = list(filter(None, batch.rows))
    await service.read_router(lambda router: ImportedRows(router.vault).save(rows, now_ms(), file))
    async with service.paused_router() as router:
        await router.intake.keep(router.adapters.by_kind[batch.kind], documents, are_good=True, are_filtered=True)
        router.hurry()


def _as_found(document: ReadDocument, file: int, *, has_call: bool) -> FoundDocument:
    data, line, fault, reading = document
    call = decode_call(reading, data) if has_call and reading else None
    return FoundDocument(data, FieldError(with_file_note(fault, file)) if fault else None, line, call, reading)


IMPORT_ROUTE: Final = Route(
    "POST",
    f"{UPLOAD_PATH}/import",
    post_import,
    "postImport",
    "Preview or import an uploaded file of your own calls",
    parameters=[UPLOAD_ID],
    body=Content(ImportRequest, example={"is_preview": True, "choices": {"timezone": "Europe/London"}}),
    roles=["settle"],
    errors=[404, 503],
)
