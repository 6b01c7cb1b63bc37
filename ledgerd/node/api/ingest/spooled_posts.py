"""Passes a post of CDRs to the node's agent, which answers as it does at a port of its own.

Source: docs/connect/agent.md, "HTTP responses".
"""

import asyncio

from aiohttp import web

from ledger.errors import LedgerError
from ledgerd.agent.http_api import AgentHttpApi, reply_to_post
from ledgerd.agent.sources.spooler import IntakeResult
from ledgerd.agent.spool_service import SpoolService
from ledgerd.base.http.messages import Head, Reply
from ledgerd.base.http.preferences import read_preferences
from ledgerd.base.http.request_bodies import count_body_memory, read_any_body
from ledgerd.cdr.platforms.base import DocumentKind


def prefers_async(request: web.Request) -> bool:
    """Return whether a request has the preference ``respond-async`` of RFC 7240."""
    return "respond-async" in read_preferences(request)


async def spool_post(request: web.Request, agent: AgentHttpApi) -> web.Response:
    """Return the agent's answer to a post, once its CDRs are in the spool or among the dead letters."""
    # Of several headers with one name, the first counts.
    headers = {name.lower(): value for name, value in reversed(request.raw_headers)}
    url = request.rel_url
    head = Head(request.method, url.raw_path.encode(), headers, url.raw_query_string.encode())
    try:
        agent.check_head(head)
        body = await read_any_body(request, bytes_max=agent.body_bytes_max)
    except LedgerError as error:
        return _response_of(agent.reply_to(error))
    reply: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()
    with count_body_memory(request, body):
        agent.handle(head, body, reply.set_result, request.remote or "")
        # The agent sets the result even if the sender has disconnected.
        return _response_of(await asyncio.shield(reply))


async def spool_body(request: web.Request, router: SpoolService, body: bytes) -> web.Response:
    """Return a router's answer to Kamailio's CDRs, whose request has been checked. Raises LedgerError."""
    stored: asyncio.Future[IntakeResult | Exception] = asyncio.get_running_loop().create_future()
    with count_body_memory(request, body):
        adapter = router.adapters.by_kind[DocumentKind.KAMAILIO]
        router.intake.post(adapter, body, stored.set_result, request.remote or "")
        result = await asyncio.shield(stored)
    if isinstance(result, Exception):
        raise result
    return _response_of(reply_to_post(result))


def _response_of(reply: Reply) -> web.Response:
    headers = {name.decode(): value.decode() for name, value in reply.headers}
    return web.Response(status=reply.status, body=reply.body, content_type=reply.content_type.decode(), headers=headers)
