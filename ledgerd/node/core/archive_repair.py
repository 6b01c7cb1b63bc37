"""Checks the archive files of this node, and restores the blocks of damaged ones from peers.

Source: docs/operate/archive.md, "When a file is damaged".
"""

from collections.abc import Iterator
from functools import partial

from consensus.rows import read_dropped_blocks, read_final_id, read_header
from ledger.block import BodyItem, Header
from ledger.codec import decode, encode
from ledger.errors import EncodingError, StoreDamaged, StoreError
from ledger.storage.store import KeySpace, Store, VerifiedPortion, WriteBatch
from ledgerd.audit.archive.archive_file import HEIGHTS_PER_FILE, ArchivedBlock, Span, archive_name, span_of_file
from ledgerd.audit.archive.storage import ArchiveStorage, FolderStorage, check_storage_has_files
from ledgerd.base.runtime.threads import RunBetweenWrites, RunInThread, run_in_thread
from ledgerd.node.core.block_archiver import first_complete_file
from ledgerd.node.core.final_data_checks import is_authentic_body, is_authentic_transaction
from ledgerd.node.core.intact_chunks import IntactChunks
from ledgerd.node.core.peer_fetcher import PeerFetcher
from p2p.limits import BODIES_MAX

_HINT = "The node will fetch the file's blocks from its peers. If no peer has them, restore the file from a backup"


class ArchiveRepair:
    """Checks and restores the archive files that this node needs.

    Attributes:
        damaged: damaged and missing files by number.
    """

    def __init__(
        self,
        store: Store,
        chain_id: bytes,
        storage: ArchiveStorage,
        fetcher: PeerFetcher,
        *,
        write: RunBetweenWrites,
        heights: int = HEIGHTS_PER_FILE,
        run_in_thread: RunInThread = run_in_thread,
    ) -> None:
        """store: the store itself, without the archive. heights: number of blocks in each file."""
        self.damaged: dict[int, StoreDamaged] = {}
        self._store = store
        self._chain_id = chain_id
        self._storage = storage
        self._fetcher = fetcher
        self._write = write
        self._heights = heights
        self._run_in_thread = run_in_thread

    def check_files(self, start: bytes = b"") -> Iterator[VerifiedPortion]:
        """Check the archive files against their checksums.

        start: the ``VerifiedPortion.place`` at which to begin; empty: begin with the first file.

        In an object store, which has its own checksums, only their existence is checked. Raises StoreError if the
        archive is unavailable.
        """
        first = first_complete_file(self._store, self._heights)
        count = read_dropped_blocks(self._store).floor // self._heights
        if count > first:
            check_storage_has_files(
                self._storage, archive_name(span_of_file(self._chain_id, count - 1, heights=self._heights))
            )
        for number in range(max(first, int.from_bytes(start)), count):
            behind = (number + 1).to_bytes(8)
            span = span_of_file(self._chain_id, number, heights=self._heights)
            try:
                for size in self._verify_file(span):
                    # After an interruption, the file is read from the start.
                    yield VerifiedPortion(size, number.to_bytes(8))
            except StoreDamaged as error:
                self.damaged[number] = error
                yield VerifiedPortion(0, behind, error)
            else:
                self.damaged.pop(number, None)
                yield VerifiedPortion(0, behind)

    def _verify_file(self, span: Span) -> Iterator[int]:
        name = archive_name(span)
        if not self._storage.exists(name):
            raise StoreDamaged("an archive file is missing", where=self._storage.location_of(name), hint=_HINT)
        if isinstance(self._storage, FolderStorage):
            with self._storage.open_archive(name) as archive:
                if archive.span != span:
                    raise StoreDamaged("the archive file contains the wrong blocks", where=archive.name, hint=_HINT)
                yield from archive.verify_checksums()

    async def restore_blocks(self, span: Span) -> None:
        """Restore the blocks of a damaged file to the store, from its intact parts and from peers.

        Raises StoreError if no peer has a missing part.
        """
        chunks = IntactChunks(self._storage, span)
        for first in range(span.first_height, span.last_height + 1, BODIES_MAX):
            headers: dict[bytes, Header] = {}
            bodies: dict[bytes, list[BodyItem]] = {}
            for height in range(first, min(first + BODIES_MAX, span.last_height + 1)):
                block_id, header = self._final_header(height)
                headers[block_id] = header
                body, transactions = await self._run_in_thread(partial(self._read_intact, chunks, header))
                if body is not None:
                    bodies[block_id] = body
                if transactions:
                    await self._store_transactions(transactions)
            await self._fetch_missing(headers, bodies, where=f"from height {first}")

    def _final_header(self, height: int) -> tuple[bytes, Header]:
        """Return the id and the header of the final block at a height."""
        block_id = read_final_id(self._store, height)
        sealed = None if block_id is None else read_header(self._store, block_id)
        if block_id is None or sealed is None:
            raise StoreDamaged("the block header is missing", where=f"height {height}")
        return block_id, sealed.header

    def _read_intact(self, chunks: IntactChunks, header: Header) -> tuple[list[BodyItem] | None, dict[bytes, bytes]]:
        """Return a block's body and its transactions by id, as far as the damaged file has authentic copies."""
        archived = chunks.block(header.height)
        body = _matching_body(archived, header)
        if archived is None or body is None:
            return None, {}
        copies = zip((item.tx_id for item in body), archived.transactions, strict=False)
        return body, {tx_id: raw for tx_id, raw in copies if is_authentic_transaction(raw, tx_id, self._fetcher.key_of)}

    async def _fetch_missing(
        self, headers: dict[bytes, Header], bodies: dict[bytes, list[BodyItem]], *, where: str
    ) -> None:
        """Fetch missing bodies and transactions of some blocks, and store them."""
        lacking = {block_id: header for block_id, header in headers.items() if block_id not in bodies}
        bodies |= await self._fetcher.fetch_bodies(lacking)
        if len(bodies) < len(headers):
            raise StoreError("a block in the damaged archive file is not available from any peer", where=where)
        ids = [item.tx_id for body in bodies.values() for item in body]
        missing = await self._fetcher.fetch_and_save_transactions(
            [one for one in ids if not self._store.has_body(one)], self._store_transactions
        )
        if missing:
            raise StoreError(
                "a transaction in the damaged archive file is not available from any peer",
                where=f"{where}, {min(missing).hex()}",
            )
        rows = [(KeySpace.BODY_LIST.value + block_id, encode(body)) for block_id, body in bodies.items()]
        await self._write(lambda: self._store.write(WriteBatch([*rows])))

    async def _store_transactions(self, transactions: dict[bytes, bytes]) -> None:
        await self._write(lambda: self._store.write(WriteBatch(bodies=[*transactions.items()])))


def _matching_body(archived: ArchivedBlock | None, header: Header) -> list[BodyItem] | None:
    """Return a block's list of transactions from a damaged file if it matches the block's header, else None."""
    if archived is None:
        return None
    try:
        body = decode(archived.body, list[BodyItem])
    except EncodingError:
        return None
    return body if is_authentic_body(body, header) else None
