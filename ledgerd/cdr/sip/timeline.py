"""Decides when a call was expected to have audio, and which gaps in its audio are dead air.

Source: docs/reference/quality.md, "Captures and mirrored traffic".
"""

import re
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

import msgspec

DEAD_AIR_MS: Final = 2_000
"""A shorter gap only counts as packet loss."""
EDGE_MS: Final = 5_000
"""How long audio may take to start after an answer or a hold, and how much earlier it may stop."""
SUPPRESSED_MS_MAX: Final = 30_000
"""The longest pause without comfort noise that is taken for silence suppression."""
CHANGES_MAX: Final = 64
FOREVER_MS: Final = 1 << 62

_AUDIO: Final = re.compile(rb"^m=audio [1-9].*?(?=^m=|\Z)", re.MULTILINE | re.DOTALL)
_DIRECTION: Final = re.compile(rb"^a=(sendrecv|sendonly|recvonly|inactive)", re.MULTILINE)
_NO_HOST: Final = b"c=IN IP4 0.0.0.0"
_PAUSE_WORDS: Final = (b"only", b"inactive", _NO_HOST, b"m=audio 0")

Span = tuple[int, int]
"""A period's beginning and end, in milliseconds."""


class MediaChange(msgspec.Struct, array_like=True, gc=False):
    """The result of an offer and answer within a dialog (RFC 3264)."""

    time_ms: int
    is_paused: bool
    is_moved: bool
    """One side has a new address, so the audio may no longer pass the point where it was observed."""


class Talk(NamedTuple):
    """The talk time of a call, and the periods in which it was on hold or sent a fax."""

    answer_ms: int
    end_ms: int
    pauses: tuple[Span, ...] = ()

    def due(self, begin_ms: int, end_ms: int) -> Iterator[Span]:
        """Yield the parts of a period in which audio was expected."""
        begin_ms = max(begin_ms, self.answer_ms)
        end_ms = min(end_ms, self.end_ms)
        for paused_ms, resumed_ms in sorted(self.pauses):
            if begin_ms < min(paused_ms, end_ms):
                yield begin_ms, min(paused_ms, end_ms)
            begin_ms = max(begin_ms, resumed_ms)
        if begin_ms < end_ms:
            yield begin_ms, end_ms

    def dead_air(self, begin_ms: int, end_ms: int) -> list[Span]:
        """Return the parts of a gap in the audio that count as dead air."""
        edges = {self.answer_ms, self.end_ms, *(time_ms for pause in self.pauses for time_ms in pause)}
        return [
            span
            for span in self.due(begin_ms, end_ms)
            if span[1] - span[0] >= (DEAD_AIR_MS if edges.isdisjoint(span) else EDGE_MS)
        ]


def total_ms(spans: Iterable[Span]) -> int:
    """Return the total length of periods."""
    return sum(end_ms - begin_ms for begin_ms, end_ms in spans)


def pauses_audio(sdp: bytes) -> bool:
    """Return whether an SDP body puts the audio on hold, limits it to one direction, or replaces it, as T.38 does."""
    if not any(map(sdp.__contains__, _PAUSE_WORDS)):
        return b"m=audio" not in sdp and b"\nm=" in sdp
    audio = _AUDIO.search(sdp)
    if audio is None:
        return b"\nm=" in sdp
    session = sdp.partition(b"\nm=")[0]
    direction = _DIRECTION.search(audio[0]) or _DIRECTION.search(session)
    has_no_host = _NO_HOST in (audio[0] if b"\nc=" in audio[0] else session)
    return has_no_host or (direction is not None and direction[1] != b"sendrecv")


def find_pauses(changes: Iterable[MediaChange], *, begins_paused: bool) -> tuple[Span, ...]:
    """Return the periods in which no audio was expected."""
    pauses = []
    since_ms = 0 if begins_paused else None
    for change in sorted(changes, key=lambda change: change.time_ms):
        if change.is_paused and since_ms is None:
            since_ms = change.time_ms
        elif not change.is_paused and since_ms is not None:
            pauses.append((since_ms, change.time_ms))
            since_ms = None
    return tuple(pauses) if since_ms is None else (*pauses, (since_ms, FOREVER_MS))
