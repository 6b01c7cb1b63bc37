"""What commands print about the site's country and the energy of calls."""

from collections.abc import Mapping
from typing import Any

from ledgerd.cli.common.output import print_line
from ledgerd.records.energy.energy_defaults import SITE_BASIS, describe_assumptions
from ledgerd.setup.config.energy_options import parse_energy_profile


def print_assumptions(energy: Mapping[str, Any]) -> None:
    """Print how calls are estimated with a table ``[energy]``."""
    if (profile := parse_energy_profile(energy, carbon_basis=SITE_BASIS)) is not None:
        print_line("The energy and CO2e of new calls are estimated as follows:")
        for assumption in describe_assumptions(profile):
            print_line(f"- {assumption}")
