"""Starts the programs of an earlier release as copies of one process, as ``warm_start`` does for the current one.

A release that has just been unpacked has no bytecode. Nodes that started together would each compile all of it.
"""

import os
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import IO, Any

from chaoslab.releases import Release, release_environment
from harness.earlier_releases import python_of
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
ORIGINAL_OF_PROGRAMS = """
import gc, importlib, socket, sys
scripts, *modules, descriptor = sys.argv[1:]
gc.disable()
sys.path.append(scripts)
from harness.warm_start import serve
sys.path.remove(scripts)
for module in modules:
    importlib.import_module(module)
gc.freeze()
gc.enable()
sys.argv = serve(socket.socket(fileno=int(descriptor)))
importlib.import_module(sys.argv[0]).main()
"""
"""The same for any program of release 1.0.0 or later. A copy's first argument is the program's module."""


class WarmRelease(Release):
    """An earlier release whose nodes are copies. Their clocks cannot be changed."""

    def __init__(self, folder: Path, original: Original) -> None:
        super().__init__(folder)
        self._original = original

    def start(self, arguments: Sequence[str], log: IO[bytes], *, clock: Path | None = None) -> subprocess.Popen[Any]:
        """See ``Release.start``."""
        assert clock is None or not any(clock.read_bytes())
        with Path(os.devnull).open("rb") as nothing:
            files = [nothing.fileno(), log.fileno(), log.fileno()]
            return Copy(arguments, files, environment=release_environment(), source=self._original)


@contextmanager
def warm_release(folder: Path) -> Iterator[WarmRelease]:
    """Yield the release that ``install_release`` has put in a folder. Stop its nodes before leaving the context."""
    programs = folder / ".venv" / "bin"
    with _original(folder, ORIGINAL, programs / "ledgerd") as original:
        yield WarmRelease(folder, original)


def warm_programs(folder: Path, *modules: str) -> AbstractContextManager[Original]:
    """Return a context with the ``source`` for copies of a release's programs, once it has imported these modules."""
    return _original(folder, ORIGINAL_OF_PROGRAMS, *modules)


@contextmanager
def _original(folder: Path, code: str, *arguments: str | Path) -> Iterator[Original]:
    near, far = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    command = [python_of(folder), "-P", "-c", code, ROOT / "scripts", *arguments, str(far.fileno())]
    with far:
        process = subprocess.Popen(command, pass_fds=[far.fileno()], env=release_environment(), start_new_session=True)
    with process, near:
        yield Original(near)
