"""From naming the country to a month's energy by customer, compared with figures calculated from the manual."""

import csv
import io
import json
import tomllib
from datetime import timedelta

import pytest
from typer.testing import CliRunner

from ledgerd.cli import ledgerctl
from tests.integration.carrier.backoffice.trunks.transit_kit import DAY, NOON, cdr, transit_carrier
from tests.integration.service.whole_way_kit import RefusedError

MONTH = DAY[:7]
ADDRESSES = {"beta": "10.0.1.1", "gamma": "10.0.1.2", "delta": "10.0.1.3"}
SERVER_W, OTHER_W = 0.1 * 2, 1.5 + 1
GB_G_PER_WH = 0.21741


def call_from(customer, number, seconds):
    return cdr(number, seconds, src_ip=ADDRESSES[customer], dst_ip=ADDRESSES["delta"])


def footprint(wh):
    return pytest.approx({"energy_wh": wh, "co2e_g": wh * GB_G_PER_WH}, rel=1e-4)


def test_calls_have_energy_once_the_country_is_set_and_a_reading_is_allocated_by_minutes(tmp_path):
    with transit_carrier(tmp_path) as alpha:
        for name, address in ADDRESSES.items():
            alpha.request("PUT", f"/v1/declared-trunks/{name}", {"partner": name, "address": [address]})
        alpha.advance(3)
        alpha.post_cdrs([call_from("beta", 0, 600)])
        alpha.wait_until_idle()
        assert not alpha.request("GET", "/v1/chains")["has_country"]
        for path, body in (("country", {"country": "UK"}), ("metered", {"month": MONTH, "kwh": "1"})):
            with pytest.raises(RefusedError, match=r"^400.*country"):
                alpha.request("POST", f"/v1/energy/{path}", body)

        site = alpha.request("POST", "/v1/energy/country", {"country": "gb"})
        alpha.post_cdrs([call_from("beta", 20, 1_800)])
        row = f"{NOON:%F} 15:00:00,+33199001234,+442079460999,1200,{ADDRESSES['gamma']},{ADDRESSES['delta']}"
        imported = alpha.import_file(
            f"Answer Time,Calling Number,Called Number,Duration (s),Orig IP,Term IP\n{row}\n",
            choices={"timezone": "UTC"},
        )
        assert (imported["calls"], imported["questions"]) == (1, [])
        alpha.wait_until_idle()
        assert alpha.request("GET", "/v1/chains")["has_country"]
        assert "GB, 217 g CO2e per kWh" in site["assumptions"][-1]

        for body in ({"kwh": "1,250"}, {"kwh": "-1"}, {"month": "2199-01"}, {"month": "2027-13"}):
            with pytest.raises(RefusedError, match=r"^400"):
                alpha.request("POST", "/v1/energy/metered", {"month": MONTH, "kwh": "1"} | body)
        printed = alpha.command("energy", "metered", MONTH, "1.0")
        assert "Own servers, metered and allocated by minutes" in printed
        assert "The estimates exclude 1 answered call" in printed
        alpha.restart()
        report = json.loads(alpha.command("energy", "report", MONTH, "--json"))
        expected = [("beta", 667, 1_800), ("gamma", 333, 1_200), ("", 1_000, 3_000)]
        for shown, (name, metered_wh, seconds) in zip([*report["customers"], report["total"]], expected, strict=True):
            assert (shown["customer"], shown["undivided"]) == (name, None)
            assert shown["own_servers_metered"] == footprint(metered_wh)
            assert shown["own_servers"] == footprint(SERVER_W * seconds / 3600)
            assert shown["networks_and_devices"] == footprint(OTHER_W * seconds / 3600)
        assert alpha.request("GET", f"/v1/traffic?first_day={DAY}")["energy"] == report["methods"]

        alpha.command("energy", "report", MONTH, "--out", file := tmp_path / "energy.csv")
        first, _ = csv.DictReader(io.StringIO(file.read_text("utf-8-sig")))
        assert (first["own_servers_metered_allocated_wh"], first["own_servers_estimated_wh"]) == ("667", "0.1")
        assert "is estimated" in first["notes_on_all_rows"]
        check_range_adds_up_its_months(alpha, report, tmp_path / "range.csv")
        assert alpha.request("POST", "/v1/energy/metered", {"month": MONTH, "kwh": ""})["reading"] is None


