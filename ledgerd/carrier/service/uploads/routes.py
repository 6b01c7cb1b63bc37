"""The routes for uploading a large file, and for following a job on it.

Source: docs/connect/import.md, "The API".
"""

import asyncio
from typing import Final

from aiohttp import web

from ledger.errors import FieldError
from ledgerd.base.http.errors import UnsupportedMediaType
from ledgerd.base.http.request_bodies import body_chunks
from ledgerd.base.http.routes import Binary, Content, Parameter, Route
from ledgerd.carrier.service.carrier_service import SERVICE
from ledgerd.carrier.service.uploads.uploaded_files import UploadedFile, UploadedFiles, UploadState

UPLOADS: Final = web.AppKey("uploads", UploadedFiles)
UPLOAD_PATH: Final = "/v1/uploads/{upload_id}"
UPLOAD_ID: Final = Parameter("upload_id", str, "The upload's `id`.")
WAIT_S: Final = 0.5
_MEDIA_TYPE: Final = "application/octet-stream"


def add_uploads(app: web.Application) -> None:
    """Prepare an application for ``UPLOAD_ROUTES``."""
    app[UPLOADS] = UploadedFiles()
    app.on_shutdown.append(lambda _: app[UPLOADS].delete_all())


def upload_of(request: web.Request) -> UploadedFile:
    """Return the file that a request names. Raises ApiError."""
    bearer = request.app[SERVICE].tokens.require(request, "settle")
    return request.app[UPLOADS].find(request.match_info["upload_id"], bearer.digest or bearer.name)


async def post_upload(request: web.Request) -> UploadState:
    """Store a file for the jobs that follow."""
    bearer = request.app[SERVICE].tokens.require(request, "settle")
    if request.content_type != _MEDIA_TYPE:
        raise UnsupportedMediaType("unsupported content type", where="Content-Type", expected=_MEDIA_TYPE)
    if request.content_length is None:
        raise FieldError("this header is required", where="Content-Length")
    if not request.content_length:
        raise FieldError("the file is empty")
    name = request.query.get("name", "")
    owner = bearer.digest or bearer.name
    return (await request.app[UPLOADS].add(name, owner, request.content_length, body_chunks(request))).state


async def get_upload(request: web.Request) -> UploadState:
    """Return the state of a file's job, after waiting briefly for it to finish."""
    if (job := upload_of(request).job) is not None:
        await asyncio.wait([job], timeout=WAIT_S)
    return upload_of(request).state


async def delete_upload(request: web.Request) -> UploadState:
    """Delete a file, and stop its job."""
    request.app[UPLOADS].delete(file := upload_of(request))
    return UploadState(id=file.state.id)


UPLOAD_ROUTES: Final = (
    Route(
        "POST",
        "/v1/uploads",
        post_upload,
        "postUpload",
        "Upload a call file or an invoice",
        parameters=[Parameter("name", str, "The file's name.", example="calls.csv")],
        body=Content(Binary, "The file, of at most 2 GiB.", media_types=[_MEDIA_TYPE]),
        roles=["settle"],
        errors=[503],
    ),
    Route(
        "GET",
        UPLOAD_PATH,
        get_upload,
        "getUpload",
        "Get the progress or the result of a job on an uploaded file",
        parameters=[UPLOAD_ID],
        roles=["settle"],
        errors=[404],
    ),
    Route(
        "DELETE",
        UPLOAD_PATH,
        delete_upload,
        "deleteUpload",
        "Delete an uploaded file, and stop its job",
        parameters=[UPLOAD_ID],
        roles=["settle"],
        errors=[404],
    ),
)
