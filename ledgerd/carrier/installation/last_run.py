"""Keeps the service from starting or running with a clock that is far ahead.

A chain without peers has nobody to compare its clock with. One block with a future time would stop it until then, and
retention would delete data early. The modification time of the empty file ``last-run`` says when the service last ran;
it can be updated on a full disk. ``ledgerctl confirm-clock`` sets that time too, which a running service notices.

Source: docs/operate/node.md, "The clock".
"""

import asyncio
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from typing import Final

from ledger.errors import ConfigError, StoreError
from ledger.storage.durable_files import disk_errors, is_present
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.runtime.clock import STEP_GUARD, format_time, now_ms, steady_ms, system_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.repeated_log_events import Reminder
from ledgerd.base.runtime.ticks import poll_until
from ledgerd.carrier.installation.directory import Carrier

PAUSE_MAX_MS: Final = 7 * DAY_MS
"""The longest stop, and the longest step of the clock, that needs no confirmation."""
UPDATE_MS: Final = HOUR_MS
POLL_S: Final = 1.0
CLOCK_ADVICE: Final = "Correct the clock. If it is right, run ledgerctl confirm-clock with today's date"


def read_last_run_ms(carrier: Carrier) -> int | None:
    """Return when the service last ran; None if it never has."""
    # Without that file, the data directories of the chains show it.
    files = [carrier.last_run] if is_present(carrier.last_run) else carrier.chains_path.glob("*/data/*/*")
    times_ms = []
    for file in files:
        with suppress(OSError):
            times_ms.append(file.stat().st_mtime_ns // 1_000_000)
    return max(times_ms, default=None)


def check_clock(carrier: Carrier, time_ms: int) -> None:
    """Raise ConfigError if the service last ran so long before ``time_ms`` that the clock may be wrong."""
    last_ms = read_last_run_ms(carrier)
    if last_ms is not None and time_ms - last_ms > PAUSE_MAX_MS:
        raise ConfigError(
            f"the clock shows {format_time(time_ms)}, {(time_ms - last_ms) // DAY_MS} days after the service last ran",
            where=str(carrier.path),
            hint=CLOCK_ADVICE,
        )


def check_date(date: datetime, time_ms: int) -> None:
    """Raise ConfigError unless a clock that shows ``time_ms`` agrees with the date that a user gave as today's."""
    noon_ms = round(1000 * date.replace(hour=12, tzinfo=UTC).timestamp())
    # The date may be that of another time zone.
    if abs(time_ms - noon_ms) > DAY_MS:
        raise ConfigError(f"the clock shows {format_time(time_ms)}, not {date:%F}", hint="Correct the clock")


def note_run(carrier: Carrier, time_ms: int) -> None:
    """Record that the service may run at a time. A clock that is behind changes nothing. Raises StoreError."""
    time_ns = max(time_ms, read_last_run_ms(carrier) or 0) * 1_000_000
    with disk_errors(carrier.last_run):
        carrier.last_run.touch(0o600)
        os.utime(carrier.last_run, ns=(time_ns, time_ns))


@contextmanager
def guarding_clock(carrier: Carrier) -> Iterator[None]:
    """Check the clock, and ignore its far steps while the context is open. Raises ConfigError."""
    with STEP_GUARD.guarding(PAUSE_MAX_MS):
        check_clock(carrier, now_ms())
        STEP_GUARD.confirm(read_last_run_ms(carrier) or 0)
        yield


def describe_clock_step() -> str:
    """Return a sentence about the step of the clock that this process is ignoring; empty if there is none."""
    if not STEP_GUARD.is_holding:
        return ""
    return (
        f"the clock has jumped, and shows {format_time(system_ms())} instead of {format_time(now_ms())}. The service "
        "keeps the earlier time and accepts CDRs, but deletes nothing, and seals no blocks on its own chain"
    )


async def keep_noting_run(carrier: Carrier) -> None:
    """Record that the service runs, and follow a step of the clock once it is confirmed, until cancelled."""
    while True:
        await _wait_for_trusted_clock(carrier)
        # At worst, the next start needs a confirmation.
        with suppress(StoreError):
            note_run(carrier, now_ms())
        due_ms = steady_ms() + UPDATE_MS
        await poll_until(lambda: STEP_GUARD.is_holding or steady_ms() >= due_ms, POLL_S)  # noqa: B023 - awaited here


async def _wait_for_trusted_clock(carrier: Carrier) -> None:
    """Return once no step of the clock is being ignored, and log it until then."""
    if not STEP_GUARD.is_holding:
        return
    log = get_log("service")
    reminder = Reminder()
    while problem := describe_clock_step():
        if reminder.is_due(steady_ms()):
            log.error("clock jumped ahead", reason=problem, hint=CLOCK_ADVICE)
        await asyncio.sleep(POLL_S)
        STEP_GUARD.confirm(read_last_run_ms(carrier) or 0)
    log.info("clock accepted again", time=format_time(now_ms()))
