"""The service's API port: its own routes, and each chain's API and agent under ``/chains/NAME``.

Source: docs/operate/service.md, "The API".
"""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from functools import cache, partial
from http import HTTPStatus
from types import SimpleNamespace
from typing import Any, Final, Literal, cast

import msgspec
from aiohttp import hdrs, web
from msgspec.structs import replace
from prometheus_client.exposition import choose_encoder

from ledgerd.agent.chain_agent import ChainAgent
from ledgerd.agent.http_api import StatusPages
from ledgerd.agent.program.agent_call_queries import FIND_PATH, QUERIES, READING_ROLE
from ledgerd.base.http.access import host_check_middleware
from ledgerd.base.http.errors import NotFound, Unauthorized
from ledgerd.base.http.json_responses import json_response, problem_middleware, raw_response
from ledgerd.base.http.local_api import LOCAL_API
from ledgerd.base.http.openapi import make_document, mount_document
from ledgerd.base.http.probes import probe_routes, readiness_response
from ledgerd.base.http.reading import is_open
from ledgerd.base.http.request_bodies import BODY_MEMORY, BodyMemory, read_body, read_json
from ledgerd.base.http.routes import Content, Parameter, Route, add_routes, file_response
from ledgerd.base.schemas.types import Count, JsonObject, MemberName
from ledgerd.carrier.app.access.changed_trunks import apply_changed_trunks
from ledgerd.carrier.app.access.forwarding import forward_to_former, forward_to_view, not_running
from ledgerd.carrier.app.access.moving_accounts import find_with_earlier_calls, wait_for_moving_account
from ledgerd.carrier.app.access.routes import ACCESS_ROUTES
from ledgerd.carrier.app.access.sign_in import SIGN_IN, SignIn
from ledgerd.carrier.app.status import collect_metrics, service_status
from ledgerd.carrier.assurance.alarms.routes import ALARM_ROUTES, ALARMS
from ledgerd.carrier.assurance.alarms.views import alarm_metric
from ledgerd.carrier.assurance.alarms.watch import AlarmWatch
from ledgerd.carrier.assurance.closing.closing_job import CLOSING_JOB_ROUTES, add_closing_jobs
from ledgerd.carrier.assurance.closing.contact_routes import CONTACT_ROUTES
from ledgerd.carrier.assurance.closing.period_closing import CLOSING_ROUTE
from ledgerd.carrier.assurance.closing.statement_mails import STATEMENT_MAIL_ROUTE
from ledgerd.carrier.assurance.invoices.routes import INVOICE_ROUTES
from ledgerd.carrier.assurance.overview import OVERVIEW, OVERVIEW_ROUTE, OverviewKeeper
from ledgerd.carrier.assurance.reconciliation.service.question_routes import QUESTION_ROUTES
from ledgerd.carrier.assurance.reconciliation.service.reconcile import Scope, reconcile
from ledgerd.carrier.assurance.traffic.service.energy_routes import ENERGY_ROUTES
from ledgerd.carrier.assurance.traffic.service.exchange_routes import EXCHANGE_ROUTES
from ledgerd.carrier.assurance.traffic.service.routes import TRAFFIC_ROUTES
from ledgerd.carrier.assurance.traffic.service.traffic_upkeep import TRAFFIC, TrafficService
from ledgerd.carrier.backoffice.imports.call_source import CALL_SOURCE_ROUTE
from ledgerd.carrier.backoffice.imports.importing import IMPORT_ROUTE
from ledgerd.carrier.backoffice.imports.rejected_calls import REJECTED_CALL_ROUTES
from ledgerd.carrier.backoffice.imports.source_routes import SOURCE_ROUTES, add_sources
from ledgerd.carrier.backoffice.partners.service.invitation_routes import INVITATION_ROUTES
from ledgerd.carrier.backoffice.partners.service.partner_routes import PARTNER_ROUTES, post_handover
from ledgerd.carrier.backoffice.partners.service.partner_settings import PARTNER_SETTINGS_ROUTES
from ledgerd.carrier.backoffice.partners.service.partner_sheets.routes import PARTNER_SHEET_ROUTE
from ledgerd.carrier.backoffice.partners.service.rate_review.routes import RATE_REVIEW_ROUTES
from ledgerd.carrier.backoffice.payments.ageing_routes import AGEING_ROUTES
from ledgerd.carrier.backoffice.payments.confirmation import CONFIRMATION_ROUTE
from ledgerd.carrier.backoffice.payments.entry_routes import BOOKS_ROUTES
from ledgerd.carrier.backoffice.payments.journal_routes import JOURNAL_ROUTES
from ledgerd.carrier.backoffice.payments.money_routes import MONEY, MONEY_ROUTES, add_money
from ledgerd.carrier.backoffice.trunks.moves.release import release_calls
from ledgerd.carrier.backoffice.trunks.moves.waiting_readers import wait_for_moving_calls
from ledgerd.carrier.backoffice.trunks.routes import TRUNK_ROUTES
from ledgerd.carrier.billing.accounts.former_vaults import query_vaults, vaults_of
from ledgerd.carrier.installation.own_chains import FORMER_SUFFIX
from ledgerd.carrier.installation.reconciliation import Reconciliation
from ledgerd.carrier.installation.service_status import ServiceStatus
from ledgerd.carrier.mediation.routed_calls.withdrawn_calls import Release
from ledgerd.carrier.mediation.router.route_corrections import RouteQuery, RouteState, correct_routes
from ledgerd.carrier.service.carrier_service import SERVICE, CarrierService
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.carrier.service.json_requests import read_query
from ledgerd.carrier.service.uploads.routes import UPLOAD_ROUTES, add_uploads
from ledgerd.carrier.upkeep.erasures.service.requests import ERASURE_ROUTES, add_erasure_requests
from ledgerd.node.api.explorer import page
from ledgerd.node.api.records.agent_vault_search import find_calls

