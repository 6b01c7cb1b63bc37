"""``ledgerctl confirm-clock``: lets the service start after a long stop, or follow a far step of the clock.

Source: docs/operate/node.md, "The clock".
"""

from datetime import datetime
from typing import Annotated

import typer

from ledgerd.base.runtime.clock import system_ms
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.last_run import check_date, note_run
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
    check_date(date, time_ms)
    with keep_owner(carrier.path):
        note_run(carrier, time_ms)
    typer.echo("The clock is confirmed. You can now start the service; a running one continues by itself.")
