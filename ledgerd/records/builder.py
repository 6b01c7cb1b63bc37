"""Builds a CallRecord, and the private part that stays with the carrier, from a call that an adapter has parsed.

No I/O, and no randomness except in ``fresh_salts``. Quantities are integers whose names end with the unit.
"""

import re
import secrets
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from msgspec.structs import asdict, replace

from ledger.cdr import (
    OCTETS_MAX,
    PROTOCOL_OF,
    SIMPLIFIED_SINCE,
    CallRecord,
    Conference,
    ConferenceRecord,
    Energy,
    Leg,
    QualityMethod,
    Service,
    call_commitment,
)
from ledger.commitment import (
    PRIVATE_FIELDS,
    PRIVATE_TEXT_MAX,
    PrivatePart,
    encode_private_text,
    make_private_part,
    party_commitment,
)
from ledger.genesis import VERSION_NEWEST
from ledger.models.media_limits import PACKET_OCTETS_MAX, PACKETS_PER_MS_MAX, count_streams_in, media_max
from ledger.models.tables import CODECS, Codec
from ledger.partner_references import LINK_BYTES
from ledgerd.base.tables.cell_values import mask_text
from ledgerd.cdr.emergency import is_emergency_call
from ledgerd.cdr.numbers import find_callee, normalize_party
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.quality.key_presses import (
    KEY_OCTETS,
    count_key_packets,
    find_call_codec,
    find_side_codec,
)
from ledgerd.records.energy.energy_profile import EnergyProfile
from ledgerd.records.made_up_tags import as_stored_in_vault
from ledgerd.records.partners.pair_linker import PairLinker
from ledgerd.records.partners.partner_references import PartnerReferences
from ledgerd.records.record_quality import add_quality, add_signal_levels, has_valid_quality
from ledgerd.records.sensitive_calls import NO_LIST, SensitiveCallDetector, round_times
from ledgerd.records.streaming_session_records import make_streaming_session_record

EXTRA_PACKETS_MAX: Final = 2
CLOCK_FAST_PPM_MAX: Final = 200
"""How much too fast a sender's clock may be, in parts per million. If a call has more packets than such a clock
explains, its codec is recorded as unknown."""


# Module constants, because looking up a member of an enum takes longer than comparing with it.
_TERMINATING: Final = Leg.TERMINATING
_EMERGENCY: Final = Service.EMERGENCY
_CONFERENCE: Final = Service.CONFERENCE

_CODEC_NAME: Final = re.compile(r"(?!.*[0-9]{5})[A-Za-z][A-Za-z0-9.+_-]{0,19}", re.ASCII)
"""Matches encoding names (RFC 4855), but no numbers or URIs."""


@dataclass(frozen=True, slots=True)
class CarrierProfile:
    """Settings of a carrier that apply to all calls of one proxy."""

    record_key: bytes
    """The member's 32-byte secret, with which call commitments are computed."""
    leg: Leg = Leg.ORIGINATING
    service: Service = Service.VOICE
    energy: EnergyProfile | None = None
    region: str = ""
    """The country whose national number formats the platform writes, ``GB``; empty: only international numbers are
    read.

    Checked by ``ledgerd.cdr.numbers.check_region``."""
    linking: PartnerReferences | None = None
    """Adds references by which partners recognize their calls; None: no record has one."""
    sensitive: SensitiveCallDetector = NO_LIST
    """Recognizes calls whose caller and callee must never be stored."""
    pair_linker: PairLinker | None = None
    """Gives a link to each record that ``linking`` gives none; None without a node's trunks."""


class BuiltRecord(NamedTuple):
    """A record ready to be signed, its private part, and a warning for each value that was left out."""

    record: CallRecord
    private: PrivatePart
    warnings: list[str]
    """One sentence for each value that was left out."""


def fresh_salts() -> list[bytes]:
    """Return random salts for one private part, 32 bytes each."""
    return [secrets.token_bytes(32) for _ in PRIVATE_FIELDS]


