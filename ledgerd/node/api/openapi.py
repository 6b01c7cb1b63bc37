"""All routes of a node's API, and the OpenAPI document that is generated from them."""

import asyncio
from functools import lru_cache
from typing import Final

from aiohttp import web

from ledger import number_entries, state_entries
from ledgerd.base.http.openapi import make_document
from ledgerd.base.http.routes import Content, Route
from ledgerd.base.schemas import calls
from ledgerd.base.schemas.types import JsonObject
from ledgerd.node.api.calls.routes import ROUTES as CALL_ROUTES
from ledgerd.node.api.chain.routes import ROUTES as CHAIN_ROUTES
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.api.explorer.routes import ROUTES as EXPLORER_ROUTES
from ledgerd.node.api.governance.routes import ROUTES as GOVERNANCE_ROUTES
from ledgerd.node.api.ingest.routes import ROUTES as INGEST_ROUTES
from ledgerd.node.api.levels.causes import ROUTES as LEVEL_CAUSE_ROUTES
from ledgerd.node.api.levels.endpoints import ROUTES as LEVEL_ROUTES
from ledgerd.node.api.levels.energy import ROUTES as ENERGY_ROUTES
from ledgerd.node.api.messages.routes import ROUTES as MESSAGE_ROUTES
from ledgerd.node.api.pairs.endpoints import ROUTES as PAIR_ROUTES
from ledgerd.node.api.pairs.trunk_endpoints import ROUTES as TRUNK_ROUTES
from ledgerd.node.api.records.routes import ROUTES as RECORD_ROUTES
from ledgerd.node.api.settlement_api import SettlementApi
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
}
"""Released schema names that do not follow from the class names. Generated clients depend on them."""


@lru_cache(maxsize=1)
def openapi_document(settlement: SettlementApi) -> bytes:
    """Return the OpenAPI 3.1 document of a node's API."""
    routes = (*_LEDGER_ROUTES, *settlement.routes, *_BROWSING_ROUTES)
    return make_document(_INFO, routes, lambda kind: _SCHEMA_NAMES.get(kind) or settlement.schema_name(kind))


async def get_openapi(request: web.Request) -> web.Response:
    """Return the OpenAPI document. It is generated in a thread, on the first request."""
    settlement = await asyncio.to_thread(request.app[CONTEXT].parts.load_settlement_api)
    return web.Response(body=await asyncio.to_thread(openapi_document, settlement), content_type="application/json")


_LEDGER_ROUTES: Final[tuple[Route, ...]] = (
    *INGEST_ROUTES,
    *RECORD_ROUTES,
    *CHAIN_ROUTES,
    *GOVERNANCE_ROUTES,
    *LEVEL_ROUTES,
    *LEVEL_CAUSE_ROUTES,
    *ENERGY_ROUTES,
    *PAIR_ROUTES,
    *TRUNK_ROUTES,
    *CALL_ROUTES,
    *MESSAGE_ROUTES,
)
_BROWSING_ROUTES: Final[tuple[Route, ...]] = (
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
ROUTES: Final = (*_LEDGER_ROUTES, *_BROWSING_ROUTES)
"""All but those under ``/v1/settlement``."""
