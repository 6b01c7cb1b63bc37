"""Converts structs with readable fields (hex, names of enumerations) to the values of the protocol's binary form.

Source: docs/spec/protocol.md, "For people and other programs".
"""

from collections.abc import Callable
from functools import cache
from types import NoneType, UnionType
from typing import Annotated, Any, Final, Literal, Union, get_args, get_origin, get_type_hints

import msgspec

HEX: Final = msgspec.Meta(pattern=r"^([0-9a-f]{2})*\Z", extra={"is_hex": True})
"""Marks a text field with hex digits, which the binary form has as bytes."""
# Mark enumerations: the binary form has the position of the name in its ``Literal``, counted from 0 or 1.
FROM_0 = msgspec.Meta(extra={"first": 0})
FROM_1 = msgspec.Meta(extra={"first": 1})

NAME_CHARS_SHOWN: Final = 100

Convert = Callable[[Any], Any]


class JsonStruct(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Base class of JSON objects that ``protocol_values`` can convert to the protocol's binary form."""


def printable_name(name: str) -> str:
    """Return a field name from a file or request in a form that is safe to print: short, with escaped characters."""
    return ascii(name)[1:-1][:NAME_CHARS_SHOWN] or "''"


def protocol_values(value: msgspec.Struct) -> list[Any]:
    """Return the values of a struct's fields in the protocol's binary form: bytes instead of hex, numbers for names."""
    values = [(getattr(value, name), convert) for name, convert in _field_converters(type(value))]
    return [convert(each) for each, convert in values if each is not msgspec.UNSET]


@cache
def _field_converters(kind: type[msgspec.Struct]) -> list[tuple[str, Convert]]:
    hints = get_type_hints(kind, include_extras=True)
    return [(name, _make_converter(hints[name])) for name in kind.__struct_fields__]


def _make_converter(hint: Any) -> Convert:
    extra: dict[str, Any] = {}
    while get_origin(hint) is Annotated:
        hint, *metas = get_args(hint)
        for meta in metas:
            extra |= meta.extra or {}
    if get_origin(hint) in {Union, UnionType}:
        (of_one,) = (_make_converter(each) for each in get_args(hint) if each not in {NoneType, msgspec.UnsetType})
        return lambda value: None if value is None else of_one(value)
    if get_origin(hint) is list:
        of_each = _make_converter(get_args(hint)[0])
        return lambda value: [of_each(one) for one in value]
    if get_origin(hint) is Literal and "first" in extra:
        positions = {name: number for number, name in enumerate(get_args(hint), extra["first"])}
        return positions.__getitem__
    if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
        return protocol_values
    return bytes.fromhex if "is_hex" in extra else lambda value: value
