"""Reads the calls of an account from the database of ``ledger-settle run``, in batches where they can be many.

Source: docs/settle/balances.md, "How calls are billed".
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple

from ledger.errors import ConfigError
from ledger.util.time_units import DAY_MS
from ledgerd.audit.statements.record_tree import ID_DIGITS
from ledgerd.base.tables.sql import render_sql
from ledgerd.carrier.billing.formats.statement import StatementLine
from ledgerd.carrier.billing.formats.sum_tree import CallRow
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.legs.called_numbers import ASSUMED_MARK
from ledgerd.carrier.billing.legs.partner_records import ChainEvent
from ledgerd.carrier.billing.postings.books import Basis
from ledgerd.carrier.billing.postings.directions import AssumedCalls, find_assumed
from ledgerd.carrier.billing.postings.entries import SIDES, Side
from ledgerd.carrier.billing.postings.lines import make_gap
from ledgerd.carrier.billing.postings.tolerated import CLOCK_OFFSET_MS_MIN
from ledgerd.carrier.billing.postings.views import Gap
from ledgerd.carrier.billing.sums.clock_offsets import describe_offset, measure_offsets
from ledgerd.pairs.tolerances import SHIFT_MS_MAX
from ledgerd.rating.periods import Calendar, Days, format_day, runs_of, split_days
from ledgerd.rating.schedule.rates import INCOMING

IS_INCOMING: Final = f"coalesce(direction = '{INCOMING}', FALSE)"
"""SQL condition: we charge for the call. The direction of the partner's unmatched record is unknown until reported."""
NAME_SQL: Final = "coalesce(nullif(destination, ''), left(prefix, 6), '')"


def is_answered_sql(side: str) -> str:
    """Return the SQL condition for calls that one carrier recorded as answered. Even a call of 0 s may cost a fee.

    side: ``ours`` or ``theirs``.
    """
    return f"(seconds_{side} > 0 OR price_{side} > 0)"


IS_ANSWERED: Final = f"({is_answered_sql('ours')} OR {is_answered_sql('theirs')})"
"""SQL condition: at least one carrier recorded the call as answered."""
LACKS_PRICE: Final = "(seconds_ours > 0 AND price_ours IS NULL OR seconds_theirs > 0 AND price_theirs IS NULL)"
IS_PRICED_APART: Final = "(outcome = 'matched' AND direction = 'outgoing' AND price_ours <> price_theirs)"
"""SQL condition: the partner charges for a matched call, and its record has another price than ours."""
HAS_CLOCK_OFFSET: Final = f"(abs(billed_ms - start_ms) > {CLOCK_OFFSET_MS_MIN})"
"""SQL condition for outgoing calls: the two records began far apart."""
IS_TOLERATED: Final = f"({IS_PRICED_APART} AND NOT {HAS_CLOCK_OFFSET})"
TOLERATED_SQL: Final = f"""count(*) FILTER ({IS_TOLERATED} AND worth > 0),
    count(*) FILTER ({IS_TOLERATED} AND worth < 0),
    CAST(coalesce(sum(worth) FILTER ({IS_TOLERATED}), 0) * 10000 AS BIGINT),
    count(*) FILTER ({IS_PRICED_APART} AND {HAS_CLOCK_OFFSET}),
    CAST(coalesce(sum(abs(worth)) FILTER ({IS_PRICED_APART} AND {HAS_CLOCK_OFFSET}), 0) * 10000 AS BIGINT)"""
"""SQL of the fields of ``Tolerated``."""
FINGERPRINTS: Final = 2**63
"""Fingerprints of calls are added up modulo this."""
SORTED_CALLS_MAX: Final = 100_000
"""Unless one day has more."""
_CALENDARS: Final = "SELECT partner, first_day, zone FROM book.calendar ORDER BY agreement"
_OWN_CALL_ROWS: Final = """(SELECT *, start_ms AS billed_ms, (talk_ms_ours + 999) // 1000 AS seconds_ours,
    (talk_ms_theirs + 999) // 1000 AS seconds_theirs FROM book.settled)"""
"""No call of an own account waits for the partner's record, or has a second clock."""
_IS_BILLABLE: Final = f"partner = $partner AND outcome <> 'duplicate' AND {IS_ANSWERED}"


