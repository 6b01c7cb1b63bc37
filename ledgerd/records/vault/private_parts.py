"""What a vault shows of a private part: the fields that still exist, and why the others were erased.

Fields are erased in three groups: the caller, the callee, and all others (Call-ID, tags, addresses, the raw document),
which go with either party. The salted hashes of erased fields stay, so that the others can still be proven by the
commitment on the chain.

Source: docs/operate/privacy.md, "The vault".
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from ledger import merkle
from ledger.commitment import PRIVATE_FIELDS, PrivateField, PrivatePart, field_leaf
from ledger.errors import FieldError, LedgerError

CALLER: Final = 1
CALLEE: Final = 2
REST: Final = 4
GROUPS: Final = {"caller": CALLER, "callee": CALLEE, "rest": REST}
"""A bit for each group of fields."""
ALL_GROUPS: Final = CALLER | CALLEE | REST
GROUP_OF_FIELD: Final = {name: name if name in GROUPS else "rest" for name in PRIVATE_FIELDS}
HASH_BYTES: Final = 32
KEY_MISSING: Final = "the encryption key is missing, although this vault has no record of erasing it"

BY_REQUEST: Final = -1
"""Stored in a record in place of the erasure's number if a caller or callee has requested the erasure.

All these erasures have the same number. Otherwise, anyone who knows of one person's request could find that person's
records."""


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


class RecordFields(NamedTuple):
    """What a segment or a row still has of a private part."""

    fields: list[PrivateField]
    leaves: bytes | None
    """The hashes of all fields, if some were erased."""
    erasures: Sequence[int | None]
    """The number of the erasure that took each of GROUPS."""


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

    def may_belong_to(self, commitment: bytes) -> bool:
        """Return False if these fields are known not to be those that a record commits to."""
        return self.leaves is None or merkle.root(self.leaves) == commitment

    def is_lost(self, name: str) -> bool:
        """Return whether a field is gone without an erasure that the vault knows."""
        return name in self.erased and self.erased[name] is None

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
