"""The commands of ``ledgerctl energy`` that concern a carrier or node: its country, meter readings and monthly report.

Source: docs/reference/energy.md.
"""

from pathlib import Path
from typing import Annotated, Any, Final
from urllib.parse import urlencode

import msgspec
import typer

from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.site_energy import set_country
from ledgerd.cli.common.books_client import TIMEOUT_S, connect, download_export
from ledgerd.cli.common.carrier_defaults import Home, open_node_directory
from ledgerd.cli.common.energy_assumptions import print_assumptions
from ledgerd.cli.common.node_or_carrier import NodeUrl, find_node
from ledgerd.cli.common.options import Json, TokenFile
from ledgerd.cli.common.output import escape_unprintable, print_json, print_line, print_rows
from ledgerd.remote import Client

_ALLOCATED: Final = " and allocated by minutes"
_PARTS: Final = {
    "own_servers_metered": f"Own servers, metered{_ALLOCATED}",
    "own_servers": "Own servers, estimated",
    "networks_and_devices": "Networks and devices, estimated",
    "undivided": "Both together in calls of release 1.3, estimated",
}


def country(
    code: Annotated[str, typer.Argument(help="Country of your servers, e.g. DE, or a US state, e.g. US-CA.")],
    home: Home = None,
) -> None:
    """Set your site's country, so that new calls are recorded with energy and CO2e."""
    if (node := open_node_directory(home)) is not None:
        print_assumptions(node.set_country(code, where="CODE"))
        print_line("Restart the node to apply this.")
        return
    carrier = Carrier.open(home)
    with keep_owner(carrier.path):
        print_assumptions(set_country(carrier, code, where="CODE"))
    print_line("A running service applies this within a few seconds.")


def metered(
    month: Annotated[str, typer.Argument(help="Such as 2027-01.")],
    kwh: Annotated[str, typer.Argument(help="Kilowatt-hours, including cooling; an empty string removes the reading.")],
    home: Home = None,
    url: NodeUrl = "",
    token_file: TokenFile = "",
) -> None:
    """Enter the electricity that your own servers used in a month."""
    client = _connect(home, url, token_file)
    _print_report(client.post("/v1/energy/metered", msgspec.json.encode({"month": month, "kwh": kwh})))


def report(
    month: Annotated[
        str,
        typer.Argument(
            help="A month in UTC, a year or a range: 2027-01, 2026 or 2026-04..2027-03. [default: the current month]"
        ),
    ] = "",
    out: Annotated[Path | None, typer.Option(metavar="FILE", help="Write a .csv or .xlsx file.")] = None,
    home: Home = None,
    url: NodeUrl = "",
    token_file: TokenFile = "",
    as_json: Json = False,
) -> None:
    """Show energy and CO2e by customer, or on a node by grid zone, with your own servers apart from the rest."""
    client = _connect(home, url, token_file)
    if out is not None:
        download_export(client, "/v1/energy/export", {"month": month}, out, suffixes=(".csv", ".xlsx"))
    else:
        (print_json if as_json else _print_report)(client.get(f"/v1/energy?{urlencode({'month': month})}"))


def _connect(home: Path | None, url: str, token_file: str) -> Client:
    return find_node(home, url, token_file, timeout_s=TIMEOUT_S) or connect(home)


def _print_report(energy: dict[str, Any]) -> None:
    is_of_node = "zones" in energy
    groups, group = ("zones", "grid_zone") if is_of_node else ("customers", "customer")
    owner = f"{energy['member_id']}, " if is_of_node else ""
    print_line(f"{owner}{energy['month']}, UTC. {energy['estimates']}")
    if [each["month"] for each in energy["months"]] != [energy["month"]]:
        print_line("\nBy month")
        totals = [*((each["month"], each["total"]) for each in energy["months"]), ("total", energy["total"])]
        print_rows([_month_row(month, total) for month, total in totals])
    named = [*((each[group] or "-", each) for each in energy[groups]), ("total", energy["total"])]
    for part, title in _PARTS.items():
        if energy["total"][part] is not None:
            print_line(f"\n{title.removesuffix(_ALLOCATED) if is_of_node else title}")
            print_rows([{group.replace("_", " "): name, **_row(each["seconds"], each[part])} for name, each in named])
            # Warnings go to standard error, which a saved report lacks.
            if part == "own_servers_metered" and (unread := energy["months_without_reading"]):
                print_line(f"The minutes include {', '.join(unread)}, but Wh and CO2e do not, for lack of a reading.")
    if is_of_node:
        print_line("\n".join(["", *energy["assumptions"]]))
    new_calls = energy["new_calls"] if is_of_node else energy["site"]["assumptions"]
    print_line("\nNew calls are estimated as follows:" if new_calls else "")
    for assumption in new_calls or ():
        print_line(f"- {assumption}")
    warnings = energy["left_out"] if is_of_node else [each["text"] for each in energy["left_out"]]
    if new_calls == []:
        warnings.append("Calls are recorded without energy until you run: ledgerctl energy country CODE")
    for warning in warnings:
        typer.echo(escape_unprintable(f"Warning: {warning}"), err=True)


def _month_row(month: str, total: dict[str, Any]) -> dict[str, str | None]:
    def figure(part: str, name: str, unit: int = 1) -> str | None:
        return f"{total[part][name] / unit:.3f}" if total[part] else None

    return {
        "month": month,
        "minutes": f"{total['seconds'] / 60:.1f}",
        "reading, kWh": figure("own_servers_metered", "energy_wh", 1000) or "no reading",
        "reading, kg CO2e": figure("own_servers_metered", "co2e_g", 1000),
        "own servers, estimated Wh": figure("own_servers", "energy_wh"),
        "networks and devices, estimated Wh": figure("networks_and_devices", "energy_wh"),
    }


def _row(seconds: int, part: dict[str, float] | None) -> dict[str, str | None]:
    wh, co2e_g = (f"{part[figure]:.3f}" if part else None for figure in ("energy_wh", "co2e_g"))
    return {"minutes": f"{seconds / 60:.1f}", "Wh": wh, "g CO2e": co2e_g}
