"""Prints declared trunks, their previews, and proposals."""

import shlex
from collections.abc import Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from ledgerd.carrier.mediation.trunks.trunk_views import PricedNumber, TrunkPreview, TrunkProposals
from ledgerd.carrier.mediation.trunks.trunks_file import format_trunk
from ledgerd.cdr.trunks.assigned import Trunk
from ledgerd.cdr.trunks.declarations import TrunkDeclaration
from ledgerd.cli.common.output import escape_unprintable, print_line, print_rows

SHOWN = 30


def print_declared(trunks: Mapping[str, TrunkDeclaration]) -> None:
    """Print a table of trunks."""
    rows = [
        {
            "trunk": name,
            "partner": trunk.partner + " (billed elsewhere)" * trunk.billed_elsewhere,
            "direction": trunk.direction or "both",
            "product": trunk.product or "-",
            "conditions": describe_conditions(trunk),
            "number format": trunk.number_format or "inferred",
        }
        for name, trunk in trunks.items()
    ]
    print_rows(rows, empty="no trunks are declared")


def describe_conditions(trunk: TrunkDeclaration) -> str:
    """Return a trunk's conditions in one line."""
    return ", ".join(f"{option.replace('-', ' ')} {value}" for option, value in _conditions(trunk))


def print_seen(trunks: Sequence[Mapping[str, Any]]) -> None:
    """Print the busiest addresses and fields of recent calls, given each ``SeenTrunk`` as JSON."""
    rows = [
        {
            "seen in calls": format_trunk(Trunk(trunk["field"], trunk["value"], trunk["direction"])),
            "direction": trunk["direction"] or "unknown",
            "calls": trunk["calls"],
            "partner": trunk["partner"] or "-",
        }
        for trunk in trunks[:SHOWN]
    ]
    print_rows(rows, empty="no calls with an address or trunk have arrived yet")
    if len(trunks) > SHOWN:
        print_line(f"and {len(trunks) - SHOWN} more; use --json to see all")


def print_preview(preview: TrunkPreview) -> None:
    """Print what a trunk would do."""
    print_line(f"The trunk matches {preview.matched:,} of {preview.examined:,} held and recent calls.")
    rows = [
        {
            "direction": call.direction,
            "dialled": call.dialled or "-",
            "understood": " or ".join(each.number for each in call.readings) + " (in doubt)" * call.is_in_doubt,
            "seconds": call.seconds,
            "priced": " or ".join(map(_price, call.readings)) or "no rate",
        }
        for call in preview.calls
    ]
    if rows:
        print_rows(rows, empty="")
    if preview.in_doubt:
        print_line(f"Numbers in doubt: {preview.in_doubt:,}. Check the tech prefix and the number format.")
    if preview.taken_from:
        print_line(escape_unprintable(f"It would take calls from: {', '.join(preview.taken_from)}"))
    if preview.ties_with:
        print_line(escape_unprintable(f"Calls would be held because of a tie with: {', '.join(preview.ties_with)}"))
    print_line("Nothing was saved.")


def print_proposals(found: TrunkProposals) -> None:
    """Print the commands that would release the held calls."""
    lines = []
    for question in found.questions:
        example = question.example
        lines.append(f"{question.trunk.partner}: {example.direction} numbers such as {example.dialled} are in doubt.")
        for reading in example.readings:
            command = _command(question.name, replace(question.trunk, number_format=reading.number_format))
            lines += [f"  If it is {reading.number} ({_price(reading)}):", f"    {command} --replace"]
        lines.append("  If it has a tech prefix or another format, assign a trunk with that.")
    for names in found.ties:
        lines.append(f"Calls match {' and '.join(names)} equally well. Add a condition to one of these trunks.")
    for proposal in found.proposals:
        example_text = f", e.g. to {proposal.example}" if proposal.example else ""
        lines.append(f"{proposal.calls:,} {proposal.trunk.direction} call{'s' * (proposal.calls != 1)}{example_text}:")
        lines.append(f"    {_command('NAME', proposal.trunk)}")
    for calls in found.one_sided:
        way, lacking = ("from", "supplier") if calls.direction == "incoming" else ("to", "customer")
        lines.append(
            f"The CDRs name no {lacking} for {calls.calls:,} call{'s' * (calls.calls != 1)} {way} {calls.partner}."
        )
    if found.one_sided:
        lines.append(
            "  If they are transit calls, resend their CDRs with both trunks, or assign a trunk by prefix or field."
        )
        lines += ["  If all such calls are your own subscribers':", "    ledgerctl trunks one-sided own"]
    for line in lines or ["No held call needs a trunk or a number format."]:
        print_line(escape_unprintable(line))


def _price(reading: PricedNumber) -> str:
    return "no rate" if reading.amount is None else f"{reading.destination} {reading.amount} {reading.currency}".strip()


def _conditions(trunk: TrunkDeclaration) -> list[tuple[str, str]]:
    options = [
        *(("address", address) for address in trunk.address),
        ("port", str(trunk.port or "")),
        ("tech-prefix", trunk.tech_prefix),
        *(("field", f"{name}={pattern}") for name, pattern in trunk.fields.items()),
        ("since", trunk.since),
        ("until", trunk.until),
    ]
    return [(option, value) for option, value in options if value]


def _command(name: str, trunk: TrunkDeclaration) -> str:
    options = [("direction", trunk.direction), ("product", trunk.product)]
    options += [*_conditions(trunk), ("number-format", trunk.number_format)]
    return f"ledgerctl trunks add {trunk.partner or 'PARTNER'} {name} " + " ".join(
        f"--{key} {shlex.quote(value)}" for key, value in options if value
    )
