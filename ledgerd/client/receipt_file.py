"""The file format of receipts: JSON, with base64 of MessagePack for the parts that only programs read.

Source: docs/spec/protocol.md, "Receipt".
"""

import json
from base64 import b64decode, b64encode
from collections.abc import Sequence
from typing import Annotated, Any, Final, Literal, NoReturn

import msgspec

from ledgerd.client.call_record import CallRecord
from ledgerd.client.encoding import DEPTH_MAX, HASH_BYTES, encode, hash_of, root_by_path
from ledgerd.client.errors import InvalidReceipt
from ledgerd.client.json_structs import FROM_0, HEX, JsonStruct, printable_name

RECEIPT_BYTES_MAX: Final = 16 << 20
"""Maximum size of a receipt. It is enough for a thousand changes of the voting set, whose proofs have up to 10 KiB."""
COUNT_MAX: Final = 2**63 - 1

Count = Annotated[int, msgspec.Meta(ge=0, le=COUNT_MAX)]
Flag = Annotated[int, msgspec.Meta(ge=0, le=1)]
Bytes32 = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
TimeMs = Annotated[int, msgspec.Meta(ge=0, le=4_102_444_800_000)]
MemberId = Annotated[str, msgspec.Meta(pattern=r"^[a-z0-9-]{1,32}\Z")]
HashHex = Annotated[str, HEX, msgspec.Meta(min_length=64, max_length=64)]
KeyHex = Annotated[str, HEX, msgspec.Meta(min_length=66, max_length=66)]
SignatureHex = Annotated[str, HEX, msgspec.Meta(min_length=128, max_length=128)]
Packed = Annotated[str, msgspec.Meta(max_length=1 << 16)]
"""Base64 of MessagePack, of concatenated hashes, or of a bitmap."""
U16 = Annotated[int, msgspec.Meta(ge=0, le=0xFFFF)]
U32 = Annotated[int, msgspec.Meta(ge=0, le=0xFFFF_FFFF)]
VOTERS_MAX: Final = 21
MosTotal = tuple[U16, U16, Count, Count, Count]
Totals = tuple[
    Count, Count, Count, Count, Count, Count, Count, Count, Annotated[list[MosTotal], msgspec.Meta(max_length=45)]
]
"""The totals of a block's records, in the order of docs/spec/protocol.md."""


class EnvelopePart(JsonStruct, frozen=True):
    """The fields of the transaction's envelope (its signed part) that do not follow from the rest of the receipt."""

    member_id: MemberId
    created_ms: TimeMs
    expires_ms: TimeMs
    item_count: Annotated[int, msgspec.Meta(ge=1, le=1_000)]
    items_root: HashHex


class KeyPart(JsonStruct, frozen=True):
    """The key that signed the record's transaction, with the proof that the chain's state contains it."""

    public_key: KeyHex
    roles: Annotated[int, msgspec.Meta(ge=1, le=7)]
    standing: Annotated[Literal["revoked", "active", "retiring"], FROM_0]
    path: Packed


class OtherKey(KeyPart, frozen=True, kw_only=True):
    """A further key of a member that the receipt proves, such as the one that signed a number certificate."""

    member_id: MemberId


class ReceiptFile(JsonStruct, frozen=True):
    """The fields of a receipt, without the optional field ``revealed``."""

    version: Literal[3]
    personal_data: Flag
    chain_id: HashHex
    tx_id: HashHex
    index: Count
    void: Flag
    height: Count
    block_ms: TimeMs
    record: CallRecord
    envelope: EnvelopePart
    signature: SignatureHex
    key: KeyPart
    item_path: Packed
    tx_index: Count
    tx_path: Packed
    void_bitmap: Packed
    header: Packed | None
    history_path: Packed
    set_changes: list[Packed]
    final: Packed
    other_keys: Annotated[list[OtherKey], msgspec.Meta(min_length=1, max_length=4)] | msgspec.UnsetType = msgspec.UNSET


