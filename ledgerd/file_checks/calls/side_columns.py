"""Finds the columns of a call file that say where each call came from and where it went.

Source: docs/reference/exports.md, "Transit calls".
"""

import re
from collections.abc import Sequence
from ipaddress import ip_address
from typing import Final, NamedTuple

from ledgerd.base.tables.column_names import split_column_name
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING
from ledgerd.cdr.trunks.assigned import direction_of
from ledgerd.cdr.trunks.call_sides import bare_address
from ledgerd.file_checks.calls.call_file import CallFile
from ledgerd.file_checks.calls.column_contents import Column


class _Side(NamedTuple):
    direction: str
    address_field: str
    partner_words: str
    address_words: str


_SIDES: Final = {
    "customer": _Side(
        INCOMING, "src_ip", "customer|client|originator", r"orig\w*|src|source|ingress|in|incoming|inbound|caller|from"
    ),
    "supplier": _Side(
        OUTGOING,
        "dst_ip",
        "supplier|vendor|provider|terminator",
        r"term\w*|dst|dest\w*|egress|out|outgoing|outbound|callee|to",
    ),
}
SIDE_FIELDS: Final = frozenset({"src_ip", "dst_ip", "incoming_trunk", "outgoing_trunk"})
"""The CDR fields to which the columns are copied."""
_NOT_THE_PARTNER: Final = re.compile(r"media|rtp|sdp|local")
CHANNEL_SUFFIX: Final = "-[0-9a-f]{8}(;[12])?$"
"""What Asterisk appends to the name of a trunk to name a channel."""


class SideColumn(NamedTuple):
    """A column that identifies the customer or the supplier."""

    name: str
    cdr_field: str
    """The field in which trunks look for its value."""


def find_side_columns(file: CallFile) -> dict[str, SideColumn]:
    """Return the columns for ``customer`` and ``supplier``, and for their addresses if these are named too.

    A side that the user has not named is detected only if both sides are then known, because a file with one side
    usually has the calls of one partner.
    """
    columns = columns_by_side(file)
    addresses = {
        field: SideColumn(file.roles.named(field)[0].name, side.address_field)
        for role, side in _SIDES.items()
        if (field := f"{role}_address") in file.own.columns
    }
    return addresses | {
        role: SideColumn(column.name, _cdr_field(column, _SIDES[role]))
        for role, column in columns.items()
        if role in file.own.columns or (len(columns) == len(_SIDES) and f"{role}_address" not in addresses)
    }


def columns_by_side(file: CallFile) -> dict[str, Column]:
    """Return the column for ``customer`` and for ``supplier``, as far as the user names or the file shows one."""
    given = {
        role: file.roles.named(field)[0]
        for role in _SIDES
        for field in (f"{role}_address", role)
        if field in file.own.columns
    }
    return {role: column for role, side in _SIDES.items() if (column := _detect(file, side)) is not None} | given


def trunk_columns(file: CallFile) -> list[Column]:
    """Return all columns that say where a call came from or went."""
    directed = (column for column in file.sample.columns if direction_of(column.name))
    return list(dict.fromkeys([*columns_by_side(file).values(), *file.roles.named_columns("trunk"), *directed]))


def trunks_sql(columns: Sequence[Column]) -> str:
    """Return the SQL of a hash that is equal for the rows with the same trunks in some columns."""
    names = [
        f"regexp_replace(trim({column.sql}), '{CHANNEL_SUFFIX}', '')" if "chan" in column.name.lower() else column.sql
        for column in columns
    ]
    return f"hash({', '.join(names)})" if names else "0::UBIGINT"


def _detect(file: CallFile, side: _Side) -> Column | None:
    names = {column: split_column_name(column.name) for column in file.sample.columns if column.filled}
    if trunks := [column for column in names if direction_of(column.name) == side.direction]:
        return trunks[0]
    addresses = [
        column
        for column, name in names.items()
        if re.search(rf"\b(?:{side.partner_words}|{side.address_words})(?:ip)?\b", name)
        and not _NOT_THE_PARTNER.search(name)
        and column.mostly(_is_address)
    ]
    partners = [column for column, name in names.items() if re.fullmatch(f"(?:{side.partner_words})(?: name)?", name)]
    return next((columns[0] for columns in (addresses, partners) if len(columns) == 1), None)


def _cdr_field(column: Column, side: _Side) -> str:
    if direction_of(column.name) == side.direction:
        return column.name
    return side.address_field if column.mostly(_is_address) else f"{side.direction}_trunk"


def _is_address(text: str) -> bool:
    try:
        ip_address(bare_address(text.strip()))
    except ValueError:
        return False
    return True
