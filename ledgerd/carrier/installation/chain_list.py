"""Keeps the names of a carrier's chains outside ``chains/``, so that one whose directory is lost is noticed.

Names are only added. An operator who moves a chain out of the directory deletes its line.

Source: docs/operate/service.md, "Settings".
"""

import re
from pathlib import Path
from typing import Final

from ledger.storage.durable_files import disk_errors, is_directory, read_if_present, store_file

CHAIN_LIST_FILE: Final = "chains.list"
LOST_CHAIN_ADVICE: Final = (
    f"Restore it from a backup. If you have moved or deleted it on purpose, delete its line in {CHAIN_LIST_FILE}"
)


def read_chain_list(home: Path) -> list[str]:
    """Return the names of the chains that a carrier has had. Raises StoreError."""
    data = read_if_present(home / CHAIN_LIST_FILE) or b""
    # Damage is no name. The service adds the chains that it finds again.
    return sorted({word for word in data.decode("utf-8-sig", "replace").split() if re.fullmatch(r"[\w.-]+", word)})


def list_chain_directories(home: Path) -> list[str]:
    """Return the names of the directories in ``chains/``, even of chains without settings. Raises StoreError."""
    chains = home / "chains"
    # Unlike ``glob``, this fails if the directory cannot be read.
    with disk_errors(chains):
        entries = sorted(chains.iterdir()) if is_directory(chains) else []
        return [entry.name for entry in entries if not entry.name.startswith(".") and is_directory(entry)]


def find_lost_chains(home: Path) -> list[str]:
    """Return the names of the listed chains that have no directory. Raises StoreError."""
    return sorted(set(read_chain_list(home)).difference(list_chain_directories(home)))


def add_to_chain_list(home: Path, names: list[str]) -> None:
    """Add the names that the list lacks. Only the service may call this. Raises StoreError."""
    listed = set(read_chain_list(home))
    if not listed.issuperset(names):
        store_file(home / CHAIN_LIST_FILE, "".join(f"{name}\n" for name in sorted(listed.union(names))).encode())
