"""Runs the backfill of a node: decides at the start whether one is due, and deletes the replaced index after it.

Source: docs/operate/history.md.
"""

import asyncio
from collections.abc import Collection, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

from consensus.rows import BACKFILL
from ledger.errors import StoreError
from ledger.genesis import Genesis
from ledger.storage.damaged_index import ReplacedIndexes
from ledger.storage.data_directory import check_free_space
from ledger.storage.leveldb import RESERVE_BYTES
from ledger.storage.rebuilt_rows import delete_replaced_rows
from ledger.storage.store import Store
from ledgerd.audit.archive.storage import ArchiveStorage, FolderStorage
from ledgerd.base.runtime.logs import get_log
from ledgerd.node.core.backfill.backfill import Backfill
from ledgerd.node.core.backfill.goal import (
    had_agreement_at_join,
    has_dropped_history,
    save_first_height,
    set_backfill_goal,
)
from ledgerd.node.core.peer_fetcher import PeerFetcher
from ledgerd.node.service.node import Node
from ledgerd.setup.config.options import NodeConfig

FREE_BYTES_MIN: Final = 4 * RESERVE_BYTES
"""Free disk space below which the backfill waits, so that it never makes the node refuse new records."""


def plan_backfill(
    config: NodeConfig, genesis: Genesis, store: Store, archive: ArchiveStorage | None, key_ids: Collection[bytes]
) -> None:
    """Begin a backfill if the operator asks for one, or the node needs its earlier blocks. Raises StoreError.

    This comes before the node starts, so that nothing mistakes its blocks for the whole history. key_ids: its keys.
    """
    # A member that chose a snapshot may share its archive with older nodes, whose files prove nothing about this one.
    own_archive = FolderStorage(config.data / "archive") if config.initial_sync == "snapshot" else archive
    if config.initial_sync == "backfill":
        set_backfill_goal(store, 1)
    elif config.settle_folder is not None and had_agreement_at_join(store, key_ids):
        get_log("backfill").info("agreements need the blocks before the snapshot, fetching them")
        set_backfill_goal(store, 1)
    elif has_dropped_history(store, genesis, config.data, own_archive):
        get_log("backfill").warning("an earlier repair dropped old blocks, fetching them again")
        set_backfill_goal(store, 1)
    save_first_height(store, config.data)


async def run_backfill(
    config: NodeConfig, node: Node, store: Store, archive: ArchiveStorage | None, fetcher: PeerFetcher
) -> None:
    """Complete the backfill if one is under way, and then delete the index that a repair has replaced."""
    try:
        if store.get(BACKFILL) is not None:
            with closing(await asyncio.to_thread(ReplacedIndexes, config.data)) as replaced:
                backfill = Backfill(
                    store,
                    node.genesis,
                    _RunningNode(node, config.data),
                    fetcher,
                    write=node.driver.run_between_writes,
                    replaced=replaced,
                    # The operator may create this directory for a missing file while the backfill waits.
                    archive=archive or FolderStorage(config.data / "archive"),
                    archiver=node.archiver,
                )
                node.backfill_obstacle = lambda: backfill.obstacle
                await backfill.run()
    except StoreError as error:
        get_log("backfill").error("backfill failed", error=error.sentence())
        return
    await asyncio.to_thread(partial(delete_replaced_rows, config.data, keep_latest=config.rebuild != "yes"))


class _RunningNode:
    """Implements ``BackfillHost``."""

    def __init__(self, node: Node, data: Path) -> None:
        self._node = node
        self._data = data

    def is_behind(self) -> bool:
        return self._node.sync.status().state == "syncing" or self._node.driver.is_busy

    def require_room(self) -> None:
        check_free_space(self._data, FREE_BYTES_MIN + self._node.store.compaction_bytes)

    def transactions_added(self, tx_ids: Sequence[bytes]) -> None:
        self._node.engine.note_final_before_snapshot(tx_ids)
        self._node.driver.gossip.forget(tx_ids)
        self._node.driver.wake()

    def blocks_added(self, first_height: int) -> None:
        self._node.sync.set_first_height(first_height)
        self._node.driver.wake()

    def note_records_before_snapshot(self, height: int) -> None:
        self._node.engine.note_records_before_snapshot(height)
        self._node.driver.wake()
