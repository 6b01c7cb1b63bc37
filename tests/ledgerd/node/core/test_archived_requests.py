"""A peer gets archived blocks as any others: the event loop never waits for the archive, and the peer never notices."""

import asyncio
import shutil
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from consensus.rows import read_block, read_final_id
from ledger.genesis import Genesis, chain_id_of
from ledger.storage.leveldb import LevelStore
from ledger.storage.store import read_if_available
from ledgerd.audit.archive.storage import ArchiveStorage
from ledgerd.node.core.snapshot_and_archive_requests import ArchivedBlockRequestHandler
from ledgerd.node.core.store_with_archive import StoreWithArchive
from p2p import limits
from p2p.messages import GetBodies, GetTransactions, Message, Status
from tests.kits.waiting import WAIT_S
from tests.ledgerd.audit.archive.archive_kit import HEIGHTS
from tests.ledgerd.node.core.test_block_archiver import FLOOR, all_steps, filled, genesis, keeper, place, store, tx_ids

__all__ = ["filled", "genesis", "place", "store"]
PEER, OTHER = b"a peer", b"another"


class Inbox:
    """What is delivered, to be taken as the driver does."""

    def __init__(self, whole: StoreWithArchive) -> None:
        self.messages: asyncio.Queue[tuple[bytes, Message]] = asyncio.Queue()
        self.archive = ArchivedBlockRequestHandler(
            whole, lambda peer_id, message: self.messages.put_nowait((peer_id, message))
        )

    async def answered(self, message: Message, peer_id: bytes = PEER) -> Message:
        """Return the question that is answered in the end."""
        while self.archive.intercept(message, peer_id):
            peer_id, message = await asyncio.wait_for(self.messages.get(), WAIT_S)
        return message


@pytest.fixture
async def ids(store: LevelStore, genesis: Genesis, place: ArchiveStorage, tmp_path: Path) -> list[tuple[bytes, bytes]]:
    """A block and a transaction of each height, most of them dropped."""
    transactions = dict(tx_ids(genesis, store))
    found = [(read_final_id(store, height) or b"", tx_id) for height, tx_id in sorted(transactions.items())]
    await all_steps(keeper(store, genesis, place, tmp_path))
    return found


async def test_archived_blocks_are_served_one_file_per_request(
    store: LevelStore, genesis: Genesis, place: ArchiveStorage, ids: list[tuple[bytes, bytes]]
) -> None:
    whole = StoreWithArchive(store, chain_id_of(genesis), place, heights=HEIGHTS)
    inbox = Inbox(whole)
    blocks, transactions = [block_id for block_id, _ in ids], [tx_id for _, tx_id in ids]
    asked = 0
    while blocks:
        message = await inbox.answered(GetBodies(blocks))
        assert isinstance(message, GetBodies)
        assert all(read_block(whole, block_id) for block_id in message.block_ids)
        blocks = blocks[len(message.block_ids) :]
        asked += 1
    assert asked == FLOOR // HEIGHTS
    # They are at hand by now.
    assert not inbox.archive.intercept(GetTransactions(transactions), PEER)
    assert all(read_if_available(whole.body, tx_id) for tx_id in transactions)


async def test_further_requests_wait_for_a_read_up_to_a_limit(
    store: LevelStore, genesis: Genesis, place: ArchiveStorage, ids: list[tuple[bytes, bytes]]
) -> None:
    """So nobody makes a node read without end."""
    whole = StoreWithArchive(store, chain_id_of(genesis), place, heights=HEIGHTS)
    inbox = Inbox(whole)
    question = GetTransactions([ids[0][1]])
    assert inbox.archive.intercept(question, PEER)
    for _ in range(limits.REQUESTS_WAITING_MAX):
        assert inbox.archive.intercept(GetTransactions([ids[5][1]]), PEER)
    assert not inbox.archive.intercept(GetTransactions([ids[5][1]]), PEER)
    assert read_if_available(whole.body, ids[5][1]) is None
    assert inbox.archive.intercept(GetTransactions([ids[5][1]]), OTHER)
    for _ in range(2 + limits.REQUESTS_WAITING_MAX):
        await asyncio.wait_for(inbox.messages.get(), WAIT_S)
    assert read_if_available(whole.body, ids[5][1]) is not None


async def test_request_gets_no_data_if_the_archive_is_unavailable(
    store: LevelStore, genesis: Genesis, place: ArchiveStorage, ids: list[tuple[bytes, bytes]], tmp_path: Path
) -> None:
    shutil.rmtree(tmp_path / "archive")
    for where in (place, None):
        whole = StoreWithArchive(store, chain_id_of(genesis), where, heights=HEIGHTS)
        with capture_logs() as logs:
            assert await Inbox(whole).answered(GetTransactions([ids[0][1]])) == GetTransactions([ids[0][1]])
        assert [line["event"] for line in logs] == ["archive unreadable: peers get no archived blocks"] * (
            where is place
        )
        assert read_if_available(whole.body, ids[0][1]) is None


async def test_messages_that_need_no_archive_are_not_intercepted(
    store: LevelStore, genesis: Genesis, place: ArchiveStorage
) -> None:
    whole = StoreWithArchive(store, chain_id_of(genesis), place, heights=HEIGHTS)
    archive = Inbox(whole).archive
    assert not archive.intercept(GetTransactions([bytes(32)]), PEER)
    assert not archive.intercept(Status(0, bytes(32), 0, 0, 0, bytes(32), "alfa", "x"), PEER)
