"""``ledgerctl standby``: sets up a second machine, and lets it take over.

Source: docs/operate/availability.md.
"""

from typing import Annotated

import typer

from ledger.errors import ConfigError
from ledger.storage.durable_files import disk_errors
from ledgerd.backup.books_gap import REMEDY, read_books_gap
from ledgerd.backup.installation import STANDBY_LINK_FILE
from ledgerd.base.runtime.clock import format_time, now_ms
from ledgerd.base.runtime.file_owner import check_owner
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.endpoint import parse_endpoint
from ledgerd.carrier.upkeep.standby import promotion
from ledgerd.carrier.upkeep.standby.follower import create_standby, locked_standby, update_copy
from ledgerd.carrier.upkeep.standby.link import invite_standby, parse_standby_code, remove_standby
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.cli.common.command_groups import CommandGroup
from ledgerd.setup.carrier_location import home_path, is_standby, new_home_path, start_command

standby_app = typer.Typer(cls=CommandGroup, no_args_is_help=True, help="Set up a standby machine, or promote it.")


@standby_app.command()
def invite(
    address: Annotated[
        str, typer.Option(metavar="HOST:PORT", help="Where the standby reaches this machine. [default: your endpoint]")
    ] = "",
    home: Home = None,
) -> None:
    """On the primary, print the command that sets up the standby.

    Example: ledgerctl standby invite --address 10.0.0.5:9090
    """
    carrier = Carrier.open(home)
    if not (address := address or carrier.settings.endpoint):
        raise ConfigError("--address is required, because this carrier has no endpoint")
    with disk_errors(carrier.path):
        check_owner(carrier.path)
        code = invite_standby(carrier, parse_endpoint(address, where="--address"), now_ms())
    typer.echo("Run this on the standby within an hour. Keep it secret: it gives access to all your keys and calls.")
    typer.echo(f"\n    ledgerctl standby join {code}")


@standby_app.command()
def join(
    code: Annotated[str, typer.Argument(help="The code from ledgerctl standby invite.")], home: Home = None
) -> None:
    """Make this machine the standby, and copy the primary's directory. Rerun it to resume an interrupted copy.

    Example: ledgerctl standby join CODE
    """
    path = home_path(home) if is_standby(home_path(home)) else new_home_path(home)
    with disk_errors(path):
        create_standby(path, parse_standby_code(code))
    with locked_standby(path) as link:
        typer.echo(f"Copying from {link.endpoint}", err=True)
        copied_ms = update_copy(path, link).copied_ms
    typer.echo(
        f"{path} has everything up to {format_time(copied_ms)}. Run {start_command(path)} to keep it up to date."
    )


@standby_app.command()
def promote(
    primary_is_off: Annotated[
        bool, typer.Option("--primary-is-off", help="Confirm that the primary, if it is unreachable, is not running.")
    ] = False,
    home: Home = None,
) -> None:
    """On the standby, take over. A reachable primary is stopped first, and sends its last changes.

    Example: ledgerctl standby promote
    """
    path = home_path(home)
    copied_ms = promotion.promote(path, is_primary_off=primary_is_off)
    typer.echo("This machine is now the primary. Point your platform and your endpoint's address at it.")
    gap = read_books_gap(path)
    typer.echo("Nothing was lost." if gap is None else f"{gap.text}. {REMEDY} with ledgerctl books confirm.")
    if gap is not None:
        typer.echo(
            f"This machine does not know of erasures after {format_time(copied_ms)}, and still has their data. "
            "Repeat each with ledgerctl erase."
        )


@standby_app.command()
def remove(
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False, home: Home = None
) -> None:
    """On the primary, revoke the standby's access, and let the service start without it.

    Example: ledgerctl standby remove
    """
    carrier = Carrier.open(home)
    if not (carrier.path / STANDBY_LINK_FILE).exists():
        raise ConfigError("there is no standby", where=str(carrier.path))
    if not yes:
        typer.echo("If the standby has taken over, both machines will sign with the same keys.")
        typer.confirm("Have you made sure that it is not running as the primary?", abort=True)
    with disk_errors(carrier.path):
        remove_standby(carrier)
    typer.echo("The standby was removed. Delete its directory, which has your keys and no longer receives erasures.")
