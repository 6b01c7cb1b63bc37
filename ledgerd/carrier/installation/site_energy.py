"""The carrier's site: its country in ``agent.toml``.

Source: docs/reference/energy.md, "Set it up".
"""

from collections.abc import Mapping
from typing import Any

from ledger.errors import ConfigError
from ledger.storage.durable_files import disk_errors, is_present
from ledger.texts import Setting
from ledgerd.base.runtime.toml_tables import parse_toml, toml_text
from ledgerd.base.runtime.toml_writer import update_toml
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.governance.levels.meter_readings import replace_keeping_mode
from ledgerd.setup.config.energy_options import energy_in_country, parse_energy_profile


def set_country(carrier: Carrier, country: str, *, where: str | Setting) -> dict[str, Any]:
    """Set the country in ``agent.toml``, and return its table ``[energy]``. Raises ConfigError or StoreError."""
    path = carrier.agent_config
    with disk_errors(path):
        text = toml_text(path.read_bytes(), str(path)) if is_present(path) else ""
    settings = parse_toml(text, str(path))
    energy = energy_in_country(settings.get("energy", {}), country, where=where)
    check_on_chains(carrier, energy, where=where)
    replace_keeping_mode(path, update_toml(text, settings | {"energy": energy}).encode())
    return energy


def check_on_chains(carrier: Carrier, energy: Mapping[str, Any], *, where: str | Setting) -> None:
    """Raise ConfigError if one of the carrier's chains could not start with a table ``[energy]``."""
    for chain in carrier.chains():
        if not chain.is_closed:
            genesis = chain.read_genesis()
            try:
                parse_energy_profile(energy, carbon_basis=genesis.parameters.carbon_basis, rules=genesis.rules)
            except ConfigError:
                what = f"the chain {chain.name} has no carbon intensity for this country"
                raise ConfigError(what, where=where, actual=energy["grid_zone"]) from None
