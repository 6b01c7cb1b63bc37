"""Defines the interface of all stores and the keys of their rows, and implements a store in memory.

A store holds rows and bodies. Rows are small, ordered by key and often rewritten. Bodies are the bytes of transactions:
large, written once, and found only by ``tx_id``. One ``WriteBatch`` has both, and is on disk as a whole or not at all
when ``Store.write`` returns or raises.

Keys begin with one byte that names their ``KeySpace``. Numbers in keys are big endian, so that they sort as numbers do.
"""

import bisect
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Final, NamedTuple

from ledger.errors import ArchiveUnavailable, StoreDamaged, StoreError

FORMAT_VERSION: Final = 3
"""Version of everything written to a data directory: keys, rows, segment files."""
FORMAT_BEFORE: Final = 2
"""The previous format version, without compressed bodies: a node upgrades such a store. Older ones are refused."""

TX_ID_BYTES: Final = 32
"""Length of a transaction id, by which a body is found."""

BODIES_BYTES_MAX: Final = 1 << 30
"""Most bytes of bodies in one batch, since a position in a segment file has 32 bits."""


class KeySpace(bytes, Enum):
    """The first byte of every key. Values are part of the format: add, never renumber.

    Keys below 0x10 are the store's own. For each value, ``a (n) -> b`` means that ``a`` follows it in the key with a
    length of ``n`` bytes, and that the row contains ``b``.
    """

    HEADER = b"\x10"
    """block id (32) -> header, certificate and producer's signature."""
    BODY_LIST = b"\x11"
    """block id (32) -> the block's body: transaction ids, and bitmaps that mark duplicate records."""
    HEIGHT = b"\x12"
    """height (8) -> id of the final block there."""
    TRANSACTION = b"\x20"
    """tx id (32) -> where its body is; written by the store itself."""
    LOCATION = b"\x21"
    """tx id (32) -> height of the block in which it is final."""
    PENDING = b"\x22"
    """tx id (32) -> nothing: the row only marks a transaction as stored and not yet final."""
    RECORD = b"\x30"
    """setup minute (4), height (8) -> the 16-byte record keys that the block counted in that minute."""
    RECORD_PAGE = b"\x31"
    """setup minute (4), part -> the record keys of a busy minute, arranged for lookups; derived from ``RECORD``."""
    STATE = b"\x40"
    """state key -> entry of the state at the last final block."""
    VOTE = b"\x50"
    """key id (20) -> the limits for later votes and blocks of that key, so that none contradicts an earlier one."""
    PEER = b"\x60"
    """Not in use."""
    META = b"\x70"
    """name -> value; for everything that belongs to no other space."""


_TRANSACTION: Final = KeySpace.TRANSACTION.value
"""Kept here because it is needed for every transaction, and to read it from the enumeration would take too long."""


def height_key(height: int) -> bytes:
    """Return the key of the row with the id of the final block at ``height``."""
    return KeySpace.HEIGHT.value + height.to_bytes(8, "big")


def record_keys_key(minute: int, suffix: bytes = b"") -> bytes:
    """Return the key of a row with the record keys of calls that were set up in ``minute``, counted from 1970.

    suffix: height of the block that counted them, 8 bytes. Without it, the rows of the minute begin at this key.
    """
    return KeySpace.RECORD.value + minute.to_bytes(4, "big") + suffix


def transaction_key(tx_id: bytes) -> bytes:
    """Return the key of the row with the position of a transaction's body."""
    return _TRANSACTION + tx_id


def space_range(space: KeySpace) -> tuple[bytes, bytes]:
    """Return ``(start, stop)`` of all keys of ``space``."""
    return space.value, bytes([space.value[0] + 1])


@dataclass(slots=True)
class WriteBatch:
    """Rows and encoded transactions (bodies) to be written together."""

    puts: list[tuple[bytes, bytes | None]] = field(default_factory=list)
    """(key, value), None deletes; applied in order, so the last one of a key counts. To delete the row of a body
    (``transaction_key``) drops the body."""
    bodies: list[tuple[bytes, bytes]] = field(default_factory=list)
    """(tx id of 32 bytes, body). A body that the store has already is written again; its new position then counts."""
    makes_room: bool = False
    """Whether the write frees space, and may therefore use the reserve of free space that other writes leave."""


class UnusedFile(NamedTuple):
    """A segment file that can be deleted, because none of its transactions is needed."""

    number: int
    size: int
    """In bytes."""
    waste: list[bytes]
    """Ids of its transactions that are not needed, but were not dropped yet."""


class VerifiedPortion(NamedTuple):
    """A part of a store whose checksums were verified."""

    size: int
    """Bytes read."""
    place: bytes
    """Where the next portion begins; to be passed to the next check, also after a restart."""
    damage: StoreDamaged | None = None
    """The damage that ended the portion."""


