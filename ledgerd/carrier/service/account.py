"""A partner's account in the running service."""

import asyncio
from typing import Final, NamedTuple

from ledger.errors import ConfigError
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.accounts.follower import AccountFollower
from ledgerd.carrier.billing.journal.own_accounts import OwnAccount
from ledgerd.carrier.service.chain_counts import count_chain
from ledgerd.carrier.service.chain_runner import ChainRunner

DRAIN_S: Final = 20.0
"""How long to wait for the calls that are on their way to the account."""
POLL_S: Final = 0.2


class RunningAccount(NamedTuple):
    """A partner, and the chain that has its calls."""

    partner: str
    runner: ChainRunner

    @property
    def follower(self) -> AccountFollower | None:
        """What has the account's calls and its log; None while the chain's settlement is not running."""
        return self.runner.settlement.follower

    @property
    def files(self) -> OwnAccount:
        """The journal and the rates of an own account."""
        assert self.runner.accounts is not None
        return self.runner.accounts.of(self.partner)

    @property
    def handover_ms(self) -> int | None:
        """From when the calls of an own account belong on another chain."""
        return self.runner.handovers.get(self.partner)

    async def read_last_call(self, *, is_answered: bool = False) -> int | None:
        """Return the setup of the last call, once those delivered so far are in the account. Raises LedgerError."""
        began_ms = now_ms()
        today = began_ms // DAY_MS
        clock = asyncio.get_running_loop().time
        deadline_s = clock() + DRAIN_S
        while clock() < deadline_s:
            pending_ms = (await count_chain(self.runner, (today, today))).pending_since_ms
            if (pending_ms is None or pending_ms > began_ms) and (follower := self.follower) is not None:
                query = "SELECT max(start_ms) FROM book.settled WHERE partner = ?"
                if is_answered:
                    query += " AND outcome <> 'duplicate' AND (talk_ms_ours > 0 OR price_ours > 0)"
                ((last_ms,),) = await asyncio.to_thread(follower.tables.fetch_rows, query, [self.partner])
                return None if last_ms is None else int(last_ms)
            await asyncio.sleep(POLL_S)
        raise ConfigError("the account based on your records is still receiving calls", hint="Retry in a few minutes")
