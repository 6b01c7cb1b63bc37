"""Hourly and daily sums of records, from which figures are computed without reading the records.

Sums are only ever added: a late record gets a new row for its hour, and compaction later adds up rows of the same hour.
The files of sums cover the records up to ``Progress.summed_height``; queries read the few newer ones directly.

Source: docs/settle/records.md, "Figures".
"""

import secrets
from collections.abc import Iterator, Sequence
from itertools import batched
from typing import Final

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.tables.sql import BoundSql, bind_sql, render_sql
from ledgerd.node.api.records.columns import BLOCK_BITS
from ledgerd.node.api.records.filters import Filters
from ledgerd.node.api.records.table.connections import Session, read_files_sql
from ledgerd.node.api.records.table.partitions import PARTITION_OPTIONS, PARTITION_RECORDS
from ledgerd.node.api.records.table.snapshot import RecordFile, SumsFile

UNSUMMED_RECORDS_MAX: Final = 200_000
FILE_BATCH_SIZE: Final = 64
PERIODS_PER_FILE: Final = 24
NEW_ROWS_MIN: Final = 150_000
REWRITES_MAX: Final = 8
"""New sums are compacted once they are FILE_BATCH_SIZE files, or have NEW_ROWS_MIN rows and an eighth of the rows that
the compaction rewrites. So the cost for each record stays the same as the sums grow."""
MOS_MILLI_MIN: Final = 1_000
BIN_MILLI: Final = 100
BINS: Final = 40
"""Number of bins in a histogram from MOS 1.0 to 5.0. The last bin includes 5.0."""

DIMENSIONS: Final = (
    *("counts", "member_id", "service", "leg", "sip_code", "codec", "grid_zone"),
    *("mos_method", "mos_kind", "mos_band", "stream_mos_method"),
)
"""Columns of records by which sums are kept apart, besides the time and the bin of the MOS."""
_TALK_MS: Final = "CASE WHEN answer_ms > 0 AND end_ms > answer_ms THEN end_ms - answer_ms ELSE 0 END"
_WIDE: Final = "DECIMAL(38, 0)"
_MEASURES: Final = {
    "records": ("sum", "1", "BIGINT"),
    "answered": ("sum", "(answer_ms > 0)::INTEGER", "BIGINT"),
    "talk_ms": ("sum", _TALK_MS, _WIDE),
    "billed_s": ("sum", f"({_TALK_MS} + 999) // 1000", "BIGINT"),
    "octets": ("sum", "octets_sent + octets_received", _WIDE),
    "device_mj": ("sum", "device_mj", _WIDE),
    "network_mj": ("sum", "network_mj", _WIDE),
    "server_mj": ("sum", "server_mj", _WIDE),
    "co2_ug": ("sum", "co2_ug", _WIDE),
    "sum_milli": ("sum", "mos_milli", "BIGINT"),
    "minimum_milli": ("min", "mos_milli", "BIGINT"),
    "loss_ppm": ("sum", "loss_ppm", "BIGINT"),
    "jitter_us": ("sum", "jitter_us", "BIGINT"),
    "rtt_us": ("sum", "rtt_us", "BIGINT"),
    "first_ms": ("min", "setup_ms", "BIGINT"),
    "last_ms": ("max", "setup_ms", "BIGINT"),
}
"""For each column of sums: the function that combines its values, its value for one record, and its stored type."""
AGGREGATES: Final = {name: f"{function}({name})" for name, (function, _, _) in _MEASURES.items()}
"""SQL that combines rows of ``sums_sql``, for each of their measures."""

_BIN: Final = f"""CASE WHEN mos_milli IS NOT NULL
    THEN least(greatest((mos_milli::INTEGER - {MOS_MILLI_MIN}) // {BIN_MILLI}, 0), {BINS - 1}) END"""
_RECORD_AS_SUMS: Final = ", ".join(
    [
        *DIMENSIONS,
        "setup_ms::BIGINT AS start_ms",
        f"{_BIN} AS mos_bin",
        *(f"{value} AS {name}" for name, (_, value, _) in _MEASURES.items()),
    ]
)


