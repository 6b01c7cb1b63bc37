"""Finds out whether a number is exclusive, ported, shared or roaming: from a file, an SQLite database or over HTTP.

Source: docs/operate/numbers.md, "Which numbers can only call through you".
"""

import asyncio
import csv
import sqlite3
from collections.abc import Callable
from contextlib import AsyncExitStack, closing, suppress
from pathlib import Path
from typing import Final

import aiohttp
import msgspec

from ledger.errors import ConfigError, config_errors
from ledgerd.base.runtime.clock import steady_ms
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.runtime.logs import get_log, run_in_background
from ledgerd.call_verification.number_status import NumberStatus, StatusLookup, parse_status, read_statuses
from ledgerd.call_verification.service.number_responder import NumberResponder
from ledgerd.call_verification.ttl_cache import TTLCache
from ledgerd.client.tls import make_tls_context

SQLITE_HEAD: Final = b"SQLite format 3\0"
POLL_INTERVAL_S: Final = 2.0
"""How often a file is looked at for changes."""
LOOKUP_S: Final = 1.0
"""How long a lookup may take; the phone rings meanwhile."""
KEPT_MS: Final = 5_000
"""How long answers of the HTTP service are cached, so that many forged calls from one number cause only one request."""
KEPT_MAX: Final = 100_000
REQUESTS_MAX: Final = 100
"""Largest number of requests at the same time."""
_OTHER_FORM: Final = (
    "SELECT count(*) FROM numbers WHERE ltrim(number, '+') GLOB '*[^0-9]*' OR ltrim(number, '+') GLOB '0*'"
)
"""Counts the numbers with spaces or without a country code: no lookup would ever find them."""
_SELECT: Final = "SELECT number, status, coalesce(member, '') FROM numbers WHERE number IN ({})"


class _ServiceAnswer(msgspec.Struct, frozen=True):
    """The JSON of the carrier's service; status null: unknown."""

    status: str | None = None
    member: str | None = None


def use_number_status_source(stack: AsyncExitStack, source: str, responder: NumberResponder) -> None:
    """Have a responder find the status of numbers in ``source`` until the stack is unwound. Raises ConfigError."""
    if source.startswith(("http://", "https://")):
        service = NumberStatusService(source)
        stack.push_async_callback(service.close)
        responder.find_status = service.find
        return
    path = Path(source)
    if _is_database(path):
        responder.find_status = NumberStatusDatabase(path).find
        return
    file = NumberStatusFile(path)
    responder.find_status = file.find
    stack.callback(run_in_background(file.watch()).cancel)


def _is_database(path: Path) -> bool:
    """Return whether a file is an SQLite database. Raises ConfigError if it cannot be read."""
    with config_errors("cannot read the file", str(path)), path.open("rb") as file:
        return file.read(len(SQLITE_HEAD)) == SQLITE_HEAD


class NumberStatusFile:
    """The status of numbers in a CSV file, which may be replaced at any time."""

    def __init__(self, path: Path) -> None:
        """Read the file. Raises ConfigError."""
        self._path = path
        self._state = _file_version(path)
        self._lookup = _read_file(path)

    async def find(self, digits: str) -> NumberStatus | None:
        """Return the status of a number, None if the file does not have it."""
        return self._lookup(digits)

    async def watch(self) -> None:
        """Read the file again whenever it changes; if it has a fault, the previous contents stay in use."""
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            state = _file_version(self._path)
            if state == self._state:
                continue
            self._state = state
            try:
                self._lookup = await asyncio.to_thread(_read_file, self._path)
                get_log("calls").info("number status: file reloaded", file=str(self._path))
            except ConfigError as error:
                get_log("calls").warning("number status: reload failed", reason=error.sentence())


def _file_version(path: Path) -> tuple[int, ...]:
    with suppress(OSError):
        found = path.stat()
        return found.st_ino, found.st_size, found.st_mtime_ns
    return ()


