"""Cuts TCP streams into SIP messages by their Content-Length (RFC 3261, 18.3).

A mirror may lose or repeat segments, and a capture may begin in the middle of a message, so the framer skips to the
next start line whenever it loses its place.
"""

import re
from collections.abc import Hashable
from typing import Final

import msgspec

MESSAGE_BYTES_MAX: Final = 65_535
"""A longer body is cut off; a message with longer headers is invalid."""
PENDING_BYTES_MAX: Final = 32 * 1024 * 1024
"""The memory for incomplete messages of all streams. Beyond it, the oldest stream is flushed."""
BODY_WAIT_MS: Final = 2_000
"""How long complete headers wait for the rest of their body."""
HEAD_WAIT_MS: Final = 32_000
_OVERHEAD_BYTES: Final = 500
"""The memory that a stream needs besides its data."""

_START: Final = (
    rb"(?:SIP/2\.0 [1-6][0-9]{2}\b|(?:INVITE|PRACK|ACK|BYE|CANCEL|UPDATE|INFO|REFER|NOTIFY|SUBSCRIBE|OPTIONS|REGISTER"
    rb"|MESSAGE|PUBLISH) [^ \r\n]{1,2000} SIP/2\.0 ?\r?\n)"
)
_START_LINE: Final = re.compile(_START)
_LATER_START_LINE: Final = re.compile(rb"\n(?=" + _START + rb")")
_CONTENT_LENGTH: Final = re.compile(rb"\n(?:content-length|l)[ \t]*:[ \t]*([0-9]{1,10})", re.IGNORECASE)
_BLANK_LINE: Final = b"\r\n\r\n"
_KEEP_ALIVE: Final = b"\0\r\n "


def looks_like_sip(payload: bytes) -> bool:
    """Return whether a payload begins with a SIP start line."""
    return _START_LINE.match(payload.lstrip(b"\r\n")) is not None


def is_keep_alive(payload: bytes) -> bool:
    """Return whether a payload has nothing but line breaks or padding (RFC 5626, 3.5)."""
    return not payload.strip(_KEEP_ALIVE)


class _Pending[Context](msgspec.Struct):
    """The beginning of a message."""

    data: bytes
    last_segment: int
    """The hash of the latest segment, by which a repeated one is recognised."""
    context: Context
    deadline_ms: int


class Framer[Context]:
    """The incomplete messages of all streams.

    Each message is returned with the context of the segment that completed it.

    Attributes:
        invalid: the number of times that bytes were skipped because they are not part of a whole message.
    """

    def __init__(self) -> None:
        self.invalid = 0
        self._streams: dict[Hashable, _Pending[Context]] = {}
        self._pending_bytes = 0

    def feed(self, stream: Hashable, segment: bytes, context: Context, now_ms: int) -> list[tuple[bytes, Context]]:
        """Add the next bytes of a stream; return the messages that are now complete."""
        messages: list[tuple[bytes, Context]] = []
        data = segment
        pending = self._streams.get(stream)
        if pending is not None:
            if len(segment) > 32 and hash(segment) == pending.last_segment:
                return messages
            if b"\n" in pending.data and _START_LINE.match(segment):
                # The rest of the previous message was lost.
                messages = self.flush(stream)
            else:
                data = self._remove(stream).data + segment
        rest = data[self._cut(data, context, messages) :].lstrip(_KEEP_ALIVE)
        if rest:
            wait_ms = BODY_WAIT_MS if _BLANK_LINE in rest else HEAD_WAIT_MS
            self._streams[stream] = _Pending(rest, hash(segment), context, now_ms + wait_ms)
            self._pending_bytes += len(rest) + _OVERHEAD_BYTES
            if len(rest) > MESSAGE_BYTES_MAX:
                messages += self.flush(stream)
            while self._pending_bytes > PENDING_BYTES_MAX:
                messages += self.flush(next(iter(self._streams)))
        return messages

    def flush(self, stream: Hashable) -> list[tuple[bytes, Context]]:
        """Stop waiting for the rest of a stream's message; return the message if its headers are complete."""
        if stream not in self._streams:
            return []
        pending = self._remove(stream)
        if _BLANK_LINE in pending.data:
            return [(pending.data, pending.context)]
        self.invalid += 1
        return []

    def flush_expired(self, now_ms: int) -> list[tuple[bytes, Context]]:
        """Flush the streams that have waited too long."""
        expired = [stream for stream, pending in self._streams.items() if pending.deadline_ms <= now_ms]
        return [message for stream in expired for message in self.flush(stream)]

    def _remove(self, stream: Hashable) -> _Pending[Context]:
        pending = self._streams.pop(stream)
        self._pending_bytes -= len(pending.data) + _OVERHEAD_BYTES
        return pending

    def _cut(self, data: bytes, context: Context, messages: list[tuple[bytes, Context]]) -> int:
        """Append the complete messages in ``data`` to ``messages``; return the offset of the remainder."""
        at = 0
        while (head_end := data.find(_BLANK_LINE, at)) >= 0:
            first = _START_LINE.search(data, at, head_end + 2)
            body_start = start = head_end + len(_BLANK_LINE)
            if first is not None:
                # A second start line shows that the first message broke off.
                start = first.start()
                for later in _LATER_START_LINE.finditer(data, start, head_end + 2):
                    start = later.end()
            self.invalid += not is_keep_alive(data[at:start])
            at = start
            if first is not None:
                length = _CONTENT_LENGTH.search(data, start, head_end)
                end = body_start + (int(length[1]) if length else 0)
                if end > len(data):
                    break
                messages.append((data[start:end], context))
                at = end
        return at