BODY_BYTES_MAX: Final = 1024 * 1024
PAGE_ROUTES: Final = (
    web.get("/", page.get_service_page),
    web.get("/explorer/{file}", page.get_file),
    web.get("/explorer/{directory}/{file}", page.get_file),
)
"""These need no token."""


class ServiceHealth(msgspec.Struct):
    """Whether the service accepts CDRs."""

    status: Literal["ok", "full", "failed"]


def make_gateway(service: CarrierService, traffic: TrafficService, hosts: Collection[str]) -> web.Application:
    """Return the application of the API port. hosts: its names besides those of loopback. Raises ConfigError."""
    sign_in = SignIn(service)
    app = web.Application(middlewares=[problem_middleware, host_check_middleware(hosts), sign_in.middleware])
    app.middlewares.append(apply_changed_trunks)
    app.middlewares.append(wait_for_moving_account)
    app.middlewares.append(wait_for_moving_calls)
    app[SERVICE] = service
    app[TRAFFIC] = traffic
    app[BODY_MEMORY] = BodyMemory()
    app[SIGN_IN] = sign_in
    app[LOCAL_API] = service.local_api
    add_erasure_requests(app)
    add_uploads(app)
    add_sources(app)
    add_money(app)
    add_closing_jobs(app)
    app[OVERVIEW] = OverviewKeeper(service, app[MONEY])
    app[ALARMS] = AlarmWatch(service, traffic, app[MONEY])
    add_routes(app, ROUTES)
    app.router.add_routes([*CHAIN_ROUTES, *PAGE_ROUTES])
    return app


async def get_chains(request: web.Request) -> ServiceStatus:
    """Return the state of the service and of each chain."""
    return await service_status(request.app[SERVICE])


async def get_reconciliation(request: web.Request) -> Reconciliation:
    """Return where the received calls are now."""
    service = request.app[SERVICE]
    found = await reconcile(service, read_query(request, Scope))
    if "settle-read" in (service.tokens.roles_of(request) or ()):
        return found
    return replace(found, items=[replace(item, worth=None) for item in found.items], notices=[])


async def get_chain_reconciliation(request: web.Request) -> web.Response:
    """Return the reconciliation to a chain's settlement, which knows only the chain's URL."""
    return json_response(await get_reconciliation(request))


async def post_release(request: web.Request) -> web.Response:
    """Pass the calls that a correction withdraws on to their new partners; return their numbers by fate."""
    service = request.app[SERVICE]
    service.tokens.require(request, "settle")
    release = await read_json(request, Release, bytes_max=BODY_BYTES_MAX)
    # A client that disconnects must not let the router continue while the calls are being stored.
    fates = await asyncio.shield(release_calls(service, _runner_of(request), _agent_of(request), release))
    return json_response(dict(fates))


async def post_routes(request: web.Request) -> web.Response:
    """Compare the product and number of recorded calls with the present trunks, and correct them if asked to."""
    service = request.app[SERVICE]
    service.tokens.require(request, "settle")
    query = await read_json(request, RouteQuery, bytes_max=BODY_BYTES_MAX)
    vault = _agent_of(request).vault
    runner = _runner_of(request)
    references = service.trunks.references
    region = service.platform.region

    def correct() -> list[list[RouteState]]:
        with vaults_of(runner, vault, query.member_id) as vaults:
            return [correct_routes(searched, references, region, query) for searched in vaults]

    # A call counts as current in the vault that lacks it.
    by_call = zip(*await asyncio.to_thread(correct), strict=True)
    if query.store:
        await service.read_router(service.trunk_changes.note_corrected_routes)
    states = [next((state for state in of_call if state != "current"), "current") for of_call in by_call]
    return json_response({"states": states})


