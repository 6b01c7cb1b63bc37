r"""The format of archive files: final blocks, compressed, with the proof that they belong to the chain.

::

    "ledgerd archive\n" | format version (2)
    frame, frame, ...    type (1) | length (4) | CRC-32 of type, length and payload (4) | payload

Numbers are big endian. Frames come in this order:

1. SPAN: ``[chain_id, first_height, last_height]``.
2. BLOCKS, one or more: some blocks in order of height, as stored by a node, compressed with Zstandard.
3. PROOF: the proof that these blocks belong to the chain, compressed with Zstandard.
4. INDEX: for each BLOCKS frame, its first height and its offset in the file.
5. END: the offsets of PROOF (8) and INDEX (8). Without it the file is incomplete.

A file is written in one pass. A single block can be read without the others.

Source: docs/spec/file-formats.md, "Block archive".
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from compression import zstd
from enum import IntEnum
from itertools import pairwise
from typing import Annotated, Final, NamedTuple, Protocol

from msgspec import Meta

from consensus.voting_set_proof import VotingProof
from ledger.block import SealedHeader
from ledger.codec import Bytes32, Count, Wire, decode, decode_noncanonical, encode
from ledger.errors import EncodingError, StoreDamaged
from ledger.merkle import PATH_HASHES_MAX
from ledger.state.state_tree import DEPTH_MAX
from ledger.state_entries import KeyEntry
from ledger.storage.store import Store
from ledger.transaction import Transaction
from ledgerd.audit.chain.raw_blocks import read_raw_block
from ledgerd.audit.frames import HEADER_BYTES, Frame, FrameReader, Readable, make_frame
from ledgerd.audit.proofs.final_block import FinalBlock, ProofReader

MAGIC: Final = b"ledgerd archive\n"
ARCHIVE_VERSION: Final = 1
HEIGHTS_PER_FILE: Final = 1024
"""Number of heights that one archive file covers: one complete subtree of the chain's Merkle tree.

The first file has one block less, because genesis is not stored in it."""
CHUNK_BYTES: Final = 4 << 20
"""Size up to which blocks are compressed together.

Larger chunks save no space. Smaller ones make the file a tenth larger."""
CHUNK_BYTES_MAX: Final = 512 << 20
"""Maximum size of an uncompressed frame: the largest block that a chain may have."""
COMPRESSION_LEVEL: Final = 3
"""Zstandard's compression level. Level 6 makes files 4 % smaller, but takes three times as long."""

_VERSION: Final = struct.Struct(">H")
_PART_OFFSETS: Final = struct.Struct(">QQ")
_END_BYTES: Final = HEADER_BYTES + _PART_OFFSETS.size


class FrameType(IntEnum):
    """The types of the frames, the sections of an archive file. Values may be added, but never changed."""

    SPAN = 1
    BLOCKS = 2
    PROOF = 3
    INDEX = 4
    END = 5


class Span(Wire, frozen=True):
    """The chain of an archive file, and the heights of its first and last block."""

    chain_id: Bytes32
    first_height: Count
    last_height: Count

    @property
    def first_leaf(self) -> int:
        """Return the position of the file's first leaf in the Merkle tree of the chain's block ids.

        This is ``first_height``. In the first file it is 0, because that file also covers genesis without storing it.
        """
        return 0 if self.first_height == 1 else self.first_height

    @property
    def leaf_count(self) -> int:
        """Return the number of leaves that the file covers: its blocks, and in the first file also genesis."""
        return self.last_height + 1 - self.first_leaf


class ArchivedBlock(Wire, frozen=True):
    """The encoded parts of a block, as a node stores them."""

    sealed: bytes
    """The encoded SealedHeader."""
    body: bytes
    """The encoded list of BodyItem."""
    transactions: list[bytes]
    """The encoded transactions, in the order of the body."""


class ProvenKey(Wire, frozen=True):
    """A key that signed something in the file, with the proof that the final block's state contains it."""

    entry: KeyEntry
    siblings: Annotated[list[Bytes32], Meta(max_length=DEPTH_MAX)]
    """Sibling hashes in the state tree, from ``state_root`` down to the entry."""


class ArchiveProof(Wire, frozen=True):
    """The proof that the blocks of a file are final, starting from the genesis."""

    path: Annotated[list[Bytes32], Meta(max_length=PATH_HASHES_MAX)]
    """Merkle proof that connects the subtree of the file's blocks with the final block's ``history_root``."""
    final: VotingProof
    """The proof that a block after those in the file is final."""
    set_changes: list[VotingProof]
    """A proof for each change of the voting set since genesis. The votes in ``final`` are those of the last set."""
    keys: list[ProvenKey]
    """The keys that signed the file's blocks and transactions, sorted by key id."""


