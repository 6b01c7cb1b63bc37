"""Transactions, quality figures and durations that contradict the times are not billed as talk time."""

import sys
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from ledger.errors import ConfigError
from ledgerd.cli import ledgerctl
from ledgerd.cli.agent import connect
from ledgerd.file_checks.exports.export_file import ExportFile
from ledgerd.file_checks.exports.questions import open_questions
from ledgerd.file_checks.verdict.choices import Choices, add_options
from tests.ledgerd.file_checks.exports.kit import at, row, write

SECONDS = [60, 30, 95, 41, 12, 230]
CHOICES = Choices(timezone="UTC")

pytestmark = pytest.mark.slow


def read(path, choices=CHOICES):
    with ExportFile(path, choices) as file:
        return file.talk_seconds(), open_questions(path, file)


def timed_calls(folder, cells_of, *, offset_s=0):
    """Write calls with a start and an end, which rang for 12 s."""
    rows = []
    for serial, seconds in enumerate(SECONDS):
        times = {"Connect Time": None, "Start": at(97 * serial), "End": at(97 * serial + 12 + seconds + offset_s)}
        rows.append(row(serial, seconds=None, **times, **cells_of(seconds)))
    return write(folder / "calls.csv", rows)


def transactions(folder, durations, methods=("INVITE", "BYE")):
    """Write an acc table. durations: returns the cells of a row from its method and the call's seconds."""
    rows = []
    for serial, seconds in enumerate(SECONDS):
        for method, after in zip(methods, (0, seconds), strict=True):
            cells = {"id": len(rows) + 1, "method": method, "callid": f"call-{serial:08}@example.com", "sip_code": 200}
            cells |= {"time": at(300 * serial + after), "caller": "+33199001234", "callee": f"+44207946{serial:04}"}
            rows.append(cells | durations(method, seconds))
    return write(folder / "acc.csv", rows)


@pytest.mark.parametrize(
    "name", ["mos_min_mult10", "a_mos_f1_min_mult10", "Min MOS", "Jitter (msec)", "packet_loss_min", "RTT ms", "mosmin"]
)
def test_quality_is_neither_taken_nor_offered_as_the_duration(tmp_path, name):
    def cells_of(seconds):
        return {"duration": 12 + seconds, "connect_duration": seconds, name: 10 + seconds % 35}

    assert read(timed_calls(tmp_path, cells_of)) == (sum(SECONDS), [])
    only_quality = [row(serial, seconds=None, **{name: 10 + seconds % 35}) for serial, seconds in enumerate(SECONDS)]
    with pytest.raises(ConfigError, match="no duration"):
        read(write(tmp_path / "other.csv", only_quality))


def test_a_column_that_agrees_with_the_times_is_preferred_to_an_impossible_one(tmp_path):
    path = timed_calls(tmp_path, lambda seconds: {"billsec": seconds, "plan_minutes": 500 + seconds % 7})
    assert read(path) == (sum(SECONDS), [])


@pytest.mark.parametrize(
    "cells_of", [lambda seconds: {"Minutes": 600 - seconds}, lambda seconds: {"Seconds": 300 + seconds}]
)
def test_durations_longer_than_their_calls_are_a_question(tmp_path, cells_of):
    path = timed_calls(tmp_path, cells_of)
    (question,) = read(path)[1]
    assert "longer than from their start to their end" in question.reading
    assert read(path, add_options(CHOICES, question.confirm))[1] == []


@pytest.mark.parametrize("step_s", [30, 60])
def test_durations_that_are_rounded_up_beyond_their_calls_are_a_question(tmp_path, step_s):
    path = timed_calls(tmp_path, lambda seconds: {"billsec": -(-seconds // step_s) * step_s})
    (question,) = read(path)[1]
    assert "recorded with an earlier start" in question.reading


@pytest.mark.parametrize("name", ["mos_min_mult10", "Jitter (ms)", "packets_lost"])
def test_quality_figures_are_not_asked_about_as_a_direction(tmp_path, name):
    rows = [row(serial, seconds=50 + serial, **{name: 39 + serial % 3}) for serial in range(12)]
    assert read(write(tmp_path / "calls.csv", rows))[1] == []


def test_a_disposition_gives_the_response_of_a_failed_call(tmp_path):
    codes = {"BUSY": 486, "NO ANSWER": 480, "no-answer": 480, "Congestion": 503, "FAILED": 0, "ANSWERED": 200}
    rows = [row(serial, seconds=50 * (word == "ANSWERED"), disposition=word) for serial, word in enumerate(codes)]
    with ExportFile(write(tmp_path / "calls.csv", rows), CHOICES) as file:
        assert [read_row.call.sip_code for read_row in file.rows("switch")] == list(codes.values())


@pytest.mark.parametrize("offset_s", [0, 3600, -3600, -19_800])
def test_an_end_in_another_time_zone_is_no_question(tmp_path, offset_s):
    assert read(timed_calls(tmp_path, lambda seconds: {"billsec": seconds}, offset_s=offset_s)) == (sum(SECONDS), [])


@pytest.mark.parametrize("cells", [{}, {"duration": 0, "setuptime": 3}, {"duration": "NULL"}], ids=str)
@pytest.mark.parametrize("methods", [("INVITE", "BYE"), ("invite", "bye")])
def test_transactions_without_durations_are_refused(tmp_path, cells, methods):
    with pytest.raises(ConfigError, match="BYE rows"):
        read(transactions(tmp_path, lambda *_: cells, methods))


@pytest.mark.parametrize("timed", ["INVITE", "BYE"])
def test_transactions_with_durations_need_a_filter(tmp_path, timed):
    path = transactions(tmp_path, lambda method, seconds: {"billsec": seconds * (method == timed)})
    (question,) = read(path)[1]
    assert question.confirm == {"where": (f"method={timed}",)}
    assert read(path, add_options(CHOICES, question.confirm)) == (sum(SECONDS), [])


def test_the_last_method_of_each_call_is_no_transaction(tmp_path):
    rows = [row(serial, seconds=serial % 2 * 50, Method=["INVITE", "BYE"][serial % 2]) for serial in range(6)]
    seconds, questions = read(write(tmp_path / "calls.csv", rows))
    assert (seconds, [question for question in questions if question.subject == "BYE rows"]) == (150, [])


@pytest.mark.parametrize(("options", "reply", "is_added"), [(["--yes"], "y", False), ([], "n", False), ([], "y", True)])
def test_connect_asks_if_all_answered_calls_last_no_time(tmp_path, monkeypatch, options, reply, is_added):
    monkeypatch.setattr(connect, "sys", SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True), stdout=sys.stdout))
    path = write(tmp_path / "calls.csv", [row(serial, seconds=0, Status="ANSWERED") for serial in range(4)])
    config = tmp_path / "agent.toml"
    words = ["connect", str(path), "--config", str(config), "--timezone", "UTC", "--region", "GB", *options]
    done = CliRunner().invoke(ledgerctl.app, words, input=f"{reply}\n")
    assert "answered calls last 0 s" in f"{done.output} {done.exception}"
    assert (done.exit_code == 0, config.exists()) == (is_added, is_added)
