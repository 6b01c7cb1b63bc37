"""The names and addresses on a statement. A signed statement keeps those of its time.

Source: docs/settle/own-statements.md, "The PDF".
"""

from collections.abc import Collection
from pathlib import Path

from ledger.errors import ConfigError, StoreError
from ledgerd.carrier.billing.journal.own_journal import Listing, OwnJournal
from ledgerd.carrier.installation.contacts import read_company_details


def read_addresses(home: Path | None, members: Collection[str]) -> dict[str, str]:
    """Return the present name, address and bank details of the companies that have any. Raises StoreError.

    home: the carrier's directory; None outside a carrier.
    """
    if home is None or not members:
        return {}
    try:
        details = read_company_details(home)
    except ConfigError as error:
        raise StoreError.from_error(error) from None
    return {member: text for member in members if (text := details.of(member).postal_address)}


def read_title(journal: OwnJournal, digest: str) -> str:
    """Return the partner's display name when a statement was closed; for a draft, the present one."""
    listing = Listing()
    for step in journal.entries():
        if step.closing is not None and step.closing.digest.hex() == digest:
            break
        listing = step.listing or listing
    return listing.title


def name_in(details: str) -> str:
    """Return a company's name, with which its details begin."""
    return details.partition("\n")[0]
