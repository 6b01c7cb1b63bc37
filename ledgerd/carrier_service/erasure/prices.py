"""Keeps what prices a person's calls in own accounts, and what recognises their copies, before the person is erased.

Source: docs/settle/own-statements.md, "Erased numbers".
"""

from __future__ import annotations

from contextlib import nullcontext
from typing import Final

from ledgerd.agent.routing.delivered_calls import DeliveredCalls
from ledgerd.agent.routing.recovery.erased_cdrs import ErasedCdrs
from ledgerd.agent.routing.recovery.table_copies import TableCopies
from ledgerd.agent.routing.shared_vaults import shared_vault
from ledgerd.billing.journal.own_accounts import OwnAccounts
from ledgerd.billing.legs.call_database import FILE_NAME, open_read_only
from ledgerd.billing.legs.erased_calls import keep_numbers, read_recorded_times
from ledgerd.carrier.directory import Carrier
from ledgerd.carrier.erasure import ErasedCalls
from ledgerd.carrier_service.service import CarrierService
from ledgerd.runtime.keyfile import read_secret
from ledgerd.runtime.spool_files import ROUTER_COPIES

SYNC_WAIT_S: Final = 10.0


def keep_prices(carrier: Carrier, service: CarrierService | None, calls: ErasedCalls) -> None:
    """Store the digits of some calls in their accounts, and set their fingerprints aside. Blocks; raises LedgerError.

    service: None if none is running.
    """
    runner = None if service is None else service.chains.get(carrier.own_chain.name)
    chain, follower = carrier.own_chain, None if runner is None else runner.settlement.follower
    path = chain.settlement / FILE_NAME
    if follower is None and not path.exists():
        return
    if follower is not None and runner is not None and (running := runner.running) is not None:
        follower.wait_until_synced(running.node.engine.final.height, SYNC_WAIT_S)
    accounts = OwnAccounts(chain.settlement, read_secret(chain.member_secret), carrier.name)
    with open_read_only(path) if follower is None else nullcontext(follower.tables) as tables:
        keep_numbers(accounts, tables, as_callee=calls.as_callee, as_caller=calls.as_caller)
        times = read_recorded_times(tables, [*calls.as_callee, *calls.as_caller])
    if service is not None:
        service.router.erased_cdrs.keep(times)
        service.router.copies.save()
    elif times and (carrier.spool / "vault" / "vault.sqlite").exists():
        with shared_vault(carrier.spool / "vault", read_secret(carrier.secret)) as vault:
            erased = ErasedCdrs(vault, DeliveredCalls(vault))
            copies = TableCopies(vault, carrier.path / ROUTER_COPIES)
            erased.keep(times)
            copies.save()
