"""The routes for trunks.

Source: docs/operate/trunks.md.
"""

import asyncio
from functools import partial
from typing import Final

import msgspec
from aiohttp import hdrs, web

from ledgerd.base.http.errors import NotFound
from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Content, Parameter, Route
from ledgerd.base.schemas.types import MemberName
from ledgerd.carrier.backoffice.trunks.preview import affected_partners, preview_trunk
from ledgerd.carrier.backoffice.trunks.proposals import propose_trunks
from ledgerd.carrier.backoffice.trunks.samples import CallDescriber
from ledgerd.carrier.backoffice.trunks.transfer_effect import TransferEffect, find_transfer_effect
from ledgerd.carrier.installation.activity import record_activity
from ledgerd.carrier.installation.directory import find_own_chain
from ledgerd.carrier.mediation.routed_calls.held_calls import UNASSIGNED
from ledgerd.carrier.mediation.trunks.trunk_views import OneSidedPolicy, TrunkPreview, TrunkProposals
from ledgerd.carrier.mediation.trunks.trunks_file import (
    check_declaration,
    declare_assigned_trunk,
    declare_trunk,
    delete_trunks,
    transfer_trunk,
    write_one_sided_calls,
    write_trunks,
)
from ledgerd.carrier.service.carrier_service import SERVICE, CarrierService
from ledgerd.carrier.service.json_requests import as_invalid_input
from ledgerd.carrier.service.partner_rates import list_tariffs, quote_calls
from ledgerd.cdr.trunks.assigned import trunks_in
from ledgerd.cdr.trunks.declarations import TrunkDeclaration
from ledgerd.cdr.trunks.transfers import Transfer
from ledgerd.cdr.trunks.trunk_fields import without_numbers
from ledgerd.cdr.trunks.trunk_lists import PartnerTrunks, TrunkList

BODY_BYTES_MAX: Final = 1024 * 1024


class HeldCalls(msgspec.Struct):
    """The numbers of calls that have not been passed to a chain."""

    unassigned: int
    """Calls on trunks that are not assigned to a partner."""
    waiting: dict[str, int]
    """Calls that are waiting for a chain or an agreement, by partner."""


class Trunks(TrunkList, frozen=True):
    """The assigned trunks by partner, the trunks seen in recent calls, and the held calls."""

    held: HeldCalls
    declared: dict[str, TrunkDeclaration]
    """The declared trunks, by name."""
    one_sided_calls: OneSidedPolicy
    transfer: TransferEffect | None = None
    """Only in the response to a transfer."""


