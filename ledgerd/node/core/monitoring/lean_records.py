"""Fast decoding of final transactions and call records for statistics and tables.

Limits of values are not checked again. The party commitment and voice metrics (RFC 3611) stay encoded.
"""

from typing import Final

import msgspec

from ledger.cdr import CallRecord
from ledger.rules.user_records import has_user_mark
from ledger.streaming_session import Stream
from ledger.transaction import Envelope, Transaction


class LeanEnvelope(msgspec.Struct, array_like=True, gc=False):
    """The first fields of a transaction's envelope, which says who signed it for which chain."""

    version: msgspec.Raw
    chain_id: msgspec.Raw
    kind: int
    member_id: str


class LeanTransaction(msgspec.Struct, array_like=True, gc=False):
    """A transaction with its encoded records."""

    envelope: LeanEnvelope
    signature: msgspec.Raw
    items: list[bytes]


class LeanQualityReading(msgspec.Struct, array_like=True, gc=False):
    """MOS, round-trip time, jitter and packet loss of a call, as in ``ledger.cdr.Reading``."""

    mos_milli: int
    rtt_us: int
    jitter_us: int
    loss_ppm: int


class LeanQuality(msgspec.Struct, array_like=True, gc=False):
    """The measured quality of a call."""

    method: int
    band: int
    kind: int
    observer: int
    samples: int
    r_milli: int | None
    one_way_us: int | None
    packets_expected: int
    packets_lost: int
    packets_discarded: int
    loss_events: int
    mean: LeanQualityReading


class LeanEnergy(msgspec.Struct, array_like=True, gc=False):
    """The energy of a call."""

    method: int
    boundary: int
    device_class: int
    device_mj: int
    network_mj: int
    server_mj: int
    pue_milli: int
    grid_zone: str
    intensity_mg_per_kwh: int
    intensity_table: msgspec.Raw
    co2_ug: int


class LeanShownVideo(msgspec.Struct, array_like=True, gc=False):
    """One version of a video that was shown: its codec, bit rate and resolution, and for how long it was played."""

    codec: int
    kbps: int
    width_px: int
    height_px: int
    fps_milli: int
    played_ms: int


class LeanStalls(msgspec.Struct, array_like=True, gc=False):
    """Interruptions of a video."""

    count: int
    total_ms: int


class LeanStreamQuality(msgspec.Struct, array_like=True, gc=False):
    """The estimated quality of a stream."""

    method: int
    mos_milli: int


class LeanStream(msgspec.Struct, array_like=True, gc=False):
    """A streaming session."""

    content: int
    delivery: int
    screen: int
    screen_width_px: int
    screen_height_px: int
    played_ms: int
    video: list[LeanShownVideo]
    switches: int | None
    audio_codec: int
    audio_kbps: int
    stalls: LeanStalls | None
    frames: int | None
    frames_dropped: int | None
    quality: LeanStreamQuality | None


class LeanRecord(msgspec.Struct, array_like=True, gc=False):
    """A call record of any version; the last field depends on the version."""

    version: int
    service: int
    leg: int
    party_commitment: msgspec.Raw
    call_commitment: bytes
    setup_ms: int
    answer_ms: int
    end_ms: int
    sip_code: int
    q850_cause: int
    released_by: int
    codec: int
    packets_sent: int
    packets_received: int
    octets_sent: int
    octets_received: int
    quality: LeanQuality | None
    levels: msgspec.Raw
    energy: LeanEnergy | None
    added: bytes | LeanStream | None = None
    """The partner reference or the stream."""

    @property
    def is_users(self) -> bool:
        """Return whether this is a user's own record of a call."""
        return has_user_mark(self.version, self.call_commitment, has_energy=self.energy is not None)


assert LeanRecord.__struct_fields__ == (*CallRecord.__struct_fields__, "added")
assert LeanStream.__struct_fields__ == Stream.__struct_fields__
assert Envelope.__struct_fields__[: len(LeanEnvelope.__struct_fields__)] == LeanEnvelope.__struct_fields__
assert LeanTransaction.__struct_fields__ == Transaction.__struct_fields__
decode_transaction: Final = msgspec.msgpack.Decoder(LeanTransaction).decode
decode_record: Final = msgspec.msgpack.Decoder(LeanRecord).decode
