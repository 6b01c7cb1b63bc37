"""Signed notes: text with a line for each signature, as transparency logs publish their checkpoints.

Signatures of a log (Ed25519) and of witnesses (Ed25519 with a time) are verified, others are ignored.

Source: C2SP signed-note, tlog-checkpoint, tlog-cosignature.
"""

import base64
import binascii
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from hashlib import sha256
from typing import Final

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from ledger.errors import BadSignature, ConfigError, EncodingError
from ledger.merkle import HASH_BYTES

NOTE_BYTES_MAX: Final = 256 << 10
"""Maximum size of a note. The certificate of 21 producers takes about 8 KB, a cosignature 130 bytes."""
SIGNATURES_MAX: Final = 64
"""Maximum number of signature lines in a note. The format requires readers to accept 16."""
NAME_CHARACTERS_MAX: Final = 255
SIZE_MAX: Final = 2**63 - 1

ED25519: Final = 0x01
COSIGNATURE: Final = 0x04

_DASH = "— "
_KEY_BYTES = 32
_SIGNATURE_BYTES = 64
_TIME_BYTES = 8


# -- keys --------------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class NoteKey:
    """A public key for checking signatures of notes.

    kind: ``ED25519`` for the key of a log, ``COSIGNATURE`` for that of a witness (a server that confirms notes).
    """

    name: str
    kind: int
    public_key: bytes

    @property
    def key_id(self) -> bytes:
        """Return the four bytes that stand before each signature by this key, to identify it."""
        return note_key_id(self.name, bytes([self.kind]), self.public_key)

    def to_text(self) -> str:
        """Return the key in the text format (verifier key) that witnesses and monitors have in their configuration."""
        material = base64.b64encode(bytes([self.kind]) + self.public_key).decode()
        return f"{self.name}+{self.key_id.hex()}+{material}"


def note_key_id(name: str, kind: bytes, public_key: bytes) -> bytes:
    """Return the key id of a note's signer: the first four bytes of a hash over name, kind and key."""
    return sha256(name.encode() + b"\n" + kind + public_key).digest()[:4]


def parse_note_key(text: str, *, where: str = "", kinds: Collection[int] = (ED25519, COSIGNATURE)) -> NoteKey:
    """Parse a key in the text format ``NAME+ID+KEY``. Raises ConfigError unless its kind is one of ``kinds``."""
    # The name has no plus sign, but the base64 of the key may.
    name, _, rest = text.strip().partition("+")
    key_id, _, material = rest.partition("+")
    try:
        raw = _decode_base64(material, "key")
        key = NoteKey(name, raw[0] if raw else 0, raw[1:])
        is_good = key.kind in kinds and len(key.public_key) == _KEY_BYTES and _is_name(name)
    except EncodingError, ValueError:
        is_good = False
    if not is_good or key.key_id.hex() != key_id:
        raise ConfigError(
            "invalid log or witness verifier key" if len(kinds) > 1 else "invalid witness verifier key",
            where=where,
            expected=f"NAME+ID+KEY, where KEY is a base64 Ed25519 key of type {' or '.join(map(str, kinds))}",
            actual=text[:NAME_CHARACTERS_MAX],
        )
    return key


