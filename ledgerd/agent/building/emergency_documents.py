"""Finds the CDRs of emergency calls among those that arrive, so that their records are built first.

The list of these documents is only in memory. The documents also stay in the spool, so none is lost if the agent stops.
When the agent reaches them in the spool, it recognizes that their records already exist.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final

from ledgerd.agent.spool.frames import Frame, detach_slip
from ledgerd.cdr.emergency import documents_with, emergency_search_texts

URGENT_DOCUMENTS_MAX: Final = 1_000
"""The most documents that are remembered. Any others are built in their usual order."""


class EmergencyDocuments:
    """Remembers newly arrived CDRs of emergency calls, so that their records are built first.

    One thread may add documents while another takes them.

    Attributes:
        grown: set when documents were added.
    """

    def __init__(self, region: str, now_ms: Callable[[], int]) -> None:
        """region: the country whose emergency numbers are recognized."""
        self.grown = asyncio.Event()
        self._texts = emergency_search_texts(region)
        self._now_ms = now_ms
        self._found: deque[Frame] = deque()

    def add_possible(self, kind: int, documents: Iterable[bytes]) -> None:
        """Remember those of the ``documents`` that may belong to emergency calls; all must already be in the spool.

        Call it from the event loop's thread.
        """
        for document in documents_with(self._texts, documents):
            if len(self._found) < URGENT_DOCUMENTS_MAX:
                own_kind, own_document, slip = detach_slip(kind, document)
                self._found.append(Frame(0, self._now_ms(), own_kind, own_document, slip=slip))
                self.grown.set()

    def take(self) -> list[Frame]:
        """Remove and return the remembered documents."""
        return [self._found.popleft() for _ in range(len(self._found))]
