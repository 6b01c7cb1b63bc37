"""The call record: one carrier's data about one leg of one call.

It contains no personal data. Numbers, URIs, Call-ID and addresses stay in the carrier's own vault. The record has two
hashes instead: with one the carrier can prove private fields, by the other it recognises the call.

Quantities are integers with the unit last in the name; times are UTC milliseconds since 1970. Names follow
RFC 3261 (SIP), RFC 3611 (voice metrics), ITU-T Q.850 (causes), G.107 and P.800.1 (quality).

Source: docs/spec/protocol.md, "Call record".
"""

from collections.abc import Iterable, Mapping, Sequence
from enum import IntEnum
from functools import lru_cache
from types import MappingProxyType
from typing import Annotated, Final, Literal

from msgspec import Meta

from ledger.batch_crypto import hmac_each, sha256_each
from ledger.codec import (
    U16,
    U32,
    VERSION_MAX,
    Bytes16,
    Bytes32,
    Bytes40,
    Count,
    TimeMs,
    Wire,
    decode,
    decode_each,
    decode_item,
    encode,
)
from ledger.crypto import hash_of, hmac_sha256, tagged_preimage
from ledger.errors import EncodingError, FieldError
from ledger.streaming_session import MosMilli, Stream

RECORD_BYTES_MAX = 1024
"""Longest canonical encoding of a record; a typical one is about 200 bytes."""
OCTETS_MAX = 2**42 - 1
"""Most octets in one direction of a call: 4.4 TB.

This limit and the next three keep the totals of a block, which has at most 1,000,000 records, below 2^63.
"""
ENERGY_MJ_MAX = 2**40 - 1
"""Most energy of one part of a call: 305 kWh."""
PUE_MILLI_MAX = 8_000
CO2_UG_MAX = 2**42 - 1
"""Most CO2 of a call: 4.4 t."""

CALL_COMMITMENT_BYTES = 16


class Service(IntEnum):
    """The kind of a call."""

    VOICE = 1
    VIDEO = 2
    CONFERENCE = 3
    WEBRTC = 4
    EMERGENCY = 5
    STREAMING = 6


class StreamRecordService(IntEnum):
    """The kind of call in the record of a streaming session, which is always ``STREAMING``."""

    STREAMING = 6


class Leg(IntEnum):
    """The part of the call that the reporting carrier carried."""

    ORIGINATING = 1
    TERMINATING = 2
    TRANSIT = 3


class ReleasedBy(IntEnum):
    """Who ended the call."""

    UNKNOWN = 0
    CALLER = 1
    CALLEE = 2
    NETWORK = 3


class QualityMethod(IntEnum):
    """The formula that gave a MOS; values of different methods are never added."""

    G107 = 1
    G107_1 = 2
    G107_2 = 3
    RTPENGINE_10 = 4
    RTPENGINE_13 = 5
    FREESWITCH = 6
    RFC3611 = 7
    MEASURED = 8
    SIMPLIFIED = 9
    """Only on chains of protocol version 3 and later."""


class AudioBand(IntEnum):
    """Audio band of the MOS scale, ITU-T P.800.1."""

    NARROWBAND = 1
    WIDEBAND = 2
    SUPER_WIDEBAND = 3
    FULLBAND = 4


class MosKind(IntEnum):
    """The kind of a MOS by ITU-T P.800.1: listening, conversational, talking, video or audiovisual."""

    LQ = 1
    CQ = 2
    TQ = 3
    VQ = 4
    AVQ = 5


class Observer(IntEnum):
    """The end of the call at which its quality was measured."""

    UNKNOWN = 0
    CALLER = 1
    CALLEE = 2
    BOTH = 3


class EnergyMethod(IntEnum):
    """How the energy of the network was calculated; the results of two methods can differ by a factor of 1000."""

    AVERAGE_KWH_GB = 1
    POWER_MARGINAL = 2
    POWER_ATTRIBUTED = 3
    METERED = 4


class EnergyBoundary(IntEnum):
    """The parts of the network that are included in the energy of a call; CPE is the customer's router."""

    CORE = 1
    CORE_ACCESS = 2
    CORE_ACCESS_CPE = 3
    MOBILE = 4


class DeviceClass(IntEnum):
    """The kind of end device; NONE on trunk legs, where the device belongs to another carrier's customer."""

    NONE = 0
    PHONE = 1
    SMARTPHONE = 2
    LAPTOP = 3
    DESKTOP = 4
    CONFERENCE = 5


class StreamDevice(IntEnum):
    """The kind of device that plays a stream: one of ``DeviceClass``, a television or a tablet."""

    NONE = 0
    PHONE = 1
    SMARTPHONE = 2
    LAPTOP = 3
    DESKTOP = 4
    CONFERENCE = 5
    TELEVISION = 6
    TABLET = 7


