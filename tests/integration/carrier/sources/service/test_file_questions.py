"""The files of a source together show missing rows, a wrong time zone, and a period that is only partly covered."""

from datetime import timedelta

import pytest
from typer.testing import CliRunner

from ledgerd.cli.settle import settle
from tests.integration.carrier.sources.service.sources_kit import HEADER, carrier, export, list_sources, undo
from tests.integration.carrier.sources.service.test_calls_in_doubt import (
    CALLS,
    IN_UTC,
    confirm,
    put,
    wait_for_rows,
    watch_exports,
)
from tests.integration.legs.kit import DAY, MIDNIGHT_S, Call, amounts_of
from tests.integration.service.whole_way_kit import RefusedError


def numbered(calls):
    return f"cdr_id,{HEADER}" + "".join(f"{7_000 + call.serial},{call.row()}" for call in calls)


@pytest.mark.parametrize("way", ["import", "watch"])
def test_missing_record_numbers_stop_the_closing_until_their_rows_arrive(tmp_path, way):
    inbox, config = watch_exports(tmp_path)

    def deliver(calls, total):
        if way == "import":
            alpha.import_file(numbered(calls), choices=IN_UTC)
        else:
            put(inbox / f"calls{total}.csv", numbered(calls))
        return wait_for_rows(alpha, total)["questions"]

    with carrier(tmp_path, config) as alpha:
        (question,) = deliver([*CALLS[:5], *CALLS[6:14]], 13)
        assert "lacks 1 number, so rows seem to be missing. The first gap is between 7004 and 7006" in question["text"]
        deliver(CALLS[16:], 17)
        with pytest.raises(RefusedError, match=r"estimated 3 calls .* record numbers are missing .* worth about"):
            alpha.close_day()
        assert deliver([CALLS[5], *CALLS[14:16]], 20) == []
        assert alpha.close_day() == amounts_of(CALLS)


def test_one_confirmation_ends_the_questions_about_a_shared_counter(tmp_path):
    first, second = [*CALLS[:5], *CALLS[6:14]], [*CALLS[15:17], *CALLS[18:]]
    with carrier(tmp_path) as alpha:
        alpha.import_file(numbered(first), choices=IN_UTC)
        wait_for_rows(alpha, 13)
        confirm(alpha)
        alpha.import_file(numbered(second), choices=IN_UTC)
        assert wait_for_rows(alpha, 17)["questions"] == []
        assert alpha.close_day() == amounts_of(first + second)


def office_day(day_s, first_serial):
    times_s = (day_s + 8 * 3_600 + 160 * step for step in range(225))
    return [Call(serial, time_s, 30, f"+442079460{serial:03}") for serial, time_s in enumerate(times_s, first_serial)]


def test_a_saved_zone_is_questioned_if_the_day_of_a_file_is_shifted(tmp_path):
    tuesday_s = MIDNIGHT_S - (DAY.weekday() + 13) * 86_400
    with carrier(tmp_path) as alpha:
        alpha.import_file(export(office_day(tuesday_s, 0) + office_day(tuesday_s + 86_400, 225)), choices=IN_UTC)
        report = alpha.import_file(export(office_day(tuesday_s + 2 * 86_400 + 5 * 3_600, 450)))
        (question,) = (each for each in wait_for_rows(alpha, 675)["questions"] if each["kind"] == "misread")
        assert ("5 hours later" in question["text"], question["stops_closing"]) == (True, True)
        undo(alpha, report["file_id"])
        alpha.import_file(export(office_day(tuesday_s + 2 * 86_400, 450)))
        assert "misread" not in [each["kind"] for each in wait_for_rows(alpha, 675)["questions"]]


def test_a_period_that_begins_before_the_first_call_has_a_notice(tmp_path):
    def notices(period):
        return alpha.request("GET", f"/chains/beta-own/v1/settlement/statements/beta/{period}")["notices"]

    with carrier(tmp_path) as alpha:
        alpha.deliver(CALLS, "file")
        (notice,) = notices(f"{DAY - timedelta(2)}..{DAY}")
        assert f"no calls from before {DAY} 00:00 UTC" in notice
        assert (notices(DAY), list_sources(alpha)["questions"]) == ([], [])
        words = "statement", "send", "beta", f"{DAY - timedelta(2)}..{DAY}"
        assert (
            f"Notice: {notice}"
            in CliRunner().invoke(settle.app, words, env={"LEDGERD_HOME": str(alpha.carrier.path)}).output
        )


def test_the_notice_about_a_feed_that_stopped_early_is_on_the_statement(tmp_path):
    with carrier(tmp_path) as alpha:
        alpha.deliver(
            [Call(serial, MIDNIGHT_S + 30 * serial, 20, f"+442079460{serial:03}") for serial in range(110)], "live"
        )
        review = alpha.request("GET", f"/chains/beta-own/v1/settlement/statements/beta/{DAY}")
        assert (["had only just started" in notice for notice in review["notices"]], review["obstacles"]) == (
            [True],
            [],
        )