class LogKey:
    """The Ed25519 key with which a node signs its transparency log. It signs blocks and votes with another key."""

    def __init__(self, key: Ed25519PrivateKey) -> None:
        self._key = key
        self.public_key = key.public_key().public_bytes_raw()

    @classmethod
    def generate(cls) -> LogKey:
        """Return a new key."""
        return cls(Ed25519PrivateKey.generate())

    @classmethod
    def from_pem(cls, data: bytes, *, where: str) -> LogKey:
        """Read an unencrypted PKCS #8 PEM key. Raises ConfigError."""
        try:
            key = serialization.load_pem_private_key(data, password=None)
        except ValueError, TypeError, UnsupportedAlgorithm:
            key = None
        if not isinstance(key, Ed25519PrivateKey):
            raise ConfigError(
                "invalid log key",
                where=where,
                expected="an unencrypted Ed25519 private key in PEM format",
                hint="To create a key, run: ledgerctl keygen --log FILE",
            )
        return cls(key)

    def to_pem(self) -> bytes:
        """Return the key as unencrypted PKCS #8 PEM."""
        return self._key.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )

    def note_key(self, name: str, kind: int = ED25519) -> NoteKey:
        """Return the public key as a NoteKey with the signer's ``name``."""
        return NoteKey(name, kind, self.public_key)

    def sign(self, text: str, name: str) -> NoteSignature:
        """Sign the text of a note as a log called ``name``; return the signature line."""
        return NoteSignature(name, self.note_key(name).key_id, self._key.sign(text.encode()))

    def cosign(self, text: str, name: str, time_s: int) -> NoteSignature:
        """Confirm the text of a note as a witness called ``name``; return the signature line.

        time_s: the time of signing, in seconds since 1970; it is signed too.
        """
        key_id = self.note_key(name, COSIGNATURE).key_id
        signature = self._key.sign(_cosignature_message(text, time_s))
        return NoteSignature(name, key_id, time_s.to_bytes(_TIME_BYTES) + signature)


# -- notes -------------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class NoteSignature:
    """A signature line: the name and id of the key, and the signature. A witness's signature begins with its time."""

    name: str
    key_id: bytes
    body: bytes

    def to_line(self) -> str:
        """Return the line, with its newline."""
        return f"{_DASH}{self.name} {base64.b64encode(self.key_id + self.body).decode()}\n"


@dataclass(frozen=True, slots=True)
class VerifiedSignature:
    """A signature of a note that was found valid. time_s: when a witness signed; None for a log's signature."""

    key: NoteKey
    signature: NoteSignature
    time_s: int | None


@dataclass(frozen=True, slots=True)
class Note:
    """A signed note: a text that ends with a newline, and its signatures, which have not been verified."""

    text: str
    signatures: tuple[NoteSignature, ...]

    def to_bytes(self) -> bytes:
        """Return the note as it is sent and stored."""
        return (self.text + "\n" + "".join(signature.to_line() for signature in self.signatures)).encode()

    def with_signatures(self, *new: NoteSignature) -> Note:
        """Return the note with more signatures. The new signature of a key replaces its earlier one."""
        newest = {(signature.name, signature.key_id): signature for signature in new}
        kept = [signature for signature in self.signatures if (signature.name, signature.key_id) not in newest]
        return replace(self, signatures=(*kept, *newest.values()))

    def verify(self, keys: Sequence[NoteKey]) -> list[VerifiedSignature]:
        """Verify the signatures made by ``keys``, and return them. Raises BadSignature if one of these is invalid.

        Signatures by other keys are ignored.
        """
        keys_by_id = {(key.name, key.key_id): key for key in keys}
        verified = []
        for signature in self.signatures:
            key = keys_by_id.get((signature.name, signature.key_id))
            if key is not None:
                verified.append(_verify_signature(key, signature, self.text))
        return verified


def parse_note(data: bytes) -> Note:
    """Parse a note, without verifying its signatures. Raises EncodingError."""
    if len(data) > NOTE_BYTES_MAX:
        raise EncodingError("too large", where="note", expected=f"at most {NOTE_BYTES_MAX} bytes", actual=len(data))
    try:
        text = data.decode("utf-8")
    except UnicodeDecodeError:
        raise EncodingError("invalid UTF-8", where="note") from None
    if any(character < " " and character != "\n" for character in text):
        raise EncodingError("unexpected control character", where="note")
    head, separator, signature_lines = text.rpartition("\n\n")
    if not separator or not signature_lines.endswith("\n"):
        raise EncodingError("invalid signed note", where="note", expected="text, an empty line, then signature lines")
    lines = signature_lines.removesuffix("\n").split("\n")
    if len(lines) > SIGNATURES_MAX:
        raise EncodingError("too many signatures", where="note", expected=f"at most {SIGNATURES_MAX}")
    return Note(head + "\n", tuple(parse_signature(line) for line in lines))


