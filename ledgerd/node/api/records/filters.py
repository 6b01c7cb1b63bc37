"""Parses the filters of a record search, and converts them to SQL conditions.

Values are checked here, and passed to DuckDB as parameters.

Source: docs/settle/records.md, "Filters".
"""

import math
import re
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, replace
from decimal import Decimal, InvalidOperation
from enum import IntEnum
from typing import Any, Final

from ledger.cdr import AudioBand, Leg, MosKind, QualityMethod, Service
from ledger.errors import FieldError
from ledger.models.tables import CODECS
from ledger.streaming_session import StreamMethod
from ledgerd.base.runtime.clock import parse_time_ms
from ledgerd.base.runtime.spelling import TEXT_MAX, suggest_name
from ledgerd.base.tables.sql import BoundSql, bind_sql
from ledgerd.node.api.records.columns import ENERGY_MJ, IS_ORIGINAL, MOS_MILLI, TALK_MS
from ledgerd.records.partners.account_tags import account_tag

MJ_PER_WH: Final = 3_600_000
TIME_MS_MAX: Final = 4_102_444_800_000
FOREVER_MS: Final = 1 << 62
_ZONE: Final = re.compile(r"[A-Z]{2}(-[A-Z0-9]{1,3})?")
_SIP: Final = re.compile(r"([1-6])(\d\d|xx)")
_UNENCODED_PLUS: Final = re.compile(r"(T\d\d:\d\d[\d:.,]*) (\d\d:?\d\d)")
"""A time zone whose plus sign was not encoded in the URL, and so became a space."""


@dataclass(frozen=True, slots=True)
class Filters:
    """The conditions that every record of a result meets.

    Attributes:
        from_ms, until_ms: a period outside which no record meets them.
        dimensions: the conditions other than the period, if the hourly sums have their columns; else None.
    """

    conditions: tuple[BoundSql, ...]
    from_ms: int = 0
    until_ms: int = FOREVER_MS
    dimensions: tuple[BoundSql, ...] | None = None

    def since(self, from_ms: int) -> Filters:
        """Return the filters for only the calls set up at ``from_ms`` or later."""
        conditions = (*self.conditions, bind_sql(t"setup_ms >= {from_ms}"))
        return replace(self, conditions=conditions, from_ms=max(self.from_ms, from_ms))

    def in_account(self, partner: str) -> Filters:
        """Return the filters for only one partner's records on the carrier's chain."""
        is_partners = bind_sql(t"starts_with(link, {account_tag(partner).hex()})")
        return replace(self, conditions=(*self.conditions, is_partners), dimensions=None)

    def where(self, *more: BoundSql) -> BoundSql:
        """Return all conditions and ``more``, combined with AND."""
        conditions = [*self.conditions, *more]
        return BoundSql(
            " AND ".join(f"({condition.sql})" for condition in conditions) or "true",
            tuple(value for condition in conditions for value in condition.parameters),
        )


def is_one_of(column: str, numbers: Iterable[int]) -> BoundSql:
    """Return the condition that a column has one of many numbers. DuckDB is slow to take them as a list."""
    return bind_sql(t"{column:sql} IN (SELECT unnest(string_split({' '.join(map(str, numbers))}, ' '))::BIGINT)")


def read_filters(query: Mapping[str, str], members: Collection[str]) -> Filters:
    """Return the filters in a query; other parameters are ignored. Raises FieldError.

    members: the names of all members, to detect a misspelled carrier.
    """
    parameters = {"counts": "yes", **query}
    conditions = {"carrier": _carrier_filter(parameters["carrier"], members)} if "carrier" in parameters else {}
    conditions |= {name: convert(name, parameters[name]) for name, convert in FILTERS.items() if name in parameters}
    for name in ("mos", "talk", "energy"):
        _check_span(query, f"{name}_above", f"{name}_below", _parse_decimal)
    _check_span(query, "from", "until", read_time_ms)
    dimensions = tuple(condition for name, condition in conditions.items() if name not in {"from", "until"})
    return Filters(
        tuple(conditions.values()),
        from_ms=read_time_ms("from", query["from"]) if "from" in query else 0,
        until_ms=read_time_ms("until", query["until"]) if "until" in query else FOREVER_MS,
        # Sums cannot be filtered by the amounts of single calls.
        dimensions=dimensions if _UNITS.keys().isdisjoint(conditions) else None,
    )


def read_time_ms(name: str, text: str) -> int:
    """Return a time in milliseconds since 1970; a date stands for its beginning in UTC. Raises FieldError.

    Times that no record can have are replaced by the first or last possible one: many clients send 9999-12-31.
    """
    if text.isascii() and text.isdigit() and len(text) == 13:
        time_ms = int(text)
    else:
        try:
            time_ms = parse_time_ms(_UNENCODED_PLUS.sub(r"\1+\2", text))
        except ValueError, OverflowError:
            expected = "e.g. 2026-11-21, 2026-11-21T18:30Z or milliseconds since 1970"
            raise FieldError("invalid time", where=name, expected=expected, actual=text[:TEXT_MAX]) from None
    return min(max(time_ms, 0), TIME_MS_MAX)


def _parse_decimal(name: str, text: str) -> Decimal:
    try:
        value = Decimal(text) if re.fullmatch(r"\d{1,9}(\.\d{1,9})?", text, re.ASCII) else None
    except InvalidOperation:
        value = None
    if value is None:
        raise FieldError("invalid number", where=name, expected=_UNITS[name], actual=text[:TEXT_MAX])
    return value


