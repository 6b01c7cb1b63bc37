"""The retention policy: private parts are kept for some time, until the month's bill is final, or both.

Source: docs/operate/privacy.md, "Retention".
"""

import re
import sqlite3
from collections.abc import Iterable
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from ledger.errors import ConfigError
from ledger.util.time_units import DAY_MS
from ledgerd.records.vault.key_files import end_of_month_ms

YEARS_MAX: Final = 100
EXPECTED_FORMAT: Final = 'a period such as "18 months" or "400 days", the word "bill", or both: "6 months, bill"'

_TIME: Final = re.compile(r"([1-9][0-9]{0,4}) (day|month|year)s?", re.ASCII)
_DAYS: Final = {"day": 1, "month": 28, "year": 365}
_BILL: Final = "bill"
_FINAL_BILL_PREFIX: Final = "bill stands "
"""A month whose bill is final is stored under a name that begins with this."""


@dataclass(frozen=True, slots=True)
class Retention:
    """A retention policy: how long private data is kept. If it has two conditions, data expires once both are met."""

    days: int = 0
    months: int = 0
    until_bill: bool = False
    """Keep the data of a month at least until its bill is final."""
    final_bills: frozenset[str] = frozenset()
    """Months whose bill is final."""

    def has_expired(self, period: str, now_ms: int) -> bool:
        """Return whether a month is past its retention period."""
        if self.until_bill and period not in self.final_bills:
            return False
        end = datetime.fromtimestamp(end_of_month_ms(period) / 1000, UTC)
        years, month = divmod(end.month - 1 + self.months, 12)
        last_ms = int(end.replace(year=end.year + years, month=month + 1).timestamp()) * 1000
        return last_ms + self.days * DAY_MS <= now_ms

    @property
    def rule(self) -> str:
        """Return the policy in the chain's format, see ``ledger.state.erasures.Rule``."""
        count, unit = (self.months, "month") if self.months else (self.days, "day")
        time = [f"{count} {unit}{'' if count == 1 else 's'}"] if count else []
        return ", ".join([*time, *([_BILL] if self.until_bill else [])])

    def describe(self, whose: str, before: str = "") -> str:
        """Return the policy in words that follow "kept", such as ``2 years after their month``.

        whose: the possessive before "month", such as ``their``. before: text before the duration, such as ``for ``.
        """
        count, unit = (self.months, "month") if self.months else (self.days, "day")
        if count and unit == "month" and count % 12 == 0:
            count = count // 12
            unit = "year"
        parts = [f"{before}{count} {unit}{'' if count == 1 else 's'} after {whose} month"] if count else []
        if self.until_bill:
            parts.append(f"until the bill of {whose} month is final")
        return " and ".join(parts)


def parse_retention(text: str, where: str = "--keep") -> Retention | None:
    """Parse a retention policy written by the operator; None for ``forever``. Raises ConfigError.

    where: the option that the error names.
    """
    if text.strip() == "forever":
        return None
    parts = [part.strip().lower() for part in text.split(",")]
    times = [part for part in parts if part != _BILL]
    found = _TIME.fullmatch(times[0]) if times else None
    if len(times) > 1 or len(parts) - len(times) > 1 or (times and not found):
        raise ConfigError("invalid retention policy", where=where, expected=EXPECTED_FORMAT, actual=text)
    if found is None:
        return Retention(until_bill=True)
    count = int(found[1])
    unit = found[2]
    if count * _DAYS[unit] > YEARS_MAX * _DAYS["year"]:
        raise ConfigError(
            f"the retention period exceeds {YEARS_MAX} years",
            where=where,
            expected='a shorter period, or "forever"',
            actual=text,
        )
    until_bill = _BILL in parts
    if unit == "day":
        return Retention(days=count, until_bill=until_bill)
    return Retention(months=count * (12 if unit == "year" else 1), until_bill=until_bill)


def load_retention(db: sqlite3.Connection) -> Retention | None:
    """Load the policy of a vault, None if private parts are kept without limit."""
    values = dict(db.execute("SELECT name, value FROM vault WHERE name <> 'member'").fetchall())
    days, months, until_bill = (values.get(name, 0) for name in ("retain_days", "retain_months", "retain_bill"))
    if not (days or months or until_bill):
        return None
    standing = frozenset(
        name.removeprefix(_FINAL_BILL_PREFIX) for name in values if name.startswith(_FINAL_BILL_PREFIX)
    )
    return Retention(days, months, bool(until_bill), standing)


def save_retention(db: sqlite3.Connection, retention: Retention | None) -> None:
    """Save the policy of a vault, in an open transaction. Months with final bills stay marked."""
    db.execute("DELETE FROM vault WHERE name IN ('retain_days', 'retain_months', 'retain_bill')")
    if retention is not None:
        values = {"days": retention.days, "months": retention.months, "bill": int(retention.until_bill)}
        db.executemany("INSERT INTO vault VALUES ('retain_' || ?, ?)", [item for item in values.items() if item[1]])


def save_final_bill_months(db: sqlite3.Connection, periods: Iterable[str]) -> None:
    """Mark months whose bills are final, in an open transaction."""
    db.executemany("INSERT OR REPLACE INTO vault VALUES (?, 1)", [(_FINAL_BILL_PREFIX + period,) for period in periods])


def load_confirmed_time_ms(db: sqlite3.Connection) -> int | None:
    """Return the latest time that a chain has confirmed to the vault's node or agent; None if there is none."""
    row = db.execute("SELECT value FROM vault WHERE name = 'confirmed_ms'").fetchone()
    return None if row is None else int(row[0])


def save_confirmed_time_ms(db: sqlite3.Connection, time_ms: int) -> None:
    """Save a confirmed time, in an open transaction."""
    db.execute("INSERT OR REPLACE INTO vault VALUES ('confirmed_ms', ?)", (time_ms,))
