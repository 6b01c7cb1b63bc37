"""Keeps the digits that price the calls which release 1.3 erased. It left them only in the settlement database.

Source: docs/settle/own-statements.md, "Erased numbers".
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from ledger.errors import StoreError
from ledger.storage.durable_files import is_present
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.carrier.billing.journal.own_accounts import OwnAccount, OwnAccounts
from ledgerd.carrier.billing.legs.call_database import FILE_NAME, open_read_only
from ledgerd.carrier.billing.legs.erased_calls import keep_numbers
from ledgerd.carrier.installation.directory import Chain
from ledgerd.records.vault.vault import Vault

STEP_RECORDS: Final = 1_000


def store_erased_digits(chain: Chain, vault: Vault) -> None:
    """Store the digits in each account that this release has not changed yet. Blocks; the database must be closed.

    A step with digests ends this for an account, so nobody without its key can have other digits stored later.
    Raises LedgerError.
    """
    path = chain.settlement / FILE_NAME
    accounts = OwnAccounts(chain.settlement, read_secret(chain.member_secret), chain.carrier.name)
    if not is_present(path):
        return
    if not (earlier := list(filter(_is_of_earlier_release, accounts.read().values()))):
        return
    places = list(_find_erased_callees(vault))
    partners = {account.partner for account in earlier}
    with open_read_only(path) as tables:
        keep_numbers(accounts, tables, as_callee=places, as_caller=(), partners=partners)
    for account in earlier:
        account.journal.name_earlier_data()


def _is_of_earlier_release(account: OwnAccount) -> bool:
    # A damaged account is reported elsewhere.
    with suppress(StoreError):
        return all(entry.digests is None for entry in account.journal.entries())
    return False


def _find_erased_callees(vault: Vault) -> Iterator[str]:
    """Yield the places of the records whose called number was erased on request, rather than with its month."""
    number = 0
    while records := vault.records_after(number, STEP_RECORDS):
        number = records[-1].number
        _, callees = vault.routes_and_callees([each.record_key for each in records])
        erased = []
        for record in (each for each in records if each.record_key not in callees):
            view = vault.private_view(record.record_key, record.number)
            if view is not None and (erasure := view.erased.get("callee")) is not None and erasure.kind == "subject":
                erased.append(record)
        rows = vault.find_by_number(erased).values()
        yield from (f"{row.tx_id.hex()}/{row.index}" for row in rows if row.tx_id is not None)
