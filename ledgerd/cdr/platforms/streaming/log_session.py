"""Adds up the requests of a streaming session, and reconstructs playback and stalls from them.

- Playback began when the first segment was delivered.
- It ended when the last segment was delivered. If the request for that segment names no next one (``nor``), the player
  also played all that was in its buffer.
- ``bs`` in a request means that the player's buffer ran empty after the previous request, so playback stalled. If the
  player does not report for how long (``bsd``), this is calculated from the length of the buffer at the previous
  request (``bl``), and the time until that request was answered.

Playback depends on earlier requests, which may be in another log. So each document contains all its segments, and those
of all documents of a session are evaluated together, in the order of their times.

Times are UTC milliseconds.
"""

from collections.abc import Iterable, Mapping, Sequence
from enum import IntFlag
from itertools import pairwise
from typing import Annotated, Final

import msgspec

from ledger.commitment import PRIVATE_TEXT_MAX
from ledgerd.cdr.platforms.base import COUNTER_MAX, TIME_MS_MAX
from ledgerd.cdr.platforms.streaming.access_log import SegmentRequest
from ledgerd.cdr.platforms.streaming.player_session import KBPS_MAX, SPAN_MS_MAX

_PICTURES: Final = frozenset({"v", "av"})
_MEDIA: Final = frozenset({*_PICTURES, "a"})
VERSIONS_MAX: Final = 64
"""The most bitrates that are counted separately; a manifest has a dozen."""
PIECES_MAX: Final = 1_000
"""The most segments in one document, so that it never exceeds the size limit."""

Count = Annotated[int, msgspec.Meta(ge=0)]
Kbps = Annotated[int, msgspec.Meta(ge=0, le=KBPS_MAX)]
Ms = Annotated[int, msgspec.Meta(ge=0, le=TIME_MS_MAX)]


class RequestFlag(IntFlag):
    """The yes-or-no values of a CMCD request."""

    PICTURE = 1
    STALLED = 2
    """The player's buffer ran empty before the request (``bs``)."""
    BUFFER = 4
    """The request contains the length of the player's buffer (``bl``)."""
    NEXT = 8
    """The request names the next segment (``nor``)."""