def _check_span(query: Mapping[str, str], low: str, high: str, parse: Callable[[str, str], Any]) -> None:
    if low in query and high in query and parse(low, query[low]) >= parse(high, query[high]):
        raise FieldError("invalid range", where=high, expected=f"a value greater than {low}={query[low][:TEXT_MAX]}")


def _carrier_filter(text: str, members: Collection[str]) -> BoundSql:
    if text not in members:
        raise FieldError("unknown carrier", where="carrier", expected=suggest_name(text, sorted(members)))
    return bind_sql(t"member_id = {text}")


def _time_filter(sign: str) -> Callable[[str, str], BoundSql]:
    return lambda name, text: bind_sql(t"setup_ms {sign:sql} {read_time_ms(name, text)}")


def _name_filter(kind: type[IntEnum]) -> Callable[[str, str], BoundSql]:
    names = [member.name.lower() for member in kind]

    def make_condition(name: str, text: str) -> BoundSql:
        if text.lower() not in names:
            raise FieldError(f"unknown {name}", where=name, expected=suggest_name(text, names), actual=text[:TEXT_MAX])
        return bind_sql(t"{name:name} = {text.lower()}")

    return make_condition


def _sip_filter(name: str, text: str) -> BoundSql:
    match = _SIP.fullmatch(text.lower())
    if match is None:
        raise FieldError(
            "invalid SIP response code",
            where=name,
            expected="a code such as 486, or a class such as 4xx",
            actual=text[:TEXT_MAX],
        )
    if match[2] == "xx":
        least = int(match[1]) * 100
        return bind_sql(t"sip_code BETWEEN {least} AND {least + 99}")
    return bind_sql(t"sip_code = {int(text)}")


def _zone_filter(name: str, text: str) -> BoundSql:
    if not _ZONE.fullmatch(text.upper()):
        raise FieldError(
            "invalid grid zone", where=name, expected="a country or region, e.g. GB or US-CA", actual=text[:TEXT_MAX]
        )
    return bind_sql(t"grid_zone = {text.upper()}")


def _codec_filter(name: str, text: str) -> BoundSql:
    """Return the condition for a codec's name, with any packet time and with or without loss concealment."""
    rows = tuple(row for row, codec in CODECS.items() if codec.name.lower() == text.lower())
    if not rows:
        names = list(dict.fromkeys(codec.name.lower() for codec in CODECS.values()))
        raise FieldError("unknown codec", where=name, expected=suggest_name(text, names), actual=text[:TEXT_MAX])
    return bind_sql(t"codec IN ({rows})")


def _mos_method_filter(name: str, text: str) -> BoundSql:
    calls, streams = ([method.name.lower() for method in kind] for kind in (QualityMethod, StreamMethod))
    lowered = text.lower()
    names = [*dict.fromkeys([*calls, *streams]), "none"]
    if lowered not in names:
        raise FieldError("unknown method", where=name, expected=suggest_name(text, names), actual=text[:TEXT_MAX])
    if lowered == "none":
        return BoundSql("mos_method IS NULL AND stream_mos_method IS NULL", ())
    columns = [column for column, of in (("mos_method", calls), ("stream_mos_method", streams)) if lowered in of]
    return BoundSql(" OR ".join(f"{column} = ?" for column in columns), (lowered,) * len(columns))


def _amount_filter(column: str, sign: str, factor: int) -> Callable[[str, str], BoundSql]:
    def make_condition(name: str, text: str) -> BoundSql:
        # The column has whole numbers: what is above 3.5 of them is above 3, and what is below 3.5 is below 4.
        scaled = _parse_decimal(name, text) * factor
        return bind_sql(t"{column:sql} {sign:sql} {math.floor(scaled) if sign == '>' else math.ceil(scaled)}")

    return make_condition


def _counts_filter(name: str, text: str) -> BoundSql:
    choices = {"yes": IS_ORIGINAL, "no": "NOT counts", "any": "true"}
    if text not in choices:
        raise FieldError("invalid value", where=name, expected="yes, no or any", actual=text[:TEXT_MAX])
    return BoundSql(choices[text], ())


FILTERS: Final[dict[str, Callable[[str, str], BoundSql]]] = {
    "from": _time_filter(">="),
    "until": _time_filter("<"),
    "service": _name_filter(Service),
    "leg": _name_filter(Leg),
    "sip": _sip_filter,
    "zone": _zone_filter,
    "codec": _codec_filter,
    "mos_method": _mos_method_filter,
    "mos_kind": _name_filter(MosKind),
    "mos_band": _name_filter(AudioBand),
    "mos_above": _amount_filter(MOS_MILLI, ">", 1_000),
    "mos_below": _amount_filter(MOS_MILLI, "<", 1_000),
    "talk_above": _amount_filter(f"({TALK_MS})", ">", 1_000),
    "talk_below": _amount_filter(f"({TALK_MS})", "<", 1_000),
    "energy_above": _amount_filter(f"({ENERGY_MJ})", ">", MJ_PER_WH),
    "energy_below": _amount_filter(f"({ENERGY_MJ})", "<", MJ_PER_WH),
    "counts": _counts_filter,
}
"""Functions that convert a filter's name and text to an SQL condition, by the filter's name.

``carrier`` is missing, because it also needs the names of the chain's members."""
_UNITS: Final = {
    f"{name}_{side}": unit
    for name, unit in (("mos", "a MOS, e.g. 3.5"), ("talk", "seconds, e.g. 60"), ("energy", "watt-hours, e.g. 0.25"))
    for side in ("above", "below")
}
