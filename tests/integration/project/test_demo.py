"""The demo succeeds, and cleans up both at its end and when interrupted."""

import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from harness.warm_start import run_program

from tests.integration.project.script_kit import interrupt, left_running, run_unless_silent
from tests.kits.waiting import wait_until

ROOT = Path(__file__).parents[3]
PROGRAM = str(ROOT / "scripts" / "demos" / "demo" / "main.py")
DEMO = [PROGRAM, "--records", "300"]
sys.path.insert(0, str(ROOT / "scripts"))

from siplab.programs import PHONE_MODULES, missing_packages  # noqa: E402 - by the line above

MISSING = missing_packages()

pytestmark = [pytest.mark.xdist_group("carriers")]


@pytest.fixture
def environment(tmp_path: Path) -> Iterator[dict[str, str]]:
    """The demonstration's environment: its temporary files go where this test can look."""
    path = os.pathsep.join(filter(None, [str(ROOT), os.environ.get("PYTHONPATH", "")]))
    yield {**os.environ, "TMPDIR": str(tmp_path), "PYTHONPATH": path}
    assert left_running(tmp_path) == []
    assert list(tmp_path.iterdir()) == []


async def test_demo_completes_and_passes_all_checks(environment: dict[str, str]) -> None:
    """Begun as anybody begins it; where the tests below need no more, they run copies."""
    done = await run_unless_silent(sys.executable, *DEMO, environment=environment)
    assert (done.stderr, done.returncode) == ("", 0)
    for words in (
        "kill -9 delta",
        "caught up automatically",
        "300 records final on all four nodes",
        "already stored",
        "refused by rule voice-quality/mos",
        "good-calls is in force on all four nodes",
        "beta is in breach of good-calls",
        "good-calls: breached. The counts are the member's own claim",
        "good-calls: breached. The chain gives the same counts",
        "delta  OK: ",
        "receipt OK: ",
        "audit  NOT OK: ",
        "receipt NOT OK: ",
        "All checks passed",
    ):
        assert words in done.stdout


async def test_a_script_that_hangs_is_terminated_and_fails_its_test(environment: dict[str, str]) -> None:
    """The fixture finds the process by its last argument, if it is left running."""
    hanging = (sys.executable, "-c", "import time; time.sleep(600)", environment["TMPDIR"])
    with pytest.raises(AssertionError, match="no output for 1 s"):
        await run_unless_silent(*hanging, environment=environment, silence_s=1)


def test_two_carriers_settle_their_calls(environment: dict[str, str]) -> None:
    done = run_program(PROGRAM, "--settle", "--calls", "100", environment=environment, timeout=180)
    assert (done.stderr, done.returncode) == ("", 0)
    for name in ("alpha", "beta"):
        assert f"{name} has found 5 calls that differ" in done.stdout
    assert "calls that beta received twice, and recorded once: 1\n" in done.stdout
    assert "Closed (accepted): alpha is credited" in done.stdout
    amounts = re.findall(r"(?:Sent to|Agreed with) \w+: (\w+ pays \w+ [\d.]+ EUR)", done.stdout)
    stated, sent, agreed, shown, _ = amounts
    assert stated != sent == agreed == shown
    rows = re.findall(r" s  (?:beta|gamma|delta)((?: +-?[\d.]*){5})$", done.stdout, re.MULTILINE)
    columns = list(zip(*map(str.split, rows), strict=True))
    assert [any(cell != "-" for cell in column) for column in columns] == [True] * 5
    assert re.search(r"OK: the chains.*NOT OK: .*the price does not follow from the rates", done.stdout, re.DOTALL)


@pytest.mark.system
@pytest.mark.skipif(bool(MISSING), reason=f"Debian packages missing: {' '.join(MISSING)}")
def test_calls_demo_shows_each_verdict_and_passes_all_checks(environment: dict[str, str]) -> None:
    done = run_program(PROGRAM, "--calls", environment=environment, timeout=300)
    assert (done.stderr, done.returncode) == ("", 0)
    for words in (
        "beta: announced",
        "beta: altered",
        "answered, but never arrived at beta",
        "beta: unknown",
        'The phone shows "Anonymous"',
        "ported: the phone rings",
        "shared: the phone rings",
        "roaming: the phone rings",
        "who may forward the call",
        "beta: contradicted",
        "recorded the same call with the same duration, announced as",
        "Anna's next call is routed via paris",
        "the emergency call goes through",
        "All checks passed",
    ):
        assert words in done.stdout


@pytest.mark.system
@pytest.mark.skipif(bool(MISSING or missing_packages(PHONE_MODULES)), reason="Debian packages missing")
def test_phone_demo_prints_two_browser_links(environment: dict[str, str]) -> None:
    """tests/browser has two people call each other with these links."""
    done = run_program(PROGRAM, "--phone", "1", environment=environment, timeout=180)
    assert (done.stderr, done.returncode) == ("", 0)
    assert len(re.findall(r"^http://127\.0\.0\.1:\d+/#/phone/take/\S{100,}$", done.stdout, re.MULTILINE)) == 2


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_interrupted_demo_exits_with_130_and_cleans_up(environment: dict[str, str], number: signal.Signals) -> None:
    said = interrupt(*DEMO, environment=environment, after="records over the HTTP API", running=4, number=number)
    assert said == ("\ninterrupted\n", 130)


@pytest.mark.system
@pytest.mark.skipif(bool(missing_packages(PHONE_MODULES)), reason="Kamailio lacks modules")
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_phone_demo_cleans_up_if_interrupted_repeatedly_while_it_starts(
    environment: dict[str, str], number: signal.Signals
) -> None:
    folder = Path(environment["TMPDIR"])
    with subprocess.Popen([sys.executable, PROGRAM, "--phone"], env=environment, stdout=subprocess.DEVNULL) as demo:
        try:
            wait_until("Kamailio starts", lambda: any("kamailio.cfg" in line for line in left_running(folder)), 120)
        finally:
            for _ in range(3):
                demo.send_signal(number)
                time.sleep(0.01)
        assert demo.wait(60) == 130
    wait_until("all processes have ended", lambda: not left_running(folder), 5)


@pytest.mark.parametrize(
    "arguments", [["--records", "1"], ["--nonsense"], ["--settle"], ["--calls", "100"], ["--calls"], ["--phone"]]
)
def test_wrong_usage_exits_with_status_2(environment: dict[str, str], arguments: list[str]) -> None:
    assert run_program(*DEMO, *arguments, environment=environment).returncode == 2
