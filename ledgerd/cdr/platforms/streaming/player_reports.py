"""Adapter for video players, which post a JSON document at the end of a session.

docs/connect/voice-metrics.md lists its fields. Instead of these, a document may have the statistics of Shaka
Player in ``stats``, or the input of ITU-T P.1203. If it has ``sent`` by the viewer's clock and ``received`` by the
server's clock, all times are corrected by the difference.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

from ledger.cdr import Leg, Service, StreamDevice
from ledger.errors import FieldError
from ledger.streaming_session import DeliveryMethod, LiveOrOnDemand, ScreenClass, Shown, Stalls, Stream
from ledgerd.cdr.platforms.base import COUNTER_MAX, TIME_MS_MAX, U32_MAX, Adapter, DocumentKind, decode_if_json
from ledgerd.cdr.platforms.fields import Fields, check_options, decode_fields, is_placeholder
from ledgerd.cdr.platforms.ip_addresses import parse_ip_address
from ledgerd.cdr.platforms.local_times import parse_utc_ms
from ledgerd.cdr.platforms.parsed_calls import SourceCall, SourceStreamingSession
from ledgerd.cdr.platforms.row_documents import split_json_lines
from ledgerd.cdr.platforms.streaming.names import HANDHELD, device_of, is_mobile
from ledgerd.cdr.platforms.streaming.player_p1203 import read_p1203
from ledgerd.cdr.platforms.streaming.player_session import (
    Playback,
    count_switches,
    duration_ms,
    merge_video_versions,
    read_audio,
    read_count,
    read_resolution,
    read_video_version,
    sum_stalls,
)
from ledgerd.cdr.platforms.streaming.player_shaka import read_shaka

NAME: Final = "player"

NAMES: Final[Mapping[str, tuple[str, ...]]] = {
    "session": ("sessionid", "sid", "playbackid", "viewid"),
    "content": ("contentid", "cid", "videoid", "assetid"),
    "viewer": ("viewerid", "userid", "user"),
    "start": ("starttime", "startedat"),
    "end": ("endtime", "endedat"),
    "sent": ("sentat",),
    "received": ("receivedat",),
    "startup": ("startuptime", "startupdelay", "loadlatency"),
    "played": ("playtime", "playedtime", "watchtime"),
    "paused": ("pausetime", "pausedtime"),
    "stalls": ("rebufferings",),
    "video": ("levels", "representations"),
    "audio": (),
    "switches": ("qualitychanges",),
    "frames": ("decodedframes", "totalvideoframes"),
    "dropped": ("droppedframes", "droppedvideoframes"),
    "bytes": ("bytesdownloaded", "bytesreceived", "totalbytes"),
    "device": ("devicetype",),
    "network": ("connection", "connectiontype"),
    "screen": ("screensize", "displaysize"),
    "address": ("ip", "clientip"),
    "live": ("islive",),
    "side": (),
    "stats": (),
    "tracks": (),
}
"""The fields of a document, and their names in players and other programs, in lower case without punctuation."""
_KNOWN: Final = {other: name for name, others in NAMES.items() for other in (name, *others)}
_SIDES: Final = {"viewer": Leg.ORIGINATING, "delivery": Leg.TERMINATING, "transit": Leg.TRANSIT}
_YES: Final = frozenset({"true", "1", "yes", "live"})
_NO: Final = frozenset({"false", "0", "no", "vod"})


def make_player(options: Mapping[str, Any]) -> Adapter:
    """Return the adapter for the reports of players. Raises ConfigError if any option is set."""
    check_options(NAME, options)
    return Adapter(NAME, DocumentKind.PLAYER, read_session, split_json_lines, has_calls=False, is_sent_by_devices=True)


def read_session(document: bytes) -> SourceCall:
    """Parse a player's report on a streaming session. Raises FieldError naming the field."""
    members, raw = decode_fields(document)
    fields = _rename_fields(members)
    session = fields.required("session")
    if is_placeholder(session):
        raise FieldError("invalid session ID", where="session", expected="a unique ID", actual=session)
    playback = _read_playback(fields)
    begun_ms = _time_ms(fields, "start")
    begun_ms = playback.begun_ms if begun_ms is None else begun_ms
    if begun_ms is None:
        raise FieldError("missing value", where="start", expected="the time when playback was requested", actual="none")
    setup_ms, answer_ms, end_ms = _times(fields, playback, begun_ms)
    side = fields.text("side").lower()
    if side not in _SIDES and side:
        fields.note_left_out("side", ", ".join(_SIDES))
    return SourceCall(
        platform=NAME,
        call_id=session,
        raw=raw,
        caller=fields.text("viewer"),
        callee=fields.text("content"),
        source_address=parse_ip_address(fields.text("address")) or "",
        setup_ms=setup_ms,
        answer_ms=answer_ms,
        end_ms=end_ms,
        callee_octets=playback.octets,
        leg=_SIDES.get(side),
        service=Service.STREAMING,
        stream=_stream(fields, playback, played_ms=_played_ms(playback) if answer_ms else 0),
        notes=tuple(fields.notes),
    )