def read_calendar(tables: DatabaseReader, partner: str) -> Calendar:
    """Return when the billing days with a partner begin."""
    if not tables.is_current_format:
        return Calendar()
    return Calendar(tuple(tables.fetch_by_partner(_CALENDARS).get(partner, ())))


def calls_sql(tables: DatabaseReader) -> str:
    """Return ``call_row``, or for own accounts the columns of it that statements need, which are faster to plan."""
    has_only_legs = tables.has_legs and not tables.fetch_cached("SELECT 1 FROM book.record LIMIT 1")
    return _OWN_CALL_ROWS if has_only_legs else "book.call_row"


def billable_sql(tables: DatabaseReader, partner: str, days: Days) -> str:
    """Return the SQL condition for the answered calls of a period in ``call_row``, with the parameter ``partner``."""
    calendar = read_calendar(tables, partner)
    low = calendar.start_ms(days[0])
    high = calendar.start_ms(days[1] + 1)
    if not tables.is_current_format:
        return f"{_IS_BILLABLE} AND epoch_ms(start) >= {low} AND epoch_ms(start) < {high}"
    return f"{_IS_BILLABLE} AND billed_ms >= {low} AND billed_ms < {high} AND {_near_sql(low, high)}"


def _near_sql(low_ms: int, high_ms: int) -> str:
    """Return a condition that calls billed in a period meet, and by which DuckDB skips the rest of the history."""
    return f"start_ms BETWEEN {low_ms - SHIFT_MS_MAX} AND {high_ms + SHIFT_MS_MAX}"


