"""Parses the XML of an invoice without entities, and reads the values of its elements."""

import re
from datetime import date
from decimal import Decimal
from typing import Final
from xml.etree.ElementTree import Element, ParseError, TreeBuilder, XMLParser

from ledger.errors import InputError
from ledgerd.file_checks.invoices.electronic.contents import Days

_DECIMAL: Final = re.compile(r"[+-]?(?:[0-9]{1,13}(?:\.[0-9]{0,20})?|\.[0-9]{1,20})")
"""An xs:decimal, within what amounts can hold."""
_DATE: Final = re.compile(r"([0-9]{4})-?([0-9]{2})-?([0-9]{2})(?:Z|[+-][0-9]{2}:[0-9]{2})?")
"""An xs:date, as in UBL, or format 102 of CII."""
_BOOLEANS: Final = {"true": True, "1": True, "false": False, "0": False}
TEXT_CHARACTERS_MAX: Final = 2_000
DEPTH_MAX: Final = 100


class _Builder(TreeBuilder):
    """Builds a tree whose tags have no namespace: their prefixes and versions vary, but the names are unambiguous."""

    def __init__(self) -> None:
        super().__init__()
        self._depth = 0

    def start(self, tag: str, attributes: dict[str, str], /) -> Element:
        self._depth += 1
        if self._depth > DEPTH_MAX:
            raise ParseError(f"more than {DEPTH_MAX} nested elements")
        return super().start(tag.rpartition("}")[2], attributes)

    def end(self, tag: str, /) -> Element:
        self._depth -= 1
        return super().end(tag.rpartition("}")[2])

    def doctype(self, _name: str, _public_id: str, _system_id: str) -> None:
        # Only a document type can declare entities, whether external or expanding. Invoices have none.
        raise ParseError("a document type declaration is not allowed")


def parse_xml(data: bytes, file: str) -> Field:
    """Return the root element. Raises InputError."""
    parser = XMLParser(target=_Builder())  # noqa: S314 - the builder refuses entities
    try:
        parser.feed(data)
        return Field(parser.close(), file)
    except (ParseError, ValueError, LookupError) as error:  # the latter two for an unsupported encoding
        raise InputError("invalid XML", where=file, actual=error) from None


class Field:
    """An element, and its place for errors. Paths are those of ElementTree, without namespaces."""

    def __init__(self, element: Element, where: str) -> None:
        self.element = element
        self.where = where

    def all(self, path: str) -> list[Field]:
        """Return the elements at a path."""
        name = path.rpartition("/")[2]
        elements = enumerate(self.element.iterfind(path), 1)
        return [Field(element, f"{self.where}, {name} {number}") for number, element in elements]

    def child(self, path: str) -> Field:
        """Return the first element at a path; an empty one if there is none."""
        element = self.element.find(path)
        return Field(Element("") if element is None else element, self.where)

    def text(self, path: str = ".") -> str:
        """Return an element's text on one line; empty if it is missing."""
        return " ".join(self.element.findtext(path, "")[:TEXT_CHARACTERS_MAX].split())

    def attribute(self, path: str, name: str) -> str:
        """Return an attribute of an element; empty if it is missing."""
        return self.child(path).element.get(name, "").strip()

    def optional_number(self, path: str) -> Decimal | None:
        """Return a number; None if it is missing. Raises InputError."""
        if not (text := self.text(path)):
            return None
        if not _DECIMAL.fullmatch(text):
            raise InputError("invalid number", where=self._place(path), expected="e.g. 1234.50", actual=text)
        return Decimal(text)

    def number(self, path: str) -> Decimal:
        """Return a number. Raises InputError, also if it is missing."""
        if (number := self.optional_number(path)) is None:
            raise InputError("a required amount is missing", where=self._place(path))
        return number

    def number_or_zero(self, path: str) -> Decimal:
        """Return a number; 0 if it is missing. Raises InputError."""
        return self.optional_number(path) or Decimal(0)

    def boolean(self, path: str) -> bool:
        """Return an xs:boolean. Raises InputError."""
        if (text := self.text(path)) not in _BOOLEANS:
            raise InputError("invalid indicator", where=self._place(path), expected="true or false", actual=text)
        return _BOOLEANS[text]

    def days(self, first_path: str, last_path: str) -> Days | None:
        """Return a period; None unless both its ends are stated. Raises InputError."""
        first = self._date(first_path)
        last = self._date(last_path)
        if first is None or last is None:
            return None
        if last < first:
            raise InputError("the period ends before it begins", where=self.where, actual=f"{first} to {last}")
        return first, last

    def _date(self, path: str) -> date | None:
        if not (text := self.text(path)):
            return None
        match = _DATE.fullmatch(text)
        try:
            return date.fromisoformat("-".join(match.groups()) if match else "")
        except ValueError:
            raise InputError("invalid date", where=self._place(path), expected="e.g. 2026-12-31", actual=text) from None

    def _place(self, path: str) -> str:
        return self.where if path == "." else f"{self.where}, {path}"
