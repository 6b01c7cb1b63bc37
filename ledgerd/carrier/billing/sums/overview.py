"""Reads the figures of the settlement pages: balances, differences, and single calls.

Amounts are text. Totals have two decimals and are rounded half up.

Source: docs/operate/settlement-service.md, "In the browser".
"""

from collections import Counter
from collections.abc import Sequence
from decimal import Decimal
from typing import Any, Final, NamedTuple

import msgspec

from ledger.errors import ConfigError
from ledger.util.time_units import DAY_MS
from ledgerd.base.tables.sql import render_sql
from ledgerd.carrier.billing.legs.call_database import FOREVER_MS, DatabaseReader
from ledgerd.carrier.billing.legs.database_schema import PUBLIC_COLUMNS
from ledgerd.carrier.billing.sums.account_calls import IS_ANSWERED, LACKS_PRICE, billing_day_sql, period_sql
from ledgerd.carrier.billing.sums.billing_totals import CHARGES_SQL, Balance, make_balances
from ledgerd.carrier.billing.sums.difference_totals import GAIN_SQL, REASON_SQL
from ledgerd.rating.money import format_total, to_call_units
from ledgerd.rating.periods import Days, format_period, parse_period_days, period_of

TOP_DIFFERENCES_MAX: Final = 10
"""Number of trunks and of destinations that are shown."""
PAGE_CALLS: Final = 200
"""Number of calls on one page."""
_DIFFERS: Final = "outcome NOT IN ('matched', 'waiting')"
_UNKNOWN_SQL: Final = f"count(*) FILTER ({_DIFFERS} AND outcome <> 'duplicate' AND {LACKS_PRICE})"
_NAME: Final = "coalesce(nullif(destination, ''), prefix)"


class MonthBalance(msgspec.Struct, frozen=True):
    """The balance with a partner for one month and currency, according to each carrier's records."""

    partner: str
    month: str
    currency: str
    """Empty if the terms could not be read."""
    calls: int
    """Number of answered calls."""
    differing: int
    """Number of calls that the two carriers recorded differently."""
    apart: str
    """Sum of the absolute differences in price."""
    ours: Balance
    theirs: Balance
    unpriced: int = 0
    """Number of differing calls whose difference is unknown, because a record has no price."""


class TopDifference(msgspec.Struct, frozen=True):
    """The calls on one trunk or to one destination, and the price difference between the two carriers' records."""

    partner: str
    name: str
    currency: str
    calls: int
    differing: int
    apart: str
    unpriced: int = 0
    """Number of differing calls whose difference is unknown, because a record has no price."""


class PartnerDifference(msgspec.Struct, frozen=True):
    """The count and total price difference of the calls that differ, for one partner and currency."""

    partner: str
    currency: str
    calls: int
    amount: str
    unpriced: int = 0
    """Number of these calls whose difference is unknown, because a record has no price."""


class DifferingCalls(msgspec.Struct, frozen=True):
    """A page of differing calls."""

    differences: list[dict[str, Any]]
    differences_before: int
    """Number of calls on earlier pages."""
    differences_total: int
    left_out: dict[str, int] = {}
    """Number of our own records in the period that name no partner, by reason."""


class DailyDifference(msgspec.Struct, frozen=True):
    """Number and price difference of the differing calls with a partner on one day, in one currency."""

    day: str
    partner: str
    currency: str
    calls: int
    amount: str


def read_daily_differences(tables: DatabaseReader, first_day: int) -> list[DailyDifference]:
    """Return the differences by day, partner and currency since ``first_day``."""
    rows = tables.fetch_rows(
        f"""SELECT strftime(start, '%Y-%m-%d') AS day, partner, coalesce(currency, '') AS money, count(*),
                sum(abs(worth))
            FROM book.call_row WHERE start_ms >= ? AND {_DIFFERS} AND worth <> 0
            GROUP BY day, partner, money ORDER BY day, partner, money""",
        [first_day * DAY_MS],
    )
    return [
        DailyDifference(day, partner, currency, calls, _format_amount(amount))
        for day, partner, currency, calls, amount in rows
    ]


