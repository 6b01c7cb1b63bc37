"""Splits a text into JSON objects: a single one, one on each line, an array, or an array within an object.

Extra commas and brackets between them are skipped. Damaged text becomes an element of its own, so that only this
element is refused.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

import msgspec

from ledgerd.cdr.platforms.base import DOCUMENT_BYTES_MAX, decode_or_none

NESTING_MAX: Final = 20
"""The deepest nesting of an object. A call has far less, and the search for an object's end restarts at each
bracket."""
INDENT_MAX: Final = 99
TINY_BYTES_MAX: Final = 16
TINY_ELEMENTS_MAX: Final = 20_000
"""After so many elements in a row that are too short to be a call, the rest of the line or text is one damaged element.
A megabyte could otherwise have half a million."""
LINES_TRIED: Final = 16
"""The number of lines in which the first object is searched, because a torn line or zeros from a crash may precede
it."""

_BETWEEN: Final = re.compile(rb"(?:[\s,\[\]}\x00\x1e]|(?:#|//|```)[^\n]*+)*+")
"""Matches everything without a meaning between two objects: blanks, commas, brackets, zeros from a crash, the
separators of a text sequence (RFC 7464), comments, and the marks around code in a chat message."""
_STRING: Final = rb'"(?:[^"\\]++|\\.)*+"'
_FLAT: Final = re.compile(rb'(?:[^"{}\[\]]++|' + _STRING + rb")*+", re.DOTALL)
"""Matches text up to the next bracket that is not in a string."""
_SCALAR: Final = rb"(?:" + _STRING + rb"|[-+.\w]+)"
_ALONE: Final = re.compile(_SCALAR + rb"(?=\s*(?:[,\]]|\Z))", re.DOTALL)
_NAME: Final = rb"\s*" + _STRING + rb"\s*:\s*"
_BEGIN_OF_LIST: Final = re.compile(
    rb"\{(?:" + _NAME + _SCALAR + rb"\s*,)*+" + _NAME + rb"(?:\{" + _NAME + rb")?\[\s*(?=\{)", re.DOTALL
)
"""Matches the beginning of an object whose end is missing, up to the first element of a list in it."""
_NEXT_OBJECT: Final = re.compile(rb",\s*(?=\{)")

_LOGGED: Final = re.compile(rb"[^{\"]{0,120}[A-Za-z][^{\"]{0,120}[\s:](\{.*\})\s*")
"""Matches a log line with an object after its prefix of time, host and program."""

IN_A_STRING: Final = re.compile(rb'\{(?:\\+[nrt]|\s)*\\+"')
"""Matches the start of an object within a string: queues and log collectors may encode JSON as a string, even twice."""

_LENIENT_TOKEN: Final = re.compile(rb"(" + _STRING + rb")|,(?=\s*[}\]])|(-?\b(?i:nan|inf(?:inity)?)\b)", re.DOTALL)
"""Matches a string, an extra comma before a closing bracket, or NaN and infinity, which JSON does not have."""
_ESCAPE_OR_CONTROL: Final = re.compile(rb'[\x00-\x1f]|\\u[0-9a-fA-F]{4}|\\["\\/bfnrt]|\\')
"""Matches control characters, valid escape sequences, and backslashes that belong to none."""

_PART: Final = re.compile(r"sub_cdr_[0-9]+")
_SUM: Final = "main_cdr"
"""The name that Grandstream's PBXes give the object with a call's totals; ``_PART`` matches the names of its parts."""
_LISTS: Final = frozenset(
    {"call_history", "call_logs", "calls", "cdr", "cdr_root", "cdrs", "data", "items", "records", "results", "value"}
)
"""The names that programs give their list of calls."""
_OF_A_PAGE: Final = re.compile(
    r"@odata\..*|(?:next_?)?page_?(?:token|size|count|number)?|(?:total_?)?(?:records?|count|total)?|offset|limit|from|to|next"
    r"|previous|status|success|ok"
)
"""Matches the names, in lower case, of other fields that an API returns together with such a list."""


class JsonFragment(NamedTuple):
    """A JSON object in a text, or a damaged part of the text."""

    text: bytes
    line: int


def has_object_per_line(begin: bytes) -> bool:
    """Return whether a text has one JSON object on each line, even if the first ones are damaged.

    An object that fills a line is a document of its own, unless the line before ends with a bracket, comma or colon.
    It may be encoded as a JSON string, as Kafka Connect does.
    """
    lines = [line.strip(b" \t\r\x1e") for line in begin.split(b"\n", LINES_TRIED)[:LINES_TRIED]]
    before = b""
    for line in filter(None, lines):
        held = _object_in_log_line(line).rstrip(b",") or _object_in_string(line)
        if before[-1:] not in {b"[", b",", b":"} and is_json(held):
            return True
        before = line
    return False


def _object_in_log_line(line: bytes) -> bytes:
    """Return the JSON object in a log line, empty if there is none."""
    if line.startswith(b"{"):
        return line
    found = _LOGGED.fullmatch(line)
    return found[1] if found is not None else b""


def _object_in_string(text: bytes) -> bytes:
    """Return the JSON object that is encoded in a JSON string, once or several times; empty if there is none."""
    if text[:1] != b'"' or IN_A_STRING.search(text) is None:
        return b""
    held = (decode_or_none(text, str) or "").strip().encode("utf-8", "replace")
    if held[:1] == b'"':
        return _object_in_string(held)
    held = _object_in_log_line(held)
    return held if is_json(held) else b""


def is_json(text: bytes) -> bool:
    """Return whether a text is a single JSON value."""
    return decode_or_none(text, msgspec.Raw) is not None


def split_json_objects(text: bytes, line: int = 1, *, by_lines: bool) -> Iterator[JsonFragment]:
    """Yield the JSON objects in a text, in order, and the damaged text between them.

    line: number of the first line. by_lines: no object continues on the next line.
    """
    at = counted = opened = tiny = 0
    until = 0 if by_lines else len(text)
    last_line = text.rfind(b"\n") + 1
    while (at := _skip_separators(text, at)) < len(text):
        line += text.count(b"\n", counted, at)
        counted = at
        if at >= until:
            until = text.find(b"\n", at) if at < last_line else len(text)
        if tiny >= TINY_ELEMENTS_MAX:
            yield JsonFragment(text[at:until].strip(), line)
            at = until
            tiny = 0
            continue
        # Most calls contain no nested objects, so the first closing brace is their end.
        end = text.find(b"}", at, min(until, at + DOCUMENT_BYTES_MAX)) + 1 if text.startswith(b"{", at) else 0
        element = text[at:end]
        if not end or text.find(b"{", at + 1, end) >= 0 or not is_json(element):
            end = find_object_end(text, at, until)
            element = text[at:end]
            if not is_json(element):
                element = repair_json_syntax(element)
                end = end if is_json(element) else 0
        if not end:
            begin_of_list = None if by_lines or opened >= NESTING_MAX else _BEGIN_OF_LIST.match(text, at)
            if begin_of_list is not None:
                at = begin_of_list.end()
                opened = opened + 1
                continue
            end = _end_of_scalar(text, at) or (
                _find_next_in_line(text, at, until) if by_lines else _skip_damage(text, at, last_line)
            )
            element = text[at:end].strip()
            logged = _object_in_log_line(element) if by_lines else b""
            element = logged if is_json(logged) else _object_in_string(element) or element
        yield JsonFragment(element, line)
        at = end
        opened = 0
        tiny = tiny + 1 if len(element) <= TINY_BYTES_MAX else 0


def _skip_separators(text: bytes, at: int) -> int:
    """Return the position after the blanks, commas and brackets between two objects."""
    found = _BETWEEN.match(text, at)
    assert found is not None
    return found.end()


def find_object_end(text: bytes, at: int, until: int) -> int:
    """Return the end of the object that begins at ``at``; 0 if it does not end before ``until``."""
    until = min(until, at + DOCUMENT_BYTES_MAX)
    if text[at : at + 1] != b"{":
        return 0
    depth = 0
    while True:
        found = _FLAT.match(text, at, until)
        assert found is not None
        at = found.end()
        bracket = text[at : at + 1] if at < until else b""
        at += 1
        if bracket in {b"{", b"["} and depth < NESTING_MAX:
            depth += 1
        elif bracket in {b"}", b"]"}:
            depth -= 1
            if not depth:
                return at
        else:
            return 0


def _end_of_scalar(text: bytes, at: int) -> int:
    """Return the end of a number or string at ``at``, where an object was expected; 0 if there is none."""
    found = _ALONE.match(text, at)
    return found.end() if found is not None and is_json(found[0]) else 0


def _find_next_in_line(text: bytes, at: int, until: int) -> int:
    """Return the start of the next object in a line after an incomplete one; ``until`` if there is none.

    All objects of a platform begin with the same field, which is searched for. until: the end of the line.
    """
    first = text[at : text.find(b":", at, until) + 1]
    begin = text.find(first, at + len(first), until) if first[:1] == b"{" else -1
    return begin if begin >= 0 and find_object_end(text, begin, until) else until


def _skip_damage(text: bytes, at: int, last_line: int) -> int:
    """Return the start of the next object after damaged text. last_line: where the last line of the text starts."""
    if at >= last_line:
        found = _NEXT_OBJECT.search(text, at + 1)
    else:
        indent = min(at - text.rfind(b"\n", max(at - INDENT_MAX, 0), at) - 1, INDENT_MAX)
        found = re.compile(rb"\n[ \t]{0,%d}(?:,[ \t]*)?(?=\{)" % indent).search(text, at + 1)
    return found.start() if found is not None else len(text)


def repair_json_syntax(text: bytes) -> bytes:
    """Repair JSON: remove extra commas and NaN, and escape control characters."""

    def escaped(found: re.Match[bytes]) -> bytes:
        odd = found[0]
        return b"\\u%04x" % odd[0] if odd < b" " else b"\\\\" if odd == b"\\" else odd

    def in_json(found: re.Match[bytes]) -> bytes:
        return _ESCAPE_OR_CONTROL.sub(escaped, found[1]) if found[1] else b"null" if found[2] else b""

    return _LENIENT_TOKEN.sub(in_json, text)


class InnerObjects(NamedTuple):
    """The objects found in one field of another object."""

    elements: list[JsonFragment]
    is_list: bool
    is_richer: bool
    """The first of them has more fields than the object that contains them."""


def find_inner_objects(element: JsonFragment) -> list[InnerObjects]:
    """Return the lists of objects nested in an object, the longest first, then single objects, up to two levels deep.

    Programs return calls in a field, ``{"cdr": [...]}``, next to their number and other data. An object that has more
    than one field name in common with the surrounding object is a part of it, not a call of its own.
    """
    found: list[InnerObjects] = []
    _collect_inner_objects(element, found, depth=2)
    return sorted(found, key=lambda one: (one.is_list, len(one.elements)), reverse=True)


def is_empty_response(element: JsonFragment) -> bool:
    """Return whether an object is an answer without calls: ``{"count": 0, "value": []}``."""
    members = _fields_of_object(element.text)
    lists = [name for name in members if name in _LISTS and not bytes(members[name]).strip(b"[] \t\r\n")]
    return bool(lists) and all(_OF_A_PAGE.fullmatch(name.lower()) for name in members if name not in lists)


def _collect_inner_objects(element: JsonFragment, found: list[InnerObjects], *, depth: int) -> None:
    members = _fields_of_object(element.text)
    at = 0
    objects: dict[str, JsonFragment] = {}
    for name, member in members.items():
        text = bytes(member)
        place = element.text.find(text, at)
        # If a name occurs twice, the decoder returns the last value, but at the position of the first.
        at = place if place >= 0 else element.text.index(text)
        size = len(text)
        text = _object_in_string(text) or text
        is_list = text.startswith(b"[")
        if is_list or text.startswith(b"{"):
            line = element.line + element.text.count(b"\n", 0, at)
            elements = list(split_json_objects(text, line, by_lines=False)) if is_list else [JsonFragment(text, line)]
            names = _fields_of_object(elements[0].text).keys() if elements else set()
            if names and (len(names & members.keys()) <= 1 or (is_list and name in _LISTS)):
                found.append(InnerObjects(elements, is_list, len(names) > len(members)))
            if not is_list:
                objects[name] = elements[0]
            if depth > 1 and not is_list:
                _collect_inner_objects(elements[0], found, depth=depth - 1)
        at += size
    calls = _similar_objects(objects) if len(objects) > 1 else []
    if calls:
        found.append(InnerObjects(calls, is_list=True, is_richer=False))


def _similar_objects(objects: Mapping[str, JsonFragment]) -> list[JsonFragment]:
    """Return the objects of a list that was written as an object, as PHP does: ``{"0": {...}, "2": {...}}``.

    Returns none if the objects differ too much to be a list. Grandstream's PBXes write a forwarded call as its parts
    and an object with their total (``main_cdr``), of which only the parts are returned.
    """
    parts = [name for name in objects if _PART.match(name)]
    names = parts if parts and set(objects) - set(parts) == {_SUM} else list(objects)
    shapes = [_fields_of_object(objects[name].text).keys() for name in names]
    is_one_kind = all(2 * len(shape & shapes[0]) > max(len(shape), len(shapes[0])) for shape in shapes)
    return [objects[name] for name in names] if is_one_kind else []


def _fields_of_object(text: bytes) -> dict[str, msgspec.Raw]:
    """Return the fields of a JSON object by name, none if the text is not an object."""
    return decode_or_none(text, dict[str, msgspec.Raw]) or {}
