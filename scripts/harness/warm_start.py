"""Starts nodes and agents in a moment: each is a copy of a process that has imported the whole program before.

To import it costs a second of CPU time, and the tests start hundreds of nodes. What is copied is a process like any
other: it has a session of its own, is killed as any other, and nothing of a run is in it yet.
"""

import atexit
import gc
import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from functools import cache
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any, NoReturn

import typer.main
from typer.testing import CliRunner

from harness.wall_clock import follow_clock

ROOT = Path(__file__).parents[2]
REQUEST_BYTES_MAX = 1 << 20
POLL_S = 0.02
CLOCK = "LEDGERD_TEST_CLOCK"
"""Names a file of eight bytes: by how many nanoseconds the wall clock of a copy is off, at any time."""
TRUST = ("CA_FILE", "CERT_FILE")
"""Ends of variables that say whom a process trusts."""
PROGRAMS = (
    "ledgerd.cli.ledgerd",
    "ledgerd.cli.ledgerctl",
    "ledgerd.cli.verify.verify",
    "ledgerd.cli.agent.agent",
    "ledgerd.cli.settle.settle",
)
IMPORTED_LATE = (
    *(
        "ledgerd.node.programs.ledgerd",
        "ledgerd.agent.program.ledger_agent",
        "ledgerd.carrier.service.settlement_service",
    ),
    *("ledgerd.carrier.settlement.disputes.disputes", "ledgerd.cli.common.output", "duckdb", "encodings.idna"),
    *(
        "ledgerd.carrier.app.main",
        "ledgerd.carrier.upgrades.service_conversions",
        "ledgerd.carrier.installation.invitations.storage",
        "phonenumbers",
        "rich._emoji_codes",
    ),
)
"""What the programs import only when they need it, and need nearly always."""


class Copy(subprocess.Popen[Any]):
    """A process that ``Original`` began, used as one that ``subprocess`` did."""

    def __init__(
        self,
        arguments: Sequence[str],
        files: Sequence[int],
        *,
        environment: Mapping[str, str] | None = None,
        folder: Path | None = None,
        source: Original | None = None,
    ) -> None:
        """arguments: one of ``PROGRAMS`` and its arguments, or Python's (see ``warm_script``).

        files: open, for its input, output and errors. source: what is copied; by default, ``original()``.
        """
        self.args = list(arguments)
        self.stdin = self.stdout = self.stderr = None
        self.returncode = None  # type: ignore[assignment]
        self._child_created = False  # for __del__: it is the child of another process
        self._waiting = threading.Lock()
        self._source = source or original()
        request = {
            "start": self.args,
            "environment": dict(os.environ if environment is None else environment),
            "folder": str(folder or Path.cwd()),
        }
        self.pid = self._source.ask(request, files)

    def poll(self) -> int | None:
        """See ``Popen.poll``."""
        with self._waiting:
            if self.returncode is None:
                self.returncode = self._source.ask({"status": self.pid})
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        """See ``Popen.wait``."""
        deadline = None if timeout is None else time.monotonic() + timeout
        while (status := self.poll()) is None:
            # Not every Python has os.pidfd_open, which would need no polling.
            if deadline is not None and time.monotonic() >= deadline:
                assert timeout is not None
                raise subprocess.TimeoutExpired(self.args, timeout)
            time.sleep(POLL_S)
        return status


class Original:
    """The process that is copied; it ends with the one that began it."""

    def __init__(self, near: socket.socket) -> None:
        """near: where it is asked."""
        self._socket = near
        self._one = threading.Lock()

    def ask(self, request: dict[str, Any], files: Sequence[int] = ()) -> Any:
        """Return the answer to a request."""
        with self._one:
            socket.send_fds(self._socket, [json.dumps(request).encode()], files)
            return json.loads(self._socket.recv(REQUEST_BYTES_MAX))


@cache
def original() -> Original:
    """Return the one of this process, begun when it is first asked for."""
    near, far = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    path = os.pathsep.join(filter(None, [str(ROOT), str(ROOT / "scripts"), os.environ.get("PYTHONPATH", "")]))
    with far:
        command = [sys.executable, __file__, str(far.fileno())]
        process = subprocess.Popen(
            command, pass_fds=[far.fileno()], env={**os.environ, "PYTHONPATH": path}, start_new_session=True
        )

    def end() -> None:
        """End it; copies that run go on."""
        near.close()
        process.wait()

    atexit.register(end)
    return Original(near)


def start_program(arguments: Sequence[str], log: IO[bytes], *, clock: Path | None = None) -> Copy:
    """Start what ``python -m ARGUMENTS`` would, its output going to an open file.

    clock: see ``CLOCK``.
    """
    environment = None if clock is None else {**os.environ, CLOCK: str(clock)}
    with Path(os.devnull).open("rb") as nothing:
        return Copy(arguments, [nothing.fileno(), log.fileno(), log.fileno()], environment=environment)


