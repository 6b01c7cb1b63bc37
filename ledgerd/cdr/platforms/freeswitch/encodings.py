"""Decodes FreeSWITCH's CDRs, which arrive as forms, URL-encoded, in base64, or as XML.

The encoding is detected from the content, because mod_json_cdr sends a wrong Content-Type with
``disable-100-continue``. Files of CDRs that could not be posted have the same encoding as posts, but without ``cdr=``.
"""

import base64
import binascii
import contextlib
import json
import re
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import unquote, unquote_to_bytes
from xml.parsers import expat

import msgspec

from ledger.errors import EncodingError
from ledgerd.cdr.platforms.base import check_document_size, decode_or_none
from ledgerd.cdr.platforms.fields import decode_utf8
from ledgerd.cdr.platforms.json_text import repair_json_syntax

URL_UNSAFE: Final = frozenset('\r\n #&+:;<=>?@[\\]^`{|}"')
"""The characters that FreeSWITCH always encodes in a URL-encoded value, except for the percent sign."""

_NO_CHARACTER: Final = re.compile(
    rb"[\x00-\x08\x0b\x0c\x0e-\x1f]|&#x0*(?:[0-8BCEF]|1[0-9A-F]|D[89A-F][0-9A-F]{2}|FFF[EF]);", re.IGNORECASE
)
"""Matches control characters that XML does not allow (XML 1.0, 2.2), as bytes or as hexadecimal references."""
_ELEMENT: Final = re.compile(rb"<([^<>/!?][^<>]*)>[^<>]*</\1>|<([^<>/!?\s][^<>\"'/]*)/>")
"""Matches an element that contains only text, or an empty element without attributes."""
_XML_NAME: Final = re.compile(rb"[A-Za-z_:\x80-\xff][-.\w:\x80-\xff]*\s*")
"""Matches a valid element name (XML 1.0, 2.3), apart from a few rare characters."""
_CUT_OFF: Final = frozenset(
    expat.errors.codes[message]
    for message in (
        expat.errors.XML_ERROR_NO_ELEMENTS,
        expat.errors.XML_ERROR_UNCLOSED_TOKEN,
        expat.errors.XML_ERROR_PARTIAL_CHAR,
        expat.errors.XML_ERROR_UNCLOSED_CDATA_SECTION,
    )
)
"""The XML parser's errors for a document that ended too early."""

_UNSAFE: Final = "".join(URL_UNSAFE).encode()
_ESCAPE = re.compile(r"%[0-9A-Fa-f]{2}", re.ASCII)
_STRING_ENDS = re.compile(r'[}\]]|:["{\[0-9-]|,["{\[0-9-]|\Z', re.ASCII)


def decode_post(body: bytes, opening: bytes) -> str:
    """Return the CDR in a post or a file as text. opening: the possible first characters of a CDR, ``b"{["``.

    Invalid UTF-8 is replaced by U+FFFD. Raises EncodingError if the body is neither a CDR nor an encoded one.
    """
    body = body.removeprefix(b"\xef\xbb\xbf").strip()
    is_form = body[:4] == b"cdr="
    if is_form:
        body = body[4:].lstrip()
    if body[:1] and body[:1] in opening:
        return decode_utf8(body)
    if body[:3].upper() in {b"%%%02X" % character for character in opening}:
        return decode_utf8(unquote_to_bytes(body.partition(b"&")[0])).strip()
    text = decode_utf8(_from_base64(body)).strip()
    if not text or text[0].encode() not in opening:
        expected = f"a plain, URL-encoded or base64-encoded CDR that begins with '{opening.decode()[0]}'"
        raise EncodingError("invalid CDR", where="cdr" if is_form else "body", expected=expected)
    return text.removesuffix("\0")


def _from_base64(body: bytes) -> bytes:
    try:
        return base64.b64decode(b"".join(unquote_to_bytes(body).split()), validate=True)
    except binascii.Error, ValueError:
        return b""


def repair_json(text: str) -> str:
    """Repair the invalid JSON that FreeSWITCH may write; return valid JSON unchanged.

    FreeSWITCH writes the quality of a call without media as ``nan``, which is replaced by null.

    If its options ``encode`` and ``encode-values`` are both on, quotes within a value are not escaped. A value
    therefore ends at the first quote that is followed by valid JSON syntax.
    """
    if decode_or_none(text, msgspec.Raw) is not None:
        return text
    repaired = repair_json_syntax(text.encode("utf-8", "replace")).decode()
    if decode_or_none(repaired, msgspec.Raw) is not None:
        return repaired
    parts: list[str] = []
    at = 0
    while (start := text.find('"', at)) >= 0:
        end = _find_string_end(text, start + 1)
        parts += (text[at:start], _to_json_string(text[start + 1 : end]))
        at = end + 1
    return "".join(parts) + text[at:]


def _find_string_end(text: str, at: int) -> int:
    while (end := text.find('"', at)) >= 0:
        if text[end - 1] != "\\" and _STRING_ENDS.match(text, end + 1):
            return end
        at = end + 1
    raise EncodingError("invalid JSON", where="cdr", expected="a closing quote", actual="none")


