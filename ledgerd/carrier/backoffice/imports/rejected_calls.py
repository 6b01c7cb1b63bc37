"""Groups the dead letters of all of a carrier's spools by cause, lists their rows, and acts on a group.

Source: docs/connect/import.md, "Rejected calls".
"""

import asyncio
import codecs
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from functools import lru_cache
from pathlib import Path
from typing import Final, Literal

import msgspec
from aiohttp import web
from msgspec.structs import replace

from ledger.errors import FieldError
from ledger.storage.durable_files import is_present
from ledgerd.agent.call_counts import DISCARDED, DISCARDED_UNDATED, DUPLICATE, RECEIVED, CountChanges
from ledgerd.agent.dead_letters.causes import cause_of
from ledgerd.agent.dead_letters.queue import DeadLetterQueue, QueueEvent, letters_file
from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Content, Parameter, Route, file_response
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.schemas.types import Count
from ledgerd.base.tables.rendering import render_csv
from ledgerd.base.tables.workbooks import escape_formula
from ledgerd.carrier.backoffice.imports.import_progress import format_file_id
from ledgerd.carrier.backoffice.imports.rejected_rows import cells_in, file_of, rejection_of
from ledgerd.carrier.backoffice.imports.replacing import withdraw_replaced_calls
from ledgerd.carrier.backoffice.payments.money_routes import author_of
from ledgerd.carrier.installation.activity import record_activity
from ledgerd.carrier.mediation.duplicates.recorded_copies import RecordedCopy
from ledgerd.carrier.mediation.duplicates.same_call import DOUBT, DOUBT_DETAILS, IDENTICAL_ROWS
from ledgerd.carrier.mediation.routed_calls.fingerprint import layout_of
from ledgerd.carrier.mediation.router.dead_calls import calls_in
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.service.carrier_service import SERVICE, CarrierService
from ledgerd.records.partners.call_routes import decode_slip

EXAMPLES_MAX: Final = 3
RECORDED_COPIES: Final = "possible duplicate that is already recorded"
EQUAL_CALLS: Final = "equal to another recorded call, apart from its Call-ID"
_STOPS_CLOSING: Final = {RECORDED_COPIES: True, EQUAL_CALLS: False}
"""By the cause of each group whose CDRs are recorded, and so are not dead letters."""
_CACHED_SPOOLS: Final = 256
LISTED_ROWS_MAX: Final = 1_000
_ROW_ROLES: Final = ("settle-read", "private")
"""Rows contain telephone numbers."""
_VERBS: Final = {
    "discard": "Discarded", "retry": "Retried", "record": "Recorded", "replace": "Replaced calls with",
    "dismiss": "Dismissed",
}  # fmt: skip
_UNREADABLE_ROW: Final = "a row "
"""Begins the cause of a row in a call export. Such a row is read with its file, so a retry cannot succeed."""


class RecordedDuplicate(msgspec.Struct, frozen=True):
    """A call that a partner's account may have twice."""

    partner: str
    setup_ms: int
    seconds: int
    other_setup_ms: int
    """That of the call which it may repeat."""


class RejectedFile(msgspec.Struct, frozen=True):
    """The part of a group that is from one file."""

    id: str
    """As in `GET /v1/sources`; empty for the CDRs that are not known to be from a file."""
    cdrs: int
    name: str = ""


class RejectedRow(msgspec.Struct, frozen=True, kw_only=True):
    """A rejected CDR."""

    id: str
    """Of its dead letter."""
    cause: str
    file_id: str
    file: str
    sheet: str
    row: int | None
    """As a spreadsheet numbers it; null if it is unknown."""
    column: str
    value: str
    """The cell that cannot be read."""
    cells: dict[str, str]
    """All cells of a row of a call export."""


class RejectedRows(msgspec.Struct, frozen=True):
    """The first rejected CDRs, by file and row."""

    rows: list[RejectedRow]
    total: int
    """How many there are. The download has all."""