class ChunkOffset(Wire, frozen=True):
    """The position in the file of a chunk (blocks that are compressed together), and the height of its first block."""

    first_height: Count
    offset: Count


class PartOffsets(NamedTuple):
    """Where the proof and the index of blocks begin in an archive file, in bytes from its start."""

    proof: int
    chunk_index: int


class Seekable(Readable, Protocol):
    """A file that supports seeking, local or opened by fsspec."""

    def seek(self, offset: int, whence: int = 0, /) -> int:
        """Move to another position in the file, and return that position."""


# -- writing -----------------------------------------------------------------------------------------------------------


class ArchiveEncoder:
    """Encodes an archive file piece by piece: ``begin``, ``add`` for each block in order, and ``finish``."""

    def __init__(self, span: Span) -> None:
        """span: the chain, and the heights of the blocks."""
        self._span = span
        self._chunk_offsets: list[ChunkOffset] = []
        self._chunk: list[ArchivedBlock] = []
        self._chunk_bytes = 0
        self._chunk_height = span.first_height
        self._offset = 0

    def begin(self) -> bytes:
        """Return the beginning of the file."""
        piece = MAGIC + _VERSION.pack(ARCHIVE_VERSION) + make_frame(FrameType.SPAN, encode(self._span))
        self._offset = len(piece)
        return piece

    def add(self, block: ArchivedBlock) -> bytes:
        """Add the next block; return the next piece of the file, which is empty until a chunk is full."""
        self._chunk.append(block)
        self._chunk_bytes += len(block.sealed) + len(block.body) + sum(map(len, block.transactions))
        is_last = self._chunk_height + len(self._chunk) > self._span.last_height
        if self._chunk_bytes < CHUNK_BYTES and not is_last:
            return b""
        piece = make_frame(FrameType.BLOCKS, _compress(self._chunk))
        self._chunk_offsets.append(ChunkOffset(self._chunk_height, self._offset))
        self._offset += len(piece)
        self._chunk_height += len(self._chunk)
        self._chunk = []
        self._chunk_bytes = 0
        return piece

    def finish(self, proof: ArchiveProof) -> bytes:
        """Return the end of the file, with the proof that its blocks are final."""
        piece = make_frame(FrameType.PROOF, _compress(proof))
        end = make_frame(FrameType.END, _PART_OFFSETS.pack(self._offset, self._offset + len(piece)))
        return piece + make_frame(FrameType.INDEX, encode(self._chunk_offsets)) + end


def encode_archive(span: Span, blocks: Iterable[ArchivedBlock], prove: Callable[[], ArchiveProof]) -> Iterator[bytes]:
    """Yield an archive file with ``blocks``, piece by piece. Only a few blocks are in memory at a time.

    span: the chain, and the heights of ``blocks``. prove: returns the proof that they are final; called after the last
    block.
    """
    encoder = ArchiveEncoder(span)
    yield encoder.begin()
    yield from filter(None, map(encoder.add, blocks))
    yield encoder.finish(prove())


def _compress(value: object) -> bytes:
    return zstd.compress(encode(value), COMPRESSION_LEVEL)


# -- reading -----------------------------------------------------------------------------------------------------------


