"""Stores the partner-reference keys of all accounts on a chain, encrypted with the member secret.

Source: docs/operate/settlement-service.md, "Keys".
"""

from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from typing import Final

from ledger.errors import config_errors
from ledger.partner_references import ReferenceSecret
from ledger.storage.durable_files import locked
from ledgerd.records.vault.reference_secrets import (
    decrypt_reference_secrets,
    read_links_file,
    write_reference_secrets,
)

NONCE_BYTES: Final = 12


@contextmanager
def lock_directory(path: Path) -> Iterator[None]:
    """Keep other threads and processes waiting that lock the same directory. Raises ConfigError."""
    with ExitStack() as stack:
        with config_errors("cannot use the directory", str(path)):
            stack.enter_context(locked(path))
        yield


class LinkKeys:
    """The file ``links`` of a folder. It is read for each use, because commands change it while the service runs.

    Attributes:
        links: the path of the file, which agents need as well.
    """

    def __init__(self, folder: Path, member_secret: bytes) -> None:
        self.links = folder / "links"
        self._secret = member_secret
        self._links_read: tuple[bytes, list[ReferenceSecret]] = (b"", [])
        """The contents of ``links`` when it was last decrypted, and its keys."""

    @property
    def changing(self) -> AbstractContextManager[None]:
        """Return the lock to hold while changing keys: a command and the service may do so at the same time."""
        return lock_directory(self.links.parent)

    def read_reference_keys(self) -> list[ReferenceSecret]:
        """Return the partner-reference keys for all partners. Raises ConfigError, StoreDamaged."""
        data = read_links_file(self.links)
        known, links = self._links_read
        if data != known:
            links = decrypt_reference_secrets(data, self.links, self._secret)
            self._links_read = data, links
        return list(links)

    def write_reference_keys(self, links: list[ReferenceSecret]) -> None:
        """Store the partner-reference keys for all partners; they replace those that were stored before."""
        write_reference_secrets(self.links, self._secret, links)