class PartnerTotals(NamedTuple):
    """The number of calls, their prices and the price differences, by partner."""

    calls: dict[tuple[str, str], int]
    """Number of calls by partner and outcome."""
    amounts: dict[tuple[str, str], tuple[Decimal, Decimal]]
    """Price by our records, and sum of the price differences, by partner and currency."""


def read_partner_totals(tables: DatabaseReader, since_ms: int) -> PartnerTotals:
    """Return totals of the calls that began since a point in time."""
    rows = tables.fetch_rows(
        f"""SELECT partner, outcome, coalesce(currency, ''), count(*), coalesce(sum(price_ours), 0),
                coalesce(sum(abs(worth)) FILTER ({_DIFFERS}), 0)
            FROM book.call_row WHERE start_ms >= ? GROUP BY ALL""",
        [since_ms],
    )
    calls = Counter[tuple[str, str]]()
    amounts = dict[tuple[str, str], tuple[Decimal, Decimal]]()
    for partner, outcome, currency, count, charged, apart in rows:
        calls[partner, outcome] += count
        if currency:
            before = amounts.get((partner, currency), (Decimal(), Decimal()))
            amounts[partner, currency] = before[0] + charged, before[1] + apart
    return PartnerTotals(dict(calls), amounts)


def read_month_balances(tables: DatabaseReader, day: int, partner: str = "") -> list[MonthBalance]:
    """Return the balances of the whole month of a day and of later months, the latest first. partner: empty for all."""
    first_day, _ = period_of(day, "month")
    if (latest_month := read_latest_month(tables)) is None:
        return []
    # The latest call may be billed in the following month.
    _, last_day = period_of(parse_period_days(latest_month)[1] + 1, "month")
    date = f"DATE '1970-01-01' + CAST({billing_day_sql(tables, partner, last_day)} AS INTEGER)"
    rows = tables.fetch_rows(
        f"""SELECT partner, strftime({date}, '%Y-%m') AS month, coalesce(currency, '') AS money, count(*),
                count(*) FILTER ({_DIFFERS}), coalesce(sum(abs(worth)) FILTER ({_DIFFERS}), 0), {_UNKNOWN_SQL},
                {CHARGES_SQL}
            FROM book.call_row
            WHERE {period_sql(tables, partner, (first_day, last_day))} AND outcome <> 'duplicate' AND {IS_ANSWERED}
            GROUP BY partner, month, money ORDER BY month DESC, partner, money""",
        [],
    )
    found = []
    for name, month, currency, calls, differing, apart, unpriced, *charged in rows:
        ours, theirs = make_balances(currency, list(map(to_call_units, charged)))
        found.append(
            MonthBalance(
                partner=name,
                month=month,
                currency=currency,
                calls=calls,
                differing=differing,
                apart=_format_amount(apart),
                ours=ours,
                theirs=theirs,
                unpriced=unpriced,
            )
        )
    return found


def read_top_differences(
    tables: DatabaseReader, days: Days, partner: str = ""
) -> tuple[list[TopDifference], list[TopDifference]]:
    """Return the trunks and the destinations with the largest differences in money."""
    found = []
    for name in ("nullif(trunk, '')", _NAME):
        rows = tables.fetch_rows(
            f"""SELECT partner, {name} AS name, coalesce(max(currency), ''), count(*), count(*) FILTER ({_DIFFERS}),
                    coalesce(sum(abs(worth)) FILTER ({_DIFFERS}), 0) AS apart, {_UNKNOWN_SQL}
                FROM book.call_row WHERE {period_sql(tables, partner, days)} AND {name} IS NOT NULL
                GROUP BY partner, name, currency HAVING count(*) FILTER ({_DIFFERS}) > 0
                ORDER BY apart DESC, 5 DESC, partner, name LIMIT {TOP_DIFFERENCES_MAX}""",
            [],
        )
        found.append(
            [
                TopDifference(
                    partner=who,
                    name=each,
                    currency=currency,
                    calls=calls,
                    differing=differing,
                    apart=_format_amount(apart),
                    unpriced=unpriced,
                )
                for who, each, currency, calls, differing, apart, unpriced in rows
            ]
        )
    return found[0], found[1]


