"""The endpoint that predicts the next election, with or without a change that has not been signed yet."""

from typing import Final

from aiohttp import web

from ledger.errors import EncodingError
from ledger.state.protocol_versions import read_payload
from ledger.state.state import State
from ledger.transaction import Kind
from ledgerd.base.schemas import governance as schemas
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.api.query_parameters import number_in
from ledgerd.node.api.views import block_position_view, head_time_ms
from ledgerd.node.core.election_forecast import MemberChange, forecast_election, state_after, state_with_seats

KINDS: Final = {
    kind.name.lower(): kind for kind in (Kind.KEY, Kind.CANDIDATE, Kind.DELEGATE, Kind.PROPOSE, Kind.APPROVE)
}
SEATS_MAX: Final = 21


async def get_forecast(request: web.Request) -> schemas.ElectionForecast:
    """Return the producers that an election would choose now, and which of them are down."""
    node = request.app[CONTEXT].node
    state = node.engine.head.chain.state
    names_change = any(name in request.query for name in ("kind", "item", "member_id"))
    if names_change:
        state = _apply_change(node, request)
    if "seats" in request.query:
        state = state_with_seats(state, number_in(request, "seats", 0, least=1, most=SEATS_MAX))
    forecast = forecast_election(state, node.members_up())
    return schemas.ElectionForecast(
        at=block_position_view(node, node.engine.head),
        seats=list(forecast.seats),
        voters=list(forecast.voters),
        down=list(forecast.down),
        quorum=forecast.quorum,
    )


def _apply_change(node: Backend, request: web.Request) -> State:
    """Return the state after the change in the query. Raises LedgerError if it is invalid."""
    for required in ("kind", "item"):
        if required not in request.query:
            raise EncodingError("this parameter is required to forecast a change", where=required)
    name = request.query["kind"]
    if name not in KINDS:
        raise EncodingError("invalid kind", where="kind", expected=" | ".join(KINDS), actual=name)
    try:
        item = bytes.fromhex(request.query["item"])
    except ValueError:
        raise EncodingError("invalid payload", where="item", expected="hex digits") from None
    head = node.engine.head
    state = head.chain.state
    change = read_payload(KINDS[name], [item], node.chain_id, version=state.protocol.version)
    assert isinstance(change, MemberChange)
    member_id = request.query.get("member_id", "")
    return state_after(state, change, member_id=member_id, height=head.height + 1, time_ms=head_time_ms(node))
