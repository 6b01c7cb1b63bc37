"""Columns of the table of final records, and the conversion of records to rows.

Source: docs/settle/records.md, "Columns".
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import IntEnum
from typing import Any, Final

from ledger.block import BodyItem, is_void
from ledger.cdr import (
    AudioBand,
    EnergyBoundary,
    EnergyMethod,
    Leg,
    MosKind,
    QualityMethod,
    ReleasedBy,
    Service,
)
from ledger.models.rounding import divide_half_up
from ledger.models.tables import CODECS
from ledger.streaming_session import DeliveryMethod, LiveOrOnDemand, StreamMethod
from ledger.transaction import Kind
from ledgerd.node.core.monitoring.lean_records import (
    LeanEnergy,
    LeanQuality,
    LeanStream,
    decode_record,
    decode_transaction,
)

TABLE_FORMAT: Final = 5
"""Version of the table's format. Increase it when columns or conversions change, so that older tables are rebuilt."""
BLOCK_BITS: Final = 20
"""A record's position is its height << BLOCK_BITS, plus its index in the block, which has at most 1,000,000 records."""

ENUMERATIONS: Final[dict[str, type[IntEnum]]] = {
    "service": Service,
    "leg": Leg,
    "released_by": ReleasedBy,
    "mos_method": QualityMethod,
    "mos_kind": MosKind,
    "mos_band": AudioBand,
    "energy_method": EnergyMethod,
    "energy_boundary": EnergyBoundary,
    "content": LiveOrOnDemand,
    "delivery": DeliveryMethod,
    "stream_mos_method": StreamMethod,
}
"""Columns whose values are names from a fixed list, with the enumeration that defines the list."""

COLUMNS: Final = {
    "position": "UBIGINT",
    "tx_id": "VARCHAR",
    "index": "USMALLINT",
    "counts": "BOOLEAN",
    "member_id": "VARCHAR",
    "service": "service",
    "leg": "leg",
    "setup_ms": "UBIGINT",
    "answer_ms": "UBIGINT",
    "end_ms": "UBIGINT",
    "sip_code": "USMALLINT",
    "q850_cause": "UTINYINT",
    "released_by": "released_by",
    "codec": "USMALLINT",
    "packets_sent": "UBIGINT",
    "packets_received": "UBIGINT",
    "octets_sent": "UBIGINT",
    "octets_received": "UBIGINT",
    "mos_method": "mos_method",
    "mos_kind": "mos_kind",
    "mos_band": "mos_band",
    "mos_milli": "USMALLINT",
    "r_milli": "UINTEGER",
    "loss_ppm": "UINTEGER",
    "jitter_us": "UINTEGER",
    "rtt_us": "UINTEGER",
    "energy_method": "energy_method",
    "energy_boundary": "energy_boundary",
    "device_mj": "UBIGINT",
    "network_mj": "UBIGINT",
    "server_mj": "UBIGINT",
    "grid_zone": "VARCHAR",
    "intensity_mg_per_kwh": "UINTEGER",
    "co2_ug": "UBIGINT",
    "link": "VARCHAR",
    "content": "content",
    "delivery": "delivery",
    "played_ms": "UINTEGER",
    "stalls": "UINTEGER",
    "stalled_ms": "UINTEGER",
    "switches": "UINTEGER",
    "video_kbps": "UINTEGER",
    "video_kbps_least": "UINTEGER",
    "video_kbps_most": "UINTEGER",
    "video_height_px": "USMALLINT",
    "audio_kbps": "UINTEGER",
    "stream_mos_method": "stream_mos_method",
    "stream_mos_milli": "USMALLINT",
}
"""The type of each column in DuckDB. ``server_mj`` includes the PUE, as in the totals of a block.

``counts`` is false for a duplicate, and null for a user's own record of a call. A column for that mark would need a new
``TABLE_FORMAT``, and so a rebuild. This way, ``WHERE counts`` also counts each call once in an archived partition
and in an export.
"""

