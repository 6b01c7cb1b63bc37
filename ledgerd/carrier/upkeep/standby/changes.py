"""The stream of changes that turns one copy of a directory into the next. Applying it twice does no harm.

Each frame is preceded by its length (4 bytes). An empty frame only shows that the sender is still working.

The size of a block must never change, because primary and standby compare digests of blocks.
"""

import os
import shutil
from collections.abc import Iterable, Iterator, Mapping
from compression import zstd
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Annotated, Final

import msgspec

from ledger.errors import PeerError
from ledger.storage.durable_files import is_directory, sync_directory, write_all
from ledgerd.audit.frames import Readable

BLOCK_BYTES: Final = 64 * 1024
DIGEST_BYTES: Final = 16
FRAME_BYTES_MAX: Final = 2 * BLOCK_BYTES
KEEP_ALIVE: Final = bytes(4)
COMPRESSION_LEVEL: Final = 1
"""What compresses is mostly free space in the vault's pages, and higher levels gain little on the rest."""

Inventory = dict[str, bytes]
"""The digests of each file's blocks, by its path in the directory. The path of a folder ends with a slash."""
_Size = Annotated[int, msgspec.Meta(ge=0, le=1 << 46)]
_Digest = Annotated[bytes, msgspec.Meta(min_length=DIGEST_BYTES, max_length=DIGEST_BYTES)]


class _Frame(msgspec.Struct, frozen=True, array_like=True, tag=True):
    pass


class Remove(_Frame, frozen=True):
    """Deletes a file or folder."""

    name: str


class Write(_Frame, frozen=True):
    """Creates a folder, or creates or resizes the file that the following blocks belong to."""

    name: str
    size: _Size


class Block(_Frame, frozen=True):
    """New contents of part of a file."""

    offset: _Size
    data: bytes


class CompressedBlock(_Frame, frozen=True):
    """A block that is compressed with Zstandard."""

    offset: _Size
    data: bytes


class KeptBlock(_Frame, frozen=True):
    """A block whose contents the standby has already received."""

    offset: _Size
    digest: _Digest


class Part(_Frame, frozen=True):
    """Part of the frames that change a large database. The digest is that of all these frames."""

    digest: _Digest
    offset: _Size
    data: bytes


class Include(_Frame, frozen=True):
    """Stands for the frames whose parts have all been sent."""

    digest: _Digest


class Commit(_Frame, frozen=True):
    """Ends a complete stream."""

    sequence: int
    """Numbers the copies that a primary has sent."""
    copied_ms: int
    """The copy has everything that the primary had stored by this time on its clock."""
    database_ms: int | None = None
    """The same for the oldest settlement database; 0 if this process has not sent it yet. Stored ones may lack it."""
    is_retired: bool | None = None
    """Whether the primary has stopped its service for a take-over. Stored ones may lack it."""
    unfinished: list[bytes] = []
    """The digests of the parts that the standby should keep."""


class Abort(_Frame, frozen=True):
    """Ends a stream that must be discarded."""

    reason: str


Change = Remove | Write | Block | KeptBlock | Part | Include | Commit
_Sent = Change | CompressedBlock | Abort
_DECODER: Final[msgspec.msgpack.Decoder[_Sent]] = msgspec.msgpack.Decoder(_Sent)


@dataclass(frozen=True)
class Receiver:
    """What a standby has kept of earlier updates.

    Attributes:
        part_bytes: how much it takes of the changes to a large database in one update. A first copy has no parts.
        part_sizes: how much it has of such changes, by their digest in hex.
    """

    kept_blocks: frozenset[bytes] = frozenset()
    part_bytes: int = 0
    part_sizes: Mapping[str, int] = field(default_factory=dict)

    def encode_block(self, offset: int, data: bytes, digest: bytes) -> bytes:
        """Return the shortest frame that gives this standby a block."""
        if digest in self.kept_blocks:
            return encode_frame(KeptBlock(offset, digest))
        if len(compressed := zstd.compress(data, COMPRESSION_LEVEL)) < len(data):
            return encode_frame(CompressedBlock(offset, compressed))
        return encode_frame(Block(offset, data))


