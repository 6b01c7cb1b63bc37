"""Encrypts the fields of a private part under the keys of caller and callee, so that either can be erased.

The caller is encrypted with the caller's key, and the callee with the callee's. All other fields (Call-ID, tags,
addresses, the raw document) are encrypted with both, one after the other, so they are erased with either party. The
encryption authenticates the record and the field. When some fields are erased, their salted hashes stay, so that the
others can still be proven by the commitment on the chain.

Source: docs/operate/privacy.md, "The vault".
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ledger import merkle
from ledger.batch_crypto import unseal_each
from ledger.codec import encode
from ledger.commitment import PRIVATE_FIELDS, PrivateField, PrivatePart, field_leaf
from ledger.errors import EncodingError, FieldError, LedgerError
from ledgerd.vault.encoding.compression import compress
from ledgerd.vault.encoding.seeded_fields import decode_fields, decode_party
from ledgerd.vault.key_lines import NONCE_BYTES
from ledgerd.vault.record_rows import append_content_hash, split_content_hash

HASH_BYTES: Final = 32
KEY_MISSING: Final = "the encryption key is missing, although this vault has no record of erasing it"

BY_REQUEST: Final = -1
"""Stored in a record in place of the erasure's number if a caller or callee has requested the erasure.

All these erasures have the same number. Otherwise, anyone who knows of one person's request could find that person's
records."""


class EncryptedBodies(NamedTuple):
    """The encrypted fields of one record; None if they were erased or never existed."""

    caller: bytes | None
    callee: bytes | None
    rest: bytes | None
    content: bytes
    """The document's keyed hash, in records from before format 7; later ones have it in ``rest``."""


class DecryptedFields(NamedTuple):
    """The decrypted fields of one record, as far as their keys exist."""

    groups: dict[str, list[PrivateField]]
    """The fields that still exist, in the groups ``caller``, ``callee`` and ``rest``."""
    content: bytes
    """The document's keyed hash; empty if it was erased."""


class PartyKeys(NamedTuple):
    """The keys of a record's caller and callee; None for a key that was erased."""

    caller: bytes | None
    callee: bytes | None


class UnreadableBody(LedgerError):
    """An encrypted field cannot be decrypted with its key, so the field or the key is damaged."""

    code = "unreadable-body"


@dataclass(frozen=True, slots=True)
class LoggedErasure:
    """An erasure in the vault's log."""

    number: int
    kind: str
    """``subject`` or ``period``."""
    what: str
    """The month; empty for a subject, about whom the log says nothing."""
    reason: str
    time_ms: int
    """When the erasure was requested, UTC."""
    is_done: bool
    """False if the erasure was interrupted; it continues when the vault is opened."""
    records: int
    """Number of records that lost private fields."""
    held: int
    """Number of records that a hold still protects. They are erased when the hold is released."""


@dataclass(frozen=True, slots=True)
class PrivateView:
    """The private fields of a record that still exist, and why the others were erased."""

    fields: dict[str, PrivateField]
    """The fields that still exist, by name."""
    erased: dict[str, LoggedErasure | None]
    """The erased fields, with the erasure; None if the vault does not know it, as after a restored backup."""
    leaves: list[bytes] | None
    """The hashes of all fields, which are needed to prove any of them; None if the vault no longer has them."""

    @property
    def part(self) -> PrivatePart | None:
        """Return the complete private part, None if a field was erased."""
        return None if self.erased else PrivatePart([self.fields[name] for name in PRIVATE_FIELDS])

    def prove(self, name: str) -> tuple[PrivateField, list[bytes]]:
        """Return a field, and the Merkle path that proves it by the record's commitment without revealing other fields.

        Raises FieldError if the field was erased, or if the hashes of the other fields are missing.
        """
        if name not in PRIVATE_FIELDS:
            raise FieldError("unknown private field", where=name, expected=", ".join(PRIVATE_FIELDS))
        if name not in self.fields and self.erased.get(name) is None:
            raise FieldError(KEY_MISSING, where=name, hint="Restore the vault's key files from a backup")
        if name not in self.fields:
            raise FieldError("this field was erased", where=name, expected=", ".join(self.fields) or "nothing")
        if self.leaves is None:
            hint = "The database may have been restored from a backup taken before these fields were erased"
            raise FieldError(
                "cannot prove this field because the hashes of the other fields are missing", where=name, hint=hint
            )
        return self.fields[name], merkle.inclusion_proof(self.leaves, PRIVATE_FIELDS.index(name))


