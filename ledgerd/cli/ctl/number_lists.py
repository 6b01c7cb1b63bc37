"""``ledgerctl numbers list|who``: show who serves a telephone number, where to send its calls, and warnings about it.

Source: docs/operate/numbers.md, "Telephone numbers on the chain".
"""

from typing import Annotated, Any, Final
from urllib.parse import urlencode

import typer

from ledger.number_entries import PREFIX_DIGITS_MAX
from ledgerd.call_verification.prefixes import format_prefix, parse_digits
from ledgerd.cli.common.formatting import format_time
from ledgerd.cli.common.options import NodeQueryOptions, expand_option_classes
from ledgerd.cli.common.output import print_rows
from ledgerd.remote import Client

REASONS: Final = {
    "forged": "these numbers are used as spoofed caller IDs",
    "one-ring": "these numbers ring once and hang up, to trick people into calling back",
    "pumped": "calls to these numbers are made only to generate fees",
    "test-calls": "these numbers are used to test which calls get through",
    "nuisance": "many unwanted calls come from these numbers",
    "hijacked": "these numbers are used to abuse a telephone system",
}


@expand_option_classes
def list_numbers(
    node: NodeQueryOptions,
    member: Annotated[str, typer.Option("--member", metavar="NAME", help="Show only entries for this member.")] = "",
    prefix: Annotated[
        str, typer.Option("--prefix", metavar="PREFIX", help="Show only numbers that begin with these digits.")
    ] = "",
) -> None:
    """Show number ranges and the members that serve them, pending grants, points of interconnection and warnings."""
    client = node.client()
    begin = parse_digits(prefix, where="--prefix") if prefix else ""
    found = {
        "ranges": fetch_ranges(client, member, begin),
        "wishes": client.get("/v1/numbers/wishes")["wishes"],
        "points": client.get("/v1/numbers/points")["points"],
        "warnings": client.get("/v1/numbers/warnings")["warnings"],
    }
    for name in ("wishes", "warnings"):
        found[name] = [one for one in found[name] if one["prefix"].startswith(begin)]
    if member:
        found["wishes"] = [one for one in found["wishes"] if member in (one["member_id"], *one["wanted_by"])]
        found["points"] = {name: points for name, points in found["points"].items() if name == member}
        found["warnings"] = [one for one in found["warnings"] if one["member_id"] == member]
    _print_numbers(node.return_or_print_json(found))


def fetch_ranges(client: Client, member: str, prefix: str) -> list[dict[str, Any]]:
    """Return all number ranges that begin with a prefix. member: only those of this member; empty: of all members."""
    asked = {name: value for name, value in (("member_id", member), ("under", prefix)) if value}
    found: list[dict[str, Any]] = []
    while True:
        # The range of all numbers comes first, and has no digits.
        behind = {"after": found[-1]["prefix"]} if found else {}
        answer = client.get(f"/v1/numbers?{urlencode({**asked, **behind})}")
        found += answer["ranges"]
        if not answer["is_more"]:
            return found


def _print_numbers(numbers: dict[str, Any]) -> None:
    ranges = [
        {
            "numbers": format_prefix(one["prefix"]),
            "served by": one["member_id"],
            "announces all calls": bool(one["announces_all"]),
            "granted by": one["granted_by"] or "member vote",
        }
        for one in numbers["ranges"]
    ]
    print_rows(ranges, empty="no numbers have been granted")
    wishes = [
        {
            "numbers": format_prefix(one["prefix"]),
            "to be served by": one["member_id"] or "no member",
            "approved by": ", ".join(one["wanted_by"]),
            "weight": f"{one['weight']} of {one['weight_needed']}",
            "until": format_time(one["until_ms"]),
        }
        for one in numbers["wishes"]
    ]
    points = [
        {"member": name, **interconnection_row(one)} for name, points in numbers["points"].items() for one in points
    ]
    warnings = [{"numbers": format_prefix(one["prefix"]), **warning_row(one)} for one in numbers["warnings"]]
    for rows in (wishes, points, warnings):
        if rows:
            typer.echo("")
            print_rows(rows)


def interconnection_row(point: dict[str, Any]) -> dict[str, Any]:
    """Return a point of interconnection as a table row."""
    return {
        "interconnection address": point["address"],
        "name": point["name"],
        "zone": point["grid_zone"] or None,
        "concurrent calls": point["capacity"].replace("_", " "),
    }


def warning_row(warning: dict[str, Any]) -> dict[str, Any]:
    """Return a warning as a table row."""
    return {
        "reported by": warning["member_id"],
        "reason": REASONS[warning["reason"].replace("_", "-")],
        "until": format_time(warning["until_ms"]),
    }


@expand_option_classes
def lookup(
    number: Annotated[str, typer.Argument(help="Phone number with its country code, e.g. +44 20 7183 8750.")],
    node: NodeQueryOptions,
) -> None:
    """Show which member serves a number, its points of interconnection, and any warnings about the number."""
    # The node needs only these digits, and must not learn the whole number.
    digits = parse_digits(number, where="NUMBER")[:PREFIX_DIGITS_MAX]
    answer = node.get(f"/v1/numbers/{digits}")
    held = answer["range"]
    if held is None:
        typer.echo("No member serves this number")
    else:
        announces = (
            "announces every call from this range"
            if held["announces_all"]
            else "does not announce all calls from this range"
        )
        by = held["granted_by"] or "member vote"
        typer.echo(
            f"{held['member_id']} serves this number as part of the range {format_prefix(held['prefix'])}, "
            f"granted by {by}"
        )
        typer.echo(f"{held['member_id']} {announces}")
    for rows in (
        [interconnection_row(one) for one in answer["points"]],
        [warning_row(one) for one in answer["warnings"]],
    ):
        if rows:
            typer.echo("")
            print_rows(rows)
