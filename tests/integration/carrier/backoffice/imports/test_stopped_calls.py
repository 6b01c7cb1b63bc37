"""Empty days and the end of the last feed stop a closing. Other days with too few calls are only pointed out."""

import sqlite3
from contextlib import closing
from datetime import timedelta
from decimal import Decimal

import pytest
from typer.testing import CliRunner

from ledgerd.cli import ledgerctl
from tests.integration.carrier.backoffice.imports.sources_kit import (
    export,
    list_sources,
    make_day,
    read_notice,
    review,
)
from tests.integration.legs.kit import DAY, MIDNIGHT_S, Carrier, amounts_of
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError

PERIOD = f"{DAY - timedelta(5)}..{DAY}"
ENDED = "from kamailio, which has sent none since"
EMPTY = "for which none have arrived"
FOREVER = 1 << 32
"""The hour at which a retirement ends, as release 1.4 stored it."""


@pytest.fixture
def alpha(tmp_path):
    with virtual_carrier(tmp_path, kind=Carrier) as alpha:
        alpha.add_partners(DAY - timedelta(10))
        yield alpha


def make_days(*days_back, switch=0):
    """Return one call for each hour of some days."""
    return [call for back in days_back for call in make_day(back, switch)[::3]]


def first_hour(days_back):
    return int(MIDNIGHT_S) // 3_600 - 24 * days_back


def close(alpha, period=PERIOD):
    """Close a period with beta, without an override, and return its amount."""
    closing_step = {"partner": "beta", "period": period, "step": "send"}
    alpha.request("POST", "/chains/beta-own/v1/settlement/balances", closing_step)
    (payment,) = review(alpha, period)["payments"]
    return Decimal(payment["amount"])


def find_question(alpha, words):
    (question,) = (each for each in list_sources(alpha)["questions"] if words in each["text"])
    return question


def store_as_release_1_4(alpha, source, *spans):
    alpha.stop()
    with closing(sqlite3.connect(alpha.carrier.spool / "vault" / "vault.sqlite")) as db, db:
        db.executemany("INSERT INTO quiet_hours VALUES (?, ?, ?)", [(source, span.start, span.stop) for span in spans])
    alpha.restart()


@pytest.mark.parametrize("remedy", ["import", "confirm", "confirmed in 1.4"])
def test_empty_days_stop_the_closing(alpha, remedy):
    calls = make_days(7, 6, 0, -1)
    alpha.deliver(calls, "live")
    with pytest.raises(RefusedError, match=f"an estimated 120 calls .* {EMPTY}, worth about"):
        close(alpha)
    question = find_question(alpha, f"No calls of {DAY - timedelta(5)} to {DAY - timedelta(1)} (UTC)")
    assert (question["stops_closing"], question["can_retire"], question["worth"]["currency"]) == (True, False, "EUR")
    billed = make_days(0)
    if remedy == "import":
        billed = make_days(5, 4, 3, 2, 1, 0)
        alpha.deliver(billed, "file")
    elif remedy == "confirm":
        alpha.command("sources", "confirm", question["id"])
    else:
        store_as_release_1_4(alpha, "kamailio", range(first_hour(5), first_hour(0)))
    assert review(alpha, PERIOD)["notices"] == []
    assert close(alpha) == amounts_of(billed)["beta"]


def test_a_decision_about_a_small_feed_does_not_excuse_the_empty_days_of_the_main_one(alpha):
    alpha.deliver(make_days(8, 7, 6, 0, -1), "live")
    alpha.deliver(make_days(8, 7, 6, switch=1), "file")
    alpha.command("sources", "confirm", find_question(alpha, "from the file calls.csv")["id"])
    alpha.deliver(make_days(-1, switch=1), "file")
    with pytest.raises(RefusedError, match=EMPTY):
        close(alpha)


@pytest.mark.parametrize("remedy", ["resume", "confirm", "retire", "confirmed in 1.4", "retired in 1.4"])
def test_the_end_of_the_last_feed_stops_the_closing(alpha, remedy):
    calls = make_days(5, 4, 3)
    alpha.deliver(calls, "live")
    with pytest.raises(RefusedError, match=f"an estimated 72 calls .* {ENDED} {DAY - timedelta(2)} 00:00 UTC, worth"):
        close(alpha)
    assert review(alpha, f"{DAY - timedelta(5)}..{DAY - timedelta(2)}")["obstacles"] == []
    (question,) = list_sources(alpha)["questions"]
    assert (question["stops_closing"], question["can_retire"], question["worth"]["currency"]) == (True, True, "EUR")
    if remedy == "resume":
        calls += make_days(2, 1, 0)
        alpha.deliver(calls, "live")
    elif remedy == "confirm":
        alpha.command("sources", "confirm", question["id"])
    elif remedy == "retire":
        alpha.command("sources", "confirm", question["id"], "--retired")
    elif remedy == "confirmed in 1.4":
        store_as_release_1_4(alpha, "kamailio", range(first_hour(2), first_hour(-1)))
    else:
        store_as_release_1_4(alpha, "kamailio", range(first_hour(2), first_hour(1)), range(first_hour(1), FOREVER))
    assert close(alpha) == amounts_of(calls)["beta"]

    # Only a retirement applies to the days to come.
    alpha.restart(after_s=2 * 86_400)
    assert len(list_sources(alpha)["questions"]) == (0 if remedy.startswith("retire") else 1)


