"""Price lists in the form in which agreements contain them, as do journals without a schedule.

They contain no telephone numbers: a prefix has at most ten digits.

Source: docs/spec/protocol.md, "Letters".
"""

import re
from collections.abc import Sequence
from datetime import date
from hashlib import sha256
from typing import TYPE_CHECKING, Annotated, Any, Final

from msgspec import Meta

from ledger.codec import U32, Bytes32, Count, TimeMs, Wire, encode
from ledger.errors import ConfigError
from ledger.state_entries import Day
from ledgerd.base.tables.sql import render_sql
from ledgerd.rating.decks.price_conditions import (
    CALLERS_FROM,
    ORIGIN,
    PriceListConditions,
    region_codes,
    region_with_codes,
)
from ledgerd.rating.decks.price_list_reader import FOREVER_MS
from ledgerd.rating.periods import EPOCH, format_day
from ledgerd.rating.schedule.rates import Rate, destination_name

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

PREFIX_DIGITS_MAX: Final = 10
PRICE_ROWS_MAX: Final = 300_000
CODE_DIGITS_MAX: Final = 4
"""Largest number of digits of a caller's prefix: records have no more of the caller's number."""
CODES_MAX: Final = 100
_DECK: Final = b"ledgerd/settlement/deck/1\0"
_CONDITIONAL: Final = b"ledgerd/settlement/deck/2\0"

Prefix = Annotated[str, Meta(pattern=rf"^[1-9][0-9]{{0,{PREFIX_DIGITS_MAX - 1}}}\Z", max_length=PREFIX_DIGITS_MAX)]
Destination = Annotated[
    str, Meta(pattern=r"^(?!([^0-9]*[0-9]){7})[^\x00-\x1f\x7f]{0,60}\Z", max_length=60, description="a name")
]
"""The name of a destination. It has at most six digits, fewer than a telephone number."""
Product = Annotated[
    str, Meta(pattern=r"^(?!([^0-9]*[0-9]){7})[a-z0-9-]{1,32}\Z", max_length=32, description="the name of a product")
]
Code = Annotated[str, Meta(pattern=r"^[1-9][0-9]{0,3}\Z", max_length=CODE_DIGITS_MAX, description="first digits")]
Condition = Annotated[
    str,
    Meta(
        pattern=r"^(inside|outside|no_number|interstate|intrastate|indeterminate|day|evening|weekend|"
        r"from [1-9][0-9]{0,3}(,[1-9][0-9]{0,3}){0,99})?\Z",
        max_length=500,
        description="the calls to which a rate applies",
    ),
]


class PriceRow(Wire, frozen=True):
    """The price for a prefix; amounts are in 10^-8 of the currency."""

    prefix: Prefix
    from_ms: TimeMs
    until_ms: TimeMs | None
    """Null: valid until further notice."""
    rate: Count
    """Per minute."""
    fee: Count
    """Per answered call."""
    minimum_s: U32
    increment_s: Annotated[int, Meta(ge=1, le=86_400)]
    destination: Destination


class ConditionalPriceRow(PriceRow, frozen=True):
    """A price that has a condition, a first rate or a minimum price of a call. Since version 3 of the protocol."""

    first_rate: Count
    """Price per minute for the minimum billed time; ``rate`` is for the time after it."""
    least: Count
    """Minimum price of an answered call."""
    condition: Condition
    """The calls that have this price (see ``price_conditions``); empty: those that meet no other condition."""


class PriceConditions(Wire, frozen=True):
    """The region, time zone and holidays for the conditions of a price list. Since version 3 of the protocol."""

    inside: Annotated[list[Code], Meta(max_length=100)]
    """First digits of callers' numbers that are inside the region."""
    zone: Annotated[
        str, Meta(pattern=r"^(?!([^0-9]*[0-9]){3})[A-Za-z0-9_+/-]{1,40}\Z", max_length=40, description="a time zone")
    ]
    holidays: Annotated[list[Day], Meta(max_length=400)]


class PriceListDigest(Wire, frozen=True):
    """The digest and length of a price list, by which terms refer to it."""

    digest: Bytes32
    rows: Annotated[int, Meta(ge=1, le=PRICE_ROWS_MAX)]


def price_list_digest(rows: Sequence[PriceRow], conditions: PriceConditions | None = None) -> PriceListDigest:
    """Return the digest of a price list. Its rows must be in the order of ``price_rows_for_terms``."""
    data = _DECK + encode(list(rows)) if conditions is None else _CONDITIONAL + encode([conditions, list(rows)])
    return PriceListDigest(sha256(data).digest(), len(rows))


def rate_of(row: PriceRow) -> Rate:
    """Convert a row of terms to the form by which calls are priced."""
    conditional = row if isinstance(row, ConditionalPriceRow) else None
    return Rate(
        prefix=row.prefix,
        condition=conditional.condition if conditional else "",
        from_ms=row.from_ms,
        until_ms=FOREVER_MS if row.until_ms is None else row.until_ms,
        rate=row.rate,
        first_rate=conditional.first_rate if conditional else None,
        fee=row.fee,
        least=conditional.least if conditional else 0,
        minimum_s=row.minimum_s,
        increment_s=row.increment_s,
        grace_s=0,
        included_s=0,
        destination=row.destination,
    )


