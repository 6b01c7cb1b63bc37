"""The format of a *piece*: the records that one commit adds to a segment, or those of several merged commits.

A piece has three values, each encrypted with AES-256-GCM under the segment's key:

    parties    a *mark* for each caller and callee: three bytes of its keyed hash
    call_ids   the same for each Call-ID
    body       a ``_Body`` in MessagePack, compressed with Zstandard, and padded

A search decrypts the marks of all pieces, and only those bodies that have the mark that it looks for.

Source: docs/adr/0057.
"""

import secrets
from collections.abc import Callable, Iterable, Sequence
from compression import zstd
from itertools import accumulate, compress
from operator import ne, sub
from typing import Final, NamedTuple, cast

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ledger.commitment import PRIVATE_FIELDS, PrivateField, PrivateName
from ledgerd.records.vault.encoding.salt_trees import SALT_BYTES, Leaf, Node, leaf_at, leaves_below, prune, salts_of
from ledgerd.records.vault.entries import StoredFields
from ledgerd.records.vault.key_lines import NONCE_BYTES
from ledgerd.records.vault.keyed_hashes import KeyedHashes
from ledgerd.records.vault.private_parts import CALLEE, CALLER, GROUP_OF_FIELD, GROUPS, REST, UnreadableBody

MARK_BYTES: Final = 3
"""Among ten million calls, a search decrypts about two bodies in vain."""
PADDING_BYTES: Final = 256
"""A body gets up to this many bytes at random, and is then filled to a multiple of it. Its length would otherwise show
whether a guessed number compresses as well as the real one."""
COMPRESSION_LEVEL: Final = 3
"""Zstandard's level. Level 7 saves an eighth, but doubles the time of an erasure."""
CALL_ID_INDEX: Final = PRIVATE_FIELDS.index("call_id")


class SegmentRecord(msgspec.Struct, frozen=True, gc=False):
    """A record in a piece."""

    number: int
    fields: StoredFields
    leaf: Leaf | None

    def salts(self) -> list[bytes]:
        """Return the salt of each of PRIVATE_FIELDS."""
        salts = self.fields.salts if self.leaf is None else salts_of(self.leaf)
        return [salts[at : at + SALT_BYTES] for at in range(0, len(salts), SALT_BYTES)]

    def private_fields(self) -> list[PrivateField]:
        """Return the fields that were not erased, with their salts."""
        return [
            PrivateField(cast("PrivateName", name), salt, value)
            for name, salt, value in zip(PRIVATE_FIELDS, self.salts(), self.fields.values, strict=True)
            if not self.fields.erased & GROUPS[GROUP_OF_FIELD[name]]
        ]

    def parties(self) -> list[bytes]:
        """Return its caller and callee, unless they were erased."""
        sides = zip((CALLER, CALLEE), self.fields.values, strict=False)
        return [party for side, party in sides if not self.fields.erased & side]

    def without(self, groups: int) -> SegmentRecord:
        """Return the record without the values and salts of some GROUPS, which must include REST."""
        erased = self.fields.erased | groups
        are_kept = [not erased & GROUPS[GROUP_OF_FIELD[name]] for name in PRIVATE_FIELDS]
        values = [value if is_kept else b"" for value, is_kept in zip(self.fields.values, are_kept, strict=True)]
        salts = [salt if is_kept else bytes(SALT_BYTES) for salt, is_kept in zip(self.salts(), are_kept, strict=True)]
        fields = StoredFields(values, b"", salts=b"".join(salts), erased=erased, unlisted=self.fields.unlisted | erased)
        return SegmentRecord(self.number, fields, None)


class Contents(NamedTuple):
    """What a piece contains."""

    records: list[SegmentRecord]
    """In the order of their numbers."""
    former_parties: list[bytes]
    """The keyed hashes of the parties of deleted records. A backup may have those records under the segment's key, so
    an erasure of these parties must destroy that key too."""


class SealedPiece(NamedTuple):
    """The encrypted values of a piece."""

    parties: bytes
    call_ids: bytes
    body: bytes


class _Body[Fields](msgspec.Struct, array_like=True):
    """Ascending numbers are stored as differences, which compress to nearly nothing."""

    number_steps: list[int]
    nodes: list[Node]
    leaf_steps: list[int]
    """For each record, the index of its leaf below ``nodes``; 0 if it has salts of its own."""
    are_new: list[bool]
    """For each record, whether it has the next of ``fields``. The sides of a transit call usually share theirs."""
    fields: list[Fields]
    former_parties: list[bytes]


class _ErasedGroups(msgspec.Struct, array_like=True, gc=False):
    """``StoredFields`` up to ``erased``, with the values left undecoded."""

    values: msgspec.Raw
    content: msgspec.Raw
    is_label: bool = False
    salts: bytes = b""
    erased: int = 0


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(_Body[StoredFields]).decode
_decode_lazily: Final = msgspec.msgpack.Decoder(_Body[msgspec.Raw]).decode
_decode_erased: Final = msgspec.msgpack.Decoder(_Body[_ErasedGroups]).decode
_decode_fields: Final = msgspec.msgpack.Decoder(StoredFields).decode


def associated_data(column: str, segment: int, first: int) -> bytes:
    """Return what binds an encrypted value to its place. first: the piece's first record number."""
    return f"{column}/{segment}/{first}".encode()


