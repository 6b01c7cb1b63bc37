"""Finds ports for test networks, which several processes may set up at the same time."""

import contextlib
import os
import random
import socket
from collections import deque
from itertools import cycle, islice
from typing import Final

from ledger.errors import ConfigError

HOST: Final = "127.0.0.1"
FREE_PORTS: Final = range(12_000, 32_000)
"""Below the ports that Linux assigns to other programs, because time passes between choosing a port and using it."""
RESERVED_MAX: Final = 128
"""How many of its latest ports a process keeps reserved."""

_BEGIN: Final = random.choice(FREE_PORTS)  # noqa: S311 - a port, not a secret
_PORTS: Final = cycle([*range(_BEGIN, FREE_PORTS.stop), *range(FREE_PORTS.start, _BEGIN)])
_reservations: Final = deque[int]()


def free_ports(count: int) -> list[int]:
    """Reserve and return ports that are unused for both TCP and UDP. Raises ConfigError if there are too few.

    This process gets a port again only after it got all others.
    """
    ports: list[int] = []
    candidates = islice(_PORTS, len(FREE_PORTS))
    while len(ports) < count:
        port = next(candidates, None)
        if port is None:
            expected = f"{count} free ports from {FREE_PORTS.start} to {FREE_PORTS.stop - 1}"
            raise ConfigError("not enough free ports", where=HOST, expected=expected, actual=len(ports))
        if reserve_port(port):
            ports.append(port)
    return ports


def reserve_port(port: int) -> bool:
    """Reserve a port unless it is in use or reserved; return whether that succeeded.

    The reservation is an abstract Unix socket named after the port. It keeps other callers from choosing the port
    while its server is not yet running or is being restarted, and ends with this process at the latest.
    """
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as reservation:
        # First, so that probing never occupies a port that another process is about to use.
        reservation.bind(f"\0ledgerd-port-{port}")
        for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
            with socket.socket(socket.AF_INET, kind) as probe:
                probe.bind((HOST, port))
        _reservations.append(reservation.detach())
        if len(_reservations) > RESERVED_MAX:
            os.close(_reservations.popleft())
        return True
    return False
