"""The client's older interface under the name that earlier releases documented: ``from node.client import Client``."""

from __future__ import annotations

import warnings
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager
from typing import Any

from ledgerd import remote
from ledgerd.client.record_encoding import RECORDS_PATH
from ledgerd.remote import DEFAULT_URL, RECORDS_PER_REQUEST, ApiFault, Handed, SubmitResult, read_events
from ledgerd.remote import problem_message as what_of
from ledgerd.remote import response_fault as fault_of

__all__ = ["DEFAULT_URL", "RECORDS_PER_REQUEST", "ApiFault", "Client", "Handed", "fault_of", "read_events", "what_of"]

warnings.warn("node.client is now ledgerd.remote; prefer ledgerd.Client", DeprecationWarning, stacklevel=2)


class Client(remote.Client):
    """``ledgerd.remote.Client``, with the names that its methods and arguments had in earlier releases."""

    def submit(  # type: ignore[override]  # the first argument has two names
        self,
        documents: Iterable[Any] | None = None,
        *,
        records: Iterable[Any] | None = None,
        path: str = RECORDS_PATH,
        progress: bool = False,
    ) -> list[SubmitResult]:
        """Submit ``documents`` or, by their other name, ``records``; return the result of each. Raises ApiFault."""
        if documents is not None and records is None:
            return super().submit(documents, path=path, progress=progress)
        if documents is None and records is not None:
            return super().submit(records, path=path, progress=progress)
        raise TypeError("submit() requires either documents or records")

    def pieces(self, path: str) -> AbstractContextManager[Iterator[bytes]]:
        """Return ``stream_body(path)``."""
        return self.stream_body(path)