def parse_signature(line: str) -> NoteSignature:
    """Parse a signature line without its newline. Raises EncodingError."""
    name, space, text = line.removeprefix(_DASH).partition(" ")
    if not line.startswith(_DASH) or not space or not _is_name(name):
        raise EncodingError("invalid signature line", where="note", expected="a dash, key name and base64 signature")
    raw = _decode_base64(text, "note")
    if len(raw) <= 4:
        raise EncodingError("a signature is too short", where="note", actual=f"{len(raw)} bytes")
    return NoteSignature(name, raw[:4], raw[4:])


def _verify_signature(key: NoteKey, line: NoteSignature, text: str) -> VerifiedSignature:
    time_s = None
    signature = line.body
    message = text.encode()
    if key.kind == COSIGNATURE:
        time_s = int.from_bytes(line.body[:_TIME_BYTES])
        signature = line.body[_TIME_BYTES:]
        message = _cosignature_message(text, time_s)
    # [REJECT] The signature has the length of its kind, and its time is in range
    # [REJECT] The signature is by that key, over that message
    if (
        len(signature) != _SIGNATURE_BYTES
        or (time_s or 0) > SIZE_MAX
        or not _is_valid_ed25519(key.public_key, signature, message)
    ):
        expected = f"a signature from {key.to_text()}"
        raise BadSignature("invalid signature", where=f"note, key {key.name}", expected=expected)
    return VerifiedSignature(key, line, time_s)


def _is_valid_ed25519(public_key: bytes, signature: bytes, message: bytes) -> bool:
    try:
        Ed25519PublicKey.from_public_bytes(public_key).verify(signature, message)
    except InvalidSignature, ValueError:
        return False
    return True


def _cosignature_message(text: str, time_s: int) -> bytes:
    """Return the bytes that a witness signs to confirm the text of a note."""
    return f"cosignature/v1\ntime {time_s}\n{text}".encode()


# -- checkpoints -------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class TreeHead:
    """The contents of a log's note: the log's name, the size of its tree, and the tree's RFC 6962 root."""

    origin: str
    size: int
    root: bytes

    def to_text(self) -> str:
        """Return the text of the note."""
        return f"{self.origin}\n{self.size}\n{base64.b64encode(self.root).decode()}\n"


def parse_tree_head(text: str) -> TreeHead:
    """Parse the text of a note; extension lines are ignored. Raises EncodingError."""
    lines = text.removesuffix("\n").split("\n")
    if len(lines) < 3 or not all(lines):
        raise EncodingError("invalid checkpoint", where="note", expected="three lines: origin, tree size and root hash")
    origin, digits, root_text = lines[:3]
    is_number = digits.isascii() and digits.isdigit() and len(digits) < 20 and str(int(digits)) == digits
    if not is_number or int(digits) > SIZE_MAX:
        raise EncodingError("invalid tree size", where="note, line 2", expected=f"0 to {SIZE_MAX}", actual=digits)
    root = _decode_base64(root_text, "note, line 3")
    if len(root) != HASH_BYTES:
        raise EncodingError("invalid root hash", where="note, line 3", expected=f"{HASH_BYTES} bytes", actual=len(root))
    return TreeHead(origin, int(digits), root)


# -- text --------------------------------------------------------------------------------------------------------------


def _is_name(name: str) -> bool:
    is_short = 0 < len(name) <= NAME_CHARACTERS_MAX
    return is_short and "+" not in name and not any(character.isspace() for character in name)


def _decode_base64(text: str, where: str) -> bytes:
    """Decode canonical base64. Raises EncodingError."""
    try:
        data = base64.b64decode(text, validate=True)
    except binascii.Error, ValueError:
        data = b""
    if not data or base64.b64encode(data).decode() != text:
        raise EncodingError("invalid base64", where=where)
    return data
