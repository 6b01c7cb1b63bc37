"""The sources from which an audit reads a chain: a data directory, an export, or a running node."""

import contextlib
import http.client
import io
import shutil
import tempfile
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from types import MappingProxyType
from typing import Any, BinaryIO, Final, cast
from urllib.parse import urlsplit

from ledger.errors import ArchiveUnavailable, LedgerError, StoreDamaged, StoreError, StoreLocked
from ledger.storage.data_directory import copy_for_audit
from ledger.storage.durable_files import is_directory, is_present
from ledger.storage.leveldb import LevelStore
from ledger.storage.leveldb_handle import find_damage_by_repair
from ledger.storage.store import Store
from ledgerd.audit.chain.export import ExportReader
from ledgerd.audit.chain.raw_blocks import (
    FinalBlockRange,
    RawBlock,
    RawFinality,
    ReaderThreads,
    read_final_block_range,
    read_finality,
    read_raw_block,
    start_reading_block,
)
from ledgerd.client.blocking_http import BlockingHttp
from ledgerd.client.connection_errors import RUNNING_HINT
from ledgerd.client.errors import NodeError
from ledgerd.client.node_requests import Request

TIMEOUT_S: Final = 30
RECONNECTS_MAX: Final = 3
"""Maximum number of reconnections in a row without receiving another block."""
OUTAGE_S: Final = 300.0
"""How long an audit that has begun keeps trying to reach its node."""
RETRY_DELAY_S: Final = 2.0
SLOW_S: Final = 60.0
SLOW_BYTES: Final = 6_000
"""An audit ends with an error if a node sends fewer bytes than this within SLOW_S seconds of waiting."""
_PASSING_STATUSES: Final = frozenset({429, 502, 503, 504})
_LASTING_CODES: Final = frozenset({ArchiveUnavailable.code, StoreDamaged.code, StoreError.code})
"""Faults that have such a status too, but that waiting does not cure."""
EXPORT_PATH: Final = "/v1/export"

AddArchivedBlocks = Callable[[Store, bytes, Path], Store]
"""Returns a store that also has the blocks that the node keeps only in its archive.

The arguments are the node's store, the chain id, and the data directory."""


class ChainSource(ABC):
    """A source of a chain to audit. Blocks are read once, in order.

    Attributes:
        name: path or address.
        head: the range of blocks that the source says it has; known after ``open``. A running node may add blocks until
            ``blocks`` ends.
        has_rows: the source has the index rows by which a node finds records and transactions.
        store: the store of a data directory, after ``open``; else None.
        row_counts: number of rows of each kind in the store, by the first byte of their keys.
        lost_transactions: number of transactions on the disk that the database does not know.
    """

    name: str
    head: FinalBlockRange
    has_rows = False
    store: Store | None = None
    row_counts: Mapping[bytes, int] = MappingProxyType({})
    lost_transactions = 0

    @abstractmethod
    def genesis(self) -> bytes | None:
        """Return the encoded genesis that the source contains, or None."""

    @abstractmethod
    def open(self, chain_id: bytes) -> None:
        """Prepare for reading the blocks, and set ``head``. Raises StoreError."""

    @abstractmethod
    def blocks(self, first_height: int = 1) -> Iterator[RawBlock]:
        """Yield the blocks from ``first_height`` on. Raises StoreDamaged."""

    def use_threads(self, count: int) -> None:  # noqa: B027 - most sources are one stream
        """Read in advance with ``count`` threads, if possible."""

    @abstractmethod
    def finality(self) -> RawFinality:
        """Return the certificate, a quorum's votes, that makes the last block final. Call it after ``blocks``."""

    def to_user_error(self, error: LedgerError) -> LedgerError:
        """Return an error with the paths that the user knows, instead of those of temporary copies.

        error: raised by ``blocks``. Call this only after all reading, because it may close the store.
        """
        return error

    @abstractmethod
    def close(self) -> None:
        """Release all resources."""