def read_partner_differences(tables: DatabaseReader, days: Days, partner: str = "") -> list[PartnerDifference]:
    """Return the differences of a period by partner and currency."""
    rows = tables.fetch_rows(
        f"""SELECT partner, coalesce(currency, '') AS money, count(*), coalesce(sum(abs(worth)), 0), {_UNKNOWN_SQL}
            FROM book.call_row WHERE {period_sql(tables, partner, days)} AND {_DIFFERS}
            GROUP BY partner, money ORDER BY partner, money""",
        [],
    )
    return [
        PartnerDifference(who, money, calls, _format_amount(amount), unpriced)
        for who, money, calls, amount, unpriced in rows
    ]


def count_outcomes(tables: DatabaseReader, days: Days, partner: str = "") -> dict[str, int]:
    """Return the number of calls in a period by outcome."""
    query = f"SELECT outcome, count(*) FROM book.call_row WHERE {period_sql(tables, partner, days)} GROUP BY outcome"
    return dict(tables.fetch_rows(query, []))


def count_ignored_records(tables: DatabaseReader, days: Days) -> dict[str, int]:
    """Return the number of our own records in a period that name no partner, by reason."""
    made = "SELECT 1 FROM duckdb_tables() WHERE database_name = 'book' AND table_name = 'unmatched'"
    if not tables.fetch_rows(made, []):
        # The database has an earlier format, and the service has not upgraded it yet.
        return {}
    query = "SELECT why, sum(records) FROM book.unmatched WHERE day BETWEEN ? AND ? GROUP BY why ORDER BY why"
    return {why: int(count) for why, count in tables.fetch_rows(query, list(days))}


ORDERS: Final = {
    "latest": "-epoch_ms(start)",
    "largest": "-coalesce(abs(worth), -1)",
    "start": "epoch_ms(start)",
    "partner": "partner",
    "reason": REASON_SQL,
    "direction": "coalesce(direction, '')",
    "destination": f"coalesce({_NAME}, '')",
    "ours": "coalesce(seconds_ours, -1)",
    "theirs": "coalesce(seconds_theirs, -1)",
    "difference": f"coalesce({GAIN_SQL}, 0)",
}
"""SQL by which differing calls can be sorted, by name. Users write a hyphen before the name to reverse the order."""


class CallQuery(NamedTuple):
    """Selects and sorts differing calls. Empty fields select all."""

    trunk: str = ""
    destination: str = ""
    reason: str = ""
    """The reason for the difference, as in ``ReasonTotal``."""
    direction: str = ""
    order: str = "latest"
    """A name in ORDERS, or a hyphen and a name."""
    after: str = ""
    """Record of the last call on the previous page: the page begins after it, even if there are new calls."""
    most: int = 0
    """Maximum number of calls; 0: the default."""


def read_differences(
    tables: DatabaseReader, days: Days, partner: str = "", query: CallQuery | None = None
) -> DifferingCalls:
    """Return a page of the differing calls of a period."""
    trunk, destination, reason, direction, by, after, most = query or CallQuery()
    # All sort keys are ascending or all descending, so that one comparison of tuples finds the calls of the next page.
    parts = [ORDERS[by.removeprefix("-")], "-epoch_ms(start)", "partner", "coalesce(record_ours, '')"]
    parts.append("coalesce(record_theirs, '')")
    order, beyond, down = ", ".join(parts), *(("<", " DESC") if by.startswith("-") else (">", ""))
    listed = "outcome = 'matched'" if reason in {"tolerated", "clock"} else _DIFFERS
    chosen = f"""FROM book.call_row WHERE {period_sql(tables, partner, days)} AND {listed}
        AND (? = '' OR trunk = ?)
        AND (? = '' OR {_NAME} = ?) AND (? = '' OR {REASON_SQL} = ?) AND (? = '' OR direction = ?)"""
    wanted = (trunk, destination, reason, direction)
    values = [text for text in wanted for _ in range(2)]
    ((total,),) = tables.fetch_rows(f"SELECT count(*) {chosen}", values)
    first = 0
    if after:
        previous = f"SELECT {order} FROM book.call_row WHERE {period_sql(tables, '', days)} AND {_HAS_RECORD}"
        (place,) = tables.fetch_rows(previous, [after, after]) or [None]
        if place is None:
            raise ConfigError("this record does not belong to any call with a partner", where="after", actual=after)
        chosen += f" AND ({order}) {beyond} ({', '.join('?' * len(place))})"
        values += place
        ((left,),) = tables.fetch_rows(f"SELECT count(*) {chosen}", values)
        first = total - left
    ordered = ", ".join(f"{part}{down}" for part in parts)
    page = t"SELECT {PUBLIC_COLUMNS:sql} {chosen:sql} ORDER BY {ordered:sql} LIMIT {most or PAGE_CALLS}"
    rows = tables.fetch_dicts(render_sql(page), values)
    return DifferingCalls(rows, first, total, count_ignored_records(tables, days))