def sums_sql(session: Session, filters: Filters, width_ms: int) -> Iterator[BoundSql]:
    """Yield queries, with their parameters, whose rows together add up to the records that match the filters.

    Whole days and hours come from the sums if the filters allow it, and the rest from the records. The rows have the
    columns DIMENSIONS, ``start_ms``, ``mos_bin`` and the measures.

    width_ms: no row spans more than this.
    """
    snapshot = session.snapshot
    from_ms = filters.from_ms
    until_ms = filters.until_ms
    summed_height = snapshot.progress.summed_height
    if filters.dimensions is None or width_ms < HOUR_MS:
        summed_height = 0
    boundary = (summed_height + 1) << BLOCK_BITS
    if files := snapshot.between(from_ms, until_ms, above=summed_height):
        yield _records_sql(session, files, filters.where(bind_sql(t"position >= {boundary}")))
    if not summed_height:
        return
    where = Filters(filters.dimensions or ()).where()
    for width, begin_ms, end_ms in _split(from_ms, until_ms, [w for w in (DAY_MS, HOUR_MS) if w <= width_ms]):
        if not width:
            edge = bind_sql(t"setup_ms >= {begin_ms} AND setup_ms < {end_ms} AND position < {boundary}")
            if files := [file for file in snapshot.between(begin_ms, end_ms) if file.first_height <= summed_height]:
                yield _records_sql(session, files, filters.where(edge))
        elif sums := _overlapping(snapshot.sums, width, begin_ms, end_ms):
            period = t"start_ms >= {begin_ms} AND start_ms < {end_ms}"
            yield bind_sql(t"FROM {session.source(sums):sql} WHERE {where} AND {period:literal}")


def _records_sql(session: Session, files: Sequence[RecordFile], where: BoundSql) -> BoundSql:
    return bind_sql(t"SELECT {_RECORD_AS_SUMS:sql} FROM {session.source(files):sql} WHERE {where}")


