"""Converts protocol values to readable JSON and back: field names, hex for bytes, names for enumerations.

The same functions serve every type: records, blocks, genesis, receipts.

Source: docs/spec/protocol.md, "For people and other programs".
"""

import json
from enum import IntEnum
from functools import cache
from types import UnionType
from typing import Annotated, Any, Final, Union, get_args, get_origin, get_type_hints

import msgspec

from ledger.codec import field_error
from ledger.errors import EncodingError, FieldError

NAME_CHARS_SHOWN: Final = 100
"""Characters shown of the name of an unknown field."""


def parse_json(data: bytes) -> Any:
    """Return the JSON value in ``data``, which must be UTF-8.

    Raises EncodingError for invalid JSON, and FieldError for a field given twice, since programs differ in which of the
    two they would use.
    """
    try:
        return json.loads(
            data.decode("utf-8-sig"), object_pairs_hook=_refuse_repeated_fields, parse_constant=_refuse_constant
        )
    except ValueError as error:
        raise EncodingError(f"invalid JSON: {error}") from None
    except RecursionError:
        raise EncodingError("invalid JSON: nested too deeply") from None


def printable_name(name: str) -> str:
    """Return a field name from outside in a form that is safe to print: one short line without escape sequences."""
    return ascii(name)[1:-1][:NAME_CHARS_SHOWN] or "''"


def _refuse_repeated_fields(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    for name, value in pairs:
        if name in fields:
            raise FieldError("duplicate field", where=printable_name(name))
        fields[name] = value
    return fields


def _refuse_constant(name: str) -> None:
    raise ValueError(f"{name} is not a valid number")


def to_readable(value: Any) -> Any:
    """Return a protocol value as dicts, lists, strings and integers, ready for JSON."""
    if isinstance(value, msgspec.Struct):
        return {name: to_readable(getattr(value, name)) for name in value.__struct_fields__}
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, IntEnum):
        return value.name.lower()
    if isinstance(value, list | tuple):
        return [to_readable(item) for item in value]
    return value


def from_readable[T](value: Any, kind: type[T]) -> T:
    """Return the protocol value of type ``kind`` that is written in the JSON value ``value``.

    Raises FieldError naming the path of the first field that is missing, unknown, of the wrong type or out of bounds.
    """
    built = _build(value, kind, "")
    try:
        return msgspec.convert(_structs_to_arrays(built), kind)
    except msgspec.ValidationError as error:
        raise field_error(error, kind) from None


def _structs_to_arrays(value: Any) -> Any:
    """Convert structs to arrays, from which msgspec creates them with all limits checked."""
    if isinstance(value, _StructFields):
        return [_structs_to_arrays(item) for item in value]
    if isinstance(value, list):
        return [_structs_to_arrays(item) for item in value]
    return value


class _StructFields(list[Any]):
    """The values of a struct's fields, in order; a class of its own, to tell them from the elements of a list."""


@cache
def _field_types(kind: Any) -> dict[str, Any]:
    return get_type_hints(kind, include_extras=True)


def _build(value: Any, kind: Any, path: str) -> Any:
    while get_origin(kind) is Annotated:
        kind = get_args(kind)[0]
    origin = get_origin(kind)
    if origin in (Union, UnionType):
        if value is None:
            return None
        options = [option for option in get_args(kind) if option is not type(None)]
        return _build(value, options[0], path) if len(options) == 1 else value
    if origin is list:
        return _build_list(value, get_args(kind)[0], path)
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        return _build_struct(value, kind, path)
    # A list or object is rejected here, so that no later step recurses into a deeply nested value.
    if isinstance(value, list | dict):
        raise FieldError("wrong type", where=path, expected="a single value", actual=type(value).__name__)
    # JSON can contain a lone surrogate, which is not valid Unicode and cannot be encoded as UTF-8.
    if isinstance(value, str) and not value.isascii() and any("\ud800" <= char <= "\udfff" for char in value):
        raise FieldError("invalid string", where=path, expected="Unicode without lone surrogates", actual=ascii(value))
    if not isinstance(kind, type):
        return value
    if issubclass(kind, bytes):
        return _build_bytes(value, path)
    if issubclass(kind, IntEnum):
        return _build_enum(value, kind, path)
    if isinstance(value, bool) or (isinstance(value, float) and issubclass(kind, int)):
        raise FieldError("wrong type", where=path, expected="an integer", actual=_describe_value(value))
    return value


def _describe_value(value: Any) -> str:
    """Return a JSON value as text for an error message; only the type of a list or object, which may be very long."""
    return repr(value) if isinstance(value, str | int | float | None) else type(value).__name__


def _build_list(value: Any, kind: Any, path: str) -> list[Any]:
    if not isinstance(value, list):
        raise FieldError("wrong type", where=path, expected="an array", actual=type(value).__name__)
    return [_build(item, kind, f"{path}[{index}]") for index, item in enumerate(value)]


def _build_struct(value: Any, kind: type[msgspec.Struct], path: str) -> _StructFields:
    if not isinstance(value, dict):
        raise FieldError("wrong type", where=path or kind.__name__, expected="an object", actual=type(value).__name__)
    names = kind.__struct_fields__
    prefix = f"{path}." if path else ""
    for name in value:
        if name not in names:
            raise FieldError(
                "unknown field", where=f"{prefix}{printable_name(name)}", expected="one of " + ", ".join(names)
            )
    for name in names:
        if name not in value:
            raise FieldError("missing field", where=f"{prefix}{name}")
    hints = _field_types(kind)
    return _StructFields(_build(value[name], hints[name], f"{prefix}{name}") for name in names)


def _build_bytes(value: Any, path: str) -> bytes:
    try:
        data = bytes.fromhex(value)
    except TypeError, ValueError:
        data = None
    if data is None or data.hex() != value:
        raise FieldError("invalid hex string", where=path, expected="lower-case hex", actual=_describe_value(value))
    return data


def _build_enum(value: Any, kind: type[IntEnum], path: str) -> int:
    if isinstance(value, str):
        for member in kind:
            if member.name.lower() == value:
                return int(member)
    names = ", ".join(member.name.lower() for member in kind)
    raise FieldError("unknown value", where=path, expected=f"one of {names}", actual=_describe_value(value))
