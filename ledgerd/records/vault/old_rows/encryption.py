"""Decrypts the fields of a row with the keys of its caller and callee.

The caller is encrypted with the caller's key, and the callee with the callee's. All other fields are encrypted with
both, one after the other, so they are erased with either party. The encryption authenticates the record and the field.

Source: docs/operate/privacy.md, "The vault".
"""

from collections.abc import Sequence
from typing import NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ledger.batch_crypto import unseal_each
from ledger.codec import encode
from ledger.commitment import PrivateField
from ledger.errors import EncodingError
from ledgerd.records.vault.key_lines import NONCE_BYTES
from ledgerd.records.vault.old_rows.seeded_fields import decode_fields, decode_party
from ledgerd.records.vault.private_parts import UnreadableBody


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


def encrypt_fields(fields: DecryptedFields, record_key: bytes, keys: PartyKeys, nonces: bytes) -> EncryptedBodies:
    """Encrypt the fields of a row again, because a hold keeps them when its keys are erased.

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
        packed = encode(groups["rest"]) + fields.content + bytes([len(fields.content)])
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
    except InvalidTag, ValueError, EncodingError:
        raise _unreadable_error(record_key) from None
    return DecryptedFields(groups, content)


def decrypt_parties(side: bytes, bodies: list[bytes], sealed_for: Sequence[bytes], keys: list[bytes]) -> list[bytes]:
    """Return the ``caller`` or the ``callee`` of each record. Raises UnreadableBody like ``decrypt_fields``."""
    parties = []
    bounds = [side + record_key for record_key in sealed_for]
    for data, record_key in zip(unseal_each(keys, bodies, bounds), sealed_for, strict=True):
        if data is None:
            raise _unreadable_error(record_key)
        try:
            parties.append(decode_party(data))
        except ValueError, EncodingError:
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
        return (packed, bodies.content) if bodies.content else _split_content_hash(packed)
    except InvalidTag, ValueError:
        raise _unreadable_error(record_key) from None


def _unreadable_error(record_key: bytes) -> UnreadableBody:
    return UnreadableBody("an encrypted field cannot be decrypted", where=record_key.hex())


def _decrypt(key: bytes, body: bytes, bound: bytes) -> bytes:
    return AESGCM(key).decrypt(body[:NONCE_BYTES], body[NONCE_BYTES:], bound)


def _split_content_hash(data: bytes) -> tuple[bytes, bytes]:
    """Return the encoded fields and the document's keyed hash, which is followed by its length. Raises ValueError."""
    begin = len(data) - 1 - (data[-1] if data else 0)
    if begin < 0:
        raise ValueError("invalid private part")
    return data[:begin], data[begin:-1]
