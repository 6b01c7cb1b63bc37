"""Proves one field of a private part from which nothing was erased."""

from ledger import merkle
from ledger.commitment import PRIVATE_FIELDS, PrivatePart, field_leaf
from ledger.errors import FieldError


def prove_field(part: PrivatePart, name: str) -> list[bytes]:
    """Return the Merkle path that proves one private field without showing the others.

    Raises FieldError for a name that is no private field.
    """
    if name not in PRIVATE_FIELDS:
        raise FieldError("unknown private field", where=name, expected=", ".join(PRIVATE_FIELDS))
    leaves = [merkle.leaf_hash(field_leaf(field)) for field in part.fields]
    return merkle.inclusion_proof(leaves, PRIVATE_FIELDS.index(name))