class UnpricedCalls(msgspec.Struct, frozen=True):
    """Answered calls without a price, for one month, product and prefix."""

    month: str
    partner: str
    direction: str
    """Empty if only the partner has a record."""
    prefix: str
    calls: int
    seconds: int
    record: str
    """A record of one of these calls."""
    product: str = ""


def read_unpriced_calls(tables: DatabaseReader, partner: str = "") -> list[UnpricedCalls]:
    """Return the groups of unpriced calls with the most minutes. partner: empty for all."""
    rows = tables.fetch_rows(
        f"""SELECT strftime(start, '%Y-%m'), partner, coalesce(direction, ''), coalesce(left(prefix, 6), ''), count(*),
                sum(coalesce(seconds_ours, seconds_theirs)) AS seconds, min(coalesce(record_ours, record_theirs)),
                coalesce(product, '')
            FROM book.call_row WHERE (? = '' OR partner = ?) AND outcome <> 'duplicate'
                AND (seconds_ours > 0 AND price_ours IS NULL OR seconds_theirs > 0 AND price_theirs IS NULL)
            GROUP BY ALL ORDER BY seconds DESC, 1, 2, 3, 4 LIMIT {PAGE_CALLS}""",
        [partner, partner],
    )
    return [UnpricedCalls(*row) for row in rows]


def find_calls(tables: DatabaseReader, partner: str, records: Sequence[str]) -> list[dict[str, Any]]:
    """Return the calls with a partner that have one of these records, the earliest first."""
    query = """WITH wanted AS (SELECT unnest(CAST(? AS VARCHAR[]))) SELECT * FROM book.call
        WHERE partner = ? AND (record_ours IN (FROM wanted) OR record_theirs IN (FROM wanted)) ORDER BY start"""
    return tables.fetch_dicts(query, [list(records), partner])


def read_recent_months(tables: DatabaseReader, limit: int) -> list[str]:
    """Return the latest months that have calls, such as ``2027-01``, the latest first."""
    months = list[str]()
    before_ms = FOREVER_MS
    # DuckDB finds the first row of an order without reading the others.
    latest = "(SELECT start_ms FROM book.{} WHERE start_ms < $1 ORDER BY start_ms DESC LIMIT 1)"
    query = f"SELECT greatest({latest.format('settled')}, {latest.format('record')})"
    while len(months) < limit and (start_ms := tables.fetch_rows(query, [before_ms])[0][0]) is not None:
        month = period_of(start_ms // DAY_MS, "month")
        months.append(format_period(month))
        before_ms = month[0] * DAY_MS
    return months


def read_latest_month(tables: DatabaseReader) -> str | None:
    """Return the latest month with calls; None without calls."""
    return next(iter(read_recent_months(tables, 1)), None)


def find_call(tables: DatabaseReader, record: str) -> dict[str, Any] | None:
    """Return the call of a record, None if there is none."""
    query = f"SELECT * FROM book.call WHERE {_HAS_RECORD}"
    return next(iter(tables.fetch_dicts(query, [record, record])), None)


_HAS_RECORD: Final = "(record_ours = ? OR record_theirs = ?) ORDER BY outcome = 'duplicate' LIMIT 1"


def _format_amount(amount: Any) -> str:
    return format_total(to_call_units(amount))
