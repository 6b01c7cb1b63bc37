"""Gives the routes of an account from release 1.2.0 their true answers, while and after it moves.

Source: docs/operate/carrier-chain.md, "Accounts from release 1.2.0".
"""

from __future__ import annotations

import time
from typing import Final

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from ledger.readable_json import parse_json
from ledgerd.api.records.agent_vault_search import RESPONSE_CALLS_MAX, find_calls
from ledgerd.carrier.directory import Chain
from ledgerd.carrier_service.migration.former_chains import POLL_S
from ledgerd.carrier_service.service import SERVICE
from ledgerd.http.errors import ServiceDown
from ledgerd.runtime.ticks import poll_until
from ledgerd.settlement.service.former_vaults import open_vault
from ledgerd.vault.vault import Vault

WAIT_S: Final = 30.0
_FORMER_CURSOR: Final = "former:"


@web.middleware
async def wait_for_moving_account(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Delay a request for a chain while its account is between that chain and the carrier's."""
    service, name = request.app[SERVICE], request.match_info.get("chain", "")
    # They follow the account in a step of their own.
    needs_checks = "/invoice-checks" in request.path

    def is_waiting() -> bool:
        return service.former.is_arriving(name) or (needs_checks and service.former.lacks_checks(name))

    if name and is_waiting():
        deadline_s = time.monotonic() + WAIT_S
        await poll_until(lambda: not is_waiting() or time.monotonic() > deadline_s, POLL_S)
        if is_waiting():
            raise ServiceDown("this account is moving to the carrier's chain", where=name, hint="Retry in a minute")
    return await handler(request)


def find_with_earlier_calls(vault: Vault, former: Chain, region: str, body: bytes, partner: str) -> bytes:
    """Answer as ``find_calls`` does, and continue in the vault of the partner's former chain. Blocks."""
    search, calls = parse_json(body), []
    after = search.get("after") if isinstance(search, dict) else None
    is_in_former = isinstance(after, str) and after.startswith(_FORMER_CURSOR)
    if not is_in_former:
        response = find_calls(vault, region, body, partner)
        if (later := msgspec.json.decode(response))["has_more"]:
            return response
        calls = later["calls"]
    former_after = str(after).removeprefix(_FORMER_CURSOR) if is_in_former else ""
    former_body = msgspec.json.encode(msgspec.json.decode(body) | {"after": former_after or None})
    with open_vault(former) as former_vault:
        earlier = msgspec.json.decode(find_calls(former_vault, region, former_body))
    if len(calls) + len(earlier["calls"]) > RESPONSE_CALLS_MAX:
        return msgspec.json.encode({"calls": calls, "has_more": True, "after": _FORMER_CURSOR})
    cursor = _FORMER_CURSOR + earlier["after"] if earlier["has_more"] else None
    return msgspec.json.encode(earlier | {"calls": calls + earlier["calls"], "after": cursor})
