"""Columns of the table of final records; ``rows`` computes their values.

Source: docs/settle/records.md, "Columns".
"""

from enum import IntEnum
from typing import Final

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
from ledger.models.tables import CODECS
from ledger.streaming_session import DeliveryMethod, LiveOrOnDemand, StreamMethod
from ledgerd.base.tables.sql import render_sql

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


def make_types_sql() -> str:
    """Return the SQL that creates the enumeration types and the table of codecs."""
    types = "".join(
        render_sql(t"CREATE TYPE {name:sql} AS ENUM ({[member.name.lower() for member in kind]});")
        for name, kind in ENUMERATIONS.items()
    )
    codecs = [t"({row}, {codec.name})" for row, codec in sorted(CODECS.items())]
    return render_sql(t"""{types:sql} CREATE TABLE codec (codec USMALLINT, codec_name VARCHAR);
        INSERT INTO codec VALUES {codecs};""")
