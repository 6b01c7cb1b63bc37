"""Compares the audio that each side of a captured call received with the audio that was expected, and writes the CDR.

Source: docs/reference/quality.md, "Captures and mirrored traffic".
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.cdr import Observer
from ledger.models.mos_scales import R_PERCENT
from ledger.models.quality_rating import PPM
from ledgerd.cdr.captures.fax_flows import FaxFlows
from ledgerd.cdr.captures.rtp_streams import COMFORT_NOISE, GAP_US, RtpStreams, Slice
from ledgerd.cdr.captures.sender_reports import SentReport, confirms_silence
from ledgerd.cdr.captures.speech_rate import find_bit_rate
from ledgerd.cdr.captures.stream_matching import StreamMatcher, Track, packed_addresses
from ledgerd.cdr.platforms.audio_bands import PAYLOAD_TYPES
from ledgerd.cdr.platforms.codec_names import PACKET_US_DEFAULT, rtp_encoding_name
from ledgerd.cdr.platforms.fields import RTP_HEADER_OCTETS, Fields
from ledgerd.cdr.platforms.hep_cdrs import format_figures, make_cdr, with_dead_air
from ledgerd.cdr.platforms.quality.codec_values import find_values
from ledgerd.cdr.platforms.quality.heard_audio import Heard
from ledgerd.cdr.platforms.quality.key_presses import KEY_OCTETS
from ledgerd.cdr.platforms.quality.rtcp_reports import RtcpQuality, read_reports
from ledgerd.cdr.sip.calls import Call, Doubt, Side
from ledgerd.cdr.sip.hangups import LONG_SILENCE_MS, SILENT_MEDIA_MS
from ledgerd.cdr.sip.timeline import DEAD_AIR_MS, EDGE_MS, FOREVER_MS, SUPPRESSED_MS_MAX, Span, Talk, total_ms

UNMARKED_PAUSES_MIN: Final = 3
_STATIC_NAMES: Final = frozenset(name for name, _ in PAYLOAD_TYPES.values())
_NEVER_SILENT: Final = frozenset({"AMR", "AMR-WB", "EVS", "opus"})
"""Codecs that keep sending packets during silence."""


class _Codecs(NamedTuple):
    """The codecs of a call, which may change during it, and differ between its directions."""

    rated: str
    """The codec by which the call is rated, as in SDP."""
    payload_types: tuple[tuple[int, str], ...]

    def name_at(self, part: Slice) -> str:
        """Return the encoding name of the codec that was in use at the end of a slice."""
        for payload_type in (part.last_type, part.audio_type):
            if payload_type in PAYLOAD_TYPES and payload_type != COMFORT_NOISE:
                return PAYLOAD_TYPES[payload_type][0]
            if named := [codec for number, codec in self.payload_types if number == payload_type]:
                return rtp_encoding_name(self.rated if self.rated in named else named[0])
        return rtp_encoding_name(self.rated)


def make_captured_cdr(call: Call, streams: RtpStreams, faxes: FaxFlows) -> bytes:
    """Return the CDR of a call with the figures of its audio, and remove that audio from ``streams``."""
    if not call.answer_ms or not streams:
        return make_cdr(call)
    matcher = StreamMatcher(call, streams)
    to_caller, to_callee = matcher.both_directions()
    both = [*to_caller, *to_callee]
    if not both:
        return make_cdr(call)
    # A call that is transcoded sounds no better than its worse codec.
    codec = min((_find_codec(call, tracks) for tracks in (to_caller, to_callee) if tracks), key=_best_r_milli)
    codecs = _Codecs(codec, call.payload_types)
    if faxes:
        call = _with_faxes(call, both, faxes)
    unseen = tuple(_moved_away(call, both))
    call = _with_end_of_audio(call, both, codecs, unseen)
    talk = Talk(call.answer_ms, call.end_ms, call.pauses + unseen)
    reported = _read_reports(streams, to_caller, to_callee)
    rtt_us = next((figures.rtt_us or 0 for figures in reported.values()), 0)
    fields = {"codec_a": codec, "codec_b": codec}
    for observer, tracks, listener, speaker in (
        (Observer.CALLER, to_caller, "a", "b"),
        (Observer.CALLEE, to_callee, "b", "a"),
    ):
        ssrcs = {track.stream.key[2] for track in tracks}
        sent = sorted(report for ssrc in ssrcs for report in streams.sent_reports_of(ssrc))
        measured = _measure(observer, tracks, sent, talk=talk, codecs=codecs, setup_ms=call.setup_ms)
        heard = _with_report(measured, reported.get(observer), tracks)
        if heard.expected or heard.dead_ms:
            fields[f"rtp_{listener}"] = format_figures(heard._replace(rtt_us=rtt_us))
        # Telephone events may be sent alongside the audio, and would then exceed what the codec can send.
        key_packets = sum(part.key_packets for track in tracks for part in track.slices)
        if received := sum(track.received for track in tracks) - key_packets:
            octets = sum(part.octets for track in tracks for part in track.slices) - KEY_OCTETS * key_packets
            fields[f"packets_{speaker}"] = str(received)
            fields[f"octets_{speaker}"] = str(octets + RTP_HEADER_OCTETS * received)
    matcher.claim(both)
    return make_cdr(call, fields)


def _find_codec(call: Call, tracks: Sequence[Track]) -> str:
    """Return the codec of most of the audio, as in SDP. An answer may list several; the packets show which was used."""
    stream = max(tracks, key=lambda track: track.received).stream
    seconds = Counter(part.audio_type for track in tracks for part in track.slices if part.audio_type >= 0)
    payload_type = max(seconds, key=seconds.__getitem__, default=stream.payload_type)
    if known := PAYLOAD_TYPES.get(payload_type):
        return f"{known[0]}/{known[1]}"
    in_sdp = [call.chosen_codec, *(audio.codec for audio in (*call.callee_audio, *call.caller_audio))]
    listed = [codec for codec in in_sdp if codec]
    # Each side and leg numbers its codecs itself, so a payload type may have several names.
    named = [codec for number, codec in call.payload_types if number == payload_type]
    listed = sorted(named, key=lambda codec: codec not in listed) or listed
    dynamic = [codec for codec in listed if rtp_encoding_name(codec) not in _STATIC_NAMES]
    return next((codec for codec in dynamic if codec.endswith(f"/{stream.clock_hz}")), (dynamic or listed or [""])[0])


def _best_r_milli(codec: str) -> int:
    """Return a codec's R without loss or delay, on the scale that all bands share."""
    values = find_values(codec)
    return 1000 * R_PERCENT[values.band] - values.ie_milli