def _split(from_ms: int, until_ms: int, widths: Sequence[int]) -> Iterator[tuple[int, int, int]]:
    """Split a period into runs of the widest units that fit; yield (width, from, until), with width 0 for the rest."""
    if from_ms >= until_ms:
        return
    if not widths:
        yield 0, from_ms, until_ms
        return
    width, *narrower = widths
    begin_ms = -(-from_ms // width) * width
    end_ms = until_ms // width * width
    if begin_ms >= end_ms:
        yield from _split(from_ms, until_ms, narrower)
        return
    yield width, begin_ms, end_ms
    yield from _split(from_ms, begin_ms, narrower)
    yield from _split(end_ms, until_ms, narrower)


def _overlapping(files: Sequence[SumsFile], width_ms: int, from_ms: int, until_ms: int) -> list[SumsFile]:
    return [
        file for file in files if file.width_ms == width_ms and file.first_ms < until_ms and file.last_ms >= from_ms
    ]


def add_sums(session: Session) -> bool:
    """Sum the next records if enough have arrived, or their partition is closed; return whether some were."""
    summed_height = session.snapshot.progress.summed_height
    files = []
    rows = 0
    for file in session.snapshot.above(summed_height)[:FILE_BATCH_SIZE]:
        if rows < PARTITION_RECORDS:
            files.append(file)
            rows += file.rows
    if not files or (rows < UNSUMMED_RECORDS_MAX and not files[0].is_closed):
        return False
    session.catalogue.commit(add=sums_of(session, files, above=summed_height), summed_height=files[-1].last_height)
    return True


def sums_of(session: Session, files: Sequence[RecordFile], *, above: int) -> list[SumsFile]:
    """Write the hourly and daily sums of the records in ``files`` above a height, and return their files."""
    records = f"{session.verified_source(files)} WHERE position >= {(above + 1) << BLOCK_BITS}"
    hourly = _write(session, render_sql(t"(SELECT {_RECORD_AS_SUMS:sql} FROM {records:sql})"), HOUR_MS)
    return [*hourly, *_write(session, session.source(hourly), DAY_MS)]


def compact_sums(session: Session) -> bool:
    """Merge new sums into one file for every PERIODS_PER_FILE hours or days if that is due; return whether it was."""
    for width_ms in (DAY_MS, HOUR_MS):
        files = [file for file in session.snapshot.sums if file.width_ms == width_ms]
        new = [file for file in files if not file.is_compacted]
        if not new:
            continue
        first_ms = min(file.first_ms for file in new)
        last_ms = max(file.last_ms for file in new)
        rewritten = sum(file.rows for file in _overlapping(files, width_ms, first_ms, last_ms + 1))
        if len(new) >= FILE_BATCH_SIZE or sum(file.rows for file in new) >= max(
            NEW_ROWS_MIN, rewritten // REWRITES_MAX
        ):
            _compact(session, new, [file for file in files if file.is_compacted])
            return True
    return False


def _compact(session: Session, new: Sequence[SumsFile], compacted: Sequence[SumsFile]) -> None:
    width_ms = new[0].width_ms
    span_ms = PERIODS_PER_FILE * width_ms
    removed = list(new)
    added = []
    # In small row groups by time, so that each of the following queries reads only its share.
    pending = session.copy(
        f"{_sum_by_period(session.verified_source(new), width_ms)} ORDER BY start_ms",
        "FORMAT parquet, ROW_GROUP_SIZE 8192",
    )
    starts = session.rows(
        render_sql(t"SELECT DISTINCT start_ms // {span_ms} * {span_ms} FROM {read_files_sql([pending]):sql}")
    )
    for (begin_ms,) in starts:
        end_ms = begin_ms + span_ms
        old = _overlapping(compacted, width_ms, begin_ms, end_ms)
        session.verified_source(old)
        source = read_files_sql([pending, *(session.catalogue.directory / file.name for file in old)])
        period = f"start_ms >= {begin_ms} AND start_ms < {end_ms}"
        added += _write(session, f"(FROM {source} WHERE {period})", width_ms, is_compacted=True)
        removed += old
    session.catalogue.commit(remove=removed, add=added)


def sums_without(session: Session, dropped: Sequence[RecordFile]) -> tuple[list[SumsFile], list[SumsFile]]:
    """Return the files of sums to remove and to add when the oldest partitions are dropped.

    The hours of the dropped calls are summed again, because later partitions may have late records of them.
    """
    snapshot = session.snapshot
    last_ms = max(file.last_ms for file in dropped)
    summed_height = snapshot.progress.summed_height
    hour_end_ms, day_end_ms = ((last_ms // width + 1) * width for width in (HOUR_MS, DAY_MS))
    removed = list[SumsFile]()
    added = list[SumsFile]()
    for width_ms, end_ms in ((HOUR_MS, hour_end_ms), (DAY_MS, day_end_ms)):
        for file in _overlapping(snapshot.sums, width_ms, 0, end_ms):
            removed.append(file)
            if file.last_ms >= end_ms:
                rest = f"(FROM {session.verified_source([file])} WHERE start_ms >= {end_ms})"
                added += _write(session, rest, width_ms, is_compacted=file.is_compacted)
    kept = snapshot.between(0, hour_end_ms, above=dropped[-1].last_height)
    where = BoundSql(f"setup_ms < {hour_end_ms} AND position < {(summed_height + 1) << BLOCK_BITS}", ())
    for batch in batched(kept, FILE_BATCH_SIZE, strict=False):
        added += _write(session, f"({_records_sql(session, batch, where).sql})", HOUR_MS)
    remaining = [file for file in snapshot.sums if file not in removed]
    if hourly := _overlapping([*remaining, *added], HOUR_MS, 0, day_end_ms):
        added += _write(session, f"(FROM {session.verified_source(hourly)} WHERE start_ms < {day_end_ms})", DAY_MS)
    session.verified_source([file for file in kept if file.name in session.catalogue.suspects])
    session.catalogue.require_intact(kept)
    return removed, added


def _sum_by_period(source: str, width_ms: int) -> str:
    measures = ", ".join(f"{AGGREGATES[name]}::{kind} AS {name}" for name, (_, _, kind) in _MEASURES.items())
    keys = f"{', '.join(DIMENSIONS)}, start_ms // {width_ms} * {width_ms} AS start_ms, mos_bin"
    return render_sql(t"SELECT {keys:sql}, {measures:sql} FROM {source:sql} GROUP BY ALL")


def _write(session: Session, source: str, width_ms: int, *, is_compacted: bool = False) -> list[SumsFile]:
    """Add up rows of sums by hour or day, and write them to a new file. Returns no file if there are no rows."""
    draft = session.copy(_sum_by_period(source, width_ms), PARTITION_OPTIONS)
    ((rows, first_ms, last_ms),) = session.rows(
        render_sql(t"SELECT count(*), min(start_ms), max(start_ms) FROM {read_files_sql([draft]):sql}")
    )
    if not rows:
        return []
    name = f"sums/{secrets.token_hex(8)}.parquet"
    return [
        SumsFile(
            name=name,
            identity=session.place(draft, name),
            rows=rows,
            first_ms=first_ms,
            last_ms=last_ms,
            width_ms=width_ms,
            is_compacted=is_compacted,
        )
    ]