class _Wire(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Base class of the structs that a receipt contains as MessagePack."""


class Header(_Wire, frozen=True):
    """The header of a block."""

    version: Annotated[int, msgspec.Meta(ge=1, le=0xFFFF)]
    chain_id: Bytes32
    height: Count
    slot: Count
    parent_id: Bytes32
    producer_key_id: Annotated[bytes, msgspec.Meta(min_length=20, max_length=20)]
    rule_set: Bytes32
    tx_count: U32
    tx_root: Bytes32
    totals: Totals
    state_root: Bytes32
    history_root: Bytes32
    qc_hash: Bytes32


class NamedKey(_Wire, frozen=True):
    """A producer's member id and public key."""

    member_id: MemberId
    public_key: Annotated[bytes, msgspec.Meta(min_length=33, max_length=33)]


class PendingPart(_Wire, frozen=True):
    """The voting set that will replace the current one, and the block with which the change began."""

    height: Count
    producers: Annotated[list[NamedKey], msgspec.Meta(max_length=VOTERS_MAX)]


class SignedPart(_Wire, frozen=True):
    """The votes of a voting set for a block: signatures, and a bitmap that says which producers signed."""

    signers: Annotated[bytes, msgspec.Meta(min_length=1, max_length=3)]
    signatures: Annotated[
        list[Annotated[bytes, msgspec.Meta(min_length=64, max_length=64)]],
        msgspec.Meta(min_length=1, max_length=VOTERS_MAX),
    ]


class FinalProof(_Wire, frozen=True):
    """A block and the proof that it is final."""

    header: Header
    pending: PendingPart | None
    siblings: Annotated[list[Bytes32], msgspec.Meta(max_length=DEPTH_MAX)]
    t_id: Bytes32
    parts: Annotated[list[SignedPart], msgspec.Meta(min_length=1, max_length=2)]


def parse_json(data: bytes) -> Any:
    """Return the JSON of a receipt. Raises InvalidReceipt, also for a field that is given twice."""
    if len(data) > RECEIPT_BYTES_MAX:
        raise InvalidReceipt("the receipt is too large", where="receipt")
    try:
        return json.loads(
            data.decode("utf-8-sig"), object_pairs_hook=_dict_without_repeats, parse_constant=_refuse_constant
        )
    except ValueError as error:
        raise InvalidReceipt(f"invalid JSON: {error}", where="receipt") from None
    except RecursionError:
        raise InvalidReceipt("invalid JSON: nested too deeply", where="receipt") from None


def read_file(data: bytes) -> tuple[ReceiptFile, Any]:
    """Return a receipt and the value of its field ``revealed``, None if it is absent. Raises InvalidReceipt."""
    document = parse_json(data)
    revealed = None
    if isinstance(document, dict) and "revealed" in document:
        revealed = document.pop("revealed")
        if revealed is None:
            raise InvalidReceipt("must be a non-empty array", where="revealed")
    for name in document if isinstance(document, dict) else ():
        if name not in ReceiptFile.__struct_fields__:
            raise InvalidReceipt("unknown field", where=printable_name(name))
    try:
        file = msgspec.convert(document, ReceiptFile)
    except msgspec.ValidationError as error:
        raise _field_error(error) from None
    except UnicodeEncodeError:
        raise InvalidReceipt("the string contains a lone surrogate", where="receipt") from None
    _check_same_types(document, msgspec.to_builtins(file), "")
    if file.personal_data != int(revealed is not None):
        raise InvalidReceipt("must be 1 if fields are revealed, and 0 otherwise", where="personal_data")
    return file, revealed


def write_file(fields: dict[str, Any], revealed: Sequence[dict[str, str]] = ()) -> bytes:
    """Return a receipt as JSON, with each field on its own line.

    fields: all fields but ``revealed``, in the order of the file. revealed: the private fields to show.
    """
    document = {**fields, "personal_data": int(bool(revealed))} | ({"revealed": revealed} if revealed else {})
    lines = [msgspec.json.encode(name) + b":" + msgspec.json.encode(value) for name, value in document.items()]
    return b"{" + b",\n".join(lines) + b"}\n"


def with_revealed(receipt: bytes, revealed: Sequence[dict[str, str]]) -> bytes:
    """Return a receipt after replacing the private fields that it shows. receipt: must be valid."""
    fields = json.loads(receipt.decode("utf-8-sig"))
    fields.pop("revealed", None)
    return write_file(fields, revealed)


def unpack[T](text: str, kind: type[T], where: str) -> T:
    """Decode a struct from base64 of MessagePack. Raises InvalidReceipt."""
    data = unpack_bytes(text, where)
    try:
        value = msgspec.msgpack.decode(data, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise InvalidReceipt(f"invalid value: {error}", where=where) from None
    if encode(value) != data:
        raise InvalidReceipt("non-canonical encoding", where=where)
    return value


def unpack_path(text: str, where: str) -> list[bytes]:
    """Decode the path of a Merkle proof, which is a list of hashes, from base64. Raises InvalidReceipt."""
    data = unpack_bytes(text, where)
    if len(data) % HASH_BYTES or len(data) > DEPTH_MAX * HASH_BYTES:
        raise InvalidReceipt(
            "invalid Merkle path", where=where, expected=f"at most {DEPTH_MAX} hashes of {HASH_BYTES} bytes"
        )
    return [data[start : start + HASH_BYTES] for start in range(0, len(data), HASH_BYTES)]


def unpack_bytes(text: str, where: str) -> bytes:
    """Decode canonical base64. Raises InvalidReceipt."""
    try:
        data = b64decode(text, validate=True)
    except ValueError:
        data = b""
    if b64encode(data).decode() != text:
        raise InvalidReceipt("invalid base64", where=where, expected="padded base64")
    return data


def _dict_without_repeats(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    for name, value in pairs:
        if name in fields:
            raise InvalidReceipt("duplicate field", where=printable_name(name))
        fields[name] = value
    return fields


def _refuse_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a valid number")


def _check_same_types(document: Any, decoded: Any, where: str) -> None:
    """Raise InvalidReceipt for missing fields, wrong types, and numbers beyond 64 bits."""
    if isinstance(decoded, dict):
        for name, value in decoded.items():
            path = f"{where}.{name}" if where else name
            if name not in document:
                raise InvalidReceipt("missing field", where=path)
            _check_same_types(document[name], value, path)
    elif type(document) is not type(decoded):
        raise InvalidReceipt("wrong type", where=where, expected=type(decoded).__name__)
    elif isinstance(decoded, int) and abs(decoded) > COUNT_MAX:
        raise InvalidReceipt("integer out of range", where=where, expected=f"at most {COUNT_MAX}")


def _field_error(error: msgspec.ValidationError) -> InvalidReceipt:
    """Convert msgspec's error to an InvalidReceipt that names the field."""
    what, _, path = str(error).partition(" - at `$")
    named = what.split("`")[1] if "field `" in what else ""
    place = ".".join(part for part in (path.strip("`.").removesuffix("[...]"), named) if part)
    return InvalidReceipt(what[:1].lower() + what[1:], where=place or "receipt")


PRIVATE_FIELDS: Final = ("caller", "callee", "call_id", "from_tag", "to_tag", "addresses", "raw")


def check_revealed(revealed: Any, commitment: bytes) -> dict[str, str | bytes]:
    """Check that the private fields shown in a receipt belong to its record; return them by name.

    commitment: the record's ``party_commitment``, a hash over all its private fields. Raises InvalidReceipt.
    """
    if not isinstance(revealed, list) or not revealed:
        raise InvalidReceipt("must be a non-empty array", where="revealed")
    values: dict[str, str | bytes] = {}
    last_position = -1
    for number, document in enumerate(revealed):
        where = f"revealed[{number}]"
        name, value = _check_revealed_field(document, commitment, where)
        position = PRIVATE_FIELDS.index(name)
        if position <= last_position:
            raise InvalidReceipt("the fields must be unique and in order", where=f"{where}.name", actual=name)
        values[name] = value
        last_position = position
    return values


def _check_revealed_field(document: Any, commitment: bytes, where: str) -> tuple[str, str | bytes]:
    if not isinstance(document, dict):
        raise InvalidReceipt("must be an object", where=where)
    kind = "value_hex" if "value_hex" in document else "value"
    for name in sorted(document.keys() ^ {"name", kind, "salt", "path"}):
        what = "unknown field" if name in document else "missing field"
        raise InvalidReceipt(what, where=f"{where}.{printable_name(name)}")
    for name, text in document.items():
        if not isinstance(text, str):
            raise InvalidReceipt("invalid string", where=f"{where}.{name}")
    if document["name"] not in PRIVATE_FIELDS:
        raise InvalidReceipt("unknown private field", where=f"{where}.name", expected=", ".join(PRIVATE_FIELDS))
    salt = _parse_hex(document["salt"], f"{where}.salt")
    if len(salt) != HASH_BYTES:
        raise InvalidReceipt("invalid salt", where=f"{where}.salt", expected=f"{HASH_BYTES} bytes", actual=len(salt))
    value: str | bytes = (
        document["value"] if kind == "value" else _parse_hex(document["value_hex"], f"{where}.value_hex")
    )
    if isinstance(value, bytes) and value.decode("utf-8", "replace").encode() == value:
        raise InvalidReceipt("text must be given in the value field", where=f"{where}.value_hex")
    try:
        raw = value.encode() if isinstance(value, str) else value
    except UnicodeEncodeError:
        raise InvalidReceipt("invalid string", where=f"{where}.value") from None
    path = unpack_path(document["path"], f"{where}.path")
    leaf = hash_of("private", [document["name"], salt, raw])
    if root_by_path(leaf, PRIVATE_FIELDS.index(document["name"]), len(PRIVATE_FIELDS), path) != commitment:
        raise InvalidReceipt("the revealed fields do not match the record's commitment", where=where)
    return document["name"], value


def _parse_hex(text: str, where: str) -> bytes:
    try:
        data = bytes.fromhex(text)
    except ValueError:
        data = b""
    if data.hex() != text:
        raise InvalidReceipt("invalid hex string", where=where, expected="lower-case hex digits")
    return data
