"""What a node knows of the routes under ``/v1/settlement``. Whoever starts the node passes them in."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from aiohttp import web

from ledgerd.base.http.routes import Route

SETTLEMENT_PATH: Final = "/v1/settlement"
AskSettlement = Callable[[Any], Awaitable[Any]]
"""Sends a request to the settlement service, and returns its response. Only these routes know the messages."""


@dataclass(frozen=True, slots=True, eq=False)
class SettlementApi:
    """The routes, and the names of their schemas in the OpenAPI document. By default, there are no routes."""

    routes: Sequence[Route] = ()
    schema_name: Callable[[type], str] = lambda kind: kind.__name__


def names_chain_transaction(request: web.Request) -> bool:
    """Return whether a path has a ``tx_id``, except on the settlement's routes, which make their own checks."""
    return "tx_id" in request.match_info and not request.path.startswith(SETTLEMENT_PATH)
