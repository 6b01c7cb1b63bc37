"""Reads the fields of a document by name, with limits on their length and errors that name the field.

Required fields are read with ``required`` and ``integer``, which raise errors. Optional fields are read
with ``text``, ``optional_number``, ``member`` and ``members``, which leave out invalid values with a note.

``Values`` is for flat documents, ``Fields`` for JSON with nested objects.
"""

import re
from collections.abc import Mapping
from decimal import ROUND_HALF_UP, Decimal
from typing import Any, Final

import msgspec

from ledger.commitment import PRIVATE_TEXT_MAX
from ledger.errors import ConfigError, EncodingError, FieldError
from ledgerd.cdr.platforms.base import can_encode_utf8, decode_if_json, decode_json
from ledgerd.cdr.platforms.ip_addresses import parse_ip_address

NOT_TEXT: Final = "\ufffd"
"""The character that platforms write in place of invalid UTF-8."""

RTP_HEADER_OCTETS: Final = 12
"""The size of the fixed RTP header (RFC 3550, 5.1), which FreeSWITCH and rtpengine include in their octet counts."""

TEXT_BYTES_MAX: Final = 4096
"""Maximum length of a value that an adapter reads. SIP has no limit, but no Call-ID or URI in use is longer."""

SHORT_CHARACTERS: Final = TEXT_BYTES_MAX // 4
"""A text with up to so many characters never exceeds TEXT_BYTES_MAX, whatever its characters."""

UNSET: Final = frozenset({"<null>", "(null)"})
"""The texts that C programs print for a value that was never set. No name, URI or SIP token looks like them."""

NO_FIGURE: Final = frozenset({
    "", "-", "--", "n/a", "na", "nan", "+nan", "-nan", "inf", "+inf", "-inf",
    "null", "nil", "none", "undefined", "unknown",
})  # fmt: skip
"""The texts that platforms write instead of an unknown number, in lower case."""
NO_NUMBER: Final = frozenset({-1, 2**31 - 1, 2**32 - 1, 2**63 - 1, 2**64 - 1})
"""The numbers that platforms write for an unknown number: -1, or the greatest signed or unsigned value of 32 or 64
bits."""

DIGITS_MAX: Final = 18
"""A number with up to so many digits fits into any field, and is not checked further."""
_PLACEHOLDER_NAME: Final = re.compile(r"[.?-]*|0[0-]{7,}|<[a-z]*>|\[object [a-z]+\]", re.ASCII)
"""Matches placeholders in lower case: only punctuation, a long row of zeros, ``<unknown>``, or ``[object object]`` from
JavaScript."""

_INTEGER = re.compile(r"-?[0-9]{1,19}", re.ASCII)
_FIGURE = re.compile(
    r"([+-]?(?:[0-9]{1,20}[.,]?[0-9]{0,30}|[.,][0-9]{1,30})(?:e[+-]?[0-9]{1,2})?)\s*([a-z%]*)", re.ASCII | re.IGNORECASE
)
_THOUSANDS = re.compile(r"[+-]?[1-9][0-9]{0,2},[0-9]{3}", re.ASCII)
"""Matches a number whose comma may separate thousands or decimals, such as ``1,250``."""


_AS_WRITTEN: Final = msgspec.json.Decoder(float_hook=str)
"""Keeps numbers with a point as text: ``1795524000.10`` may be an identifier."""