def _rename_fields(fields: Fields) -> Fields:
    """Return a document's fields under the names in ``NAMES``, whatever the player calls them."""
    members: dict[str, object] = {}
    for name in fields.names():
        own = _KNOWN.get(re.sub(r"[^a-z0-9]", "", name.lower()), name)
        if members.get(own) in (None, ""):
            members[own] = fields.value(name)
    return Fields(members, notes=fields.notes)


def _read_playback(fields: Fields) -> Playback:
    """Return a document's playback data: from its input of ITU-T P.1203 if it has that, else from its other fields.

    The document's own fields, such as ``stalls``, override the statistics of Shaka Player in ``stats``.
    """
    if fields.value("I13") is not None or fields.value("I11") is not None:
        return read_p1203(fields)._replace(octets=fields.optional_number("bytes", COUNTER_MAX))
    stats = fields.member("stats")
    found = read_shaka(stats, fields.members("tracks")) if stats else Playback()
    return found._replace(**{name: value for name, value in _own_members(fields).items() if value not in (None, ())})


def _own_members(fields: Fields) -> dict[str, Any]:
    video = tuple(
        read_video_version(each, duration_ms(each, "played", "duration") or 0) for each in fields.members("video")
    )
    sound = fields.member("audio")
    codec, kbps = read_audio(sound) if sound else (None, None)
    played_ms = duration_ms(fields, "played")
    if len(video) == 1 and not video[0].played_ms and played_ms:
        video = (read_video_version(fields.members("video")[0], played_ms),)
    switches = read_count(fields, "switches")
    return {
        "video": video,
        "switches": count_switches(video) if switches is None and len(video) > 0 else switches,
        "audio_codec": codec,
        "audio_kbps": kbps,
        "stalls": _own_stalls(fields),
        "startup_ms": duration_ms(fields, "startup"),
        "played_ms": played_ms,
        "paused_ms": duration_ms(fields, "paused"),
        "frames": read_count(fields, "frames"),
        "frames_dropped": read_count(fields, "dropped"),
        "octets": fields.optional_number("bytes", COUNTER_MAX),
    }


def _own_stalls(fields: Fields) -> Stalls | None:
    """Return the stalls, given as a list of lengths in seconds or as ``count`` and total ``time``; None if unknown."""
    value = decode_if_json(fields.value("stalls"))
    if isinstance(value, list):
        lengths = Fields({str(index): _length_of(stall) for index, stall in enumerate(value)}, "stalls", fields.notes)
        spans_ms = [duration_ms(lengths, name) for name in lengths.names()]
        # An unreadable stall was a stall nevertheless: without it, the quality would seem better than it was.
        return None if None in spans_ms else sum_stalls([length for length in spans_ms if length])
    if not isinstance(value, Mapping):
        if fields.raw_text("stalls") == "0":
            return Stalls(0, 0, 0)
        if value is not None:
            # A count alone does not show how long the stalls took.
            fields.note_left_out("stalls", "the duration of each stall in seconds, e.g. [1.2, 0.4]")
        return None
    sums = Fields(value, "stalls", fields.notes)
    many = read_count(sums, "count")
    total_ms = duration_ms(sums, "time", "duration")
    if many is None or (many and total_ms is None):
        return None
    total_ms = total_ms or 0 if many else 0
    return Stalls(many, total_ms, duration_ms(sums, "longest") if many > 1 else total_ms)