def check_range_adds_up_its_months(alpha, month_report, file):
    """The month has calls and a reading of 1 kWh. Of the two before it, the first gets a reading without calls."""
    second = NOON.replace(day=1) - timedelta(1)
    first, second = f"{second.replace(day=1) - timedelta(1):%Y-%m}", f"{second:%Y-%m}"
    alpha.command("energy", "metered", first, "2.5")
    period = f"{first}..{MONTH}"
    report = json.loads(alpha.command("energy", "report", period, "--json"))
    readings = [(each["month"], each["reading"] and each["reading"]["wh"]) for each in report["months"]]
    assert readings == [(first, 2_500), (second, None), (MONTH, 1_000)]
    assert report["total"]["own_servers_metered"] == footprint(3_500)
    assert report["months_without_reading"] == [second]
    assert (report["customers"], report["methods"]) == (month_report["customers"], month_report["methods"])
    printed = alpha.command("energy", "report", period)
    assert f"which have no reading: {second}." in printed
    assert f"The minutes include {second}, but Wh and CO2e do not" in printed
    assert f"not allocated for lack of minutes: {first}." in printed
    alpha.command("energy", "report", period, "--out", file)
    rows = list(csv.DictReader(io.StringIO(file.read_text("utf-8-sig"))))
    metered = [(row["month"], row["own_servers_metered_allocated_wh"].removesuffix(".0")) for row in rows]
    assert metered == [(first, "2500"), (second, ""), (MONTH, "667"), (MONTH, "333"), ("total", "3500")]
    last_year = alpha.request("GET", f"/v1/energy?month={NOON.year - 1}")["months"]
    assert [each["month"] for each in last_year] == [f"{NOON.year - 1}-{month:02}" for month in range(1, 13)]
    assert alpha.request("GET", f"/v1/energy?month={NOON.year}")["total"]["seconds"] == 3_600
    for invalid in (f"{MONTH}..{first}", "2000..2100", "2026..", "2026-1", "2025..2026..2027"):
        with pytest.raises(RefusedError, match=r"^400"):
            alpha.request("GET", f"/v1/energy?month={invalid}")


def test_init_connect_and_energy_take_the_country_and_keep_other_settings(tmp_path):
    home, calls = tmp_path / "alpha", tmp_path / "cdrs.jsonl"
    calls.write_text(json.dumps(cdr(0, 60)) + "\n")

    def run(program, *words):
        return CliRunner().invoke(program.app, [*map(str, words), "--home", str(home)])

    def energy():
        return tomllib.loads((home / "agent.toml").read_text())["energy"]

    assert run(ledgerctl, "init", "alpha", "--country", "Europe").exit_code != 0
    assert not home.exists()
    output = " ".join(run(ledgerctl, "init", "alpha", "--country", "de").output.split())
    assert "Own servers: 0.1 W per call, with a PUE of 2. The default of 0.1 W is an assumption" in output
    assert "(a share of the total power in the core network)" in output
    assert energy()["grid_zone"] == "DE"

    (home / "agent.toml").write_text('region = "GB"  # ours\n')
    assert "calls will have no energy" in run(ledgerctl, "connect", calls, "--yes").output
    assert "Grid, for all three: FR" in run(ledgerctl, "connect", calls, "--yes", "--site-country", "FR").output

    text = (home / "agent.toml").read_text().replace("server_mw = 100", 'server_mw = 7\nintensity_table = "ember-2026"')
    (home / "agent.toml").write_text(text)
    assert "US-CA" in run(ledgerctl, "energy", "country", "US-CA").output
    assert (energy()["server_mw"], energy()["grid_zone"]) == (7, "US-CA")
    assert "# ours" in (home / "agent.toml").read_text()
