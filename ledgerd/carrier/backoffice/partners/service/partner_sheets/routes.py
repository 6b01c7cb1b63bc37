"""The route that previews a spreadsheet of partners, and adds them."""

import asyncio
from collections.abc import Sequence
from typing import Final

import msgspec
from aiohttp import web

from ledger.errors import ConfigError
from ledger.texts import Setting, Text
from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Content, Route
from ledgerd.carrier.backoffice.partners.service.partner_sheets.plan import SheetPlan, apply_plan, plan_sheet
from ledgerd.carrier.backoffice.partners.service.partner_sheets.sheet_file import read_sheet
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.service.account_api.page_requests import UPLOAD_BYTES_MAX, Upload
from ledgerd.carrier.service.account_api.page_signing import uploaded_file
from ledgerd.carrier.service.carrier_service import SERVICE, CarrierService
from ledgerd.carrier.service.json_requests import as_invalid_input
from ledgerd.cdr.trunks.trunk_lists import SeenTrunk

_EXAMPLE_FILE: Final = {"name": "partners.csv", "data": "UGFydG5lcixDdXJyZW5jeQpkZWx0YSxFVVIK"}


class PartnerSheetRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to add the partners and trunks in a spreadsheet."""

    file: Upload
    is_preview: bool = False
    """Only report what would be added, and the problems."""
    ignores_unused: bool = False
    """Add them even if the file has columns or sheets that are not read."""
    is_confirmed: bool = False
    """Add them even if the preview has warnings."""


def _answer(carrier: Carrier, asked: PartnerSheetRequest, actor: str, seen: Sequence[SeenTrunk]) -> SheetPlan:
    with uploaded_file(asked.file) as path:
        plan = plan_sheet(carrier, read_sheet(path), seen)
    if asked.is_preview:
        return plan
    if plan.problems:
        first = plan.problems[0]
        where = ", ".join(filter(None, (f"row {first.row}", first.column)))
        raise ConfigError(first.text, where=where, hint="Nothing was added. The preview lists all problems")
    if plan.unused and not asked.ignores_unused:
        hint = Text("Rename or delete them, or set ", Setting("ignores_unused"))
        raise ConfigError(f"parts of the file are not read: {', '.join(plan.unused)}", hint=hint)
    if plan.warnings and not asked.is_confirmed:
        hint = Text("Correct it, or set ", Setting("is_confirmed"))
        raise ConfigError(plan.warnings[0].text, where=f"row {plan.warnings[0].row}", hint=hint)
    apply_plan(carrier, plan, actor)
    return plan


async def _list_new_partners(service: CarrierService) -> None:
    """The next page may select all customers, so the response waits until the service lists them."""
    if (runner := service.own_runner) is not None:
        async with service.paused_router():
            runner.read_accounts()


async def post_sheet(request: web.Request) -> SheetPlan:
    """Add the partners and trunks that do not exist yet, or only list them."""
    service = request.app[SERVICE]
    actor = service.tokens.require(request, "settle").name
    asked = await read_json(request, PartnerSheetRequest, bytes_max=2 * UPLOAD_BYTES_MAX)
    seen = await service.read_router(lambda router: router.seen_trunks())
    with as_invalid_input():
        try:
            plan = await asyncio.to_thread(_answer, service.carrier, asked, actor, seen)
        finally:
            service.routes_changed.set()
        if plan.is_applied:
            service.reload_trunks()
            await _list_new_partners(service)
    return plan


PARTNER_SHEET_ROUTE: Final = Route(
    "POST",
    "/v1/partner-sheets",
    post_sheet,
    "postPartnerSheet",
    "Add partners with their terms and trunks from a spreadsheet",
    body=Content(PartnerSheetRequest, example={"file": _EXAMPLE_FILE, "is_preview": True}),
    roles=["settle"],
    errors=[503],
)
