"""Passes requests under ``/chains/NAME`` to a chain's API, and to an account's former chain for its earlier records.

Source: docs/reference/stored-data.md, "Former chains".
"""

import re
from http import HTTPStatus
from typing import Final

import msgspec
from aiohttp import hdrs, web
from yarl import URL

from ledgerd.base.http.errors import NotFound, ServiceDown
from ledgerd.base.http.json_responses import json_response
from ledgerd.carrier.service.carrier_service import SERVICE
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.node.api.context import VIEWED_PARTNER
from ledgerd.node.api.records.private_search import FOUND_MAX, SEARCH_BODY

_FIND: Final = "v1/records/find"
_READING_POSTS: Final = frozenset({_FIND, "v1/records/private"})
_BY_TRANSACTION: Final = re.compile(r"v1/(records|transactions)/[0-9a-f]{64}(/.*)?")


def not_running(request: web.Request) -> ServiceDown:
    """Return the error for a chain that cannot answer."""
    return ServiceDown("this chain is not running", where=request.match_info["chain"], hint="Retry in a few seconds")


async def forward_to_view(request: web.Request, runner: ChainRunner, partner: str) -> web.StreamResponse:
    """Answer a request to a chain, or to a partner's view of it."""
    inner = _without_prefix(request, partner)
    path = request.match_info["rest"]
    former = runner.former_chain(partner) if path == _FIND or _BY_TRANSACTION.fullmatch(path) else None
    if former is None:
        return await _forward(request, runner, inner)
    # A request cannot be copied once it has been read.
    repeated = _without_prefix(request)
    response = await _forward(request, runner, inner)
    if response.status != (HTTPStatus.OK if path == _FIND else HTTPStatus.NOT_FOUND):
        return response
    repeated[SEARCH_BODY] = inner.get(SEARCH_BODY, b"")
    async with request.app[SERVICE].former.reading(former) as former_runner:
        earlier = await _forward(request, former_runner, repeated)
    return _join_searches(response, earlier) if path == _FIND and earlier.status == HTTPStatus.OK else earlier


async def forward_to_former(request: web.Request, name: str) -> web.StreamResponse:
    """Answer a request to a former chain, which can only be read."""
    service = request.app[SERVICE]
    chain = next((chain for chain in service.carrier.former_chains() if chain.name == name), None)
    if chain is None:
        raise NotFound("no such chain", where="chain", actual=name)
    if request.method not in {hdrs.METH_GET, hdrs.METH_HEAD} and request.match_info["rest"] not in _READING_POSTS:
        raise web.HTTPMethodNotAllowed(request.method, [hdrs.METH_GET, hdrs.METH_HEAD])
    async with service.former.reading(chain) as runner:
        return await _forward(request, runner, _without_prefix(request))


def _without_prefix(request: web.Request, partner: str = "") -> web.Request:
    url = request.rel_url
    path = "/" + url.raw_path.split("/", 3)[3]
    inner_url = URL.build(path=path, query_string=url.raw_query_string, encoded=True)
    inner = request.clone(rel_url=inner_url)
    inner[VIEWED_PARTNER] = partner
    return inner


async def _forward(request: web.Request, runner: ChainRunner, inner: web.Request) -> web.StreamResponse:
    if runner.api is None or runner.api.server is None:
        raise not_running(request)
    return await runner.api.server.request_handler(inner)


def _join_searches(*responses: web.StreamResponse) -> web.Response:
    bodies = [response.body for response in responses if isinstance(response, web.Response)]
    later, earlier = (msgspec.json.decode(body) for body in bodies if isinstance(body, bytes))
    if later["has_more"]:
        return json_response(later)
    records = [*later["records"], *earlier["records"]]
    has_more = earlier["has_more"] or len(records) > FOUND_MAX
    return json_response(earlier | {"records": records[:FOUND_MAX], "has_more": has_more})
