"""The data that adapters return: a whole call, or a part of one.

Quantities are integers whose names end with the unit; times are UTC milliseconds since 1970; None means unknown. These
structs contain personal data, which must not leave the carrier.
"""

from enum import IntEnum
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from ledger.cdr import (
    AudioBand,
    ConferenceTopology,
    Leg,
    Levels,
    MosKind,
    Observer,
    QualityMethod,
    ReleasedBy,
    Service,
    StreamDevice,
)
from ledger.streaming_session import Stream


class ReportStage(NamedTuple):
    """The stage of a call at which its quality was reported; the latest report of a device counts."""

    is_end: bool = False
    """The device reported the end of the call."""
    until_ms: int = 0
    """The end of the measurement, by the device's clock; 0 if unknown."""
    packets: int = 0
    """The number of packets expected up to then; 0 if the device did not report it."""


UNSTAGED = ReportStage()


class SourceQualityReading(msgspec.Struct, array_like=True, gc=False):
    """A quality measurement of a platform, at one moment or as a mean."""

    mos_milli: int
    """MOS x 1000, 0 to 5000; 0: the platform gave none."""
    rtt_us: int | None = None
    """Round-trip time of both legs together."""
    jitter_us: int | None = None
    loss_ppm: int | None = None
    """Packets lost, parts per million of those expected, at most 1,000,000."""
    at_ms: int | None = None
    """The time of the measurement since the media session began; None in a mean."""


def has_mos_or_inputs(mean: SourceQualityReading) -> bool:
    """Return whether a mean has a MOS, or round trip, jitter and loss, from which one can be calculated."""
    return bool(mean.mos_milli or (mean.rtt_us and mean.jitter_us is not None and mean.loss_ppm is not None))


class SourceQuality(msgspec.Struct, array_like=True, gc=False):
    """The voice quality that one side of the call, the *observer*, heard: caller, callee, or the mean of both."""

    observer: Observer
    samples: int | None
    """The number of reports from which the average was computed."""
    average: SourceQualityReading
    lowest: SourceQualityReading | None = None
    highest: SourceQualityReading | None = None
    method: QualityMethod = QualityMethod.RTPENGINE_10
    """The formula by which the platform computed the MOS."""
    band: AudioBand = AudioBand.NARROWBAND
    kind: MosKind = MosKind.CQ
    r_milli: int | None = None
    one_way_us: int | None = None
    """The one-way delay from mouth to ear."""
    packets_expected: int = 0
    """The number of packets that the receiver expected. If it is 0, the platform has no counts of the receiver, and the
    next three fields are 0, too."""
    packets_lost: int = 0
    packets_discarded: int = 0
    loss_events: int = 0
    stage: ReportStage = UNSTAGED
    is_relayed: bool = False
    """The other side reported these figures, which it had received from the observer."""
    reporter: int = 0
    """A number that tells apart the devices whose reports have the same observer; 0 if unknown."""


class RelayedSide(msgspec.Struct, frozen=True, array_like=True, gc=False, kw_only=True):
    """What rtpengine knows about the audio of one side at the end of a call, besides its counters and MOS."""

    lost: int | None = None
    """The cumulative loss: the packets that this side has reported missing."""
    last_rtp_s: int | None = None
    """The time of its last RTP packet, by the relay's clock. Each offer or answer of this side also sets it."""
    last_rtcp_s: int | None = None
    """The same for RTCP; None if it has sent none."""
    is_held: bool = False
    """Its audio is not negotiated in both directions: the call is on hold, or has become a fax."""


class RelayedAudio(msgspec.Struct, frozen=True, array_like=True, gc=False, kw_only=True):
    """The inputs of ``ledgerd.cdr.platforms.quality.relayed_audio``."""

    caller: RelayedSide
    callee: RelayedSide
    method: QualityMethod
    """The formula in the source's options."""
    is_forked: bool = False
    """Several branches answered the offer, so the relay may have confused their packets."""
    negotiated_s: int = 0
    """When the last offer or answer came, after the first offer."""


class SourceStreamingSession(msgspec.Struct, array_like=True, gc=False):
    """A streaming session, as reported by a player or a streaming server."""

    figures: Stream
    """The session's figures in the form of the record; ``quality`` is only set if another program computed it."""
    device: StreamDevice | None = None
    """The viewer's device; None: as in the carrier's profile."""
    is_mobile: bool | None = None
    """The stream was received over a mobile network; None: as in the carrier's profile."""


class OutgoingSide(msgspec.Struct, frozen=True, array_like=True, gc=False, kw_only=True):
    """What a CDR states separately about the side on which its call went on. What is empty is as in ``SourceCall``."""

    caller: str = ""
    callee: str = ""
    """The URI or number that was sent, with its tech prefix."""
    call_id: str = ""
    sip_code: int = 0
    q850_cause: int = 0
    post_dial_ms: int | None = None
    qualities: tuple[SourceQuality, ...] = ()


