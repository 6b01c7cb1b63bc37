"""Repairs segment files, which contain transactions: copies the intact ones, and fetches the damaged ones from peers.

The damaged file is deleted last, so after a crash the repair simply starts again.

Source: docs/operate/runbook.md, "The store is damaged".
"""

import asyncio
from collections.abc import Callable
from typing import Final

from ledger.errors import StoreDamaged, StoreError
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import UnusedFile, WriteBatch
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.scrubber import describe_damage
from ledgerd.base.runtime.threads import RunBetweenWrites, RunInThread, run_in_thread
from ledgerd.base.runtime.ticks import poll_until
from ledgerd.node.core.peer_fetcher import PeerFetcher

CHECK_S: Final = 1.0
"""Interval of checks for new damage."""
RETRY_S: Final = 60.0
"""After this, a failed repair is tried again."""
MOVED_BYTES: Final = 4 << 20
"""Maximum size of one write. New blocks are written in between."""


class SegmentRepair:
    """Repairs the files in which one store keeps its transactions (segment files)."""

    def __init__(
        self,
        store: LevelStore,
        fetcher: PeerFetcher,
        *,
        write: RunBetweenWrites,
        is_needed: Callable[[bytes], bool],
        run_in_thread: RunInThread = run_in_thread,
    ) -> None:
        """is_needed: returns whether a transaction is on the chain, or may still get into a block."""
        self._store = store
        self._fetcher = fetcher
        self._write = write
        self._is_needed = is_needed
        self._run_in_thread = run_in_thread

    async def run(self) -> None:
        """Repair all damaged files, until cancelled."""
        log = get_log("store")
        reported: set[int] = set()
        while True:
            has_failed = False
            for number, damage in list(self._store.damaged_files.items()):
                if number not in reported:
                    log.error("store damaged", error=describe_damage(damage))
                    reported.add(number)
                try:
                    fetched = await self.repair(number)
                    log.info("damaged file repaired", number=number, fetched_transactions=fetched)
                except StoreError as error:
                    log.warning("repair of a damaged file failed, trying again", number=number, error=error.sentence())
                    has_failed = True
            await (asyncio.sleep(RETRY_S) if has_failed else poll_until(lambda: self._store.damaged_files, CHECK_S))

    async def repair(self, number: int) -> int:
        """Repair a file; return how many transactions came from peers.

        Raises StoreError if some are missing; the others are kept.
        """
        # New transactions go into another file from now on.
        await self._write(lambda: self._store.begin_file_if_first_dropped(after=number))
        good, lost = await self._run_in_thread(lambda: self._intact_and_damaged_ids(number))
        waste = await self._fetcher.fetch_and_save_transactions(lost, self._store_transactions)
        needed = [tx_id for tx_id in waste if self._is_needed(tx_id)]
        if needed:
            where = f"transaction {min(needed).hex()}"
            raise StoreError(
                "no peer has a copy of the damaged transactions", where=where, actual=f"{len(needed)} missing"
            )
        for group in good:
            await self._write(lambda group=group: self._copy_to_new_file(group))  # type: ignore[misc]
        await self._write(lambda: self._store.delete_file(UnusedFile(number, 0, waste)))
        return len(lost) - len(waste)

    def _intact_and_damaged_ids(self, number: int) -> tuple[list[list[bytes]], list[bytes]]:
        """Return the ids of the intact transactions in a file, and the ids of the damaged ones.

        The intact ones are in groups that fit into one write.
        """
        groups: list[list[bytes]] = [[]]
        lost = []
        size = 0
        for tx_id in self._store.body_ids_in(number):
            try:
                size += len(self._store.body(tx_id) or b"")
            except StoreDamaged:
                lost.append(tx_id)
                continue
            groups[-1].append(tx_id)
            if size > MOVED_BYTES:
                groups.append([])
                size = 0
        return groups, lost

    async def _store_transactions(self, transactions: dict[bytes, bytes]) -> None:
        await self._write(lambda: self._store.write(WriteBatch(bodies=[*transactions.items()])))

    def _copy_to_new_file(self, tx_ids: list[bytes]) -> None:
        bodies = [(tx_id, body) for tx_id in tx_ids if (body := self._store.body(tx_id)) is not None]
        self._store.write(WriteBatch(bodies=bodies))