def leaf_hashes_of(fields: list[PrivateField]) -> list[bytes]:
    """Return the hash of each field, as it is in the Merkle tree of the record's commitment."""
    return [merkle.leaf_hash(field_leaf(field)) for field in fields]


def encrypt_fields(fields: DecryptedFields, record_key: bytes, keys: PartyKeys, nonces: bytes) -> EncryptedBodies:
    """Return the encrypted fields of a record.

    nonces: four new nonces of 12 bytes each, one after the other; never use them twice.
    """
    groups = fields.groups
    caller = callee = rest = None
    if "caller" in groups:
        caller = _encrypt(keys.caller, nonces[:12], encode(groups["caller"]), b"caller" + record_key)
    if "callee" in groups:
        callee = _encrypt(keys.callee, nonces[12:24], encode(groups["callee"]), b"callee" + record_key)
    if "rest" in groups:
        bound = b"rest" + record_key
        packed = append_content_hash(compress(encode(groups["rest"])), fields.content)
        inner = _encrypt(keys.callee, nonces[24:36], packed, bound)
        rest = _encrypt(keys.caller, nonces[36:], inner, bound)
    return EncryptedBodies(caller, callee, rest, b"" if rest else fields.content)


def _encrypt(key: bytes | None, nonce: bytes, data: bytes, bound: bytes) -> bytes:
    assert key is not None
    return nonce + AESGCM(key).encrypt(nonce, data, bound)


def decrypt_fields(bodies: EncryptedBodies, record_key: bytes, keys: PartyKeys, sealed_for: bytes) -> DecryptedFields:
    """Return the fields whose keys still exist, decrypted.

    sealed_for: the record key that the encryption authenticates, see ``shared_bodies``.

    Raises UnreadableBody if a key does not decrypt its field.
    """
    groups: dict[str, list[PrivateField]] = {}
    rest, content = decrypt_fields_under_both_keys(bodies, sealed_for, keys)
    try:
        if bodies.caller is not None and keys.caller is not None:
            caller = _decrypt(keys.caller, bodies.caller, b"caller" + sealed_for)
            groups["caller"] = decode_fields(caller, "caller", record_key)
        if bodies.callee is not None and keys.callee is not None:
            callee = _decrypt(keys.callee, bodies.callee, b"callee" + sealed_for)
            groups["callee"] = decode_fields(callee, "callee", record_key)
        if rest:
            groups["rest"] = decode_fields(rest, "rest", record_key)
    except (InvalidTag, ValueError, EncodingError):
        raise _unreadable_error(record_key) from None
    return DecryptedFields(groups, content)


def decrypt_parties(side: bytes, bodies: list[bytes], sealed_for: Sequence[bytes], keys: list[bytes]) -> list[bytes]:
    """Return the ``caller`` or the ``callee`` of each record. Raises UnreadableBody like ``decrypt_fields``."""
    parties, bounds = [], [side + record_key for record_key in sealed_for]
    for data, record_key in zip(unseal_each(keys, bodies, bounds), sealed_for, strict=True):
        if data is None:
            raise _unreadable_error(record_key)
        try:
            parties.append(decode_party(data))
        except (ValueError, EncodingError):
            raise _unreadable_error(record_key) from None
    return parties


def decrypt_fields_under_both_keys(bodies: EncryptedBodies, record_key: bytes, keys: PartyKeys) -> tuple[bytes, bytes]:
    """Decrypt the fields that need the keys of caller and callee; return them, compressed, and the document's hash.

    If the fields or one of the keys were erased, both are empty; records from before format 7 may still have the hash.
    Raises UnreadableBody like ``decrypt_fields``.
    """
    if bodies.rest is None or keys.caller is None or keys.callee is None:
        return b"", bodies.content
    try:
        inner = _decrypt(keys.caller, bodies.rest, b"rest" + record_key)
        packed = _decrypt(keys.callee, inner, b"rest" + record_key)
        return (packed, bodies.content) if bodies.content else split_content_hash(packed)
    except (InvalidTag, ValueError):
        raise _unreadable_error(record_key) from None


def _unreadable_error(record_key: bytes) -> UnreadableBody:
    return UnreadableBody("an encrypted field cannot be decrypted", where=record_key.hex())


def _decrypt(key: bytes, body: bytes, bound: bytes) -> bytes:
    return AESGCM(key).decrypt(body[:NONCE_BYTES], body[NONCE_BYTES:], bound)
