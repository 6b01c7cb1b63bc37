"""The simulator's command: tracing one seed, running many, writing figures and shrinking failures."""

import json
import multiprocessing
import re
from pathlib import Path

import pytest

from consensus.votes import VoteGuard
from ledgerd.node.simulator import schedules, shrink
from ledgerd.node.simulator.run import main
from ledgerd.node.simulator.schedules import ScheduleSelection, run_many, run_seeds


def test_single_seed_prints_a_reproducible_transcript(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--seed", "3"]) == 0
    first = capsys.readouterr().out
    assert main(["--seed", "3"]) == 0
    assert capsys.readouterr().out == first
    lines = first.splitlines()
    assert lines[0] == "slot.ms   who  what"
    assert lines[-1] == "every invariant held"
    assert sum(" votes " in line for line in lines) > 10


@pytest.mark.parametrize("jobs", ["1", "2"])
def test_multiple_schedules_are_summarised_and_written_as_json(
    jobs: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "figures.json"
    assert main(["--schedules", "12", "--seed", "7", "--jobs", jobs, "--json", str(file)]) == 0
    figures = json.loads(file.read_text())
    assert (figures["schedules"], figures["violations"], figures["failing_seeds"]) == (12, 0, [])
    assert figures["seconds"] > 0
    expected = run_seeds(ScheduleSelection(), range(7, 19)).coverage.figures()
    assert figures["coverage"] == expected
    told = capsys.readouterr()
    assert "12 schedules in" in told.out
    assert "set change completed" in told.out
    assert "of 4 nodes, simple peers" in told.err


def test_failing_seeds_are_listed_and_minimised(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(VoteGuard, "after_seal", lambda self, _slot: self)
    monkeypatch.setattr(shrink, "RUNS_MAX", 100)
    options = ["--nodes", "4", "--more", "0", "--peers", "simple", "--faults", "delay,crash"]
    assert main([*options, "--schedules", "40", "--jobs", "1", "--no-shrink"]) == 1
    told = capsys.readouterr()
    failing = re.search(r"failing seeds: (\d+)", told.out)
    assert failing is not None
    assert f"seed {failing[1]} (4 nodes, simple peers): V3: " in told.err
    plan = tmp_path / "plan.json"
    assert main([*options, "--seed", failing[1], "--save", str(plan)]) == 1
    told = capsys.readouterr()
    assert "VIOLATION: V3: " in told.out
    assert len(json.loads(plan.read_text())["events"]) <= 20
    assert main(["--plan", str(plan), "--no-shrink"]) == 1
    assert capsys.readouterr().out.splitlines()[:-3] == told.out.splitlines()[:-3]


def test_interrupt_reports_the_completed_schedules(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    real = schedules.run_seeds

    def interrupted(choice: ScheduleSelection, seeds: range) -> schedules.RunResult:
        if seeds.start >= 20:
            raise KeyboardInterrupt
        return real(choice, seeds)

    monkeypatch.setattr(schedules, "run_seeds", interrupted)
    assert main(["--schedules", "50", "--jobs", "1"]) == 130
    told = capsys.readouterr()
    assert "20 schedules in" in told.out
    assert told.err.endswith("interrupted\n")


def test_parallel_run_can_be_closed_after_its_first_result() -> None:
    others = set(multiprocessing.active_children())
    outcomes = run_many(ScheduleSelection(), range(1_000), 2)
    first = next(outcomes)
    workers = set(multiprocessing.active_children()) - others
    outcomes.close()
    assert first.coverage.total == schedules.TASK_SEEDS
    assert [worker.exitcode for worker in workers] == [0, 0]


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["--nodes", "22"], "--nodes: must be between 1 and 21, got 22"),
        (["--faults", "rain"], "--faults: 'rain' is not a valid Fault"),
        (["--schedules", "0"], "1 or more"),
        (["--jobs", "0"], "1 or more"),
        (["--nodes", "3", "--more", "1"], "requires at least 4 seats"),
        (["--more", "-1"], "--more: must be 0 or more"),
        (["--ages", "--peers", "simple"], "--ages: requires real peers"),
    ],
)
def test_invalid_arguments_exit_with_a_usage_error(
    arguments: list[str], said: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as error:
        main(arguments)
    assert error.value.code == 2
    assert said in capsys.readouterr().err


@pytest.mark.parametrize("content", [None, "{}", "no plan"])
def test_unreadable_plan_exits_with_an_error_naming_the_file(
    content: str | None, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "plan.json"
    if content is not None:
        file.write_text(content)
    assert main(["--plan", str(file)]) == 2
    assert capsys.readouterr().err.startswith(f"ledgerd sim: {file}: ")