async def get_health(request: web.Request) -> web.Response:
    """Return whether the service accepts CDRs. A chain that has failed does not make it unhealthy."""
    router = request.app[SERVICE].router
    health = ServiceHealth("failed" if router.failure is not None else "ok" if router.has_room else "full")
    return json_response(health, status=200 if health.status == "ok" else 503)


async def get_readiness(request: web.Request) -> web.Response:
    """Return whether the service can store CDRs."""
    router = request.app[SERVICE].router
    if router.failure is not None:
        return readiness_response("the intake has failed; see the log")
    return readiness_response("" if router.has_room else "the disk is full")


async def get_metrics(request: web.Request) -> web.Response:
    """Return the metrics of all chains; those with amounts only to a user who may read amounts."""
    service = request.app[SERVICE]
    roles = None
    with suppress(Unauthorized):
        roles = service.tokens.roles_of(request)
    metrics = [*await collect_metrics(service), alarm_metric(request.app[ALARMS].alarms)]
    if "settle-read" not in (roles or ()):
        # Every amount has a currency.
        metrics = [each for each in metrics if not any("currency" in sample.labels for sample in each.samples)]
    encode, content_type = choose_encoder(request.headers.get(hdrs.ACCEPT, ""))
    body = await asyncio.to_thread(encode, cast("Any", SimpleNamespace(collect=lambda: metrics)))
    return web.Response(body=body, headers={hdrs.CONTENT_TYPE: content_type})


async def _add_slash(request: web.Request) -> web.StreamResponse:
    raise web.HTTPFound(f"{_runner_of(request).chain.name_for(_viewed_partner(request))}/")


async def forward_to_chain(request: web.Request) -> web.StreamResponse:
    """Pass a request to a chain's API, without ``/chains/NAME`` in its path."""
    if (name := request.match_info["chain"]).endswith(FORMER_SUFFIX):
        return await forward_to_former(request, name)
    return await forward_to_view(request, _runner_of(request), _viewed_partner(request))


async def get_agent_page(request: web.Request) -> web.Response:
    """Return the health or the metrics of a chain's agent."""
    api = StatusPages(_agent_of(request))
    reply = api.health() if request.match_info["page"] == "healthz" else api.metrics_page()
    return web.Response(status=reply.status, body=reply.body, headers={hdrs.CONTENT_TYPE: reply.content_type.decode()})


async def post_agent_query(request: web.Request) -> web.Response:
    """Answer a query about the calls in a chain's vault."""
    request.app[SERVICE].tokens.require(request, READING_ROLE)
    agent = _agent_of(request)
    path = f"/v1/records/{request.match_info['query']}".encode()
    if path != FIND_PATH and path not in QUERIES:
        raise web.HTTPNotFound
    body = await read_body(request, content_type="application/json", bytes_max=BODY_BYTES_MAX)
    runner = _runner_of(request)
    partner = _viewed_partner(request)
    region = agent.profile.region
    if path == FIND_PATH:
        if (former := runner.former_chain(partner)) is None:
            return raw_response(await asyncio.to_thread(find_calls, agent.vault, region, body, partner))
        return raw_response(
            await asyncio.to_thread(find_with_earlier_calls, agent.vault, former, region, body, partner)
        )
    profile = runner.with_present_trunks(agent.profile)
    ask = partial(query_vaults, runner, agent.vault, lambda vault: QUERIES[path](vault, profile, body), body)
    return raw_response(await asyncio.to_thread(ask))


def _runner_of(request: web.Request) -> ChainRunner:
    service = request.app[SERVICE]
    name = request.match_info["chain"]
    runner, _ = service.find_chain(name)
    if runner is None:
        raise NotFound(
            "this chain is closed" if name in service.closed else "no such chain", where="chain", actual=name
        )
    return runner


def _viewed_partner(request: web.Request) -> str:
    return request.app[SERVICE].find_chain(request.match_info["chain"])[1]


def _agent_of(request: web.Request) -> ChainAgent:
    runner = _runner_of(request)
    if runner.running is None or runner.running.agent is None:
        raise not_running(request)
    return runner.running.agent


@cache
def service_document() -> bytes:
    """Return the OpenAPI 3.1 document of the service's own routes."""
    description = (
        "The service-level routes of `ledgerd serve`. Each chain's API is under `/chains/NAME`, and is "
        "described by `/chains/NAME/openapi.json`. By default, every route except `/healthz`, `/livez` and "
        "`/readyz` requires a token."
    )
    return make_document({"title": "ledgerd serve", "description": description}, ROUTES)


