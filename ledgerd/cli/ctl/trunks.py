"""``ledgerctl trunks``: shows and changes by which addresses and CDR fields each partner's calls are recognised.

Source: docs/operate/service.md, "Assign trunks".
"""

from __future__ import annotations

from typing import Annotated

import typer

from ledger.errors import ConfigError
from ledgerd.agent.routing.trunks import Trunk
from ledgerd.carrier.directory import Carrier
from ledgerd.carrier.trunks_file import direction_warnings, format_trunk, parse_trunk, read_trunks, write_trunks
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.cli.common.command_groups import CommandGroup
from ledgerd.cli.common.options import Json
from ledgerd.cli.common.output import escape_unprintable, print_json, print_line, print_rows
from ledgerd.runtime.file_owner import keep_owner

trunks_app = typer.Typer(cls=CommandGroup, no_args_is_help=True, help="Show and assign the trunks of your partners.")

SHOWN = 30
Partner = Annotated[
    str, typer.Argument(help="Partner name. Use your own name for trunks that do not belong to a partner.")
]
_TRUNKS_HELP = "An address or network, FIELD=PATTERN, incoming:FIELD=PATTERN or outgoing:FIELD=PATTERN."


@trunks_app.command("list")
def list_trunks(home: Home = None, as_json: Json = False) -> None:
    """List the assigned trunks, and those that the running service has seen in recent calls.

    Example: ledgerctl trunks list
    """
    from ledgerd.remote import Client

    carrier = Carrier.open(home)
    found = Client(carrier.api_url, carrier.read_admin_token()).get("/v1/trunks")
    if as_json:
        print_json(found)
        return
    assigned = [
        {"partner": partner, "trunk": format_trunk(Trunk(**trunk))}
        for partner, trunks in found["assigned"].items()
        for trunk in trunks
    ]
    print_rows(assigned, empty="no trunks are assigned")
    print_line("")
    seen = [
        {
            "seen in calls": format_trunk(Trunk(trunk["field"], trunk["value"], trunk["direction"])),
            "direction": trunk["direction"] or "unknown",
            "calls": trunk["calls"],
            "partner": trunk["partner"] or "-",
        }
        for trunk in found["seen"]
    ]
    print_rows(seen[:SHOWN], empty="no calls with an address or trunk have arrived yet")
    if len(seen) > SHOWN:
        print_line(f"and {len(seen) - SHOWN} more; use --json to see all")


@trunks_app.command()
def assign(
    partner: Partner, trunks: Annotated[list[str], typer.Argument(help=_TRUNKS_HELP)], home: Home = None
) -> None:
    """Add trunks to a partner. Calls that have already arrived on them are delivered too.

    Example: ledgerctl trunks assign beta 203.0.113.0/24 'outgoing:dstchannel=PJSIP/beta-*'
    """
    carrier, parsed = Carrier.open(home), [parse_trunk(text) for text in trunks]
    before, named = read_trunks(carrier), {(trunk.field, trunk.value) for trunk in parsed}
    with keep_owner(carrier.path):
        write_trunks(carrier, partner, parsed, keep=True)
    _print_trunks(carrier, partner)
    after = read_trunks(carrier)
    for former, own in before.items():
        if after.get(former) != own and any((trunk.field, trunk.value) in named for trunk in own):
            _warn_of_earlier_calls(carrier, former)
    if partner != carrier.name:
        for warning in direction_warnings(partner, parsed):
            typer.echo(escape_unprintable(warning), err=True)
    if partner != carrier.name and not any(
        chain.name == partner or chain.read_settings().shared for chain in carrier.chains()
    ):
        typer.echo(f"There is no chain with {partner} yet; its calls are queued until there is one", err=True)


@trunks_app.command()
def remove(
    partner: Partner,
    trunks: Annotated[list[str] | None, typer.Argument(help=f"{_TRUNKS_HELP} [default: all]")] = None,
    home: Home = None,
) -> None:
    """Remove trunks from a partner. Calls that were already delivered stay on its chain.

    Example: ledgerctl trunks remove beta 203.0.113.0/24
    """
    carrier = Carrier.open(home)
    assigned = read_trunks(carrier)
    if partner not in assigned:
        raise ConfigError("no trunks are assigned to this partner", where="PARTNER", actual=partner)
    present = assigned[partner]
    named = [parse_trunk(text) for text in trunks] if trunks else present
    # A trunk that was written into the file may lack the direction that the command adds.
    unwanted = [trunk if trunk in present else Trunk(trunk.field, trunk.value) for trunk in named]
    if missing := [trunk for trunk in unwanted if trunk not in present]:
        expected = " | ".join(map(format_trunk, present))
        raise ConfigError(
            f"this trunk is not assigned to {partner}",
            where="TRUNKS",
            expected=expected,
            actual=format_trunk(missing[0]),
        )
    with keep_owner(carrier.path):
        write_trunks(carrier, partner, [trunk for trunk in present if trunk not in unwanted])
    _print_trunks(carrier, partner)
    _warn_of_earlier_calls(carrier, partner)


def _warn_of_earlier_calls(carrier: Carrier, former: str) -> None:
    """Say what becomes of the calls on a trunk that was assigned to ``former``."""
    if former == carrier.name:
        warning = "Earlier calls on these trunks were not stored. If they belong to a partner, send their CDRs again"
    else:
        warning = (
            f"Earlier calls stay with {former}, in the same direction. If that is wrong, assign the trunks correctly, "
            f"then run: ledger-settle correction reroute {former} PERIOD --reason TEXT"
        )
    typer.echo(escape_unprintable(warning), err=True)


def _print_trunks(carrier: Carrier, partner: str) -> None:
    trunks = ", ".join(map(format_trunk, read_trunks(carrier).get(partner, [])))
    print_line(escape_unprintable(f"{partner}: {trunks or 'no trunks'}"))
