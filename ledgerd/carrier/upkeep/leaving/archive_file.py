"""The closing archive: one file with a chain's final blocks, its agreed statements, and what one member signed since.

Source: docs/spec/file-formats.md, "Closing archive".
"""

from collections.abc import Iterable, Iterator
from enum import IntEnum
from hashlib import sha256
from typing import IO, Final, Literal

from ledger.codec import Bytes20, Bytes32, Bytes64, Count, MemberId, TimeMs, Wire, decode, encode
from ledger.crypto import PrivateKey
from ledger.errors import EncodingError
from ledgerd.audit.chain.export import FRAME_BYTES_MAX
from ledgerd.audit.frames import VERSION_BYTES, Frame, FrameReader, make_frame
from ledgerd.carrier.billing.formats.account_parts import IsoStatementDetails, StatementDetails
from ledgerd.carrier.billing.formats.statement import StatementWithSecret
from ledgerd.carrier.billing.postings.entries import Change, Currency

MAGIC: Final = b"ledgerd closing\n"
VERSION: Final = 1
PIECE_BYTES: Final = 1 << 20
_SIGNED: Final = b"ledgerd/closing/1\0"


class FrameType(IntEnum):
    """The sections of the file, in their order."""

    CHAIN = 1
    STATEMENT = 2
    TRANSACTION = 3
    ACCOUNT = 6
    CLOSING = 4
    SIGNATURE = 5


class ArchivedStatement(Wire, frozen=True):
    """A statement that both members signed. Its secret ties the details to its digest on the chain."""

    stated: StatementWithSecret
    details: StatementDetails | IsoStatementDetails | None


class OpenAmount(Wire, frozen=True):
    """What no agreed statement has billed, by the closing member's own records."""

    kind: Literal["calls", "adjustments"]
    currency: Currency
    balance: Change
    """What the second member by name pays the first, in 10^-4 of the currency."""
    calls: Change
    unpriced: Change


class OpenAccount(Wire, frozen=True):
    """The open amounts with one partner, on a chain of more than two members."""

    partner: MemberId
    amounts: list[OpenAmount]


class Closing(Wire, frozen=True):
    """The member's declaration that it has closed the chain."""

    key_id: Bytes20
    """The submit key that signs the file."""
    time_ms: TimeMs
    final_height: Count
    final_id: Bytes32
    open_amounts: list[OpenAmount]
    """Those with the partner on a chain of two; empty on a larger one."""


def write_closing_archive(
    file: IO[bytes],
    *,
    export: Iterable[bytes],
    statements: Iterable[ArchivedStatement],
    transactions: Iterable[bytes],
    closing: Closing,
    key: PrivateKey,
    accounts: Iterable[OpenAccount] = (),
) -> None:
    """Write a closing archive. export: the pieces of the chain's export. transactions: those that are not final."""
    digest = sha256(_SIGNED)
    file.write(MAGIC + VERSION.to_bytes(VERSION_BYTES))
    for kind, payloads in (
        (FrameType.CHAIN, _join_pieces(export)),
        (FrameType.STATEMENT, map(encode, statements)),
        (FrameType.TRANSACTION, transactions),
        (FrameType.ACCOUNT, map(encode, accounts)),
        (FrameType.CLOSING, [encode(closing)]),
    ):
        for payload in payloads:
            frame = make_frame(kind, payload)
            digest.update(frame)
            file.write(frame)
    file.write(make_frame(FrameType.SIGNATURE, encode(key.sign(digest.digest()))))


def _join_pieces(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the same bytes in pieces of PIECE_BYTES, and a last shorter one."""
    buffer = bytearray()
    for piece in pieces:
        buffer += piece
        while len(buffer) >= PIECE_BYTES:
            yield bytes(buffer[:PIECE_BYTES])
            del buffer[:PIECE_BYTES]
    if buffer:
        yield bytes(buffer)


class ClosingReader(FrameReader):
    """Reads the sections of a closing archive in their order. Methods raise StoreDamaged."""

    def __init__(self, file: IO[bytes], *, name: str) -> None:
        """Read the beginning of the file. Raises StoreVersion for another format version."""
        super().__init__(file, name=name, magic=MAGIC, version=VERSION, frame_bytes_max=FRAME_BYTES_MAX)
        self._digest = sha256(_SIGNED)
        self._next: Frame = self.next_frame()

    def payloads(self, kind: FrameType) -> Iterator[bytes]:
        """Yield the frames of one section."""
        while self._next.kind == kind:
            payload = self._next.payload
            self._digest.update(make_frame(kind, payload))
            self._next = self.next_frame()
            yield payload

    def decode[T](self, payload: bytes, kind: type[T]) -> T:
        """Decode the payload of a frame."""
        try:
            return decode(payload, kind)
        except EncodingError as error:
            raise self.damage_error(f"a frame cannot be read: {error}") from None

    def read_end(self) -> tuple[Closing, bytes, bytes]:
        """Return the declaration, the digest of the whole file, and the signature that it has of this digest."""
        closings = list(self.payloads(FrameType.CLOSING))
        if len(closings) != 1 or self._next.kind != FrameType.SIGNATURE:
            raise self.damage_error("frames out of order", at=self._next.offset)
        if self._file.read(1):
            raise self.damage_error("unexpected data after the signature")
        signature: bytes = self.decode(self._next.payload, Bytes64)
        return self.decode(closings[0], Closing), self._digest.digest(), signature
