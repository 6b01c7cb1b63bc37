"""Reads the level that the options of ``ledgerctl level propose`` and ``try`` describe.

Source: docs/operate/service-levels.md, "Evidence and floors".
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated, Any, Final

import typer

from ledger.errors import ConfigError, FieldError
from ledger.models.carbon import intensity_mg_per_kwh
from ledgerd.cli.common.options import refuse_unused_options
from ledgerd.governance.level_terms import CARBON_FIELD, DEFAULT_POWER_MW, Safeguards, uses_energy
from ledgerd.governance.service_level import Level, make_level, make_levels, parse_limit, tested_paths
from ledgerd.records.energy.energy_defaults import find_intensity_table, zone_or_country

ARGUMENTS: Final = {"name": "NAME", "bad": "BAD", "of": "--of", "max": "--max", "cleanest_grid": "--cleanest-grid"}
_AMOUNT: Final = r"([0-9]{1,4}(?:\.[0-9]{1,3})?) ?"


@dataclass(frozen=True, slots=True)
class SafeguardOptions:
    """The options that say what a level requires of the figures."""

    is_waived: Annotated[
        bool,
        typer.Option("--waive-evidence", help="Accept a MOS, loss, jitter or delay without packet counts or samples."),
    ] = False
    unmeasured: Annotated[
        str,
        typer.Option(
            metavar="PERCENT",
            help="Leave out up to this share of records without quality and energy, e.g. 50% for billed transit.",
        ),
    ] = ""
    least_power: Annotated[
        str,
        typer.Option(
            metavar="WATTS",
            help="Energy or carbon: calls that assume less for the device and the network are bad. [default: 2.5W]",
        ),
    ] = ""
    cleanest_grid: Annotated[
        str,
        typer.Option(
            metavar="ZONE",
            help="Required for carbon: calls that claim a cleaner grid are bad. A zone such as FR, or g/kWh, as 40g.",
        ),
    ] = ""

    @property
    def least_power_mw(self) -> int:
        """Return the floor of the device and the network. Raises ConfigError."""
        if not self.least_power:
            return DEFAULT_POWER_MW
        if (power_mw := _thousandths(self.least_power, "W")) is None:
            raise ConfigError("invalid power", where="--least-power", expected="e.g. 2.5W", actual=self.least_power)
        return power_mw


def parse_levels(
    name: str, bad: str, *, limit: str, of: str, options: SafeguardOptions, get: Callable[[str], Any]
) -> list[Level]:
    """Return the level for the node's chain, and that on its unmeasured records, if any. Raises ConfigError."""
    unmeasured_ppm = None
    try:
        if options.unmeasured:
            unmeasured_ppm = parse_limit(options.unmeasured)
    except FieldError as error:
        raise ConfigError.from_error(error, where="--unmeasured") from None
    energy_options = {"--least-power": options.least_power, "--cleanest-grid": options.cleanest_grid}
    try:
        # Made first, so that a mistake is reported without a node.
        own = make_level(name, bad, parse_limit(limit), of, is_own_chain=True)
        safeguards = Safeguards(not options.is_waived, options.least_power_mw, None, unmeasured_ppm)
        fields = tested_paths(own)
        if not uses_energy(fields):
            refuse_unused_options("the level tests neither energy nor carbon", energy_options)
        elif CARBON_FIELD not in fields:
            refuse_unused_options("the level does not test carbon", {"--cleanest-grid": options.cleanest_grid})
        if get("/v1/governance").get("is_own_chain"):
            unused = {**energy_options, "--waive-evidence": options.is_waived, "--unmeasured": options.unmeasured}
            refuse_unused_options("a level on a carrier's own chain needs no evidence", unused)
            return [own]
        if options.cleanest_grid:
            intensity = _parse_grid(options.cleanest_grid, get("/v1/decisions"))
            safeguards = safeguards._replace(least_intensity_mg_per_kwh=intensity)
        return make_levels(name, bad, own.max_ppm, of, safeguards)
    except FieldError as error:
        raise ConfigError.from_error(error, where=ARGUMENTS.get(error.where, error.where)) from None


def _thousandths(text: str, unit: str) -> int | None:
    match = re.fullmatch(_AMOUNT + unit, text.strip())
    return None if match is None else int(Decimal(match[1]) * 1_000)


def _parse_grid(text: str, state: dict[str, Any]) -> int:
    """Return an intensity in mg per kWh. state: the node's answer to ``/v1/decisions``."""
    if (intensity := _thousandths(text, "g(?:/kWh)?")) is not None:
        return intensity
    basis = state["parameters"]["carbon_basis"]
    pinned = [table["table_id"] for table in state["rules"]["tables"]]
    zone = zone_or_country(text.strip().upper(), basis, pinned)
    table_id = find_intensity_table(zone, basis, pinned)
    if table_id is None:
        expected = "a zone such as FR, or grams of CO2e per kWh, such as 40g"
        hint = f"See ledgerctl energy zones --basis {basis}"
        raise ConfigError("the chain has no carbon intensity for this zone", "--cleanest-grid", expected, text, hint)
    return intensity_mg_per_kwh(table_id, zone) or 0
