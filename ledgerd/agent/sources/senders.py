"""Remembers who sent each document on its way through the spool, so that a source can be named after its watch.

This is only in memory. After a restart, or in a long backlog, documents have no sender.

Source: docs/connect/import.md, "Sources".
"""

from collections.abc import Iterable
from typing import Final

from ledgerd.cdr.platforms.base import Adapter

GENERATION_DOCUMENTS: Final = 50_000


class Senders:
    """One thread may add documents while another takes them."""

    def __init__(self) -> None:
        self._recent = dict[int, str]()
        self._older = dict[int, str]()

    def add(self, adapter: Adapter, documents: Iterable[bytes], sender: str) -> None:
        """Note the address or the watch that documents are from."""
        if sender and not adapter.is_sent_by_devices:
            if len(self._recent) >= GENERATION_DOCUMENTS:
                self._older = self._recent
                self._recent = {}
            self._recent.update(dict.fromkeys(map(hash, documents), sender))

    def take(self, document: bytes) -> str:
        """Return and forget a document's sender; empty if it is unknown."""
        return self._recent.pop(hash(document), "") or self._older.pop(hash(document), "")
