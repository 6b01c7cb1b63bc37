"""An export is billed once, however it is read, and its trunks are proposed from its own columns."""

import re

import pytest
from harness.warm_start import run_program
from typer.testing import CliRunner

from ledgerd.cli.ledgerctl import app
from tests.integration.service.history_kit import day, export, newcomer
from tests.integration.service.whole_way_kit import until, until_equal

pytestmark = pytest.mark.slow


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    with newcomer(tmp_path, monkeypatch) as service:
        service.add_supplier("beta")
        yield service


def test_rows_that_are_read_differently_are_billed_once(alpha):
    def reread(seconds_by_age, zone, country="GB", **more):
        upload = alpha.upload(export(seconds_by_age, trunk="out", called="02079460123"))
        report = alpha.run_job(upload, "import", choices={"timezone": zone, "country": country}, **more)
        assert (report["refusal"], report["questions"]) == ("", [])
        alpha.request("DELETE", upload)
        return report["reread"]

    assert reread({9: 100}, "UTC") == 0
    assert reread({9: 100, 8: 200}, "UTC", country="DE", is_preview=True) == 1
    assert reread({9: 100, 8: 200}, "Asia/Tokyo") == 1
    alpha.declare("out", "beta")
    assert reread({9: 100, 8: 200, 7: 400}, "UTC") == 1
    until_equal(lambda: alpha.owed_to("beta"), 7)
    assert reread({9: 100}, "Asia/Tokyo", includes_reread=True) == 1
    until_equal(lambda: alpha.owed_to("beta"), 8)


def test_each_side_is_proposed_with_its_own_tech_prefix(alpha):
    numbers = [f"{start}{end}" for start in ("442079461", "33612345", "491711234") for end in range(100, 900, 71)]
    rows = (f"{day(3)} 12:00:07,7701{number},99{number},60,192.0.2.1,192.0.2.2\n" for number in numbers)
    upload = alpha.upload(f"Start time,DNIS In,DNIS Out,Billsec,Orig IP,Term IP\n{''.join(rows)}")
    report = alpha.run_job(upload, "import", choices={"timezone": "UTC"})
    assert (report["questions"], report["is_imported"]) == ([], True)
    trunks = [each["trunk"] for each in until(lambda: alpha.request("GET", "/v1/trunk-proposals")["proposals"])]
    assert {(trunk["direction"], *trunk["address"], trunk["tech_prefix"]) for trunk in trunks} == {
        ("incoming", "192.0.2.1", "7701"),
        ("outgoing", "192.0.2.2", "99"),
    }


def smdr(seconds_by_age, trunk):
    """Return calls as Avaya IP Office writes them, which a preset reads."""
    return "".join(
        f"{day(age):%Y/%m/%d} 12:00:00,00:{seconds // 60:02}:{seconds % 60:02},3,201,O,+442079460123,+442079460123,,0,"
        f"100010{age},0,E201,Desk,T9001,{trunk},0,0\n"
        for age, seconds in seconds_by_age.items()
    )


def connect(alpha, place, zone):
    words = ["connect", str(place), "--timezone", zone, "--yes", "--home", str(alpha.carrier.path)]
    result = CliRunner().invoke(app, words)
    assert result.exit_code == 0, (result.output, result.exception)


def wait_for_seconds(alpha, at_least):
    """Return the duration of all received calls, once it has reached a value."""
    return until(lambda: alpha.outcomes().get("unassigned", (0, 0))[1], lambda seconds: seconds >= at_least)


@pytest.mark.parametrize("write", [export, smdr])
def test_rows_that_are_connected_in_another_time_zone_count_once(alpha, tmp_path, write):
    (file := tmp_path / "calls.csv").write_text(write({9: 100}, trunk="out"))
    connect(alpha, file, "UTC")
    assert wait_for_seconds(alpha, 100) == 100
    (alpha.inbox / "calls.csv").write_text(write({9: 100, 8: 200}, trunk="out"))
    # ``connect`` refuses a second watch of a preset that has the same calls, and advises this.
    config = alpha.carrier.agent_config
    config.write_text(re.sub(r"\[watch\.avaya-ip-office\][^[]*", "", config.read_text()))
    connect(alpha, alpha.inbox, "Asia/Tokyo")
    assert wait_for_seconds(alpha, 300) == 300
    assert alpha.outcomes()["duplicates"] == (1, 100)


def test_rows_that_are_fed_in_another_time_zone_count_once(alpha):
    def feed(seconds_by_age, zone):
        alpha.stop()
        alpha.carrier.agent_config.write_text(
            f'[sources.mapped.pbx]\npreset = "avaya-ip-office"\ntimezone = "{zone}"\n'
        )
        alpha.start()
        words, rows = ("feed", "pbx", "--home", alpha.carrier.path), smdr(seconds_by_age, trunk="out")
        done = run_program("ledgerd.cli.ledgerctl", *words, stdin=rows)
        assert done.returncode == 0, done.stderr

    feed({9: 100}, "UTC")
    assert wait_for_seconds(alpha, 100) == 100
    feed({9: 100, 8: 200}, "Asia/Tokyo")
    assert wait_for_seconds(alpha, 300) == 300
    assert alpha.outcomes()["duplicates"] == (1, 100)


def test_the_import_page_and_a_connected_export_know_each_others_rows(alpha, tmp_path):
    def import_file(seconds_by_age):
        upload = alpha.upload(export(seconds_by_age, trunk="out"))
        return alpha.run_job(upload, "import", choices={"timezone": "UTC"})["reread"]

    alpha.declare("out", "beta")
    assert import_file({9: 100}) == 0
    (file := tmp_path / "calls.csv").write_text(export({9: 100, 8: 200}, trunk="out"))
    connect(alpha, file, "Asia/Tokyo")
    assert until(lambda: alpha.owed_to("beta"), lambda owed: owed >= 3) == 3
    assert import_file({8: 200, 7: 400}) == 1
    until_equal(lambda: alpha.owed_to("beta"), 7)
