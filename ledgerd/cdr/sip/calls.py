"""The result of the package: a call, with the reasons why its record may be wrong."""

from enum import Enum, StrEnum, auto
from typing import Final

import msgspec

from ledgerd.cdr.sip.messages import Audio, Endpoint
from ledgerd.cdr.sip.receptions import Reception
from ledgerd.cdr.sip.timeline import Span

SIMULTANEOUS_MS: Final = 2_000
"""Two events that are at most this far apart count as simultaneous."""


class Doubt(StrEnum):
    """A reason why a record is uncertain. Source: docs/connect/hep.md, "Uncertain records"."""

    NO_INVITE = "no_invite"
    """The parties and the setup time are taken from responses."""
    NO_ANSWER = "no_answer"
    """The 2xx response was not seen, so the answer time or the branch that answered is inferred."""
    NO_FINAL_RESPONSE = "no_final_response"
    """The caller was not seen to receive a final response."""
    NO_BYE = "no_bye"
    """The end is the last sign of life."""
    UNCONFIRMED_BYE = "unconfirmed_bye"
    """The end is the time of a BYE that was refused, had an unknown tag, or is only known from a party's response."""
    SILENT_MEDIA = "silent_media"
    """A server ended the call after its audio or RTCP reports had stopped; the end is the last of these."""
    BYE_AFTER_SILENCE = "bye_after_silence"
    """The audio stopped long before the BYE, but the call may have gone on without it; the end is the BYE."""
    STRAY_ANSWER = "stray_answer"
    """The answer first came from an address to which no INVITE went."""
    LEGS_DIFFER = "legs_differ"
    """The caller's leg lasted longer than the leg to the callee, for example because of a menu or a transfer."""
    CONTINUED = "continued"
    """The remainder of a leg that outlived the call with which it was recorded."""
    TWIN = "twin"
    """Another record has the same times and number, so it may be another leg of this call."""


GUESSED_ENDS: Final = frozenset({Doubt.NO_BYE, Doubt.UNCONFIRMED_BYE, Doubt.SILENT_MEDIA, Doubt.NO_FINAL_RESPONSE})


class Side(Enum):
    """Who ended a call."""

    UNKNOWN = auto()
    """No BYE was seen; for an unanswered call, the status code tells."""
    CALLER = auto()
    CALLEE = auto()
    NETWORK = auto()


class Call(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A call. Its times are by the clocks of the hosts that captured it."""

    call_id: str
    from_tag: str
    to_tag: str
    cseq: int
    caller: str
    """The URI that the network asserts, or else the one in From."""
    shown: str
    """The URI in From."""
    callee: str
    """The URI in To."""
    request_uri: str
    """Where the last INVITE on the way to the callee was sent."""
    headers: tuple[tuple[str, str], ...]
    """Headers about privacy, forwarding and transfer."""
    source: Endpoint
    server: Endpoint
    """Where the caller sent the INVITE."""
    destination: Endpoint
    """Who answered or refused the call."""
    is_received: bool
    """The call came from outside, not from one of the carrier's servers."""
    is_sent: bool
    """One of the carrier's servers sent an INVITE for the call."""
    ends_at_server: bool
    """The destination is one of the carrier's servers, which may have begun another leg."""
    setup_ms: int
    answer_ms: int = 0
    """0 if the call was not answered."""
    end_ms: int
    sip_code: int
    sip_reason: str = ""
    reason: str = ""
    """The Reason header of the message that ended the call."""
    ended_by: Side = Side.UNKNOWN
    caller_audio: tuple[Audio, ...] = ()
    """The addresses at which the caller's side asked to receive audio, the caller's own first."""
    callee_audio: tuple[Audio, ...] = ()
    late_codec: str = ""
    """The codec that the caller chose, if it was the callee who made the offer."""
    payload_types: tuple[tuple[int, str], ...] = ()
    """The dynamic payload types in the call's SDP, each with its codec."""
    fax_streams: tuple[Audio, ...] = ()
    """The addresses at which either side asked to receive T.38."""
    reports: tuple[bytes, ...] = ()
    """A sample of the call's RTCP packets."""
    report_count: int = 0
    caller_ssrc: int | None = None
    receptions: tuple[Reception, ...] = ()
    """What each side of each leg received, by all its RTCP reports."""
    pauses: tuple[Span, ...] = ()
    """The periods in which the call was on hold or sent a fax."""
    moves_ms: tuple[int, ...] = ()
    """The times at which the audio moved to another address."""
    silence: Span | None = None
    """The end of the audio and the time of the BYE, if they are far apart."""
    doubts: tuple[Doubt, ...] = ()
    dialled: str = ""
    """The Request-URI of the caller's INVITE."""
    post_dial_ms: int | None = None
    """The post-dial delay at ``destination``; None if it is unknown."""
    progress_ms: int = 0
    """The time of the first response other than 100 to the caller; 0 if none was seen."""
    failed_attempts: tuple[Call, ...] = ()
    """The other destinations that the carrier's servers tried for this call, each as an unanswered call."""

    @property
    def has_end(self) -> bool:
        """Return whether a message showed the end of the call."""
        return Doubt.NO_BYE not in self.doubts and Doubt.NO_FINAL_RESPONSE not in self.doubts

    @property
    def chosen_codec(self) -> str:
        """Return the codec in the SDP answer; empty if no answer was seen."""
        return self.late_codec or (self.callee_audio[0].codec if self.callee_audio else "")

    @property
    def is_brief(self) -> bool:
        """Return whether the call was hung up as soon as it was answered."""
        return bool(self.answer_ms) and self.has_end and self.end_ms - self.answer_ms <= SIMULTANEOUS_MS
