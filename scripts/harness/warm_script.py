"""Runs a script or module as a copy, see ``warm_start``, and the Python programs that it starts as copies too.

Those become children of the script, so it waits for them, signals them and reads their CPU time as it does any other's.
"""

import _posixsubprocess
import atexit
import ctypes
import json
import os
import runpy
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Mapping, Sequence
from fcntl import F_DUPFD, fcntl
from pathlib import Path
from types import ModuleType
from typing import Any

from harness.warm_start import PROGRAMS, REQUEST_BYTES_MAX, TRUST

INTERRUPTIONS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
FILES_MAX = 64
PR_SET_CHILD_SUBREAPER = 36
"""See prctl(2): while it is set, a process adopts the orphans among its descendants."""

_fork_exec = _posixsubprocess.fork_exec
_libc = ctypes.CDLL(None, use_errno=True)


def needs_cold_start(arguments: Sequence[str], environment: Mapping[str, str]) -> bool:
    """Tell whether a program is given settings that take effect only when Python starts, or imports its HTTP client."""
    names = [name for name in {*environment, *os.environ} if name.startswith("PYTHON") or name.endswith(TRUST)]
    changed = {name for name in names if environment.get(name) != os.environ.get(name)}
    if set(environment.get("PYTHONPATH", "").split(os.pathsep)) <= {"", *sys.path}:
        changed.discard("PYTHONPATH")
    return "--ca-file" in arguments or bool(changed)


class Starter:
    """Starts the processes of a script: copies where it can, and ordinary ones otherwise."""

    def __init__(self, near: socket.socket) -> None:
        """near: where copies are requested."""
        self._socket = near
        self._one = threading.Lock()
        self._pid = os.getpid()

    def fork_exec(self, *given: Any) -> int:
        """Stand in for ``_posixsubprocess.fork_exec``, which ``subprocess`` and ``multiprocessing`` use."""
        command, _, _, kept, folder, variables, stdin, _, _, stdout, _, stderr, _, exec_errors, *_ = given
        program, *words = map(os.fsdecode, command)
        words = words[1:] if words[:1] == ["-P"] else words
        environment = dict(os.environ if variables is None else (os.fsdecode(one).split("=", 1) for one in variables))
        is_plain = program == sys.executable and bool(words) and (words[0] in {"-m", "-c"} or words[0][0] != "-")
        if not is_plain or os.getpid() != self._pid or needs_cold_start(words, environment):
            return _fork_exec(*given)
        files = {number: number if file < 0 else file for number, file in enumerate((stdin, stdout, stderr))}
        files |= {file: file for file in kept if file != exec_errors and file not in files}
        request = {
            "start": words,
            "environment": environment,
            "folder": str(Path(os.fsdecode(folder or ".")).absolute()),
            "numbers": [*files],
            "cores": [*os.sched_getaffinity(0)],
            "blocked": [*signal.pthread_sigmask(signal.SIG_BLOCK, ())],
        }
        with _network().open("rb") as network:
            return self._request_copy(request, [network.fileno(), *files.values()])

    def _request_copy(self, request: dict[str, Any], files: list[int]) -> int:
        # An interruption waits for the answer, or the next answer would be taken for it.
        before = signal.pthread_sigmask(signal.SIG_BLOCK, INTERRUPTIONS)
        try:
            with self._one:
                _libc.prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
                socket.send_fds(self._socket, [json.dumps(request).encode()], files)
                pid = int(self._socket.recv(REQUEST_BYTES_MAX))
                _libc.prctl(PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)
                return pid
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _network() -> Path:
    """Return the file that stands for this thread's network namespace."""
    return Path(f"/proc/self/task/{threading.get_native_id()}/ns/net")


def _serve(requests: socket.socket) -> dict[str, Any]:
    """Answer until the script has ended; return, in each copy, the request for it."""
    while True:
        data, files, _, _ = socket.recv_fds(requests, REQUEST_BYTES_MAX, FILES_MAX)
        if not data:
            os._exit(0)
        reading, writing = os.pipe()
        parent = os.fork()
        if not parent:
            if pid := os.fork():
                os.write(writing, str(pid).encode())
                os._exit(0)
            for file in (reading, writing, requests.detach()):
                os.close(file)
            request: dict[str, Any] = json.loads(data)
            _become(request, files[0], files[1:])
            return request
        for file in (writing, *files):
            os.close(file)
        # Once its parent has ended, the copy is a child of the script.
        os.waitpid(parent, 0)
        requests.send(os.read(reading, REQUEST_BYTES_MAX))
        os.close(reading)


def _become(request: dict[str, Any], network: int, files: list[int]) -> None:
    """Take on what a process inherits."""
    if not os.path.samestat(os.fstat(network), _network().stat()) and _libc.setns(network, 0):
        raise OSError(ctypes.get_errno(), "cannot enter the script's network namespace")
    os.close(network)
    os.setsid()
    os.chdir(request["folder"])
    os.sched_setaffinity(0, request["cores"])
    signal.pthread_sigmask(signal.SIG_SETMASK, request["blocked"])
    os.environ.clear()
    os.environ.update(request["environment"])
    # A received file may have the number that another one is to get.
    moved = [fcntl(file, F_DUPFD, max(request["numbers"]) + 1) for file in files]
    for file in files:
        os.close(file)
    for number, file in zip(request["numbers"], moved, strict=True):
        os.dup2(file, number)
        os.close(file)


def _fork_original() -> dict[str, Any] | None:
    """Fork the original of this process's programs. Return None here, and in each copy the request for it."""
    near, far = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    pid = os.fork()
    if not pid:
        near.close()
        os.setsid()
        # Whoever reads what the script writes must see its end.
        with Path(os.devnull).open("r+b") as nothing:
            for number in range(3):
                os.dup2(nothing.fileno(), number)
        return _serve(far)
    far.close()

    def end() -> None:
        """End the process that was copied."""
        near.shutdown(socket.SHUT_RDWR)
        os.waitpid(pid, 0)

    atexit.register(end)
    subprocess._USE_POSIX_SPAWN = False  # type: ignore[misc]  # noqa: SLF001 - a documented switch
    _posixsubprocess.fork_exec = Starter(near).fork_exec
    subprocess._fork_exec = _posixsubprocess.fork_exec  # type: ignore[attr-defined]  # noqa: SLF001 - its own reference
    return None


def run_script(words: list[str]) -> list[str]:
    """Do what Python does with these arguments: a script, ``-m`` or ``-c``. Raises SystemExit at the end.

    Returns only in a process that is to run one of ``PROGRAMS``, with its name and arguments.
    """
    further_files: list[int] = []
    # A worker that was given further files gets no original, which would keep them open.
    while not further_files and (request := _fork_original()) is not None:
        words, further_files = request["start"], request["numbers"][3:]
    tempfile.tempdir = None  # as its environment says
    first, *rest = words
    if first == "-m" and rest[0] in PROGRAMS:
        return rest
    sys.modules["__main__"] = main = ModuleType("__main__")
    if first == "-m":
        sys.argv = rest
        sys.modules.pop(rest[0], None)
        runpy.run_module(rest[0], run_name="__main__", alter_sys=True)
    elif first == "-c":
        sys.argv = [first, *rest[1:]]
        exec(rest[0], vars(main))  # noqa: S102 - as Python would
    else:
        sys.path.insert(0, str(Path(first).parent))
        sys.argv = words
        runpy.run_path(first, run_name="__main__")
    raise SystemExit
