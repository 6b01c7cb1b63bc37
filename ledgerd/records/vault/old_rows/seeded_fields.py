"""Decodes the private fields of rows, which format 9 stored with a seed in place of their salts.

The caller, the callee and the other fields each have their own random seed, which is encrypted and erased with them.
A salt is SHA-256 of the field's name, the seed and the record key. So the two records of a transit call can share the
same encoded fields, and still have unrelated salts and commitments::

    caller, callee   00, seed, the value
    other fields     00, seed, the compressed array of their values

Fields whose salts were chosen elsewhere, or stored before format 9, are an array of ``PrivateField``, which may be
compressed. That never begins with 00.

Source: docs/operate/privacy.md, "The vault".
"""

from hashlib import sha256
from typing import Final, cast

from ledger.codec import decode, decode_noncanonical
from ledger.commitment import PRIVATE_FIELDS, PrivateField, PrivateName
from ledgerd.records.vault.old_rows.compression import decompress

SEEDED: Final = b"\0"
SEED_BYTES: Final = 16
REST_FIELDS: Final = PRIVATE_FIELDS[2:]
"""The fields that are encrypted under both keys: all except caller and callee."""

_HEAD_BYTES: Final = len(SEEDED) + SEED_BYTES
_LABELS: Final = {name: b"salt/" + name.encode() for name in PRIVATE_FIELDS}
_Fields = list[PrivateField]
_Values = list[bytes]


def decode_fields(data: bytes, group: str, record_key: bytes) -> list[PrivateField]:
    """Return the fields of the group ``caller``, ``callee`` or ``rest``. Raises ValueError, EncodingError."""
    if not data.startswith(SEEDED):
        return decode(decompress(data), _Fields)
    names, values = (REST_FIELDS, decode_rest(data)) if group == "rest" else ((group,), [decode_party(data)])
    source = data[:_HEAD_BYTES] + record_key
    return [
        PrivateField(cast("PrivateName", name), sha256(_LABELS[name] + source).digest(), value)
        for name, value in zip(names, values, strict=True)
    ]


def decode_party(data: bytes) -> bytes:
    """Return the value of an encoded caller or callee. Raises ValueError, EncodingError."""
    return data[_HEAD_BYTES:] if data.startswith(SEEDED) else decode_noncanonical(decompress(data), _Fields)[0].value


def decode_rest(data: bytes) -> list[bytes]:
    """Return the values of REST_FIELDS. Raises ValueError, EncodingError."""
    if data.startswith(SEEDED):
        return decode_noncanonical(decompress(data[_HEAD_BYTES:]), _Values)
    return [field.value for field in decode_noncanonical(decompress(data), _Fields)]
