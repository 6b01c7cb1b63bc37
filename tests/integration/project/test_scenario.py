"""The scenario succeeds, and cleans up both at its end and when interrupted."""

import os
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from harness.warm_start import run_program

from tests.integration.project.script_kit import interrupt, left_running

sys.path.insert(0, str(Path(__file__).parents[3] / "scripts"))

from demos.scenario.feed import OfficeWatch
from harness.stage import Screen

from tests.kits.waiting import wait_until

ROOT = Path(__file__).parents[3]
SCENARIO = str(ROOT / "scripts" / "demos" / "scenario" / "main.py")
SECONDS = 400
"""It takes a minute and a half where it has two cores to itself."""

pytestmark = [pytest.mark.xdist_group("cluster")]


@pytest.fixture
def environment(tmp_path: Path) -> Iterator[dict[str, str]]:
    """The scenario's environment: its temporary files go where this test can look."""
    path = os.pathsep.join(filter(None, [str(ROOT), os.environ.get("PYTHONPATH", "")]))
    yield {**os.environ, "TMPDIR": str(tmp_path), "PYTHONPATH": path}
    assert left_running(tmp_path) == []
    assert list(tmp_path.iterdir()) == []


@pytest.mark.timeout(SECONDS + 60)
def test_scenario_completes_and_passes_all_checks(environment: dict[str, str]) -> None:
    done = run_program(SCENARIO, "--quick", environment=environment, timeout=SECONDS)
    assert (done.stderr, done.returncode) == ("", 0)
    for words in (
        "zeta has joined: it fetched the chain automatically",
        "7 voters (alpha, beta, delta, epsilon, eta, gamma, zeta), quorum 5, up to 2 faulty",
        "zeta voted twice for height",
        "the old key of beta is revoked; zeta was ejected",
        "blocks became final without it",
        "4 voters (alpha, beta, delta, gamma), quorum 3, up to 1 faulty",
        "each final exactly once on all of alpha, beta, gamma, delta, epsilon, eta",
        "finality never paused longer than",
        "-> 7 -> 6 -> ",
        "2 nodes agree",
        "ledger-verify, data of delta: OK: ",
        "ledger-verify, export of gamma: OK: ",
        "All checks passed",
    ):
        assert words in done.stdout
    refused = [line for line in done.stdout.splitlines() if " refused: " in line]
    assert len(set(refused)) >= 20
    assert (
        f"{len(refused)} forgeries of this chain, each refused by ledger-verify and by the light client" in done.stdout
    )


def test_voters_are_listed_alphabetically_regardless_of_rank(capsys: pytest.CaptureFixture[str]) -> None:
    """The scenario looked for its absentee between the others; where it missed too many turns, it ranked last."""
    offices = [office(3, "alpha", "beta", "gamma"), office(4, "alpha", "beta", "gamma", "delta")]

    def get(_path: str) -> dict[str, Any]:
        return offices.pop(0) if len(offices) > 1 else offices[0]

    watch = OfficeWatch(Screen(), SimpleNamespace(client=SimpleNamespace(get=get)))
    watch.start()
    wait_until("two sizes are read", lambda: len(watch.sizes) >= 2, 10)
    watch.stop()
    assert watch.sizes == [3, 4]
    said = capsys.readouterr().out
    assert "voting set 4: 4 voters (alpha, beta, delta, gamma), quorum 3, up to 1 faulty" in said


def office(set_id: int, *names: str) -> dict[str, Any]:
    """Return what a node says of its producers, where all of them vote."""
    producers = [{"member_id": name, "key_id": name} for name in names]
    voting = {"set_id": set_id, "producers": producers}
    counts = {"quorum": 2 * len(names) // 3 + 1, "faults_tolerated": (len(names) - 1) // 3}
    return {"epoch": set_id, "producers": producers, "voting": voting, "pending": None, "struck": [], **counts}


def test_interrupted_scenario_exits_with_130_and_cleans_up(environment: dict[str, str]) -> None:
    said = interrupt(SCENARIO, "--quick", environment=environment, after="Three more carriers", running=4)
    assert said == ("\ninterrupted\n", 130)


@pytest.mark.parametrize("arguments", [["--epoch-slots", "5"], ["--nonsense"]])
def test_wrong_usage_exits_with_status_2(environment: dict[str, str], arguments: list[str]) -> None:
    assert run_program(SCENARIO, *arguments, environment=environment).returncode == 2