BodyReader = Callable[[], Mapping[bytes, bytes]]
"""Reads some bodies by tx id, in any thread; those that cannot be read are missing in the result."""


class StoreView(ABC):
    """The rows of a store as they were at one moment, regardless of later writes. May be read by any thread."""

    @abstractmethod
    def get(self, row_key: bytes) -> bytes | None:
        """Return the value that ``row_key`` had at that moment, None if it had none. Raises StoreError."""

    @abstractmethod
    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Return the rows with ``start`` <= key < ``stop``, in order of keys. Raises StoreError."""

    @abstractmethod
    def close(self) -> None:
        """Release the view. An open view keeps rows on the disk that were deleted after it was made."""


class Store(ABC):
    """The interface of all stores.

    Only one thread at a time may call ``write`` or ``drop_range``. Another thread may read meanwhile, and never waits
    until a write is on the disk. Every method raises StoreError or a subclass of it, and ValueError for invalid keys.

    Attributes:
        damage: the first damage found since the store was opened.
    """

    damage: StoreDamaged | None = None

    @property
    def compaction_bytes(self) -> int:
        """Return the free disk space that the store needs to rewrite its files; other writers must leave it free."""
        return 0

    @abstractmethod
    def write(self, batch: WriteBatch) -> None:
        """Write ``batch`` as a whole, after all earlier ones; it is on disk and readable when this returns.

        Raises StoreFull if the disk has no space left: nothing of the batch is kept, and the store still works.
        """

    @abstractmethod
    def get(self, row_key: bytes) -> bytes | None:
        """Return the value at ``row_key``, None if there is none. Raises StoreDamaged for a wrong checksum."""

    @abstractmethod
    def scan(self, start: bytes, stop: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Return the rows with ``start`` <= key < ``stop`` as they are at this moment, in order of keys."""

    @abstractmethod
    def body(self, tx_id: bytes) -> bytes | None:
        """Return the encoded transaction ``tx_id``, None if the store lacks it. Raises StoreDamaged for wrong bytes."""

    def bodies(self, tx_ids: Iterable[bytes]) -> Iterator[bytes | None]:
        """Yield the encoded transaction for each of ``tx_ids``, None for one that the store lacks."""
        return map(self.body, tx_ids)

    def body_readers(self, tx_ids: Iterable[bytes], bytes_max: int = BODIES_BYTES_MAX) -> Sequence[BodyReader]:  # noqa: ARG002
        """Return functions that read transactions, so that several threads can share the work.

        bytes_max: larger transactions are left out. Others may be missing in the results as well, even all of them:
        read these with ``body``.
        """
        return ()

    @abstractmethod
    def has_body(self, tx_id: bytes) -> bool:
        """Return whether the store has the transaction ``tx_id``, without reading it."""

    @abstractmethod
    def drop_range(self, start: bytes, stop: bytes) -> None:
        """Delete the rows with ``start`` <= key < ``stop`` and free their space.

        After a crash, some of the rows may still be there: call this again to delete them.
        """

    @abstractmethod
    def view(self) -> StoreView:
        """Return a view of all rows as they are at this moment; the caller has to close it."""

    def index_more_bodies(self) -> bool:
        """Make more of the transactions from before a rebuild of the index readable; return False if none were left.

        Like ``write``, only one thread at a time may call this.
        """
        return False

    def begin_file_if_first_dropped(self) -> None:  # noqa: B027 - a store without files has nothing to do
        """Start a new file for transactions if the first transaction in the present file was dropped.

        The present file cannot be deleted, because transactions are still appended to it. If it grows slowly, dropped
        transactions would take up space for ever.
        """

    def unused_files(self, is_waste: Callable[[bytes], bool]) -> Iterator[UnusedFile]:  # noqa: ARG002 - see LevelStore
        """Find files that contain no transaction which is still needed. May be called by any thread.

        is_waste: returns whether a transaction is not needed, although it was not dropped.
        """
        return iter(())

    def delete_file(self, spent: UnusedFile) -> None:
        """Delete a file that ``unused_files`` found. Like ``write``, only one thread at a time may call this."""
        raise StoreError("this store has no files", actual=spent.number)

    @abstractmethod
    def close(self) -> None:
        """Close the store; a second time does nothing. Any other use afterwards raises StoreError."""


def read_if_available[K, T](read: Callable[[K], T], key: K) -> T | None:
    """Return the result of ``read`` for ``key``, None if the data is damaged or in an unavailable archive.

    Use this only to answer requests for data: the client can ask another node, and damage must not stop this node. For
    its own decisions, a node calls ``read`` directly, which raises the error.
    """
    try:
        return read(key)
    except StoreDamaged, ArchiveUnavailable:
        return None


