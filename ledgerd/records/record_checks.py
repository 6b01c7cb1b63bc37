"""Checks records before they are signed: against the rules in force, and the chain's record window.

Every node applies the same checks, and one invalid record makes its whole transaction invalid: docs/spec/protocol.md,
"Transaction". The record window is how long after its end a call can be recorded, 35 days by default.
"""

import re
from collections.abc import Sequence
from typing import Final

from ledger.cdr import CallRecord, read_records
from ledger.errors import UnusableTransaction
from ledger.genesis import Parameters
from ledger.state.daily_record_digests import AHEAD_SLOTS, CALL_MS_MAX, SINCE_VERSION
from ledger.state.validation import Rules, summarise_if_valid
from ledger.util.time_units import MINUTE_MS
from ledgerd.base.runtime.clock import describe_held_clock, format_time, parse_time_ms
from ledgerd.cdr.platforms.base import TIME_MS_MAX

WINDOW_MARGIN_MS: Final = 600_000
"""The last part of the chain's record window, in which records are already refused, because the window may be over
before a block contains them. In a short window, this part is a tenth of it."""
EARLY_MS_MAX: Final = 300_000
"""If a call ends further in the future than this, the record is refused, because a clock must be wrong."""
_ROUND_UP_MS: Final = 999
"""Errors show whole seconds. The later of their two times is rounded up, so that the two never look equal."""
_FUTURE_END: Final = re.compile(r"the call ends in the future \(expected \S+ or earlier, found ([0-9T:-]{19}Z)\)")


class OutsideWindow(UnusableTransaction):
    """The call ended too long ago to be recorded on this chain, or far in the future."""


class TooLate(OutsideWindow):
    """The call ended, or was set up, too long ago to be recorded on this chain."""


class EndsInFuture(UnusableTransaction):
    """The call ends slightly in the future, because a clock is ahead. It can be recorded soon.

    Attributes:
        due_ms: the time from which it can be recorded.
    """

    due_ms = 0


def are_valid(records: Sequence[CallRecord], *, rules: Rules, parameters: Parameters, now_ms: int) -> bool:
    """Return whether ``check_valid`` would accept all records; faster than checking each."""
    if not records:
        return True
    ends_ms = [record.end_ms for record in records]
    oldest_ms, newest_ms = _end_window(parameters, now_ms)
    first_ms = _earliest_setup_ms(rules, oldest_ms)
    return (
        oldest_ms <= min(ends_ms)
        and max(ends_ms) <= newest_ms
        and all(record.setup_ms >= first_ms for record in records)
        and rules.are_all_valid(records)
    )


def are_encoded_records_valid(datas: list[bytes], *, rules: Rules, parameters: Parameters, now_ms: int) -> bool:
    """Return whether encoded records are valid, like ``are_valid``, but by the compiled rules if possible."""
    summary = summarise_if_valid("", datas, rules) if datas else None
    if summary is not None:
        oldest_ms, newest_ms = _end_window(parameters, now_ms)
        is_in_window = oldest_ms <= summary.first_end_ms and summary.last_end_ms <= newest_ms
        if is_in_window and min(summary.keys_by_minute) * MINUTE_MS >= _earliest_setup_ms(rules, oldest_ms):
            return True
    return are_valid(read_records(datas), rules=rules, parameters=parameters, now_ms=now_ms)


def _end_window(parameters: Parameters, now_ms: int) -> tuple[int, int]:
    """Return the earliest and the latest end of a call that can be recorded now."""
    window_ms = parameters.record_window_ms
    # The record must still be within the window when its block is sealed.
    return now_ms - window_ms + min(WINDOW_MARGIN_MS, window_ms // 10), now_ms + AHEAD_SLOTS * parameters.slot_ms


def _earliest_setup_ms(rules: Rules, oldest_ms: int) -> int:
    """Return the earliest setup time of a call that the chain accepts; 0 if its protocol version accepts any.

    oldest_ms: the earliest end of a call that the chain accepts.
    """
    return oldest_ms - CALL_MS_MAX + MINUTE_MS if rules.version >= SINCE_VERSION else 0


def check_valid(record: CallRecord, *, rules: Rules, parameters: Parameters, now_ms: int, horizon_ms: int = 0) -> None:
    """Check a record against the rules and the chain's record window, as every node will.

    now_ms: UTC, by the ledger's clock. horizon_ms: the chain's retention cutoff; calls that were set up earlier are
    refused, even if members have widened the record window since. Raises RuleViolation, OutsideWindow or EndsInFuture,
    naming the field.
    """
    violation = rules.check_record(record)
    if violation is not None:
        raise violation.to_error(where="record")
    oldest_ms, newest_ms = _end_window(parameters, now_ms)
    if record.end_ms < oldest_ms:
        raise TooLate(
            "the call is too old: it ended before the chain's record window",
            where="record.end_ms",
            expected=f"{format_time(oldest_ms + _ROUND_UP_MS)} or later",
            actual=format_time(record.end_ms),
        )
    first_ms = max(_earliest_setup_ms(rules, oldest_ms), horizon_ms)
    if record.setup_ms < first_ms:
        raise TooLate(
            "the call is too old: it started before the chain's retention period",
            where="record.setup_ms",
            expected=f"{format_time(first_ms + _ROUND_UP_MS)} or later",
            actual=format_time(record.setup_ms),
        )
    if record.end_ms > newest_ms:
        is_near = record.end_ms <= newest_ms + EARLY_MS_MAX
        error: UnusableTransaction = (EndsInFuture if is_near else OutsideWindow)(
            "the call ends in the future",
            where="record.end_ms",
            expected=f"{format_time(newest_ms)} or earlier",
            actual=format_time(record.end_ms + _ROUND_UP_MS) if record.end_ms <= TIME_MS_MAX else "a year after 2099",
            hint=describe_held_clock() or "Check the clocks of the platform and the ledger nodes",
        )
        if isinstance(error, EndsInFuture):
            error.due_ms = record.end_ms - AHEAD_SLOTS * parameters.slot_ms
        raise error


def future_end_ms(reason: str) -> int | None:
    """Return the end of a call that ``check_valid`` refused for ending in the future; None for any other reason."""
    match = _FUTURE_END.search(reason)
    return parse_time_ms(match[1]) if match else None