def build_record(
    call: SourceCall, profile: CarrierProfile, salts: list[bytes], *, version: int = VERSION_NEWEST
) -> BuiltRecord:
    """Return the record of ``call``, and its private part, which stays with the carrier.

    salts: one for each private field, from ``fresh_salts``; never use them twice. version: the chain's version of the
    protocol. Raises FieldError if a private field is too long.
    """
    if call.is_sensitive:
        call = round_times(call)
    private = make_private_part(private_fields(as_stored_in_vault(call, profile.record_key), profile.region), salts)
    known_as = call_commitment(profile.record_key, call.call_id, call.from_tag, call.invite_cseq)
    record, warnings = make_record(call, profile, party_commitment(private), known_as)
    return BuiltRecord(fit_protocol_version(record, version), private, warnings)


def make_record(
    call: SourceCall, profile: CarrierProfile, party_commitment: bytes, call_commitment: bytes
) -> tuple[CallRecord, list[str]]:
    """Return the record of ``call``, and a warning for each value that was left out.

    party_commitment: the commitment to its private part, see ``ledger.commitment``. call_commitment: the keyed hash
    that identifies the call, see ``ledger.cdr.call_commitment``.
    """
    if call.stream is not None:
        return make_streaming_session_record(
            call,
            call.stream,
            leg=profile.leg if call.leg is None else call.leg,
            energy=profile.energy,
            party_commitment=party_commitment,
            call_commitment=call_commitment,
        )
    warnings = list(call.notes)
    call = _drop_impossible_counters(_order_times(call, warnings), warnings)
    leg = profile.leg if call.leg is None else call.leg
    codec = find_call_codec(call)
    audio = _without_key_presses(call, codec, warnings)
    if audio is not call:
        codec = find_call_codec(audio)
    sent, received = _sent_and_received(audio, leg)
    record = CallRecord(
        version=1,
        service=_service_of(call, profile),
        leg=leg,
        party_commitment=party_commitment,
        call_commitment=call_commitment,
        setup_ms=call.setup_ms,
        answer_ms=call.answer_ms,
        end_ms=call.end_ms,
        sip_code=call.sip_code,
        q850_cause=call.q850_cause,
        released_by=call.released_by,
        codec=_codec_row(audio, codec, (sent, received), warnings),
        packets_sent=sent[0],
        packets_received=received[0],
        octets_sent=sent[1],
        octets_received=received[1],
        quality=None,
        levels=None,
        energy=compute_energy(audio, profile.energy, warnings),
    )
    if call.qualities or call.relayed is not None:
        record = add_quality(record, call, warnings)
    if call.levels is not None:
        record = add_signal_levels(record, call, warnings)
    return _add_conference(record, call, warnings), warnings


def _add_conference(record: CallRecord, call: SourceCall, warnings: list[str]) -> CallRecord:
    """Return ``record`` with the conference of the call, if the platform reports topology and size; else unchanged."""
    if call.topology is None and not call.participants:
        return record
    if call.topology is None or not call.participants:
        missing = "topology" if call.topology is None else "number of participants"
        warnings.append(f"conference details left out: the {missing} is unknown")
        return record
    conference = Conference(call.topology, call.participants)
    fields = asdict(record)
    fields["version"] = 4
    return ConferenceRecord(**fields, link=bytes(LINK_BYTES), conference=conference)


def fit_protocol_version(record: CallRecord, version: int) -> CallRecord:
    """Return ``record`` in the form that a chain at ``version`` of the protocol accepts.

    Before version 3 of the protocol, records have no conference, nor a codec or quality that only a conference makes
    plausible. A MOS by the simplified formula has the method ``measured``.
    """
    if isinstance(record, ConferenceRecord) and version < PROTOCOL_OF[record.version]:
        fields = {name: getattr(record, name) for name in CallRecord.__struct_fields__}
        fields["version"] = 1
        record = CallRecord(**fields)
        sides = (record.packets_sent, record.octets_sent), (record.packets_received, record.octets_received)
        if record.codec and _excess_media(CODECS[record.codec], record.end_ms - record.setup_ms, sides, (1, 1)):
            # Without the conference, nothing explains the counters of several streams.
            record = replace(record, codec=0)
        if not has_valid_quality(record):
            record = replace(record, quality=None)
    quality = record.quality
    if version < SIMPLIFIED_SINCE and quality is not None and quality.method == QualityMethod.SIMPLIFIED:
        return replace(record, quality=replace(quality, method=QualityMethod.MEASURED))
    return record


