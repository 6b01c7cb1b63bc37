"""The programs that the ledger is compared with: built from their Go modules, kept for the next run, and run here."""

import contextlib
import re
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec

from benchmarks.rigs.processes import end
from benchmarks.rigs.traffic import cache_directory

FEEDERS = Path(__file__).parent / "feeders"
"""Small Go programs: CometBFT's application, and clients for the peers that have no other way in that is as fast."""
BUILD_S = 1_200
START_S = 60.0


class MissingPeerError(Exception):
    """A peer cannot be had on this machine, and why."""


def built(module: str, package: str, version: str) -> Path:
    """Return the program that a package of a Go module makes.

    By a module of its own that requires it: ``go install`` would ask for all versions, which not every proxy can list,
    and refuses modules that replace others.
    """
    directory = cache_directory("peers") / f"{module.rpartition('/')[2]}-{version}"
    program = directory / package.rpartition("/")[2]
    if not program.exists():
        directory.mkdir(exist_ok=True)
        found = _download(module, version)
        replaced = re.findall(r"^replace .*$", Path(found["GoMod"]).read_text(), re.MULTILINE)
        lines = ["module peer", "go 1.24", f"require {module} {version}", *replaced]
        (directory / "go.mod").write_text("\n".join(lines))
        _go("build", "-mod=mod", "-o", str(program), f"{module}/{package}", cwd=directory)
    return program


def source_of(module: str, version: str) -> Path:
    """Return the directory with the files of a Go module."""
    return Path(_download(module, version)["Dir"])


def _download(module: str, version: str) -> Any:
    return msgspec.json.decode(_go("mod", "download", "-json", f"{module}@{version}", cwd=cache_directory("peers")))


def built_feeder(name: str) -> Path:
    """Return one of the programs in ``feeders``; built anew each time, which takes a moment where nothing changed."""
    program = cache_directory("peers") / f"feed-{name}"
    _go("build", "-o", str(program), ".", cwd=FEEDERS / name)
    return program


def _go(*arguments: str, cwd: Path) -> str:
    """Return what the ``go`` command prints. Raises MissingPeerError where there is none, or it cannot build."""
    if shutil.which("go") is None:
        raise MissingPeerError("needs Go, from https://go.dev or a package")
    print(f"  go {' '.join(arguments)}", file=sys.stderr)
    command = ["go", *arguments]
    try:
        done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, timeout=BUILD_S, check=False)
    except subprocess.TimeoutExpired:
        raise MissingPeerError(f"is not built after {BUILD_S // 60} minutes") from None
    if done.returncode:
        raise MissingPeerError(f"cannot be built: {done.stderr.strip()[-300:]}")
    return done.stdout


@contextmanager
def running(command: Sequence[str | Path], log: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run a server, until the context ends; what it says goes into ``log``."""
    with log.open("wb") as output, subprocess.Popen(command, stdout=output, stderr=output, cwd=log.parent) as process:
        try:
            yield process
        finally:
            end(process)


def until_listening(port: int) -> None:
    """Wait until something takes connections at a port. Raises RuntimeError where nothing does."""
    give_up = time.monotonic() + START_S
    while time.monotonic() < give_up:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), timeout=1):
            return
        time.sleep(0.1)
    raise RuntimeError(f"nothing listens at port {port}")
