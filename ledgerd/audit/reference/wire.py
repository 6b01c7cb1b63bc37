"""Second, independent implementation of the audit: MessagePack, and types with their bounds.

A decoded struct is a tuple with named fields.

Source: docs/spec/protocol.md, "Encoding".
"""

import contextlib
import re
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import msgpack

COUNT_MAX = 2**63 - 1
TIME_MAX = 4_102_444_800_000
ZERO32 = bytes(32)


class Refused(Exception):
    """Raised for invalid data, which must be refused.

    Attributes:
        where: the field, named as in docs/spec/audit-checks.md; empty for the whole value.
        what: one sentence without a full stop.
        height: None if it is not known here.
        is_element: whether ``where`` begins with the index of an array, and not with the name of a field.
    """

    def __init__(self, where: str, what: str, height: int | None = None, *, is_element: bool = False) -> None:
        self.where = where
        self.what = what
        self.height = height
        self.is_element = is_element
        super().__init__(f"{where}: {what}" if where else what)

    def within(self, place: str) -> Refused:
        """Return the same error with ``place`` added to the path of the field."""
        # An unknown field may have any name, even one that looks like an index.
        dot = "" if not place or not self.where or self.is_element else "."
        is_element = place.startswith("[") if place else self.is_element
        return Refused(f"{place}{dot}{self.where}", self.what, self.height, is_element=is_element)


class Unusable(Exception):
    """Raised if there is no verdict, because the genesis is invalid, or the format or rules are unknown."""


def expect(where: str, actual: object, expected: object) -> None:
    """Raise Refused unless the actual value is the expected one."""
    if actual != expected:
        texts = [(value.hex() if isinstance(value, bytes) else str(value))[:200] for value in (expected, actual)]
        raise Refused(where, f"does not match the chain: expected {texts[0]}, found {texts[1]}")


@contextlib.contextmanager
def within(place: str) -> Iterator[None]:
    """Add ``place`` to the field path of errors raised inside."""
    try:
        yield
    except Refused as error:
        raise error.within(place) from None


# -- MessagePack, read in the order of the bytes -------------------------------------------------------------------

NUMBERS = {
    0xCC: (1, 0),
    0xCD: (2, 0),
    0xCE: (4, 0),
    0xCF: (8, 0),
    0xD0: (1, 1),
    0xD1: (2, 1),
    0xD2: (4, 1),
    0xD3: (8, 1),
}
"""Integers by MessagePack's type code: number of bytes that follow, and whether they have a sign (1)."""
SIZED = {0xC4: (bytes, 1), 0xC5: (bytes, 2), 0xC6: (bytes, 4), 0xD9: (str, 1), 0xDA: (str, 2), 0xDB: (str, 4)}
OTHERS = {0xC2: 0, 0xC3: 0, 0xCA: 4, 0xCB: 8, 0xD4: 2, 0xD5: 3, 0xD6: 5, 0xD7: 9, 0xD8: 17}
"""Values that the protocol does not use (booleans, floats, extensions): number of bytes after the type code."""


class Reader:
    """Reads MessagePack values in order."""

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.at = 0

    def take(self, size: int) -> bytes:
        """Return the next ``size`` bytes. Raises Malformed if there are fewer."""
        piece = self.data[self.at : self.at + size]
        if len(piece) < size:
            raise Malformed("unexpected end of data")
        self.at += size
        return piece

    def read_token(self) -> tuple[type, Any]:
        """Read the beginning of the next value; return its type and its length, or for an integer its value.

        The contents of a string or array are not read yet. For types that the protocol does not use, the returned type
        is ``object``.
        """
        code = self.take(1)[0]
        if code < 0x80 or code >= 0xE0:
            return int, code if code < 0x80 else code - 256
        if code in NUMBERS:
            size, is_signed = NUMBERS[code]
            return int, int.from_bytes(self.take(size), signed=bool(is_signed))
        if code in SIZED:
            kind, size = SIZED[code]
            return kind, int.from_bytes(self.take(size))
        if 0x90 <= code < 0xA0:
            return list, code & 15
        if 0xA0 <= code < 0xC0:
            return str, code & 31
        if code in {0xDC, 0xDD}:
            return list, int.from_bytes(self.take(2 if code == 0xDC else 4))
        if code == 0xC0:
            return type(None), None
        if code == 0xC1:
            raise Malformed("invalid MessagePack type code")
        if code in OTHERS:
            self.take(OTHERS[code])
        elif code in {0xC7, 0xC8, 0xC9}:
            self.take(1 + int.from_bytes(self.take(1 << (code - 0xC7))))
        elif code in {0xDE, 0xDF}:
            self.take(2 if code == 0xDE else 4)
        return object, None

    def type_error(self, kind: type, length: Any, expected: str) -> Refused:
        """Return the error for a value of the wrong type. Raises Malformed if a string is shorter than it says."""
        if kind in {bytes, str}:
            self.take(length)
        return Refused("", f"must be {expected}")


