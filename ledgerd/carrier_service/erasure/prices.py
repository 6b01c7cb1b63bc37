"""Lets the own accounts keep what prices a person's calls, before the person is erased.

Source: docs/settle/own-statements.md, "Erased numbers".
"""

from __future__ import annotations

from contextlib import nullcontext
from typing import Final

from ledgerd.billing.journal.own_accounts import OwnAccounts
from ledgerd.billing.legs.call_database import FILE_NAME, open_read_only
from ledgerd.billing.legs.erased_calls import keep_numbers
from ledgerd.carrier.directory import Carrier
from ledgerd.carrier.erasure import ErasedCalls
from ledgerd.carrier_service.chain_runner import ChainRunner
from ledgerd.runtime.keyfile import read_secret

SYNC_WAIT_S: Final = 10.0


def keep_prices(carrier: Carrier, runner: ChainRunner | None, calls: ErasedCalls) -> None:
    """Store the digits of some calls in their accounts. Blocks; raises LedgerError.

    runner: that of the carrier's chain; None if no service is running.
    """
    chain, follower = carrier.own_chain, None if runner is None else runner.settlement.follower
    path = chain.settlement / FILE_NAME
    if follower is None and not path.exists():
        return
    if follower is not None and runner is not None and (running := runner.running) is not None:
        follower.wait_until_synced(running.node.engine.final.height, SYNC_WAIT_S)
    accounts = OwnAccounts(chain.settlement, read_secret(chain.member_secret), carrier.name)
    with open_read_only(path) if follower is None else nullcontext(follower.tables) as tables:
        keep_numbers(accounts, tables, as_callee=calls.as_callee, as_caller=calls.as_caller)
