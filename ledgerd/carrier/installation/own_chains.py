"""Finds the accounts of partners that do not run ledgerd.

They are on the carrier's chain, whose only member is the carrier. A former chain has a single account.

Source: docs/operate/settlement-service.md, "What is stored".
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal

from ledger.storage.durable_files import disk_errors, is_directory

Standing = Literal["active", "archived", "removed"]
JOURNAL_DIRECTORY: Final = "own-records"
PARTNER_FILE: Final = "partner"
MOVED_FILE: Final = "moved"
"""In the journal that a former chain keeps, once its account is on the carrier's chain."""
FORMER_SUFFIX: Final = ".former"
"""Follows the name of a former chain in URLs and commands, because its own name is now that of a view."""
ACCOUNTS_DIRECTORY: Final = "accounts"
OWN_SUFFIX: Final = "-own"
"""Follows the carrier's name in that of its chain, and a partner's name in that of its view of this chain."""


def read_own_partner(folder: Path) -> str:
    """Return the partner whose account is in a folder; empty if the folder is not that of an account."""
    path = folder / JOURNAL_DIRECTORY / PARTNER_FILE
    with disk_errors(path), suppress(FileNotFoundError, NotADirectoryError):
        return path.read_text().strip()
    return ""


def keeps_own_accounts(settlement: Path) -> bool:
    """Return whether a settlement folder is for accounts that are based on our records alone. Raises StoreError."""
    return is_directory(settlement / ACCOUNTS_DIRECTORY) or bool(read_own_partner(settlement))


def account_names(settlement: Path) -> list[str]:
    """Return the partners that have such an account in a settlement folder, in order. Raises StoreError."""
    with disk_errors(settlement), suppress(FileNotFoundError, NotADirectoryError):
        return sorted(name for name in os.listdir(settlement / ACCOUNTS_DIRECTORY) if not name.startswith("."))  # noqa: PTH208
    return [partner] if (partner := read_own_partner(settlement)) else []


def account_folders(settlement: Path) -> dict[str, Path]:
    """Return the folder of each such account, by partner. Raises StoreError."""
    if partner := read_own_partner(settlement):
        return {partner: settlement}
    return {name: settlement / ACCOUNTS_DIRECTORY / name for name in account_names(settlement)}