class Malformed(Exception):
    """Raised for bytes that are not MessagePack, so that the whole value is refused."""


class TypeMismatch(Exception):
    """Raised by ``FieldType.validate_decoded`` for an invalid value. ``FieldType.read`` then finds the exact field."""


# -- types ---------------------------------------------------------------------------------------------------------


class FieldType:
    """The type of a field, which reads its values and checks their bounds."""

    validate_decoded: Callable[[Any], Any]
    """Checks a value that msgpack has decoded, and returns it as ``read`` would. Faster than ``read``.

    Raises TypeMismatch, which does not say what is wrong."""

    def read(self, reader: Reader) -> Any:
        """Read the next value, and check its bounds. Raises Refused, which names the invalid part, or Malformed."""
        raise NotImplementedError

    def from_json(self, value: Any) -> Any:
        """Convert a value from JSON, where enumerations have names, without checking bounds. Raises Refused."""
        raise NotImplementedError


class Number(FieldType):
    """An integer from ``low`` to ``high``."""

    def __init__(self, low: int, high: int) -> None:
        self.low = low
        self.high = high

    def read(self, reader: Reader) -> Any:
        """Read the next value, an integer, and check its bounds. Raises the errors of ``FieldType.read``."""
        kind, value = reader.read_token()
        if kind is not int:
            raise reader.type_error(kind, value, "an integer")
        if not self.low <= value <= self.high:
            raise Refused("", f"must be between {self.low} and {self.high}")
        return value

    def validate_decoded(self, value: Any) -> Any:
        """Return a decoded integer if it is within the bounds. Raises TypeMismatch."""
        if type(value) is int and self.low <= value <= self.high:
            return value
        raise TypeMismatch

    def from_json(self, value: Any) -> Any:
        """Return an integer from JSON, without checking the bounds. Raises Refused."""
        if type(value) is not int or not -(2**63) <= value < 2**64:
            raise Refused("", "must be an integer")
        return value


class Choice(Number):
    """A field that is an integer in MessagePack and a name in JSON; the first name stands for ``low``."""

    def __init__(self, low: int, names: str) -> None:
        self.names = names.split()
        super().__init__(low, low + len(self.names) - 1)

    def from_json(self, value: Any) -> Any:
        """Return the integer for a name from JSON. Raises Refused for an unknown name."""
        if not isinstance(value, str) or value not in self.names:
            raise Refused("", "unknown value")
        return self.low + self.names.index(value)


class Bytes(FieldType):
    """A byte string of ``low`` to ``high`` bytes."""

    def __init__(self, low: int, high: int | None = None) -> None:
        self.low = low
        self.high = low if high is None else high

    def read(self, reader: Reader) -> Any:
        """Read the next value, a byte string, and check its length. Raises the errors of ``FieldType.read``."""
        kind, length = reader.read_token()
        if kind is not bytes:
            raise reader.type_error(kind, length, "a byte string")
        if not self.low <= length <= self.high:
            raise Refused("", f"must be {self.low} to {self.high} bytes long")
        return reader.take(length)

    def validate_decoded(self, value: Any) -> Any:
        """Return a decoded byte string if it has a valid length. Raises TypeMismatch."""
        if type(value) is bytes and self.low <= len(value) <= self.high:
            return value
        raise TypeMismatch

    def from_json(self, value: Any) -> Any:
        """Return the bytes that JSON has as hex digits, without checking the length. Raises Refused."""
        if not isinstance(value, str) or not re.fullmatch(r"([0-9a-f]{2})*", value):
            raise Refused("", "must be lower-case hex")
        return bytes.fromhex(value)


