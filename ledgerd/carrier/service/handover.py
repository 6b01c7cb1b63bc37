"""Ends an account that is based on our records alone at the moment when an agreement with the partner begins.

This happens before we sign the offer or its acceptance. From then on, each call goes to exactly one of the two chains,
by the time of its setup, however late it arrives.

Source: docs/settle/own-records.md, "When the partner joins".
"""

from __future__ import annotations

import asyncio
from typing import Final

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.journal.own_journal import Handover, JournalEntry
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.service.chain_counts import count_chain
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.rating.periods import format_day

DRAIN_S: Final = 20.0
"""How long to wait for the calls that are on their way to the account."""
POLL_S: Final = 0.2


def own_runner_of(service: CarrierService, partner: str) -> ChainRunner | None:
    """Return the chain on which a partner's account is based on our records alone; None if there is none."""
    return next((each for each in service.chains.values() if each.accounts and partner in each.partners), None)


async def hand_over(service: CarrierService, runner: ChainRunner, partner: str, from_ms: int) -> None:
    """Keep calls that are set up from a time on out of an account. Raises ConfigError if it already has one."""
    async with service.handover_lock:
        before_ms = runner.handovers.get(partner)
        if before_ms is not None and await _is_bound(service, runner, partner):
            from_ms = min(from_ms, before_ms)
        await _set_handover(service, runner, partner, from_ms)
        try:
            _check_is_later(from_ms, await read_last_call(runner, partner))
        except BaseException:
            await _set_handover(service, runner, partner, before_ms)
            raise


def _check_is_later(from_ms: int, last_ms: int | None) -> None:
    if last_ms is not None and last_ms >= from_ms:
        raise ConfigError(
            f"the account based on your records has calls until {format_day(last_ms // DAY_MS)} (UTC), which this "
            "agreement would bill again",
            where=Setting("first_day", option="--from"),
            hint="Propose an agreement that begins after the last of these calls",
        )


async def cancel_handover(service: CarrierService, runner: ChainRunner, partner: str) -> None:
    """Let an account take all calls again. Raises ConfigError if an agreement exists or can still be made."""
    async with service.handover_lock:
        if await _is_bound(service, runner, partner):
            hint = "Retry once the offer has been declined or has expired"
            raise ConfigError("there is an agreement with this partner, or your offer is still open", hint=hint)
        await _set_handover(service, runner, partner, None)


async def _is_bound(service: CarrierService, own: ChainRunner, partner: str) -> bool:
    """Return whether we have an agreement with the account's partner, or an open offer. Raises LedgerError."""
    for runner in [each for each in service.chains.values() if each is not own and partner in each.partners]:
        follower = runner.settlement.follower
        if follower is None or await asyncio.to_thread(follower.is_bound_to, partner):
            return True
    return False


async def _set_handover(service: CarrierService, runner: ChainRunner, partner: str, from_ms: int | None) -> None:
    assert runner.accounts is not None
    if from_ms != runner.handovers.get(partner):
        await asyncio.to_thread(
            runner.accounts.of(partner).journal.append, JournalEntry(now_ms(), handover=Handover(from_ms))
        )
    async with service.paused_router():
        runner.read_accounts()
        service.update_routes()


async def read_last_call(runner: ChainRunner, partner: str, *, is_answered: bool = False) -> int | None:
    """Return the setup of the last call in an account, once those delivered so far are in it. Raises LedgerError."""
    began_ms, today, clock = now_ms(), now_ms() // DAY_MS, asyncio.get_running_loop().time
    deadline_s = clock() + DRAIN_S
    while clock() < deadline_s:
        calls, follower = await count_chain(runner, (today, today)), runner.settlement.follower
        if (calls.pending_since_ms is None or calls.pending_since_ms > began_ms) and follower is not None:
            query = "SELECT max(start_ms) FROM book.settled WHERE partner = ?"
            if is_answered:
                query += " AND outcome <> 'duplicate' AND (talk_ms_ours > 0 OR price_ours > 0)"
            ((last_ms,),) = await asyncio.to_thread(follower.tables.fetch_rows, query, [partner])
            return None if last_ms is None else int(last_ms)
        await asyncio.sleep(POLL_S)
    raise ConfigError("the account based on your records is still receiving calls", hint="Retry in a few minutes")
