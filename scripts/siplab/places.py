"""Where a carrier's programs and phones are: in a network namespace of its own, or at an address of loopback.

The namespaces have no names, so nothing of them is left when the last program in them has ended, however it ended. The
network of this machine is not touched.
"""

import os
import socket
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from harness.namespaces import TEST_NETWORK, create_namespace, entered, run_ip

LOOPBACK = "127.0.0.1"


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
        with entered(self.namespace):
            yield

    def set_connected(self, *, is_connected: bool) -> None:
        """Cut a namespace off from the others, or connect it again."""
        assert self.namespace is not None
        with self.inside():
            run_ip(f"link set eth0 {'up' if is_connected else 'down'}")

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
        except OSError, subprocess.SubprocessError:
            places = own_addresses(count)
        yield places


def own_addresses(count: int) -> list[Place]:
    """Return ``count`` places that have only an address of the loopback interface."""
    return [Place(f"127.0.1.{number}") for number in range(1, count + 1)]


def _namespaces(count: int, stack: ExitStack) -> list[Place]:
    """Make namespaces that a bridge connects, which has one of its own. Raises OSError, SubprocessError."""
    places = []
    with entered(create_namespace(stack)):
        run_ip("link add bridge type bridge")
        run_ip("link set bridge up")
        for number in range(1, count + 1):
            place = Place(f"{TEST_NETWORK}.{number}", create_namespace(stack))
            run_ip(f"link add to-{number} type veth peer name eth0 netns /proc/{os.getpid()}/fd/{place.namespace}")
            run_ip(f"link set to-{number} master bridge up")
            with place.inside():
                run_ip(f"address add {place.host}/24 dev eth0")
                run_ip("link set eth0 up")
            places.append(place)
    return places