class Text(FieldType):
    """A string that matches a pattern."""

    def __init__(self, pattern: str) -> None:
        self.pattern = re.compile(pattern)

    def read(self, reader: Reader) -> Any:
        """Read the next value, a string, and match it with the pattern. Raises the errors of ``FieldType.read``."""
        kind, length = reader.read_token()
        if kind is not str:
            raise reader.type_error(kind, length, "a string")
        try:
            text = reader.take(length).decode()
        except UnicodeDecodeError:
            raise Malformed("invalid UTF-8") from None
        if not self.pattern.fullmatch(text):
            raise Refused("", f"must match {self.pattern.pattern}")
        return text

    def validate_decoded(self, value: Any) -> Any:
        """Return a decoded string if it matches the pattern. Raises TypeMismatch."""
        if type(value) is str and self.pattern.fullmatch(value):
            return value
        raise TypeMismatch

    def from_json(self, value: Any) -> Any:
        """Return a string from JSON, without checking that it matches the pattern. Raises Refused."""
        if not isinstance(value, str) or any("\ud800" <= char <= "\udfff" for char in value):
            raise Refused("", "must be a string")
        return value


class Maybe(FieldType):
    """A value or null."""

    def __init__(self, kind: FieldType) -> None:
        self.kind = kind

    def read(self, reader: Reader) -> Any:
        """Read the next value; return None for null. Raises the errors of ``FieldType.read``."""
        if reader.data[reader.at : reader.at + 1] == b"\xc0":
            reader.at += 1
            return None
        return self.kind.read(reader)

    def validate_decoded(self, value: Any) -> Any:
        """Check a decoded value unless it is None, and return it. Raises TypeMismatch."""
        return None if value is None else self.kind.validate_decoded(value)

    def from_json(self, value: Any) -> Any:
        """Convert a value from JSON; null becomes None. Raises Refused."""
        return None if value is None else self.kind.from_json(value)


class Array(FieldType):
    """An array of ``low`` to ``high`` values of one type."""

    def __init__(self, kind: FieldType, low: int, high: int) -> None:
        self.kind = kind
        self.low = low
        self.high = high

    def read(self, reader: Reader) -> Any:
        """Read an array, and check its length and each value. Raises the errors of ``FieldType.read``."""
        kind, length = reader.read_token()
        if kind is not list:
            raise reader.type_error(kind, length, "an array")
        if not self.low <= length <= self.high:
            raise Refused("", f"must have {self.low} to {self.high} values")
        values: list[Any] = []
        for index in range(length):
            with within(f"[{index}]"):
                values.append(self.kind.read(reader))
        return values

    def validate_decoded(self, value: Any) -> Any:
        """Return a decoded array after checking its length and each value. Raises TypeMismatch."""
        if type(value) is list and self.low <= len(value) <= self.high:
            fit = self.kind.validate_decoded
            return [fit(item) for item in value]
        raise TypeMismatch

    def from_json(self, value: Any) -> Any:
        """Convert an array from JSON, without checking its length. Raises Refused."""
        if not isinstance(value, list):
            raise Refused("", "must be an array")
        values: list[Any] = []
        for index, item in enumerate(value):
            with within(f"[{index}]"):
                values.append(self.kind.from_json(item))
        return values


def _generate_check_code(kind: FieldType, name: str) -> str:
    """Return the Python source of the check for a number or byte string called ``name``; empty for other types."""
    if isinstance(kind, Number):
        return f"type({name}) is int and {kind.low} <= {name} <= {kind.high}"
    if isinstance(kind, Bytes):
        return f"type({name}) is bytes and {kind.low} <= len({name}) <= {kind.high}"
    check = _generate_check_code(kind.kind, name) if isinstance(kind, Maybe) else ""
    return f"({name} is None or {check})" if check else ""


