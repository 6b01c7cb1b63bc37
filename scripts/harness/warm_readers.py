"""Starts the product's file readers as copies of a process that has imported them, which saves a second for each file.

A copy is the child of a keeper, which stands in for the process that asked for it: it passes on the exit status, and
ends when that process does.
"""

import _socket
import gc
import json
import os
import runpy
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from importlib import import_module
from pathlib import Path
from select import select
from typing import Any, NoReturn

from ledgerd.base.runtime import process_channel

ADDRESS = "WARM_READERS"
"""Names the socket at which copies are requested. Without it, readers start as they do in the product."""
READERS = (
    "ledgerd.carrier.backoffice.imports.import_worker",
    "ledgerd.carrier.assurance.invoices.worker",
    "ledgerd.file_checks.exports.worker",
    "ledgerd.file_checks.web.worker",
    "ledgerd.base.runtime.limited_worker",
)
IMPORTED_LATE = (
    *("duckdb", "phonenumbers", "ledgerd.file_checks.web.dispute_package", "ledgerd.rating.schedule.deck_worker"),
    *("ledgerd.carrier.billing.corrections.corrections", "ledgerd.carrier.settlement.agreements.rates"),
)
"""What the readers import only when they need it, and often need."""
MESSAGE_BYTES_MAX = 1 << 20
KILL = b"k"

start_cold = process_channel.start_with_socket


class Reader:
    """As much of ``subprocess.Popen`` as the product uses of a reader."""

    def __init__(self, address: str, module: str, stdin: int) -> None:
        """Request a copy that runs a module, without waiting for it. Raises OSError."""
        self.returncode: int | None = None
        self._waiting = threading.Lock()
        # A test on virtual time has replaced the class in ``socket``.
        self._keeper = _socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        request = {"module": module, "environment": dict(os.environ), "folder": str(Path.cwd()), "umask": _umask()}
        try:
            self._keeper.connect(address)
            socket.send_fds(self._keeper, [json.dumps(request).encode()], [stdin, 2])  # type: ignore[arg-type]
        except BaseException:
            self._keeper.close()
            raise

    def kill(self) -> None:
        """See ``Popen.kill``."""
        with suppress(OSError):  # It has been waited for.
            self._keeper.send(KILL)

    def poll(self) -> int | None:
        """See ``Popen.poll``."""
        if self._waiting.acquire(blocking=False):
            try:
                with suppress(BlockingIOError):
                    self._receive_status(socket.MSG_DONTWAIT)
            finally:
                self._waiting.release()
        return self.returncode

    def wait(self) -> int:
        """See ``Popen.wait``."""
        with self._waiting:
            return self._receive_status(0)

    def _receive_status(self, flags: int) -> int:
        if self.returncode is None:
            self.returncode = int(self._keeper.recv(MESSAGE_BYTES_MAX, flags))
            self._keeper.close()
        return self.returncode


def _umask() -> int:
    """Return the umask without setting it, which would affect other threads."""
    return int(Path("/proc/self/status").read_bytes().partition(b"\nUmask:")[2].split()[0], 8)


def _start_with_socket(module: str) -> tuple[Any, socket.socket]:
    if module not in READERS or ADDRESS not in os.environ:
        return start_cold(module)
    ours, theirs = socket.socketpair()
    with theirs:
        try:
            return Reader(os.environ[ADDRESS], module, theirs.fileno()), ours
        except BaseException:
            ours.close()
            raise


def use_copies() -> None:
    """Make this process start its readers as copies, whenever ``ADDRESS`` is set."""
    process_channel.start_with_socket = _start_with_socket


@contextmanager
def original_of_readers() -> Iterator[str]:
    """Start the process that is copied, and yield its address. It imports the readers when it is first asked."""
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
    with tempfile.TemporaryDirectory(prefix="warm-") as folder:
        address = f"{folder}/socket"
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
            listener.bind(address)
            listener.listen()
            process = subprocess.Popen(
                [sys.executable, "-P", __file__, str(listener.fileno())],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                pass_fds=[listener.fileno()],
                env=environment,
                start_new_session=True,
            )
        with process:
            try:
                yield address
            finally:
                process.kill()


# -- the process that is copied ----------------------------------------------------------------------------------------


def _wait_for_request(listener: socket.socket) -> None:
    """Return when a copy is requested. Exit when the process that started this one has ended."""
    if sys.stdin in select([sys.stdin, listener], [], [])[0]:
        os._exit(0)


def _fork_keepers(listener: socket.socket) -> socket.socket:
    """Return, in a new keeper for each request, the connection on which it arrives."""
    while True:
        _wait_for_request(listener)
        connection, _ = listener.accept()
        if not os.fork():
            listener.close()
            return connection
        connection.close()
        with suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass


def _keep(connection: socket.socket, pid: int) -> NoReturn:
    """Kill the copy on request, send its exit status, and exit when the connection is closed."""

    def report_end() -> None:
        """Send the status as ``Popen`` gives it. The copy stays a zombie, so that no other process gets its id."""
        with suppress(OSError):
            end = os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
            assert end is not None
            connection.send(str(end.si_status if end.si_code == os.CLD_EXITED else -end.si_status).encode())

    threading.Thread(target=report_end, daemon=True).start()
    with suppress(OSError):
        while connection.recv(len(KILL)):
            os.kill(pid, signal.SIGKILL)
    os.waitpid(pid, os.WNOHANG)
    os._exit(0)


def _become(request: dict[str, Any], files: list[int]) -> None:
    """Take on what a reader inherits from the process that starts it."""
    os.setsid()
    os.chdir(request["folder"])
    os.umask(request["umask"])
    os.environ.clear()
    os.environ.update(request["environment"])
    time.tzset()
    tempfile.tempdir = None
    signal.pthread_sigmask(signal.SIG_BLOCK, process_channel._IGNORED_SIGNALS)  # noqa: SLF001 - as the product does
    for number, file in zip((0, 2), files, strict=True):
        os.dup2(file, number)
        os.close(file)


def main() -> None:
    """Import the readers, and run one of them in each copy."""
    listener = socket.socket(fileno=int(sys.argv[1]))
    _wait_for_request(listener)
    for name in (*READERS, *IMPORTED_LATE):
        import_module(name)
    gc.freeze()
    connection = _fork_keepers(listener)
    data, files, _, _ = socket.recv_fds(connection, MESSAGE_BYTES_MAX, 2)
    if not data:
        os._exit(0)
    if pid := os.fork():
        for file in files:
            os.close(file)
        _keep(connection, pid)
    connection.close()
    request = json.loads(data)
    _become(request, files)
    del sys.modules[request["module"]], sys.argv[1:]
    runpy.run_module(request["module"], run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
