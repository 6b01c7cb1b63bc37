"""Prepares records for the vault. This needs no open vault, so any worker can do it.

Source: docs/operate/privacy.md, "The vault".
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import msgspec

from ledger.commitment import PRIVATE_FIELDS, PrivatePart, party_commitments
from ledgerd.records.vault.encoding.salt_trees import SALT_BYTES, Leaf, new_salts
from ledgerd.records.vault.keyed_hashes import KeyedHashes
from ledgerd.records.vault.private_parts import GROUP_OF_FIELD, GROUPS, PrivateView

LABEL_BYTES_MAX: Final = 32
"""The longest name of a platform that is stored in place of a document's hash."""


@dataclass(frozen=True, slots=True)
class VaultEntry:
    """A record to be stored in the vault."""

    record_key: bytes
    setup_ms: int
    """When the call was set up, which determines the month of its segment."""
    content: bytes
    """``Vault.content_hash`` of the submitted document."""
    private: PrivatePart | None
    routes: str = ""
    """From ``ledgerd.records.partners.call_routes.encode_routes``; empty if they are not decided yet."""


class StoredFields(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The private fields of a record, as a segment contains them."""

    values: list[bytes]
    """Of all PRIVATE_FIELDS; empty for erased ones."""
    content: bytes
    """The document's keyed hash or, with ``is_label``, the text that precedes the raw CDR in the document."""
    is_label: bool = False
    salts: bytes = b""
    """Of all fields, with zeros for erased ones; empty if a leaf of a salt tree gives them."""
    erased: int = 0
    """The groups that were erased, as a sum of GROUPS."""
    unlisted: int = 0
    """The parties that a search must not find: they were erased, or will be when a hold is released."""

    def content_hash(self, hashes: KeyedHashes) -> bytes:
        """Return the keyed hash of the record's document; empty if it was erased."""
        return hashes.content_hash(self.content + self.values[-1]) if self.is_label else self.content


class Remains(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What is stored unencrypted for a record that has no private part, or only some of its fields."""

    content: bytes = b""
    """The document's keyed hash, if there never was a private part."""
    leaves: bytes | None = None
    """The hashes of all fields, with which the remaining ones can be proven."""
    erasures: tuple[int | None, ...] = (None,) * len(GROUPS)
    """The number of the erasure that took each of GROUPS."""


class EncodedEntry(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A record in the form in which it is added to a segment."""

    record_key: bytes
    setup_ms: int
    content: bytes
    fields: StoredFields | None = None
    leaf: Leaf | None = None
    """Gives the salts, unless ``fields`` has them."""
    routes: str = ""
    """As in ``VaultEntry``; not encrypted, so that they outlast an erasure."""
    remains: Remains | None = None

    @property
    def lacks_party(self) -> bool:
        """Whether its caller or callee is empty."""
        return self.fields is not None and b"" in self.fields.values[:2]


def encode_entry(entry: VaultEntry) -> EncodedEntry:
    """Encode a record whose salts were chosen elsewhere."""
    key = entry.record_key
    content = entry.content
    if entry.private is None:
        return EncodedEntry(key, entry.setup_ms, content, routes=entry.routes, remains=Remains(content))
    values = [field.value for field in entry.private.fields]
    salts = [field.salt for field in entry.private.fields]
    fields = StoredFields(values, content, salts=b"".join(salts))
    return EncodedEntry(key, entry.setup_ms, content, fields, routes=entry.routes)


def encode_erased_entry(entry: VaultEntry, view: PrivateView, erasure_offset: int) -> EncodedEntry:
    """Encode what is left of a record in another vault, whose erasures are renumbered by ``erasure_offset``."""
    kept = [view.fields.get(name) for name in PRIVATE_FIELDS]
    erased = sum({GROUPS[GROUP_OF_FIELD[name]] for name in view.erased})
    fields = StoredFields(
        values=[field.value if field else b"" for field in kept],
        content=b"",
        salts=b"".join([field.salt if field else bytes(SALT_BYTES) for field in kept]),
        erased=erased,
        unlisted=erased,
    )
    numbers = {
        GROUP_OF_FIELD[name]: erasure.number + (erasure_offset if erasure.kind == "period" else 0)
        for name, erasure in view.erased.items()
        if erasure is not None
    }
    remains = Remains(b"", b"".join(view.leaves) if view.leaves else None, tuple(map(numbers.get, GROUPS)))
    return EncodedEntry(
        entry.record_key, entry.setup_ms, b"", fields if view.fields else None, routes=entry.routes, remains=remains
    )


def encode_new_entries(
    hashes: KeyedHashes,
    *,
    values: list[list[bytes]],
    record_keys: Sequence[bytes],
    setups_ms: Sequence[int],
    documents: list[bytes],
    routes: Sequence[str],
) -> tuple[list[EncodedEntry], list[bytes]]:
    """Salt the private fields of new records; return the entry and the commitment of each.

    values: of all PRIVATE_FIELDS. documents: the texts by whose keyed hashes a repeated CDR is recognised.
    """
    leaves, salts = new_salts(len(values))
    contents = hashes.content_hashes(documents)
    fields = map(_stored_fields, values, documents, contents, strict=True)
    entries = list(map(EncodedEntry, record_keys, setups_ms, contents, fields, leaves, routes, strict=True))
    return entries, party_commitments(values, salts)


def _stored_fields(values: list[bytes], document: bytes, content: bytes) -> StoredFields:
    """Leave out the document's hash if it can be computed from the raw CDR, because it would not compress."""
    label_bytes = len(document) - len(values[-1])
    if label_bytes <= LABEL_BYTES_MAX and document.endswith(values[-1]):
        return StoredFields(values, document[:label_bytes], True)
    return StoredFields(values, content)
