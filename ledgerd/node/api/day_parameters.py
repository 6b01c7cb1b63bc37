"""Reads days and ranges of days from the query of a request. Days are in UTC, and are counted since 1970."""

import re
from contextlib import suppress
from datetime import date
from typing import Final

from aiohttp import web
from msgspec import Meta

from ledger.errors import FieldError
from ledgerd.base.http.routes import text
from ledgerd.governance.levels.tally import date_of, day_of

DAYS_MAX: Final = 366
_DAY_PATTERN: Final = "[0-9]{4}-[0-9]{2}-[0-9]{2}"
DAY: Final = text(Meta(extra_json_schema={"format": "date"}, examples=["2026-11-21"]))


def read_day(request: web.Request, name: str, default: int) -> int:
    """Return the day in a parameter. Raises FieldError."""
    if name not in request.query:
        return default
    day = request.query[name]
    with suppress(ValueError):
        if re.fullmatch(_DAY_PATTERN, day):
            return day_of(date.fromisoformat(day))
    raise FieldError("invalid day", where=name, expected="YYYY-MM-DD", actual=day)


def read_days(request: web.Request, *, first_by_default: int, last: int) -> range:
    """Return the days from the one in the parameter ``from`` to the last. Raises FieldError."""
    first = read_day(request, "from", first_by_default)
    if first > last:
        raise FieldError("the first day is after the last", where="from", expected=f"{date_of(last)} or earlier")
    if last - first >= DAYS_MAX:
        raise FieldError("the period is too long", where="from", expected=f"at most {DAYS_MAX} days")
    return range(first, last + 1)
