"""Runs a document's commands unchanged in a shell."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from ledgerd.setup.free_ports import free_ports
from tests.kits.waiting import wait_until

TYPED_S = 60
FOLDERS = r"(?<![\w./])(?=/(?:backup|etc|mnt|opt|srv|tmp|usr|var)/)"
"""Where a path of a document begins that is not relative."""


class Terminal:
    """A shell on a machine of its own, nearly: tests run side by side.

    Each port of this machine that a document names is another, free one here. The root of its paths is the folder
    ``root``.

    Attributes:
        folder: in which commands are typed.
        programs: folders that come first on PATH.
        variables: of the environment.
        places: further texts of documents, and what is typed instead.
        ports: of documents, and those that are used here.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.programs = [Path(sys.executable).parent]
        self.variables: dict[str, str] = {}
        self.places: dict[str, str] = {}
        self.ports: dict[str, int] = {}
        self._started: list[subprocess.Popen[bytes]] = []

    def here(self, text: str) -> str:
        """Return a text of a document with the places that are used here. No other machine may be left in it."""
        text = re.sub(r"(?<=127\.0\.0\.1:)\d+", lambda found: str(self._port(found[0])), text)
        text = re.sub(FOLDERS, str(self.folder / "root"), text)
        for shown, real in self.places.items():
            text = text.replace(shown, real)
        others = set(re.findall(r"\w://([^/:\s\"',]+)", text)) - {"127.0.0.1"}
        assert not others, f"names other machines: {others}"
        return text

    def _port(self, documented: str) -> int:
        if documented not in self.ports:
            (self.ports[documented],) = free_ports(1)
        return self.ports[documented]

    def type(self, text: str, *, stdin: str = "") -> str:
        """Run a text to its end, and return what it printed."""
        done = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", self.here(text)],
            cwd=self.folder,
            env=self._environment(),
            input=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=TYPED_S,
            check=False,
        )
        assert done.returncode == 0, f"{text}\n{done.stdout}"
        return done.stdout

    def start(self, text: str, expected: str) -> str:
        """Run what does not end by itself; return when it has printed ``expected``.

        Returns the group in ``expected``, or without one all that was printed.
        """
        log = self.folder / f"{len(self._started)}.log"
        with log.open("wb") as file:
            command = ["bash", "-c", self.here(text)]
            process = subprocess.Popen(
                command,
                cwd=self.folder,
                env=self._environment(),
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                start_new_session=True,
            )
        self._started.append(process)

        def search():
            has_ended, match = process.poll() is not None, re.search(expected, log.read_text())
            assert match or not has_ended, f"{text}\nended with status {process.returncode}:\n{log.read_text()}"
            return match

        found = wait_until(lambda: f"{text}\nprints {expected}:\n{log.read_text()}", search, TYPED_S)
        return found[1] if found.re.groups else log.read_text()

    def interrupt_last(self) -> None:
        """Press Ctrl-C in the terminal of the last command that was started, and wait until that has ended."""
        process = self._started.pop()
        os.killpg(process.pid, signal.SIGINT)
        process.wait(TYPED_S)

    def close(self) -> None:
        """End what was started."""
        for process in self._started:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGTERM)
        for process in self._started:
            process.wait(TYPED_S)
        self._started.clear()

    def _environment(self) -> Mapping[str, str]:
        programs = os.pathsep.join([*map(str, self.programs), os.environ["PATH"]])
        return {**os.environ, "PATH": programs, "COLUMNS": "200", **self.variables}
