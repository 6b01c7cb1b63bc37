"""Converts records to rows with the values of ``columns.COLUMNS``.

This module is also compiled, see ``ledger.compiled``.
"""

from collections.abc import Sequence
from enum import IntEnum
from typing import Any, Final

from ledger.block import is_void
from ledger.cdr import (
    AudioBand,
    CallRecord,
    Energy,
    EnergyBoundary,
    EnergyMethod,
    Leg,
    LinkedRecord,
    MosKind,
    Quality,
    QualityMethod,
    ReleasedBy,
    Service,
    StreamRecord,
)
from ledger.models.rounding import divide_half_up
from ledger.rules.user_records import USER_RECORD_PREFIX, is_user_record
from ledger.streaming_session import DeliveryMethod, LiveOrOnDemand, Stream, StreamMethod

Row = tuple[Any, ...]


def _names_of(kind: type[IntEnum]) -> dict[int, str]:
    return {member: member.name.lower() for member in kind}


_SERVICE: Final = _names_of(Service)
_LEG: Final = _names_of(Leg)
_RELEASED_BY: Final = _names_of(ReleasedBy)
_METHOD: Final = _names_of(QualityMethod)
_KIND: Final = _names_of(MosKind)
_BAND: Final = _names_of(AudioBand)
_ENERGY_METHOD: Final = _names_of(EnergyMethod)
_BOUNDARY: Final = _names_of(EnergyBoundary)
_CONTENT: Final = _names_of(LiveOrOnDemand)
_DELIVERY: Final = _names_of(DeliveryMethod)
_STREAM_METHOD: Final = _names_of(StreamMethod)
_NO_QUALITY: Final = (None,) * 8
_NO_ENERGY: Final = (None,) * 8
_NO_STREAM: Final = (None,) * 13


class RowList:
    """Collects rows, value by value. The compiled ``add_rows`` takes a ``CsvWriter`` instead."""

    def __init__(self) -> None:
        self.rows: list[Row] = []
        self._values: list[Any] = []
        self.add = self.add_integer = self._values.append
        self.add_all = self._values.extend

    def end_row(self) -> None:
        """Make a row of the values that were added since the last one."""
        self.rows.append(tuple(self._values))
        self._values.clear()


def add_rows(
    rows: RowList,
    records: Sequence[CallRecord],
    first: int,
    tx_id: str,
    member_id: str,
    void_bitmap: bytes,
    position: int,
) -> None:
    """Add the rows of a transaction's records from the index ``first`` on.

    position: the position of the transaction's first record in the table.
    """
    for index, record in enumerate(records, first):
        counts: bool | None = not (void_bitmap and is_void(void_bitmap, index))
        # The prefix alone rules out nearly all records, without a call.
        if counts and record.call_commitment.startswith(USER_RECORD_PREFIX) and is_user_record(record):
            counts = None
        rows.add_integer(position + index)
        rows.add(tx_id)
        rows.add_integer(index)
        rows.add(counts)
        rows.add(member_id)
        rows.add(_SERVICE[record.service])
        rows.add(_LEG[record.leg])
        rows.add_integer(record.setup_ms)
        rows.add_integer(record.answer_ms)
        rows.add_integer(record.end_ms)
        rows.add_integer(record.sip_code)
        rows.add_integer(record.q850_cause)
        rows.add(_RELEASED_BY[record.released_by])
        rows.add_integer(record.codec)
        rows.add_integer(record.packets_sent)
        rows.add_integer(record.packets_received)
        rows.add_integer(record.octets_sent)
        rows.add_integer(record.octets_received)
        _add_quality(rows, record.quality)
        _add_energy(rows, record.energy)
        rows.add(record.link.hex() if isinstance(record, LinkedRecord) else None)
        rows.add_all(_stream_values(record.stream) if isinstance(record, StreamRecord) else _NO_STREAM)
        rows.end_row()


def _add_quality(rows: RowList, quality: Quality | None) -> None:
    if quality is None:
        rows.add_all(_NO_QUALITY)
        return
    mean = quality.mean
    rows.add(_METHOD[quality.method])
    rows.add(_KIND[quality.kind])
    rows.add(_BAND[quality.band])
    rows.add_integer(mean.mos_milli)
    rows.add(quality.r_milli)
    rows.add_integer(mean.loss_ppm)
    rows.add_integer(mean.jitter_us)
    rows.add_integer(mean.rtt_us)


def _add_energy(rows: RowList, energy: Energy | None) -> None:
    if energy is None:
        rows.add_all(_NO_ENERGY)
        return
    rows.add(_ENERGY_METHOD[energy.method])
    rows.add(_BOUNDARY[energy.boundary])
    rows.add_integer(energy.device_mj)
    rows.add_integer(energy.network_mj)
    rows.add_integer(divide_half_up(energy.server_mj * energy.pue_milli, 1_000))
    rows.add(energy.grid_zone)
    rows.add_integer(energy.intensity_mg_per_kwh)
    rows.add_integer(energy.co2_ug)


def _stream_values(stream: Stream) -> Row:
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
