"""Finds the RTP streams of a call, although other calls use the same ports before, after or at the same time.

Source: docs/connect/hep.md, "Voice quality in a capture".
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledgerd.cdr.captures.packets import Address
from ledgerd.cdr.captures.rtp_streams import RtpStream, RtpStreams, Slice
from ledgerd.cdr.platforms.quality.rtcp_reports import VIDEO_HZ
from ledgerd.cdr.sip.calls import Call, Doubt
from ledgerd.cdr.sip.messages import Audio
from ledgerd.cdr.sip.timeline import FOREVER_MS

MARGIN_US: Final = 1_000_000
"""How long a stream may go on after the BYE, and still be taken to have ended with the call."""
PROMPT_US: Final = 500_000
"""A stream that begins this close to the answer is taken to have begun with the call."""
LATE_AUDIO_US: Final = 60_000_000
"""How long audio may take to begin after the last message of a call without a BYE."""
SECOND_US: Final = 1_000_000


class Track(NamedTuple):
    """The part of a stream that falls within a call."""

    stream: RtpStream
    slices: list[Slice]

    @property
    def seconds(self) -> set[int]:
        """Return the seconds in which there was audio."""
        return {time_us // SECOND_US for part in self.slices for time_us in (part.first_us, part.last_us)}

    @property
    def received(self) -> int:
        """Return the number of packets."""
        return sum(part.received for part in self.slices)


class StreamMatcher:
    """Finds the streams of one answered call."""

    def __init__(self, call: Call, streams: RtpStreams) -> None:
        self._streams = streams
        self._audio = packed_addresses(call.caller_audio), packed_addresses(call.callee_audio)
        self._setup_us = 1000 * call.setup_ms
        self._answer_us = 1000 * call.answer_ms
        is_open = Doubt.NO_BYE in call.doubts
        self._last_begin_us = 1000 * call.end_ms + (LATE_AUDIO_US if is_open else 0)
        self._end_us = FOREVER_MS if is_open else 1000 * call.end_ms + 999

    def both_directions(self) -> tuple[list[Track], list[Track]]:
        """Return the audio to the caller, and that to the callee."""
        caller, callee = self._audio
        to_caller = self._heard_by(caller, callee)
        to_callee = self._heard_by(callee, caller)
        for missing, found in ((to_caller, to_callee), (to_callee, to_caller)):
            # A side whose true address is in no SDP is recognised by the audio that it sends.
            senders = set() if missing else {track.stream.key[0] for track in found} - {*caller, *callee}
            replies = self._tracks(stream for sender in senders for stream in self._streams.sent_to(sender))
            self._choose([track for track in replies if self._fits(track) and track not in found], missing)
        return to_caller, to_callee

    def _heard_by(self, own: Sequence[Address], other: Sequence[Address]) -> list[Track]:
        """Return the audio to one side, as close to that side as it was captured.

        A telephone behind NAT receives at an address that is not in its SDP. Its streams are then found by their
        source, because devices send from the port at which they receive.
        """
        streams = self._streams
        hops = [self._tracks(streams.sent_to(address)) for address in own]
        if own and not hops[0] and (sent := self._tracks(streams.sent_from(own[0]))):
            # This side's own hop was captured, so audio on an earlier hop does not prove that it arrived.
            hops = [self._tracks(streams.sent_from(peer)) for peer in {track.stream.key[1] for track in sent}]
        else:
            hops += [self._tracks(streams.sent_from(address)) for address in reversed(other)]
        # A relay may use one port for both directions.
        only_own = set(own) - set(other)
        only_other = set(other) - set(own)
        hops = [
            [track for track in hop if track.stream.key[0] not in only_own and track.stream.key[1] not in only_other]
            for hop in hops
        ]
        agreed = {
            track.stream for hop in hops for track in hop if track.stream.key[0] in other and track.stream.key[1] in own
        }
        chosen: list[Track] = []
        for hop in hops:
            running_on = [track for track in hop if not self._fits(track) and (not agreed or track.stream in agreed)]
            if len(running_on) > 1:
                running_on = [track for track in running_on if self._distance_us(track) <= PROMPT_US]
            self._choose([*filter(self._fits, hop), *running_on], chosen)
        return chosen

    def claim(self, tracks: Iterable[Track]) -> None:
        """Remove the call's audio from its streams, so that no other call gets it."""
        for stream, _ in tracks:
            if stream.slices and self._fits(Track(stream, [])):
                self._streams.forget(stream)
                continue
            before = _clip(stream.slices, 0, self._setup_us - 1)
            # The last slice may still grow, so it is kept as it is.
            stream.slices = [*before, *(part for part in stream.slices if part.last_us > self._end_us)]
            if not stream.slices:
                self._streams.forget(stream)

    def _tracks(self, streams: Iterable[RtpStream]) -> list[Track]:
        """Return the parts of audio streams between setup and end, for those streams that reach into the talk time."""
        tracks = []
        for stream in streams:
            is_audio = stream.payload_type >= 0 and stream.clock_hz != VIDEO_HZ
            if not is_audio or stream.last_us < self._setup_us or stream.first_us > self._last_begin_us:
                continue
            track = Track(stream, _clip(stream.slices, self._setup_us, self._end_us))
            if track.slices:
                tracks.append(track)
        return tracks

    def _fits(self, track: Track) -> bool:
        """Return whether a stream began and ended with the call."""
        slices = track.stream.slices
        return slices[0].first_us >= self._setup_us and slices[-1].last_us <= self._end_us + MARGIN_US

    def _distance_us(self, track: Track) -> int:
        return abs(track.stream.slices[0].first_us - self._answer_us)

    def _choose(self, candidates: list[Track], chosen: list[Track]) -> None:
        """Add streams to ``chosen``, except for those that ran at the same time as one of these."""
        seconds = {track.stream: track.seconds for track in (*candidates, *chosen)}
        while True:
            for earlier in chosen:
                covered = seconds[earlier.stream]
                candidates = [
                    track
                    for track in candidates
                    if track.stream is not earlier.stream
                    and (_are_consecutive(track, earlier) or not _overlap(seconds[track.stream], covered))
                ]
            if not candidates:
                return
            longest = max(len(seconds[track.stream]) for track in candidates)
            rivals = [track for track in candidates if len(seconds[track.stream]) >= longest - 2]
            chosen.append(min(rivals, key=self._distance_us))


