"""All routes of a node's API, and the OpenAPI document that is generated from them."""

from __future__ import annotations

import asyncio
from functools import cache
from typing import Final

from aiohttp import web

from ledger import number_entries, state_entries
from ledgerd.base.http.openapi import make_document
from ledgerd.base.http.routes import Content, Route
from ledgerd.base.schemas import calls
from ledgerd.base.schemas.types import JsonObject
from ledgerd.carrier.account_pages import page_responses
from ledgerd.carrier.account_pages.api.routes import ROUTES as SETTLEMENT_ROUTES
from ledgerd.carrier.account_pages.stated_balances import StatedAmount, StatedBalance
from ledgerd.carrier.billing.sums.billing_totals import Balance
from ledgerd.carrier.billing.sums.overview import TopDifference
from ledgerd.carrier.settlement.disputes.claim_check import ClaimPreview
from ledgerd.carrier.settlement.disputes.disputes import Dispute
from ledgerd.node.api.calls.routes import ROUTES as CALL_ROUTES
from ledgerd.node.api.chain.routes import ROUTES as CHAIN_ROUTES
from ledgerd.node.api.explorer.routes import ROUTES as EXPLORER_ROUTES
from ledgerd.node.api.governance.routes import ROUTES as GOVERNANCE_ROUTES
from ledgerd.node.api.ingest.routes import ROUTES as INGEST_ROUTES
from ledgerd.node.api.records.routes import ROUTES as RECORD_ROUTES
from ledgerd.node.core.monitoring.node_status import NodeStatus

_INFO: Final = {
    "title": "ledgerd",
    "summary": "A permissioned ledger of call detail records",
    "description": (
        "Submit call records to a node, and read the chain. Write operations and access to private data "
        "require a bearer token with the role listed under `security`. The `submit` role includes `cdr`, "
        "`transactions`, `calls` and `registrations`; `settle` includes `settle-read`. Errors are RFC "
        "9457 problem documents. Binary values are encoded as lower-case hex unless stated otherwise. "
        "Quantities are integers, with the unit at the end of the field name."
    ),
}
_SCHEMA_NAMES: Final[dict[type, str]] = {
    state_entries.Producer: "Voter",
    number_entries.InterconnectionPoint: "Interconnection",
    NodeStatus: "Status",
    calls.AnnounceRequest: "CallSent",
    calls.AnnounceResponse: "CallTold",
    calls.VerdictRequest: "CallArriving",
    calls.VerdictResponse: "CallVerdict",
    calls.EventRequest: "CallEvent",
    calls.EventResponse: "CallNoted",
    calls.KeepAliveResponse: "ProxyHeard",
    page_responses.Overview: "Settlement",
    page_responses.Differences: "DifferingCalls",
    TopDifference: "WorstCalls",
    **{kind: kind.__name__ for kind in (Balance, ClaimPreview, Dispute, StatedAmount, StatedBalance)},
    **{kind: kind.__name__ for kind in (page_responses.Disputes, page_responses.SettledCall, page_responses.SideSums)},
}
"""Released schema names that do not follow from the class names. Generated clients depend on them."""


def _schema_name(kind: type) -> str:
    settlement_packages = (
        "ledgerd.carrier.account_pages.",
        "ledgerd.carrier.billing.",
        "ledgerd.carrier.statements.",
        "ledgerd.carrier.settlement.",
    )
    prefix = "Settlement" if kind.__module__.startswith(settlement_packages) else ""
    return _SCHEMA_NAMES.get(kind, prefix + kind.__name__)


@cache
def openapi_document() -> bytes:
    """Return the OpenAPI 3.1 document of a node's API."""
    return make_document(_INFO, ROUTES, _schema_name)


async def get_openapi(_request: web.Request) -> web.Response:
    """Return the OpenAPI document. It is generated in a thread, on the first request."""
    return web.Response(body=await asyncio.to_thread(openapi_document), content_type="application/json")


ROUTES: Final[tuple[Route, ...]] = (
    *INGEST_ROUTES,
    *RECORD_ROUTES,
    *CHAIN_ROUTES,
    *GOVERNANCE_ROUTES,
    *CALL_ROUTES,
    *SETTLEMENT_ROUTES,
    *EXPLORER_ROUTES,
    Route(
        "GET",
        "/openapi.json",
        get_openapi,
        "getOpenapi",
        "Get this document",
        responses={200: Content(JsonObject)},
        is_public=True,
    ),
)