class ArchiveReader(FrameReader):
    """Reads an archive file. Its methods raise StoreDamaged."""

    def __init__(self, file: Seekable, *, name: str) -> None:
        """Read the beginning of the file. Raises StoreDamaged or StoreVersion."""
        super().__init__(file, name=name, magic=MAGIC, version=ARCHIVE_VERSION, frame_bytes_max=CHUNK_BYTES_MAX)
        self._file: Seekable = file
        self._offsets: tuple[PartOffsets, list[ChunkOffset]] | None = None
        self.span = self._decode(self._read_frame(FrameType.SPAN), Span)
        self._first_chunk_offset = self.offset

    def blocks(self) -> Iterator[ArchivedBlock]:
        """Yield the blocks in order of height. Raises StoreDamaged, also if the file is not complete."""
        parts, stated = self._read_index()
        self.offset = self._file.seek(self._first_chunk_offset)
        height = self.span.first_height
        actual = []
        while height <= self.span.last_height:
            actual.append(ChunkOffset(height, self.offset))
            blocks = self._unpack(self._read_frame(FrameType.BLOCKS), list[ArchivedBlock])
            height += len(blocks)
            if not blocks or height > self.span.last_height + 1:
                raise self.damage_error("the number of blocks does not match the archive's header")
            yield from blocks
        if stated != actual or self.offset != parts.proof:
            raise self.damage_error("the block index is invalid")

    def verify_checksums(self) -> Iterator[int]:
        """Verify all checksums without decoding any block. Raises StoreDamaged.

        Yields the size of each verified part in bytes.
        """
        parts, chunks = self._read_index()
        offset = self._first_chunk_offset
        for chunk in chunks:
            if chunk.offset != offset:
                raise self.damage_error("the block index is invalid", offset)
            self._read_frame_at(FrameType.BLOCKS, offset)
            yield self.offset - offset
            offset = self.offset
        self._read_frame_at(FrameType.PROOF, offset)
        if offset != parts.proof or self.offset != parts.chunk_index:
            raise self.damage_error("the section offsets are invalid", offset)
        yield self.offset - offset

    def proof(self) -> ArchiveProof:
        """Return the proof that the file's blocks are final, without verifying it. Raises StoreDamaged."""
        return self._unpack(self._read_frame_at(FrameType.PROOF, self._read_index()[0].proof), ArchiveProof)

    def block(self, height: int) -> ArchivedBlock:
        """Return one block without reading all before it. Raises StoreDamaged, IndexError."""
        first_height, blocks = self.read_chunk(height)
        return blocks[height - first_height]

    def read_chunk(self, height: int) -> tuple[int, list[ArchivedBlock]]:
        """Return the chunk of blocks that contains the one at ``height``, and the height of its first block.

        Raises StoreDamaged, IndexError.
        """
        if not self.span.first_height <= height <= self.span.last_height:
            raise IndexError(f"block {height} is not in {self.name}")
        chunks = [item for item in self._read_index()[1] if item.first_height <= height]
        chunk = max(chunks, key=lambda item: item.first_height, default=None)
        if chunk is not None:
            blocks = self._unpack(self._read_frame_at(FrameType.BLOCKS, chunk.offset), list[ArchivedBlock])
            if height - chunk.first_height < len(blocks):
                return chunk.first_height, blocks
        raise self.damage_error("the block index is invalid")

    def chunk_heights(self, height: int) -> range:
        """Return the heights of the blocks that are compressed together with the one at ``height``.

        Only the file's index is read, so the blocks may be damaged. Raises StoreDamaged if the index is damaged.
        """
        first_heights = [*(chunk.first_height for chunk in self._read_index()[1]), self.span.last_height + 1]
        for first, next_first in pairwise(first_heights):
            if first <= height < next_first:
                return range(first, next_first)
        raise self.damage_error("the block index is invalid")

    def _read_index(self) -> tuple[PartOffsets, list[ChunkOffset]]:
        """Return where the file's proof and its index of blocks begin, and the entries of that index.

        They are read from the file at the first call only.
        """
        if self._offsets is None:
            size = self._file.seek(0, 2)
            self.offset = self._file.seek(max(size - _END_BYTES, 0))
            try:
                end = self._read_frame(FrameType.END)
            except StoreDamaged:
                hint = "The file is truncated. Copy or download it again"
                raise StoreDamaged("unexpected end of archive", where=f"{self.name} at {size}", hint=hint) from None
            if len(end.payload) != _PART_OFFSETS.size:
                raise self.damage_error("the archive's trailer is invalid")
            parts = PartOffsets(*_PART_OFFSETS.unpack(end.payload))
            chunks = self._decode(self._read_frame_at(FrameType.INDEX, parts.chunk_index), list[ChunkOffset])
            if self.offset != end.offset:
                raise self.damage_error("the archive's trailer is invalid")
            self._offsets = parts, chunks
        return self._offsets

    def _read_frame_at(self, kind: FrameType, offset: int) -> Frame:
        try:
            self.offset = self._file.seek(offset)
        except OverflowError:
            raise self.damage_error("the section offsets are invalid") from None
        return self._read_frame(kind)

    def _read_frame(self, kind: FrameType) -> Frame:
        """Return the next frame, a section of the file. Raises StoreDamaged if it is not of ``kind``."""
        frame = self.next_frame()
        if frame.kind != kind:
            raise self.damage_error("unexpected frame type", at=frame.offset, expected=kind.name)
        return frame

    def _unpack[T](self, frame: Frame, kind: type[T]) -> T:
        """Decompress a frame, a section of the file, and return its contents as ``kind``."""
        unpacker = zstd.ZstdDecompressor()
        try:
            data = unpacker.decompress(frame.payload, CHUNK_BYTES_MAX)
        except zstd.ZstdError as error:
            raise self.damage_error(f"decompression failed: {error}", frame.offset) from None
        if not unpacker.eof or unpacker.unused_data:
            raise self.damage_error("decompression failed: the data is too large or incomplete", frame.offset)
        return self._decode(Frame(frame.kind, data, frame.offset), kind)

    def _decode[T](self, frame: Frame, kind: type[T]) -> T:
        try:
            return decode(frame.payload, kind)
        except EncodingError as error:
            raise self.damage_error(f"{FrameType(frame.kind).name} cannot be read: {error}", frame.offset) from None