class Values:
    """The values of a document by name. A missing value, null and an empty text all mean unknown.

    Attributes:
        notes: one sentence for each value that was left out, with the reason.
    """

    __slots__ = ("_prefix", "_values", "notes")

    def __init__(self, values: Mapping[str, Any], notes: list[str], prefix: str = "") -> None:
        """prefix: written before the names in notes and errors."""
        self._values = values
        self._prefix = prefix
        self.notes = notes

    def path(self, name: str) -> str:
        """Return the path of a field in the document, for error messages."""
        return self._prefix + name

    def names(self) -> list[str]:
        """Return the names of all fields, in the document's order."""
        return list(self._values)

    def contains_field(self, name: str) -> bool:
        """Return whether the document has a field, even if it is not set."""
        return name in self._values

    def raw_text(self, name: str) -> str | None:
        """Return a field's text as it is, empty if it is not set; None for a list or an object."""
        value = self._values.get(name)
        if value.__class__ is str:
            return "" if value in UNSET else value
        return "" if value is None else _scalar_text(value)

    def note_left_out(self, name: str, expected: str) -> None:
        """Add a note to the parsed call that a field was left out; ``expected``: the format that it should have."""
        note = f"{self.path(name)} left out: expected {expected}"
        if note not in self.notes:
            self.notes.append(note)

    def rtp_payload_octets(self, name: str, octets: int, packets: int) -> int | None:
        """Return the payload octets of RTP packets; None, with a note, if ``octets`` is less than the headers need."""
        payload = octets - RTP_HEADER_OCTETS * packets
        if payload >= 0:
            return payload
        self.note_left_out(name, f"at least {RTP_HEADER_OCTETS} for each of {packets} packets")
        return None

    def text(self, *names: str) -> str:
        """Return the first of these fields that is set, else an empty text; invalid text is left out with a note."""
        for name in names:
            if name not in self._values or (value := self.raw_text(name)) == "":
                continue
            if value is None:
                self.note_left_out(name, "text")
            elif len(value) <= SHORT_CHARACTERS and value.isascii():
                return value
            elif _is_too_long(value):
                self.note_left_out(name, f"at most {TEXT_BYTES_MAX} bytes")
            elif NOT_TEXT in value or not can_encode_utf8(value):
                self.note_left_out(name, "UTF-8")
            else:
                return value
        return ""

    def address(self, name: str) -> str:
        """Return an IP address, empty if there is none; an invalid one is left out with a note."""
        address = parse_ip_address(self.text(name))
        if address is None:
            self.note_left_out(name, "an IPv4 or IPv6 address")
        return address or ""

    def optional_number(self, name: str, most: int, *, least: int = 0, places: int = 0, unit: str = "") -> int | None:
        """Return a number times ten to the power of ``places``, rounded half up; None if there is none.

        An invalid number, or one that is not between ``least`` and ``most`` after scaling, is left out with a note. A
        decimal comma and a unit after the number are accepted.
        """
        if name not in self._values or (text := self.raw_text(name)) == "":
            return None
        scale: int = 10**places
        if text is not None and len(text) <= DIGITS_MAX and text.isdecimal() and text.isascii():
            # Nearly all numbers consist of digits only.
            whole = int(text)
            if whole in NO_NUMBER:
                return None
            if least <= whole * scale <= most:
                return whole * scale
        if text is not None and text.strip().lower() in NO_FIGURE:
            return None
        found = None if text is None else parse_scaled_number(text, places, unit)
        if found is not None:
            is_none = found % scale == 0 and found // scale in NO_NUMBER
            if least <= found <= most and (found < 0 or not is_none):
                return found
            if is_none:
                return None
        bounds = " to ".join(f"{Decimal(bound) / scale:f}" for bound in (least, most))
        self.note_left_out(name, f"{bounds} {unit}".rstrip())
        return None

    def score_milli(self, name: str, least: int, most: int) -> int | None:
        """Return a score such as a MOS in thousandths; None if there is none, which platforms also write as 0.

        least, most: the ends of the scale, in whole points. A lower score is left out, with a note.
        """
        milli = self.optional_number(name, 1000 * most, places=3)
        if milli and milli < 1000 * least:
            self.note_left_out(name, f"{least} to {most}")
            return None
        return milli or None

    def exact_text(self, name: str) -> str:
        """Return a field's text unchanged, empty if it is not set. Raises FieldError if it is too long."""
        value = self.raw_text(name) or ""
        return value if len(value) <= SHORT_CHARACTERS else _check_length(value, self.path(name))

    def required(self, *names: str) -> str:
        """Return the first of these fields that is set. Raises FieldError if none is, or if it is not text."""
        for name in names:
            value = self.exact_text(name)
            if value and (value.isascii() or can_encode_utf8(value)):
                return value
            if value or self.raw_text(name) is None:
                raise FieldError("invalid text", where=self.path(name), expected="UTF-8 text")
        actual = "no such field" if names[0] not in self.names() else "an empty string"
        raise FieldError("missing value", where=self.path(names[0]), expected="a non-empty string", actual=actual)

    def integer(self, name: str, most: int, least: int = 0) -> int | None:
        """Return an integer, written ``12`` or ``12.0``; None if it is not set. Raises FieldError."""
        value = self.exact_text(name)
        if (
            len(value) <= DIGITS_MAX
            and value.isdecimal()
            and value.isascii()
            and least <= (whole := int(value)) <= most
        ):
            return whole
        value = value.strip()
        if not value:
            return None
        digits = value.removesuffix(".0")
        if not _INTEGER.fullmatch(digits) or not least <= int(digits) <= most:
            expected = f"{least} to {most}"
            raise FieldError("invalid number", where=self.path(name), expected=expected, actual=value)
        return int(digits)


