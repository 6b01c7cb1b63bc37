"""What the service asks of ``ledgerd.carrier.upgrades``, which the command hands to it. Methods block."""

import sqlite3
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from ledgerd.agent.call_counts import CallCount
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.statements.account_log import AccountLog
from ledgerd.carrier.installation.directory import Carrier, Chain
from ledgerd.carrier.mediation.router.own_chain_agent import LeftoverSpool
from ledgerd.records.vault.vault import Vault

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection


class Conversions(Protocol):
    """The conversions of a carrier's data. Each does nothing if it finds none, and can be repeated after a kill."""

    def convert_directory(self, carrier: Carrier) -> None:
        """Run before anything else reads the directory. Raises StoreError."""

    def convert_router_tables(self, db: sqlite3.Connection) -> None:
        """Run in an open transaction of the router's vault, before its tables are used."""

    def convert_database(self, db: DuckDBPyConnection, file_format: int) -> None:
        """Run on a settlement database of an earlier format, as it is opened. Raises duckdb.Error."""

    def before_agent(self, chain: Chain, vault: Vault, moved: Iterable[CallCount]) -> None:
        """Run once a chain's vault is open. moved: the counts of its former chains. Raises StoreError."""

    def before_settlement(self, chain: Chain, vault: Vault) -> None:
        """Run while a chain's settlement database is closed."""

    def open_leftover_spool(self, directory: Path) -> LeftoverSpool | None:
        """Return the spool of the carrier's chain, if it has one. Raises StoreError."""

    def adopt_retention(self, former: Vault, own: Vault, own_chain: Chain) -> None:
        """Prepare the carrier's vault for an account that is on a chain of its own. Raises LedgerError."""

    def move_account(self, chain: Chain, settlement: AccountLog, tables: DatabaseReader, vault: Vault) -> None:
        """Move such an account, once its running chain has recorded all calls. Raises LedgerError."""

    def finish_move(self, chain: Chain) -> None:
        """Move the rest, once that chain has stopped. Raises LedgerError."""
