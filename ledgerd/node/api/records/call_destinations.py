"""Endpoints at which a settlement service asks a node's own agent about its calls, as it asks a separate agent.

Source: docs/connect/agent.md, "Call destinations".
"""

import asyncio
from typing import Final

from aiohttp import web

from ledgerd.agent.chain_agent import ChainAgent
from ledgerd.base.http.errors import NotFound
from ledgerd.base.http.request_bodies import read_body
from ledgerd.node.api.context import CDR_INTAKE, CONTEXT
from ledgerd.records.partners.partner_references import PartnerReferences
from ledgerd.records.vault.call_destinations import (
    CallDestinations,
    CallParties,
    find_all_parties,
    find_destinations,
    find_parties,
    parse_query,
)

BODY_BYTES_MAX: Final = 1024 * 1024


async def post_called(request: web.Request) -> CallDestinations:
    """Return the route and the first digits of the called number of some calls with a partner."""
    agent, body = await _read_query(request)
    linking = agent.profile.linking or PartnerReferences((), ())
    return await asyncio.to_thread(find_destinations, agent.vault, linking, parse_query(body))


async def post_parties(request: web.Request) -> CallParties | None:
    """Return the numbers and the Call-ID of one call."""
    agent, body = await _read_query(request)
    return await asyncio.to_thread(find_parties, agent.vault, body)


async def post_numbers(request: web.Request) -> list[CallParties | None]:
    """Return the numbers and Call-IDs of some calls with a partner."""
    agent, body = await _read_query(request)
    return await asyncio.to_thread(find_all_parties, agent.vault, body)


async def _read_query(request: web.Request) -> tuple[ChainAgent, bytes]:
    context = request.app[CONTEXT]
    context.tokens.require(request, "private")
    if CDR_INTAKE in request.app:
        # Only the service knows the present trunks, and the vaults of a partner's earlier chains.
        raise NotFound("no such route", where="path", hint="In a carrier's service, use /chains/NAME/agent/v1/records")
    body = await read_body(request, content_type="application/json", bytes_max=BODY_BYTES_MAX)
    return await context.agent_link.wait_for_agent(), body
