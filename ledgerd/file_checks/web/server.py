"""Serves the page of ``ledgerctl web`` and answers its requests.

Source: docs/settle/invoices.md, "Security".
"""

import asyncio
import importlib.resources
import math
import time
from collections.abc import AsyncIterator
from hashlib import sha256
from pathlib import PurePath
from typing import Final

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from ledger.errors import ConfigError
from ledgerd.base.http.access import Tokens, host_check_middleware
from ledgerd.base.http.errors import ApiError, Forbidden, NotFound
from ledgerd.base.http.json_responses import json_response, problem_middleware, raw_response
from ledgerd.base.http.page_headers import CONTENT_TYPES, HEADERS
from ledgerd.base.http.request_bodies import BODY_MEMORY, BodyMemory, body_chunks, read_body
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import Token
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.file_checks.verdict.profiles import PROFILE_BYTES_MAX, Parties, Profile, format_profile, parse_profile
from ledgerd.file_checks.web.controls import ROLE_NAMES, page_controls
from ledgerd.file_checks.web.messages import ROLES, ListCalls, WritePackage
from ledgerd.file_checks.web.open_checks import FILES_MAX, IDLE_MINUTES, PACKAGE_FILE, OpenCheck, OpenChecks
from ledgerd.file_checks.web.wording import page_error

PAGE_HEADER: Final = "X-Requested-With"
"""Required in every request to the API. A browser sends it for another site only if the server agrees to CORS."""
SHARED_FILES: Final = ("styles/app.css", "lib/controls.js", "lib/dom.js", "lib/theme.js", "mark.svg")
"""The files of the explorer that the page uses."""
EXPIRY_INTERVAL_S: Final = 30
CHECKS: Final = web.AppKey("checks", OpenChecks)
_MEMORY_MIB: Final = web.AppKey("memory_mib", int)


class _ProfileBody(msgspec.Struct):
    choices: Choices
    letter: Parties


def create_app(*, token: str, bytes_max: int, memory_mib: int) -> web.Application:
    """Return the application.

    Args:
        token: what users have to sign in with. Without one, only requests for a loopback name are answered.
        bytes_max: the limit for all files of a check.
        memory_mib: the memory of each check's database; 0 for the default.
    """
    access = _token_middleware(token) if token else host_check_middleware(())
    app = web.Application(middlewares=[problem_middleware, _same_site_middleware, access])
    app[CHECKS] = OpenChecks(bytes_max)
    app[BODY_MEMORY] = BodyMemory()
    app[_MEMORY_MIB] = memory_mib
    app.cleanup_ctx.append(_expire_checks)
    app.on_shutdown.append(_close_checks)
    app.add_routes(
        [
            *_file_routes(),
            web.get("/access", _constant({"needs_token": bool(token)})),
            web.get("/api/form", _constant(_describe_form(bytes_max))),
            web.post("/api/checks", _open_check),
            web.get("/api/checks/{id}", _get_state),
            web.delete("/api/checks/{id}", _delete_check),
            web.post(f"/api/checks/{{id}}/files/{{role:{'|'.join(ROLES)}}}", _upload_file),
            web.post("/api/checks/{id}/keep", _keep_check),
            web.post("/api/checks/{id}/run", _run_check),
            web.post("/api/checks/{id}/calls", _list_calls),
            web.post("/api/checks/{id}/package", _download_package),
            web.post("/api/profile/read", _read_profile),
            web.post("/api/profile/write", _write_profile),
        ]
    )
    return app


def _describe_form(bytes_max: int) -> dict[str, object]:
    limits = {"bytes_max": bytes_max, "files_max": FILES_MAX}
    return {**limits, "profile_bytes_max": PROFILE_BYTES_MAX, "roles": ROLE_NAMES, "settings": page_controls()}


def _constant(document: object) -> Handler:
    async def handle(_request: web.Request) -> web.Response:
        return json_response(document)

    return handle


def _file_routes() -> list[web.RouteDef]:
    root = importlib.resources.files("ledgerd")
    files = {f"/{file.name}": file for file in root.joinpath("file_checks", "web", "static").iterdir()}
    files |= {f"/explorer/{name}": root.joinpath("explorer", name) for name in SHARED_FILES}
    files["/"] = files.pop("/index.html")

    def route(path: str, body: bytes, content_type: str) -> web.RouteDef:
        async def handle(_request: web.Request) -> web.Response:
            return web.Response(body=body, headers={**HEADERS, "Content-Type": content_type})

        return web.get(path, handle)

    types = {path: CONTENT_TYPES.get(PurePath(file.name).suffix) for path, file in files.items()}
    return [route(path, files[path].read_bytes(), kind) for path, kind in types.items() if kind]


