"""Network namespaces without names, so that nothing of them is left once their last process has ended."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

TEST_NETWORK: Final = "198.18.0"
"""The first three bytes of the addresses in namespaces. The range is reserved for tests of networks (RFC 2544)."""
_CURRENT: Final = "/proc/thread-self/ns/net"


def create_namespace(stack: ExitStack) -> int:
    """Create a namespace with only a loopback interface; return a file descriptor for it, which ``stack`` closes.

    Raises OSError, SubprocessError.
    """
    with _returning():
        os.unshare(os.CLONE_NEWNET)
        namespace = os.open(_CURRENT, os.O_RDONLY)
        stack.callback(os.close, namespace)
        run_ip("link set lo up")
    return namespace


@contextmanager
def entered(namespace: int) -> Iterator[None]:
    """Move this thread into a namespace. The sockets that it opens and the programs that it starts remain there."""
    with _returning():
        os.setns(namespace, os.CLONE_NEWNET)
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
        os.setns(origin, os.CLONE_NEWNET)
        try:
            yield
        finally:
            os.setns(origin, os.CLONE_NEWNET)
    finally:
        os.close(origin)
