"""A column that is misread shows as a disagreement between times and durations, wherever an operator looks."""

import json
from pathlib import Path
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs
from typer.testing import CliRunner

from ledgerd.agent.sources.figure_monitor import FigureMonitor
from ledgerd.cdr.platforms.base import FoundDocument
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cdr.redundant_figures import DURATION_DIFFERS, TALK_DIFFERS, compare_durations
from ledgerd.cli.ledgerctl import app
from ledgerd.doctor.answers import AgentAnswers, CdrSourceAnswer, HealthAnswer
from ledgerd.doctor.examine import findings_of_agent
from tests.ledgerd.cdr.documents import split_documents

MAPPING = """
[call]
call_id = "id"
caller = "from"
callee = "to"
setup = { column = "start", time = "epoch" }
answer = { column = "answer", time = "epoch" }
duration = "duration"
talk = "billsec"
"""


def test_duration_comparison_tolerates_rounding() -> None:
    times = (1_000, 13_000, 73_000)
    assert compare_durations(times, talk_ms=62_000, duration_ms=70_000) == []
    assert compare_durations(times, talk_ms=120_000, duration_ms=60_000) == [TALK_DIFFERS, DURATION_DIFFERS]
    assert compare_durations(times, talk_ms=100_000, step_ms=60_000) == []
    assert compare_durations((1_000, 0, 73_000), talk_ms=5_000) == []


@pytest.mark.parametrize(("duration", "is_warned"), [(72, False), (60, True)])
def test_connect_warns_if_the_duration_lacks_the_ringing(duration: int, is_warned: bool, tmp_path: Path) -> None:
    rows = [f"{n},+442079460101,+12125550142,1790000000,1790000012,{duration},60\n" for n in range(1, 4)]
    (tmp_path / "calls.csv").write_text("id,from,to,start,answer,duration,billsec\n" + "".join(rows))
    (tmp_path / "pbx.toml").write_text(MAPPING)
    (tmp_path / "agent.toml").write_text(f'[sources.mapped.pbx]\nfile = "{tmp_path / "pbx.toml"}"\n')
    words = ["connect", str(tmp_path / "calls.csv"), "--source", "pbx", "--config", str(tmp_path / "agent.toml")]
    done = CliRunner().invoke(app, [*words, "--yes"])
    assert done.exit_code == 0, done.output
    assert ("disagree in 3 of 3 answered calls" in done.output, "- durations:" in done.output) == (is_warned,) * 2


def test_the_agent_warns_once_and_recovers() -> None:
    def calls(count: int, *notes: str) -> list[FoundDocument]:
        return [
            FoundDocument(b"", source=SourceCall(platform="kamailio", call_id="a", raw="", answer_ms=1, notes=notes))
        ] * count

    with capture_logs() as logs:
        monitor = FigureMonitor()
        monitor.add(SimpleNamespace(name="pbx"), calls(100) + calls(50, TALK_DIFFERS))
        assert monitor.in_doubt == {}
        for _ in range(2):
            monitor.add(SimpleNamespace(name="pbx"), calls(1, TALK_DIFFERS))
        assert monitor.in_doubt == {"pbx": {"calls": 100, "disagreeing": 52}}
        monitor.add(SimpleNamespace(name="pbx"), calls(60))
    assert (monitor.in_doubt, [entry["source"] for entry in logs]) == ({}, ["pbx"])


def test_doctor_reports_table_counts_and_sources_with_conflicting_times() -> None:
    tables = {"cdr": {"rows": 7, "recorded": 4, "skipped": 3, "late": 2}, "cdrs": {"rows": 5, "skipped": 5}}
    more = {
        "watches": {"db": CdrSourceAnswer(0, "rows", "", tables=tables)},
        "sources_in_doubt": {"pbx": {"calls": 100, "disagreeing": 97}},
    }
    health = HealthAnswer("ok", 0, 0, 0, 0, "1", 10**12, **more)
    findings = {each.what: bool(each.todo) for each in findings_of_agent(AgentAnswers("http://agent", health))}
    assert findings["table cdr of watch.db: 7 rows, 4 recorded, 3 skipped; 2 arrived late"] is False
    assert findings["table cdrs of watch.db: 5 rows, 5 skipped"] is True
    assert findings["source pbx: times and durations disagree in 97 of the last 100 answered calls"] is True


def read_call(source: str, body: str) -> SourceCall:
    adapter = Adapters({"mapped": {name: {"preset": name} for name in ("3cx", "a2billing")}}).by_name[source]
    (document,) = split_documents(adapter, body.encode())[0]
    return adapter.parse(document)


def three_cx_row(duration: str, answer: str = "2026/09/19 13:40:16") -> str:
    return f"Call 1,1_1,{duration},2026/09/19 13:40:13,{answer},2026/09/19 13:41:16,TerminatedBySrc,141,314\n"


@pytest.mark.parametrize("source", ["kamailio", "opensips", "3cx"])
@pytest.mark.parametrize("stated_s", [0, 59, 61, 70])
def test_a_stated_duration_is_compared_but_not_recorded(source: str, stated_s: int) -> None:
    common = {"call_id": "c", "from_tag": "t", "from": "sip:1@a", "to": "sip:2@b", "sip_code": "200"}
    times = {
        "kamailio": {"start_time": "1790000000.000", "end_time": "1790000060.000", "duration": f"{stated_s}.000"},
        "opensips": {"time": 1790000000, "ms_duration": 60_000, "duration": stated_s},
    }
    clock = f"00:{stated_s // 60:02}:{stated_s % 60:02}"
    call = read_call(source, three_cx_row(clock) if source == "3cx" else json.dumps(common | times[source]))
    assert (call.end_ms - call.answer_ms, TALK_DIFFERS in call.notes) == (60_000, stated_s in {0, 70})


def test_a_check_only_duration_neither_answers_nor_refuses_a_call() -> None:
    assert read_call("3cx", three_cx_row("00:01:03", answer="")).answer_ms == 0
    assert read_call("3cx", three_cx_row("long")).answer_ms > 0


@pytest.mark.parametrize(
    ("more", "answer_s", "talk_s"),
    [
        ({}, 0, 120),
        ({"real_sessiontime": "61"}, 0, 61),
        ({"real_sessiontime": "61", "stoptime": "1971-01-01 00:02:00"}, 59, 61),
    ],
)
def test_a2billing_falls_back_to_starttime_and_sessiontime(more: dict, answer_s: int, talk_s: int) -> None:
    row = {"uniqueid": "1.1", "sessionid": "s", "src": "1", "calledstation": "2", "terminatecauseid": "1"}
    row |= {"starttime": "1971-01-01 00:00:00", "sessiontime": "120"} | more
    call = read_call("a2billing", f"{','.join(row)}\n{','.join(row.values())}\n")
    answer_ms = (365 * 86_400 + answer_s) * 1000
    assert (call.setup_ms, call.answer_ms, call.end_ms) == (answer_ms, answer_ms, answer_ms + 1000 * talk_s)
    assert call.notes == ()
