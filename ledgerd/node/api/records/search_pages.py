"""Pages of a record search, sorted by time or voice quality; each continues after the one before.

The token of a page names the last record shown, and the height of the chain at the first page. Later blocks are left
out, so that no record is shown twice or missed.

Source: docs/settle/records.md, "Pages".
"""

import base64
import binascii
from collections.abc import Sequence
from dataclasses import dataclass, replace
from hashlib import sha256
from typing import Any, Final

import msgspec

from ledger.errors import FieldError
from ledgerd.base.schemas.records import FoundRecord
from ledgerd.base.tables.sql import BoundSql, bind_sql, render_sql
from ledgerd.node.api.records.columns import BLOCK_BITS, LISTED_COLUMNS, MOS_MILLI
from ledgerd.node.api.records.filters import Filters
from ledgerd.node.api.records.scattered_records import PLACE_SQL, Place, read_scattered
from ledgerd.node.api.records.table.connections import Session
from ledgerd.node.api.records.table.short_links import complete_records
from ledgerd.node.api.records.table.snapshot import RecordFile

RECORDS_MAX: Final = 1_000
"""Maximum number of records in a page."""
RECORDS_DEFAULT: Final = 100
TOKEN_CHARACTERS_MAX: Final = 200
FILE_BATCH_SIZE_MAX: Final = 64

_LISTED_SQL: Final = ", ".join(
    LISTED_COLUMNS["position" if name == "height" else name] for name in FoundRecord.__struct_fields__
)


@dataclass(frozen=True, slots=True)
class Order:
    """A sort order: by a column or SQL expression, then by position on the chain.

    Attributes:
        conditions: SQL conditions that exclude records without a value to sort by.
    """

    column: str
    is_falling: bool = False
    conditions: tuple[BoundSql, ...] = ()

    @property
    def is_by_time(self) -> bool:
        """Return whether records are sorted by their setup time."""
        return self.column == "setup_ms"


ORDERS: Final = {
    "newest": Order("setup_ms", is_falling=True),
    "oldest": Order("setup_ms"),
    "worst": Order(MOS_MILLI, conditions=(BoundSql(f"{MOS_MILLI} IS NOT NULL", ()),)),
}
"""Sort orders by the names that requests use. The first one is the default."""