def conditions_from_terms(conditions: PriceConditions, rows: Sequence[PriceRow]) -> PriceListConditions:
    """Convert the price conditions in terms to ``PriceListConditions``, by which calls are priced."""
    names = dict.fromkeys(row.condition for row in rows if isinstance(row, ConditionalPriceRow) and row.condition)
    holidays = tuple(map(format_day, conditions.holidays))
    codes = tuple(conditions.inside)
    region = region_with_codes(codes)
    return PriceListConditions(tuple(names), region, conditions.zone, holidays, codes)


def conditions_for_terms(conditions: PriceListConditions) -> PriceConditions:
    """Convert the price conditions of a price list to the form that terms contain."""
    codes = (
        (conditions.codes or region_codes(conditions.region)) if not set(ORIGIN).isdisjoint(conditions.names) else ()
    )
    days = sorted({(date.fromisoformat(day) - EPOCH).days for day in conditions.holidays})
    return PriceConditions(list(codes), conditions.zone, days)


def price_rows_for_terms(db: DuckDBPyConnection, where: str, *, has_conditions: bool = False) -> list[PriceRow]:
    """Convert the SQL table ``price_list`` to rows for terms. Raises ConfigError if terms cannot contain one of them.

    where: name of the file, for errors. has_conditions: return each row as ``ConditionalPriceRow``, because some prices
    have a condition, a first rate or a minimum price.
    """
    more = ", coalesce(first_rate, rate), coalesce(least, 0), condition" if has_conditions else ""
    query = t"""SELECT prefix, from_ms, until_ms, rate, fee, minimum_s, increment_s, destination{more:sql}
        FROM price_list WHERE rate IS NOT NULL ORDER BY prefix, from_ms, condition"""
    found = db.execute(render_sql(query)).fetchall()
    if len(found) > PRICE_ROWS_MAX:
        raise ConfigError("too many rates", where=where, expected=f"at most {PRICE_ROWS_MAX}", actual=len(found))
    for row in found:
        if len(row[0]) > PREFIX_DIGITS_MAX:
            raise ConfigError(
                "a prefix is as long as a full telephone number",
                where=where,
                expected=f"at most {PREFIX_DIGITS_MAX} digits",
                actual=f"{row[0][:4]}... with {len(row[0])} digits",
                hint="Remove it: rate decks sent to a partner must not contain subscribers' numbers",
            )
    _check_blocked_prefixes(db, where)
    for *_, condition in found if has_conditions else ():
        codes = re.findall("[0-9]+", condition)
        if len(codes) > CODES_MAX or any(len(code) > CODE_DIGITS_MAX for code in codes):
            raise ConfigError(
                "a rate has too many caller prefixes, or one that is too long",
                where=where,
                expected=f"up to {CODES_MAX} caller prefixes of at most {CODE_DIGITS_MAX} digits",
                actual=condition[:100],
            )
    return [_make_price_row(row) for row in found]


def _check_blocked_prefixes(db: DuckDBPyConnection, where: str) -> None:
    """Raise ConfigError if a prefix with a price includes a blocked prefix.

    Terms contain only prefixes with a price, so calls to the blocked prefix would have that price.
    """
    found = db.execute("""SELECT blocked.prefix, priced.prefix
        FROM (SELECT *, unnest(range(1, length + 1)) AS digits FROM price_list WHERE rate IS NULL) blocked
        JOIN price_list priced ON priced.prefix = left(blocked.prefix, digits) AND priced.rate IS NOT NULL
            AND priced.from_ms < blocked.until_ms AND priced.until_ms > blocked.from_ms
        WHERE priced.prefix <> blocked.prefix OR blocked.condition <> ''
        ORDER BY blocked.prefix, priced.length DESC LIMIT 1""").fetchone()
    if found is not None:
        blocked, priced = found
        raise ConfigError(
            "an agreement cannot contain a blocked prefix within a priced prefix",
            where=where,
            actual=f"{blocked} is blocked, and {priced} has a rate",
            hint=(
                f"Remove {blocked}, so that these calls are charged at the rate for {priced}, or replace "
                f"{priced} with the longer prefixes that you have rates for"
            ),
        )


def _make_price_row(row: tuple[Any, ...]) -> PriceRow:
    prefix, from_ms, until_ms, rate, fee, minimum_s, increment_s, destination, *more = row
    name = destination_name(destination)
    until = None if until_ms >= FOREVER_MS else until_ms
    if more and more[-1].startswith(CALLERS_FROM):
        # Sorted, so that their order cannot encode anything else.
        more[-1] = CALLERS_FROM + ",".join(sorted(set(more[-1].removeprefix(CALLERS_FROM).split(","))))
    kind = ConditionalPriceRow if more else PriceRow
    conditions = dict(zip(("first_rate", "least", "condition"), more, strict=False))
    return kind(
        prefix=prefix,
        from_ms=from_ms,
        until_ms=until,
        rate=rate,
        fee=fee,
        minimum_s=minimum_s,
        increment_s=increment_s,
        destination=name,
        **conditions,
    )