IS_ORIGINAL: Final = "counts IS NOT false"
"""SQL that is true unless the record is a duplicate."""
IS_USER_RECORD: Final = "counts IS NULL"

TALK_MS: Final = "CASE WHEN answer_ms > 0 THEN end_ms - answer_ms ELSE 0 END"
ENERGY_MJ: Final = "device_mj + network_mj + server_mj"
MOS_MILLI: Final = "coalesce(mos_milli, stream_mos_milli)"
"""SQL for the MOS of a call or a stream."""

LISTED_COLUMNS: Final = {
    **{name: f'"{name}"' for name in COLUMNS},
    "position": f"position >> {BLOCK_BITS}",
    "counts": IS_ORIGINAL,
    "is_user_record": IS_USER_RECORD,
}
"""SQL expression for each field of a record in search results, which have integers and names."""

WH_PER_MJ: Final = "3600000"
EXPORTED_COLUMNS: Final = {
    "carrier": "member_id",
    "service": "service",
    "leg": "leg",
    "setup_utc": "make_timestamp_ms(setup_ms::BIGINT)",
    "answer_utc": "CASE WHEN answer_ms > 0 THEN make_timestamp_ms(answer_ms::BIGINT) END",
    "end_utc": "make_timestamp_ms(end_ms::BIGINT)",
    "talk_s": f"({TALK_MS}) / 1000",
    "sip_code": "sip_code",
    "q850_cause": "q850_cause",
    "released_by": "released_by",
    "codec": "codec_name",
    "mos": "mos_milli / 1000",
    "mos_method": "mos_method",
    "mos_kind": "mos_kind",
    "mos_band": "mos_band",
    "r_factor": "r_milli / 1000",
    "loss_percent": "loss_ppm / 10000",
    "jitter_ms": "jitter_us / 1000",
    "round_trip_ms": "rtt_us / 1000",
    "packets_sent": "packets_sent",
    "packets_received": "packets_received",
    "octets_sent": "octets_sent",
    "octets_received": "octets_received",
    "energy_wh": f"({ENERGY_MJ}) / {WH_PER_MJ}",
    "device_wh": f"device_mj / {WH_PER_MJ}",
    "network_wh": f"network_mj / {WH_PER_MJ}",
    "server_wh": f"server_mj / {WH_PER_MJ}",
    "energy_method": "energy_method",
    "energy_boundary": "energy_boundary",
    "grid_zone": "grid_zone",
    "co2_g": "co2_ug / 1000000",
    "co2_g_per_kwh": "intensity_mg_per_kwh / 1000",
    "counts": "counts",
    "height": f"position >> {BLOCK_BITS}",
    "tx_id": "tx_id",
    "index": '"index"',
    "link": "link",
    "content": "content",
    "delivery": "delivery",
    "played_s": "played_ms / 1000",
    "stalls": "stalls",
    "stalled_s": "stalled_ms / 1000",
    "switches": "switches",
    "video_kbps": "video_kbps",
    "video_kbps_least": "video_kbps_least",
    "video_kbps_most": "video_kbps_most",
    "video_height_px": "video_height_px",
    "audio_kbps": "audio_kbps",
    "stream_mos": "stream_mos_milli / 1000",
    "stream_mos_method": "stream_mos_method",
}
"""SQL expression for each column of exported files, with everyday units, and times that spreadsheets understand."""


_NAMES: Final = [{int(member): member.name.lower() for member in kind} for kind in ENUMERATIONS.values()]
_SERVICE, _LEG, _RELEASED_BY, _METHOD, _KIND, _BAND, _ENERGY_METHOD, _BOUNDARY = _NAMES[:8]
_CONTENT, _DELIVERY, _STREAM_METHOD = _NAMES[8:]
NATIVE_NAMES: Final = tuple(
    tuple(names.get(value, "").encode() for value in range(max(names) + 1)) for names in _NAMES[:8]
)
"""Names of the values of the first eight ``ENUMERATIONS``, for the C module, which makes the rows of calls."""
_NO_QUALITY: Final = (None,) * 8
_NO_ENERGY: Final = (None,) * 8
_NO_STREAM: Final = (None,) * 13


