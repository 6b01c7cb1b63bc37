"""Canonical MessagePack: each value has exactly one encoding.

Everything that is hashed, signed, stored or sent is a fixed array of integers, byte strings, ASCII strings, nulls
and arrays of those. Decoding checks types and bounds, encodes again and compares: if a value had two encodings, nodes
could disagree about its hash.

Source: docs/spec/protocol.md, "Encoding".
"""

import re
from collections.abc import Callable, Sequence
from functools import cache
from typing import Annotated, Any, cast, get_args, get_origin, get_type_hints

import msgspec

from ledger.errors import EncodingError, FieldError, NonCanonicalEncoding

INT_MAX = 2**63 - 1
"""Largest integer of the protocol: what signed 64-bit languages hold."""

Bytes16 = Annotated[bytes, msgspec.Meta(min_length=16, max_length=16)]
Bytes20 = Annotated[bytes, msgspec.Meta(min_length=20, max_length=20)]
Bytes32 = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]
Bytes33 = Annotated[bytes, msgspec.Meta(min_length=33, max_length=33)]
Bytes40 = Annotated[bytes, msgspec.Meta(min_length=40, max_length=40)]
Bytes64 = Annotated[bytes, msgspec.Meta(min_length=64, max_length=64)]
Count = Annotated[int, msgspec.Meta(ge=0, le=INT_MAX)]
"""A count or quantity that is never negative."""
U16 = Annotated[int, msgspec.Meta(ge=0, le=0xFFFF)]
U32 = Annotated[int, msgspec.Meta(ge=0, le=0xFFFF_FFFF)]
VERSION_MAX = 0xFFFF
Version = Annotated[int, msgspec.Meta(ge=1, le=VERSION_MAX)]
"""Number of a protocol version, also of one that this program does not know yet."""
TimeMs = Annotated[int, msgspec.Meta(ge=0, le=4_102_444_800_000)]
"""Milliseconds since 1970-01-01T00:00:00Z, to the end of 2099."""
MemberId = Annotated[
    str,
    msgspec.Meta(
        pattern=r"^[a-z0-9-]{1,32}\Z", max_length=32, description="1 to 32 lower-case letters, digits or hyphens"
    ),
]
"""A member (a carrier): lower-case letters, digits and hyphens."""

ZERO32 = bytes(32)

_encoder = msgspec.msgpack.Encoder()
encode: Callable[[Any], bytes] = _encoder.encode
"""Return the canonical MessagePack of ``value`` (a protocol struct, or integers, bytes, strings, lists)."""


class Wire(msgspec.Struct, array_like=True, frozen=True, gc=False, forbid_unknown_fields=True):
    """Base class of everything that is signed, stored or sent: immutable, encoded as an array of fixed length."""


@cache
def _decoder(kind: Any) -> msgspec.msgpack.Decoder[Any]:
    return msgspec.msgpack.Decoder(kind)


def decode[T](data: bytes | memoryview, kind: type[T]) -> T:
    """Decode ``data``, which must be the canonical encoding of a value of type ``kind``.

    Raises FieldError naming the field for a wrong type or bound, EncodingError for bytes that are no MessagePack,
    NonCanonicalEncoding for another encoding of a valid value.
    """
    value: T = decode_noncanonical(data, kind)
    if encode(value) != data:
        raise NonCanonicalEncoding(
            "non-canonical encoding",
            where=type_name(kind),
            expected="the shortest encoding of integers and lengths, and no extra or missing fields",
        )
    return value


def decode_noncanonical[T](data: bytes | memoryview, kind: type[T]) -> T:
    """Decode ``data`` without checking that it is the canonical encoding.

    Only for callers that check this themselves: they encode the value again and compare the bytes.
    """
    try:
        value: T = _decoder(cast("Any", kind)).decode(data)
    except msgspec.ValidationError as error:
        raise field_error(error, kind) from None
    except (msgspec.DecodeError, RecursionError, UnicodeDecodeError, OverflowError) as error:
        raise EncodingError(f"invalid MessagePack: {error}", where=type_name(kind)) from None
    return value