class Fields(Values):
    """The fields of a JSON object, which may contain other objects."""

    def __init__(self, value: object, path: str = "", notes: list[str] | None = None) -> None:
        """Take a decoded value. Raises FieldError unless it is an object.

        path: its place in the document, for errors. notes: collects the values left out and the reasons; nested objects
        share the list.
        """
        if not isinstance(value, Mapping):
            raise FieldError(
                "wrong type", where=path or "document", expected="a JSON object", actual=type(value).__name__
            )
        super().__init__(value, [] if notes is None else notes, f"{path}." if path else "")

    def identifier(self, name: str) -> str:
        """Return a required identifier. Its name ``call-id`` may also be written ``call_id`` or ``callid``."""
        others = (name, name.replace("-", "_"), name.replace("-", ""))
        return self.required(next((other for other in others if self.raw_text(other)), name))

    def member(self, name: str) -> Fields | None:
        """Return a nested object, None if it is missing; any other value is left out with a note.

        The object may also be written as JSON in a text.
        """
        value = decode_if_json(self._values.get(name), _AS_WRITTEN)
        if isinstance(value, Mapping):
            return Fields(value, self.path(name), self.notes)
        if value is not None:
            self.note_left_out(name, "an object")
        return None

    def members(self, name: str) -> list[Fields]:
        """Return the objects in a list field, an empty list if it is missing; other values are left out with a note."""
        value = decode_if_json(self._values.get(name), _AS_WRITTEN)
        if value is None:
            return []
        if not isinstance(value, list):
            self.note_left_out(name, "a list")
            return []
        found = []
        for index, element in enumerate(value):
            item = decode_if_json(element, _AS_WRITTEN)
            if isinstance(item, Mapping):
                found.append(Fields(item, f"{self.path(name)}[{index}]", self.notes))
            else:
                self.note_left_out(f"{name}[{index}]", "an object")
        return found

    def value(self, name: str) -> object:
        """Return a field's decoded value, None if it is missing."""
        return self._values.get(name)


def parse_pairs(text: str) -> dict[str, str]:
    """Return the values in a text like ``MLQK=4.5; rtt=0.08``, by their names."""
    pairs = [pair.partition("=") for pair in text.split(";")]
    return {name.strip(): value.strip() for name, _, value in pairs if value.strip()}


def _scalar_text(value: object) -> str | None:
    if isinstance(value, str):
        return "" if value in UNSET else value
    if value is None:
        return ""
    if isinstance(value, bool):
        return "true" if value else "false"
    return repr(value) if isinstance(value, int | float) else None


def _is_too_long(value: str) -> bool:
    return len(value) > SHORT_CHARACTERS and len(value.encode("utf-8", "replace")) > TEXT_BYTES_MAX


