"""``ledgerctl energy``, the ``[energy]`` table, and what the guide shows of both."""

import json
import shlex
from pathlib import Path

import pytest
from typer.testing import CliRunner

from ledger.cdr import DeviceClass
from ledger.errors import ConfigError
from ledger.rules.ruleset import default_rule_set_pin
from ledgerd.cli.ledgerctl import app
from ledgerd.records.energy.energy_defaults import DEVICES
from ledgerd.setup.config.energy_options import parse_energy_profile

GUIDE = (Path(__file__).parents[4] / "docs" / "reference" / "energy.md").read_text()


def run(*arguments: str) -> str:
    """Run ``ledgerctl`` and return what it prints."""
    done = CliRunner().invoke(app, arguments, env={"COLUMNS": "200"})
    assert done.exit_code == 0, done.output
    return done.stdout


def test_command_output_matches_the_guide() -> None:
    blocks = [block.split("\n\n")[0] for block in GUIDE.split("    $ ledgerctl ")[1:]]
    assert len(blocks) == 3
    for block in blocks:
        command, *expected = block.splitlines()
        printed = run(*shlex.split(command))
        assert [line.split() for line in printed.splitlines()] == [line.split() for line in expected]


@pytest.mark.parametrize(
    ("options", "units", "oslo", "warsaw"),
    [
        ("--server-mw 1 --duration 1", ["mJ", "ug", "CO2e"], ["6", "0"], ["6", "1"]),
        ("--server-mw 850", ["J", "mg", "CO2e"], ["306.7", "2.395"], ["306.7", "50.144"]),
        ("--server-mw 850000 --duration 3600", ["MJ", "g", "CO2e"], ["6.120", "47.787"], ["6.120", "1000.622"]),
    ],
)
def test_pops_table_scales_its_units_to_the_values(
    options: str, units: list[str], oslo: list[str], warsaw: list[str]
) -> None:
    printed = run("energy", "pops", "--pop", "oslo=NO", "--pop", "warsaw=PL", *options.split())
    head, first, second, _basis = (line.split() for line in printed.splitlines())
    assert (head[5:], first[5:], second[5:]) == (units, oslo, warsaw)


def test_every_default_is_in_the_guide_with_year_and_source() -> None:
    for device_class, default in DEVICES.items():
        row = next(line for line in GUIDE.splitlines() if line.startswith(f"| `{device_class.name.lower()}` |"))
        assert f"| {default.power_mw:,} |" in row
        assert str(default.year) in row
        assert default.network_method.name.lower() in row
        assert default.boundary.name.lower() in row


def test_defaults_and_zones_as_json() -> None:
    assert {row["device_class"] for row in json.loads(run("energy", "defaults", "--json"))} == {
        device_class.name.lower() for device_class in DeviceClass
    }
    zones = json.loads(run("energy", "zones", "--basis", "direct", "--json"))
    assert {"US-CA", "GB"} <= {row["zone"] for row in zones}
    assert [row["mg_per_kwh"] for row in zones] == sorted(row["mg_per_kwh"] for row in zones)


def test_device_class_and_grid_zone_are_enough_for_a_profile() -> None:
    profile = parse_energy_profile({"device_class": "smartphone", "grid_zone": "GB"}, carbon_basis="direct")
    assert profile is not None
    assert (profile.device_mw, profile.server_mw, profile.intensity_table) == (1_000, 0, "desnz-2025")
    table = {"device_class": "phone", "grid_zone": "GB", "device_mw": 3_200, "intensity_table": "ember-2026"}
    named = parse_energy_profile(table, carbon_basis="lifecycle")
    assert named is not None
    assert (named.device_mw, named.intensity_table) == (3_200, "ember-2026")


@pytest.mark.parametrize(
    ("version", "basis", "found"),
    [
        (3, "lifecycle", ("US-TX", "ember-us-2026")),
        (2, "lifecycle", ("US", "ember-2026")),
        (2, "direct", ("US-TX", "egrid-2023")),
    ],
)
def test_us_state_falls_back_to_its_country_without_a_pinned_table(
    version: int, basis: str, found: tuple[str, str]
) -> None:
    rules = default_rule_set_pin(basis, version)
    profile = parse_energy_profile({"device_class": "phone", "grid_zone": "US-TX"}, carbon_basis=basis, rules=rules)
    assert profile is not None
    assert (profile.grid_zone, profile.intensity_table) == found


def test_conference_network_energy_depends_on_the_topology() -> None:
    """An hour of 1 Mbit/s a stream between four: at 50 nJ a bit 180 J for each stream on each line."""
    found = json.loads(run("energy", "conference", "--participants", "4", "--kbps", "1000", "--json"))
    assert {one["topology"]: one["network_mj"] for one in found} == {
        "mesh": 4 * 6 * 180_000,
        "mcu": 4 * 2 * 180_000,
        "sfu": 4 * 4 * 180_000,
    }


def test_phone_power_includes_energy_star_feature_allowances() -> None:
    """Version 3.0: 2.0 W, 2.5 W for a conference telephone; a port 1.0 W, a handset 0.3 W, a proxy 0.3 or 0.5 W."""
    for device_class, features, power_mw in (
        ("phone", [], 2_000),
        ("phone", ["gigabit", "proxy"], 3_300),
        ("phone", ["handset", "handset", "proxy-wake"], 3_100),
        ("conference", ["gigabit"], 3_500),
    ):
        table = {"device_class": device_class, "grid_zone": "GB", "device_features": features}
        profile = parse_energy_profile(table, carbon_basis="lifecycle")
        assert profile is not None
        assert profile.device_mw == power_mw


PHONE = {"device_class": "phone", "grid_zone": "GB"}


@pytest.mark.parametrize(
    ("table", "where"),
    [
        ({**PHONE, "device_features": ["fax"]}, "device_features"),
        ({**PHONE, "device_features": ["proxy", "proxy-wake"]}, "device_features"),
        ({**PHONE, "device_features": ["gigabit", "gigabit"]}, "device_features"),
        ({**PHONE, "device_features": 1}, "energy.device_features"),
        ({**PHONE, "device_features": [], "device_mw": 3_000}, "energy.device_features"),
        ({**PHONE, "device_class": "laptop", "device_features": ["gigabit"]}, "device_class"),
        ({"device_class": "phone"}, "energy.grid_zone"),
        ({"grid_zone": "GB"}, "energy.device_class"),
        ({"device_class": "phone", "grid_zone": "XX"}, "grid_zone"),
        ({"device_class": "phone", "grid_zone": "GB", "colour": 1}, "energy.colour"),
        ({"device_class": "fax", "grid_zone": "GB"}, "energy.device_class"),
    ],
)
def test_table_error_names_the_fault(table: dict[str, object], where: str) -> None:
    with pytest.raises(ConfigError) as caught:
        parse_energy_profile(table, carbon_basis="lifecycle")
    assert caught.value.where == where