def decode_each[T](items: Sequence[bytes], kind: type[T], *, where: str = "") -> list[T]:
    """Decode many canonical byte strings in one batch.

    Raises as ``decode`` does; errors name the wrong field as ``WHERE[INDEX].FIELD``.
    """
    read = _decoder(cast("Any", kind)).decode
    try:
        values = [read(item) for item in items]
    except msgspec.MsgspecError, RecursionError, UnicodeDecodeError, OverflowError:
        _raise_first_error(items, kind, where)
    # Each item was one whole value, and values delimit themselves: if the whole is canonical, so is each.
    if encode(values) != _array_header(len(values)) + b"".join(items):
        _raise_first_error(items, kind, where)
    return values


def _array_header(count: int) -> bytes:
    """Return the canonical header of an array with ``count`` elements."""
    if count < 16:
        return bytes([0x90 | count])
    return b"\xdc" + count.to_bytes(2) if count < 65_536 else b"\xdd" + count.to_bytes(4)


def _raise_first_error(items: Sequence[bytes], kind: type[Any], where: str) -> None:
    """Raise the error of the first item that does not decode."""
    for index, item in enumerate(items):
        decode_item(item, kind, f"{where}[{index}]")
    raise AssertionError("the batch could not be decoded, although each of its items is valid")


def decode_item[T](item: bytes, kind: type[T], where: str) -> T:
    """Decode a byte string. Raises the same errors as ``decode``, but they name the wrong field as ``WHERE.FIELD``."""
    try:
        return decode(item, kind)
    except EncodingError as error:
        raise type(error).from_error(error, where=f"{where}.{error.where}") from None


def type_name(kind: Any) -> str:
    """Return the name of a protocol type for error messages."""
    return getattr(kind, "__name__", None) or str(kind)


_STEP = re.compile(r"\[(\d+|\.\.\.)\]|\.([A-Za-z_][A-Za-z0-9_]*)")


def field_error(error: msgspec.ValidationError, kind: Any) -> FieldError:
    """Convert an error of msgspec to a FieldError: ``$[3][1]`` becomes the names of the fields of ``kind``."""
    text = str(error)
    what, _, path = text.partition(" - at `")
    where = ""
    here: Any = kind
    for match in _STEP.finditer(path):
        step = match.group(1) or match.group(2)
        name, here = _element_type(here, step)
        where += name if name.startswith("[") or not where else f".{name}"
    form = _expected_form(here) if " matching regex " in what else ""
    if form:
        return FieldError("invalid format", where=where or type_name(kind), expected=form)
    return FieldError(what.replace("`", ""), where=where or type_name(kind))


def _expected_form(kind: Any) -> str:
    """Return the description of valid values that a field's type contains, for error messages; empty if it has none."""
    if get_origin(kind) is Annotated:
        return next((m.description for m in kind.__metadata__ if isinstance(m, msgspec.Meta) and m.description), "")
    return next((text for argument in get_args(kind) if (text := _expected_form(argument))), "")


def _element_type(kind: Any, step: str) -> tuple[str, Any]:
    """Return the name and type of the field or list element that one step in the path of a msgspec error names.

    kind: the type that contains this field or element. step: an index such as ``3``, ``...`` for any index, or a name.
    """
    kind = _without_annotations(kind)
    fields = getattr(kind, "__struct_fields__", None)
    if fields is not None:
        hints = get_type_hints(kind, include_extras=True)
        name = fields[int(step)] if step.isdigit() and int(step) < len(fields) else step
        return name, hints.get(name)
    arguments = get_args(kind)
    return f"[{step}]", arguments[0] if arguments else None


def _without_annotations(kind: Any) -> Any:
    """Return the type inside Annotated and Optional."""
    while get_origin(kind) is Annotated:
        kind = get_args(kind)[0]
    options = [a for a in get_args(kind) if a is not type(None)]
    if len(options) == 1 and type(None) in get_args(kind):
        return _without_annotations(options[0])
    return kind