class SourceCall(msgspec.Struct, array_like=True, gc=False, kw_only=True):
    """One call as a SIP platform recorded it. Spools store its fields by position, so new ones are appended."""

    call_id: str
    from_tag: str = ""
    to_tag: str = ""
    """Empty if there was no response with a tag."""
    invite_cseq: int = 0
    """Sequence number of the INVITE, 0 where the platform does not report it."""
    caller: str = ""
    """SIP URI or number as the platform gave it; empty where unknown or not text."""
    callee: str = ""
    source_address: str = ""
    """IP address that the call came from, empty where unknown. In the CDR of an outgoing leg, the address that it went
    to: see ``ledgerd.cdr.platforms.leg_direction``."""
    setup_ms: int = 0
    answer_ms: int = 0
    """The time of the answer; 0 if the call was never answered."""
    end_ms: int = 0
    sip_code: int = 0
    """Final response to the INVITE, 100 to 699; 0 where the platform has none."""
    q850_cause: int = 0
    """The Q.850 cause, 0 to 127; 0 if unknown."""
    released_by: ReleasedBy = ReleasedBy.UNKNOWN
    codec: str = ""
    """RTP encoding name as in SDP, ``PCMA``; empty where unknown."""
    caller_packets: int | None = None
    """RTP packets that came from the caller."""
    caller_octets: int | None = None
    """The payload octets of these packets, without RTP headers."""
    callee_packets: int | None = None
    callee_octets: int | None = None
    qualities: tuple[SourceQuality, ...] = ()
    """One quality for each observer with known figures; may be empty."""
    raw: str
    """The platform's own document, as JSON text."""
    platform: str
    """Name of the adapter that read it."""
    leg: Leg | None = None
    """The leg that the platform reports; None: the carrier's profile decides."""
    service: Service | None = None
    """The kind of call that the platform reports; None: as in the carrier's profile."""
    levels: Levels | None = None
    levels_stage: ReportStage = UNSTAGED
    time_step_ms: int = 1
    """The precision of the platform's times: 1000 for whole seconds, 60000 for minutes."""
    notes: tuple[str, ...] = ()
    """One sentence for each value that was left out, with the reason. They contain no private values."""
    legs: tuple[str, str] = ("", "")
    """The platform's own names of the caller's and of the callee's leg, which its quality reports refer to."""
    request_uri: str = ""
    """The Request-URI, such as ``urn:service:sos``, if the platform has it besides ``callee``."""
    stream: SourceStreamingSession | None = None
    """Set for a streaming session: the caller is the viewer, and the callee the content."""
    is_sensitive: bool = False
    """Caller and callee were removed, see ``ledgerd.records.sensitive_calls``."""
    partner: str = ""
    """The carrier at the other end, once the call is routed. That of a sensitive call is decided on arrival, as its
    CDR is not kept. While it is empty, the carrier is determined from ``source_address`` and ``raw``."""
    is_mistyped: bool = False
    """The caller or callee is missing, and the document has a field whose name looks like a typing error for it. A
    corrected document may follow."""
    topology: ConferenceTopology | None = None
    """The topology of the conference to which the call belongs; None if there is none, or it is unknown."""
    participants: int = 0
    """The greatest number of simultaneous participants of that conference; 0 if unknown."""
    group: str = ""
    """A text that is equal in all documents that a platform writes for one call, such as one for each telephone that
    rang; empty if there is only one document. See also VARIANT."""
    is_attempt: bool = False
    """A failed outgoing attempt that was not the outcome of its call, as before a failover. It counts against the
    supplier that was tried, and has no incoming side: the customer's call has a SourceCall of its own."""
    lrn: str = ""
    """The location routing number of the called number, as the platform gave it; empty if it gave none."""
    post_dial_ms: int | None = None
    """The time from the INVITE to the first ringing or final response."""
    outgoing: OutgoingSide | None = None
    """Set if the CDR describes both sides of the call separately. The fields above then describe the incoming side."""
    part_number: int = 0
    """The position of a partial record among those of its call, counted from 1; 0 if the CDR states none."""
    has_more_parts: bool = False
    """The CDR is a partial record, and the call went on after it."""
    has_earlier_parts: bool = False
    """The CDR is a partial record, and states that it is not the first, even if it has no number."""
    part_durations: str = ""
    """INCREMENTAL or CUMULATIVE, if the source of a partial record states which its durations are."""
    is_repeat: bool = False
    """Another row of its export has the same Call-ID, numbers, start and trunk columns. Only an agent without a router
    acts on this, because a router also knows the trunks that were declared on other columns."""
    caller_post_dial_ms: int | None = None
    """The time from the caller's INVITE to that response, including failed attempts, if the CDR states it."""
    relayed: RelayedAudio | None = None
    """Set if the source passes on rtpengine's cumulative loss and the times of its last packets."""
    question: str = ""
    """The name of what a person has to answer before the call is recorded: see ``questions``."""


