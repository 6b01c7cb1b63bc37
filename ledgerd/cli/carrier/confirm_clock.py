"""``ledgerctl confirm-clock``: lets the service start after a long stop, or follow a far step of the clock.

Source: docs/operate/upkeep.md, "The clock".
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Annotated

import typer

from ledger.errors import ConfigError
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import format_time, system_ms
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.last_run import note_run
from ledgerd.cli.common.carrier_defaults import Home


def confirm_clock(
    date: Annotated[
        datetime, typer.Argument(metavar="DATE", formats=["%Y-%m-%d"], help="Today's date, as YYYY-MM-DD.")
    ],
    home: Home = None,
) -> None:
    """Confirm today's date, after the service was stopped or the clock has jumped for over a week.

    Example: ledgerctl confirm-clock 2027-03-01
    """
    carrier = Carrier.open(home)
    time_ms = system_ms()
    noon_ms = round(1000 * date.replace(hour=12, tzinfo=UTC).timestamp())
    # The date may be that of another time zone.
    if abs(time_ms - noon_ms) > DAY_MS:
        raise ConfigError(f"the clock shows {format_time(time_ms)}, not {date:%F}", hint="Correct the clock")
    with keep_owner(carrier.path):
        note_run(carrier, time_ms)
    typer.echo("The clock is confirmed. You can now start the service; a running one continues by itself.")