def _timeline(tracks: Sequence[Track]) -> list[Slice]:
    return sorted((part for track in tracks for part in track.slices), key=lambda part: part.first_us)


def _with_faxes(call: Call, tracks: Sequence[Track], faxes: FaxFlows) -> Call:
    """Return a call with a pause for each T.38 fax on its ports, which lasts until the audio resumes."""
    addresses = packed_addresses((*call.caller_audio, *call.callee_audio, *call.fax_streams))
    addresses += [address for track in tracks for address in track.stream.key[:2]]
    audio = [part for part in _timeline(tracks) if part.audio_type >= 0]
    is_open = Doubt.NO_BYE in call.doubts
    # A fax that begins after this belongs to a later call on the same ports.
    latest_ms = max([call.end_ms, *(part.last_us // 1000 + EDGE_MS for part in audio)]) if is_open else call.end_ms
    pauses = list(call.pauses)
    end_ms = call.end_ms
    for first_ms, last_ms in faxes.periods(addresses):
        if last_ms < call.answer_ms or first_ms > max(latest_ms, end_ms):
            continue
        resumed_ms = next((part.first_us // 1000 for part in audio if part.last_us // 1000 > last_ms), FOREVER_MS)
        pauses.append((first_ms, max(resumed_ms, last_ms)))
        if is_open:
            end_ms = max(end_ms, last_ms)
    return replace(call, pauses=tuple(pauses), end_ms=end_ms)


def _moved_away(call: Call, tracks: Sequence[Track]) -> Iterator[Span]:
    """Yield the periods after a change of address in which neither direction passed the capture point."""
    for moved_ms in (call.answer_ms, *call.moves_ms):
        settled_us = 1000 * (moved_ms + DEAD_AIR_MS)
        later = [part.first_us for track in tracks for part in track.slices if part.last_us > settled_us]
        # Without any audio after the answer, only the ringing tone came from here.
        if moved_ms != call.answer_ms or not (later or _has_talk(call, tracks)):
            yield moved_ms, max(min(later, default=1000 * call.end_ms) // 1000, moved_ms)


def _has_talk(call: Call, tracks: Sequence[Track]) -> bool:
    return any(track.slices[-1].last_us > 1000 * call.answer_ms + GAP_US for track in tracks)


def _with_end_of_audio(call: Call, tracks: Sequence[Track], codecs: _Codecs, unseen: tuple[Span, ...]) -> Call:
    """Return a call that ends with its audio if there was no BYE, or only that of a server's timer."""
    ends = [track.slices[-1] for track in tracks]
    last_ms = max(call.answer_ms, *(part.last_us // 1000 for part in ends))
    if Doubt.NO_BYE in call.doubts:
        return replace(call, end_ms=max(call.end_ms, last_ms))
    silence = (last_ms, call.end_ms)
    silent_ms = call.end_ms - last_ms
    if any(begin_ms <= last_ms + EDGE_MS and end_ms >= call.end_ms for begin_ms, end_ms in unseen):
        return call
    is_held = any(end_ms > last_ms + EDGE_MS for _, end_ms in call.pauses)
    is_announced = any(_announces_silence(part, codecs) for part in ends if part.last_us // 1000 > last_ms - EDGE_MS)
    if call.ended_by is Side.NETWORK and not is_held:
        if silent_ms > (LONG_SILENCE_MS if is_announced else SILENT_MEDIA_MS):
            doubts = (*call.doubts, Doubt.SILENT_MEDIA)
            return replace(call, end_ms=last_ms, ended_by=Side.UNKNOWN, silence=silence, doubts=doubts)
    elif silent_ms > LONG_SILENCE_MS and (call.ended_by is Side.NETWORK or not is_held):
        return replace(call, silence=silence, doubts=(*call.doubts, Doubt.BYE_AFTER_SILENCE))
    return call


def _announces_silence(part: Slice, codecs: _Codecs) -> bool:
    """Return whether a slice ends with comfort noise (RFC 3389), or with a silence descriptor of the codec."""
    if part.last_type == COMFORT_NOISE:
        return True
    name = codecs.name_at(part)
    if name in {"G729", "G723"}:
        return part.last_octets % 10 == 2 or part.last_octets == 4
    # Comfort noise has a dynamic payload type at other clock rates.
    return name not in _NEVER_SILENT and part.last_octets in {1, 2, 3} and part.last_type not in PAYLOAD_TYPES


def _measure(
    observer: Observer,
    tracks: Sequence[Track],
    sent: Sequence[SentReport],
    *,
    talk: Talk,
    codecs: _Codecs,
    setup_ms: int,
) -> Heard:
    """Return the figures of one direction during the talk time. sent: the reports of its sender."""
    parts = [part for part in _timeline(tracks) if part.last_us // 1000 > talk.answer_ms]
    packet_us = (max(tracks, key=lambda track: track.received).stream.packet_us if tracks else 0) or PACKET_US_DEFAULT
    lost = sum(part.lost for part in parts)
    events = sum(part.loss_events for part in parts)
    received = sum(part.received - part.key_packets for part in parts)
    late = sum(part.late for part in parts)
    dead_air: list[Span] = []
    for gap, lost_in_gap, is_announced in _gaps(parts, talk, codecs):
        is_silence = is_announced or _is_mute(gap, talk, sent, packet_us)
        lost_ms = min(lost_in_gap * packet_us // 1000, gap[1] - gap[0])
        # During silence, only the packets that the sequence numbers show to be lost are missing.
        spans = talk.dead_air(gap[1] - lost_ms, gap[1]) if is_silence else talk.dead_air(*gap)
        dead_air += spans
        if not lost_in_gap and gap[1] < talk.end_ms:
            # The packets that were held up during dead air are counted with it.
            late -= 1000 * total_ms(spans) // packet_us
        if lost_in_gap and not spans and list(talk.due(*gap)) == [gap]:
            lost = lost + lost_in_gap
            events = events + 1
    lost = max(lost, 0)
    jitters = sum(part.jitters for part in parts)
    heard = Heard(
        observer,
        expected=received + lost,
        lost=lost,
        loss_events=min(max(events, 1), lost),
        jitter_us=round(sum(part.jitter_sum_us for part in parts) / jitters) if jitters else 0,
        packet_us=packet_us,
        bit_rate=find_bit_rate(parts, packet_us, codecs.rated),
        late=min(max(late, 0), received),
    )
    return with_dead_air(heard, dead_air, setup_ms)


def _gaps(parts: Sequence[Slice], talk: Talk, codecs: _Codecs) -> Iterator[tuple[Span, int, bool]]:
    """Yield each gap in the audio, the packets lost in it, and whether the sender was deliberately silent."""
    pauses = [
        part
        for earlier, part in pairwise(parts)
        if part.first_us - earlier.last_us > GAP_US and not part.lost_before and not part.is_first
    ]
    # Some senders do not mark the end of a silence, but their sequence numbers show that they pause again and again.
    is_habit = len(pauses) >= UNMARKED_PAUSES_MIN
    suppresses = is_habit or any(part.is_spurt for part in pauses)
    until_ms = talk.answer_ms
    is_announced = False
    may_pause = False  # whether the codec before the gap sends nothing during silence
    for part in parts:
        begin_ms = part.first_us // 1000
        if begin_ms - until_ms >= GAP_US // 1000:
            # The codec may have changed during the gap, so either one explains it.
            may_pause = may_pause or codecs.name_at(part) not in _NEVER_SILENT
            is_suppressed = suppresses and may_pause and (is_habit or part.is_spurt or part is parts[0])
            is_silence = is_announced or (is_suppressed and begin_ms - until_ms <= SUPPRESSED_MS_MAX)
            yield (until_ms, begin_ms), part.lost_before, is_silence
        if part.last_us // 1000 >= until_ms:
            until_ms = part.last_us // 1000
            # Telephone events, such as the signal of a fax tone, do not end a silence.
            if part.last_type >= 0:
                is_announced = _announces_silence(part, codecs)
                may_pause = codecs.name_at(part) not in _NEVER_SILENT
    is_suppressed = suppresses and may_pause and talk.end_ms - until_ms <= SUPPRESSED_MS_MAX
    yield (until_ms, talk.end_ms), 0, is_announced or is_suppressed


def _is_mute(gap: Span, talk: Talk, sent: Sequence[SentReport], packet_us: int) -> bool:
    """Return whether the sender's reports show that it was silent wherever a gap would be dead air."""
    spans = talk.dead_air(*gap)
    return bool(spans) and all(
        confirms_silence(sent, span, packet_us, is_final=span[1] < gap[1] or span[1] == talk.end_ms) for span in spans
    )


def _read_reports(
    streams: RtpStreams, to_caller: Sequence[Track], to_callee: Sequence[Track]
) -> dict[Observer, RtcpQuality]:
    """Return what the two sides say in their latest RTCP reports."""
    reports = [report.hex() for track in (*to_caller, *to_callee) for report in streams.reports_of(track.stream)]
    if not reports:
        return {}
    # If the caller's stream was not captured, all reports are the callee's.
    caller_ssrc = max(to_callee, key=lambda track: track.received).stream.key[2] if to_callee else None
    fields = Fields({"reports": reports, "caller_ssrc": caller_ssrc})
    caller_ssrcs = {track.stream.key[2] for track in to_callee}
    return {figures.observer: figures for figures in read_reports(fields, Observer.CALLEE, caller_ssrcs)}


def _with_report(heard: Heard, report: RtcpQuality | None, tracks: Sequence[Track]) -> Heard:
    """Add what the listener's own reports show: audio that was not captured, and loss after the capture point."""
    if report is None or not report.packets:
        return heard
    lost = report.packets * report.loss_ppm // PPM
    if not tracks:
        return Heard(heard.observer, report.packets, lost, jitter_us=report.jitter_us, reports=report.reports)
    # A receiver also counts a jump of the sequence numbers, or an outage, as loss. It counts each SSRC separately.
    is_comparable = len(tracks) == len({track.stream.key[2] for track in tracks}) and not heard.dead_ms
    # The numbers that are missing in the capture too were judged already: those skipped during a hold are no loss.
    skipped = sum(part.lost_before + part.lost for track in tracks for part in track.slices)
    lost -= max(skipped - heard.lost, 0)
    return heard._replace(lost=lost) if is_comparable and heard.lost < lost < heard.expected else heard
