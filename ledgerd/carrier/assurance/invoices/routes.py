"""The routes for checking a supplier's invoice or call file.

Source: docs/settle/own-records.md, "Check a supplier's invoice".
"""

import asyncio
from functools import partial
from typing import Final

import msgspec
from aiohttp import hdrs, web

from ledger.errors import FieldError, StoreError
from ledgerd.base.http.errors import NotFound, TooLarge
from ledgerd.base.http.request_bodies import read_body, read_json
from ledgerd.base.http.routes import Content, Parameter, Route, file_response
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.carrier.assurance.invoices.checking import (
    CheckRequest,
    CheckResult,
    CheckSettings,
    SupplierFile,
    check_file,
)
from ledgerd.carrier.backoffice.payments.booked_checks import with_bookings
from ledgerd.carrier.backoffice.payments.money_routes import MONEY
from ledgerd.carrier.installation.directory import Chain
from ledgerd.carrier.installation.invoice_checks import FINDINGS, PACKAGE, CheckSummary, StoredChecks
from ledgerd.carrier.service.account_api.page_requests import UPLOAD_BYTES_MAX
from ledgerd.carrier.service.carrier_service import SERVICE
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.carrier.service.uploads.routes import UPLOAD_ID, UPLOAD_PATH, UPLOADS, upload_of
from ledgerd.carrier.service.uploads.uploaded_files import UploadState

CHECKING_ROLES: Final = ("settle", "private")
"""A check shows whether a number was called, and its findings may list calls."""
SETTINGS_BYTES_MAX: Final = 65_536
BODY_BYTES_MAX: Final = UPLOAD_BYTES_MAX * 4 // 3 + SETTINGS_BYTES_MAX


class CheckList(msgspec.Struct, frozen=True):
    """The checks on a chain, the latest first."""

    checks: list[CheckSummary]


def _runner_of(request: web.Request) -> ChainRunner:
    if (runner := request.app[SERVICE].find_chain(request.match_info["chain"])[0]) is None:
        raise NotFound("no such chain", where="chain", actual=request.match_info["chain"])
    return runner


def _find_check(request: web.Request) -> tuple[Chain, CheckSummary]:
    chain = _runner_of(request).chain
    check_id = request.match_info["check_id"]
    check = next((each for each in StoredChecks(chain.settlement).read() if each.id == check_id), None)
    if check is None:
        raise NotFound("no such check", where="check_id", actual=check_id)
    return chain, check


def _list_checks(request: web.Request) -> list[CheckSummary]:
    checks = StoredChecks(_runner_of(request).chain.settlement).read()
    try:
        return with_bookings(checks, request.app[MONEY].books.read())
    except StoreError:
        # Damaged books are reported on the start page, and must not hide the checks.
        return checks


def _with_booking(request: web.Request, check: CheckSummary) -> CheckSummary:
    return next((each for each in _list_checks(request) if each.id == check.id), check)


async def _check(request: web.Request, asked: CheckSettings, file: SupplierFile, actor: str) -> CheckResult:
    result = await check_file(
        request.app[SERVICE],
        _runner_of(request),
        asked,
        file,
        actor=actor,
        is_accepted=lambda check: _with_booking(request, check).is_booked,
    )
    return result if result.check is None else CheckResult(_with_booking(request, result.check), result.outcome)


async def _read_part(chain: Chain, check: CheckSummary, part: str) -> bytes | None:
    secret = read_secret(chain.member_secret)
    return await asyncio.to_thread(StoredChecks(chain.settlement).read_part, check, part, secret)


async def post_check(request: web.Request) -> CheckResult:
    """Check a supplier's file, and store the result."""
    bearer, _ = (request.app[SERVICE].tokens.require(request, role) for role in CHECKING_ROLES)
    _runner_of(request)
    try:
        body = await read_body(request, content_type="application/json", bytes_max=BODY_BYTES_MAX)
        asked = msgspec.json.decode(body, type=CheckRequest)
    except TooLarge:
        raise TooLarge(
            f"the file is larger than {UPLOAD_BYTES_MAX >> 20} MiB", hint="Compress it, or use /v1/uploads"
        ) from None
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise FieldError(f"invalid request: {error}", where="body") from None

    async def run() -> CheckResult:
        file = SupplierFile(asked.file.name, lambda path: path.write_bytes(asked.file.data), show=lambda _: None)
        async with request.app[UPLOADS].running:
            return await _check(request, asked, file, bearer.name)

    # The result is stored even if a proxy closes the connection.
    return await asyncio.shield(run())


