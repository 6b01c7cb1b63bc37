"""Examines how far the standby is behind, on either machine.

Source: docs/operate/availability.md, "Monitor it".
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Final

from ledger.errors import LedgerError
from ledger.util.time_units import HOUR_MS, MINUTE_MS
from ledgerd.base.runtime.clock import format_time
from ledgerd.carrier.standby.link import WAITING_ADVICE, read_primary_link, read_standby_link
from ledgerd.doctor.findings import DoctorFinding, bad, duration_text, good, warn

LAG_WARN_MS: Final = 2 * MINUTE_MS
LAG_BAD_MS: Final = HOUR_MS


def examine_standby(home: Path, now_ms: int) -> Iterator[DoctorFinding]:
    """Yield the findings about a standby's directory, or about a primary's standby if it has one."""
    try:
        primary = read_primary_link(home)
        standby = read_standby_link(home)
    except LedgerError as error:
        yield bad("standby", str(error.where), error.summary(), error.hint)
        return
    if primary is not None:
        yield _check_lag(primary.copied_ms, now_ms, "Check that ledgerd serve is running on both machines")
        if primary.error:
            yield warn("standby", "this machine", "the last update failed", primary.error.removesuffix("."))
    elif standby is None:
        return
    elif standby.is_retired:
        todo = "To use this machine as the new standby, move its directory elsewhere, and run ledgerctl standby join"
        yield bad("standby", "this machine", "the standby has taken over, so the service does not start here", todo)
    elif standby.is_outdated:
        what = f"the standby has later books, as of {format_time(standby.copied_ms)}"
        todo = (
            "Recover them with ledgerctl standby promote on the standby, or give them up with ledgerctl standby remove"
        )
        yield bad("standby", "this machine", what, todo)
    else:
        yield _check_lag(standby.copied_ms, now_ms, f"Run ledgerctl doctor on the standby. {WAITING_ADVICE}")


def _check_lag(copied_ms: int, now_ms: int, todo: str) -> DoctorFinding:
    if not copied_ms:
        return warn("standby", "copy", "the standby has not reported a complete copy yet", todo)
    lag_ms = max(0, now_ms - copied_ms)
    what = f"the standby is {duration_text(lag_ms)} behind: it has everything up to {format_time(copied_ms)}"
    if lag_ms < LAG_WARN_MS:
        return good("standby", "copy", what)
    return (warn if lag_ms < LAG_BAD_MS else bad)("standby", "copy", what, todo)
