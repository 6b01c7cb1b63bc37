"""Reads the vault for the API's requests, without blocking the event loop. Only the node's agent writes records."""

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from ledgerd.records.vault.private_parts import PrivateView
from ledgerd.records.vault.vault import Vault, VaultRow


class VaultReader:
    """Has a thread of its own, so that requests that wait for the vault's lock occupy no shared ones."""

    def __init__(self, vault: Vault) -> None:
        self.vault = vault
        self._executor = ThreadPoolExecutor(1, thread_name_prefix="vault")

    async def run[T](self, work: Callable[[Vault], T]) -> T:
        """Return ``work(vault)``, called in the reader's thread."""
        return await asyncio.get_running_loop().run_in_executor(self._executor, work, self.vault)

    async def find(self, keys: Sequence[bytes]) -> dict[bytes, VaultRow]:
        """Return the vault's rows for these record keys."""
        return await self.run(lambda vault: vault.find(keys))

    async def private_view(self, record_key: bytes) -> PrivateView | None:
        """Return the private fields of a record, or None."""
        return await self.run(lambda vault: vault.private_view(record_key))

    async def close(self) -> None:
        """Stop the thread."""
        await asyncio.to_thread(self._executor.shutdown)
