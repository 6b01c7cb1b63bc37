"""Pages of a record search, sorted by time or voice quality; each continues after the one before.

The token of a page names the last record shown, and the height of the chain at the first page. Later blocks are left
out, so that no record is shown twice or missed.

Source: docs/settle/records.md, "Pages".
"""

from __future__ import annotations

import base64
import binascii
from dataclasses import dataclass
from hashlib import sha256
from typing import Any, Final

import msgspec

from ledger.errors import FieldError
from ledgerd.api.records.columns import BLOCK_BITS, LISTED_COLUMNS, MOS_MILLI
from ledgerd.api.records.filters import Condition, Filters
from ledgerd.api.records.record_table import RecordTable

RECORDS_MAX: Final = 1_000
"""Maximum number of records in a page."""
RECORDS_DEFAULT: Final = 100
TOKEN_CHARACTERS_MAX: Final = 200

_LISTED_SQL: Final = ", ".join(LISTED_COLUMNS.values())
_NAMES: Final = ["height" if name == "position" else name for name in LISTED_COLUMNS]


@dataclass(frozen=True, slots=True)
class Order:
    """A sort order: by a column or SQL expression, then by position on the chain.

    Attributes:
        conditions: SQL conditions that exclude records without a value to sort by.
    """

    column: str
    is_falling: bool = False
    conditions: tuple[Condition, ...] = ()


ORDERS: Final = {
    "newest": Order("setup_ms", is_falling=True),
    "oldest": Order("setup_ms"),
    "worst": Order(MOS_MILLI, conditions=(Condition(f"{MOS_MILLI} IS NOT NULL", ()),)),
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

    records: list[dict[str, Any]]
    next_page: str
    to_height: int


def read_page(table: RecordTable, filters: Filters, *, order: Order, limit: int, page: str = "") -> Page:
    """Return the page whose token is ``page``, or the first one.

    Raises FieldError for the token of another search, StoreError.
    """
    filters = Filters((*filters.conditions, *order.conditions))
    query = sha256(repr((table.chain_id, filters.conditions, order.is_falling)).encode()).digest()[:8]
    after = _read_token(page, query, table.height) if page else None
    to_height = after.to_height if after is not None else table.height
    conditions = [Condition("position < ?", ((to_height + 1) << BLOCK_BITS,))]
    sign, direction, column = "<" if order.is_falling else ">", "DESC" if order.is_falling else "ASC", order.column
    if after is not None:
        # The first comparison follows from the others, but lets DuckDB skip whole parts of the table.
        at = after.value, after.value, after.position
        conditions.append(Condition(f"{column} {sign}= ? AND ({column} {sign} ? OR position {sign} ?)", at))
    where, parameters = filters.where(*conditions)
    rows = table.read(
        f"SELECT {_LISTED_SQL}, {column}, record.position FROM record WHERE {where} "
        f"ORDER BY {column} {direction}, record.position {direction} LIMIT {limit + 1}",
        parameters,
    )
    listed = rows[:limit]
    token = ""
    if len(rows) > limit:
        token = _write_token(PageToken(query, to_height, *listed[-1][-2:]))
    return Page([dict(zip(_NAMES, row, strict=False)) for row in listed], token, to_height)


def _write_token(token: PageToken) -> str:
    return base64.urlsafe_b64encode(msgspec.msgpack.encode(token)).decode().rstrip("=")


def _read_token(text: str, query: bytes, height: int) -> PageToken:
    token = None
    if len(text) <= TOKEN_CHARACTERS_MAX:
        try:
            data = base64.b64decode(text + "=" * (-len(text) % 4), altchars=b"-_", validate=True)
            token = msgspec.msgpack.decode(data, type=PageToken)
        except (binascii.Error, ValueError, msgspec.MsgspecError):
            token = None
    if token is None or min(token.to_height, token.value, token.position) < 0:
        raise FieldError("not a page", where="page", expected="next_page of the answer before, unchanged")
    if token.query != query:
        raise FieldError(
            "this page is of another query", where="page", hint="Keep filters and order, or ask for the first page"
        )
    if token.to_height > height:
        what = "this node has not come as far as the one that gave this page"
        raise FieldError(what, where="page", expected=f"height {token.to_height}", actual=height, hint="Ask that one")
    return token
