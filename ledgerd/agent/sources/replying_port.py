"""A UDP port whose replies leave from the address to which each request was sent.

On a wildcard address, the kernel would choose the source address by the route. A RADIUS client discards a reply from
any address other than the one it asked, which happens on hosts with several addresses or a floating one.
"""

import asyncio
import contextlib
import socket
from collections.abc import Callable
from typing import Any, Final, NamedTuple

DATAGRAM_BYTES_MAX: Final = 65_535
READS_PER_TURN: Final = 64
_CONTROL_BYTES: Final = socket.CMSG_SPACE(20)


class Datagram(NamedTuple):
    """A received datagram, and what is needed to reply to it."""

    data: bytes
    sender: Any
    control: list[tuple[int, int, bytes]]
    """The kernel's packet information, which contains the local address."""

    @property
    def host(self) -> str:
        """Return the sender's IP address."""
        return str(self.sender[0])


class ReplyingPort:
    """Receives datagrams in the running event loop.

    Attributes:
        address: the host and port to which it is bound.
    """

    def __init__(self, bound: socket.socket, on_datagram: Callable[[Datagram], None]) -> None:
        self.address: tuple[str, int] = bound.getsockname()[:2]
        self._socket = bound
        self._on_datagram = on_datagram
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(bound.fileno(), self._receive)

    @classmethod
    async def open(cls, host: str, port: int, on_datagram: Callable[[Datagram], None]) -> ReplyingPort:
        """Bind a port. Raises OSError."""
        addresses = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_DGRAM)
        family, *_, address = addresses[0]
        bound = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        try:
            if family == socket.AF_INET6:
                bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
            else:
                bound.setsockopt(socket.IPPROTO_IP, socket.IP_PKTINFO, 1)
            bound.bind(address)
        except OSError:
            bound.close()
            raise
        return cls(bound, on_datagram)

    def reply(self, request: Datagram, data: bytes) -> None:
        """Send a reply. If that fails it is dropped, as the network might drop it."""
        control = [(level, kind, _without_interface(level, info)) for level, kind, info in request.control]
        with contextlib.suppress(OSError):
            self._socket.sendmsg([data], control, 0, request.sender)

    def close(self) -> None:
        """Close the port."""
        self._loop.remove_reader(self._socket.fileno())
        self._socket.close()

    def _receive(self) -> None:
        for _ in range(READS_PER_TURN):
            try:
                data, control, _, sender = self._socket.recvmsg(DATAGRAM_BYTES_MAX, _CONTROL_BYTES)
            except OSError:
                return
            self._on_datagram(Datagram(data, sender, control))


def _without_interface(level: int, info: bytes) -> bytes:
    """Return packet information with the interface set to 0, so that the routing table chooses it."""
    return info[:16] + bytes(4) if level == socket.IPPROTO_IPV6 else bytes(4) + info[4:]