@web.middleware
async def _same_site_middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
    is_own = PAGE_HEADER in request.headers and request.headers.get("Sec-Fetch-Site", "same-origin") == "same-origin"
    if request.path.startswith("/api/") and not is_own:
        raise Forbidden("requests from other sites are not allowed")
    return await handler(request)


def _token_middleware(token: str) -> Middleware:
    tokens = Tokens([Token("team", sha256(token.encode()).hexdigest(), ["read"])], now_ms)

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.path.startswith("/api/"):
            tokens.require(request, "read")
        return await handler(request)

    return middleware


async def _expire_checks(app: web.Application) -> AsyncIterator[None]:
    async def expire() -> None:
        while True:
            await asyncio.sleep(EXPIRY_INTERVAL_S)
            app[CHECKS].close_unused(time.monotonic() - IDLE_MINUTES * 60)

    task = asyncio.create_task(expire())
    yield
    task.cancel()
    await _close_checks(app)


async def _close_checks(app: web.Application) -> None:
    app[CHECKS].close_unused(math.inf)


def _find_check(request: web.Request) -> OpenCheck:
    """Return the request's check, if its process is still there. Raises NotFound, at which the page starts afresh."""
    check = request.app[CHECKS].find(request.match_info["id"])
    if check.has_stopped:
        request.app[CHECKS].close(request.match_info["id"])
        raise NotFound("The check has stopped, and its files were deleted")
    return check


async def _read_json[Body](request: web.Request, kind: type[Body]) -> Body:
    body = await read_body(request, content_type="application/json", bytes_max=PROFILE_BYTES_MAX)
    try:
        return msgspec.json.decode(body, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise ApiError(f"Invalid request: {error}") from None


async def _open_check(request: web.Request) -> web.Response:
    return json_response({"id": request.app[CHECKS].open()}, status=201)


async def _get_state(request: web.Request) -> web.Response:
    check = request.app[CHECKS].find(request.match_info["id"])
    return json_response({"step": check.step} if check.step else {"outcome": check.outcome})


async def _keep_check(request: web.Request) -> web.Response:
    request.app[CHECKS].find(request.match_info["id"])
    return json_response({})


async def _delete_check(request: web.Request) -> web.Response:
    request.app[CHECKS].close(request.match_info["id"])
    return json_response({})


async def _upload_file(request: web.Request) -> web.Response:
    # The size is checked before anything is stored, so it has to be known, and must not grow by decompression.
    if request.content_length is None or "Content-Encoding" in request.headers:
        raise ApiError("An upload must have a Content-Length header and no Content-Encoding header")
    role = request.match_info["role"]
    name = request.query.get("name", "")
    await _find_check(request).add_file(role, name, request.content_length, body_chunks(request))
    return json_response({}, status=201)


async def _run_check(request: web.Request) -> web.Response:
    choices = msgspec.structs.replace(await _read_json(request, Choices), memory_mib=request.app[_MEMORY_MIB])
    _find_check(request).start(choices, request.app[CHECKS].running)
    return json_response({}, status=202)


async def _list_calls(request: web.Request) -> web.Response:
    wanted = await _read_json(request, ListCalls)
    return raw_response(bytes(await _find_check(request).ask(wanted)))


async def _download_package(request: web.Request) -> web.StreamResponse:
    letter = await _read_json(request, WritePackage)
    check = _find_check(request)
    await check.ask(letter)
    headers = {"Content-Type": "application/zip", "Cache-Control": "no-store", "X-Content-Type-Options": "nosniff"}
    return web.FileResponse(check.directory / PACKAGE_FILE, headers=headers)


async def _read_profile(request: web.Request) -> web.Response:
    data = await read_body(request, content_type="application/toml", bytes_max=PROFILE_BYTES_MAX)
    try:
        profile = parse_profile(data, request.query.get("name", "profile"))
    except ConfigError as error:
        raise ApiError(page_error(error)) from None
    # The page has lists for each call file, and none for both.
    sides = {f"{side}_columns": profile.choices.for_side(side).columns for side in ("ours", "theirs")}
    return json_response(_ProfileBody(msgspec.structs.replace(profile.choices, columns={}, **sides), profile.letter))


async def _write_profile(request: web.Request) -> web.Response:
    body = await _read_json(request, _ProfileBody)
    data = format_profile(Profile(body.choices, body.letter)).encode()
    try:
        parse_profile(data, "The profile was not saved")
    except ConfigError as error:
        raise ApiError(page_error(error)) from None
    return raw_response(data, content_type="application/toml")
