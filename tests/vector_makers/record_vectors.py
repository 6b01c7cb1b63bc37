"""The makers of the vectors of records and their private parts; ``make-vectors`` runs them."""

from typing import Any

import msgspec

from ledger import cdr, merkle, streaming_session
from ledger.cdr import CallRecord, call_commitment, record_key_of, talk_ms
from ledger.codec import INT_MAX, encode
from ledger.commitment import PRIVATE_FIELDS, field_leaf, make_private_part, party_commitment
from ledger.models.rounding import divide_half_up
from ledger.models.tables import INTENSITY_MG_PER_KWH
from ledger.readable_json import to_readable
from tests.ledger.field_proofs import prove_field

GENESIS_MS = 1_767_225_600_000
RECORD_KEY = bytes(range(32))


def typical_record(number: int = 1, **changes: Any) -> CallRecord:
    """Return a call of 60 s answered after 4 s, measured and metered."""
    intensity = INTENSITY_MG_PER_KWH["ember-2026", "DE"]
    total_mj = 120_000 + 5_000 + 2_800
    setup_ms = GENESIS_MS + 30_000
    record = CallRecord(
        version=1,
        service=cdr.Service.VOICE,
        leg=cdr.Leg.ORIGINATING,
        party_commitment=party_commitment(private_part()),
        call_commitment=call_commitment(RECORD_KEY, f"call-{number}@example.net", "tag", 1),
        setup_ms=setup_ms,
        answer_ms=setup_ms + 4_000,
        end_ms=setup_ms + 64_000,
        sip_code=200,
        q850_cause=16,
        released_by=cdr.ReleasedBy.CALLER,
        codec=0,
        packets_sent=3_000,
        packets_received=2_998,
        octets_sent=480_000,
        octets_received=479_680,
        quality=cdr.Quality(
            cdr.QualityMethod.MEASURED,
            cdr.AudioBand.NARROWBAND,
            cdr.MosKind.CQ,
            cdr.Observer.CALLEE,
            12,
            None,
            None,
            3_000,
            2,
            0,
            1,
            cdr.Reading(4_300, 40_000, 2_000, 667, 0),
            cdr.Reading(4_200, 60_000, 4_000, 10_000, 20_000),
            cdr.Reading(4_400, 30_000, 1_000, 0, 45_000),
        ),
        levels=None,
        energy=cdr.Energy(
            cdr.EnergyMethod.METERED,
            cdr.EnergyBoundary.CORE,
            cdr.DeviceClass.PHONE,
            120_000,
            5_000,
            2_000,
            1_400,
            "DE",
            intensity,
            "ember-2026",
            divide_half_up(total_mj * intensity, 3_600_000),
        ),
    )
    return msgspec.structs.replace(record, **changes)


def sample_records() -> dict[str, CallRecord]:
    most32, latest = 2**32 - 1, 4_102_444_800_000
    reading = cdr.Reading(5_000, most32, most32, 1_000_000, most32)
    return {
        "typical": typical_record(),
        "never answered, nothing measured": typical_record(2, answer_ms=0, sip_code=486, quality=None, energy=None),
        "with a link": linked(typical_record(3)),
        "of a stream": stream_of(typical_record(4, sip_code=0, q850_cause=0, packets_sent=0, packets_received=0)),
        "of a conference": in_conference(typical_record(5)),
        "smallest": CallRecord(
            1, cdr.Service.VOICE, cdr.Leg.ORIGINATING, bytes(32), bytes(16), 0, 0, 0, 0, 0,
            cdr.ReleasedBy.UNKNOWN, 0, 0, 0, 0, 0, None, None, None,
        ),
        "largest": CallRecord(
            1, cdr.Service.STREAMING, cdr.Leg.TRANSIT, b"\xff" * 32, b"\xff" * 16, latest, latest, latest, 699, 127,
            cdr.ReleasedBy.NETWORK, 65_535, INT_MAX, INT_MAX, cdr.OCTETS_MAX, cdr.OCTETS_MAX,
            cdr.Quality(
                cdr.QualityMethod.MEASURED, cdr.AudioBand.FULLBAND, cdr.MosKind.AVQ, cdr.Observer.BOTH, most32, 148_000,
                most32, INT_MAX, INT_MAX, INT_MAX, INT_MAX, reading, reading, reading,
            ),
            cdr.Levels(-128, 126, 255, 255, 255, 65_535, 65_535, 65_535, 65_535, 65_535),
            cdr.Energy(
                cdr.EnergyMethod.METERED, cdr.EnergyBoundary.MOBILE, cdr.DeviceClass.CONFERENCE, cdr.ENERGY_MJ_MAX,
                cdr.ENERGY_MJ_MAX, cdr.ENERGY_MJ_MAX, cdr.PUE_MILLI_MAX, "GB-ENG", most32, "x" * 32, cdr.CO2_UG_MAX,
            ),
        ),
    }  # fmt: skip


def linked(record: CallRecord) -> cdr.LinkedRecord:
    """Return a record of version 2 with a link that leads nowhere."""
    fields = {name: getattr(record, name) for name in CallRecord.__struct_fields__}
    return cdr.LinkedRecord(**fields | {"version": 2}, link=bytes(range(40)))