def _length_of(stall: object) -> object:
    """Return the length of a stall, given as a number or as an object."""
    if not isinstance(stall, Mapping):
        return stall
    return next((stall[name] for name in ("duration", "time", "length") if name in stall), None)


# -- times -------------------------------------------------------------------------------------------------------------


def _time_ms(fields: Fields, name: str) -> int | None:
    """Return a time in any format, UTC without a zone; None if the field is missing."""
    text = (fields.raw_text(name) or "").strip()
    return parse_utc_ms(text, name) if text else None


def _played_ms(playback: Playback) -> int:
    """Return how long the session played: as reported, but at least as long as its video versions were shown."""
    return min(U32_MAX, max(playback.played_ms or 0, sum(each.played_ms for each in playback.video)))


def _times(fields: Fields, playback: Playback, begun_ms: int) -> tuple[int, int, int]:
    """Return the times of the session's request, of its first picture (0: never), and of its end.

    Durations measured by the player take precedence over differences between times of day, because the clock may have
    been changed. So the session is at least as long as its playback, stalls and pauses.
    """
    shift_ms = _clock_offset_ms(fields)
    setup_ms = begun_ms + shift_ms
    if not 0 < setup_ms <= TIME_MS_MAX:
        raise FieldError("time out of range", where="start", expected="1970 to 2099", actual=setup_ms)
    played_ms = _played_ms(playback)
    startup_ms = playback.startup_ms or 0
    reported_ms = _time_ms(fields, "end")
    end_ms = setup_ms + startup_ms if reported_ms is None else reported_ms + shift_ms
    if end_ms < setup_ms:
        raise FieldError(
            "this time is earlier than the start of the session",
            where="end",
            expected=f"at least {setup_ms}",
            actual=end_ms,
        )
    if not played_ms:
        return setup_ms, 0, min(end_ms, TIME_MS_MAX)
    stalled_ms = playback.stalls.total_ms if playback.stalls else 0
    lasted_ms = startup_ms + played_ms + stalled_ms + playback.paused_ms
    return setup_ms, setup_ms + startup_ms, min(max(end_ms, setup_ms + lasted_ms), TIME_MS_MAX)


def _clock_offset_ms(fields: Fields) -> int:
    """Return how many milliseconds the server's clock is ahead of the viewer's; 0 if the document does not show it."""
    sent_ms = _time_ms(fields, "sent")
    received_ms = _time_ms(fields, "received")
    return 0 if sent_ms is None or received_ms is None else received_ms - sent_ms


# -- stream and playback -----------------------------------------------------------------------------------------------


def _stream(fields: Fields, playback: Playback, played_ms: int) -> SourceStreamingSession:
    device = _device(fields)
    width_px, height_px = _screen(fields)
    video: Sequence[Shown] = merge_video_versions(playback.video) if played_ms else ()
    figures = Stream(
        content=_content(fields),
        delivery=DeliveryMethod.ADAPTIVE_HTTP,
        screen=ScreenClass.UNKNOWN
        if device is None
        else ScreenClass.HANDHELD
        if device in HANDHELD
        else ScreenClass.LARGE,
        screen_width_px=width_px,
        screen_height_px=height_px,
        played_ms=played_ms,
        video=list(video),
        switches=playback.switches,
        audio_codec=playback.audio_codec,
        audio_kbps=playback.audio_kbps,
        stalls=playback.stalls,
        frames=playback.frames,
        frames_dropped=playback.frames_dropped,
        quality=playback.quality,
    )
    return SourceStreamingSession(figures, device, is_mobile(fields.text("network")))


def _device(fields: Fields) -> StreamDevice | None:
    general = fields.member("IGen")
    name = fields.text("device") or (general.text("device") if general else "")
    device = device_of(name)
    if name and device is None:
        fields.note_left_out("device", "television, desktop, laptop, tablet or smartphone")
    return device


def _screen(fields: Fields) -> tuple[int, int]:
    general = fields.member("IGen")
    width_px, height_px = read_resolution(fields, "screen")
    return (width_px, height_px) if width_px or general is None else read_resolution(general, "displaySize")


def _content(fields: Fields) -> LiveOrOnDemand:
    live = fields.text("live").lower()
    return LiveOrOnDemand.LIVE if live in _YES else LiveOrOnDemand.ON_DEMAND if live in _NO else LiveOrOnDemand.UNKNOWN