async def post_upload_check(request: web.Request) -> UploadState:
    """Start to check an uploaded file. The job's result is that of `postInvoiceCheck`."""
    service = request.app[SERVICE]
    bearer, _ = (service.tokens.require(request, role) for role in CHECKING_ROLES)
    _runner_of(request)
    upload = upload_of(request)
    asked = await read_json(request, CheckSettings, bytes_max=SETTINGS_BYTES_MAX)
    file = SupplierFile(upload.name, upload.copy_to, upload.show)
    return request.app[UPLOADS].start(upload, partial(_check, request, asked, file, bearer.name))


async def get_checks(request: web.Request) -> CheckList:
    """Return the checks on a chain."""
    request.app[SERVICE].tokens.require(request, "settle-read")
    checks = _list_checks(request)
    _, partner = request.app[SERVICE].find_chain(request.match_info["chain"])
    return CheckList([check for check in reversed(checks) if partner in {"", check.partner}])


async def get_check(request: web.Request) -> CheckResult:
    """Return a check, with its findings if the token may see telephone numbers."""
    tokens = request.app[SERVICE].tokens
    tokens.require(request, "settle-read")
    chain, check = _find_check(request)
    findings = await _read_part(chain, check, FINDINGS) if tokens.may_see_numbers(request) else None
    return CheckResult(_with_booking(request, check), None if findings is None else msgspec.json.decode(findings))


async def get_package(request: web.Request) -> web.Response:
    """Return the dispute package of a check."""
    for role in ("settle-read", "private"):
        request.app[SERVICE].tokens.require(request, role)
    if (package := await _read_part(*_find_check(request), PACKAGE)) is None:
        raise NotFound("this check has no dispute package", hint="Check the file again")
    return web.Response(body=package, content_type="application/zip", headers={hdrs.CACHE_CONTROL: "no-store"})


async def post_resolution(request: web.Request) -> CheckSummary:
    """Record that a check's difference is no longer in dispute."""
    bearer = request.app[SERVICE].tokens.require(request, "settle")
    chain, check = _find_check(request)
    if check.state == "disputed":
        StoredChecks(chain.settlement).resolve(check.id, bearer.name, now_ms())
    elif check.state != "resolved":
        raise FieldError("this check has no disputed amount", where="check_id")
    return _find_check(request)[1]


_PATH: Final = "/v1/chains/{chain}/invoice-checks"
_CHAIN: Final = Parameter("chain", str, "The chain of the partner's account.")
_CHECK: Final = (_CHAIN, Parameter("check_id", str, "The check's `id`."))
_EXAMPLE: Final = {"partner": "beta", "file": {"name": "invoice.csv", "data": "RGVzdGluYXRpb24sQW1vdW50ClVLLDEuMDAK"}}
INVOICE_ROUTES: Final = (
    Route(
        "POST",
        _PATH,
        post_check,
        "postInvoiceCheck",
        "Check a supplier's invoice or call file",
        parameters=[_CHAIN],
        body=Content(CheckRequest, example=_EXAMPLE),
        roles=CHECKING_ROLES,
        errors=[404, 503],
    ),
    Route(
        "POST",
        UPLOAD_PATH + "/invoice-checks/{chain}",
        post_upload_check,
        "postUploadCheck",
        "Check an uploaded invoice or call file of a supplier",
        parameters=[UPLOAD_ID, _CHAIN],
        body=Content(CheckSettings, example={"partner": "beta"}),
        roles=CHECKING_ROLES,
        errors=[404],
    ),
    Route(
        "GET",
        _PATH,
        get_checks,
        "getInvoiceChecks",
        "List the checks of suppliers' files",
        parameters=[_CHAIN],
        roles=["settle-read"],
        errors=[404, 503],
    ),
    Route(
        "GET",
        _PATH + "/{check_id}",
        get_check,
        "getInvoiceCheck",
        "Get a check with its findings",
        parameters=_CHECK,
        roles=["settle-read"],
        errors=[404, 503],
    ),
    Route(
        "GET",
        _PATH + "/{check_id}/package",
        get_package,
        "getInvoiceCheckPackage",
        "Download a dispute package",
        parameters=_CHECK,
        responses=file_response("application/zip", "A letter, a workbook and the calls."),
        roles=["settle-read", "private"],
        errors=[404, 503],
    ),
    Route(
        "POST",
        _PATH + "/{check_id}/resolution",
        post_resolution,
        "postInvoiceCheckResolution",
        "Mark a disputed amount as resolved",
        parameters=_CHECK,
        roles=["settle"],
        errors=[400, 404, 503],
    ),
)