def seal_piece(contents: Contents, key: bytes, hashes: KeyedHashes, *, segment: int, first: int) -> SealedPiece:
    """Compress and encrypt a piece."""
    all_fields = [record.fields for record in contents.records]
    are_new = list(map(ne, all_fields, [None, *all_fields], strict=False))
    fields = list(compress(all_fields, are_new))
    nodes, indexes = prune([record.leaf for record in contents.records if record.leaf is not None])
    own_indexes = iter(indexes)
    indexes = [0 if record.leaf is None else next(own_indexes) for record in contents.records]
    numbers = [record.number for record in contents.records]
    body = _Body(_steps(numbers), nodes, _steps(indexes), are_new, fields, contents.former_parties)
    packed = zstd.compress(_encode(body), COMPRESSION_LEVEL)
    padded = packed + bytes(secrets.randbelow(PADDING_BYTES))
    padded += bytes(-len(padded) % PADDING_BYTES)
    parties = {own.values[0] for own in fields if not own.unlisted & CALLER}
    parties.update([own.values[1] for own in fields if not own.unlisted & CALLEE])
    call_ids = {own.values[CALL_ID_INDEX] for own in fields if not own.erased & REST}
    subjects = [*hashes.party_hashes(list(parties)), *contents.former_parties]
    values = _marks(subjects), _marks(hashes.short_call_id_hashes(list(call_ids))), padded
    cipher = AESGCM(key)
    sealed = []
    for column, value in zip(SealedPiece._fields, values, strict=True):
        nonce = secrets.token_bytes(NONCE_BYTES)
        sealed.append(nonce + cipher.encrypt(nonce, value, associated_data(column, segment, first)))
    return SealedPiece(*sealed)


def open_piece(sealed: bytes, key: bytes, *, segment: int, first: int) -> Contents:
    """Decrypt the body of a piece. Raises UnreadableBody."""
    body = _decode(_decrypt_body(sealed, key, segment, first))
    below = leaves_below(body.nodes)
    fields = [body.fields[count - 1] for count in accumulate(body.are_new)]
    leaves = [None if own.salts else below[at] for own, at in zip(fields, accumulate(body.leaf_steps), strict=True)]
    return Contents(
        list(map(SegmentRecord, accumulate(body.number_steps), fields, leaves, strict=True)), body.former_parties
    )


def complete_numbers(sealed: bytes, key: bytes, *, segment: int, first: int) -> set[int]:
    """Return the records of a piece that have all their fields, without building them. Raises UnreadableBody."""
    body = _decode_erased(_decrypt_body(sealed, key, segment, first))
    counts = accumulate(body.are_new)
    numbers = zip(accumulate(body.number_steps), counts, strict=True)
    return {number for number, count in numbers if not body.fields[count - 1].erased}


def search_piece(sealed: bytes, key: bytes, text: bytes, *, segment: int, first: int) -> Contents:
    """Return the result of ``open_piece`` with only the records that contain a text, in half the time."""
    body = _decode_lazily(_decrypt_body(sealed, key, segment, first))
    matches = {count: _decode_fields(raw) for count, raw in enumerate(body.fields, 1) if text in bytes(raw)}
    columns = accumulate(body.number_steps), accumulate(map(int, body.are_new)), accumulate(body.leaf_steps)
    records = [
        SegmentRecord(number, matches[count], None if matches[count].salts else leaf_at(body.nodes, index))
        for number, count, index in zip(*columns, strict=True)
        if count in matches
    ]
    return Contents(records, body.former_parties)


def rule_out_records(
    sealed: bytes, key: bytes, may_match: Callable[[bytes], bool], *, segment: int, first: int
) -> list[int]:
    """Return the records of a piece whose values, joined by newlines, fail a test. Raises UnreadableBody.

    may_match: must hold for a text if it holds for any part of it, because all records are first tested at once.
    """
    body = _decode(_decrypt_body(sealed, key, segment, first))
    # Not the encoded body: its salts, hashes and lengths would look like escaped digits by chance.
    texts = [b"\n".join(fields.values) for fields in body.fields]
    numbers = accumulate(body.number_steps)
    if not may_match(b"\n".join(texts)):
        return list(numbers)
    matches = list(map(may_match, texts))
    return [number for number, count in zip(numbers, accumulate(body.are_new), strict=True) if not matches[count - 1]]


def _decrypt_body(sealed: bytes, key: bytes, segment: int, first: int) -> bytes:
    try:
        padded = AESGCM(key).decrypt(
            sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], associated_data("body", segment, first)
        )
        return zstd.ZstdDecompressor().decompress(padded)
    except InvalidTag, ValueError, TypeError, zstd.ZstdError:
        raise UnreadableBody("a segment cannot be decrypted", where=f"segment {segment}") from None


def has_mark(marks: bytes, keyed_hash: bytes) -> bool:
    """Return whether the decrypted marks of a piece include that of a keyed hash."""
    mark = keyed_hash[:MARK_BYTES]
    at = marks.find(mark)
    # The same bytes may also occur across two other marks.
    while at > 0 and at % MARK_BYTES:
        at = marks.find(mark, at + 1)
    return at >= 0


def _marks(keyed_hashes: Iterable[bytes]) -> bytes:
    return b"".join([keyed_hash[:MARK_BYTES] for keyed_hash in keyed_hashes])


def _steps(numbers: Sequence[int]) -> list[int]:
    return list(map(sub, numbers, [0, *numbers], strict=False))
