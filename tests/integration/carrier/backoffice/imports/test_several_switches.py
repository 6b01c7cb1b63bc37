"""Switches that share a format have their own time zones."""

import csv
from datetime import UTC, datetime, timedelta

import pytest

from tests.integration.carrier.backoffice.imports.sources_kit import carrier, export, make_day
from tests.integration.legs.kit import MIDNIGHT_S
from tests.ledgerd.file_checks.exports.switch_kit import as_csv, model, yeti

HOUR = timedelta(hours=1)


@pytest.mark.parametrize(("other", "later_zones"), [("sbc2", ["UTC", "Asia/Tokyo"]), ("sbc1", ["", ""])])
def test_a_saved_time_zone_is_not_used_for_another_switch(tmp_path, other, later_zones):
    def load(name, days_back, switch, **choices):
        return alpha.import_file(
            export(make_day(days_back, switch)[::4]), f"{name}-2030-01-0{9 - days_back}.csv", choices=choices
        )

    with carrier(tmp_path) as alpha:
        load("sbc1", 3, 0, timezone="UTC")
        assert [load("sbc1", back, 0)["is_imported"] for back in (3, 2)] == [True, True]
        report = load(other, 2, 1)
        assert (report["is_imported"], "several switches" in report["questions"][0]["text"]) == (False, True)
        load(other, 2, 1, timezone="Asia/Tokyo")
        reports = load("sbc1", 1, 0), load(other, 1, 1)
        assert [each["choices"]["timezone"] if each["is_imported"] else "" for each in reports] == later_zones


def test_a_few_late_calls_keep_the_saved_time_zone_unless_they_name_another_switch(tmp_path):
    def table(calls, node):
        return as_csv([row | {"node_id": node} for row in csv.DictReader(yeti(calls).replace("+00", "").splitlines())])

    midnight = datetime.fromtimestamp(MIDNIGHT_S, UTC)
    calls = [row._replace(serial=row.serial + 40 * hour) for hour in range(8) for row in model(midnight + hour * HOUR)]
    late = calls[len(calls) // 2 :][:3]
    with carrier(tmp_path) as alpha:
        alpha.import_file(table([row for row in calls if row not in late], 1), choices={"timezone": "Europe/Vienna"})
        other = alpha.import_file(table(late, 2), "late.csv")
        assert (other["is_imported"], "several switches" in other["questions"][0]["text"]) == (False, True)
        own = alpha.import_file(table(late, 1), "late.csv")
        assert (own["is_imported"], own["source"]["switch"], own["choices"]["timezone"]) == (
            True,
            "Yeti",
            "Europe/Vienna",
        )


@pytest.mark.parametrize(
    ("name", "host", "network", "is_asked"),
    [
        pytest.param("calls.csv", "london", "198.51.100.", True, id="another host"),
        pytest.param("sbc2.csv", "paris", "198.51.100.", True, id="a switch in the name"),
        pytest.param("north.csv", "", "203.0.113.", True, id="another name and other trunks"),
        pytest.param("part2.csv", "paris", "198.51.100.", False, id="only another name"),
        pytest.param("calls.csv", "paris", "203.0.113.", False, id="only other trunks"),
    ],
)
def test_a_switch_whose_files_begin_later_does_not_get_the_saved_time_zone(tmp_path, name, host, network, is_asked):
    def table(days_back, host, network):
        rows = "".join(f"{host},{call.row()}" for call in make_day(days_back)[::6])
        return f"Hostname,{export([])}{rows}".replace("198.51.100.", network)

    with carrier(tmp_path) as alpha:
        alpha.import_file(table(3, "paris", "198.51.100."), "calls.csv", choices={"timezone": "Europe/Paris"})
        report = alpha.import_file(table(1, host, network), name)
        assert ["several switches" in each["text"] for each in report["questions"]] == [True] * is_asked
        if is_asked:
            alpha.import_file(table(1, host, network), name, choices={"timezone": "Europe/Paris"})
            assert alpha.import_file(table(0, host, network), name)["is_imported"]
