"""Where a carrier's programs and phones are: in a network namespace of its own, or at an address of loopback.

The namespaces have no names, so nothing of them is left when the last program in them has ended, however it ended. The
network of this machine is not touched.
"""

from __future__ import annotations

import ctypes
import os
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

LOOPBACK = "127.0.0.1"
NETWORK = "198.18.0"
"""Set aside for tests of networks (RFC 2544)."""
_NEW_NETWORK = 0x40000000
_OWN = "/proc/thread-self/ns/net"


@dataclass(frozen=True)
class Place:
    """A carrier's network.

    Attributes:
        host: the address by which others reach it.
        namespace: an open file, None where it is this machine's own network.
    """

    host: str = LOOPBACK
    namespace: int | None = None

    @contextmanager
    def inside(self) -> Iterator[None]:
        """Be there with this thread: sockets that it opens, and programs that it starts, stay there.

        Do not await anything meanwhile that lets others open sockets.
        """
        if self.namespace is None:
            yield
            return
        home = os.open(_OWN, os.O_RDONLY | os.O_CLOEXEC)
        _call("setns", self.namespace, _NEW_NETWORK)
        try:
            yield
        finally:
            _call("setns", home, _NEW_NETWORK)
            os.close(home)

    def set_connected(self, *, is_connected: bool) -> None:
        """Cut a namespace off from the others, or connect it again."""
        assert self.namespace is not None
        with self.inside():
            _ip(f"link set eth0 {'up' if is_connected else 'down'}")

    def udp(self, port: int = 0) -> socket.socket:
        """Return a socket with this address. Raises OSError where the port is taken."""
        with self.inside():
            made = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        try:
            made.setblocking(False)
            made.bind((self.host, port))
        except BaseException:
            made.close()
            raise
        return made


HERE = Place()


@contextmanager
def places_for(count: int) -> Iterator[Sequence[Place]]:
    """Give so many networks that reach one another: namespaces where that is allowed, else addresses of loopback."""
    with ExitStack() as stack:
        try:
            places = _namespaces(count, stack)
        except (OSError, subprocess.SubprocessError):
            places = own_addresses(count)
        yield places


def own_addresses(count: int) -> list[Place]:
    """Return ``count`` places that have only an address of the loopback interface."""
    return [Place(f"127.0.1.{number}") for number in range(1, count + 1)]


def _namespaces(count: int, stack: ExitStack) -> list[Place]:
    """Make namespaces that a bridge connects, which has one of its own. Raises OSError, SubprocessError."""
    home = _opened(_OWN, stack)
    try:
        _call("unshare", _NEW_NETWORK)
        bridge = _opened(_OWN, stack)
        _ip("link add bridge type bridge")
        _ip("link set bridge up")
        places = []
        for number in range(1, count + 1):
            _call("unshare", _NEW_NETWORK)
            place = Place(f"{NETWORK}.{number}", _opened(_OWN, stack))
            _ip("link set lo up")
            _call("setns", bridge, _NEW_NETWORK)
            _ip(f"link add to-{number} type veth peer name eth0 netns /proc/{os.getpid()}/fd/{place.namespace}")
            _ip(f"link set to-{number} master bridge up")
            with place.inside():
                _ip(f"address add {place.host}/24 dev eth0")
                _ip("link set eth0 up")
            places.append(place)
        return places
    finally:
        _call("setns", home, _NEW_NETWORK)


def _opened(path: str, stack: ExitStack) -> int:
    opened = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    stack.callback(os.close, opened)
    return opened


def _ip(arguments: str) -> None:
    program = next((path for path in ("/usr/sbin/ip", "/sbin/ip", "/usr/bin/ip") if Path(path).exists()), "ip")
    subprocess.run([program, *arguments.split()], check=True, capture_output=True, timeout=10)


def _call(name: str, *arguments: int) -> None:
    """Call a function of the C library that Python has from 3.12 on. Raises OSError."""
    if getattr(ctypes.CDLL(None, use_errno=True), name)(*arguments):
        error = ctypes.get_errno()
        raise OSError(error, os.strerror(error), name)
