"""Keeps what the standby has received but not applied, so that nothing has to cross the link twice.

::

    blocks    the blocks of the updates since the last complete one, each preceded by its length (4 bytes)
    DIGEST    the beginning of the changes to a large database, which arrive in parts with several updates

Both are identified by the digest of their contents, so whatever a crash leaves of them is either right or unused. They
are synced before the list of changes that refers to them is stored, and deleted only after that list.

Source: docs/operate/availability.md, "How it works".
"""

import hashlib
import os
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import Final

from ledger.errors import PeerError
from ledger.storage.durable_files import sync_directory, write_all
from ledgerd.carrier.upkeep.standby.changes import (
    BLOCK_BYTES,
    DIGEST_BYTES,
    Block,
    Change,
    Commit,
    Include,
    KeptBlock,
    Part,
    digest_of,
    read_frames,
)

RECEIVED_FOLDER: Final = "standby-received"
_BLOCKS: Final = "blocks"
_LENGTH_BYTES: Final = 4


class Received:
    """The blocks and parts in a standby's directory, which must be locked. Methods raise OSError."""

    def __init__(self, home: Path) -> None:
        self._folder = home / RECEIVED_FOLDER
        self._folder.mkdir(mode=0o700, exist_ok=True)
        self._handle = self._open(_BLOCKS)
        self._places: dict[bytes, tuple[int, int]] = {}
        """The position and size of each block, by its digest."""
        self._end = 0
        while 0 < (size := int.from_bytes(os.pread(self._handle, _LENGTH_BYTES, self._end))) <= BLOCK_BYTES:
            data = os.pread(self._handle, size, self._end + _LENGTH_BYTES)
            if len(data) < size:
                break
            self._index(digest_of(data), size)

    def close(self) -> None:
        """Close the file of blocks."""
        os.close(self._handle)

    def _open(self, name: str) -> int:
        return os.open(self._folder / name, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)

    def _index(self, digest: bytes, size: int) -> None:
        self._places[digest] = self._end + _LENGTH_BYTES, size
        self._end += _LENGTH_BYTES + size

    def block_digests(self) -> list[bytes]:
        """Return the digests of the blocks."""
        return list(self._places)

    def part_sizes(self) -> dict[str, int]:
        """Return how many bytes have arrived of the changes to each large database."""
        return {path.name: path.stat().st_size for path in self._folder.iterdir() if path.name != _BLOCKS}

    def keep(self, changes: Iterable[Change]) -> Iterator[Change]:
        """Store the contents of a stream, and yield it with references in their place. Also raises PeerError."""
        for change in changes:
            if isinstance(change, Part):
                self._add_part(change)
                continue
            if isinstance(change, Block):
                yield KeptBlock(change.offset, self._add_block(change.data))
                continue
            if isinstance(change, KeptBlock) and change.digest not in self._places:
                raise PeerError("the primary referred to a block that this standby does not have")
            if isinstance(change, Include):
                self._complete_parts(change.digest)
            elif isinstance(change, Commit):
                os.fsync(self._handle)
                sync_directory(self._folder)
                sync_directory(self._folder.parent)
            yield change

    def _add_block(self, data: bytes) -> bytes:
        if not 0 < len(data) <= BLOCK_BYTES:
            raise PeerError("the primary sent a block of an invalid size", actual=len(data))
        if (digest := digest_of(data)) not in self._places:
            write_all(self._handle, len(data).to_bytes(_LENGTH_BYTES) + data, self._end)
            self._index(digest, len(data))
        return digest

    def _add_part(self, part: Part) -> None:
        handle = self._open(part.digest.hex())
        try:
            write_all(handle, part.data, part.offset)
        finally:
            os.close(handle)

    def _complete_parts(self, digest: bytes) -> None:
        with os.fdopen(self._open(digest.hex()), "rb") as file:
            if hashlib.file_digest(file, "sha256").digest()[:DIGEST_BYTES] == digest:
                os.fsync(file.fileno())
                return
        (self._folder / digest.hex()).unlink()
        raise PeerError("the stored changes to a settlement database are damaged, and will be fetched again")

    def resolve(self, changes: Iterable[Change]) -> Iterator[Change]:
        """Yield a stream that ``keep`` has yielded, with its contents. Also raises PeerError."""
        for change in changes:
            if isinstance(change, KeptBlock):
                if change.digest not in self._places:
                    raise PeerError("the stored changes are damaged", hint="Set up the standby again")
                position, size = self._places[change.digest]
                yield Block(change.offset, os.pread(self._handle, size, position))
            elif isinstance(change, Include):
                with (self._folder / change.digest.hex()).open("rb") as file:
                    yield from read_frames(file)
            else:
                yield change

    def discard(self, *, except_parts: Collection[bytes] = ()) -> None:
        """Delete what is no longer needed. It may contain data that has since been erased."""
        os.ftruncate(self._handle, 0)
        self._places.clear()
        self._end = 0
        for name in self.part_sizes().keys() - {digest.hex() for digest in except_parts}:
            (self._folder / name).unlink()