def _are_consecutive(one: Track, other: Track) -> bool:
    """Return whether one stream took over from the other, as when a relay learns the address of a phone behind NAT.

    Whole seconds cannot show this if the first stream lasted only a moment.
    """
    earlier, later = sorted((one.slices, other.slices), key=lambda slices: slices[0].first_us)
    return earlier[-1].last_us <= later[0].first_us


def _overlap(one: set[int], other: set[int]) -> bool:
    """Return whether two streams ran at the same time for most of the shorter one."""
    return 2 * len(one & other) > min(len(one), len(other))


def _clip(slices: Iterable[Slice], begin_us: int, end_us: int) -> list[Slice]:
    """Return the slices within a period. The counts of those that reach beyond it are reduced in proportion."""
    inside = []
    for part in slices:
        if begin_us <= part.first_us and part.last_us <= end_us:
            inside.append(part)
        elif begin_us < part.last_us and part.first_us < end_us:
            first_us = max(part.first_us, begin_us)
            last_us = min(part.last_us, end_us)
            share = (last_us - first_us) / (part.last_us - part.first_us)
            received = round(part.received * share)
            counts = {"received": received, "octets": part.octets * received // max(part.received, 1)}
            counts |= {"lost": int(part.lost * share), "loss_events": int(part.loss_events * share)}
            counts |= {"late": int(part.late * share), "key_packets": int(part.key_packets * share)}
            lost_before = part.lost_before if first_us == part.first_us else 0
            inside.append(replace(part, first_us=first_us, last_us=last_us, lost_before=lost_before, **counts))
    return inside


def packed_addresses(audio: Iterable[Audio]) -> list[Address]:
    """Return the addresses from SDP as in packets, without those that are host names."""
    addresses = []
    for each in audio:
        with suppress(ValueError):
            addresses.append((ip_address(each.host).packed, each.port))
    return list(dict.fromkeys(addresses))