def in_conference(record: CallRecord) -> cdr.ConferenceRecord:
    """Return a record of version 4, without a partner."""
    fields = {name: getattr(record, name) for name in CallRecord.__struct_fields__}
    changes = {"version": 4, "service": cdr.Service.CONFERENCE}
    return cdr.ConferenceRecord(
        **fields | changes, link=bytes(40), conference=cdr.Conference(cdr.ConferenceTopology.SFU, 6)
    )


def stream_of(call: CallRecord) -> cdr.StreamRecord:
    """Return a record of version 3: a minute that began at half the size, stalled once and was paused for a while."""
    fields = {name: getattr(call, name) for name in CallRecord.__struct_fields__}
    energy = call.energy and cdr.StreamEnergy(*(getattr(call.energy, name) for name in cdr.Energy.__struct_fields__))
    changes = {
        "version": 3,
        "service": cdr.StreamRecordService.STREAMING,
        "octets_sent": 24_000,
        "octets_received": 31_487_250,
        "quality": None,
        "energy": energy and msgspec.structs.replace(energy, device_class=cdr.StreamDevice.PHONE),
    }
    stream = streaming_session.Stream(
        streaming_session.LiveOrOnDemand.ON_DEMAND,
        streaming_session.DeliveryMethod.ADAPTIVE_HTTP,
        streaming_session.ScreenClass.LARGE,
        1_920,
        1_080,
        54_000,
        [
            streaming_session.Shown(streaming_session.VideoCodec.H264, 5_000, 1_920, 1_080, 25_000, 44_000),
            streaming_session.Shown(streaming_session.VideoCodec.H264, 1_600, 960, 540, 25_000, 10_000),
        ],
        1,
        streaming_session.AudioCodec.AAC_LC,
        128,
        streaming_session.Stalls(1, 1_500, 1_500),
        1_350,
        4,
        streaming_session.StreamQuality(streaming_session.StreamMethod.P1203_0, 4_021, 4_730, 4_312, 4_385, 4_590),
    )
    return cdr.StreamRecord(**fields | changes, stream=stream)


def make_records() -> dict[str, Any]:
    good = encode(typical_record())
    assert good[:4] == b"\xdc\x00\x13\x01"
    refused = {
        "longer array header": b"\xdd\x00\x00\x00\x13" + good[3:],
        "longer integer": good[:3] + b"\xcc\x01" + good[4:],
        "signed integer": good[:3] + b"\xd0\x01" + good[4:],
        "float": good[:3] + b"\xca\x3f\x80\x00\x00" + good[4:],
        "bool": good[:3] + b"\xc3" + good[4:],
        "longer header of bytes": good.replace(b"\xc4\x20", b"\xc5\x00\x20", 1),
        "text for bytes": good.replace(b"\xc4\x20", b"\xd9\x20", 1),
        "a byte behind the end": good + b"\x00",
        "a byte missing": good[:-1],
        "a field missing": b"\xdc\x00\x12" + good[3:-1],
        "a field too many": b"\xdc\x00\x14" + good[3:] + b"\xc0",
        "unknown version": good[:3] + b"\xff" + good[4:],
        "a version with a field more": good[:3] + b"\x02" + good[4:],
    }
    calls = [("a84b4c76e66710@pc33.example.net", "1928301774", 314159), ("", "", 0), ("ünïcode", "t", 2**31 - 1)]
    return {
        "about": "Call records: `readable` JSON, `encoded` bytes, leaf hash, record key for member alba. `refused`: "
        "bytes near those of the first record that are not its encoding, nor any other record's. "
        "`call_commitments`: of the call with `record_key`.",
        "records": [
            {
                "name": name,
                "readable": to_readable(record),
                "encoded": encode(record).hex(),
                "leaf_hash": merkle.leaf_hash(encode(record)).hex(),
                "record_key": record_key_of("alba", record).hex(),
                "talk_ms": talk_ms(record),
            }
            for name, record in sample_records().items()
        ],
        "refused": [{"why": why, "encoded": data.hex()} for why, data in refused.items()],
        "record_key": RECORD_KEY.hex(),
        "call_commitments": [
            {
                "call_id": call_id,
                "from_tag": from_tag,
                "invite_cseq": cseq,
                "call_commitment": call_commitment(RECORD_KEY, call_id, from_tag, cseq).hex(),
            }
            for call_id, from_tag, cseq in calls
        ],
    }


def private_part() -> Any:
    values = {"caller": "+442071838750", "callee": "sip:bob@example.net", "call_id": "call-1@example.net"}
    return make_private_part(values, [bytes([0xA0 + i]) * 32 for i in range(len(PRIVATE_FIELDS))])


def make_private() -> dict[str, Any]:
    part = private_part()
    return {
        "about": "A private part (`value` is hex of UTF-8), the leaf data and path of each field, and the commitment.",
        "fields": [
            {
                **to_readable(field),
                "leaf": field_leaf(field).hex(),
                "path": [h.hex() for h in prove_field(part, field.name)],
            }
            for field in part.fields
        ],
        "encoded": encode(part).hex(),
        "party_commitment": party_commitment(part).hex(),
    }


MAKERS = {"records.json": make_records, "private_part.json": make_private}