class Struct(FieldType):
    """An array of exactly these fields; a named tuple in Python."""

    def __init__(self, name: str, /, **fields: FieldType) -> None:
        self.name = name
        self.fields = fields
        make: Any = NamedTuple
        self.row: Any = make(name, [(field, Any) for field in fields])
        self.validate_decoded = self._compile_validation()

    def _compile_validation(self) -> Callable[[Any], Any]:
        """Return ``validate_decoded`` as generated code, which takes a third of the time of a loop over the fields.

        A record has some forty fields.
        """
        names = [f"v{index}" for index in range(len(self.fields))]
        checks = ["type(value) is list"]
        values = []
        known = {"TypeMismatch": TypeMismatch, "row": self.row, "new": tuple.__new__}
        for name, kind in zip(names, self.fields.values(), strict=True):
            check = _generate_check_code(kind, name)
            if check:
                checks.append(check)
                values.append(name)
            elif isinstance(kind, Maybe):
                known[f"fit_{name}"] = kind.kind.validate_decoded
                values.append(f"None if {name} is None else fit_{name}({name})")
            else:
                known[f"fit_{name}"] = kind.validate_decoded
                values.append(f"fit_{name}({name})")
        text = f"""
def fit(value):
    {", ".join(names)}, = value
    if {" and ".join(checks)}:
        return new(row, ({", ".join(values)},))
    raise TypeMismatch
"""
        exec(text, known)  # noqa: S102 - nothing in it but the names and numbers above
        fit: Callable[[Any], Any] = known["fit"]
        return fit

    def __call__(self, *values: Any) -> Any:
        """Return a struct with these values, in the order of its fields."""
        return self.row(*values)

    def read(self, reader: Reader) -> Any:
        """Read all fields of a struct; return them as a named tuple. Raises the errors of ``FieldType.read``."""
        kind, length = reader.read_token()
        if kind is not list:
            raise reader.type_error(kind, length, "an array")
        if length < len(self.fields):
            raise Refused("", f"too few fields for a {self.name}")
        values: list[Any] = []
        for name, type_ in self.fields.items():
            with within(name):
                values.append(type_.read(reader))
        if length > len(self.fields):
            raise Refused("", f"too many fields for a {self.name}")
        return self.row(*values)

    def from_json(self, value: Any) -> Any:
        """Convert a JSON object with exactly these fields to a named tuple. Raises Refused."""
        if not isinstance(value, dict):
            raise Refused("", "must be an object")
        for name in value:
            if name not in self.fields:
                raise Refused(ascii(name)[1:-1][:100] or "''", "unknown field")
        for name in self.fields:
            if name not in value:
                raise Refused(name, "missing field")
        values: list[Any] = []
        for name, type_ in self.fields.items():
            with within(name):
                values.append(type_.from_json(value[name]))
        return self.row(*values)


class Versions(FieldType):
    """A struct that has more fields in later versions; its first field is the version.

    ``kinds``: for each version of the struct, the protocol version that introduced it, and its fields.
    """

    def __init__(self, *kinds: tuple[int, Struct]) -> None:
        self.kinds = kinds
        self.name = kinds[0][1].name
        self.by_version = {version: kind for version, (_, kind) in enumerate(kinds, 1)}

    def up_to(self, version: int) -> Versions:
        """Return a type that accepts only those versions of the struct that exist at protocol ``version``."""
        return Versions(*(kind for kind in self.kinds if kind[0] <= version))

    def _struct_of(self, version: Any) -> Struct:
        return self.by_version.get(version, self.kinds[0][1])

    def read(self, reader: Reader) -> Any:
        """Read a struct in the version that its first field names. Raises the errors of ``FieldType.read``."""
        return self._struct_of(int.from_bytes(reader.data[reader.at + 3 : reader.at + 4])).read(reader)

    def validate_decoded(self, value: Any) -> Any:
        """Check a decoded struct in the version that its first field names, and return it. Raises TypeMismatch."""
        if type(value) is list and value and type(value[0]) is int:
            return self._struct_of(value[0]).validate_decoded(value)
        raise TypeMismatch

    def from_json(self, value: Any) -> Any:
        """Convert a JSON object to a struct of the version in its field ``version``. Raises Refused."""
        version = value.get("version") if isinstance(value, dict) else None
        return self._struct_of(version if type(version) is int else None).from_json(value)


encode: Callable[[Any], bytes] = msgpack.Packer().pack
"""Returns the canonical MessagePack of a value. One packer for all: creating it takes as long as packing a record."""


def decode(data: bytes, kind: FieldType, place: str = "") -> Any:
    """Return the value of ``kind`` in ``data``, which must be canonical. Raises Refused."""
    try:
        value = kind.validate_decoded(msgpack.unpackb(data))
        if encode(value) == data:
            return value
    except TypeMismatch, ValueError, TypeError, msgpack.UnpackException:
        pass
    # Something is wrong: read the bytes in their order to find the first error.
    reader = Reader(data)
    try:
        value = kind.read(reader)
    except Malformed as error:
        raise Refused(place, f"invalid MessagePack: {error}") from None
    except Refused as error:
        raise error.within(place) from None
    if reader.at != len(data):
        raise Refused(place, "unexpected trailing bytes")
    if encode(value) != data:
        raise Refused(place, "non-canonical encoding")
    return value
