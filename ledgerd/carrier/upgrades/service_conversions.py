"""Hands the service its steps, and the conversions that need a running chain. Those find their own work."""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from ledger.errors import LedgerError, StoreFull
from ledgerd.agent.call_counts import REJECTED, CallCount, read_counts_since
from ledgerd.agent.spool.spool import has_spool
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.installation.directory import Chain
from ledgerd.carrier.upgrades import settlement_database, steps
from ledgerd.carrier.upgrades.from_1_2 import account_move
from ledgerd.carrier.upgrades.from_1_3.earlier_erasures import store_erased_digits
from ledgerd.carrier.upgrades.from_1_3.former_counts import add_to_dead_letters
from ledgerd.carrier.upgrades.from_1_3.former_spool import FormerSpool
from ledgerd.carrier.upgrades.from_1_4 import router_tables
from ledgerd.records.vault.vault import Vault


class ServiceConversions:
    """Implements the service's ``Conversions``."""

    convert_directory = staticmethod(steps.convert_directory)
    convert_router_tables = staticmethod(router_tables.convert_tables)
    convert_database = staticmethod(settlement_database.convert_database)
    adopt_retention = staticmethod(account_move.adopt_retention)
    move_account = staticmethod(account_move.move_account)
    finish_move = staticmethod(account_move.finish_move)

    def before_agent(self, chain: Chain, vault: Vault, moved: Iterable[CallCount]) -> None:
        """Convert the counts of rejected calls. On a full disk, that is left to the next start."""
        with suppress(StoreFull):
            own = read_counts_since(vault, 0, (REJECTED,))
            if former := [*own, *(count for count in moved if count.outcome == REJECTED)]:
                add_to_dead_letters(chain.spool, former)

    def before_settlement(self, chain: Chain, vault: Vault) -> None:
        """Keep the digits that price the calls of erased persons. After a failure, the next start tries again."""
        try:
            if chain.is_carriers_own and any(each.kind == "subject" for each in vault.erasure.logged_erasures()):
                store_erased_digits(chain, vault)
        except LedgerError as error:
            get_log("service").warning("settlement: reading calls failed", chain=chain.name, error=error.sentence())

    def open_leftover_spool(self, directory: Path) -> FormerSpool | None:
        """Return the spool that release 1.3 had on the carrier's chain."""
        return FormerSpool(directory) if has_spool(directory) else None
