"""Interrupts the scripts, and finds the processes that they leave running."""

import signal
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryFile

from harness.warm_start import start_speaking

from tests.kits.waiting import wait_until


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
