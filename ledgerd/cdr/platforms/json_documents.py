"""Finds the documents of a platform in JSON text, also inside other objects."""

import re
from collections.abc import Iterator
from itertools import islice
from typing import Final

from ledger.errors import EncodingError, LedgerError
from ledgerd.base.tables.encodings import decode_lenient
from ledgerd.cdr.platforms.base import DOCUMENT_BYTES_MAX, Adapter, FoundDocument, NonCallRow, ParsedTextPart
from ledgerd.cdr.platforms.json_text import (
    IN_A_STRING,
    JsonFragment,
    find_inner_objects,
    is_empty_response,
    is_json,
    split_json_objects,
)
from ledgerd.cdr.platforms.mapping.adapter import MappedAdapter

DEPTH_MAX: Final = 2
"""How many levels of objects are searched for calls."""

_HAS_MORE: Final = re.compile(rb"[:\[]\s*\{|:\s*\[\s*\]")
"""Matches the start of a nested object, or an empty list, which a program may write if it has no calls."""


class JsonDocumentReader:
    """Reads the JSON documents of one platform."""

    def __init__(self, adapter: Adapter) -> None:
        self._adapter = adapter

    def read_part(self, text: bytes, line: int, *, is_end: bool) -> ParsedTextPart:
        """Return the documents in the complete lines of ``text``; ``line`` is the number of the first."""
        size = text.rfind(b"\n") + 1
        if is_end or (not size and len(text) > DOCUMENT_BYTES_MAX):
            size = len(text)
        elements = list(split_json_objects(_as_utf8(text[:size]), line, by_lines=True))
        has_open_line = size > 0 and text[size - 1 : size] != b"\n"
        return self._to_parsed_part(elements, size, text.count(b"\n", 0, size) + has_open_line)

    def read_in_parts(self, text: bytes, count: int) -> Iterator[ParsedTextPart]:
        """Yield the documents of a whole text, from ``count`` JSON objects at a time."""
        elements = split_json_objects(_as_utf8(text), by_lines=False)
        while some := list(islice(elements, count)):
            yield self._to_parsed_part(some, 0, 0)

    def _to_parsed_part(self, elements: list[JsonFragment], size: int, lines: int) -> ParsedTextPart:
        read = [one for element in elements for one in self._find_calls(element, DEPTH_MAX)]
        found = [one for one in read if isinstance(one, FoundDocument)]
        return ParsedTextPart(
            found, [one for one in read if isinstance(one, NonCallRow)], size, lines, _join_objects(elements)
        )

    def _find_calls(self, element: JsonFragment, depth: int) -> list[FoundDocument | NonCallRow]:
        """Return the call in a JSON object, or the calls nested in it.

        depth: how many levels of nested objects are searched.
        """
        found = self._split(element)
        has_more = any(mark.search(element.text) for mark in (_HAS_MORE, IN_A_STRING))
        if not depth or not has_more or len(found) != 1:
            return found
        good = self._with_parsed_call(found[0])
        if good is not None:
            return [good]
        chosen = found
        for place in find_inner_objects(element):
            inner = [one for each in place.elements for one in self._find_calls(each, depth - 1)]
            if any(self._with_parsed_call(one) for one in inner):
                return inner
            if chosen is found and ((place.is_list and place.is_richer) or self._is_envelope_of(found[0], inner)):
                # None of them can be read, but they are the calls, so their errors are reported.
                chosen = inner
        return (
            [NonCallRow(element.line, "the list contains no calls")]
            if chosen is found and is_empty_response(element)
            else chosen
        )

    def _split(self, element: JsonFragment) -> list[FoundDocument | NonCallRow]:
        adapter = self._adapter
        why = adapter.skip_reason(element.text)
        if why:
            return [NonCallRow(element.line, why)]
        if isinstance(adapter, MappedAdapter):
            return [FoundDocument(adapter.document_of(element.text), None, element.line)]
        try:
            documents, _ = adapter.split(element.text)
        except EncodingError:
            documents = [element.text]
        return [FoundDocument(document, None, element.line) for document in documents]

    def _is_envelope_of(self, outer: FoundDocument | NonCallRow, inner: list[FoundDocument | NonCallRow]) -> bool:
        """Return whether ``outer`` only wraps a call: it lacks fields that a call requires, but ``inner`` has them.

        inner: the objects nested in it, of which the first one is examined.
        """
        return self._lacks_required_fields(outer) and not all(map(self._lacks_required_fields, inner[:1]))

    def _lacks_required_fields(self, one: FoundDocument | NonCallRow) -> bool:
        """Return whether a document is refused because required fields are missing, not because of invalid values."""
        if isinstance(one, NonCallRow):
            return True
        try:
            self._adapter.validate_or_parse(one.document)
        except LedgerError as error:
            return error.what.startswith("missing")
        return False

    def _with_parsed_call(self, one: FoundDocument | NonCallRow) -> FoundDocument | NonCallRow | None:
        """Return a document together with its parsed call, None if its adapter cannot read it."""
        if isinstance(one, NonCallRow) or one.source is not None:
            return one
        try:
            source = self._adapter.validate_or_parse(one.document)
        except LedgerError:
            return None
        return one._replace(source=source) if len(one.document) <= DOCUMENT_BYTES_MAX else None


def _as_utf8(text: bytes) -> bytes:
    """Return a text as UTF-8. Invalid bytes are read as Windows-1252, so that the call remains readable."""
    return text if text.isascii() else decode_lenient(text).encode()


def _join_objects(elements: list[JsonFragment]) -> bytes:
    """Return a text with only these objects: a JSON array, or if one is damaged, the objects on separate lines."""
    texts = [element.text for element in elements]
    return b"[%b]" % b",".join(texts) if all(map(is_json, texts)) else b"\n".join(texts)