class OneSidedDecision(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What becomes of calls whose CDR shows only a partner's side."""

    one_sided_calls: OneSidedPolicy
    """``ask``: they are a task, and stop statements. ``own``: they are calls of your own subscribers."""


async def get_trunks(request: web.Request) -> Trunks:
    """Return the assigned trunks, those seen in recent calls, and how many calls are held."""
    service = request.app[SERVICE]
    service.tokens.require(request, "settle-read")
    seen, counts, waiting = await service.read_router(
        lambda router: (router.seen_trunks(), router.store.held.counts(), router.store.held.waiting())
    )
    public, private = (without_numbers(seen, may_see_numbers=is_allowed) for is_allowed in (False, True))
    # Only a response that has numbers is logged as such.
    seen = private if private != public and service.tokens.may_see_numbers(request) else public
    held = HeldCalls(counts[UNASSIGNED], {partner: each.calls for partner, each in waiting.items()})
    assigned = {partner: trunks_in(table) for partner, table in service.trunks.tables.items()}
    policy: OneSidedPolicy = "ask" if service.trunks.holds_one_sided else "own"
    return Trunks(
        assigned=assigned, seen=seen, held=held, declared=dict(service.trunks.declared), one_sided_calls=policy
    )


async def put_trunks(request: web.Request) -> Trunks:
    """Replace the assigned trunks of a partner."""
    service = request.app[SERVICE]
    partner = request.match_info["partner"]
    service.tokens.require(request, "settle")
    body = await read_json(request, PartnerTrunks, bytes_max=BODY_BYTES_MAX)
    _check_partner(service, partner)
    with as_invalid_input():
        await asyncio.to_thread(write_trunks, service.carrier, partner, body.trunks)
        service.reload_trunks()
    return await get_trunks(request)


async def store_trunk(request: web.Request) -> Trunks:
    """Declare a trunk. With PUT, it replaces one of the same name."""
    service = request.app[SERVICE]
    name = request.match_info["name"]
    service.tokens.require(request, "settle")
    trunk = await read_json(request, TrunkDeclaration, bytes_max=BODY_BYTES_MAX)
    _check_partner(service, trunk.partner)
    with as_invalid_input():
        if assigned := request.query.get("replaces"):
            await asyncio.to_thread(declare_assigned_trunk, service.carrier, name, trunk, assigned)
        else:
            may_replace = request.method == hdrs.METH_PUT
            await asyncio.to_thread(declare_trunk, service.carrier, name, trunk, may_replace=may_replace)
        service.reload_trunks()
    return await get_trunks(request)


async def delete_trunk(request: web.Request) -> Trunks:
    """Delete a named trunk."""
    service = request.app[SERVICE]
    name = request.match_info["name"]
    service.tokens.require(request, "settle")
    if name not in service.trunks.declared:
        raise NotFound("no such trunk", where="name", actual=name)
    with as_invalid_input():
        await asyncio.to_thread(delete_trunks, service.carrier, [name])
        service.reload_trunks()
    return await get_trunks(request)


async def post_transfer(request: web.Request) -> Trunks:
    """Pass a trunk to another partner from some time on. Calls that are already in an account stay there."""
    service = request.app[SERVICE]
    service.tokens.require(request, "settle")
    transfer = await read_json(request, Transfer, bytes_max=BODY_BYTES_MAX)
    _check_partner(service, transfer.partner)
    before = service.router.table
    with as_invalid_input():
        changed = await asyncio.to_thread(transfer_trunk, service.carrier, transfer)
        service.reload_trunks()
    trunks = [trunk for trunk in changed.values() if trunk.partner == transfer.partner]
    former = {trunk.partner for trunk in changed.values()}
    tariffs = await asyncio.to_thread(list_tariffs, service)
    priced = {(each.direction, each.product) for each in tariffs if each.partner == transfer.partner}
    find_effect = partial(
        find_transfer_effect,
        before=before,
        trunks=trunks,
        vaults=[runner.agent.vault for runner in service.chains.values() if runner.agent and former & runner.partners],
        price_calls=partial(quote_calls, service),
        has_rates=all(
            any(trunk.direction in {"", direction} and trunk.product == product for direction, product in priced)
            for trunk in trunks
        ),
    )
    return msgspec.structs.replace(await get_trunks(request), transfer=await service.read_router(find_effect))


async def put_one_sided_calls(request: web.Request) -> Trunks:
    """Decide whether calls whose CDR shows only a partner's side are those of your own subscribers."""
    service = request.app[SERVICE]
    service.tokens.require(request, "settle")
    decision = await read_json(request, OneSidedDecision, bytes_max=BODY_BYTES_MAX)
    with as_invalid_input():
        await asyncio.to_thread(write_one_sided_calls, service.carrier, decision.one_sided_calls)
        service.reload_trunks()
    return await get_trunks(request)


async def post_keep(request: web.Request) -> Trunks:
    """Keep all earlier calls as they were recorded, although the trunks have changed since."""
    service = request.app[SERVICE]
    service.tokens.require(request, "settle")
    if changes := (await service.read_trunk_state()).changes:
        await service.read_router(partial(service.trunk_changes.finish, changes))
        text = "Kept earlier calls as they were recorded"
        await asyncio.to_thread(record_activity, service.carrier, "trunks", text, service.carrier.name)
    return await get_trunks(request)


async def post_preview(request: web.Request) -> TrunkPreview:
    """Return what a trunk would do, without storing it."""
    service = request.app[SERVICE]
    name = request.match_info["name"]
    describer = _describer_for(request)
    service.tokens.require(request, "settle")
    trunk = await read_json(request, TrunkDeclaration, bytes_max=BODY_BYTES_MAX)
    with as_invalid_input():
        await asyncio.to_thread(check_declaration, service.carrier, name, trunk, request.query.get("replaces", ""))
    partners = affected_partners(service.trunks, name, trunk)
    vaults = [runner.agent.vault for runner in service.chains.values() if runner.agent and partners & runner.partners]
    return await service.read_router(partial(preview_trunk, name=name, trunk=trunk, vaults=vaults, describer=describer))


async def get_proposals(request: web.Request) -> TrunkProposals:
    """Return the trunks and answers that held calls need."""
    return await request.app[SERVICE].read_router(partial(propose_trunks, describer=_describer_for(request)))


def _describer_for(request: web.Request) -> CallDescriber:
    service = request.app[SERVICE]
    service.tokens.require(request, "settle-read")
    return CallDescriber(partial(quote_calls, service), service.tokens.may_see_numbers(request))


def _check_partner(service: CarrierService, partner: str) -> None:
    on_chains = (name for chain in service.chain_facts() for name in chain.partners)
    known = {service.carrier.name, *service.trunks.owners, *on_chains}
    # A partner that was just added is not on the running chain yet.
    if partner not in known and find_own_chain(service.carrier, partner) is None:
        raise NotFound("no such partner", where="partner", expected=" | ".join(sorted(known)), actual=partner)


_NAME: Final = Parameter("name", str, "The trunk's name.", example="beta-premium")
_REPLACES: Final = Parameter("replaces", str, "An assigned address or `FIELD=PATTERN` that the trunk replaces.")
_TRUNK: Final = Content(
    TrunkDeclaration,
    example={"partner": "beta", "direction": "outgoing", "address": ["203.0.113.7"], "tech_prefix": "9902"},
)
_DECLARED: Final = "/v1/declared-trunks/{name}"
TRUNK_ROUTES: Final = (
    Route("GET", "/v1/trunks", get_trunks, "getTrunks", "List trunks", roles=["settle-read"], errors=[503]),
    Route(
        "PUT",
        "/v1/trunks/{partner}",
        put_trunks,
        "putTrunks",
        "Replace a partner's assigned addresses and fields",
        parameters=[Parameter("partner", MemberName, "The partner's name.")],
        body=Content(PartnerTrunks, example={"trunks": [{"field": "address", "value": "203.0.113.7"}]}),
        roles=["settle"],
        errors=[404, 503],
    ),
    Route(
        "POST",
        _DECLARED,
        store_trunk,
        "postTrunk",
        "Assign a trunk",
        parameters=[_NAME, _REPLACES],
        body=_TRUNK,
        roles=["settle"],
        errors=[404, 503],
    ),
    Route(
        "PUT",
        _DECLARED,
        store_trunk,
        "putTrunk",
        "Assign or replace a trunk",
        parameters=[_NAME],
        body=_TRUNK,
        roles=["settle"],
        errors=[404, 503],
    ),
    Route(
        "DELETE",
        _DECLARED,
        delete_trunk,
        "deleteTrunk",
        "Delete a named trunk",
        parameters=[_NAME],
        roles=["settle"],
        errors=[404, 503],
    ),
    Route(
        "POST",
        f"{_DECLARED}/preview",
        post_preview,
        "previewTrunk",
        "Try a trunk on recent calls",
        parameters=[_NAME, _REPLACES],
        body=_TRUNK,
        roles=["settle"],
        errors=[503],
    ),
    Route(
        "POST",
        "/v1/trunk-transfers",
        post_transfer,
        "transferTrunk",
        "Pass a trunk to another partner from some time on",
        body=Content(Transfer, example={"trunk": "203.0.113.7", "partner": "gamma", "since": "2027-01-15"}),
        roles=["settle"],
        errors=[404, 503],
    ),
    Route(
        "POST",
        "/v1/trunk-changes/keep",
        post_keep,
        "keepEarlierCalls",
        "Keep earlier calls as they were recorded",
        roles=["settle"],
        errors=[503],
    ),
    Route(
        "PUT",
        "/v1/one-sided-calls",
        put_one_sided_calls,
        "putOneSidedCalls",
        "Decide on calls with only one side",
        body=Content(OneSidedDecision, example={"one_sided_calls": "own"}),
        roles=["settle"],
        errors=[503],
    ),
    Route(
        "GET",
        "/v1/trunk-proposals",
        get_proposals,
        "getTrunkProposals",
        "Propose trunks for held calls",
        roles=["settle-read"],
        errors=[503],
    ),
)
