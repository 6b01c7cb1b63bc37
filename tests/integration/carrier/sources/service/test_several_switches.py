"""Switches that share a sender or a format have their own gaps, partners and time zones."""

import csv
from datetime import UTC, datetime, timedelta

import pytest

from tests.integration.carrier.sources.service.sources_kit import carrier, export, list_sources
from tests.integration.carrier.sources.service.test_unread_calls import make_busy_hour, make_day
from tests.integration.legs.kit import DAY, MIDNIGHT_S, amounts_of
from tests.integration.service.whole_way_kit import RefusedError
from tests.ledgerd.file_checks.exports.switch_kit import as_csv, model, yeti

HOUR = timedelta(hours=1)


def deliver(alpha, way, **calls_by_switch):
    calls = sorted((call, name) for name, own in calls_by_switch.items() for call in own)
    if way == "live":
        alpha.post_cdrs(call.cdr() | {"hostname": name} for call, name in calls)
    else:
        rows = "".join(f"{name},{call.row()}" for call, name in calls)
        alpha.import_file(f"NAS-Identifier,{export([])}{rows}", choices={"timezone": "UTC"})
    alpha.wait_until_idle()


@pytest.mark.parametrize("way", ["live", "file"])
def test_a_dead_switch_behind_a_shared_sender_stops_the_closing(tmp_path, way):
    first, second = ([call for back in (2, 1, 0) for call in make_day(back, switch)] for switch in (0, 1))
    with carrier(tmp_path) as alpha:
        deliver(alpha, way, sbc1=first, sbc2=second[:-42])
        with pytest.raises(RefusedError, match=r"an estimated \d+ calls"):
            alpha.close_day()
        assert [" at sbc2" in each["text"] for each in list_sources(alpha)["questions"] if " at " in each["text"]] == [
            True
        ]
        deliver(alpha, way, sbc2=second[-42:])
        assert alpha.close_day() == amounts_of(make_day(0) + make_day(0, 1))


def test_a_short_gap_at_one_switch_stops_the_closing_on_its_first_day(tmp_path):
    hour = make_busy_hour(0)
    busy = [call._replace(setup_s=call.setup_s + 12.5 * at) for at, call in enumerate(hour)]
    with carrier(tmp_path) as alpha:
        deliver(alpha, "live", sbc1=make_day(0, 5), sbc2=busy[:144] + busy[192:])
        with pytest.raises(RefusedError, match=r"an estimated \d+ calls"):
            alpha.close_day()
        (question,) = [each for each in list_sources(alpha)["questions"] if each["stops_closing"]]
        assert f"11:00 and {DAY} 11:20 UTC have arrived from kamailio at sbc2" in question["text"]
        alpha.deliver(busy, "file")
        assert alpha.close_day() == amounts_of(make_day(0, 5) + busy)


def test_an_export_that_has_ended_stops_only_its_own_partners(tmp_path):
    lines = export([call for back in (4, 3, 2) for call in make_day(back, 1)]).splitlines()
    text = "".join(line.rsplit(",", 2)[0] + "\n" for line in lines)
    with carrier(tmp_path) as alpha:
        alpha.import_file(text, "gamma.csv", choices={"timezone": "UTC"}, partner="gamma")
        alpha.deliver([call for back in range(5) for call in make_day(back)], "live")
        span = f"from_ms={int(1000 * make_day(0)[0].setup_s)}&until_ms={int(1000 * make_day(0)[-1].setup_s)}"
        items = [
            alpha.request("GET", f"/v1/reconciliation?partner={name}&{span}")["items"] for name in ("beta", "gamma")
        ]
        assert [[item["kind"] for item in own] for own in items] == [[], ["silent_days"]]
        assert {each["name"] for each in list_sources(alpha)["sources"]} == {"kamailio", "exports like gamma.csv"}

        # A new trunk may take over calls that the export had.
        alpha.request("PUT", "/v1/declared-trunks/new", {"partner": "beta", "address": ["198.51.100.77"]})
        alpha.wait_until_idle()
        items = alpha.request("GET", f"/v1/reconciliation?partner=beta&{span}")["items"]
        assert [item["kind"] for item in items] == ["silent_days"]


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


def test_the_only_file_of_a_further_switch_is_pointed_out_without_stopping_the_closing(tmp_path):
    def notices():
        return [each for each in list_sources(alpha)["questions"] if not each["stops_closing"]]

    with carrier(tmp_path) as alpha:
        alpha.deliver([call for back in range(9) for call in make_day(back)[::3]], "file")
        assert notices() == []
        alpha.import_file(export(make_day(2, 1)[::6]), "other.csv", choices={"timezone": "UTC"})
        alpha.wait_until_idle()
        (notice,) = notices()
        assert notice["text"].startswith("The 12 answered calls in other.csv were taken for late calls")
        assert (notice["size"]["calls"] > 20, bool(notice["worth"])) == (True, True)
        assert alpha.close_day() == amounts_of(make_day(0)[::3])
        alpha.command("sources", "confirm", notice["id"])
        assert notices() == []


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