class DirectorySource(ChainSource):
    """Reads a node's data directory. LevelDB changes files when it opens them, so a copy is opened."""

    def __init__(self, path: Path, *, with_archive: AddArchivedBlocks = lambda store, _chain_id, _path: store) -> None:
        """Copy the data directory, except for the transactions, which are read in place.

        with_archive: adds the blocks that the node has archived and deleted. Raises StoreLocked if a node uses the
        directory, StoreDamaged, or StoreError if there is no store.
        """
        self.name = str(path)
        self.has_rows = True
        self._path = find_store(path)
        self._with_archive = with_archive
        self._readers = ReaderThreads()
        self._temporary = Path(tempfile.mkdtemp(prefix="ledger-verify-"))
        self._copy = self._temporary / "copy"
        try:
            copy_for_audit(self._path, self._copy)
        except StoreLocked as error:
            self.close()
            hint = "Stop the node, or audit it through its API: ledger-verify chain http://HOST:PORT"
            raise StoreLocked.from_error(error, hint=hint) from None
        except BaseException:
            self.close()
            raise

    def genesis(self) -> bytes | None:
        """Return None, because a data directory does not contain the genesis."""
        return None

    def open(self, chain_id: bytes) -> None:
        """Open the copy, and read every row once, so that damage is found before any block is checked."""
        with self._with_user_errors():
            if not is_present(self._copy / "FORMAT"):
                raise StoreDamaged("the file is missing", where=str(self._copy / "FORMAT"))
            store = LevelStore(self._copy, create=False, reserve_bytes=0, bodies_from=self._path)
            self.lost_transactions = store.count_unfinished_bodies()
            self.store = self._with_archive(store, chain_id, self._path)
            self.row_counts = Counter(row_key[:1] for row_key, _ in self.store.scan(b"", b"\xff"))
            self.head = read_final_block_range(self.store, chain_id)

    def blocks(self, first_height: int = 1) -> Iterator[RawBlock]:
        """Yield the final blocks from ``first_height`` on. Raises StoreDamaged."""
        assert self.store is not None
        next_read: Callable[[], RawBlock | None] | None = None
        for height in range(first_height, self.head.final_height + 1):
            read = next_read or self._start_reading(height)
            next_read = self._start_reading(height + 1) if self._readers and height < self.head.final_height else None
            block = read()
            if block is None:
                return
            yield block

    def _start_reading(self, height: int) -> Callable[[], RawBlock | None]:
        """Start to read a block, if possible in another thread; return a function that waits for the block."""
        assert self.store is not None
        if self._readers:
            return start_reading_block(self.store, height, self._readers)
        return partial(read_raw_block, self.store, height)

    def use_threads(self, count: int) -> None:
        """Read blocks in advance with ``count`` threads."""
        self._readers.use_threads(count)

    def finality(self) -> RawFinality:
        """Return the certificate, a quorum's votes, that makes the last block final."""
        assert self.store is not None
        with self._with_user_errors():
            return read_finality(self.store, self.head)

    @contextlib.contextmanager
    def _with_user_errors(self) -> Iterator[None]:
        try:
            yield
        except StoreError as error:
            raise self.to_user_error(error) from None

    def to_user_error(self, error: LedgerError) -> LedgerError:
        """Return an error with paths of the original directory, not of the temporary copy.

        If the database is damaged, the store is closed, and the error names the damaged files.
        """
        if not isinstance(error, StoreError) or isinstance(error, ArchiveUnavailable):
            return error
        where = error.where
        if where == str(self._copy / "db"):
            self.close_store()
            where = ", ".join(find_damage_by_repair(self._copy / "db")) or where
        where, actual = (text.replace(str(self._copy), str(self._path)) for text in (where, error.actual))
        return type(error).from_error(error, where=where, actual=actual)

    def close_store(self) -> None:
        """Close the database in the temporary copy of the data directory."""
        if self.store is not None:
            self.store.close()
            self.store = None

    def close(self) -> None:
        """Close and delete the temporary copy of the data directory."""
        self._readers.close()
        self.close_store()
        shutil.rmtree(self._temporary, ignore_errors=True)


def find_store(path: Path) -> Path:
    """Return the directory of the store: ``path`` itself, or the only folder in it that contains a store."""
    try:
        stores = [folder for folder in (path, *sorted(path.iterdir())) if is_directory(folder / "db")]
    except OSError as error:
        raise StoreError("cannot read the directory", where=str(path), actual=error.strerror or "") from None
    if not stores:
        raise StoreError(
            "no store found", where=str(path), hint="Specify a node's data directory (the one that contains db/)"
        )
    if stores[0] != path and len(stores) > 1:
        names = ", ".join(folder.name for folder in stores)
        raise StoreError(
            "the directory contains several stores", where=str(path), actual=names, hint="Specify one of them"
        )
    return stores[0]


class ExportSource(ChainSource):
    """Reads an export from a file or any stream."""

    def __init__(self, file: BinaryIO, *, name: str) -> None:
        """Read the beginning of the export. Raises StoreDamaged."""
        self.name = name
        self._file = file
        try:
            self._reader = ExportReader(file, name=name)
        except BaseException:
            file.close()
            raise
        self.head = self._reader.head

    def genesis(self) -> bytes | None:
        """Return the encoded genesis that the export contains."""
        return self._reader.genesis

    def open(self, chain_id: bytes) -> None:
        """Do nothing, because the export was opened when this object was created."""

    def blocks(self, first_height: int = 1) -> Iterator[RawBlock]:
        """Yield the blocks from ``first_height`` on; earlier ones are read and skipped. Raises StoreDamaged."""
        return (block for block in self._reader.blocks() if block.height >= first_height)

    def finality(self) -> RawFinality:
        """Return the certificate, a quorum's votes, that makes the last block final. Call it after ``blocks``."""
        return self._reader.finality

    def close(self) -> None:
        """Close the stream."""
        self._file.close()


class _NodeAway(StoreError):
    """The node cannot be reached or cannot answer at present, as during an outage or a restart."""


