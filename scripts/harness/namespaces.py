"""Network namespaces without names, so that nothing of them is left once their last process has ended."""

from __future__ import annotations

import ctypes
import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

TEST_NETWORK: Final = "198.18.0"
"""The first three bytes of the addresses in namespaces. The range is reserved for tests of networks (RFC 2544)."""
_CLONE_NEWNET: Final = 0x40000000
_CURRENT: Final = "/proc/thread-self/ns/net"
_LIBC: Final = ctypes.CDLL(None, use_errno=True)


def create_namespace(stack: ExitStack) -> int:
    """Create a namespace with only a loopback interface; return a file descriptor for it, which ``stack`` closes.

    Raises OSError, SubprocessError.
    """
    with _returning():
        _call("unshare", _CLONE_NEWNET)
        namespace = os.open(_CURRENT, os.O_RDONLY)
        stack.callback(os.close, namespace)
        run_ip("link set lo up")
    return namespace


@contextmanager
def entered(namespace: int) -> Iterator[None]:
    """Move this thread into a namespace. The sockets that it opens and the programs that it starts remain there."""
    with _returning():
        _call("setns", namespace, _CLONE_NEWNET)
        yield


def run_ip(arguments: str) -> None:
    """Run the ``ip`` command in this thread's namespace. Raises OSError, SubprocessError."""
    program = next((path for path in ("/usr/sbin/ip", "/sbin/ip", "/usr/bin/ip") if Path(path).exists()), "ip")
    subprocess.run([program, *arguments.split()], check=True, capture_output=True, timeout=10)


@contextmanager
def _returning() -> Iterator[None]:
    """Return this thread to its current namespace at the end."""
    origin = os.open(_CURRENT, os.O_RDONLY)
    try:
        # Fail now if there is no way back, as in a user namespace that does not own the current network.
        _call("setns", origin, _CLONE_NEWNET)
        try:
            yield
        finally:
            _call("setns", origin, _CLONE_NEWNET)
    finally:
        os.close(origin)


def _call(name: str, *arguments: int) -> None:
    """Call a function of the C library that Python has from 3.12 on. Raises OSError."""
    if getattr(_LIBC, name)(*arguments):
        error = ctypes.get_errno()
        raise OSError(error, os.strerror(error), name)
