"""Applies the option ``token_for_reading`` to a node's API. ``public_api`` stays open."""

from aiohttp import web
from aiohttp.typedefs import Handler

from ledger.codec import decode_noncanonical
from ledger.transaction import Transaction
from ledgerd.base.http.errors import Forbidden
from ledgerd.base.http.reading import reading_middleware
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.api.query_parameters import reject_unknown_parameters
from ledgerd.node.api.settlement_api import names_chain_transaction
from ledgerd.node.api.views import parse_hex


def require_token_for_reading(app: web.Application) -> web.Application:
    """Make an application from ``make_app`` check the token before anything else about a route; return it."""
    place = list(app.middlewares).index(reject_unknown_parameters)
    app.middlewares.insert(place, reading_middleware(app[CONTEXT].tokens))
    app.middlewares.append(_refuse_records_of_others)
    return app


@web.middleware
async def _refuse_records_of_others(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Keep a token that may only submit CDRs to the transactions of this node's member."""
    context = request.app[CONTEXT]
    roles = context.tokens.roles_of(request) if names_chain_transaction(request) else None
    # With the role transactions, an agent may submit for any member.
    if roles is not None and "cdr" in roles and roles.isdisjoint({"read", "transactions"}):
        raw = context.node.store.body(parse_hex(request.match_info["tx_id"], 32, "tx_id"))
        if raw is not None and decode_noncanonical(raw, Transaction).envelope.member_id != context.node.member_id:
            raise Forbidden("the transaction belongs to another member", where="Authorization", expected="role read")
    return await handler(request)
