"""Encodes and decodes the file of baselines, which say what is usual in this carrier's calls.

The file is a sequence of parts, each preceded by its length in 4 bytes: first a header, then parts with entries of one
table each. Callers are stored as keyed hashes. Call-IDs are left out, because they could be used to find a caller's
records.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Any, Final, NamedTuple

import msgspec

from ledger.errors import EncodingError
from ledgerd.call_verification.fraud.baseline import WeekProfile
from ledgerd.call_verification.fraud.false_answers import CountryCallStatistics
from ledgerd.call_verification.fraud.irsf import CustomerCountryCallStatistics
from ledgerd.call_verification.fraud.robocalls import CustomerCallStatistics
from ledgerd.call_verification.fraud.wangiri import NumberBlockCallStatistics

VERSION: Final = 1
TABLES: Final = (
    CustomerCountryCallStatistics,
    NumberBlockCallStatistics,
    CustomerCallStatistics,
    CountryCallStatistics,
)
EARLIEST_MS: Final = 1_767_225_600_000
"""Beginning of 2026. If counting seems to have begun earlier, the clock was wrong, and the real time is unknown."""
PART_ENTRIES: Final = 500
"""Entries in one part of the file; encoding them takes a millisecond."""


class Baselines(NamedTuple):
    """All baselines of a fraud detector; ``home`` is the country code of its carrier."""

    home: str
    week: WeekProfile
    tables: list[dict[str, Any]]
    """Entries of the types in TABLES, by name."""


class _Header(msgspec.Struct):
    version: int
    home: str
    week: WeekProfile


def encode_baselines(baselines: Baselines) -> Iterator[bytes]:
    """Yield the parts of the file one after the other."""
    yield _encode_part(_Header(VERSION, baselines.home, baselines.week))
    for number, entries in enumerate(baselines.tables):
        items = iter(entries.items())
        while some := dict(islice(items, PART_ENTRIES)):
            yield _encode_part(
                (number, {name: msgspec.structs.replace(entry, latest=()) for name, entry in some.items()})
            )


def decode_baselines(data: bytes, home: str) -> Baselines:
    """Return the baselines in a file. Raises EncodingError if it is damaged, or of another country than ``home``."""
    parts = list(_split_parts(data))
    try:
        header = msgspec.msgpack.decode(parts[0], type=_Header)
        found = [msgspec.msgpack.decode(part, type=tuple[int, dict[str, msgspec.Raw]]) for part in parts[1:]]
        tables: list[dict[str, Any]] = [{} for _ in TABLES]
        for number, entries in found:
            kind = TABLES[number]
            tables[number] |= {name: msgspec.msgpack.decode(entry, type=kind) for name, entry in entries.items()}
    except (msgspec.DecodeError, IndexError) as error:
        raise EncodingError(f"invalid baseline file: {error}", where="fraud baseline") from None
    if (header.version, header.home) != (VERSION, home):
        expected = f"version {VERSION}, country {home}"
        actual = f"version {header.version}, country {header.home}"
        raise EncodingError(
            "the file was created by a different version or for a different country",
            where="fraud baseline",
            expected=expected,
            actual=actual,
        )
    if header.week.began_ms < EARLIEST_MS:
        raise EncodingError(
            "the file was created before the system clock was set", where="fraud baseline", actual=header.week.began_ms
        )
    return Baselines(home, header.week, tables)


def _encode_part(value: object) -> bytes:
    data = msgspec.msgpack.encode(value)
    return len(data).to_bytes(4, "big") + data


def _split_parts(data: bytes) -> Iterator[bytes]:
    end = 0
    while end < len(data):
        begin = end + 4
        end = begin + int.from_bytes(data[end:begin], "big")
        if end > len(data):
            raise EncodingError("the file is truncated", where="fraud baseline", expected=end, actual=len(data))
        yield data[begin:end]