def checked_bodies_size(batch: WriteBatch) -> int:
    """Return the size of the bodies in ``batch``. Raises ValueError for invalid keys, StoreError if it is too large."""
    for space in {row_key[:1] for row_key, _ in batch.puts}:
        if space < KeySpace.HEADER.value or (
            space == _TRANSACTION and any(key[:1] == space and value is not None for key, value in batch.puts)
        ):
            raise ValueError(f"keys with the prefix {space.hex() or '(empty)'} are reserved for the store")
    for length in {len(tx_id) for tx_id, _ in batch.bodies}:
        if length != TX_ID_BYTES:
            raise ValueError(f"a transaction id must be {TX_ID_BYTES} bytes long, got {length}")
    size = sum([len(body) for _, body in batch.bodies])
    if size > BODIES_BYTES_MAX:
        raise StoreError("the write batch is too large", expected=f"<= {BODIES_BYTES_MAX} bytes", actual=size)
    return size


def clamp_range(start: bytes, stop: bytes) -> tuple[bytes, bytes]:
    """Return a range of keys, limited to those that callers may use; lower keys are the store's own."""
    return max(start, KeySpace.HEADER.value), stop


class MemoryView(StoreView):
    """The rows of a ``MemoryStore`` at one moment."""

    def __init__(self, rows: Iterable[tuple[bytes, bytes]]) -> None:
        """rows: in order of keys."""
        self._rows = dict(rows)

    def get(self, row_key: bytes) -> bytes | None:
        """Return the value that ``row_key`` had when the view was made, None if it had none."""
        return self._rows.get(row_key)

    def scan(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Return the rows with ``start`` <= key < ``stop``, in order of keys."""
        return ((row_key, value) for row_key, value in self._rows.items() if start <= row_key < stop)

    def close(self) -> None:
        """Do nothing: the view is freed with the object."""


class MemoryStore(Store):
    """A store in memory: for tests, the simulator and temporary chains. For use in one thread.

    It behaves like any other store, but nothing survives the end of the process.
    """

    def __init__(self) -> None:
        self._rows: dict[bytes, bytes] = {}
        self._keys: list[bytes] = []
        """The keys of the rows, sorted."""
        self._bodies: dict[bytes, bytes] = {}
        self._open = True

    def write(self, batch: WriteBatch) -> None:
        """Write rows and transactions together."""
        self._check_open()
        checked_bodies_size(batch)
        for tx_id, body in batch.bodies:
            self._bodies[tx_id] = bytes(body)
            self._put(transaction_key(tx_id), b"")
        for row_key, value in batch.puts:
            if value is None:
                self._delete(row_key)
            else:
                self._put(row_key, bytes(value))

    def get(self, row_key: bytes) -> bytes | None:
        """Return the value at ``row_key``, or None."""
        self._check_open()
        return self._rows.get(row_key)

    def scan(self, start: bytes, stop: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Return the rows with ``start`` <= key < ``stop`` as they are at this moment, in order of keys."""
        self._check_open()
        keys = self._keys_between(start, stop)
        rows = [(row_key, self._rows[row_key]) for row_key in keys]
        return reversed(rows) if reverse else iter(rows)

    def body(self, tx_id: bytes) -> bytes | None:
        """Return the encoded transaction ``tx_id``, or None."""
        self._check_open()
        return self._bodies.get(tx_id)

    def has_body(self, tx_id: bytes) -> bool:
        """Return whether the store has the transaction ``tx_id``."""
        self._check_open()
        return tx_id in self._bodies

    def drop_range(self, start: bytes, stop: bytes) -> None:
        """Delete the rows with ``start`` <= key < ``stop``."""
        self._check_open()
        for row_key in self._keys_between(start, stop):
            self._delete(row_key)

    def view(self) -> StoreView:
        """Return a view of all rows as they are at this moment."""
        return MemoryView(self.scan(KeySpace.HEADER.value, b"\xff"))

    def close(self) -> None:
        """Close the store: any other use afterwards raises StoreError."""
        self._open = False

    def _check_open(self) -> None:
        if not self._open:
            raise StoreError("the store is closed")

    def _keys_between(self, start: bytes, stop: bytes) -> list[bytes]:
        start, stop = clamp_range(start, stop)
        return self._keys[bisect.bisect_left(self._keys, start) : bisect.bisect_left(self._keys, stop)]

    def _put(self, row_key: bytes, value: bytes) -> None:
        if row_key not in self._rows:
            bisect.insort(self._keys, row_key)
        self._rows[row_key] = value

    def _delete(self, row_key: bytes) -> None:
        if self._rows.pop(row_key, None) is None:
            return
        del self._keys[bisect.bisect_left(self._keys, row_key)]
        if row_key[:1] == KeySpace.TRANSACTION.value:
            self._bodies.pop(row_key[1:], None)