class PageToken(msgspec.Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """The position at which the next page begins.

    Attributes:
        query: hash of filters and order.
        to_height: height of the chain at the first page.
        value: the last shown record's value in the column by which records are sorted.
        position: the position on the chain of that record.
    """

    query: bytes
    to_height: int
    value: int
    position: int


@dataclass(frozen=True, slots=True)
class Page:
    """One page of records. ``next_page`` is the token of the next page, empty after the last one."""

    records: list[FoundRecord]
    next_page: str
    to_height: int


def read_page(session: Session, filters: Filters, *, order: Order, limit: int, page: str = "") -> Page:
    """Return the page whose token is ``page``, or the first one.

    Raises FieldError for the token of another search, StoreError.
    """
    progress = session.snapshot.progress
    filters = replace(filters, conditions=(*filters.conditions, *order.conditions))
    query = sha256(repr((progress.chain_id, filters.conditions, order.is_falling)).encode()).digest()[:8]
    after = _read_token(page, query, progress.height) if page else None
    to_height = after.to_height if after is not None else progress.height
    conditions = [bind_sql(t"position < {(to_height + 1) << BLOCK_BITS}")]
    if after is not None:
        # The first comparison follows from the others, but lets DuckDB skip whole row groups.
        sign = "<" if order.is_falling else ">"
        is_later = t"{order.column:sql} {sign:sql} {after.value} OR position {sign:sql} {after.position}"
        conditions.append(bind_sql(t"{order.column:sql} {sign:sql}= {after.value} AND ({is_later})"))
        if order.is_by_time:
            later = max(filters.from_ms, after.value)
            earlier = min(filters.until_ms, after.value + 1)
            filters = replace(filters, until_ms=earlier) if order.is_falling else replace(filters, from_ms=later)
    files = session.snapshot.between(filters.from_ms, filters.until_ms)
    keys = first_keys(session, files, filters.where(*conditions), order=order, count=limit + 1)
    token = _write_token(PageToken(query, to_height, *keys[limit - 1])) if len(keys) > limit else ""
    records = _read_records(session, keys[:limit], order)
    return Page(complete_records(session, records) if progress.has_short_links else records, token, to_height)


def _read_records(session: Session, keys: Sequence[tuple[int, int]], order: Order) -> list[FoundRecord]:
    """Return the records that ``first_keys`` found. In an order by time, they share a few row groups."""
    records = dict[int, FoundRecord]()
    if not order.is_by_time:
        places = [Place(*row) for row in read_rows(session, keys, PLACE_SQL, order=order)]
        records = read_scattered(session.store, places)
    unread = [(value, position) for value, position in keys if position not in records]
    for (_, position), row in zip(unread, read_rows(session, unread, _LISTED_SQL, order=order), strict=True):
        records[position] = FoundRecord(*row)
    return [records[position] for _, position in keys]


def first_keys(
    session: Session, files: Sequence[RecordFile], where: BoundSql, *, order: Order, count: int
) -> list[tuple[int, int]]:
    """Return the sort value and the position of the first ``count`` matching records.

    In an order by time, the most promising files are read first, and the others only if they could change the result.
    """
    column, direction, sign = order.column, *(("DESC", ">=") if order.is_falling else ("ASC", "<="))
    pending = sorted(files, key=lambda file: -file.last_ms if order.is_falling else file.first_ms)
    keys = list[tuple[int, int]]()
    size = 1 if order.is_by_time else FILE_BATCH_SIZE_MAX
    while pending:
        batch = pending[:size]
        pending = pending[size:]
        size = min(4 * size, FILE_BATCH_SIZE_MAX)
        bound = t"{column:sql} {sign:sql} {keys[-1][0]:literal}" if len(keys) == count else t"true"
        keys += session.rows(
            *bind_sql(
                t"SELECT {column:sql}, position FROM {session.source(batch):sql} WHERE {where} AND {bound} "
                t"ORDER BY 1 {direction:sql}, 2 {direction:sql} LIMIT {count:literal}"
            )
        )
        keys = sorted(keys, reverse=order.is_falling)[:count]
        if len(keys) == count and order.is_by_time:
            last_ms = keys[-1][0]
            pending = [f for f in pending if (f.last_ms >= last_ms if order.is_falling else f.first_ms <= last_ms)]
    return keys


def read_rows(session: Session, keys: Sequence[tuple[int, int]], columns: str, *, order: Order) -> list[Sequence[Any]]:
    """Return columns of the records that ``first_keys`` found, in the same order."""
    if not keys:
        return []
    values, positions = zip(*keys, strict=True)
    # One statement for all files, because planning it takes longer than reading a few rows.
    files = list(dict.fromkeys(session.snapshot.file_with(position >> BLOCK_BITS) for position in sorted(positions)))
    # Each condition lets DuckDB skip whole row groups. A list takes longer to plan than a range.
    where = (
        t"position BETWEEN {min(positions)} AND {max(positions)} "
        t"AND {order.column:sql} BETWEEN {min(values)} AND {max(values)} "
        t"AND position IN (SELECT unnest(string_split({' '.join(map(str, positions))}, ' '))::UBIGINT)"
        if order.is_by_time
        else t"position IN ({positions})"
    )
    found = session.rows(render_sql(t"SELECT position, {columns:sql} FROM {session.source(files):sql} WHERE {where}"))
    rows = {position: row for position, *row in found}
    return [rows[position] for position in positions]


def _write_token(token: PageToken) -> str:
    return base64.urlsafe_b64encode(msgspec.msgpack.encode(token)).decode().rstrip("=")


def _read_token(text: str, query: bytes, height: int) -> PageToken:
    token = None
    if len(text) <= TOKEN_CHARACTERS_MAX:
        try:
            data = base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True)
            token = msgspec.msgpack.decode(data, type=PageToken)
        except binascii.Error, ValueError, msgspec.MsgspecError:
            token = None
    if token is None or min(token.to_height, token.value, token.position) < 0:
        raise FieldError("invalid page token", where="page", expected="next_page from the previous response")
    if token.query != query:
        raise FieldError(
            "the page token belongs to a different query",
            where="page",
            hint="Use the same filters and order, or start again",
        )
    if token.to_height > height:
        what = "this node is behind the node that issued the page token"
        raise FieldError(what, where="page", expected=f"height {token.to_height}", actual=height, hint="Retry later")
    return token
