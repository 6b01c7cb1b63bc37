"""The carrier's site: its country in ``agent.toml``, and the electricity that its meter showed each month.

Source: docs/reference/energy.md, "Set it up" and "Metered energy".
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any, Final

import msgspec

from ledger.errors import ConfigError, FieldError, StoreError
from ledger.storage.durable_files import disk_errors, read_json_file, replace_file
from ledger.texts import Setting
from ledgerd.base.runtime.toml_tables import parse_toml, toml_text
from ledgerd.base.runtime.toml_writer import update_toml
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.intake.config.energy_options import energy_in_country, parse_energy_profile

WH_PER_KWH: Final = 1_000
_KWH: Final = re.compile(r"[0-9]{1,9}(?:\.[0-9]{1,3})?", re.ASCII)


class MeterReading(msgspec.Struct, frozen=True):
    """The electricity that the carrier's own servers used in one month, with the grid that supplied it."""

    wh: Annotated[int, msgspec.Meta(ge=0)]
    grid_zone: str
    intensity_table: str
    intensity_mg_per_kwh: int


def parse_kwh(text: str) -> int:
    """Return an amount of kilowatt-hours in watt-hours. Raises FieldError."""
    if not _KWH.fullmatch(text.strip()):
        expected = "a number with a decimal point and no thousands separator, e.g. 1250.5"
        raise FieldError("invalid amount of energy", where=Setting("kwh"), expected=expected, actual=text[:40])
    return int(Decimal(text) * WH_PER_KWH)


def read_meter_readings(carrier: Carrier) -> dict[str, MeterReading]:
    """Return the readings by month, such as ``2027-01``. Raises StoreError."""
    path = carrier.metered_energy
    hint = "Restore the file, or delete it and enter the readings again"
    damaged = StoreError("the meter readings are damaged", where=str(path), hint=hint)
    return read_json_file(path, dict[str, MeterReading], damaged) or {}


def save_meter_readings(carrier: Carrier, readings: Mapping[str, MeterReading]) -> None:
    """Replace all readings. Raises StoreError."""
    _replace(carrier.metered_energy, msgspec.json.encode(readings, order="sorted"))


def set_country(carrier: Carrier, country: str, *, where: str | Setting) -> dict[str, Any]:
    """Set the country in ``agent.toml``, and return its table ``[energy]``. Raises ConfigError or StoreError."""
    path = carrier.agent_config
    with disk_errors(path):
        text = toml_text(path.read_bytes(), str(path)) if path.exists() else ""
    settings = parse_toml(text, str(path))
    energy = energy_in_country(settings.get("energy", {}), country, where=where)
    check_on_chains(carrier, energy, where=where)
    _replace(path, update_toml(text, settings | {"energy": energy}).encode())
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


def _replace(path: Path, contents: bytes) -> None:
    with disk_errors(path):
        mode = path.stat().st_mode & 0o777 if path.exists() else 0o600
        replace_file(path, contents)
        path.chmod(mode)