class RejectedGroup(msgspec.Struct, frozen=True, kw_only=True):
    """The CDRs that were rejected for one cause."""

    cause: str
    cdrs: int
    retrying: int
    """How many of them are about to be retried."""
    can_retry: bool
    """False for the unreadable rows of a call export, which have to be imported again."""
    partners: list[str]
    """As far as they are known."""
    last_ms: int
    """When the latest one was rejected."""
    may_be_duplicates: bool = False
    """The CDRs resemble recorded calls. Discard them if they are duplicates, and otherwise record them."""
    examples: list[str] = []
    """For up to three possible duplicates, their times and those of the recorded calls."""
    recorded: list[RecordedDuplicate] = []
    """If there are any, the CDRs were recorded before they became doubtful. Withdraw the duplicates, then dismiss."""
    stops_closing: bool = True
    """False if the calls are probably separate ones, so that statements can be signed with them."""
    files: list[RejectedFile] = []
    can_replace: bool = False
    """The CDRs differ from the recorded calls, and may be their corrections."""


class RejectedCalls(msgspec.Struct, frozen=True):
    """The open dead letters, the largest group first."""

    groups: list[RejectedGroup]


class RejectedCallsAction(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What to do with a group."""

    action: Literal["retry", "discard", "record", "replace", "dismiss"]
    """`record` bills possible duplicates as further calls, and `replace` instead of the recorded calls, which it
    withdraws. `dismiss` stops listing those that are already recorded."""
    cause: str
    last_ms: Count
    """That of the group as it was listed. CDRs that were rejected later are left alone."""
    ids: list[str] | None = None
    """Limits the action to these of the group's dead letters, as `ledgerctl dead list` shows them."""
    file: str | None = None
    """Limits the action to the CDRs of the group's file with this ID."""
    always: bool = False
    """With `record`, identical rows in later files of the same source are recorded too."""


def list_rejected(spools: Sequence[Path]) -> list[RejectedGroup]:
    """Return the open dead letters of some spools by cause. Blocks; raises StoreError."""
    groups = list[RejectedGroup]()
    for spool in spools:
        status = letters_file(spool).stat()
        groups += _read_groups(spool, (status.st_ino, status.st_size, status.st_mtime_ns))
    return sorted(_merge(groups), key=lambda group: (-group.cdrs, group.cause))


@lru_cache(_CACHED_SPOOLS)
def _read_groups(spool: Path, _version: tuple[int, ...]) -> list[RejectedGroup]:
    with closing(DeadLetterQueue(spool)) as letters:
        singles = (
            RejectedGroup(
                cause=(cause := cause_of(letter.reason)),
                can_retry=not cause.startswith(_UNREADABLE_ROW),
                cdrs=1,
                retrying=int(letters.is_retry_wanted(letter.id)),
                partners=[route.partner for route in decode_slip(letter.slip).routes] if letter.slip else [],
                last_ms=letter.time_ms,
                files=[RejectedFile(_file_id_of(letter), 1)],
                examples=[f"A CDR {letter.reason.partition(DOUBT_DETAILS)[2]}"] if cause.startswith(DOUBT) else [],
            )
            for letter in letters
        )
        return list(_merge(singles))


def _merge(groups: Iterable[RejectedGroup]) -> Iterator[RejectedGroup]:
    by_cause = defaultdict[str, list[RejectedGroup]](list)
    for group in groups:
        by_cause[group.cause].append(group)
    for cause, alike in by_cause.items():
        files = Counter[str]()
        for file in (file for group in alike for file in group.files):
            files[file.id] += file.cdrs
        yield RejectedGroup(
            files=[RejectedFile(*file) for file in files.items()],
            can_replace=_can_replace(cause),
            cause=cause,
            can_retry=alike[0].can_retry,
            cdrs=sum(group.cdrs for group in alike),
            retrying=sum(group.retrying for group in alike),
            partners=sorted({partner for group in alike for partner in group.partners}),
            last_ms=max(group.last_ms for group in alike),
            may_be_duplicates=cause.startswith(DOUBT),
            examples=[example for group in alike for example in group.examples][:EXAMPLES_MAX],
        )


def _file_id_of(letter: QueueEvent) -> str:
    return format_file_id(number) if (number := file_of(letter)) else ""


def _can_replace(cause: str) -> bool:
    return cause.startswith(DOUBT) and cause != IDENTICAL_ROWS


def _read_file_names(router: Router) -> dict[str, str]:
    log = router.store.sources.files
    watched = {file.number: file.name for file in log.watched() if file.name and file.number}
    imported = {number: file.name for number, file in log.files().items() if file.name}
    return {format_file_id(number): name for number, name in (watched | imported).items()}


def _read_rows(spools: Sequence[Path], names: Mapping[str, str], query: Mapping[str, str]) -> list[RejectedRow]:
    """Return the open dead letters with a query's cause and file. Blocks; raises StoreError."""
    rows = []
    for spool in spools:
        with closing(DeadLetterQueue(spool)) as letters:
            for letter in letters:
                cause = cause_of(letter.reason)
                file_id = _file_id_of(letter)
                if (query.get("cause", cause), query.get("file", file_id)) != (cause, file_id):
                    continue
                rejection = rejection_of(letter)
                row = RejectedRow(
                    id=letter.id,
                    cause=cause,
                    file_id=file_id,
                    file=names.get(file_id, file_id),
                    sheet=rejection.sheet,
                    row=rejection.row or None,
                    column=rejection.column,
                    value=rejection.value,
                    cells=cells_in(letter.data),
                )
                rows.append(row)
    return sorted(rows, key=lambda row: (row.file, row.file_id, row.sheet, row.row or 0))


def _groups_of_copies(router: Router) -> list[RejectedGroup]:
    read = router.store.earlier.delivered.copies.read
    by_cause = {cause: read(stops_closing=stops_closing) for cause, stops_closing in _STOPS_CLOSING.items()}
    return [_group_of_copies(cause, copies) for cause, copies in by_cause.items() if copies]


def _group_of_copies(cause: str, copies: Sequence[RecordedCopy]) -> RejectedGroup:
    return RejectedGroup(
        cause=cause,
        stops_closing=_STOPS_CLOSING[cause],
        cdrs=len({(copy.key, copy.content) for copy in copies}),
        retrying=0,
        can_retry=False,
        partners=sorted({copy.partner for copy in copies}),
        last_ms=max(copy.found_ms for copy in copies),
        recorded=[RecordedDuplicate(copy.partner, copy.setup_ms, copy.seconds, copy.other_setup_ms) for copy in copies],
    )


def _discard(router: Router, letters: DeadLetterQueue, ids: Sequence[str], cause: str) -> int:
    """Discard dead letters. Possible duplicates that no recorded call accounts for in full are retried instead."""
    documents = {id_: letters.get(id_).data for id_ in ids} if cause.startswith(DOUBT) else {}
    again = router.store.earlier.delivered.doubts.discard(documents.values()) if documents else set()
    retried = {id_ for id_, document in documents.items() if document in again}
    _count_discarded(router, (letters.get(id_) for id_ in ids if id_ not in retried))
    time_ms = now_ms()
    return letters.add([QueueEvent("retry" if id_ in retried else "dropped", id_, time_ms) for id_ in ids])


def _count_discarded(router: Router, letters: Iterable[QueueEvent]) -> None:
    """Count the calls that the router has never seen, so that a check of an invoice knows that they are missing."""
    changes = CountChanges()
    for letter in letters:
        for call in calls_in(letter, router.adapters.by_kind, router.table):
            if letter.reason.startswith(DOUBT):
                for outcome in (RECEIVED, DUPLICATE):
                    changes.add(outcome, call.time_ms, call.size.seconds)
            elif not call.is_routed:
                outcome = DISCARDED if call.has_time else DISCARDED_UNDATED
                changes.add_without_duration(outcome, call.time_ms, call.partner)
    with router.vault.transaction() as db:
        changes.save(db, now_ms())


def _select(letters: DeadLetterQueue, asked: RejectedCallsAction) -> Iterator[QueueEvent]:
    for letter in letters:
        is_listed = letter.time_ms <= asked.last_ms and cause_of(letter.reason) == asked.cause
        if is_listed and (asked.ids is None or letter.id in asked.ids) and asked.file in {None, _file_id_of(letter)}:
            yield letter


def _withdraw_replaced(service: CarrierService, asked: RejectedCallsAction, actor: str) -> None:
    """Withdraw the calls that a group's CDRs replace. Blocks; raises LedgerError."""
    with closing(DeadLetterQueue(service.carrier.spool)) as letters:
        documents = [letter.data for letter in _select(letters, asked) if not letters.is_retry_wanted(letter.id)]
    withdraw_replaced_calls(service.router, dict(service.chains), documents, actor)


def apply_action(router: Router, spools: Sequence[Path], asked: RejectedCallsAction) -> int:
    """Apply an action to a group, and return how many calls it affected. Blocks; raises StoreError."""
    if asked.action == "dismiss":
        return router.store.earlier.delivered.copies.dismiss(asked.last_ms, stops_closing=_STOPS_CLOSING[asked.cause])
    count = 0
    time_ms = now_ms()
    for spool in spools:
        with closing(DeadLetterQueue(spool)) as letters:
            ids = [letter.id for letter in _select(letters, asked)]
            if asked.always:
                layouts = {layout_of(file_of(letters.get(id_))) for id_ in ids}
                router.store.earlier.delivered.accept_identical_calls(layouts)
            if asked.action in {"record", "replace"}:
                router.store.earlier.delivered.mark_separate((letters.get(id_).data for id_ in ids), time_ms)
            if asked.action == "discard":
                count += _discard(router, letters, ids, asked.cause)
            elif not asked.cause.startswith(_UNREADABLE_ROW):
                # A second request would replace a CDR that an operator has corrected.
                count += letters.add(
                    [QueueEvent("retry", id_, time_ms) for id_ in ids if not letters.is_retry_wanted(id_)]
                )
    return count


def _spools_of(service: CarrierService) -> list[Path]:
    chains = (runner.chain.spool for name, runner in service.chains.items() if name not in service.closed)
    return [spool for spool in (service.carrier.spool, *chains) if is_present(letters_file(spool))]


async def get_rejected_calls(request: web.Request) -> RejectedCalls:
    """Return the rejected CDRs by cause."""
    service = request.app[SERVICE]
    service.tokens.require(request, "settle-read")
    groups = await asyncio.to_thread(list_rejected, _spools_of(service))
    names = await service.read_router(_read_file_names) if groups else {}
    groups = [
        replace(group, files=[replace(file, name=names.get(file.id, file.id)) for file in group.files])
        for group in groups
    ]
    return RejectedCalls(groups + await service.read_router(_groups_of_copies))


async def _find_rows(request: web.Request) -> list[RejectedRow]:
    service = request.app[SERVICE]
    for role in _ROW_ROLES:
        service.tokens.require(request, role)
    names = await service.read_router(_read_file_names)
    return await asyncio.to_thread(_read_rows, _spools_of(service), names, request.query)


async def get_rejected_rows(request: web.Request) -> RejectedRows:
    """Return the rejected CDRs, each with its file, its row and its bad value."""
    rows = await _find_rows(request)
    return RejectedRows(rows[:LISTED_ROWS_MAX], len(rows))


async def get_rejected_rows_file(request: web.Request) -> web.Response:
    """Return all rejected CDRs as CSV, each with its file, its row, its bad value and its cells."""
    rows = await _find_rows(request)
    names = list(dict.fromkeys(name for row in rows for name in row.cells))
    header = ["File", "Sheet", "Row", "Problem", "Column", "Value", *map(escape_formula, names)]
    lines = (
        [row.file, row.sheet, row.row, row.cause, row.column, row.value, *map(row.cells.get, names)] for row in rows
    )
    body = codecs.BOM_UTF8 + await asyncio.to_thread(render_csv, header, lines)
    headers = {"Content-Disposition": 'attachment; filename="rejected-rows.csv"', "Cache-Control": "no-store"}
    return web.Response(body=body, content_type="text/csv", charset="utf-8", headers=headers)


async def post_rejected_calls(request: web.Request) -> RejectedCalls:
    """Retry, discard or record the CDRs that were rejected for one cause."""
    service = request.app[SERVICE]
    bearer = service.tokens.require(request, "settle")
    asked = await read_json(request, RejectedCallsAction)
    if asked.cause in _STOPS_CLOSING and asked.action != "dismiss":
        hint = "Withdraw the duplicates with a correction, then use the action dismiss"
        raise FieldError("these calls are already recorded", where="action", actual=asked.action, hint=hint)
    if asked.action == "dismiss" and asked.cause not in _STOPS_CLOSING:
        raise FieldError("only possible duplicates that are already recorded can be dismissed", where="action")
    if asked.action == "dismiss" and asked.ids is not None:
        raise FieldError("calls that are already recorded can only be dismissed together", where="ids")
    if asked.action == "record" and not asked.cause.startswith(DOUBT):
        raise FieldError("only possible duplicates can be recorded as they are", where="action", actual=asked.action)
    if asked.always and (asked.action, asked.cause) != ("record", IDENTICAL_ROWS):
        raise FieldError("only identical rows can be recorded for all later files", where="always")
    if asked.action == "replace":
        if not _can_replace(asked.cause):
            raise FieldError("only possible duplicates that differ from a call can replace it", where="action")
        # A change of trunks must not pass one of the calls on meanwhile.
        async with service.moves_lock:
            await asyncio.to_thread(_withdraw_replaced, service, asked, author_of(bearer.name, "").actor)
    async with service.paused_router() as router:
        count = await asyncio.to_thread(apply_action, router, _spools_of(service), asked)
    if count:
        noun = "CDR" if asked.action == "dismiss" else "rejected CDR"
        text = f"{_VERBS[asked.action]} {format_count(count, noun)} ({asked.cause})"
        await asyncio.to_thread(record_activity, service.carrier, "books", text)
    return await get_rejected_calls(request)


_PATH: Final = "/v1/rejected-calls"
_FILTERS: Final = (
    Parameter("cause", str, "Only the CDRs with this cause."),
    Parameter("file", str, "Only the CDRs of the file with this ID."),
)
REJECTED_CALL_ROUTES: Final = (
    Route(
        "GET",
        f"{_PATH}/rows",
        get_rejected_rows,
        "getRejectedRows",
        "List rejected CDRs with their files, rows and bad values",
        parameters=_FILTERS,
        roles=_ROW_ROLES,
        errors=[503],
    ),
    Route(
        "GET",
        f"{_PATH}/export",
        get_rejected_rows_file,
        "getRejectedRowsFile",
        "Download the rejected CDRs",
        responses=file_response("text/csv", "One row per CDR, with its cells."),
        parameters=_FILTERS,
        roles=_ROW_ROLES,
        errors=[503],
    ),
    Route(
        "GET",
        _PATH,
        get_rejected_calls,
        "getRejectedCalls",
        "List rejected CDRs by cause",
        roles=["settle-read"],
        errors=[503],
    ),
    Route(
        "POST",
        _PATH,
        post_rejected_calls,
        "postRejectedCalls",
        "Retry, discard or record the CDRs that were rejected for one cause",
        body=Content(
            RejectedCallsAction, example={"action": "retry", "cause": "unknown mapping", "last_ms": 1798658248814}
        ),
        roles=["settle"],
        errors=[503],
    ),
)
