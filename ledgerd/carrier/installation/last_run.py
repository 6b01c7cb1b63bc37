"""Keeps the service from starting with a clock that is far ahead.

A chain without peers has nobody to compare its clock with. One block with a future time would stop it until then, and
retention would delete data early. The modification time of the empty file ``last-run`` says when the service last ran;
it can be updated on a full disk.

Source: docs/operate/upkeep.md, "The clock".
"""

from __future__ import annotations

import asyncio
import os
from contextlib import suppress
from typing import Final

from ledger.errors import ConfigError, StoreError
from ledger.storage.durable_files import disk_errors
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import format_time, now_ms
from ledgerd.carrier.installation.directory import Carrier

PAUSE_MAX_MS: Final = 7 * DAY_MS
"""The longest stop after which the service starts without a confirmation."""
UPDATE_S: Final = 3_600.0


def read_last_run_ms(carrier: Carrier) -> int | None:
    """Return when the service last ran; None if it never has."""
    # Release 1.2.0 left no such file, but wrote to the data directory of each chain.
    files = [carrier.last_run] if carrier.last_run.exists() else carrier.chains_path.glob("*/data/*/*")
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
            hint="Correct the clock. If it is right, run ledgerctl confirm-clock with today's date",
        )


def note_run(carrier: Carrier, time_ms: int) -> None:
    """Record that the service may run at a time. A clock that is behind changes nothing. Raises StoreError."""
    time_ns = max(time_ms, read_last_run_ms(carrier) or 0) * 1_000_000
    with disk_errors(carrier.last_run):
        carrier.last_run.touch(0o600)
        os.utime(carrier.last_run, ns=(time_ns, time_ns))


async def keep_noting_run(carrier: Carrier) -> None:
    """Record that the service runs, until cancelled."""
    while True:
        # At worst, the next start needs a confirmation.
        with suppress(StoreError):
            note_run(carrier, now_ms())
        await asyncio.sleep(UPDATE_S)