def _service_of(call: SourceCall, profile: CarrierProfile) -> Service:
    """Return the kind of call; calls to emergency numbers are emergency calls on any platform."""
    if is_emergency_call(call.callee, call.request_uri, profile.region):
        return _EMERGENCY
    if call.service is None:
        return profile.service if call.topology is None else _CONFERENCE
    return call.service


def _order_times(call: SourceCall, warnings: list[str]) -> SourceCall:
    """Return ``call`` with its times corrected, if they are out of order only because the platform rounds them.

    Some platforms write the setup in milliseconds but the answer in whole seconds or minutes, so the answer may seem to
    precede the setup. Larger errors are left unchanged, and the chain's rules refuse the record.
    """
    step_ms = call.time_step_ms
    setup_ms = call.setup_ms
    answer_ms = call.answer_ms
    end_ms = call.end_ms
    if answer_ms and setup_ms - step_ms < answer_ms < setup_ms:
        answer_ms = setup_ms
    begun_ms = answer_ms or setup_ms
    if begun_ms - step_ms < end_ms < begun_ms:
        end_ms = begun_ms
    if answer_ms == call.answer_ms and end_ms == call.end_ms:
        return call
    warnings.append(
        f"times rounded to {step_ms} ms were out of order: the later events were adjusted to match the earlier ones"
    )
    return replace(call, answer_ms=answer_ms, end_ms=end_ms)


def _drop_impossible_counters(call: SourceCall, warnings: list[str]) -> SourceCall:
    """Return ``call`` without packet and octet counters that are impossible for its duration."""
    if not (call.caller_packets or call.caller_octets or call.callee_packets or call.callee_octets):
        return call
    most = PACKETS_PER_MS_MAX * (call.end_ms - call.setup_ms + 1000)
    caller = _possible_counters("caller", call.caller_packets, call.caller_octets, most, warnings)
    callee = _possible_counters("callee", call.callee_packets, call.callee_octets, most, warnings)
    if caller == (call.caller_packets, call.caller_octets) and callee == (call.callee_packets, call.callee_octets):
        return call
    return replace(
        call, caller_packets=caller[0], caller_octets=caller[1], callee_packets=callee[0], callee_octets=callee[1]
    )


def _possible_counters(
    side: str, packets: int | None, octets: int | None, most: int, warnings: list[str]
) -> tuple[int | None, int | None]:
    """Return packets and octets of one side, None for each that is impossible; ``most``: the most packets possible."""
    if packets and packets > most:
        warnings.append(f"{side} packet count left out: expected at most {most} for a call of this duration")
        packets = None
    most_octets = PACKET_OCTETS_MAX * (packets or most)
    if octets and octets > min(most_octets, OCTETS_MAX):
        warnings.append(f"{side} octet count left out: expected at most {most_octets} for this number of packets")
        octets = None
    return packets, octets


def _without_key_presses(call: SourceCall, codec: Codec | None, warnings: list[str]) -> SourceCall:
    """Return ``call`` without the packets of key presses, for each side that has too many packets for its codec."""
    if codec is None or not codec.packet_us or call.topology is not None:
        return call
    most = packets_possible(codec, call.end_ms - call.setup_ms)
    if (call.caller_packets or 0) <= most and (call.callee_packets or 0) <= most:
        return call

    def audio_counters(side: str, packets: int | None, octets: int | None) -> tuple[int | None, int | None]:
        # A far larger surplus has another cause, such as shorter packets or a wrong duration.
        if not packets or not most < packets <= most + most // 2:
            return packets, octets
        keys = count_key_packets(call, packets, octets)
        if packets - keys > most:
            # The octets do not show key presses among packets of varying size, but a relay names the codec reliably.
            if call.relayed is None or find_side_codec(call, packets, octets) is not codec:
                return packets, octets
            keys = packets - most
            warnings.append(f"{keys} {side} packets left out as key presses: {codec.name} cannot send so many")
        return packets - keys, octets and max(octets - KEY_OCTETS * keys, 0)

    caller = audio_counters("caller", call.caller_packets, call.caller_octets)
    callee = audio_counters("callee", call.callee_packets, call.callee_octets)
    if (caller[0], callee[0]) == (call.caller_packets, call.callee_packets):
        return call
    return replace(
        call, caller_packets=caller[0], caller_octets=caller[1], callee_packets=callee[0], callee_octets=callee[1]
    )


