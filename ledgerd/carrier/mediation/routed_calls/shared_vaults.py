"""Lets the threads of a process share a vault that no agent keeps open. A vault can be open only once."""

import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from ledger.errors import StoreLocked
from ledgerd.records.vault.vault import Vault

RETRY_DELAY_S: Final = 0.1
_LOCK: Final = threading.Lock()
_OPEN: Final[dict[Path, Vault]] = {}
_USERS: Final = Counter[Path]()


@contextmanager
def shared_vault(directory: Path, secret: bytes, *, wait_s: float = 0) -> Iterator[Vault]:
    """Yield a vault, which its last user closes. wait_s: for another owner to close it. Raises StoreError."""
    vault = _acquire(directory, secret, time.monotonic() + wait_s)
    try:
        yield vault
    finally:
        with _LOCK:
            _USERS[directory] -= 1
            if not _USERS[directory]:
                _OPEN.pop(directory).close()


def _acquire(directory: Path, secret: bytes, deadline_s: float) -> Vault:
    while True:
        try:
            with _LOCK:
                if directory not in _OPEN:
                    _OPEN[directory] = Vault(directory, secret)
                _USERS[directory] += 1
                return _OPEN[directory]
        except StoreLocked:
            if time.monotonic() >= deadline_s:
                raise
            time.sleep(RETRY_DELAY_S)
