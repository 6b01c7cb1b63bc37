"""Starts a child process, and exchanges messages with it over a socket."""

import os
import signal
import socket
import subprocess
import sys
from typing import Final

_SIZE_BYTES: Final = 8
_IGNORED_SIGNALS: Final = frozenset({signal.SIGTERM, signal.SIGINT, signal.SIGHUP})
"""Signals that child processes ignore.

systemd sends them to all processes of a service at once, but the parent still needs its child, and ends it.
"""


def start_with_socket(module: str) -> tuple[subprocess.Popen[bytes], socket.socket]:
    """Start a module as a child process; return it with a socket to its standard input. Raises OSError."""
    ours, theirs = socket.socketpair()
    # The child must find the same modules, however ``sys.path`` was set here.
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}
    # A child process inherits which signals are blocked.
    before = signal.pthread_sigmask(signal.SIG_BLOCK, _IGNORED_SIGNALS)
    try:
        with theirs:
            process = subprocess.Popen(  # noqa: S603 - a module of this program
                # -P: do not import modules from the current directory.
                [sys.executable, "-P", "-m", module],
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                env=environment,
                # Ctrl-C must only reach the parent, which ends the child.
                start_new_session=True,
            )
    except BaseException:
        ours.close()
        raise
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
    return process, ours


class Channel:
    """One end of a connection for messages of any length."""

    def __init__(self, ours: socket.socket) -> None:
        self._socket = ours
        self._buffer = bytearray()

    def send(self, message: bytes) -> None:
        """Send a message. Raises OSError if the other process has ended."""
        self._socket.sendall(len(message).to_bytes(_SIZE_BYTES))
        self._socket.sendall(message)

    def receive(self) -> memoryview:
        """Return the next message, which is valid until the next call.

        Raises EOFError or OSError if the other process has ended. All messages share one buffer, because allocating
        memory takes ten times as long as filling it.
        """
        size = int.from_bytes(self._read(_SIZE_BYTES))
        return self._read(size)

    def close(self) -> None:
        """Close the connection."""
        self._socket.close()

    def _read(self, size: int) -> memoryview:
        if len(self._buffer) < size:
            # Create a new buffer instead of resizing the old one, of which a view may still be in use.
            self._buffer = bytearray(size + size // 4)
        view = memoryview(self._buffer)[:size]
        done = 0
        while done < size:
            count = self._socket.recv_into(view[done:], 0, socket.MSG_WAITALL)
            if not count:
                raise EOFError
            done += count
        return view


class ChildProcess(Channel):
    """A module that runs as a child process, with the channel to its standard input."""

    def __init__(self, module: str) -> None:
        """Start the process. Raises OSError."""
        self.process, ours = start_with_socket(module)
        super().__init__(ours)

    def close(self) -> None:
        """Kill the process, and close the connection."""
        self.process.kill()
        self.process.wait()
        super().close()
