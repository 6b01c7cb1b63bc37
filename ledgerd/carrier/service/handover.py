"""Ends an account that is based on our records alone at the moment when an agreement with the partner begins.

This happens before we sign the offer or its acceptance. From then on, each call goes to exactly one of the two chains,
by the time of its setup, however late it arrives.

Source: docs/settle/own-records.md, "When the partner joins".
"""

import asyncio

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.journal.own_journal import Handover, JournalEntry
from ledgerd.carrier.service.account import RunningAccount
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.rating.periods import format_day


async def hand_over(service: CarrierService, account: RunningAccount, from_ms: int) -> None:
    """Keep calls that are set up from a time on out of an account. Raises ConfigError if it already has one."""
    async with service.handover_lock:
        before_ms = account.handover_ms
        if before_ms is not None and await _is_bound(service, account):
            from_ms = min(from_ms, before_ms)
        await _set_handover(service, account, from_ms)
        try:
            _check_is_later(from_ms, await account.read_last_call())
        except BaseException:
            await _set_handover(service, account, before_ms)
            raise


def _check_is_later(from_ms: int, last_ms: int | None) -> None:
    if last_ms is not None and last_ms >= from_ms:
        raise ConfigError(
            f"the account based on your records has calls until {format_day(last_ms // DAY_MS)} (UTC), which this "
            "agreement would bill again",
            where=Setting("first_day", option="--from"),
            hint="Propose an agreement that begins after the last of these calls",
        )


async def cancel_handover(service: CarrierService, account: RunningAccount) -> None:
    """Let an account take all calls again. Raises ConfigError if an agreement exists or can still be made."""
    async with service.handover_lock:
        if await _is_bound(service, account):
            hint = "Retry once the offer has been declined or has expired"
            raise ConfigError("there is an agreement with this partner, or your offer is still open", hint=hint)
        await _set_handover(service, account, None)


async def _is_bound(service: CarrierService, own: RunningAccount) -> bool:
    """Return whether we have an agreement with the account's partner, or an open offer. Raises LedgerError."""
    for follower in [account.follower for account in service.accounts_with(own.partner) if account != own]:
        if follower is None or await asyncio.to_thread(follower.is_bound_to, own.partner):
            return True
    return False


async def _set_handover(service: CarrierService, account: RunningAccount, from_ms: int | None) -> None:
    step = JournalEntry(now_ms(), handover=Handover(from_ms))
    await service.apply_step(account, step if from_ms != account.handover_ms else None)