def _read_file(path: Path) -> StatusLookup:
    try:
        with path.open(encoding="utf-8", newline="") as text:
            return read_statuses(text, where=str(path))
    except OSError as error:
        raise ConfigError(f"cannot read the file: {error.strerror}", where=str(path)) from None
    except UnicodeDecodeError, csv.Error:
        raise ConfigError("the file is neither a CSV file nor an SQLite database", where=str(path)) from None


class NumberStatusDatabase:
    """The status of numbers in the table ``numbers`` of an SQLite database, which other programs may change."""

    def __init__(self, path: Path) -> None:
        """Check that the database has the table, and its numbers the right form. Raises ConfigError."""
        self._path = path
        self._url = f"{path.absolute().as_uri()}?mode=ro"
        try:
            self._find("1")
            with closing(self._connect()) as database:
                (others,) = database.execute(_OTHER_FORM).fetchone()
        except sqlite3.Error as error:
            expected = "a table named numbers with the columns number, status and member"
            raise ConfigError(f"cannot use the database: {error}", where=str(path), expected=expected) from None
        if others:
            expected = "digits with the country code, e.g. +442079460101"
            raise ConfigError(
                f"invalid number format in {format_count(others, 'row')}",
                where=f"{path}: table numbers",
                expected=expected,
            )

    def _connect(self) -> sqlite3.Connection:
        return sqlite3.connect(self._url, uri=True, timeout=LOOKUP_S)

    async def find(self, digits: str) -> NumberStatus | None:
        """Return the status of a number, None if the database does not have it or cannot be read."""
        try:
            return await asyncio.to_thread(self._find, digits)
        except (sqlite3.Error, ConfigError) as error:
            get_log("calls").warning("number status: lookup failed, call not denied", reason=str(error))
            return None

    def _find(self, digits: str) -> NumberStatus | None:
        prefixes = [digits[:length] for length in range(1, len(digits) + 1)]
        names = [*prefixes, *(f"+{one}" for one in prefixes)]
        with closing(self._connect()) as database:
            rows = database.execute(_SELECT.format(",".join("?" * len(names))), names).fetchall()
        found: dict[str, NumberStatus] = {}
        for number, status, member in rows:
            key = str(number).lstrip("+")
            entry = parse_status(str(status), str(member), where=str(self._path))
            found[key] = found[key].merge(entry) if key in found else entry
        return found[max(found, key=len)] if found else None


class NumberStatusService:
    """The status of numbers from the carrier's own HTTP service, which is asked for one number at a time."""

    def __init__(self, url: str, clock: Callable[[], int] = steady_ms) -> None:
        self._url = url
        self._clock = clock
        # Loading the authorities takes longer than a proxy waits for an answer.
        self._tls = make_tls_context()
        self._session: aiohttp.ClientSession | None = None
        self._kept: TTLCache[tuple[NumberStatus | None]] = TTLCache(KEPT_MAX)
        self._free = asyncio.Semaphore(REQUESTS_MAX)

    async def close(self) -> None:
        """Close its connections."""
        if self._session is not None:
            await self._session.close()

    async def find(self, digits: str) -> NumberStatus | None:
        """Return the status of a number, None if the service does not say."""
        key = digits.encode()
        self._kept.expire(self._clock())
        kept = self._kept.get(key)
        if kept is not None:
            return kept[0]
        try:
            async with asyncio.timeout(LOOKUP_S), self._free:
                status = await self._request(digits)
        except (TimeoutError, aiohttp.ClientError, msgspec.DecodeError, ConfigError) as error:
            reason = str(error) or "timed out"
            get_log("calls").warning("number status: lookup failed, call not denied", reason=reason)
            return None
        self._kept.put(key, (status,), self._clock() + KEPT_MS)
        return status

    async def _request(self, digits: str) -> NumberStatus | None:
        if self._session is None:
            self._session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=self._tls))
        async with self._session.get(self._url, params={"number": f"+{digits}"}, allow_redirects=False) as response:
            if response.status == 404:
                return None
            if response.status != 200:
                raise ConfigError(f"the service returned HTTP {response.status}", where="number_status")
            answer = msgspec.json.decode(await response.read(), type=_ServiceAnswer)
        if answer.status is None:
            return None
        return parse_status(answer.status, answer.member or "", where="number_status")