class ConferenceTopology(IntEnum):
    """How the participants of a conference are connected (RFC 7667)."""

    MESH = 1
    """Everybody sends to everybody else."""
    MCU = 2
    """A server mixes what it receives, and sends one stream to each."""
    SFU = 3
    """A server passes on what each sends to all others."""


RMilli = Annotated[int, Meta(ge=0, le=148_000)]
Ppm = Annotated[int, Meta(ge=0, le=1_000_000)]
Dbm0 = Annotated[int, Meta(ge=-128, le=126)]
U8 = Annotated[int, Meta(ge=0, le=255)]
Octets = Annotated[int, Meta(ge=0, le=OCTETS_MAX)]
EnergyMj = Annotated[int, Meta(ge=0, le=ENERGY_MJ_MAX)]
SipCode = Annotated[int, Meta(ge=0, le=699)]
Q850Cause = Annotated[int, Meta(ge=0, le=127)]
GridZone = Annotated[
    str, Meta(pattern=r"^[A-Z]{2}(-[A-Z0-9]{1,3})?\Z", max_length=6, description="a zone such as GB or US-CA")
]
TableId = Annotated[
    str, Meta(pattern=r"^[a-z0-9][a-z0-9.-]{0,31}\Z", max_length=32, description="a table name such as ember-2026")
]


class Reading(Wire, frozen=True):
    """MOS, round trip, jitter and packet loss at one moment of a call, or their mean over the call."""

    mos_milli: MosMilli
    """MOS x 1000."""
    rtt_us: U32
    """Round-trip time."""
    jitter_us: U32
    """Interarrival jitter, RFC 3550."""
    loss_ppm: Ppm
    """Packets lost, parts per million of those expected."""
    at_ms: U32
    """Time of the measurement, in milliseconds after setup; 0 in a mean."""


class Quality(Wire, frozen=True):
    """Voice quality of a call: mean, worst and best MOS, the method that gave them, and the packet counters."""

    method: QualityMethod
    band: AudioBand
    kind: MosKind
    observer: Observer
    samples: U32
    """Number of quality reports from which the mean, worst and best reading were taken."""
    r_milli: RMilli | None
    """R factor x 1000, null where the method reports none."""
    one_way_us: U32 | None
    """Mouth-to-ear delay that the R factor was computed from."""
    packets_expected: Count
    packets_lost: Count
    packets_discarded: Count
    """Arrived too late or too early for the jitter buffer."""
    loss_events: Count
    """Runs of consecutive losses; 0 only when nothing was lost."""
    mean: Reading
    worst: Reading | None
    best: Reading | None


class Levels(Wire, frozen=True):
    """Signal levels, bursts of loss, and jitter buffer in a voice metrics report (RFC 3611)."""

    signal_dbm0: Dbm0 | None
    noise_dbm0: Dbm0 | None
    rerl_db: U8 | None
    """Residual echo return loss."""
    burst_density: U8 | None
    """Share of the packets in bursts that were lost or discarded, in 1/256."""
    gap_density: U8 | None
    burst_ms: U16 | None
    gap_ms: U16 | None
    jitter_buffer_ms: U16 | None
    jitter_buffer_max_ms: U16 | None
    end_system_delay_ms: U16 | None


class Energy(Wire, frozen=True):
    """Energy and CO2 of a call, and how they were calculated: method, parts of the network, carbon intensity."""

    method: EnergyMethod
    boundary: EnergyBoundary
    device_class: DeviceClass
    device_mj: EnergyMj
    network_mj: EnergyMj
    server_mj: EnergyMj
    """Energy of servers, before it is multiplied by PUE."""
    pue_milli: Annotated[int, Meta(ge=0, le=PUE_MILLI_MAX)]
    """Power usage effectiveness x 1000."""
    grid_zone: GridZone
    """ISO 3166-1 country, or ISO 3166-2 subdivision."""
    intensity_mg_per_kwh: U32
    """Milligrams of CO2e for each kilowatt-hour."""
    intensity_table: TableId
    """Id of the table of carbon intensities that ``intensity_mg_per_kwh`` is from."""
    co2_ug: Annotated[int, Meta(ge=0, le=CO2_UG_MAX)]