def _to_json_string(body: str) -> str:
    """Return ``body`` as a JSON string: unchanged if it is valid, else with invalid characters escaped."""
    literal = f'"{body}"'
    return json.dumps(body, ensure_ascii=False) if decode_or_none(literal, str) is None else literal


class _EncodedVariables(dict[str, object]):
    """URL-encoded channel variables, each decoded only when it is read: of two hundred, only about thirty are."""

    def get(self, name: str, default: object = None) -> object:
        value = dict.get(self, name, default)
        return url_decoded(value) if isinstance(value, str) and "%" in value else value


def decode_variables(values: Mapping[str, object]) -> Mapping[str, object]:
    """Return channel variables with their values URL-decoded, if FreeSWITCH encoded them.

    FreeSWITCH encodes all values or none. Values that are not encoded always include some with spaces or colons, such
    as time stamps; encoded values never contain these characters.
    """
    text = "".join([value for value in values.values() if isinstance(value, str)])
    is_encoded = "%" in text and text.isascii() and not _has_unsafe_character(text)
    return _EncodedVariables(values) if is_encoded else values


def _has_unsafe_character(text: str) -> bool:
    return len(text.encode().translate(None, _UNSAFE)) < len(text)


def url_decoded(value: str) -> str:
    """Return a URL-encoded value as text. A plus sign stays a plus sign."""
    if "%" not in value:
        return value
    # These are the escapes in SIP URIs, which are nearly all that is read. Decoding others takes ten times as long.
    usual = value.replace("%40", "@").replace("%2B", "+").replace("%3A", ":").replace("%3B", ";").replace("%3D", "=")
    if "%" not in usual:
        return usual
    if value.isascii():
        return unquote_to_bytes(value).decode("utf-8", "replace")
    return unquote(value, errors="replace") if _ESCAPE.search(value) else value


def _drop_invalid_elements(document: bytes) -> bytes:
    """Remove XML elements with invalid names, ``<1>``, which FreeSWITCH writes for some variables."""
    return _ELEMENT.sub(lambda found: found[0] if _XML_NAME.fullmatch(found[1] or found[2]) else b"", document)


def parse_xml(document: bytes) -> tuple[dict[str, Any], bool]:
    """Return the elements of a CDR in XML, nested as in JSON, and whether an error made the rest of it unreadable.

    If an element is repeated, the first one counts: of several call flows, this is the latest.

    FreeSWITCH encodes its variables, but writes the fields after them as entered by users, which may be invalid XML.
    Invalid characters and elements with invalid names are removed; after any other error, the elements read so far are
    kept. Raises EncodingError if the variables cannot be read, or if the document has a document type or is too long.
    """
    check_document_size(document)
    text = _NO_CHARACTER.sub(b"", document)
    found, path, error = _parse_elements(text)
    if error is not None and (well_named := _drop_invalid_elements(text)) != text:
        found, path, error = _parse_elements(well_named)
    cdr = found.get("cdr") or {}
    if error is not None and (error.code in _CUT_OFF or "variables" not in cdr or path[:2] == ["cdr", "variables"]):
        raise EncodingError("invalid XML", where="cdr", expected="one <cdr> element", actual=error)
    if isinstance(variables := cdr.get("variables"), dict):
        cdr["variables"] = {name: url_decoded(text) for name, text in variables.items() if isinstance(text, str)}
    return cdr, error is not None


def _parse_elements(text: bytes) -> tuple[dict[str, Any], list[str], expat.ExpatError | None]:
    """Return the elements up to the first error, the names of those that are still open, and the error."""
    found: dict[str, Any] = {}
    path = list[str]()
    parents = [found]
    parts = list[str]()

    def start(name: str, _: object) -> None:
        members: dict[str, Any] = {}
        if not parents[-1].get(name):
            parents[-1][name] = members
        path.append(name)
        parents.append(members)
        parts.clear()

    def end(name: str) -> None:
        members = parents.pop()
        if not members and parents[-1][name] is members:
            parents[-1][name] = "".join(parts).strip()
        path.pop()
        parts.clear()

    def refuse_document_type(*_: object) -> None:
        raise EncodingError("document type declarations are not allowed", where="cdr", expected="XML without DOCTYPE")

    parser = expat.ParserCreate("utf-8")
    parser.buffer_text = True
    parser.StartDoctypeDeclHandler = refuse_document_type
    parser.StartElementHandler = start
    parser.EndElementHandler = end
    parser.CharacterDataHandler = parts.append
    try:
        parser.Parse(text, True)
    except expat.ExpatError as error:
        return found, path, error
    return found, path, None


def parse_json_or_xml_cdr(text: str) -> Mapping[str, object] | None:
    """Return a CDR's fields under their names in mod_json_cdr; None if it is neither XML nor a JSON object.

    Text from other platforms is accepted as well.
    """
    if text.startswith("<"):
        with contextlib.suppress(EncodingError):
            return parse_xml(text.encode("utf-8", "replace"))[0]
        return None
    found = decode_or_none(text, dict[str, Any])
    if found is None:
        return None
    variables = found.get("variables")
    return found | {"variables": decode_variables(variables)} if isinstance(variables, dict) else found
