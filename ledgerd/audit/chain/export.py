r"""The export format: a whole chain in one file or stream, for auditors.

::

    "ledgerd export\n" | format version (2)
    frame, frame, ...    type (1) | length (4) | CRC-32 of type, length and payload (4) | payload

Numbers are big endian. The payloads are canonical MessagePack, unchanged from the producer's disk. Frames come in this
order:

1. GENESIS: the genesis.
2. HEAD: ``[first_height, final_height, final_id]``: the first and last height in the file, and the last block's id.
3. For each block in order of height: SEALED (header, signature, certificate), BODY (its list of ``[tx_id, bitmap]``),
   and a TRANSACTION for each item of the body.
4. CHILD and CERTIFICATE: the signed header of a block that follows the last one, and the certificate (the votes of a
   quorum) that makes the last one final. Both are absent in an export without blocks.
5. END, empty: without it the file was cut.
"""

import struct
from collections.abc import Iterator
from enum import IntEnum
from typing import BinaryIO, Final

from ledger.codec import decode, encode
from ledger.errors import EncodingError, StoreDamaged
from ledger.genesis import Genesis, chain_id_of
from ledger.storage.store import Store
from ledgerd.audit.chain.raw_blocks import (
    FinalBlockRange,
    RawBlock,
    RawFinality,
    read_range_and_finality,
    read_raw_block,
)
from ledgerd.audit.frames import FrameReader, make_frame

MAGIC: Final = b"ledgerd export\n"
EXPORT_VERSION: Final = 1
FRAME_BYTES_MAX: Final = 16 << 20
"""Maximum length of a payload. The list of transactions of the largest block has about 11 MB."""
BODY_ITEMS_MAX: Final = 65_535

_VERSION: Final = struct.Struct(">H")


class FrameType(IntEnum):
    """The types of the frames, the sections of an export. Values may be added, but never changed."""

    GENESIS = 1
    HEAD = 2
    SEALED = 3
    BODY = 4
    TRANSACTION = 5
    CHILD = 6
    CERTIFICATE = 7
    END = 8


def make_preamble() -> bytes:
    """Return the first bytes of an export: its magic text and format version."""
    return MAGIC + _VERSION.pack(EXPORT_VERSION)


def export_chain(
    store: Store, genesis: Genesis, *, first_height: int = 1, last_height: int | None = None
) -> Iterator[bytes]:
    """Yield the export of a store's final chain from ``first_height`` on, one block at a time.

    last_height: ends the export early. HEAD still names the final block, but there is no proof of finality.

    Blocks that become final meanwhile are not included. Raises StoreDamaged; the export is then incomplete, which a
    reader recognises because its last section, END, is missing.
    """
    stored, finality = read_range_and_finality(store, chain_id_of(genesis))
    head = FinalBlockRange(first_height, stored.final_height, stored.final_id)
    yield make_preamble()
    yield make_frame(FrameType.GENESIS, encode(genesis))
    yield make_frame(FrameType.HEAD, encode(head))
    if last_height is None or last_height >= head.final_height:
        last_height = head.final_height
    else:
        finality = RawFinality(None, None)
    for height in range(first_height, last_height + 1):
        block = read_raw_block(store, height)
        if block is None:
            raise StoreDamaged("a final block is missing", where=f"height {height}")
        yield from export_block(block)
    yield from export_finality(finality)


def export_block(block: RawBlock) -> Iterator[bytes]:
    """Yield a block as frames, the sections of an export. Raises StoreDamaged if a transaction is missing."""
    yield make_frame(FrameType.SEALED, block.sealed) + make_frame(FrameType.BODY, block.body)
    for index, raw in enumerate(block.transactions):
        if raw is None:
            raise StoreDamaged("the transaction is missing", where=f"height {block.height}: transactions[{index}]")
        yield make_frame(FrameType.TRANSACTION, raw)


def export_finality(finality: RawFinality) -> Iterator[bytes]:
    """Yield the last frames (sections) of an export: the proof that the last block is final, and END."""
    if finality.child is not None:
        yield make_frame(FrameType.CHILD, finality.child)
    if finality.certificate is not None:
        yield make_frame(FrameType.CERTIFICATE, finality.certificate)
    yield make_frame(FrameType.END, b"")


class ExportReader(FrameReader):
    """Reads an export from a stream, one block at a time.

    Methods raise StoreDamaged, naming file and offset, or StoreVersion for another format.

    Attributes:
        genesis: the encoded genesis.
        head: the range of blocks that the export says it has.
        finality: the proof that the last block is final; available after ``blocks``.
    """

    def __init__(self, file: BinaryIO, *, name: str) -> None:
        """Read the beginning of the export. name: of the file, for messages."""
        super().__init__(file, name=name, magic=MAGIC, version=EXPORT_VERSION, frame_bytes_max=FRAME_BYTES_MAX)
        self.finality = RawFinality(None, None)
        self.genesis = self._read_payload(FrameType.GENESIS)
        try:
            self.head = decode(self._read_payload(FrameType.HEAD), FinalBlockRange)
        except EncodingError as error:
            raise self.damage_error(f"cannot read the HEAD frame: {error}") from None
        self._next: tuple[FrameType, bytes] = self._read_frame()

    def blocks(self) -> Iterator[RawBlock]:
        """Yield the blocks, then read the end of the export and set ``finality``."""
        height = self.head.first_height
        while self._is_next(FrameType.SEALED):
            sealed = self._next_payload()
            body = self._next_payload_of(FrameType.BODY)
            transactions: list[bytes | None] = []
            while self._is_next(FrameType.TRANSACTION):
                transactions.append(self._next_payload())
                if len(transactions) > BODY_ITEMS_MAX:
                    raise self.damage_error("too many transactions in a block")
            yield RawBlock(height, None, sealed, body, transactions)
            height += 1
        child = self._next_payload() if self._is_next(FrameType.CHILD) else None
        certificate = self._next_payload() if self._is_next(FrameType.CERTIFICATE) else None
        if self._next[0] is not FrameType.END:
            raise self.damage_error("frames out of order", expected="END", actual=self._next[0].name)
        if self._file.read(1):
            raise self.damage_error("unexpected data after the END frame")
        self.finality = RawFinality(child, certificate)

    def _is_next(self, kind: FrameType) -> bool:
        return self._next[0] is kind

    def _next_payload(self) -> bytes:
        """Return the contents of the current frame (section of the file), and read the frame after it."""
        payload = self._next[1]
        self._next = self._read_frame()
        return payload

    def _next_payload_of(self, kind: FrameType) -> bytes:
        if self._next[0] is not kind:
            raise self.damage_error("frames out of order", expected=kind.name, actual=self._next[0].name)
        return self._next_payload()

    def _read_payload(self, kind: FrameType) -> bytes:
        actual, payload = self._read_frame()
        if actual is not kind:
            raise self.damage_error("frames out of order", expected=kind.name, actual=actual.name)
        return payload

    def _read_frame(self) -> tuple[FrameType, bytes]:
        frame = self.next_frame()
        try:
            return FrameType(frame.kind), frame.payload
        except ValueError:
            raise self.damage_error("unknown frame type", at=frame.offset, actual=frame.kind) from None
