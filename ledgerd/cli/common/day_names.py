"""Lets commands take ``today`` and ``yesterday`` in place of a date, also as the ends of a range."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ledger.texts import Setting
from ledgerd.base.runtime.clock import now_ms
from ledgerd.rating.periods import EPOCH, Calendar, format_day

if TYPE_CHECKING:
    from ledgerd.carrier.statements.account_log import AccountLog

DAYS_AGO: Final = {"today": 0, "yesterday": 1}


def today_in(zone: str = "", setting: str = "timezone") -> int:
    """Return the present day in a time zone, by default UTC. Raises ConfigError, which names ``setting``."""
    from ledgerd.intake.cdr.platforms.local_times import parse_zone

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


def billing_today(settlement: AccountLog, partner: str) -> int:
    """Return the present billing day with a partner, in the time zone of the agreement. Raises LedgerError."""
    agreements = settlement.list_terms(partner)
    zones = tuple((each.first_day, "UTC" if each.billing is None else each.billing.zone) for each in agreements)
    return Calendar(zones).day_of(now_ms())


def stored_billing_today(folder: Path, partner: str) -> int:
    """Like ``billing_today``, for a command that has only the settlement database."""
    from ledgerd.carrier.account_pages.database_socket import open_database
    from ledgerd.carrier.billing.sums.account_calls import read_calendar

    with open_database(folder, 0) as tables:
        return read_calendar(tables, partner).day_of(now_ms())