ARCHIVE_SUFFIX: Final = ".archive"


def span_of_file(chain_id: bytes, number: int, *, heights: int = HEIGHTS_PER_FILE) -> Span:
    """Return the chain and the range of heights of an archive file.

    number: the file's number, from 0. heights: how many heights each file covers.
    """
    return Span(chain_id, max(1, number * heights), (number + 1) * heights - 1)


def span_with_height(chain_id: bytes, height: int, *, heights: int = HEIGHTS_PER_FILE) -> Span:
    """Return the chain and the range of heights of the archive file that has the block at ``height``."""
    return span_of_file(chain_id, height // heights, heights=heights)


def archive_name(span: Span) -> str:
    """Return the name of an archive file. Sorted by name, files are in order of height."""
    return f"{span.first_height:012d}-{span.last_height:012d}{ARCHIVE_SUFFIX}"


def count_complete_files(final_height: int) -> int:
    """Return how many archive files can be made of a chain whose last final block is at ``final_height``.

    The proof in a file is based on a later final block, so the next block after those in the file must be final too.
    """
    return final_height // HEIGHTS_PER_FILE


def make_archive(store: Store, reader: ProofReader, span: Span) -> Iterator[bytes]:
    """Yield, piece by piece, the archive file with a store's final blocks at the heights in ``span``.

    Only a few blocks are in memory at a time. Raises StoreDamaged if anything cannot be read; the file is then
    incomplete.
    """
    key_ids: set[bytes] = set()

    def blocks() -> Iterator[ArchivedBlock]:
        for height in range(span.first_height, span.last_height + 1):
            raw = read_raw_block(store, height)
            if raw is None:
                raise StoreDamaged("a final block is missing", where=f"height {height}")
            transactions = [data for data in raw.transactions if data is not None]
            if len(transactions) != len(raw.transactions):
                raise StoreDamaged("a transaction is missing", where=f"height {height}")
            block = ArchivedBlock(raw.sealed, raw.body, transactions)
            try:
                key_ids.update(signer_ids(block))
            except EncodingError as error:
                raise StoreDamaged(f"cannot read the block: {error}", where=f"height {height}") from None
            yield block

    return encode_archive(span, blocks(), lambda: prove_span(reader, span, key_ids))


def signer_ids(block: ArchivedBlock) -> set[bytes]:
    """Return the ids of the keys that signed a block and its transactions. Raises EncodingError."""
    producer_key_id = decode_noncanonical(block.sealed, SealedHeader).header.producer_key_id
    return {producer_key_id, *(decode_noncanonical(data, Transaction).envelope.key_id for data in block.transactions)}


def prove_span(reader: ProofReader, span: Span, key_ids: Iterable[bytes]) -> ArchiveProof:
    """Return the proof for an archive file, with the keys that signed its contents. Raises StoreDamaged."""
    view = reader.final_block()
    if view is None or view.header.height <= span.last_height:
        raise StoreDamaged("the blocks to archive are not final", where=f"height {span.last_height}")
    final = view.voting_proof()
    path = reader.history.path(span.last_height, view.header.height)
    # The lower part of the path follows from the file's blocks.
    inner = (span.leaf_count - 1).bit_length()
    return ArchiveProof(
        path[inner:],
        final,
        reader.set_changes(count=final.voting.set_id),
        [_proven_key(view, key_id) for key_id in sorted(key_ids)],
    )


def _proven_key(view: FinalBlock, key_id: bytes) -> ProvenKey:
    entry = view.entry(KeyEntry, "key", key_id)
    if entry is None:
        raise StoreDamaged("missing from the chain state", where=f"key {key_id.hex()}")
    return ProvenKey(entry, view.siblings("key", key_id))