PARTIAL: Final = "\0partial"
"""The ``SourceCall.group`` of a partial record, and of a CDR that may be either the last one or a whole call."""
INCREMENTAL: Final = "incremental"
"""Each partial record has its own duration."""
CUMULATIVE: Final = "cumulative"
"""Each partial record has the duration of the call so far."""


VARIANT: Final = "\0variant "
"""The beginning of ``SourceCall.group`` if a platform describes the whole call several times, such as once for each
charging run. Of these documents, the one whose group sorts first is recorded."""


LEGS: Final = "\0legs "
"""The beginning of ``SourceCall.group`` if a platform may write a row for each leg, and only the caller's row names the
other. The Call-ID of the callee's leg follows; a row that names none may itself be that leg."""


class PartRole(IntEnum):
    """The part of a call that a document describes."""

    BEGIN = 1
    """The document describes the setup of the call, and its answer if there was one. Its end is in another document."""
    END = 2
    QUALITY = 3


class SourcePart(msgspec.Struct, gc=False):
    """A document that describes only a part of a call, and waits for the documents with the other parts."""

    platform: str
    join: tuple[str, ...]
    """The key that all parts of the call share, such as ``("call-id", "a84b4c76e66710")``; its kind comes first."""
    role: PartRole
    call: SourceCall | None
    """What the document contains about the call; in a quality report None, or only tags, codec and counters."""
    qualities: tuple[SourceQuality, ...]
    levels: Levels | None
    raw: str
    """The platform's own document, as text."""
    of_leg: str = ""
    """The platform's name of the leg that a report is about; empty if the report's qualities name their observers."""
    stage: ReportStage = UNSTAGED
    """The stage of the call at which the levels were reported; each quality has its own."""
    notes: tuple[str, ...] = ()
    """Notes of a quality report, as in ``SourceCall.notes``. Those of a beginning or an end are in ``call``."""
    other_leg: str = ""
    """The callee's leg, if a report is about both legs of one call. Its qualities then name their observers."""


Source = SourceCall | SourcePart
"""The result of parsing one document."""


def counts_only_from_trunk(call: SourceCall) -> bool:
    """Return whether a proxy has rejected a caller whom it has not authenticated, and who may be a scanner."""
    return not call.answer_ms and '"only_from_trunk":' in call.raw


def merge_key(source: Source) -> tuple[str, ...]:
    """Return the key that all documents about one call share, such as ``("call-id", "a84b4c76e66710")``."""
    if isinstance(source, SourcePart):
        return source.join
    if source.group.startswith(LEGS):
        return "call-id", source.group.removeprefix(LEGS)
    # A row without a Call-ID has an identity of its own in its place.
    is_by_numbers = source.group == PARTIAL and source.call_id == source.from_tag
    return ("numbers", source.caller, source.callee) if is_by_numbers else ("call-id", source.call_id)


def qualities_for(call: SourceCall, part: SourcePart) -> tuple[SourceQuality, ...]:
    """Return the qualities in a report, with caller or callee as observer; none if it is not about ``call``.

    After a transfer, several calls have the same key. The leg that is named in the report shows to which of these calls
    the report belongs.
    """
    if not part.of_leg:
        return part.qualities
    if part.other_leg:
        return part.qualities if (part.of_leg, part.other_leg) == tuple(call.legs) else ()
    if part.of_leg not in call.legs:
        return ()
    observer = Observer.CALLER if part.of_leg == call.legs[0] else Observer.CALLEE
    return tuple(replace(quality, observer=observer) for quality in part.qualities)


BEGIN_BYTES: Final = 24
"""The number of first bytes by which ``SourceCall.raw`` is searched in the document, before all of it is compared."""

_Encoded = tuple[int, int, SourceCall]
"""The offset and length of ``SourceCall.raw`` in the document, and the call without it. If the length is 0, the call
contains ``raw`` itself."""
_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(_Encoded).decode


def encode_call(source: Source | None, document: bytes) -> bytes:
    """Encode a parsed call for the spool, so that ``document`` need not be parsed again.

    Returns empty bytes if the call cannot be encoded. Then the document is parsed again later.
    """
    if not isinstance(source, SourceCall) or source.levels is not None:
        # Signal levels may be out of bounds, which is only noticed when the record is made.
        return b""
    try:
        raw = source.raw.encode()
        at = document.find(raw[:BEGIN_BYTES])
        if at >= 0 and document.startswith(raw, at):
            return _encode((at, len(raw), replace(source, raw="")))
        return _encode((0, 0, source))
    except ValueError, OverflowError:
        # The call contains invalid Unicode, or a number of more than 64 bits. It is parsed from the document again
        # later.
        return b""


def decode_call(data: bytes, document: bytes) -> SourceCall:
    """Decode the result of ``encode_call``, with the same document."""
    at, size, call = _decode(data)
    if size:
        call.raw = document[at : at + size].decode()
    return call
