"""Samples and helpers that several test files share."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from ledgerd.cdr.platforms.base import Adapter
from ledgerd.cdr.platforms.parsed_calls import Source, SourcePart
from ledgerd.cdr.platforms.registry import Adapters

FIXTURES = Path(__file__).parents[2] / "fixtures"
ADAPTERS = Adapters().by_name
TEXTS = (
    *("", " ", "-", "x", "<null>", "(null)", "null", "NaN", "-nan", "inf", "0", "0.0", "-1", "173", "1e99", "1,250"),
    *("4,1", "20 ms", "4294967295", "18446744073709551615", "9" * 400, "x" * 5000, "\ufffd", "2026-11-21 10:00", "a=b"),
)
JSON_VALUES = (*TEXTS, None, True, 0, -1, 173, 4.5, 1e99, 2**32 - 1, 2**64 - 1, [], {}, ["a"], {"a": 1})


def core_of(source: Source) -> tuple[object, ...]:
    """Return what must not change: of a call its identity and times, of a report its call."""
    if isinstance(source, SourcePart):
        return source.join, source.role
    return source.call_id, source.setup_ms, source.answer_ms, source.end_ms


def leaf_hashes_of(value: Any, path: tuple[Any, ...] = ()) -> Iterator[tuple[Any, ...]]:
    """Yield the path of each value in a JSON document, those of lists and objects too."""
    if path:
        yield path
    members = value.items() if isinstance(value, dict) else enumerate(value) if isinstance(value, list) else ()
    for name, member in members:
        yield from leaf_hashes_of(member, (*path, name))


def read(adapter: Adapter, document: bytes) -> Source:
    adapter.validate_or_parse(document)
    return adapter.parse(document)
