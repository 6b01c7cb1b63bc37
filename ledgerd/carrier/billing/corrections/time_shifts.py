"""Shifts the times of our records after a wrong clock or time zone.

Source: docs/settle/balances.md, "Shift your times".
"""

import re
from datetime import UTC, datetime
from typing import Final, NamedTuple

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledger.util.time_units import DAY_MS
from ledgerd.carrier.billing.corrections.corrections import normalize_reason
from ledgerd.carrier.billing.formats.account_parts import SHIFT_DAYS, SHIFT_MINUTES_MAX, TimeShift, clean_actor
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.postings.views import CorrectionView
from ledgerd.carrier.billing.statements.account_log import AccountLog, open_account
from ledgerd.carrier.billing.statements.account_state import AccountState
from ledgerd.carrier.billing.statements.refusals import raise_first
from ledgerd.rating.periods import Days, format_period

_SHIFT: Final = re.compile(r"([+-])(?=[0-9])(?:([0-9]{1,2})h)?(?:([0-9]{1,4})m(?:in)?)?")
_BY: Final = Setting("shift", option="--by")


class ShiftRequest(NamedTuple):
    """A shift as a user enters it."""

    shift: str
    """Such as ``-1h`` or ``+5h30m``; ``0`` restores the recorded times."""
    since: str = ""
    """With ``until``, limits the calls to a part of the period, by their recorded times in UTC."""
    until: str = ""


def send_shift(
    log: AccountLog,
    tables: DatabaseReader,
    partner: str,
    days: Days,
    request: ShiftRequest,
    *,
    reason: str,
    actor: str = "",
) -> list[CorrectionView]:
    """Shift the times of the records that we have made for a period so far. Raises LedgerError."""
    minutes = _parse_shift(request.shift)
    words = normalize_reason(reason)
    with open_account(log, tables, partner) as account:
        raise_first(each for each in account.find_timing_obstacles(days) if each.code == "unread")
        period = account.calendar.start_ms(days[0]), account.calendar.start_ms(days[1] + 1)
        from_ms = _parse_time(request.since, Setting("since"), *period) if request.since else period[0]
        until_ms = _parse_time(request.until, Setting("until"), from_ms + 1, period[1]) if request.until else period[1]
        shift = TimeShift(from_ms, until_ms, minutes, words, clean_actor(actor))
        has_shifts = any(each.shift and each.made_by != partner for each in log.read_corrections(partner).describe())
        _check_calls(account, shift, format_period(days), has_shifts=has_shifts)
    shift_id = log.add_shift(partner, shift)
    return [each for each in log.read_corrections(partner).describe() if each.id == shift_id.hex()]


def _parse_shift(text: str) -> int:
    """Return a shift in minutes. Raises ConfigError."""
    compact = "".join(text.lower().split())
    if compact == "0":
        return 0
    match = _SHIFT.fullmatch(compact)
    if match is None or (minutes := 60 * int(match[2] or 0) + int(match[3] or 0)) > SHIFT_MINUTES_MAX:
        expected = f"up to {SHIFT_MINUTES_MAX // 60} hours, with a sign: e.g. -1h if your times are an hour ahead"
        raise ConfigError("invalid time shift", where=_BY, expected=expected, actual=text)
    return -minutes if match[1] == "-" else minutes


def _parse_time(text: str, where: Setting, first_ms: int, last_ms: int) -> int:
    try:
        moment = datetime.fromisoformat(text)
    except ValueError:
        raise ConfigError("invalid time", where=where, expected="e.g. 2027-01-04T14:30, in UTC", actual=text) from None
    time_ms = 1000 * int(moment.replace(tzinfo=moment.tzinfo or UTC).timestamp())
    if not first_ms <= time_ms <= last_ms:
        raise ConfigError("must be within the period, and the start must precede the end", where=where, actual=text)
    return time_ms


def _check_calls(account: AccountState, shift: TimeShift, period: str, *, has_shifts: bool) -> None:
    """Raise ConfigError if a shift would change nothing, or change calls that cannot be read again."""
    if not shift.minutes and not has_shifts:
        raise ConfigError("there is no earlier shift to undo", where=_BY)
    # The database has the corrected times of calls that were shifted before.
    margin_ms = SHIFT_DAYS * DAY_MS * has_shifts
    query = "SELECT 1 FROM book.seen WHERE partner = ? AND is_ours AND start_ms >= ? AND start_ms < ? LIMIT 1"
    if not account.tables.fetch_rows(query, [account.partner, shift.from_ms - margin_ms, shift.until_ms + margin_ms]):
        raise ConfigError(f"you have no calls with {account.partner} in this period", where=period)
    if account.final_before_day and shift.from_ms // DAY_MS - SHIFT_DAYS < account.final_before_day:
        text = "these calls can no longer be shifted because the link keys for these or adjacent days were deleted"
        raise ConfigError(text, where=period, hint="Select a later period, or use a credit or debit note")