class CallRecord(Wire, frozen=True):
    """One leg of one call, as one carrier reports it."""

    version: Literal[1]
    service: Service
    leg: Leg
    party_commitment: Bytes32
    """RFC 6962 root over the salted private fields, see ledger.commitment."""
    call_commitment: Bytes16
    """Keyed hash of what identifies the call at this carrier, see call_commitment()."""
    setup_ms: TimeMs
    """When the call attempt began."""
    answer_ms: TimeMs
    """When it was answered; 0: never."""
    end_ms: TimeMs
    """When it ended, or the attempt did."""
    sip_code: SipCode
    """Final SIP response; 0 where the platform has none."""
    q850_cause: Q850Cause
    """ITU-T Q.850 release cause; 0 unknown."""
    released_by: ReleasedBy
    codec: U16
    """Row of the codec registry; 0 unknown."""
    packets_sent: Count
    """RTP packets sent by the reporting side's media relay or device."""
    packets_received: Count
    octets_sent: Octets
    """RTP payload octets, headers excluded."""
    octets_received: Octets
    quality: Quality | None
    """Null where nothing was measured: a missing MOS is not a bad one."""
    levels: Levels | None
    energy: Energy | None


class LinkedRecord(CallRecord, frozen=True):
    """A call record with a partner reference, by which only the other carrier recognises the call."""

    version: Literal[2]  # type: ignore[assignment]
    link: Bytes40
    """The partner reference, see ``ledger.partner_references``."""


class Conference(Wire, frozen=True):
    """The conference that a call belonged to."""

    topology: ConferenceTopology
    participants: Annotated[int, Meta(ge=1, le=65_535)]
    """Most participants at the same time, including the one of this call."""


class ConferenceRecord(LinkedRecord, frozen=True):
    """The call of one participant of a conference. Packets and octets are the sums over all its streams."""

    version: Literal[4]  # type: ignore[assignment]
    link: Bytes40
    """The partner reference; 40 zero bytes if the record has none."""
    conference: Conference


class StreamEnergy(Energy, frozen=True):
    """Energy and CO2 of a streaming session."""

    device_class: StreamDevice  # type: ignore[assignment]


class StreamRecord(CallRecord, frozen=True):
    """One carrier's record of a streaming session. The viewer counts as the caller, and the content as the callee.

    ``setup_ms`` is when the viewer requested the content, ``answer_ms`` when the first picture (or sound) was there.
    Only sessions over RTP have ``quality`` and ``levels``; all have ``octets_received`` and ``octets_sent``.
    """

    version: Literal[3]  # type: ignore[assignment]
    service: StreamRecordService  # type: ignore[assignment]
    energy: StreamEnergy | None
    stream: Stream


RECORD_TYPES: Final[Mapping[int, type[CallRecord]]] = MappingProxyType(
    {1: CallRecord, 2: LinkedRecord, 3: StreamRecord, 4: ConferenceRecord}
)
"""The type of a call record for each value of its ``version``.

A later type has the fields of the first one and more behind them: a subclass with ``version: Literal[N]`` and the new
fields. A record without values for the new fields has an earlier version.
"""
PROTOCOL_OF: Final[Mapping[int, int]] = MappingProxyType({1: 1, 2: 2, 3: 2, 4: 3})
"""For each record version, the first version of the protocol that accepts it."""
SIMPLIFIED_SINCE: Final = 3
"""The first version of the protocol with the method ``simplified``."""
VERSION_AT = 3
"""Position of the record version in an encoded record, behind the header of an array of 16 to 65,535 fields."""


def read_records(items: Sequence[bytes], version: int = VERSION_MAX, *, where: str = "") -> list[CallRecord]:
    """Decode the canonical records of a transaction, on a chain at protocol ``version``.

    Records that were checked before can be read with the default ``version``.

    Raises as ``decode_each`` does; errors name the wrong field as ``WHERE[INDEX].FIELD``.
    """
    records = _decode_records(items, version, where)
    check_quality_methods(records, version, where=where)
    return records


def check_quality_methods(records: Sequence[CallRecord], version: int, *, where: str) -> None:
    """Raise as ``check_quality_method`` does for the first record that it refuses."""
    if version < SIMPLIFIED_SINCE:
        # Naming a record takes longer than checking it, so only those with the method are named.
        simplified = QualityMethod.SIMPLIFIED
        for index, record in enumerate(records):
            if record.quality is not None and record.quality.method is simplified:
                check_quality_method(record, version, where=f"{where}[{index}]")


def check_quality_method(record: CallRecord, version: int, *, where: str) -> None:
    """Raise FieldError if the record has a method of quality that protocol ``version`` does not have yet."""
    if version < SIMPLIFIED_SINCE and record.quality and record.quality.method is QualityMethod.SIMPLIFIED:
        raise FieldError(
            "this quality method is not enabled on this chain",
            where=f"{where}.quality.method",
            actual="simplified",
            hint=f'It requires protocol version {SIMPLIFIED_SINCE}; until then, use the method "measured"',
        )