def test_a_retired_feed_that_resumes_is_checked_again(alpha):
    alpha.deliver(make_days(3, 2, 1), "live")
    (question,) = list_sources(alpha)["questions"]
    alpha.command("sources", "confirm", question["id"], "--retired")
    alpha.restart(after_s=3 * 86_400)
    alpha.deliver(make_days(-4), "live")
    alpha.restart(after_s=6 * 86_400)
    assert find_question(alpha, f"No calls that began after {DAY + timedelta(5)} 00:00 UTC")["stops_closing"]


def test_the_end_of_a_trial_of_two_days_is_a_notice(alpha):
    calls = make_day(5) + make_day(4)
    alpha.deliver(calls, "live")
    assert "have arrived from kamailio" in read_notice(alpha, PERIOD)
    assert close(alpha) == amounts_of(calls)["beta"]


def test_a_feed_that_ends_while_another_goes_on_is_a_notice_for_its_own_partners(alpha):
    ended = make_days(8, 7, 6, switch=1)
    live = make_days(5, 4, 3, 2, 1, 0)
    without_trunks = "".join(line.rsplit(",", 2)[0] + "\n" for line in export(ended).splitlines())
    alpha.import_file(without_trunks, "gamma.csv", choices={"timezone": "UTC"}, partner="gamma")
    alpha.deliver(live, "live")
    assert "have arrived from the file gamma.csv" in read_notice(alpha, PERIOD, "gamma")
    assert not find_question(alpha, "gamma.csv")["stops_closing"]
    assert (review(alpha, PERIOD, "gamma")["obstacles"], review(alpha, PERIOD)["notices"]) == ([], [])
    assert review(alpha, DAY, "gamma")["notices"] == []

    # A new trunk may take over calls that the export had.
    alpha.request("PUT", "/v1/declared-trunks/new", {"partner": "beta", "address": ["198.51.100.77"]})
    alpha.wait_until_idle()
    assert "have arrived from the file gamma.csv" in read_notice(alpha, PERIOD)
    assert close(alpha) == amounts_of(live)["beta"]


@pytest.mark.parametrize("remedy", ["import", "confirm"])
def test_a_thin_day_is_a_notice(alpha, remedy):
    arrived = make_days(0)[::6]
    alpha.deliver(make_days(2, 1, -1) + arrived, "live")
    assert f"{DAY} (UTC) had 4 answered calls, where about 24 are usual" in read_notice(alpha)
    question = find_question(alpha, "are usual")
    assert (question["stops_closing"], question["size"]["calls"]) == (False, 20)
    assert alpha.close_day("beta") == {"beta": amounts_of(arrived)["beta"]}
    if remedy == "import":
        alpha.deliver(make_days(0), "file")
    else:
        alpha.command("sources", "confirm", question["id"])
    assert review(alpha, partner="gamma")["notices"] == []


def test_a_late_start_is_a_notice_until_the_earlier_calls_are_imported(alpha):
    calls = make_days(2, 1, 0)
    alpha.deliver(calls, "file")
    notice = read_notice(alpha, PERIOD)
    assert f"sent no calls from before {DAY - timedelta(2)} 00:00 UTC" in notice
    assert "This concerns 72 calls" in notice
    assert review(alpha)["notices"] == []
    words = "statement", "send", "beta", PERIOD
    result = CliRunner().invoke(ledgerctl.app, words, env={"LEDGERD_HOME": str(alpha.carrier.path)})
    assert f"Notice: {notice}" in result.output
    statement = review(alpha, PERIOD)
    assert (result.exit_code, statement["state"]) == (0, "agreed")
    assert [Decimal(payment["amount"]) for payment in statement["payments"]] == [amounts_of(calls)["beta"]]
    alpha.deliver(make_days(5, 4, 3), "file")
    assert review(alpha, PERIOD, "gamma")["notices"] == []


def test_a_first_day_of_calls_gives_no_estimate_for_the_days_before_it(tmp_path):
    sunday_back = DAY.isoweekday() % 7
    sunday = DAY - timedelta(sunday_back)
    with virtual_carrier(tmp_path, kind=Carrier) as alpha:
        alpha.add_partners(sunday - timedelta(6), cycle="week")
        alpha.deliver(make_day(sunday_back), "file")
        (notice,) = review(alpha, f"{sunday - timedelta(6)}..{sunday}")["notices"]
        assert notice.endswith("If there were any, import them.")
        causes = alpha.request("POST", "/v1/books/closing", {"last_day": str(sunday), "is_preview": True})["causes"]
        (cause,) = [each for each in causes if "No calls from before" in each["text"]]
        assert (cause["calls"], cause["worth"]) == (0, [])


def test_days_before_the_terms_are_no_late_start(tmp_path):
    with virtual_carrier(tmp_path, kind=Carrier) as alpha:
        alpha.add_partners(DAY - timedelta(2))
        alpha.deliver(make_days(2, 1, 0), "file")
        statement = review(alpha, PERIOD)
        assert (statement["obstacles"], statement["notices"]) == ([], [])


def test_an_export_that_ends_a_day_early_is_a_notice_until_that_day_arrives(alpha):
    calls = make_days(5, 4, 3, 2, 1)
    alpha.deliver(calls, "file")
    assert "so the period's last day has none" in read_notice(alpha, PERIOD)
    assert review(alpha, PERIOD)["obstacles"] == []
    assert review(alpha, f"{DAY - timedelta(5)}..{DAY - timedelta(1)}")["notices"] == []
    alpha.deliver(make_days(0), "file")
    assert review(alpha, PERIOD)["notices"] == []