class NodeSource(ExportSource):
    """Reads the chain of a running node over its HTTP API. After a lost connection, it continues at the same block."""

    def __init__(self, url: str) -> None:
        """Request the chain of the node at ``url``. Raises StoreError if the answer is not a chain."""
        try:
            parts = urlsplit(url)
            is_address = parts.scheme in {"http", "https"} and bool(parts.hostname) and parts.port != 0
        except ValueError:
            is_address = False
        if not is_address:
            raise StoreError("invalid URL", where=url, expected="http://HOST:PORT or https://HOST:PORT")
        self._url = url
        self._http = BlockingHttp("", timeout_s=TIMEOUT_S)
        self._connection = ExitStack()
        self.name = url
        self._reader = self._request_export(1)
        self.head = self._reader.head

    def blocks(self, first_height: int = 1) -> Iterator[RawBlock]:
        """Yield the node's final blocks from ``first_height`` on, and reconnect if the connection is lost.

        After a reconnection, ``head`` may have changed, because the node continues to add blocks.
        """
        height = first_height
        lost = 0
        if first_height > 1:
            self._reconnect(first_height)
        while True:
            try:
                for block in self._reader.blocks():
                    yield block
                    height = height + 1
                    lost = 0
            except (OSError, http.client.HTTPException, StoreDamaged) as error:
                lost += 1
                is_cut = not isinstance(error, StoreDamaged) or error.what == "the export is truncated"
                if lost > RECONNECTS_MAX or not is_cut:
                    raise error if isinstance(error, LedgerError) else _unreachable(self._url, error) from None
                self._reconnect(height)
                continue
            return

    def _reconnect(self, height: int) -> None:
        genesis = self._reader.genesis
        give_up_s = time.monotonic() + OUTAGE_S
        while True:
            try:
                self._reader = self._request_export(height)
                break
            except _NodeAway:
                if time.monotonic() >= give_up_s:
                    raise
            time.sleep(RETRY_DELAY_S)
        if self._reader.genesis != genesis:
            raise StoreError("the node's genesis changed during the audit", where=self._url)
        self.head = self._reader.head

    def _request_export(self, height: int) -> ExportReader:
        """Request the chain from ``height`` on."""
        self._connection.close()
        request = Request(f"{EXPORT_PATH}?from={height}")
        try:
            pieces = self._connection.enter_context(self._http.pieces(self._url, request, TIMEOUT_S))
            return ExportReader(file_from_pieces(yield_unless_slow(pieces, self._url)), name=self._url)
        except (OSError, http.client.HTTPException, NodeError) as error:
            if not isinstance(error, NodeError) or not error.status:
                raise _unreachable(self._url, error) from None
            hint = ""
            if error.code == ArchiveUnavailable.code:
                hint = "The blocks that the node has can also be audited in its data directory, once it is stopped"
            elif error.status == http.HTTPStatus.NOT_FOUND:
                hint = "Use the node's API address, not its peer address"
            elif error.status in {http.HTTPStatus.UNAUTHORIZED, http.HTTPStatus.FORBIDDEN}:
                hint = "Add --token-file with a token from the node's operator: ledgerctl token new NAME --role read"
            text = f"{error.status} {error.problem.get('detail', error.what)}"
            is_passing = error.status in _PASSING_STATUSES and error.code not in _LASTING_CODES
            kind = _NodeAway if is_passing else StoreError
            raise kind("the node did not return its chain", where=self._url, actual=text, hint=hint) from None

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()


def yield_unless_slow(
    pieces: Iterator[bytes], url: str, clock: Callable[[], float] = time.monotonic
) -> Iterator[bytes]:
    """Yield the pieces of a download. Raises StoreError if the node sends too slowly.

    Only the time spent waiting for the node counts, not the time that the caller needs for each piece.
    """
    waited_s = 0.0
    size = 0
    asked_s = clock()
    for piece in pieces:
        waited_s += clock() - asked_s
        size += len(piece)
        if waited_s > SLOW_S:
            if size < SLOW_BYTES:
                raise StoreError(
                    "the node is sending its chain too slowly", where=url, actual=f"{size} bytes in {SLOW_S:.0f} s"
                )
            waited_s = 0.0
            size = 0
        yield piece
        asked_s = clock()


def _unreachable(url: str, error: Exception) -> StoreError:
    reason = error.what if isinstance(error, NodeError) else str(error) or type(error).__name__
    hint = error.hint if isinstance(error, NodeError) and error.hint.startswith(RUNNING_HINT) else ""
    return _NodeAway("cannot connect to the node", where=url, actual=reason, hint=hint)


def file_from_pieces(pieces: Iterator[bytes]) -> BinaryIO:
    """Return a file object that reads from an iterator of byte strings."""
    return cast("BinaryIO", io.BufferedReader(_PieceFile(pieces), 1 << 16))


class _PieceFile(io.RawIOBase):
    """A file object that reads from an iterator of byte strings."""

    def __init__(self, pieces: Iterator[bytes]) -> None:
        self._pieces = pieces
        self._rest = b""

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        if not self._rest:
            self._rest = next(self._pieces, b"")
        size = min(len(buffer), len(self._rest))
        buffer[:size] = self._rest[:size]
        self._rest = self._rest[size:]
        return size