def _decode_records(items: Sequence[bytes], version: int, where: str) -> list[CallRecord]:
    versions = {item[VERSION_AT : VERSION_AT + 1] for item in items}
    if len(versions) == 1:
        return decode_each(items, _record_type(versions.pop(), version), where=where)
    records: dict[int, CallRecord] = {}
    for number in versions:
        own = [index for index, item in enumerate(items) if item[VERSION_AT : VERSION_AT + 1] == number]
        try:
            found = decode_each([items[index] for index in own], _record_type(number, version))
        except EncodingError:
            # The first invalid record may have another version, so all records are decoded again in order.
            kinds = [_record_type(item[VERSION_AT : VERSION_AT + 1], version) for item in items]
            return [decode_item(item, kinds[i], f"{where}[{i}]") for i, item in enumerate(items)]
        records |= zip(own, found, strict=True)
    return [records[index] for index in range(len(items))]


def read_record(item: bytes) -> CallRecord:
    """Decode one record of any known version. Raises as ``decode`` does."""
    return decode(item, _record_type(item[VERSION_AT : VERSION_AT + 1], VERSION_MAX))


def _record_type(number: bytes, version: int) -> type[CallRecord]:
    """Return the type of records with the version ``number`` (an encoded byte), on a chain at protocol ``version``.

    If such a chain has no records of this version, return CallRecord: decoding then fails with a useful error.
    """
    found = int.from_bytes(number)
    return RECORD_TYPES[found] if found in RECORD_TYPES and PROTOCOL_OF[found] <= version else CallRecord


def record_type_of_json(document: object, version: int = VERSION_MAX) -> type[CallRecord]:
    """Return the type of a call record given as parsed JSON, on a chain at protocol ``version``.

    This depends on the record's own field ``version``. If that is missing or unknown, return CallRecord.
    """
    number: object = document.get("version") if isinstance(document, dict) else None
    return _record_type(bytes([number]) if type(number) is int and 0 <= number < 256 else b"", version)


def call_commitment(record_key: bytes, call_id: str, from_tag: str, invite_cseq: int) -> bytes:
    """Return the 16-byte keyed hash by which a carrier, and nobody else, recognises its call in a record.

    record_key: the member's 32-byte secret for these hashes, without which nobody can test whether a guessed Call-ID is
    right. It is not the result of ``record_key_of``.
    invite_cseq: sequence number of the INVITE, 0 where the platform does not report it.
    Raises FieldError for text that is not Unicode or a number over 64 bits.
    """
    try:
        data = encode([call_id, from_tag, invite_cseq])
    except (UnicodeEncodeError, OverflowError) as error:
        raise FieldError(f"cannot be encoded: {error}", where="call_id, from_tag, invite_cseq") from None
    return hmac_sha256(record_key, data)[:CALL_COMMITMENT_BYTES]


def call_commitments(record_key: bytes, calls: Iterable[tuple[str, str, int]]) -> list[bytes]:
    """Return the hashes by which a carrier recognises its calls in records; raises as ``call_commitment`` does.

    calls: Call-ID, From tag and CSeq of each.
    """
    try:
        return hmac_each(record_key, b"", [encode(call) for call in calls], CALL_COMMITMENT_BYTES)
    except (UnicodeEncodeError, OverflowError) as error:
        raise FieldError(f"cannot be encoded: {error}", where="call_id, from_tag, invite_cseq") from None


RECORD_KEY_BYTES: Final = 16
"""Length of a record key: the first bytes of a hash."""
_LEG_BYTES: Final = [bytes([leg]) for leg in range(128)]
"""The encoded byte of each value of ``Leg``, computed only once."""


def record_key_of(member_id: str, record: CallRecord) -> bytes:
    """Return the 16-byte record key, a hash of member, call and leg; a second record with it is a duplicate."""
    return hash_of("record", (member_id, record.call_commitment, record.leg))[:RECORD_KEY_BYTES]


def record_keys_of_calls(member_id: str, calls: Iterable[tuple[bytes, int]]) -> list[bytes]:
    """Return the record keys of many calls of one member, given as call commitment and leg."""
    legs = _LEG_BYTES
    named = [known_as + legs[leg] for known_as, leg in calls]
    return sha256_each(record_key_prefix(member_id), named, RECORD_KEY_BYTES)


@lru_cache(maxsize=1024)
def record_key_prefix(member_id: str) -> bytes:
    """Return the beginning of the data that is hashed to a record key; it is the same for all records of a member."""
    return tagged_preimage("record", b"\x93" + encode(member_id) + b"\xc4\x10")


def talk_ms(record: CallRecord) -> int:
    """Return how long the parties of a call talked; 0 if nobody answered.

    Also 0 if it was answered after its end, which the rules refuse.
    """
    return max(0, record.end_ms - record.answer_ms) if record.answer_ms else 0
