"""Sets the options of a peer's TCP socket, and reads the kernel's measurements of the connection.

Source: ``struct tcp_info`` in Linux's ``include/uapi/linux/tcp.h``, to which fields are only ever appended.
"""

import asyncio
import socket
import struct
from contextlib import suppress
from typing import Final, NamedTuple

BBR: Final = "bbr"
"""The congestion control that peers ask for. Cubic, the usual default, takes every lost packet for congestion: with 2 %
loss and a round trip of 250 ms, it sends about 0.4 Mbit/s on any link."""

_TCP_INFO: Final = struct.Struct("=52x I 12x I 28x I Q 32x I 8x I")
"""The fields tcpi_last_data_recv, rtt, total_retrans, pacing_rate, notsent_bytes and data_segs_out."""
_ALGORITHM_BYTES_MAX: Final = 16
_RESET_ON_CLOSE: Final = struct.pack("ii", 1, 0)


class TcpFigures(NamedTuple):
    """The kernel's measurements of a connection. The counts begin with the connection."""

    silent_ms: int
    """The time since data last arrived, even if this process has not read it."""
    round_trip_us: int
    resent_packets: int
    bytes_per_s: int
    """The rate at which the congestion control lets the socket send."""
    unsent_bytes: int
    """What was written to the socket, and has not been sent yet."""
    sent_packets: int


class TcpSocket:
    """The socket below a WebSocket.

    Attributes:
        congestion_control: the name of the algorithm in use; empty if it is unknown.
    """

    def __init__(self, transport: asyncio.Transport) -> None:
        """Ask for BBR. If the kernel does not allow this process to use it, the connection keeps the default."""
        self._transport = transport
        self._socket: socket.socket | None = transport.get_extra_info("socket")
        self._set_option(socket.IPPROTO_TCP, socket.TCP_CONGESTION, BBR.encode())
        self.congestion_control = self._read_option(socket.TCP_CONGESTION, _ALGORITHM_BYTES_MAX).rstrip(b"\0").decode()

    def figures(self) -> TcpFigures | None:
        """Return the present measurements; None if the socket is closed, or the kernel does not provide them."""
        info = self._read_option(socket.TCP_INFO, _TCP_INFO.size)
        if len(info) < _TCP_INFO.size:
            return None
        figures = TcpFigures(*_TCP_INFO.unpack(info))
        # Sandboxes that emulate Linux leave fields empty.
        return figures if figures.bytes_per_s else None

    def reset(self) -> None:
        """Close the socket at once, without waiting for an answer or sending what is buffered."""
        self._set_option(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
        self._transport.abort()

    def _set_option(self, level: int, option: int, value: bytes) -> None:
        if self._socket is not None:
            with suppress(OSError):
                self._socket.setsockopt(level, option, value)

    def _read_option(self, option: int, size: int) -> bytes:
        if self._socket is not None:
            with suppress(OSError):
                return self._socket.getsockopt(socket.IPPROTO_TCP, option, size)
        return b""