def digest_of(block: bytes) -> bytes:
    """Return the digest by which blocks are compared."""
    return sha256(block).digest()[:DIGEST_BYTES]


def encode_frame(frame: _Sent) -> bytes:
    """Return a frame as it is sent."""
    data = msgspec.msgpack.encode(frame)
    return len(data).to_bytes(4) + data


def read_changes(stream: Readable) -> Iterator[Change]:
    """Yield the changes up to and including the commit. Raises PeerError if there is none."""
    for frame in read_frames(stream):
        yield frame
        if isinstance(frame, Commit):
            return
    raise PeerError("the changes from the primary are incomplete or invalid")


def read_frames(stream: Readable) -> Iterator[Change]:
    """Yield changes until the stream ends or cannot be decoded. Raises PeerError."""
    while len(head := stream.read(4)) == len(KEEP_ALIVE) and (size := int.from_bytes(head)) <= FRAME_BYTES_MAX:
        if not size:
            continue
        try:
            frame = _DECODER.decode(stream.read(size))
        except msgspec.DecodeError, UnicodeDecodeError:
            break
        if isinstance(frame, Abort):
            raise PeerError(f"the primary could not copy its directory: {frame.reason}")
        if isinstance(frame, Remove | Write) and not _is_inside(frame.name):
            raise PeerError("the primary sent an invalid file name", actual=frame.name)
        yield _decompress(frame) if isinstance(frame, CompressedBlock) else frame


def _decompress(block: CompressedBlock) -> Block:
    decompressor = zstd.ZstdDecompressor()
    with suppress(zstd.ZstdError):
        data = decompressor.decompress(block.data, BLOCK_BYTES + 1)
        if decompressor.eof and len(data) <= BLOCK_BYTES:
            return Block(block.offset, data)
    raise PeerError("the primary sent an invalid compressed block")


def _is_inside(name: str) -> bool:
    return "\0" not in name and not {"", ".", ".."} & set(name.removesuffix("/").split("/"))


def apply_changes(changes: Iterable[Change], directory: Path) -> Commit:
    """Change a directory durably; return the commit. Raises OSError, PeerError."""
    folders = set[Path]()
    handle = -1
    with ExitStack() as present_file:
        for change in changes:
            if isinstance(change, Block):
                write_all(handle, change.data, change.offset)
                continue
            present_file.close()
            if isinstance(change, Commit):
                for folder in filter(Path.is_dir, folders):
                    sync_directory(folder)
                return change
            if not isinstance(change, Remove | Write):
                raise PeerError("the primary referred to data that this standby does not have")
            path = directory / change.name
            handle = -1
            folders.add(path.parent)
            if isinstance(change, Remove):
                _remove(path)
            elif change.name.endswith("/"):
                path.mkdir(mode=0o700, exist_ok=True)
            else:
                handle = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
                present_file.callback(os.close, handle)
                present_file.callback(os.fsync, handle)
                os.ftruncate(handle, change.size)
    raise PeerError("the changes from the primary are incomplete")


def _remove(path: Path) -> None:
    if is_directory(path):
        shutil.rmtree(path)
    with suppress(FileNotFoundError, NotADirectoryError):
        path.unlink()


def take_inventory(directory: Path) -> Inventory:
    """Read a whole directory. Raises OSError."""
    inventory = {}
    for path in directory.rglob("*"):
        name = str(path.relative_to(directory))
        if is_directory(path):
            inventory[f"{name}/"] = b""
            continue
        with path.open("rb") as file:
            inventory[name] = b"".join(map(digest_of, iter(partial(file.read, BLOCK_BYTES), b"")))
    return inventory