class Segment(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A media segment that was delivered."""

    after_ms: Ms
    """The time at which it was delivered, counted from ``SessionTotals.first_ms`` of the same document."""
    kbps: Kbps
    piece_ms: Ms
    buffered_ms: Ms
    """The length of the player's buffer when it sent the request."""
    stalled_ms: Ms
    """How long the picture stalled before the request, as reported by the player; 0 if it did not report it."""
    says: Annotated[int, msgspec.Meta(ge=0, le=sum(RequestFlag))]
    """The request's ``RequestFlag`` values."""


class SessionTotals(msgspec.Struct, omit_defaults=True, forbid_unknown_fields=True):
    """The totals of a session or of a part of it, in the JSON format of the adapter's documents."""

    cmcd: str
    """The session id, ``sid``."""
    cid: str = ""
    address: str = ""
    first_ms: Count = 0
    last_ms: Count = 0
    shown_ms: Count = 0
    """When the first segment was delivered; 0 if none was. This field, ``until_ms``, ``changes``, and the three fields
    about stalls do not include the segments in ``pieces``, which are evaluated later."""
    until_ms: Count = 0
    """When the viewer stopped watching, as far as the requests show."""
    octets: Count = 0
    live: bool | None = None
    video: dict[Kbps, Count] = {}
    """The time for which each bitrate was shown, in milliseconds by kbit/s."""
    audio: dict[Kbps, Count] = {}
    changes: Count = 0
    stalls: Count = 0
    stalled_ms: Count = 0
    longest_ms: Count = 0
    pieces: list[Segment] = []


class SessionCollector:
    """Adds up the requests of one session in a part of a log."""

    def __init__(self, session: str) -> None:
        self._sums = SessionTotals(session)
        self._pieces: list[tuple[int, Segment]] = []
        """The segments, each with the time of its request."""

    @property
    def is_full(self) -> bool:
        """Return whether no more segments fit into the document that will be made of this session."""
        return len(self._pieces) >= PIECES_MAX

    def add(self, request: SegmentRequest, keys: Mapping[str, str]) -> None:
        """Add a request to the session's totals. keys: its CMCD values."""
        sums = self._sums
        sums.octets += request.octets
        sums.cid = sums.cid or keys.get("cid", "")
        sums.address = sums.address or request.address
        sums.first_ms = min(sums.first_ms or request.at_ms, request.at_ms)
        sums.last_ms = max(sums.last_ms, request.at_ms)
        if sums.live is None and keys.get("st") in {"l", "v", "ll"}:
            sums.live = keys["st"] != "v"
        kind = keys.get("ot", "")
        if kind in _MEDIA and request.is_delivered:
            piece = _make_segment(kind, keys)
            _add_time(sums.video if piece.says & RequestFlag.PICTURE else sums.audio, piece.kbps, piece.piece_ms)
            self._pieces.append((request.at_ms, piece))

    def to_document(self) -> bytes:
        """Return the totals as JSON, short enough for the private part of a record."""
        sums = self._sums
        sums.pieces = [
            msgspec.structs.replace(piece, after_ms=at_ms - sums.first_ms)
            for at_ms, piece in _video_segments(self._pieces)
        ]
        data = msgspec.json.encode(sums)
        if len(data) > PRIVATE_TEXT_MAX:
            data = msgspec.json.encode(msgspec.structs.replace(sums, cmcd=sums.cmcd[:1024], cid=""))
        return data


def _make_segment(kind: str, keys: Mapping[str, str]) -> Segment:
    """Return the segment of a request; ``kind``: the CMCD object type."""
    flags = (
        (RequestFlag.PICTURE, kind in _PICTURES),
        (RequestFlag.STALLED, "bs" in keys),
        (RequestFlag.BUFFER, "bl" in keys),
    )
    return Segment(
        after_ms=0,
        kbps=_cmcd_number(keys, "br", KBPS_MAX),
        piece_ms=_cmcd_number(keys, "d", SPAN_MS_MAX),
        buffered_ms=_cmcd_number(keys, "bl", SPAN_MS_MAX),
        stalled_ms=_cmcd_number(keys, "bsd", SPAN_MS_MAX),
        says=sum(flag for flag, is_so in (*flags, (RequestFlag.NEXT, "nor" in keys)) if is_so),
    )


def _add_time(spans_ms: dict[int, int], kbps: int, piece_ms: int) -> None:
    if kbps in spans_ms or len(spans_ms) < VERSIONS_MAX:
        spans_ms[kbps] = spans_ms.get(kbps, 0) + piece_ms


def _video_segments(pieces: Sequence[tuple[int, Segment]]) -> Sequence[tuple[int, Segment]]:
    """Return the segments with video, or all if there are none: audio segments repeat the same information."""
    return [one for one in pieces if one[1].says & RequestFlag.PICTURE] or pieces


# -- the whole session -------------------------------------------------------------------------------------------------


def merge_totals(session_parts: Iterable[SessionTotals]) -> SessionTotals:
    """Merge the totals of a session's parts, at least one, in any order.

    The result has no ``pieces``, because playback and stalls were computed from them.
    """
    parts = sorted(session_parts, key=lambda part: (part.first_ms, part.last_ms, msgspec.json.encode(part)))
    pieces = [(part.first_ms + piece.after_ms, piece) for part in parts for piece in part.pieces]
    # Servers log a request when its answer is complete, so the lines of several servers or processes are not in order.
    seen = _reconstruct_playback(sorted(_video_segments(pieces), key=lambda one: one[0]))
    begun = [one.shown_ms for one in (seen, *parts) if one.shown_ms]
    return SessionTotals(
        parts[0].cmcd,
        cid=next((part.cid for part in parts if part.cid), ""),
        address=next((part.address for part in parts if part.address), ""),
        first_ms=parts[0].first_ms,
        last_ms=max(part.last_ms for part in parts),
        shown_ms=min(begun, default=0),
        until_ms=max(one.until_ms for one in (seen, *parts)),
        octets=min(sum(part.octets for part in parts), COUNTER_MAX),
        live=next((part.live for part in parts if part.live is not None), None),
        video=_sum_times(part.video for part in parts),
        audio=_sum_times(part.audio for part in parts),
        changes=sum(one.changes for one in (seen, *parts)),
        stalls=sum(one.stalls for one in (seen, *parts)),
        stalled_ms=sum(one.stalled_ms for one in (seen, *parts)),
        longest_ms=max(one.longest_ms for one in (seen, *parts)),
    )


def _sum_times(every: Iterable[Mapping[int, int]]) -> dict[int, int]:
    total: dict[int, int] = {}
    for spans_ms in every:
        for kbps, ms in spans_ms.items():
            _add_time(total, kbps, ms)
    return total


def _reconstruct_playback(pieces: Sequence[tuple[int, Segment]]) -> SessionTotals:
    """Reconstruct playback and stalls from segments, given in the order of their delivery."""
    if not pieces:
        return SessionTotals("")
    stalls_ms: list[int] = []
    # The unwatched media in the player's buffer after the previous segment, and for how long the buffer was empty.
    ahead_ms = dry_ms = 0
    done_ms = pieces[0][0]
    for place, (at_ms, piece) in enumerate(pieces):
        if piece.says & RequestFlag.STALLED and place:
            stalls_ms.append(piece.stalled_ms or dry_ms)
        asked_ms = min(at_ms, done_ms + max(0, ahead_ms - piece.buffered_ms))
        left_ms = piece.buffered_ms - (at_ms - asked_ms)
        dry_ms = max(0, -left_ms) if piece.says & RequestFlag.BUFFER else 0
        done_ms = at_ms
        ahead_ms = max(0, left_ms) + piece.piece_ms
    # Some requests do not contain the bitrate.
    rates = [piece.kbps for _, piece in pieces if piece.kbps]
    return SessionTotals(
        "",
        shown_ms=pieces[0][0],
        until_ms=done_ms + (0 if pieces[-1][1].says & RequestFlag.NEXT else ahead_ms),
        changes=sum(before != after for before, after in pairwise(rates)),
        stalls=len(stalls_ms),
        stalled_ms=sum(stalls_ms),
        longest_ms=max(stalls_ms, default=0),
    )


def _cmcd_number(keys: Mapping[str, str], name: str, most: int) -> int:
    """Return the integer value of a CMCD key, 0 if it is missing or greater than ``most``."""
    text = keys.get(name, "").partition(".")[0]
    return int(text) if text.isascii() and text.isdigit() and len(text) < 16 and int(text) <= most else 0