def _check_length(value: str, where: str) -> str:
    if _is_too_long(value):
        expected = f"at most {TEXT_BYTES_MAX} bytes"
        raise FieldError("the value is too long", where=where, expected=expected, actual=f"{len(value)} characters")
    return value


def is_placeholder(text: str) -> bool:
    """Return whether an identifier is a placeholder for a missing one: ``-``, ``None``, only zeros.

    Otherwise all calls with the same placeholder would count as one call.
    """
    return text.lower() in NO_FIGURE or _PLACEHOLDER_NAME.fullmatch(text.lower()) is not None


def parse_scaled_number(text: str, places: int, unit: str = "") -> int | None:
    """Return a decimal number times ten to the power of ``places``, rounded half up; None if it is invalid.

    The number may have a decimal comma, and a unit after it. ``1,250`` is ambiguous, and therefore invalid.
    """
    whole, point, fraction = text.partition(".")
    digits = whole + fraction
    is_plain = digits.isdecimal() and digits.isascii() and len(digits) <= DIGITS_MAX
    if is_plain and whole and len(fraction) <= places and bool(fraction) == bool(point):
        # Nearly all numbers are so simple: 4.3 or 43.
        return int(digits) * int(10 ** (places - len(fraction)))
    found = _FIGURE.fullmatch(text.strip())
    if not found or found[2].lower() not in {"", unit.lower()} or _THOUSANDS.fullmatch(found[1]):
        return None
    return int(Decimal(found[1].replace(",", ".")).scaleb(places).to_integral_value(ROUND_HALF_UP))


def decode_object(document: bytes) -> dict[str, Any]:
    """Decode a JSON object. Raises EncodingError, or FieldError for other JSON."""
    found = decode_json(document, _AS_WRITTEN)
    if not isinstance(found, dict):
        raise FieldError("invalid CDR", where="cdr", expected="a JSON object", actual=type(found).__name__)
    return found


def check_raw_size(size: int, *, where: str = "cdr") -> None:
    """Raise FieldError for a CDR with more bytes than the private part of a record can keep."""
    if size > PRIVATE_TEXT_MAX:
        expected = f"at most {PRIVATE_TEXT_MAX} bytes"
        raise FieldError("the CDR is too long", where=where, expected=expected, actual=size)


def decode_fields(document: bytes) -> tuple[Fields, str]:
    """Decode a JSON object; return its fields and its original text.

    Raises EncodingError if it is not JSON, FieldError if it is not an object or exceeds PRIVATE_TEXT_MAX bytes.
    """
    check_raw_size(len(document), where="document")
    return Fields(decode_json(document, _AS_WRITTEN)), decode_text(document)


def decode_utf8(data: bytes) -> str:
    """Return UTF-8 text without a byte order mark, with U+FFFD for invalid bytes."""
    return data.decode("utf-8", "replace").removeprefix("\ufeff")


def decode_text(document: bytes) -> str:
    """Decode a document as UTF-8. Raises EncodingError."""
    try:
        return document.decode()
    except UnicodeDecodeError as error:
        raise EncodingError(
            "invalid character encoding", where="document", expected="UTF-8 text", actual=error.reason
        ) from None


def choose_option[T](name: str, options: Mapping[str, Any], option: str, choices: Mapping[Any, T]) -> T:
    """Return the setting that an adapter's option selects from ``choices``. Raises ConfigError for an invalid value.

    choices: the setting for each valid value of the option; the first one is the default.
    """
    value = options.get(option, next(iter(choices)))
    if not isinstance(value, str | int) or isinstance(value, bool) or value not in choices:
        expected = " or ".join(map(str, choices))
        raise ConfigError("invalid value", where=f"sources.{name}.{option}", expected=expected, actual=value)
    return choices[value]


def check_options(name: str, options: Mapping[str, Any], known: frozenset[str] = frozenset()) -> None:
    """Raise ConfigError for an option that an adapter does not have."""
    for option in options:
        if option not in known:
            expected = ", ".join(sorted(known)) or "none"
            raise ConfigError("unknown option", where=f"sources.{name}.{option}", expected=expected)
