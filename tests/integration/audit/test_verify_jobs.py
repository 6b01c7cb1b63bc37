"""``ledger-verify chain --jobs`` with real processes: the same verdict, and no orphans when one is killed."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import pytest
from harness.warm_start import run_program

from ledger.genesis import Genesis, genesis_to_json
from tests.kits.processes import children_of, is_gone
from tests.kits.waiting import wait_until
from tests.ledgerd.audit.chain.test_verify import CONTENTS, H
from tests.ledgerd.audit.conftest import data_dir, genesis, original, parts
from tests.ledgerd.audit.tamper import Parts

__all__ = ["data_dir", "genesis", "original", "parts"]

WAIT_S = 60.0
"""Longer than anything takes on a busy machine."""


def command(target: Path, genesis_file: Path, *options: object) -> list[str]:
    """Return the arguments of ``python -m`` for an audit."""
    return ["ledgerd.cli.verify.verify", "chain", *map(str, (target, "--genesis", genesis_file, *options))]


@pytest.fixture
def genesis_file(tmp_path: Path, genesis: Genesis) -> Path:
    path = tmp_path / "trusted.json"
    path.write_bytes(genesis_to_json(genesis))
    return path


def verdict(target: Path, genesis_file: Path, *options: object) -> tuple[int, str]:
    done = run_program(*command(target, genesis_file, *options))
    assert "Traceback" not in done.stderr
    return done.returncode, done.stdout


@pytest.mark.parametrize("change", [None, "record_contradicts_itself", "signature_flipped"])
def test_two_jobs_give_the_same_verdict_as_one(
    change: str | None, parts: Parts, data_dir: Path, genesis_file: Path, tmp_path: Path
) -> None:
    if change is not None:
        CONTENTS[change][0](parts)
    export = tmp_path / "chain.export"
    export.write_bytes(parts.to_export())
    for target in (export,) if change is not None else (export, data_dir):
        one = verdict(target, genesis_file, "--jobs", 1)
        assert verdict(target, genesis_file, "--jobs", 2) == one
        assert one[0] == int(change is not None)
        assert one[1].startswith(
            "OK: 14 blocks" if change is None else f"NOT OK: height {H}, field {CONTENTS[change][2]}"
        )


# -- processes that end before their time ----------------------------------------------------------------------------


@dataclass
class Stalled:
    """An audit with two workers whose export stops in the middle, until ``go_on``."""

    process: subprocess.Popen[str]
    workers: list[int]
    go_on: Callable[[], None]

    def end(self) -> tuple[int, str, str]:
        out, err = self.process.communicate(timeout=WAIT_S)
        assert "Traceback" not in err
        return self.process.returncode, out, err


@pytest.fixture
def stalled(original: Parts, genesis_file: Path, tmp_path: Path) -> Iterator[Stalled]:
    data = original.to_export()
    pipe = tmp_path / "chain.export"
    os.mkfifo(pipe)
    process = subprocess.Popen(
        [sys.executable, "-m", *command(pipe, genesis_file, "--jobs", 3, "--resume", tmp_path / "audit.state")],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    file = pipe.open("wb", buffering=0)
    # Less than is read ahead: the command has taken it all, and waits for more.
    file.write(data[: len(data) // 2])
    wait_until("both workers start", lambda: len(children_of(process.pid)) == 2)
    workers = children_of(process.pid)

    def go_on() -> None:
        # An audit that has noticed already takes no more.
        with suppress(BrokenPipeError):
            file.write(data[len(data) // 2 :])
        file.close()

    yield Stalled(process, workers, go_on)
    file.close()
    process.kill()
    process.communicate()
    wait_until("the workers end", lambda: all(map(is_gone, workers)))


def test_killed_worker_ends_the_audit_with_an_error(stalled: Stalled) -> None:
    for worker in stalled.workers:
        os.kill(worker, signal.SIGKILL)
    wait_until("the workers end", lambda: all(map(is_gone, stalled.workers)))
    stalled.go_on()
    status, out, err = stalled.end()
    assert (status, out) == (2, "")
    assert "a worker process exited on SIGKILL before it finished" in err
    assert "If memory is low, use --jobs 1" in err


def test_interrupted_audit_suggests_resume_and_stops_its_workers(stalled: Stalled) -> None:
    stalled.process.send_signal(signal.SIGINT)
    status, out, err = stalled.end()
    assert (status, out) == (2, "")
    assert "ledger-verify: interrupted after height " in err
    assert "Continue with --resume " in err
    # One that was just being started ends with its input.
    wait_until("the workers end", lambda: all(map(is_gone, stalled.workers)))


def test_an_audit_that_is_killed_leaves_no_worker(stalled: Stalled) -> None:
    stalled.process.kill()
    stalled.process.wait(WAIT_S)
    wait_until("the workers end", lambda: all(map(is_gone, stalled.workers)))


def test_resumed_audit_skips_checked_blocks_and_gives_the_same_verdict(
    original: Parts, genesis_file: Path, tmp_path: Path
) -> None:
    export, state = tmp_path / "chain.export", tmp_path / "audit.state"
    export.write_bytes(original.to_export())
    first = verdict(export, genesis_file, "--resume", state)
    assert (first[0], first[1][:12]) == (0, "OK: 14 block")
    done = run_program(*command(export, genesis_file, "--resume", state, "--jobs", 2))
    limits = "; no new blocks; not checked: blocks up to 14, which an earlier run has checked\n"
    assert (done.returncode, done.stdout) == (0, first[1].rstrip() + limits)
    assert f"resuming after height 14 from {state}; earlier blocks are not checked again" in done.stderr