def require_calls(tables: DatabaseReader, partner: str, from_ms: int, until_ms: int) -> None:
    """Raise ConfigError if calls of a span of time were dropped from the database."""
    # The database of a closed chain keeps the tables of the release that wrote it.
    if not tables.fetch_cached("SELECT 1 FROM duckdb_tables() WHERE table_name = 'dropped_day'"):
        return
    query = "SELECT min(day) FROM book.dropped_day WHERE partner = ? AND day BETWEEN ? AND ?"
    ((day,),) = tables.fetch_rows(query, [partner, from_ms // DAY_MS, (until_ms - 1) // DAY_MS])
    if day is not None:
        what = f"the calls of {format_day(day)} were dropped from the settlement database"
        raise ConfigError(what, hint="Ask your operator to keep more days, which restores them")


def read_events(tables: DatabaseReader, partner: str = "") -> list[ChainEvent]:
    """Return the transactions of agreements and statements with a partner, or with all, in the order of the chain."""
    if not tables.is_current_format:
        return []
    rows = tables.fetch_cached("FROM book.event ORDER BY height, position")
    return [ChainEvent(*row) for row in rows if partner in {"", row[0]}]


def days_sql(tables: DatabaseReader, partners: Collection[str], today: int) -> str:
    """Return the SQL of the billing day of a call with any of some partners."""
    alike = defaultdict[str, list[str]](list)
    for partner in partners:
        alike[day_sql(read_calendar(tables, partner), today)].append(partner)
    *others, (usual, _) = sorted(alike.items(), key=lambda item: len(item[1]))
    cases = [render_sql(t"WHEN partner IN ({names}) THEN {sql:sql}") for sql, names in others]
    return f"CASE {' '.join(cases)} ELSE {usual} END" if cases else usual


def billing_day_sql(tables: DatabaseReader, partner: str, last_day: int) -> str:
    """Return the SQL of the billing day of a call up to ``last_day``. partner: empty for all."""
    if not tables.is_current_format:
        return f"start_ms // {DAY_MS}"
    partners = [partner] if partner else list(tables.fetch_by_partner(_CALENDARS))
    return days_sql(tables, partners or [""], last_day)


def period_sql(tables: DatabaseReader, partner: str, days: Days) -> str:
    """Return the SQL condition for all calls of some billing days in ``call_row``. partner: empty for all."""
    in_days = f"{billing_day_sql(tables, partner, days[1])} BETWEEN {days[0]} AND {days[1]}"
    condition = f"{in_days} AND {_near_sql((days[0] - 1) * DAY_MS, (days[1] + 2) * DAY_MS)}"
    return render_sql(t"{condition:sql} AND partner = {partner}") if partner else condition


@lru_cache(maxsize=1_024)
def day_sql(calendar: Calendar, today: int) -> str:
    """Return the SQL of a call's billing day."""
    first = min((first_day for first_day, _ in calendar.zones), default=today)
    # "least": the last hour of a day with 25 hours would otherwise belong to the next one.
    cases = [
        f"WHEN billed_ms < {calendar.start_ms(day + 1)} THEN least((billed_ms + {offset}) // {DAY_MS}, {day})"
        for day, offset in calendar.offset_changes((min(first, today) - 2, today + 2))
    ]
    return f"CASE {' '.join(cases)} ELSE billed_ms // {DAY_MS} END"


def units_sql(amount: str) -> str:
    """Return the SQL of an amount in 10^-4 of the currency; null counts as zero."""
    return f"CAST(coalesce({amount}, 0) * 10000 AS BIGINT)"


def _counted_sql(column: str, own: Side, basis: Basis) -> str:
    """Return the SQL of a column, such as ``price``, of the record that counts: as ``CallGroup.counted``."""
    sent = f"{column}_{'ours' if basis.sender == own else 'theirs'}"
    if basis.is_legacy:
        return sent
    return f"CASE WHEN outcome <> 'matched' THEN {sent} WHEN {IS_INCOMING} THEN {column}_ours ELSE {column}_theirs END"


class ChargedCalls:
    """The calls of a period that a statement charges for, by the records that count."""

    def __init__(
        self,
        tables: DatabaseReader,
        partner: str,
        days: Days,
        own: Side,
        basis: Basis,
        *,
        without: Collection[int] = (),
    ) -> None:
        """without: billing days to leave out."""
        calendar = read_calendar(tables, partner)
        chosen = "TRUE"
        if without:
            runs = runs_of(set(range(days[0], days[1] + 1)).difference(without))
            near = (_near_sql(calendar.start_ms(first), calendar.start_ms(last + 1)) for first, last in runs)
            chosen = f"({' OR '.join(near) or 'FALSE'}) AND day NOT IN ({', '.join(map(str, without))})"
        record, seconds, price = (_counted_sql(column, own, basis) for column in ("record", "seconds", "price"))
        self._tables = tables
        self._values = {"partner": partner}
        self._first_day = days[0]
        self._calls = f"""(SELECT {day_sql(calendar, days[1])} AS day, start_ms,
                CASE WHEN {IS_INCOMING} THEN {own} ELSE {1 - own} END AS side, {record} AS record, {NAME_SQL} AS name,
                {seconds} AS seconds, {units_sql(price)} AS amount
            FROM {calls_sql(tables)} WHERE {billable_sql(tables, partner, days)} AND ({seconds} > 0 OR {price} > 0)
                AND {chosen})"""

    def batches(self) -> Iterator[list[CallRow]]:
        """Yield the calls in batches, in any order."""
        query = f"SELECT 2 * (day - {self._first_day}) + side, record, name, seconds, amount FROM {self._calls}"
        return self._tables.fetch_batches(query, self._values)

    def fingerprints(self, utc_days: Days) -> dict[int, dict[int, int]]:
        """Return a sum of hashes of the calls that began on some days in UTC, by that day and by their billing day."""
        # DuckDB combines the hashes of columns too simply to add them up.
        query = f"""SELECT start_ms // {DAY_MS}, day,
                CAST(sum(hash(hash(side, record, name, seconds, amount))) % {FINGERPRINTS} AS BIGINT)
            FROM {self._calls} WHERE start_ms >= {utc_days[0] * DAY_MS} AND start_ms < {(utc_days[1] + 1) * DAY_MS}
            GROUP BY ALL"""
        sums = defaultdict[int, dict[int, int]](dict)
        for utc_day, billing_day, fingerprint in self._tables.fetch_rows(query, self._values):
            sums[utc_day][billing_day] = fingerprint
        return dict(sums)

    def lines(self) -> list[list[StatementLine]]:
        """Return the totals by destination that each carrier charges."""
        query = f"""SELECT side, name, count(*), CAST(sum(seconds) AS BIGINT), CAST(sum(amount) AS BIGINT)
            FROM {self._calls} GROUP BY side, name"""
        rows = self._tables.fetch_rows(query, self._values)
        return [[StatementLine(*row[1:]) for row in rows if row[0] == side] for side in SIDES]


def split_period(tables: DatabaseReader, partner: str, days: Days) -> list[Days]:
    """Divide a period into spans whose answered calls can be sorted in memory. Days without any may be in none."""
    query = f"""SELECT {day_sql(read_calendar(tables, partner), days[1])}, count(*)
        FROM {calls_sql(tables)} WHERE {billable_sql(tables, partner, days)} GROUP BY 1"""
    return split_days(dict(tables.fetch_rows(query, {"partner": partner})), SORTED_CALLS_MAX)


def iter_calls(tables: DatabaseReader, partner: str, days: Days) -> Iterator[tuple[Any, ...]]:
    """Yield the answered calls of a period in the order of their start, without holding them all in memory.

    A row has the last block that changed the call, the start, whether we charge, destination, outcome and currency;
    then record, seconds and price by our record, and by the partner's.
    """
    calendar = read_calendar(tables, partner)
    require_calls(tables, partner, calendar.start_ms(days[0]), calendar.start_ms(days[1] + 1))
    for span in split_period(tables, partner, days):
        query = f"""SELECT coalesce(greatest(height_ours, height_theirs), 0), billed_ms, {IS_INCOMING}, {NAME_SQL},
                outcome, coalesce(currency, ''), record_ours, seconds_ours, price_ours,
                record_theirs, seconds_theirs, price_theirs
            FROM book.call_row WHERE {billable_sql(tables, partner, span)}
            ORDER BY billed_ms, record_ours, record_theirs"""
        for rows in tables.fetch_batches(query, {"partner": partner}):
            yield from rows


class OwnCall(NamedTuple):
    """Our record of an answered call."""

    start_ms: int
    is_incoming: bool
    destination: str
    seconds: int
    units: int | None
    """Its price in 10^-4 of the currency."""
    currency: str
    record: str
    digits: str
    """The first digits of the called number."""
    product: str


def iter_counted_calls(
    tables: DatabaseReader, partner: str, days: Days, own: Side, basis: Basis
) -> Iterator[list[tuple[OwnCall, int]]]:
    """Yield batches of the calls that a statement charges for, by the records that count.

    Calls with the same number, duration and price are yielded once, as the first of them with their count.
    """
    record, seconds, price = (_counted_sql(column, own, basis) for column in ("record", "seconds", "price"))
    query = f"""SELECT min(billed_ms), {IS_INCOMING} AS is_incoming, {NAME_SQL} AS name, {seconds} AS seconds,
            CAST({price} * 10000 AS BIGINT) AS units, coalesce(currency, '') AS money, min({record}),
            ltrim(coalesce(prefix, ''), '0') AS digits, coalesce(product, '') AS tariff, count(*)
        FROM book.call_row WHERE {billable_sql(tables, partner, days)} AND ({seconds} > 0 OR {price} > 0)
        GROUP BY is_incoming, name, seconds, units, money, digits, tariff, agreement"""
    for rows in tables.fetch_batches(query, {"partner": partner}):
        yield [(OwnCall._make(row[:-1]), row[-1]) for row in rows]


def read_left_out(tables: DatabaseReader, days: Days) -> list[Gap]:
    """Return our records of some days, in UTC, that name no partner."""
    if not tables.is_current_format or not tables.fetch_cached("SELECT 1 FROM book.unmatched LIMIT 1"):
        return []
    query = """SELECT why, CAST(sum(records) AS BIGINT), CAST(coalesce(sum(seconds), 0) AS BIGINT)
        FROM book.unmatched WHERE day BETWEEN ? AND ? GROUP BY why ORDER BY why"""
    return [make_gap(*row) for row in tables.fetch_cached(query, *days)]


def read_assumed_calls(tables: DatabaseReader, partner: str, today: int, cut_off: int = 0) -> list[AssumedCalls]:
    """Return by day the answered calls whose direction our trunks do not confirm, before and after a block."""
    if not tables.is_current_format:
        return []
    # DuckDB turns the prefix into a range, by which it skips the calls of all other trunks.
    is_assumed = f"trunk LIKE '{ASSUMED_MARK}%'"
    # Usually there are none, and this query is much cheaper to plan than one of the view.
    if (partner,) not in tables.fetch_cached(
        f"SELECT partner FROM book.settled WHERE {is_assumed} UNION SELECT partner FROM book.record WHERE {is_assumed}"
    ):
        return []
    rows = tables.fetch_rows(
        f"""SELECT {day_sql(read_calendar(tables, partner), today)} AS day,
                coalesce(max(greatest(height_ours, height_theirs)), 0), min(start_ms) // {DAY_MS}, count(*),
                CAST(sum(greatest(seconds_ours, seconds_theirs)) AS BIGINT),
                trim(substr(max(trunk), {len(ASSUMED_MARK) + 1}))
            FROM book.call_row WHERE {is_assumed} AND {_IS_BILLABLE}
            GROUP BY day, greatest(height_ours, height_theirs) > {cut_off}""",
        {"partner": partner},
    )
    return [AssumedCalls(*row) for row in rows]


def read_gaps(tables: DatabaseReader, partner: str, days: Days) -> list[Gap]:
    """Return the calls of a period that lack a price, a second record or a direction, and those that were left out."""
    rows = tables.fetch_rows(
        f"""SELECT CASE WHEN outcome = 'waiting' THEN 'waiting' ELSE 'unpriced' END AS kind, count(*),
                CAST(sum(greatest(seconds_ours, seconds_theirs)) AS BIGINT)
            FROM book.call_row WHERE {billable_sql(tables, partner, days)} AND (outcome = 'waiting' OR {LACKS_PRICE})
            GROUP BY kind ORDER BY kind""",
        {"partner": partner},
    )
    assumed = [each for each in read_assumed_calls(tables, partner, days[1]) if days[0] <= each.day <= days[1]]
    offsets = measure_offsets(tables, partner, read_calendar(tables, partner), range(days[0], days[1] + 1))
    doubts = [*find_assumed(assumed), *(describe_offset(partner, offset) for offset in offsets)]
    return [*doubts, *(make_gap(*row) for row in rows), *read_left_out(tables, days)]


class OwnRecord(NamedTuple):
    """One of our records of a call with a partner."""

    place: str
    call_key: int | None
    start_ms: int
    was_answered: bool
    """As it was recorded, or as it is corrected."""
    billed_ms: int | None
    """The duration as corrected and rounded up to seconds; 0 if unanswered, None if answered for no time."""


def find_own_records(
    tables: DatabaseReader, partner: str, days: Days, places: Sequence[str], call_keys: Sequence[int]
) -> list[OwnRecord]:
    """Return our records of a period that have one of these places or hashes of a Call-ID, without duplicates.

    places: each ``TXID/INDEX``, or the record's ID on a statement.
    """
    has_ids = any("/" not in place for place in places)
    record_id = f"left(sha256(place), {ID_DIGITS})" if has_ids else "place"
    calendar = read_calendar(tables, partner)
    low = calendar.start_ms(days[0])
    high = calendar.start_ms(days[1] + 1)
    require_calls(tables, partner, low, high)
    rows = tables.fetch_rows(
        f"""WITH calls AS (SELECT * EXCLUDE (start_ms) FROM book.call_row WHERE {_near_sql(low, high)}), wanted AS (
                FROM book.seen WHERE partner = $partner AND is_ours AND {_near_sql(low, high)}
                    AND (place IN (SELECT unnest(string_split($places, chr(10))))
                        OR {record_id} IN (SELECT unnest(string_split($places, chr(10))))
                        OR call_key IN (SELECT try_cast(unnest(string_split($keys, ' ')) AS BIGINT)))
            )
            SELECT place, call_key, start_ms, answer_ms IS NOT NULL OR seconds_ours > 0,
                CASE WHEN seconds_ours > 0 OR NOT coalesce(price_ours > 0, FALSE) THEN 1000 * seconds_ours END
            FROM wanted JOIN calls ON calls.partner = $partner AND record_ours = place
            WHERE outcome <> 'duplicate' AND greatest(start_ms, billed_ms) >= {low}
                AND least(start_ms, billed_ms) < {high}""",
        {"partner": partner, "places": "\n".join(places), "keys": " ".join(map(str, call_keys))},
    )
    return [OwnRecord(*row) for row in rows]
