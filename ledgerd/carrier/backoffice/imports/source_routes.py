"""Runs the imports of an application, and has the route that undoes one.

Source: docs/connect/import.md, "The API".
"""

import re
from typing import Final

import msgspec
from aiohttp import web

from ledgerd.base.http.errors import NotFound
from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Content, Parameter, Route
from ledgerd.carrier.backoffice.imports.importing import import_file
from ledgerd.carrier.backoffice.imports.running_imports import IMPORTS, RunningImports
from ledgerd.carrier.backoffice.imports.source_list import FileView, SourceLister
from ledgerd.carrier.backoffice.imports.undoing import UNDOER, Undoer
from ledgerd.carrier.billing.books.requests import ShortText
from ledgerd.carrier.billing.corrections.corrections import normalize_reason
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.service.carrier_service import SERVICE
from ledgerd.carrier.service.json_requests import as_invalid_input
from ledgerd.carrier.service.uploads.routes import UPLOADS
from ledgerd.file_checks.web.wording import as_sentence, page_text


class UndoRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Why an import is undone."""

    reason: str
    """It is kept with the corrections, so it must not contain a telephone number."""
    person: ShortText = ""
    """Who undoes it, if the token is shared."""


def add_sources(app: web.Application) -> None:
    """Prepare an application that has the uploads for ``SOURCE_ROUTES``, and for imports."""
    app[IMPORTS] = imports = RunningImports(app[SERVICE], app[UPLOADS], import_file)
    app[UNDOER] = undoer = Undoer(app[SERVICE], imports)
    app.on_startup.extend([imports.resume, undoer.start])
    app.on_shutdown.insert(0, imports.note_stopping)
    app.on_shutdown.append(undoer.stop)


def lister_of(request: web.Request, router: Router) -> SourceLister:
    """Return what describes the sources and their files. Blocks; raises StoreError."""
    refusals = {
        number: f"It cannot be undone. {as_sentence(error.what)} {page_text(error.hint_text)}"
        for number, error in request.app[UNDOER].refusals.copy().items()
    }
    return SourceLister(router, refusals)


async def post_undo(request: web.Request) -> FileView:
    """Begin to undo an import; return its file."""
    service = request.app[SERVICE]
    file_id = request.match_info["file_id"]
    bearer = service.tokens.require(request, "settle")
    asked = await read_json(request, UndoRequest)
    if not re.fullmatch(r"[0-7][0-9a-f]{11}", file_id) or not (number := int(file_id, 16)):
        raise NotFound("no such import", where="file_id", actual=file_id)
    with as_invalid_input():
        reason = normalize_reason(asked.reason)
    actor = f"{asked.person.strip()} ({bearer.name})" if asked.person.strip() else bearer.name
    await request.app[UNDOER].begin(number, reason=reason, actor=actor)
    return await service.read_router(lambda router: lister_of(request, router).file(number))


SOURCE_ROUTES: Final = (
    Route(
        "POST",
        "/v1/sources/files/{file_id}/undo",
        post_undo,
        "postImportUndo",
        "Undo an import",
        "The undo continues in the background, also after a restart, until the file's `state` is `undone`.",
        parameters=[Parameter("file_id", str, "The file's `id`, or the `file_id` of an import's result.")],
        body=Content(UndoRequest, example={"reason": "Read in the wrong time zone"}),
        roles=["settle"],
        errors=[404, 503],
    ),
)
