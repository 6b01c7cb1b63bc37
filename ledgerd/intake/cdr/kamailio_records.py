"""Builds the records of ordinary Kamailio CDRs in C, directly from their bytes.

This takes a fifth of the time of ``intake.cdr.builder``, with the same result. Unusual CDRs, and those that need a
warning, are left to that module.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from functools import lru_cache, partial
from typing import Final, NamedTuple

import msgspec

from ledger.cdr import CO2_UG_MAX, ENERGY_MJ_MAX, OCTETS_MAX, Leg, Observer, QualityMethod
from ledger.codec import encode
from ledger.models import carbon
from ledger.models.energy import NETWORK_COEFFICIENTS, SERVER_MW_MAX
from ledger.models.media_limits import PACKET_OCTETS_MAX, PACKETS_PER_MS_MAX, PAYLOAD_OCTETS_MAX
from ledger.rules.record_flags import OVERLONG_MS, RATABLE_MS, SAMPLE_MS
from ledgerd.intake.cdr.builder import CarrierProfile
from ledgerd.intake.cdr.emergency import is_emergency_call
from ledgerd.intake.cdr.energy_profile import EnergyProfile
from ledgerd.intake.cdr.numbers import find_callee, normalize_party
from ledgerd.intake.cdr.platforms.base import decode_or_none
from ledgerd.intake.cdr.platforms.codec_names import NAMES_REMEMBERED, find_codecs
from ledgerd.intake.cdr.platforms.hangup_causes import released_by_code
from ledgerd.intake.cdr.platforms.kamailio.cdr_fields import (
    FIELD_OBSERVERS,
    FIELDS,
    RINGING_MS_MAX,
    Field,
    reason_cause,
)
from ledgerd.intake.cdr.platforms.kamailio.extra_fields import add_extra_fields
from ledgerd.intake.cdr.record_quality import OBSERVER_ORDER
from ledgerd.intake.cdr.redundant_figures import TOLERANCE_MS

try:
    from ledgerd.intake.cdr._usual_records import CallDrafter as _Native
except ImportError:
    IS_NATIVE = False
else:
    IS_NATIVE = True

COMMITMENT_HEADER: Final = b"\xc4\x10"
"""The MessagePack header that precedes the 16 bytes of a call's commitment in an encoded record."""
_CODEC: Final = struct.Struct("=4q")


class DraftRecord(NamedTuple):
    """A record that still lacks its commitments, with the private values from which they are computed."""

    private: list[bytes]
    """The encoded private fields, as ``ledgerd.intake.cdr.builder.encoded_private_fields`` returns them."""
    known_as: bytes
    """The encoded Call-ID, From tag and CSeq, for ``ledger.cdr.call_commitment``."""
    setup_ms: int
    leg: int
    """Value of ``ledger.cdr.Leg``."""
    may_have_flags: bool
    """The record may be suspicious: ``ledger.rules.record_flags`` has to check it."""
    tail: bytes
    """The part of the record's encoding that follows the commitments."""


DraftRecords = Callable[[list[bytes], list[tuple[str, str]]], list[DraftRecord | None]]
"""Returns a draft for each document; None for one that needs the general parser.

The second list may have the ``RoutingSlip.parties`` of each document."""


def make_drafter(
    profile: CarrierProfile, method: QualityMethod, extra_fields: tuple[Field, ...] = ()
) -> DraftRecords | None:
    """Return a function that converts CDRs to ``DraftRecord`` objects.

    extra_fields: fields that CDRs may have besides FIELDS. Returns None if the C code is missing or does not support
    these settings.
    """
    if not IS_NATIVE or method is not QualityMethod.RTPENGINE_10:
        return None
    if profile.energy is not None and profile.energy.server_mw > SERVER_MW_MAX:
        return None
    region = profile.region
    make: DraftRecords = _Native(
        FIELDS + extra_fields,
        (
            partial(normalize_party, region=region),
            lambda to, request_uri: normalize_party(find_callee(to, request_uri, region), region),
            reason_cause,
            _encode_codecs,
            partial(is_emergency_call, region=region),
        ),
        bytes(released_by_code(code) for code in range(700)),
        bytes(
            FIELD_OBSERVERS.index(observer)
            for leg in Leg
            for observer in OBSERVER_ORDER[leg]
            if observer is not Observer.UNKNOWN
        ),
        profile.leg,
        bool(region),
        (PACKETS_PER_MS_MAX, PACKET_OCTETS_MAX, OCTETS_MAX, RINGING_MS_MAX, ENERGY_MJ_MAX, CO2_UG_MAX, TOLERANCE_MS),
        (OVERLONG_MS, RATABLE_MS, SAMPLE_MS),
        () if profile.energy is None else _encode_energy(profile.energy),
    ).make
    return make


class Drafter:
    """Runs the C code with one profile, and learns the extra fields of the CDRs."""

    def __init__(self, profile: CarrierProfile, method: QualityMethod | None) -> None:
        self._profile = profile
        self._method = method
        self._make = None if method is None else make_drafter(profile, method)
        self._extra_fields: tuple[Field, ...] = ()

    def draft(self, documents: list[bytes], parties: list[tuple[str, str]]) -> list[DraftRecord | None]:
        """Return the drafts of documents. If the first unusual one has new extra fields, try again with these."""
        if self._make is None or self._method is None:
            return [None] * len(documents)
        drafts = self._make(documents, parties)
        if all(drafts):
            return drafts
        names = decode_or_none(documents[drafts.index(None)], dict[str, msgspec.Raw]) or ()
        extra_fields = add_extra_fields(self._extra_fields, names)
        if extra_fields == self._extra_fields:
            return drafts
        self._extra_fields = extra_fields
        self._make = make_drafter(self._profile, self._method, extra_fields) or self._make
        return self._make(documents, parties)


def record_heads(profile: CarrierProfile) -> dict[int, bytes]:
    """Return, by leg, the part of an encoded record that precedes its commitments."""
    # An array of 19 with the record's version, the kind of call, the leg, and the header of a text of 32 bytes.
    return {leg: b"\xdc\x00\x13\x01" + encode(profile.service) + encode(leg) + b"\xc4\x20" for leg in Leg}


@lru_cache(NAMES_REMEMBERED)
def _encode_codecs(name: str) -> bytes:
    """Return the codecs with this name in binary form for the C code, the most likely first.

    Each has four numbers: its row in the codec registry, the payload octets of a packet, the duration of a packet in
    microseconds, and the greatest payload of a packet in octets.
    """
    return b"".join(
        _CODEC.pack(codec.row, codec.payload_octets, codec.packet_us, PAYLOAD_OCTETS_MAX[codec.row])
        for codec in find_codecs(name)
    )


def _encode_energy(profile: EnergyProfile) -> tuple[int | bytes, ...]:
    """Return the energy settings of a profile for the C code: numbers to calculate with, then two byte strings.

    The byte strings are the encoded energy fields of a record that are the same for all calls with this profile.
    """
    intensity = carbon.intensity_mg_per_kwh(profile.intensity_table, profile.grid_zone) or 0
    names = (profile.network_method, profile.boundary, profile.device_class)
    table = (profile.pue_milli, profile.grid_zone, intensity, profile.intensity_table)
    return (
        profile.device_mw,
        profile.server_mw,
        *NETWORK_COEFFICIENTS[profile.network_method, profile.boundary],
        profile.pue_milli,
        intensity,
        b"\x9b" + b"".join(map(encode, names)),
        b"".join(map(encode, table)),
    )
