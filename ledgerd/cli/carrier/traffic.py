"""``ledgerctl traffic``: the figures of the Traffic page, through the running service.

Source: docs/settle/traffic.md.
"""

from pathlib import Path
from typing import Annotated, Any
from urllib.parse import urlencode

import typer

from ledgerd.cli.common.books_client import connect, parse_range, save_export
from ledgerd.cli.common.carrier_defaults import Home
from ledgerd.cli.common.options import Json
from ledgerd.cli.common.output import escape_unprintable, print_json, print_line, print_rows

_GROUPINGS = (
    "customer, customer-trunk, product, supplier, supplier-trunk, supplier-product, destination, hour, day or month"
)


def traffic(
    period: Annotated[str, typer.Argument(help="Month, week, day or range, in UTC. [default: the last 7 days]")] = "",
    *,
    by: Annotated[
        str, typer.Option(metavar="NAMES", help=f"Group by {_GROUPINGS}. Separate several with commas.")
    ] = "destination",
    customer: Annotated[str, typer.Option(metavar="NAME", help="Only calls from this partner.")] = "",
    customer_trunk: Annotated[str, typer.Option(metavar="NAME", help="Only calls that came over this trunk.")] = "",
    product: Annotated[str, typer.Option(metavar="NAME", help="Only calls sold as this product.")] = "",
    supplier: Annotated[str, typer.Option(metavar="NAME", help="Only calls to this partner.")] = "",
    supplier_trunk: Annotated[str, typer.Option(metavar="NAME", help="Only calls that left over this trunk.")] = "",
    supplier_product: Annotated[str, typer.Option(metavar="NAME", help="Only calls bought as this product.")] = "",
    destination: Annotated[str, typer.Option(metavar="NAME", help="Only calls to this destination.")] = "",
    prefix: Annotated[str, typer.Option(metavar="DIGITS", help="Only calls to numbers with this prefix.")] = "",
    currency: Annotated[str, typer.Option(metavar="CODE", help="Convert amounts to this currency.")] = "",
    sort: Annotated[
        str, typer.Option(metavar="FIGURE", help="Such as margin or asr; after a minus, descending.")
    ] = "-attempts",
    limit: Annotated[int, typer.Option(min=1, help="Maximum number of groups to print.")] = 50,
    out: Annotated[Path | None, typer.Option(metavar="FILE", help="Write all groups to a .csv or .xlsx file.")] = None,
    home: Home = None,
    as_json: Json = False,
) -> None:
    """Show quality, margin and energy across all partners.

    Example: ledgerctl traffic 2027-01 --by supplier --prefix 447
    """
    query: dict[str, Any] = {
        "by": by, "sort": sort, "currency": currency, "destination": destination, "prefix": prefix,
        "customer": customer, "customer_trunk": customer_trunk, "product": product,
        "supplier": supplier, "supplier_trunk": supplier_trunk, "supplier_product": supplier_product,
        **(parse_range(period) if period else {}),
    }  # fmt: skip
    if out is not None:
        save_export(home, "/v1/traffic/export", query, out, suffixes=(".csv", ".xlsx"))
        return
    report = connect(home).get(f"/v1/traffic?{urlencode(query | {'limit': limit})}")
    if as_json:
        print_json(report)
    else:
        _print_report(report)


def _print_report(report: dict[str, Any]) -> None:
    total = report["total"]
    groups = report["groups"]
    print_line(f"{report['first_day']} to {report['last_day']}, UTC. Amounts are in {report['currency']}.")
    if total["attempts"]:
        title = ", ".join(groups[0]["key"]) if groups else "calls"
        named = [
            *((", ".join(value or "-" for value in each["key"].values()), each) for each in groups),
            ("total", total),
        ]
        scales = [each["scale"] for each in total["mos"]]
        print_rows([{title: name, **_quality_cells(each, scales)} for name, each in named])
        print_line("")
        print_rows([{title: name, **_money_cells(each)} for name, each in named])
        for number, scale in enumerate(scales, 1):
            print_line(f"MOS {number}: {scale}")
        if scales and report["mos_side"]:
            print_line(f"The MOS is that of the {report['mos_side']}'s own side, except for the share of whole calls.")
    else:
        print_line("No calls match.")
    for method in report["energy"]:
        servers = "" if method["server_wh"] is None else ", of which your own servers {server_wh:.2f} Wh"
        line = "Energy: {energy_wh:.2f} Wh by {method}, {boundary}, {grid_zone}, {intensity_table}, estimated" + servers
        print_line(line.format(**method))
    if report["group_count"] > len(groups):
        print_line(f"Showing {len(groups):,} of {report['group_count']:,} groups; use --limit or --out for more.")
    for omission in report["left_out"]:
        typer.echo(escape_unprintable(f"Warning: {omission['text']}"), err=True)


def _quality_cells(figures: dict[str, Any], scales: list[str]) -> dict[str, Any]:
    names = {"ASR %": "asr_percent", "NER %": "ner_percent", "ACD s": "acd_seconds", "PDD ms": "post_dial_ms"}
    cells = {"attempts": figures["attempts"]} | {title: figures[name] for title, name in names.items()}
    measured = {each["scale"]: f"{each['mean']:.2f} ({each['bad_percent']})" for each in figures["mos"]}
    cells |= {f"MOS {number} (bad %)": measured.get(scale) for number, scale in enumerate(scales, 1)}
    return cells | {"whole call %": figures["whole_call_percent"], "no MOS %": figures["unmeasured_percent"]}


def _money_cells(figures: dict[str, Any]) -> dict[str, Any]:
    return {
        "minutes": f"{figures['seconds'] / 60:.1f}",
        **{name: figures[name] for name in ("revenue", "cost", "margin")},
        "cost/min": figures["cost_per_minute"],
        "Wh": None if figures["energy_wh"] is None else f"{figures['energy_wh']:.2f}",
        "g CO2e": None if figures["co2e_g"] is None else f"{figures['co2e_g']:.2f}",
    }
