"""Runs and interrupts the scripts, and finds the processes that they leave running."""

import asyncio
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryFile

from harness.warm_start import start_speaking

from tests.kits.waiting import WAIT_S, wait_until


async def run_unless_silent(
    *words: str, environment: dict[str, str], silence_s: float = WAIT_S
) -> subprocess.CompletedProcess[str]:
    """Run a script that prints each of its steps. If it prints nothing for ``silence_s``, terminate it and fail.

    A limit for the whole run would also end a script that is only slow, because other tests have the cores.
    """
    output = ""
    with TemporaryFile() as log:
        script = await asyncio.create_subprocess_exec(*words, env=environment, stdout=subprocess.PIPE, stderr=log)
        try:
            while line := await asyncio.wait_for(script.stdout.readline(), silence_s):
                output += line.decode()
        except TimeoutError:
            script.terminate()  # Unlike a kill, this lets it stop its nodes.
            raise AssertionError(f"no output for {silence_s:g} s after:\n{output}") from None
        finally:
            status = await script.wait()
        log.seek(0)
        return subprocess.CompletedProcess(words, status, output, log.read().decode())


def interrupt(
    *words: str, environment: dict[str, str], after: str, running: int, number: signal.Signals = signal.SIGINT
) -> tuple[str, int]:
    """Interrupt a script in the middle, and return its last words and its status.

    after: what it says before. running: how many processes it has then, at least.
    """
    with TemporaryFile() as log, start_speaking(*words, log=log, environment=environment) as script:
        assert script.stdout
        for line in script.stdout:
            if after in line:
                break
        # One that is killed for a while is not there at any moment.
        wait_until(f"{running} processes run", lambda: len(left_running(Path(environment["TMPDIR"]))) >= running)
        time.sleep(0.5)
        script.send_signal(number)
        script.stdout.read()
        status = script.wait(60)
        log.seek(0)
        return log.read().decode(), status


def left_running(folder: Path) -> list[str]:
    """Return the command lines of processes that have something to do with ``folder``: by name, or by an open file."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            command = (process / "cmdline").read_bytes().replace(b"\0", b" ").decode("utf-8", "replace")
            if str(folder) in command or any(folder in file.parents for file in open_files(process)):
                found.append(command)
    return found


def open_files(process: Path) -> Iterator[Path]:
    """Yield what a process has open; ``process`` is its folder in /proc."""
    for file in (process / "fd").iterdir():
        with suppress(OSError):
            yield file.readlink()
