"""Reads blocks from a store as bytes, without decoding them."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple, NoReturn

from consensus.held_blocks import read_held_blocks
from consensus.rows import (
    FINAL_CERTIFICATE,
    read_best_certificate,
    read_block,
    read_final_point,
    read_unfinal_ids,
)
from ledger.block import BodyItem, Certificate
from ledger.codec import Bytes32, Count, Wire, decode, decode_noncanonical, encode
from ledger.errors import EncodingError, LedgerError, StoreDamaged
from ledger.storage.store import KeySpace, Store, height_key


class FinalBlockRange(Wire, frozen=True):
    """The range of final blocks that the source of an audit says it has. The source is a directory, file or node."""

    first_height: Count
    final_height: Count
    """Height of the last final block; 0 for a chain that has only its genesis."""
    final_id: Bytes32


@dataclass(frozen=True, slots=True)
class RawBlock:
    """The encoded parts of a block, as they were read from a source.

    Attributes:
        stated_id: the id under which a data directory stores the block; None for other sources.
        sealed: the encoded SealedHeader.
        body: the encoded list of BodyItem.
        transactions: the encoded transactions; None for a missing one.
    """

    height: int
    stated_id: bytes | None
    sealed: bytes
    body: bytes
    transactions: list[bytes | None]


@dataclass(frozen=True, slots=True)
class RawFinality:
    """The encoded certificate (a quorum's votes) that makes the last block final, and the header of the next block.

    Either is None if it is missing.
    """

    child: bytes | None
    certificate: bytes | None


def read_final_block_range(store: Store, chain_id: bytes) -> FinalBlockRange:
    """Return the range of a store's final blocks: the height and id of the last one. Raises StoreDamaged."""
    point = read_final_point(store)
    return FinalBlockRange(1, 0, chain_id) if point is None else FinalBlockRange(1, point.height, point.block_id)


class _BlockWithIds(NamedTuple):
    """A stored block, and the ids of its transactions."""

    block_id: bytes
    sealed: bytes
    body: bytes
    tx_ids: list[bytes]

    def with_transactions(self, height: int, transactions: Iterable[bytes | None]) -> RawBlock:
        return RawBlock(height, self.block_id, self.sealed, self.body, list(transactions))


def read_raw_block(store: Store, height: int) -> RawBlock | None:
    """Return the final block at ``height`` (1 or higher), None if there is none.

    Raises StoreDamaged, or ArchiveUnavailable if the node has deleted the block or joined the chain after it.
    """
    block = _read_block_with_ids(store, height)
    return None if block is None else block.with_transactions(height, store.bodies(block.tx_ids))


def start_reading_block(store: Store, height: int, readers: ReaderThreads) -> Callable[[], RawBlock | None]:
    """Start to read a block in ``readers``; return a function that waits for the block and returns it."""
    try:
        block = _read_block_with_ids(store, height)
        wait = readers.start_reading(store.body_readers(block.tx_ids if block is not None else ()))
    except LedgerError as error:
        # The error is raised when this block's turn comes, after the blocks before it.
        return partial(_fail, error)

    def finish() -> RawBlock | None:
        bodies = {tx_id: body for part in wait() for tx_id, body in part.items()}
        if block is None:
            return None
        # A missing transaction is read again, which raises the reason.
        return block.with_transactions(height, (bodies.get(tx_id) or store.body(tx_id) for tx_id in block.tx_ids))

    return finish


def _fail(error: LedgerError) -> NoReturn:
    raise error


def _read_block_with_ids(store: Store, height: int) -> _BlockWithIds | None:
    held = read_held_blocks(store)
    if height < held.first_height:
        raise held.missing_block_error(height)
    block_id = store.get(height_key(height))
    if block_id is None:
        return None
    sealed = store.get(KeySpace.HEADER.value + block_id)
    body = store.get(KeySpace.BODY_LIST.value + block_id)
    if sealed is None or body is None:
        raise StoreDamaged(
            "the height index refers to a missing block",
            where="header" if sealed is None else "body",
            expected=block_id,
        )
    try:
        items = decode_noncanonical(body, list[BodyItem])
    except EncodingError:
        items = []  # the auditor decodes it again, and says what is wrong with it
    return _BlockWithIds(block_id, sealed, body, [item.tx_id for item in items])


def read_finality(store: Store, head: FinalBlockRange) -> RawFinality:
    """Return the votes (certificate) that make the last block in ``head`` final, and the header of the block after it.

    Either is None if the store lacks it.
    """
    if not head.final_height:
        return RawFinality(None, None)
    for raw in _stored_certificates(store):
        certificate = _decode_certificate(raw)
        if (
            certificate is not None
            and certificate.s_id == head.final_id
            and certificate.t_height == head.final_height + 1
        ):
            return RawFinality(store.get(KeySpace.HEADER.value + certificate.t_id), raw)
    return RawFinality(None, store.get(FINAL_CERTIFICATE))


def read_range_and_finality(store: Store, chain_id: bytes) -> tuple[FinalBlockRange, RawFinality]:
    """Return the range of a store's final blocks, and the votes (certificate) that make the last of them final.

    The votes are for the last block of that range, even if a node adds blocks meanwhile. Raises StoreDamaged.
    """
    head = read_final_block_range(store, chain_id)
    while True:
        finality = read_finality(store, head)
        new_head = read_final_block_range(store, chain_id)
        # The node has a new final block: read its certificate. Blocks become final seconds apart.
        if new_head == head:
            return head, finality
        head = new_head


def _stored_certificates(store: Store) -> Iterator[bytes]:
    """Yield the stored certificates that may have the votes for the final block, the most likely one first."""
    raw = store.get(FINAL_CERTIFICATE)
    if raw is not None:
        yield raw
    best = read_best_certificate(store)
    if best is not None:
        yield encode(best)
    for block_id in read_unfinal_ids(store):
        block = read_block(store, block_id)
        if block is not None and block.sealed.certificate is not None:
            yield encode(block.sealed.certificate)


def _decode_certificate(raw: bytes) -> Certificate | None:
    try:
        return decode(raw, Certificate)
    except EncodingError:
        return None


READERS_MAX: Final = 4
"""Maximum number of threads that read blocks. More of them would only wait for each other."""


class ReaderThreads:
    """Threads that read from a store in advance. There are none until ``use_threads`` is called."""

    def __init__(self) -> None:
        self._threads: ThreadPoolExecutor | None = None

    def __bool__(self) -> bool:
        """Return whether there are any threads."""
        return self._threads is not None

    def use_threads(self, count: int) -> None:
        """Start ``count`` threads, at most READERS_MAX."""
        self.close()
        self._threads = ThreadPoolExecutor(min(count, READERS_MAX))

    def start_reading[T](self, readings: Sequence[Callable[[], T]]) -> Callable[[], list[T]]:
        """Call the functions ``readings`` in the threads; return a function that waits for their results.

        To save time, that function itself calls those ``readings`` that no thread has begun yet. It returns all results
        in the order of ``readings``.
        """
        assert self._threads is not None
        futures = [self._threads.submit(reading) for reading in readings]

        def finish() -> list[T]:
            read_here: list[T] = []
            # From the end, because the threads begin at the start.
            while futures and futures[-1].cancel():
                futures.pop()
                read_here.append(readings[len(futures)]())
            return [*(future.result() for future in futures), *reversed(read_here)]

        return finish

    def close(self) -> None:
        """Stop the threads after the calls in progress."""
        if self._threads is not None:
            self._threads.shutdown(cancel_futures=True)
            self._threads = None