async def get_openapi(request: web.Request) -> web.Response:
    """Return the OpenAPI document of the service's own routes."""
    return await _as_served(request, await asyncio.to_thread(service_document), base="/")


async def get_chain_openapi(request: web.Request) -> web.StreamResponse:
    """Return a chain's OpenAPI document, with its base URL and the tokens that the service requires."""
    response = await forward_to_chain(request)
    document = response.body if isinstance(response, web.Response) else None
    if response.status != HTTPStatus.OK or not isinstance(document, bytes):
        return response
    return await _as_served(request, document, base=request.rel_url.raw_path.rpartition("/")[0])


async def _as_served(request: web.Request, document: bytes, *, base: str) -> web.Response:
    is_closed = request.app[SERVICE].carrier.settings.token_for_reading

    def needs_token(method: str, path: str) -> bool:
        return is_closed and not is_open(method, path)

    return raw_response(await asyncio.to_thread(mount_document, document, base=base, needs_token=needs_token))


CHAIN_ROUTES: Final = (
    web.get("/chains/{chain}", _add_slash),
    web.get("/chains/{chain}/agent/{page:healthz|metrics}", get_agent_page),
    web.post("/chains/{chain}/agent/v1/records/{query}", post_agent_query),
    web.get("/chains/{chain}/v1/reconciliation", get_chain_reconciliation),
    web.post("/chains/{chain}/v1/reconciliation/release", post_release),
    web.post("/chains/{chain}/v1/reconciliation/routes", post_routes),
    web.post("/chains/{chain}/v1/reconciliation/handover", post_handover),
    web.get("/chains/{chain}/{rest:openapi[.]json}", get_chain_openapi),
    web.route("*", "/chains/{chain}/{rest:.*}", forward_to_chain),
)
"""The routes under ``/chains/NAME``, which are not in the service's OpenAPI document."""
ROUTES: Final[tuple[Route, ...]] = (
    Route(
        "GET", "/v1/chains", get_chains, "getChains", "Get the state of the service and its chains", errors=[401, 503]
    ),
    Route(
        "GET",
        "/v1/reconciliation",
        get_reconciliation,
        "getReconciliation",
        "Compare the received calls with where they are now",
        parameters=[
            Parameter("partner", MemberName, "List only the open items that may be this partner's."),
            Parameter("from_ms", Count, "With `until_ms`, when the calls were set up. By default, the last 35 days."),
            Parameter("until_ms", Count, "Excluded; at most 62 days after `from_ms`."),
        ],
        errors=[401, 503],
    ),
    *TRUNK_ROUTES,
    *ACCESS_ROUTES,
    OVERVIEW_ROUTE,
    *ALARM_ROUTES,
    *MONEY_ROUTES,
    *BOOKS_ROUTES,
    *JOURNAL_ROUTES,
    *AGEING_ROUTES,
    CLOSING_ROUTE,
    *CLOSING_JOB_ROUTES,
    CONFIRMATION_ROUTE,
    *CONTACT_ROUTES,
    STATEMENT_MAIL_ROUTE,
    *INVITATION_ROUTES,
    *INVOICE_ROUTES,
    *UPLOAD_ROUTES,
    IMPORT_ROUTE,
    *QUESTION_ROUTES,
    *SOURCE_ROUTES,
    CALL_SOURCE_ROUTE,
    *REJECTED_CALL_ROUTES,
    *PARTNER_ROUTES,
    *PARTNER_SETTINGS_ROUTES,
    PARTNER_SHEET_ROUTE,
    *RATE_REVIEW_ROUTES,
    *TRAFFIC_ROUTES,
    *EXCHANGE_ROUTES,
    *ENERGY_ROUTES,
    *ERASURE_ROUTES,
    Route(
        "GET",
        "/healthz",
        get_health,
        "getHealth",
        "Check whether the service accepts CDRs",
        responses={
            200: Content(ServiceHealth, "The service is accepting CDRs."),
            503: Content(ServiceHealth, "The service is out of disk space or has failed."),
        },
    ),
    *probe_routes(get_readiness),
    Route(
        "GET",
        "/metrics",
        get_metrics,
        "getMetrics",
        "Get Prometheus metrics",
        responses=file_response("text/plain", "See docs/reference/metrics.md. Amounts need `settle-read`."),
        errors=[401],
    ),
    Route(
        "GET",
        "/openapi.json",
        get_openapi,
        "getOpenapi",
        "Get this OpenAPI document",
        responses={200: Content(JsonObject)},
        errors=[401],
    ),
)
