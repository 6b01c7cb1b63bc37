"""Reads the list of call placement services (CPS): servers at which networks leave the STIR signatures of their calls.

Each service is responsible for calls to certain numbers.

Source: RFC 9888, 4.
"""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import msgspec

from ledger.errors import ConfigError
from ledgerd.base.runtime.keyfile import read_small_file
from ledgerd.call_verification.number_status import longest_prefix_lookup

BYTES_MAX: Final = 1024 * 1024
REST_MAX: Final = 31
"""Maximum length of an entry's number and count: 15 digits each, and a hyphen."""
_CODE: Final = "0"
"""Kind of an entry with a service provider code, which does not say which numbers the provider serves."""
_RANGE: Final = "1"
_NUMBER: Final = "2"
_EXPECTED: Final = '{"1-15714341000-99": "https://cps.example.com"}'

FindService = Callable[[str], str | None]
"""Returns the address of the service for a number (digits)."""


def read_placement_service_list(path: Path) -> FindService:
    """Return a function that finds the CPS for a called number in a JSON file. Raises ConfigError."""
    try:
        listed = msgspec.json.decode(read_small_file(path, "CPS list", bytes_max=BYTES_MAX), type=dict[str, str])
    except (msgspec.DecodeError, RecursionError) as error:
        raise ConfigError(f"invalid CPS list: {error}", where=str(path), expected=_EXPECTED) from None
    services: dict[str, str] = {}
    for name, url in listed.items():
        if urlsplit(url).scheme != "https" or not urlsplit(url).hostname:
            raise ConfigError("invalid CPS URL", where=f"{path}: {name}", expected="https://...", actual=url)
        services |= dict.fromkeys(_prefixes_of(name, f"{path}: {name}"), url.rstrip("/"))
    return longest_prefix_lookup(services)


def _prefixes_of(name: str, where: str) -> Iterator[str]:
    """Yield the prefixes that together cover the numbers of an entry, such as ``1-15714341000-99``.

    Raises ConfigError.
    """
    kind, _, rest = name.partition("-")
    start, _, count = rest.partition("-")
    if kind == _CODE:
        raise ConfigError(
            "a service provider code cannot be resolved to numbers",
            where=where,
            hint="List its numbers or ranges instead, e.g. 2-15714341000 and 1-15714341000-99",
        )
    is_written_right = (kind == _NUMBER and not count) or (kind == _RANGE and count.isdecimal())
    is_read = len(rest) <= REST_MAX and rest.isascii() and start.isdecimal() and start[0] != "0"
    if not (is_written_right and is_read):
        raise ConfigError("invalid number or range", where=where, expected=_EXPECTED)
    first = int(start)
    end = int(start) + int(count or 1)
    while first < end:
        size = 1
        while first % (10 * size) == 0 and first + 10 * size <= end:
            size *= 10
        yield str(first // size)
        first += size
