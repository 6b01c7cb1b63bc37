"""Background tasks of a node: checks and repairs of stored data, archiving, the backfill, and the export to Kafka."""

import asyncio
from collections.abc import Coroutine, Iterator

from consensus.held_blocks import read_held_blocks
from consensus.rows import read_dropped_blocks
from ledger.errors import StoreDamaged
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import read_if_available
from ledgerd.audit.archive.storage import ArchiveStorage
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import make_private_directory
from ledgerd.base.runtime.scrubber import SCRUB_ROW, Check, Scrubber
from ledgerd.node.core.archive_repair import ArchiveRepair
from ledgerd.node.core.block_archiver import BlockArchiver
from ledgerd.node.core.peer_fetcher import FetchPeer, PeerFetcher
from ledgerd.node.core.segment_repair import SegmentRepair
from ledgerd.node.service.backfill_task import run_backfill
from ledgerd.node.service.index_rebuild_preparation import watch_index_damage
from ledgerd.node.service.kafka_export import make_kafka_export
from ledgerd.node.service.node import Node
from ledgerd.node.service.store_rebuild import is_rebuild_enabled
from ledgerd.records.vault.vault import Vault
from ledgerd.records.vault.vault_check import check_vault
from ledgerd.setup.config.options import NodeConfig


def maintenance_tasks(
    config: NodeConfig,
    node: Node,
    store: LevelStore,
    archive: ArchiveStorage | None,
    vault: Vault | None,
    index_damage: asyncio.Future[StoreDamaged],
) -> Iterator[Coroutine[object, object, None]]:
    """Yield the background tasks of a node. Raises ConfigError.

    index_damage: gets the error that describes the damage, once the node has to stop and rebuild its index.
    """
    fetcher = _make_fetcher(node)
    yield _make_segment_repair(node, store, fetcher).run()
    if is_rebuild_enabled(config):
        yield watch_index_damage(node, store, config.data, index_damage)
    parts: dict[str, Check] = {}
    if vault is not None:
        parts["vault"] = lambda at: check_vault(vault, at)
    if archive is not None:
        files = ArchiveRepair(store, node.chain_id, archive, fetcher, write=node.driver.run_between_writes)
        parts["archive"] = files.check_files
        if config.retention is not None or read_dropped_blocks(store).floor:
            node.archiver = _make_archiver(config, node, store, archive, files)
            yield node.archiver.run()
    yield run_backfill(config, node, store, archive, fetcher)
    node.scrubber = Scrubber(
        store,
        parts,
        progress=read_if_available(store.get, SCRUB_ROW),
        save_progress=lambda row: node.write_rows([(SCRUB_ROW, row)]),
        size=lambda: node.disk.usage.store_bytes if node.disk is not None else 0,
        period_ms=config.scrub_interval,
    )
    yield node.scrubber.run()
    export = make_kafka_export(config, node, vault)
    if export is not None:
        yield export.run()


def _make_fetcher(node: Node) -> PeerFetcher:
    """Return the object that fetches lost data from peers, and pass the node's messages to it."""
    driver = node.driver
    sync = node.sync

    def peers() -> list[FetchPeer]:
        peer_ids = [peer.key_id for peer in driver.transport.peers] if driver.transport is not None else []
        return [FetchPeer(peer_id, sync.final_heights_of(peer_id)) for peer_id in peer_ids]

    fetcher = PeerFetcher(
        key_of=node.engine.key_entry, peers=peers, send=driver.send, reject=driver.reject, link_of=driver.link_state
    )
    driver.interceptors.append(fetcher.receive)
    return fetcher


def _make_segment_repair(node: Node, store: LevelStore, fetcher: PeerFetcher) -> SegmentRepair:
    """Return the task that repairs segment files, in which the store keeps transactions."""

    def is_needed(tx_id: bytes) -> bool:
        status = node.transaction_status(tx_id)
        if status is None:
            # It may be in a block that the backfill has not reached.
            return read_held_blocks(store).is_backfilling
        return status.state not in {"expired", "void"}

    return SegmentRepair(store, fetcher, write=node.driver.run_between_writes, is_needed=is_needed)


def _make_archiver(
    config: NodeConfig, node: Node, store: LevelStore, storage: ArchiveStorage, files: ArchiveRepair
) -> BlockArchiver:
    """Return the task that archives old blocks and repairs archive ``files``. Raises ConfigError."""
    work = config.data / "archive"
    make_private_directory(work)
    return BlockArchiver(
        store,
        node.genesis,
        storage,
        keep_ms=config.retention,
        work=work,
        write=node.driver.run_between_writes,
        now_ms=now_ms,
        files=files,
    )
