"""Adapter for access logs of streaming servers whose players send Common Media Client Data (CTA-5004).

A session has hundreds of log lines with the same ``sid``. While a log is read, they are summed up, and every few
megabytes each session becomes a document. Such parts of a session wait for each other (``join_wait_s``) and are merged
by ``merge_sessions``.

Players do not report the picture size. The operator can configure it for each bitrate with the option ``ladder``.

No I/O. Invalid input raises EncodingError or FieldError, never anything else.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from ledger.cdr import Leg, Service
from ledger.errors import ConfigError, EncodingError, FieldError
from ledger.streaming_session import (
    AudioCodec,
    DeliveryMethod,
    LiveOrOnDemand,
    ScreenClass,
    Shown,
    Stalls,
    Stream,
    VideoCodec,
)
from ledgerd.base.tables.encodings import decode_lenient
from ledgerd.cdr.platforms.base import (
    TIME_MS_MAX,
    U32_MAX,
    Adapter,
    DocumentKind,
    FoundDocument,
    NonCallRow,
    ParsedTextPart,
)
from ledgerd.cdr.platforms.fields import check_options, decode_text, is_placeholder
from ledgerd.cdr.platforms.masked_errors import mask_values
from ledgerd.cdr.platforms.parsed_calls import SourceCall, SourceStreamingSession
from ledgerd.cdr.platforms.streaming.access_log import parse_cmcd, parse_request
from ledgerd.cdr.platforms.streaming.log_session import SessionCollector, SessionTotals, merge_totals
from ledgerd.cdr.platforms.streaming.names import audio_codec_of, video_codec_of
from ledgerd.cdr.platforms.streaming.player_session import KBPS_MAX, merge_video_versions


def may_be_partial_session(call: SourceCall) -> bool:
    """Return whether a call is a streaming session from an access log. The log may contain only a part of it."""
    return call.platform == NAME and call.stream is not None


def merge_sessions(session_parts: Sequence[SourceCall]) -> SourceCall:
    """Merge the parts of a streaming session, which have the same session id."""
    # If a log was read again after a crash, the same parts exist twice.
    parts = sorted({call.raw: call for call in session_parts}.values(), key=lambda call: call.raw)
    if len(parts) == 1:
        return parts[0]
    sums = merge_totals(msgspec.json.decode(call.raw, type=SessionTotals) for call in parts)
    figures = [call.stream.figures for call in parts if call.stream]
    audio = next((each.audio_codec for each in figures if each.audio_codec), AudioCodec.UNKNOWN)
    session = make_session(
        sums,
        msgspec.json.encode(sums).decode(),
        merge_video_versions(shown for each in figures for shown in each.video),
        audio,
    )
    return replace(session, notes=tuple(dict.fromkeys(note for call in parts for note in call.notes)))


NAME: Final = "cmcd"
GATHERED_BYTES: Final = 2 * 1024 * 1024
"""The number of bytes of a log after which the sessions read so far become documents."""
JOIN_WAIT_S: Final = 120
"""How long a part of a session waits for the next part, unless the configuration sets another time."""
NO_SESSION: Final = "the player sends no session ID (sid): enable sessionId in its CMCD configuration"
NO_DATA: Final = "a request without CMCD"

_DOCUMENT: Final = b'{"cmcd":'
_NEAR_PERCENT: Final = 10
"""The greatest difference between a player's bitrate and the configured one, in percent. They may differ, because one
may be the mean and the other the maximum."""
_VERSION: Final = re.compile(r"([0-9]{2,5})x([0-9]{2,5})(?:\s+([0-9]{1,3}))?(?:\s+([A-Za-z][\w.]*))?", re.ASCII)


class StreamingLogAdapter(Adapter):
    """Reads access logs of streaming servers, and the session totals that were computed from them."""

    is_plain = False

    def __init__(self, ladder: Mapping[int, Shown], audio: AudioCodec) -> None:
        """ladder: the configured versions of the videos, by bitrate in kbit/s. audio: the codec of their sound."""
        media_types = frozenset({"text/plain", "application/x-ndjson"})
        super().__init__(NAME, DocumentKind.CMCD, self.read_session, media_types=media_types, has_calls=False)
        self._ladder = ladder
        self._audio = audio

    def text_reader(self) -> StreamingLogReader:
        """Return a reader for one log."""
        return StreamingLogReader()

    def read_session(self, document: bytes) -> SourceCall:
        """Return the session in one document."""
        try:
            sums = msgspec.json.decode(document, type=SessionTotals)
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            raise EncodingError(
                "invalid session data", where="session", expected="session totals", actual=error
            ) from None
        if is_placeholder(sums.cmcd):
            raise FieldError("invalid session ID", where="sid", expected="a unique ID", actual=sums.cmcd)
        sums = merge_totals([sums])
        if not 0 < sums.first_ms <= sums.last_ms <= TIME_MS_MAX:
            raise FieldError("time out of range", where="time", expected="1970 to 2099", actual=sums.first_ms)
        video = merge_video_versions(self._find_video_version(kbps, ms) for kbps, ms in sums.video.items())
        return make_session(sums, decode_text(document), video, self._audio)

    def _find_video_version(self, kbps: int, played_ms: int) -> Shown:
        """Return the configured version of a video with nearly this bitrate, or one without picture size and codec."""
        nearest = min(self._ladder, key=lambda known: (abs(known - kbps), known), default=0)
        if not nearest or 100 * abs(nearest - kbps) > _NEAR_PERCENT * nearest:
            return Shown(VideoCodec.UNKNOWN, kbps, 0, 0, 0, min(played_ms, U32_MAX))
        return msgspec.structs.replace(self._ladder[nearest], kbps=kbps, played_ms=min(played_ms, U32_MAX))


def make_cmcd(options: Mapping[str, Any]) -> StreamingLogAdapter:
    """Return the adapter for access logs with CMCD. Raises ConfigError naming the option."""
    check_options(NAME, options, frozenset({"ladder", "audio"}))
    ladder = options.get("ladder", {})
    if not isinstance(ladder, Mapping):
        raise ConfigError("must be a table", where=f"sources.{NAME}.ladder", expected='e.g. 3200 = "1280x720 25 h264"')
    audio = options.get("audio", "aac")
    codec = audio_codec_of(audio) if isinstance(audio, str) else AudioCodec.UNKNOWN
    if codec is AudioCodec.UNKNOWN:
        raise ConfigError(
            "unknown audio codec", where=f"sources.{NAME}.audio", expected="e.g. aac or heaac", actual=audio
        )
    return StreamingLogAdapter(dict(_parse_version(str(kbps), text) for kbps, text in ladder.items()), codec)


def _parse_version(kbps: str, text: object) -> tuple[int, Shown]:
    where = f"sources.{NAME}.ladder.{kbps}"
    found = _VERSION.fullmatch(text.strip()) if isinstance(text, str) else None
    codec = video_codec_of(found[4] or "h264") if found else VideoCodec.UNKNOWN
    if found is None or codec is VideoCodec.UNKNOWN or not kbps.isdigit() or not 0 < int(kbps) <= KBPS_MAX:
        raise ConfigError("invalid rendition", where=where, expected='e.g. 3200 = "1280x720 25 h264"', actual=text)
    return int(kbps), Shown(codec, int(kbps), int(found[1]), int(found[2]), 1000 * int(found[3] or 0), 0)


def make_session(sums: SessionTotals, raw: str, video: list[Shown], audio: AudioCodec) -> SourceCall:
    """Return a session from its totals. video: the versions shown. audio: the audio codec, if there was sound."""
    played_ms = min(sum((sums.video or sums.audio).values()), U32_MAX)
    # Some players report the bitrate of video and sound together for the sound.
    sounds = {kbps: ms for kbps, ms in sums.audio.items() if kbps not in sums.video}
    heard = max(sounds, key=lambda kbps: (sounds[kbps], kbps), default=0)
    figures = Stream(
        content=LiveOrOnDemand.UNKNOWN
        if sums.live is None
        else LiveOrOnDemand.LIVE
        if sums.live
        else LiveOrOnDemand.ON_DEMAND,
        delivery=DeliveryMethod.ADAPTIVE_HTTP,
        screen=ScreenClass.UNKNOWN,
        screen_width_px=0,
        screen_height_px=0,
        played_ms=played_ms,
        video=video if played_ms else [],
        switches=min(sums.changes, U32_MAX),
        audio_codec=audio if sounds else AudioCodec.UNKNOWN,
        audio_kbps=heard,
        stalls=Stalls(min(sums.stalls, U32_MAX), min(sums.stalled_ms, U32_MAX), min(sums.longest_ms, U32_MAX)),
        frames=None,
        frames_dropped=None,
        quality=None,
    )
    return SourceCall(
        platform=NAME,
        call_id=sums.cmcd,
        raw=raw,
        callee=sums.cid,
        source_address=sums.address,
        setup_ms=sums.first_ms,
        answer_ms=sums.shown_ms if played_ms else 0,
        end_ms=min(max(sums.last_ms, sums.until_ms), TIME_MS_MAX),
        callee_octets=sums.octets,
        leg=Leg.TERMINATING,
        service=Service.STREAMING,
        stream=SourceStreamingSession(figures),
    )


class StreamingLogReader:
    """Reads an access log. Every few megabytes, it returns a document for each streaming session read so far."""

    def __init__(self) -> None:
        self._sessions: dict[str, tuple[int, SessionCollector]] = {}
        """The sessions that have not become documents yet, by session id, each with the line on which it begins."""
        self._nameless = 0
        self._bytes = 0

    def read_part(self, text: bytes, line: int, *, is_end: bool) -> ParsedTextPart:
        """Read the complete lines at the beginning of ``text``; after some megabytes, return the sessions so far.

        line: number of the first line. An unreadable line becomes a document with an error.
        """
        size = len(text) if is_end else text.rfind(b"\n") + 1
        found: list[FoundDocument] = []
        left_out: list[NonCallRow] = []
        for number, one in enumerate(text[:size].split(b"\n"), line):
            if one.startswith(_DOCUMENT):
                found.append(FoundDocument(one.strip(), None, number))
            elif one.strip():
                self._read_line(one, number, found, left_out)
        self._bytes += size
        if is_end or self._bytes >= GATHERED_BYTES:
            found += self._end_sessions()
        body = b"\n".join(each.document for each in found)
        return ParsedTextPart(found, left_out, size, text.count(b"\n", 0, size), body)

    def _read_line(self, line: bytes, number: int, found: list[FoundDocument], left_out: list[NonCallRow]) -> None:
        try:
            request = parse_request(decode_lenient(line).strip())
        except EncodingError as error:
            found.append(FoundDocument(line, mask_values(error), number))
            return
        if request is None:
            left_out.append(NonCallRow(number, NO_DATA))
            return
        keys = parse_cmcd(request.cmcd)
        session = keys.get("sid", "")
        if session in {"", "true"}:
            # All requests of such a player lack the session id, so one error message is enough.
            if not self._nameless:
                found.append(FoundDocument(line, FieldError(NO_SESSION, where="CMCD", expected="sid"), number))
            else:
                left_out.append(NonCallRow(number, NO_SESSION))
            self._nameless += 1
            return
        first, gatherer = self._sessions.setdefault(session, (number, SessionCollector(session)))
        gatherer.add(request, keys)
        if gatherer.is_full:
            found.append(FoundDocument(gatherer.to_document(), None, first))
            del self._sessions[session]

    def _end_sessions(self) -> list[FoundDocument]:
        found = [FoundDocument(gatherer.to_document(), None, line) for line, gatherer in self._sessions.values()]
        self._sessions = {}
        self._bytes = 0
        return found
