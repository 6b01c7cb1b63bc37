"""Asks the router of a carrier's service about calls, by the routes that it has beside each chain's API."""

from collections import Counter
from http import HTTPStatus
from typing import Any

import msgspec

from ledgerd.carrier.billing.statements.account_log import AccountLog
from ledgerd.carrier.mediation.routed_calls.withdrawn_calls import Release
from ledgerd.carrier.mediation.router.route_corrections import RouteQuery, RouteState
from ledgerd.remote import ApiFault


class RouterClient:
    """The ``CallRouter`` behind an account's node. A standalone node has none, which is not an error."""

    def __init__(self, log: AccountLog) -> None:
        self._client = log.signer.clients[0]

    def check_routes(self, query: RouteQuery) -> list[RouteState]:
        """Return the state of each call's route. A standalone agent has no products or number formats to change."""
        answer = self._post("/v1/reconciliation/routes", query)
        states: list[RouteState] = ["current"] * len(query.record_keys) if answer is None else answer["states"]
        return states

    def release(self, release: Release) -> Counter[str]:
        """Pass calls on to their new partners, which a standalone node cannot; return their numbers by fate."""
        answer = self._post("/v1/reconciliation/release", release)
        if answer is None:
            return Counter("standalone" if call.standing == "leaves" else "unchanged" for call in release.calls)
        return Counter(answer)

    def _post(self, path: str, request: RouteQuery | Release) -> Any:
        """Return the response; None from a standalone node. Raises ApiFault."""
        try:
            return self._client.post(path, msgspec.json.encode(request), content_type="application/json")
        except ApiFault as error:
            if error.status != HTTPStatus.NOT_FOUND:
                raise
        return None
