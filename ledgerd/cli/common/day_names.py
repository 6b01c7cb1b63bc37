"""Lets commands take ``today`` and ``yesterday`` in place of a date, also as the ends of a range."""

import re
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ledger.texts import Setting
from ledgerd.base.runtime.clock import now_ms
from ledgerd.rating.periods import EPOCH, Calendar, format_day

if TYPE_CHECKING:
    from ledgerd.carrier.billing.statements.account_log import AccountLog

DAYS_AGO: Final = {"today": 0, "yesterday": 1}
_TIME_OF_DAY: Final = re.compile(
    r"(?:(today|yesterday)[ T])?(\d\d?)(:\d\d(?::\d\d)?) ?(Z|[+-][01]\d:?[0-5]\d)?", re.IGNORECASE | re.ASCII
)


def today_in(zone: str = "", setting: str = "timezone") -> int:
    """Return the present day in a time zone, by default UTC. Raises ConfigError, which names ``setting``."""
    from ledgerd.cdr.platforms.local_times import parse_zone

    return (datetime.fromtimestamp(now_ms() // 1000, parse_zone(zone or "UTC", Setting(setting))).date() - EPOCH).days


def resolve_days(text: str, find_today: Callable[[], int] = today_in) -> str:
    """Return a date or period with dates in place of the names of days. Any other text is returned unchanged.

    find_today: returns the present day, as days since 1970. Only called if the text names a day.
    """
    ends = text.split("..")
    if not any(end.lower() in DAYS_AGO for end in ends):
        return text
    today = find_today()
    return "..".join(format_day(today - DAYS_AGO[end.lower()]) if end.lower() in DAYS_AGO else end for end in ends)


def resolve_time(text: str) -> str:
    """Return a time such as ``10:15`` or ``yesterday 9:05+01:00`` with its date. Other texts go to ``resolve_days``."""
    match = _TIME_OF_DAY.fullmatch(text.strip())
    if match is None:
        return resolve_days(text)
    day, hour, rest, zone = match.groups(default="")
    # The day is that of the time's own zone.
    offset = datetime.strptime(zone, "%z").tzinfo if zone.strip("Zz") else UTC
    today = (datetime.fromtimestamp(now_ms() // 1000, offset).date() - EPOCH).days
    return f"{resolve_days(day or 'today', lambda: today)}T{hour:0>2}{rest}{zone.upper() or 'Z'}"


def billing_today(settlement: AccountLog, partner: str) -> int:
    """Return the present billing day with a partner, in the time zone of the agreement. Raises LedgerError."""
    agreements = settlement.list_terms(partner)
    zones = tuple((each.first_day, "UTC" if each.billing is None else each.billing.zone) for each in agreements)
    return Calendar(zones).day_of(now_ms())


def stored_billing_today(folder: Path, partner: str) -> int:
    """Like ``billing_today``, for a command that has only the settlement database."""
    from ledgerd.carrier.billing.sums.account_calls import read_calendar
    from ledgerd.carrier.service.account_api.database_socket import open_database

    with open_database(folder, 0) as tables:
        return read_calendar(tables, partner).day_of(now_ms())
