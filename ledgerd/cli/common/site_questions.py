"""The country of a new node or carrier, and the region of its national numbers: from options, or else asked for."""

import sys
from collections.abc import Callable
from typing import Annotated, Any, NamedTuple

import typer

from ledger.errors import ConfigError
from ledgerd.setup.config.energy_options import energy_in_country
from ledgerd.setup.config.option_values import parse_country_code
from ledgerd.setup.config.options import SITE_COUNTRY_HELP

Country = Annotated[str, typer.Option("--country", "--site-country", metavar="CODE", help=SITE_COUNTRY_HELP)]
Region = Annotated[str, typer.Option(metavar="CODE", help="Country of phone numbers in national format, e.g. GB.")]
NONE = "none"


class Site(NamedTuple):
    """The table ``[energy]`` and the option ``region``; each is empty if it was not given."""

    energy: dict[str, Any]
    region: str


def choose_site(country: str, region: str) -> Site:
    """Return the settings for these options. On a terminal, ask for those that are missing. Raises ConfigError."""
    energy = _parse_country(country, "--country") if country else {}
    region = _parse_region(region, "--region")
    if sys.stdin.isatty() and sys.stderr.isatty():
        question = "Country of your servers, for the energy and CO2e of calls (e.g. GB or US-CA)"
        energy = energy or _ask(question, NONE, _parse_country) or {}
        offered = energy.get("grid_zone", "").partition("-")[0] or NONE
        region = region or _ask("Country of phone numbers in national format", offered, _parse_region) or ""
    return Site(energy, region)


def _parse_country(text: str, where: str) -> dict[str, Any]:
    return energy_in_country({}, text, where=where)


def _parse_region(text: str, where: str) -> str:
    return parse_country_code(text.strip().upper(), where=where)


def _ask[T](question: str, default: str, parse: Callable[[str, str], T]) -> T | None:
    while (typed := typer.prompt(question, default=default, err=True).strip()).lower() != NONE:
        try:
            return parse(typed, "")
        except ConfigError as error:
            typer.echo(f"{error.sentence()}. To set it later, enter {NONE}", err=True)
    return None
