"""Finds the statements with a missing or damaged file. The doctor and each backup use this."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from ledger.errors import LedgerError, StoreDamaged
from ledgerd.carrier.audit.accounts import Account
from ledgerd.carrier.audit.sources import list_chains, read_carrier_name
from ledgerd.carrier.audit.statement_files import read_statement
from ledgerd.carrier.audit.units import format_days


def find_incomplete_statements(home: Path) -> Iterator[StoreDamaged]:
    """Yield an error for each such statement in a carrier's directory. The service may be running.

    Accounts whose steps cannot be read are skipped, because the service and the doctor report those.
    """
    for chain in list_chains(home, is_export=False):
        with suppress(LedgerError):
            for partner, folder in chain.account_folders.items():
                with suppress(LedgerError):
                    yield from _check(Account(folder, chain.secret, carrier=read_carrier_name(home), partner=partner))


def _check(account: Account) -> Iterator[StoreDamaged]:
    for closed in account.closed:
        try:
            statement = read_statement(account, closed)
            with Path(os.devnull).open("wb") as nowhere:
                for table in statement.tables:
                    # Decrypting a file authenticates it.
                    account.copy(statement.name_of(table), nowhere)
        except StoreDamaged as error:
            period = format_days(closed.closing.days)
            yield StoreDamaged(
                f"the statement for {account.partner}, {period}, is incomplete: {error.what}", error.where
            )
