"""Runs a script of this project as a copy, see ``warm_start``, and what it starts as copies too."""

from __future__ import annotations

import atexit
import os
import runpy
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import IO, Any

from harness import warm_start
from harness.warm_start import PROGRAMS, Copy, Original

INTERRUPTIONS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
begin_anew = subprocess.Popen


class Started(Copy):
    """What ``subprocess.Popen`` returns to the script for one of the programs."""

    def __init__(
        self,
        command: Sequence[str],
        *,
        stdin: int | IO[Any] | None = None,
        stdout: int | IO[Any] | None = None,
        stderr: int | IO[Any] | None = None,
        env: dict[str, str] | None = None,
        text: bool = False,
        start_new_session: bool = False,
    ) -> None:
        """See ``subprocess.Popen``. A copy always has a session of its own."""
        assert text or subprocess.PIPE not in {stdout, stderr}
        del start_new_session
        with Path(os.devnull).open("rb") as nothing:
            self._said = [tempfile.TemporaryFile() if file == subprocess.PIPE else None for file in (stdout, stderr)]  # noqa: SIM115 - closed with this
            files = [nothing if stdin == subprocess.DEVNULL else stdin or 0]
            files += [
                said or given or number
                for number, given, said in zip((1, 2), (stdout, stderr), self._said, strict=True)
            ]
            numbers = [file if isinstance(file, int) else file.fileno() for file in files]
            super().__init__(command[2:], numbers, environment=env)
        self.args = command

    def communicate(self, input: None = None, timeout: float | None = None) -> tuple[str | None, str | None]:  # noqa: A002
        """See ``Popen.communicate``."""
        assert input is None
        self.wait(timeout)
        said = []
        for file in self._said:
            if file is not None:
                file.seek(0)
            said.append(None if file is None else file.read().decode())
        return said[0], said[1]


class Uninterrupted(Original):
    """The process that the script's programs are copies of."""

    def ask(self, request: dict[str, Any], files: Sequence[int] = ()) -> Any:
        """See ``Original.ask``: an interruption waits for the answer, or the next one would be taken for it."""
        before = signal.pthread_sigmask(signal.SIG_BLOCK, INTERRUPTIONS)
        try:
            return super().ask(request, files)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)


def begin(command: Sequence[str], **options: Any) -> subprocess.Popen[Any]:
    """Stand in for ``subprocess.Popen``."""
    if [*command[:2]] == [sys.executable, "-m"] and command[2] in PROGRAMS:
        return Started(command, **options)
    return begin_anew(command, **options)


def run_script(words: list[str]) -> list[str]:
    """Run a script to its end; in each process that it starts, return what that is to run."""
    near, far = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    pid = os.fork()
    if not pid:
        near.close()
        os.setsid()
        # Whoever reads what the script says must see its end.
        with Path(os.devnull).open("r+b") as nothing:
            for number in range(3):
                os.dup2(nothing.fileno(), number)
        return warm_start.serve(far)
    far.close()

    def end() -> None:
        """End the process that was copied."""
        near.close()
        os.waitpid(pid, 0)

    atexit.register(end)
    one = Uninterrupted(near)
    warm_start.original = lambda: one  # type: ignore[assignment]
    subprocess.Popen = begin  # type: ignore[assignment,misc]
    tempfile.tempdir = None  # as its environment says
    sys.path.insert(0, str(Path(words[0]).parent))
    sys.argv = words
    runpy.run_path(words[0], run_name="__main__")
    raise SystemExit
