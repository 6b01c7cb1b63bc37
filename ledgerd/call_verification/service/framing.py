"""Connections that carry messages (frames), each preceded by its length."""

import asyncio
from typing import ClassVar, cast


class FrameConnection(asyncio.Protocol):
    """A connection that splits received data into frames; subclasses process them in ``frame_received``.

    Attributes:
        transport: None before the connection is made and after its end.
    """

    length_bytes: ClassVar[int]
    frame_bytes_max: ClassVar[int]
    """Largest length of a frame; if the other side sends a longer one, it is disconnected."""
    unsent_bytes_max: ClassVar[int]
    """Largest number of unsent bytes; beyond it, frames are dropped, because the other side reads nothing."""

    def __init__(self) -> None:
        self.transport: asyncio.Transport | None = None
        self._unread = b""

    def frame_received(self, frame: bytes) -> None:
        """Process a frame."""
        raise NotImplementedError

    def send_frame(self, frame: bytes) -> bool:
        """Send a frame; return False if there is no connection, or too much is unsent."""
        if self.transport is None or self.transport.get_write_buffer_size() > self.unsent_bytes_max:
            return False
        self.transport.write(len(frame).to_bytes(self.length_bytes) + frame)
        return True

    def abort(self) -> None:
        """Disconnect at once, and process no frame that has arrived already."""
        if self.transport is not None:
            self.transport.abort()
            self.transport = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Store the transport of the new connection, to send frames with it."""
        self.transport = cast("asyncio.Transport", transport)

    def connection_lost(self, _error: Exception | None) -> None:
        """Forget the transport, because the connection has ended."""
        self.transport = None

    def data_received(self, data: bytes) -> None:
        """Process all frames that are complete."""
        data = self._unread + data if self._unread else data
        start = 0
        while len(data) >= start + self.length_bytes and self.transport is not None:
            begin = start + self.length_bytes
            end = begin + int.from_bytes(data[start:begin])
            if end - begin > self.frame_bytes_max:
                self.abort()
                return
            if len(data) < end:
                break
            self.frame_received(data[begin:end])
            start = end
        self._unread = data[start:]
