"""Gives the routes of an account with a chain of its own their true answers, while and after it moves.

Source: docs/reference/stored-data.md, "Former chains".
"""

import asyncio
import time
from typing import Final

import msgspec
from aiohttp import hdrs, web
from aiohttp.typedefs import Handler

from ledger.readable_json import parse_json
from ledgerd.base.http.errors import ServiceDown
from ledgerd.carrier.billing.accounts.former_vaults import open_vault
from ledgerd.carrier.installation.directory import Chain
from ledgerd.carrier.service.carrier_service import SERVICE
from ledgerd.carrier.service.former_chains import POLL_S
from ledgerd.node.api.records.agent_vault_search import RESPONSE_CALLS_MAX, find_calls
from ledgerd.records.vault.vault import Vault

WAIT_S: Final = 30.0
_FORMER_CURSOR: Final = "former:"
_WITHOUT_ACCOUNTS: Final = ("/v1/chains", "/v1/session", "/v1/tokens", "/v1/uploads", "/v1/erasure-requests")
"""The service's routes that add up no accounts. The first also shows how a move is going."""


@web.middleware
async def wait_for_moving_account(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Delay a request while an account that it concerns is between its former chain and the carrier's."""
    former = request.app[SERVICE].former
    deadline_s = time.monotonic() + WAIT_S
    while time.monotonic() <= deadline_s:
        if await _must_wait(request):
            await asyncio.sleep(POLL_S)
            continue
        move_count = former.move_count
        response = await handler(request)
        if request.method != hdrs.METH_GET or response.prepared or not _reads_all_accounts(request):
            return response
        # An account may have moved while the chains were read.
        if not await former.is_any_between_chains() and move_count == former.move_count:
            return response
    where = request.match_info.get("chain", "")
    raise ServiceDown("an account is moving to the carrier's chain", where=where, hint="Retry in a minute")


def _reads_all_accounts(request: web.Request) -> bool:
    return request.path.startswith("/v1/") and not request.path.startswith(_WITHOUT_ACCOUNTS)


async def _must_wait(request: web.Request) -> bool:
    former = request.app[SERVICE].former
    if name := request.match_info.get("chain"):
        # They follow the account in a step of their own.
        needs_checks = "/invoice-checks" in request.path
        return former.is_arriving(name) or (needs_checks and former.lacks_checks(name))
    # Only the carrier's chain has these.
    if request.path.endswith("/settings") and former.is_about_to_move(request.match_info.get("partner", "")):
        return True
    return _reads_all_accounts(request) and await former.is_any_between_chains()


def find_with_earlier_calls(vault: Vault, former: Chain, region: str, body: bytes, partner: str) -> bytes:
    """Answer as ``find_calls`` does, and continue in the vault of the partner's former chain. Blocks."""
    search = parse_json(body)
    calls = []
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