def start_speaking(
    *arguments: object,
    log: IO[bytes] | None = None,
    environment: Mapping[str, str] | None = None,
    source: Original | None = None,
) -> Copy:
    """Start a program whose output is read as text, while it runs.

    log: for its errors; those of this process where not given.
    """
    reading, writing = os.pipe()
    with Path(os.devnull).open("rb") as nothing:
        try:
            errors = sys.__stderr__.fileno() if log is None else log.fileno()  # type: ignore[union-attr]
            files = [nothing.fileno(), writing, errors]
            copy = Copy([str(argument) for argument in arguments], files, environment=environment, source=source)
        finally:
            os.close(writing)
    copy.stdout = os.fdopen(reading)
    return copy


def run_program(
    *arguments: object,
    stdin: str = "",
    environment: Mapping[str, str] | None = None,
    folder: Path | None = None,
    timeout: float = 60,
    source: Original | None = None,
) -> subprocess.CompletedProcess[str]:
    """Run what ``python -m ARGUMENTS`` would, and return what it said."""
    words = [str(argument) for argument in arguments]
    with TemporaryFile() as given, TemporaryFile() as out, TemporaryFile() as errors:
        given.write(stdin.encode())
        given.seek(0)
        files = [file.fileno() for file in (given, out, errors)]
        copy = Copy(words, files, environment=environment, folder=folder, source=source)
        try:
            copy.wait(timeout)
        finally:
            copy.kill()
        said = []
        for file in (out, errors):
            file.seek(0)
            said.append(file.read().decode())
    return subprocess.CompletedProcess(words, copy.wait(), *said)


# -- the process that is copied ----------------------------------------------------------------------------------------


def serve(requests: socket.socket) -> list[str]:
    """Answer until nobody asks any more; return, in each copy, what that is to run."""
    while True:
        data, files, _, _ = socket.recv_fds(requests, REQUEST_BYTES_MAX, 3)
        if not data:
            os._exit(0)
        request = json.loads(data)
        if "status" in request:
            pid, status = os.waitpid(request["status"], os.WNOHANG)
            answer = os.waitstatus_to_exitcode(status) if pid else None
        else:
            answer = os.fork()
            if not answer:
                requests.close()
                become(request, files)
                arguments: list[str] = request["start"]
                return arguments
            for file in files:
                os.close(file)
        requests.send(json.dumps(answer).encode())


def become(request: dict[str, Any], files: list[int]) -> None:
    """Take on what a process gets from who starts it."""
    os.setsid()
    os.chdir(request["folder"])
    os.environ.clear()
    os.environ.update(request["environment"])
    for number, file in enumerate(files):
        os.dup2(file, number)
        os.close(file)


def trusted() -> dict[str, str]:
    """Return the variables that say whom this process trusts."""
    return {name: value for name, value in os.environ.items() if name.endswith(TRUST)}


def main() -> None:
    """Import the whole program, and become one of its commands when asked to."""
    trusted_by_all = trusted()
    programs = {name: import_module(name) for name in PROGRAMS}
    for name in IMPORTED_LATE:
        import_module(name)
    # It needs this module, so it cannot be imported above.
    run_script = import_module("harness.warm_script").run_script
    # Not above either: earlier releases import this module, and lack what that one imports.
    use_copies_as_readers = import_module("harness.warm_readers").use_copies
    # At each start, typer derives all commands of a program from their annotations.
    typer.main.get_command = cache(typer.main.get_command)
    for program in programs.values():
        typer.main.get_command(program.app)
    # Misses an argument, so it does nothing; but what reads arguments is there then.
    CliRunner().invoke(programs["ledgerd.cli.ledgerctl"].app, ["keygen"])
    signal.signal(signal.SIGINT, signal.default_int_handler)
    gc.collect()
    # So that copies share its memory.
    gc.freeze()
    name, *arguments = serve(socket.socket(fileno=int(sys.argv[1])))
    if name in programs:
        use_copies_as_readers()
    else:
        name, *arguments = run_script([name, *arguments])
    trusts_others = "--ca-file" in arguments or trusted() != trusted_by_all
    if trusts_others and CLOCK not in os.environ:
        # Whom a process trusts is settled when it imports its HTTP client. A node, which alone has a clock, needs none.
        os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [str(ROOT), os.environ.get("PYTHONPATH", "")]))
        os.execv(sys.executable, [sys.executable, "-m", name, *arguments])  # noqa: S606 - this interpreter
    if CLOCK in os.environ:
        follow_clock(os.environ[CLOCK])
    program = programs[name]
    sys.argv = [name.rpartition(".")[2], *arguments]
    program.main()


def exit_quickly(status: int) -> NoReturn:
    """End a copy as Python would, but without freeing every module, which costs more than most commands do."""
    threading._shutdown()  # type: ignore[attr-defined]  # noqa: SLF001 - as multiprocessing does
    atexit._run_exitfuncs()  # noqa: SLF001 - likewise
    try:
        sys.stdout.flush()
        sys.stderr.flush()
    except OSError, ValueError:
        sys.exit(status)  # Python reports it
    os._exit(status)


if __name__ == "__main__":
    del sys.path[0]  # this folder
    try:
        main()
    except SystemExit as ending:
        if not isinstance(ending.code, int | None):
            raise
        exit_quickly(ending.code or 0)
    exit_quickly(0)
