"""Generates the views of ``ledger.compiled``: Cython's declaration of each type in ``ledger.cdr``, and its reader.

A view has the fields of its type, with the same values. Only integers that cannot be null are stored differently, in
64 bits. A view is also an instance of its type, so ``isinstance`` has the same result for both.
"""

from enum import IntEnum
from types import NoneType
from typing import Annotated, Any, Final, Literal, get_args, get_origin, get_type_hints

from msgspec import Meta

from ledger import cdr
from ledger.codec import Wire, encode

RECORD_TYPES: Final = (cdr.CallRecord, cdr.LinkedRecord, cdr.ConferenceRecord)
"""The records that have views. Most of the work on a streaming session is in its model, which is not compiled."""
_TYPES: Final = (cdr.Reading, cdr.Quality, cdr.Levels, cdr.Energy, cdr.Conference, *RECORD_TYPES)


def generate_declarations() -> str:
    """Return the part of ``views.pxd`` that declares the views."""
    lines = []
    for kind in _TYPES:
        base: Any = kind.__base__
        lines.append(f"cdef class {_class_header(kind)}:")
        own_fields = list(_fields_of(kind).items())[len(base.__struct_fields__) :]
        lines += [f"    cdef readonly {_declared_type(hint)} {name}" for name, hint in own_fields]
        lines.append("    cdef viewed_type(self)")
    return "\n".join([*lines, ""])


def generate_readers() -> str:
    """Return the part of ``views.pyx`` that defines the views and reads them."""
    constants: list[str] = []
    lines = []
    for kind in _TYPES:
        name = kind.__name__
        constants.append(f"cdef object {name} = cdr.{name}")
        lines += [
            "@cython.no_gc",
            f"cdef class {_class_header(kind)}:",
            "    cdef viewed_type(self):",
            f"        return {name}",
            f"cdef {name}View read_{name}(Reader *reader):",
            f"    cdef {name}View view = {name}View.__new__({name}View)",
            f"    {_expect_header([None] * len(kind.__struct_fields__))}",
        ]
        for field, hint in _fields_of(kind).items():
            lines.append(f"    view.{field} = {_read_value(hint, constants)}")
        lines.append("    return view")
    lines.append("cdef CallRecordView read_record(Reader *reader, int record_version, long long version):")
    for number, record_type in cdr.RECORD_TYPES.items():
        if record_type in RECORD_TYPES:
            lines.append(f"    if record_version == {number} and version >= {cdr.PROTOCOL_OF[number]}:")
            lines.append(f"        return read_{record_type.__name__}(reader)")
    return "\n".join([*constants, *lines, "    raise Unreadable", ""])


def _class_header(kind: type[Wire]) -> str:
    base: Any = kind.__base__
    return f"{kind.__name__}View({'' if base is Wire else base.__name__}View)"


def _fields_of(kind: type[Wire]) -> dict[str, Any]:
    hints = get_type_hints(kind, include_extras=True)
    return {name: hints[name] for name in kind.__struct_fields__}


def _declared_type(hint: Any) -> str:
    arguments = get_args(hint)
    inner = arguments[0] if NoneType in arguments else hint
    if inner in _TYPES:
        return f"{inner.__name__}View"
    if get_origin(hint) is Annotated:
        return "long long" if arguments[0] is int else str(arguments[0].__name__)
    return "long long" if get_origin(hint) is Literal else "object"


def _expect_header(values: list[None]) -> str:
    header = encode(values)[: -len(values)]
    return f"expect(reader, {header!r}, {len(header)})"


def _read_value(hint: Any, constants: list[str]) -> str:
    """Return the expression that reads a field, and add the constants that it needs.

    Raises TypeError for a type or a constraint that the reader would not check.
    """
    arguments = get_args(hint)
    constant = f"constant_{len(constants)}"
    if arguments[1:] == (NoneType,):
        return f"None if skip_null(reader) else {_read_value(arguments[0], constants)}"
    if hint in _TYPES and not hasattr(hint, "__post_init__"):
        return f"read_{hint.__name__}(reader)"
    if isinstance(hint, type) and issubclass(hint, IntEnum):
        constants.append(f"cdef tuple {constant} = members_by_value(cdr.{hint.__name__})")
        return f"read_member(reader, {constant})"
    if get_origin(hint) is Literal and len(arguments) == 1:
        return f"read_integer(reader, {arguments[0]:d}, {arguments[0]:d})"
    if get_origin(hint) is Annotated:
        kind, meta = arguments
        length = meta.max_length
        if kind is int and meta == Meta(ge=meta.ge, le=meta.le, description=meta.description):
            return f"read_integer(reader, {meta.ge:d}LL, {meta.le:d}LL)"
        if kind is bytes and meta == Meta(min_length=length, max_length=length, description=meta.description):
            return f"read_bytes(reader, {length:d})"
        if kind is str and meta == Meta(pattern=meta.pattern, max_length=length, description=meta.description):
            constants.append(f"cdef ValidTexts {constant} = ValidTexts({meta.pattern!r}, {length:d})")
            return f"read_text(reader, {constant})"
    raise TypeError(f"views cannot have a field of the type {hint}")