def private_fields(call: SourceCall, region: str = "", parties: tuple[str, str] = ("", "")) -> dict[str, str]:
    """Return the private fields of ``call`` by name. Numbers without a country code belong to ``region``.

    parties: caller and callee, as far as the router has read them.
    """
    caller, callee = parties
    return {
        "caller": caller or normalize_party(call.caller, region),
        "callee": callee or normalize_party(find_callee(call.callee, call.request_uri, region), region),
        "call_id": call.call_id,
        "from_tag": call.from_tag,
        "to_tag": call.to_tag,
        "addresses": call.source_address,
        "raw": call.raw,
    }


def encoded_private_fields(call: SourceCall, region: str, parties: tuple[str, str] = ("", "")) -> list[bytes]:
    """Return the private fields of ``call`` encoded, in the order of PRIVATE_FIELDS.

    Raises FieldError if one is too long.
    """
    fields = private_fields(call, region, parties)
    # Nearly all private parts are short and contain only ASCII.
    if len(joined := "".join(fields.values())) <= PRIVATE_TEXT_MAX and joined.isascii():
        return [text.encode() for text in fields.values()]
    return [encode_private_text(name, text) for name, text in fields.items()]


def _sent_and_received(call: SourceCall, leg: Leg) -> tuple[tuple[int, int], tuple[int, int]]:
    """Return (packets, octets) sent and received by the side that this carrier serves; 0 if unknown."""
    from_caller = (call.caller_packets or 0, call.caller_octets or 0)
    from_callee = (call.callee_packets or 0, call.callee_octets or 0)
    return (from_callee, from_caller) if leg is _TERMINATING else (from_caller, from_callee)


def _codec_row(call: SourceCall, chosen: Codec | None, sides: Sequence[tuple[int, int]], warnings: list[str]) -> int:
    """Return the codec's row in the codec registry; 0 if its name is unknown or contradicts the packet counts.

    chosen: from ``find_call_codec``. sides: packets and octets, sent and received.
    """
    if not call.codec:
        return 0
    if chosen is None:
        # If the columns of a file are shifted, there may be a phone number, and other people may see warnings.
        name = call.codec if _CODEC_NAME.fullmatch(call.codec) else mask_text(call.codec)
        warnings.append(f"codec {name} is not in the registry: recorded as unknown")
        return 0
    streams = (1, 1) if call.topology is None else count_streams_in(Conference(call.topology, call.participants))
    excess = _excess_media(chosen, call.end_ms - call.setup_ms, sides, streams)
    if excess:
        warnings.append(f"{excess} in a call of this duration: codec recorded as unknown")
        return 0
    return chosen.row


def _excess_media(codec: Codec, duration_ms: int, sides: Sequence[tuple[int, int]], streams: Sequence[int]) -> str:
    """Return which counter is too high for ``codec``; an empty string if none is.

    sides: packets and octets, sent and received. streams: the number of streams in each of these directions.
    """
    for (packets, octets), count in zip(sides, streams, strict=True):
        if codec.packet_us and packets > count * packets_possible(codec, duration_ms):
            return f"{packets} packets are more than {codec.name} can send"
        if octets > media_max(codec.row, duration_ms, count)[1]:
            return f"{octets} octets are more than {codec.name} can produce"
    return ""


def packets_possible(codec: Codec, duration_ms: int) -> int:
    """Return the greatest number of packets that a sender with ``codec`` can have sent in ``duration_ms``."""
    packets = -(-duration_ms * 1000 // codec.packet_us)
    return packets + EXTRA_PACKETS_MAX + packets * CLOCK_FAST_PPM_MAX // 1_000_000


def compute_energy(call: SourceCall, profile: EnergyProfile | None, warnings: list[str]) -> Energy | None:
    """Return energy and CO2 of ``call``; None without a profile, or with a warning if they are too large for a record.

    The octets of both directions are added. Unknown octets count as 0.
    """
    if profile is None:
        return None
    talk_ms = call.end_ms - call.answer_ms if call.answer_ms else 0
    return profile.energy_of(talk_ms, (call.caller_octets or 0) + (call.callee_octets or 0), warnings)
