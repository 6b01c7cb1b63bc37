"""Starts the nodes of an earlier release as copies of one process, as ``warm_start`` does for the current release.

A release that has just been unpacked has no bytecode. Nodes that started together would each compile all of it.
"""

from __future__ import annotations

import os
import socket
import subprocess
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Any

from chaoslab.releases import Release, release_environment
from harness.warm_start import ROOT, Copy, Original

ORIGINAL = """
import contextlib, gc, io, runpy, socket, sys
scripts, command, descriptor = sys.argv[1:]
gc.disable()
sys.path.append(scripts)
from harness.warm_start import serve
sys.path.remove(scripts)
# Every release imports the whole node before it finds that its configuration file is missing.
sys.argv = [command, "--config", command + ".missing"]
with contextlib.redirect_stderr(io.StringIO()), contextlib.suppress(SystemExit):
    runpy.run_path(command, run_name="__main__")
gc.freeze()
gc.enable()
sys.argv = [command, *serve(socket.socket(fileno=int(descriptor)))]
runpy.run_path(command, run_name="__main__")
"""
"""The program of the process that is copied. It runs in the release's environment."""


class ReleaseCopy(Copy):
    """A node of an earlier release."""

    def __init__(self, original: Original, arguments: Sequence[str], files: Sequence[int]) -> None:
        self.args, self.returncode = list(arguments), None
        self.stdin = self.stdout = self.stderr = None
        self._original, self._polling, self._child_created = original, threading.Lock(), False
        request = {"start": self.args, "environment": release_environment(), "folder": str(Path.cwd())}
        self.pid = original.ask(request, files)

    def poll(self) -> int | None:
        """See ``Popen.poll``."""
        with self._polling:
            if self.returncode is None:
                self.returncode = self._original.ask({"status": self.pid})
        return self.returncode


class WarmRelease(Release):
    """An earlier release whose nodes are copies. Their clocks cannot be changed."""

    def __init__(self, folder: Path, original: Original) -> None:
        super().__init__(folder)
        self._original = original

    def start(self, arguments: Sequence[str], log: IO[bytes], *, clock: Path | None = None) -> subprocess.Popen[Any]:
        """See ``Release.start``."""
        assert clock is None or not any(clock.read_bytes())
        with Path(os.devnull).open("rb") as nothing:
            return ReleaseCopy(self._original, arguments, [nothing.fileno(), log.fileno(), log.fileno()])


@contextmanager
def warm_release(folder: Path) -> Iterator[WarmRelease]:
    """Yield the release that ``install_release`` has put in a folder. Stop its nodes before leaving the context."""
    programs = folder / ".venv" / "bin"
    near, far = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    command = [programs / "python", "-P", "-c", ORIGINAL, ROOT / "scripts", programs / "ledgerd", str(far.fileno())]
    with far:
        process = subprocess.Popen(command, pass_fds=[far.fileno()], env=release_environment(), start_new_session=True)
    with process, near:
        yield WarmRelease(folder, Original(near))
