"""Examines how far the standby is behind, on either machine.

Source: docs/operate/availability.md, "Monitor it".
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Final

from ledger.errors import LedgerError
from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.base.runtime.clock import format_time
from ledgerd.carrier.upkeep.standby.link import (
    ERASURE_ADVICE,
    TAKE_OVER_ADVICE,
    WAITING_ADVICE,
    PrimaryLink,
    read_primary_link,
    read_standby_link,
)
from ledgerd.doctor.findings import DoctorFinding, bad, duration_text, good, warn
from ledgerd.setup.carrier_location import start_command

LAG_WARN_MS: Final = 2 * MINUTE_MS
LAG_BAD_MS: Final = HOUR_MS
DATABASE_WARN_MS: Final = HOUR_MS
"""An older database loses no calls, but delays the accounts after a take-over."""
DATABASE_BAD_MS: Final = DAY_MS


def examine_standby(home: Path, now_ms: int) -> Iterator[DoctorFinding]:
    """Yield the findings about a standby's directory, or about a primary's standby if it has one."""
    try:
        primary = read_primary_link(home)
        standby = read_standby_link(home)
    except LedgerError as error:
        yield bad("standby", str(error.where), error.summary(), error.hint)
        return
    if primary is not None:
        if primary.stop or primary.promotion:
            yield _unfinished_take_over(primary)
        todo = f"Check that ledgerd serve is running on both machines. Start it with {start_command(home)}"
        yield _check_lag(primary.copied_ms, now_ms, todo)
        yield from _check_database(primary.database_ms, primary.copied_ms, now_ms)
        if primary.error:
            yield warn("standby", "this machine", "the last update failed", primary.error.removesuffix("."))
    elif standby is None:
        return
    elif standby.is_released:
        todo = "To use this machine as the new standby, move its directory elsewhere, and run ledgerctl standby join"
        yield bad("standby", "this machine", "the standby has taken over, so the service does not start here", todo)
    elif standby.is_retired:
        what = "the service has stopped here for good, but the standby has not reported that it has taken over"
        yield bad("standby", "this machine", what, f"Run ledgerctl doctor on the standby. {TAKE_OVER_ADVICE}")
    elif standby.is_outdated:
        what = f"the standby has later books, as of {format_time(standby.copied_ms)}"
        todo = (
            "Recover them with ledgerctl standby promote on the standby, or give them up with ledgerctl standby remove"
        )
        yield bad("standby", "this machine", what, todo)
    else:
        yield _check_lag(standby.copied_ms, now_ms, f"Run ledgerctl doctor on the standby. {WAITING_ADVICE}")
        yield from _check_database(standby.database_ms, standby.copied_ms, now_ms)
        if standby.lacks_erasure:
            what = f"the standby has not received the erasure of {format_time(standby.erased_ms)}"
            yield warn("standby", "erasure", what, ERASURE_ADVICE)


def _unfinished_take_over(link: PrimaryLink) -> DoctorFinding:
    if link.stop == "requested" and not link.promotion:
        state = "the primary may have stopped, in which case neither machine accepts CDRs"
    else:
        state = "the primary has stopped, and neither machine accepts CDRs"
    return bad(
        "standby", "this machine", f"the take-over is not finished: {state}", "Run ledgerctl standby promote again"
    )


def _check_database(database_ms: int, copied_ms: int, now_ms: int) -> Iterator[DoctorFinding]:
    """Yield the age of the oldest settlement database. It is a fault only as far as it exceeds that of the copy."""
    if not database_ms:
        return
    what = f"the standby's copy is {duration_text(max(0, now_ms - database_ms))} old"
    if copied_ms - database_ms < DATABASE_WARN_MS:
        yield good("standby", "calls.duckdb", what)
        return
    todo = (
        "No call is lost, but after a take-over the later calls must be read from the chain. Check the primary's log "
        "and the bandwidth of the link"
    )
    yield (warn if copied_ms - database_ms < DATABASE_BAD_MS else bad)("standby", "calls.duckdb", what, todo)


def _check_lag(copied_ms: int, now_ms: int, todo: str) -> DoctorFinding:
    if not copied_ms:
        return warn("standby", "copy", "the standby has not reported a complete copy yet", todo)
    lag_ms = max(0, now_ms - copied_ms)
    what = f"the standby is {duration_text(lag_ms)} behind: it has everything up to {format_time(copied_ms)}"
    if lag_ms < LAG_WARN_MS:
        return good("standby", "copy", what)
    return (warn if lag_ms < LAG_BAD_MS else bad)("standby", "copy", what, todo)
