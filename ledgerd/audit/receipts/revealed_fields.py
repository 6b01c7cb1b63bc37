"""Private fields that a carrier shows in a receipt, each with a proof that the record commits to it.

Source: docs/spec/protocol.md, "Receipt".
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from ledger.commitment import PRIVATE_FIELDS, PrivateField
from ledger.errors import FieldError
from ledgerd.audit.receipts.receipt_file import convert_receipt_errors, pack_path
from ledgerd.client.errors import on_one_line
from ledgerd.client.receipt_file import check_revealed, read_file, with_revealed


@dataclass(frozen=True, slots=True)
class RevealedField:
    """A private field of a record, with the hashes that connect it with the record's ``party_commitment``."""

    field: PrivateField
    path: Sequence[bytes]


def parse_private_fields(text: str) -> tuple[str, ...]:
    """Return the fields named by a text such as ``caller,call_id`` or ``all``. Raises FieldError."""
    names = PRIVATE_FIELDS if text == "all" else text.split(",")
    for name in names:
        if name not in PRIVATE_FIELDS:
            expected = f""""all", or any of {", ".join(PRIVATE_FIELDS)}"""
            raise FieldError("unknown private field", where="reveal", expected=expected, actual=name)
    return tuple(name for name in PRIVATE_FIELDS if name in names)


def revealed_to_json(revealed: RevealedField) -> dict[str, Any]:
    """Return a revealed field as receipts have it: ``value`` is text, ``value_hex`` other bytes."""
    field = revealed.field
    document: dict[str, Any] = {"name": field.name}
    try:
        document["value"] = field.value.decode()
    except UnicodeDecodeError:
        document["value_hex"] = field.value.hex()
    return {**document, "salt": field.salt.hex(), "path": pack_path(revealed.path)}


def private_field_of(document: dict[str, Any]) -> PrivateField:
    """Convert the JSON of a revealed field to a PrivateField, without checking its proof."""
    value = document["value"].encode() if "value" in document else bytes.fromhex(document["value_hex"])
    return PrivateField(document["name"], bytes.fromhex(document["salt"]), value)


def add_revealed_fields(receipt: bytes, fields: Iterable[RevealedField]) -> bytes:
    """Return the receipt with more private fields shown.

    Raises InvalidProof if the receipt cannot be read or its record does not commit to a field.
    """
    with convert_receipt_errors():
        file, shown = read_file(receipt)
        commitment = bytes.fromhex(file.record.party_commitment)
        if shown is not None:
            check_revealed(shown, commitment)
        by_name = {field["name"]: field for field in [*(shown or ()), *map(revealed_to_json, fields)]}
        ordered = [by_name[name] for name in PRIVATE_FIELDS if name in by_name]
        if ordered:
            check_revealed(ordered, commitment)
    return with_revealed(receipt, ordered)


def printable_value(field: PrivateField) -> str:
    """Return a field's value without escape sequences, for a terminal."""
    return on_one_line(field.value.decode("utf-8", "backslashreplace"))