def transaction_rows(raw: bytes, item: BodyItem, position: int) -> Iterator[tuple[Any, ...]]:
    """Yield a table row for each record of an encoded transaction.

    item: the transaction's entry in its block. position: the position of the first record. Raises msgspec.MsgspecError
    for invalid bytes.
    """
    transaction = decode_transaction(raw)
    if transaction.envelope.kind != Kind.RECORDS:
        return
    tx_id = item.tx_id.hex()
    member_id = transaction.envelope.member_id
    void = item.void_bitmap
    for index, encoded in enumerate(transaction.items):
        record = decode_record(encoded)
        counts: bool | None = not (void and is_void(void, index))
        if counts and record.is_users:
            counts = None
        yield (
            position + index,
            tx_id,
            index,
            counts,
            member_id,
            _SERVICE[record.service],
            _LEG[record.leg],
            record.setup_ms,
            record.answer_ms,
            record.end_ms,
            record.sip_code,
            record.q850_cause,
            _RELEASED_BY[record.released_by],
            record.codec,
            record.packets_sent,
            record.packets_received,
            record.octets_sent,
            record.octets_received,
            *(_quality_values(record.quality) if record.quality is not None else _NO_QUALITY),
            *(_energy_values(record.energy) if record.energy is not None else _NO_ENERGY),
            record.added.hex() if isinstance(record.added, bytes) else None,
            *(_stream_values(record.added) if isinstance(record.added, LeanStream) else _NO_STREAM),
        )


def _quality_values(quality: LeanQuality) -> tuple[Any, ...]:
    mean = quality.mean
    return (
        _METHOD[quality.method],
        _KIND[quality.kind],
        _BAND[quality.band],
        mean.mos_milli,
        quality.r_milli,
        mean.loss_ppm,
        mean.jitter_us,
        mean.rtt_us,
    )


def _energy_values(energy: LeanEnergy) -> tuple[Any, ...]:
    return (
        _ENERGY_METHOD[energy.method],
        _BOUNDARY[energy.boundary],
        energy.device_mj,
        energy.network_mj,
        divide_half_up(energy.server_mj * energy.pue_milli, 1_000),
        energy.grid_zone,
        energy.intensity_mg_per_kwh,
        energy.co2_ug,
    )


def _stream_values(stream: LeanStream) -> tuple[Any, ...]:
    video = stream.video
    stalls = stream.stalls
    quality = stream.quality
    # 0 means that a bit rate or height is unknown. It is stored as null, so that means of the column are right.
    rated = [version for version in video if version.kbps]
    seen_ms = sum(version.played_ms for version in rated)
    kbps = divide_half_up(sum(version.kbps * version.played_ms for version in rated), seen_ms) if seen_ms else None
    return (
        _CONTENT[stream.content],
        _DELIVERY[stream.delivery],
        stream.played_ms,
        stalls.count if stalls is not None else None,
        stalls.total_ms if stalls is not None else None,
        stream.switches,
        kbps,
        min((version.kbps for version in rated), default=None),
        max((version.kbps for version in rated), default=None),
        (max(video, key=lambda version: version.played_ms).height_px or None) if video else None,
        stream.audio_kbps or None,
        _STREAM_METHOD[quality.method] if quality is not None else None,
        quality.mos_milli if quality is not None else None,
    )


def make_types_sql() -> str:
    """Return the SQL that creates the enumeration types and the table of codecs."""
    types = "".join(
        f"CREATE TYPE {name} AS ENUM ({', '.join(repr(member.name.lower()) for member in kind)});"
        for name, kind in ENUMERATIONS.items()
    )
    codecs = ", ".join(f"({row}, {codec.name!r})" for row, codec in sorted(CODECS.items()))
    return f"""{types} CREATE TABLE codec (codec USMALLINT, codec_name VARCHAR);
        INSERT INTO codec VALUES {codecs};"""
