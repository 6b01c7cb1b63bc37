"""Adds up rated calls by what an invoice may group them by: prefix, destination, rate, day and telephone number."""

from collections.abc import Iterator, Sequence
from datetime import date, tzinfo
from operator import add
from pathlib import Path
from typing import Final, NamedTuple

from ledgerd.base.tables.sql import open_duckdb, render_sql
from ledgerd.base.tables.table_file import TableFile
from ledgerd.file_checks.calls.call_file_pricing import PricedFiles, columns_of_role
from ledgerd.file_checks.calls.comparison import Comparison
from ledgerd.file_checks.calls.products import WITHOUT_PRODUCT_SQL
from ledgerd.file_checks.invoices.invoice_table import InvoiceLine
from ledgerd.rating.decks.deck_choices import DeckChoices
from ledgerd.rating.decks.increments import COMMON_INCREMENTS
from ledgerd.rating.decks.price_conditions import country_code_sql, local_time_sql
from ledgerd.rating.decks.price_list_reader import PriceListReader

PARTY_DIGITS: Final = 8
"""Telephone numbers are compared by this many last digits, so that national and international forms match."""


class CallSums(NamedTuple):
    """The totals of answered calls. Amounts are in 10^-4 of the currency."""

    calls: int = 0
    seconds: int = 0
    billed: int = 0
    """Billed seconds: those of each call, rounded up by the deck's increment."""
    worth: int = 0
    """Sum of billed seconds times the rate per minute in 10^-8."""
    price: int = 0
    unpriced: int = 0
    """Number of calls without a rate."""
    rounded: tuple[int, ...] = (0,) * len(COMMON_INCREMENTS)
    """Billed seconds by each of COMMON_INCREMENTS."""
    in_cents: tuple[int, ...] = (0, 0)
    """The price if each call is rounded to the nearest cent, and up to a whole cent."""

    def add(self, other: CallSums) -> CallSums:
        """Return the sum of these totals and ``other``."""
        return CallSums(
            calls=self.calls + other.calls,
            seconds=self.seconds + other.seconds,
            billed=self.billed + other.billed,
            worth=self.worth + other.worth,
            price=self.price + other.price,
            unpriced=self.unpriced + other.unpriced,
            rounded=tuple(map(add, self.rounded, other.rounded, strict=True)),
            in_cents=tuple(map(add, self.in_cents, other.in_cents, strict=True)),
        )


class CallGroup(NamedTuple):
    """The totals of one carrier's calls that are alike in everything that the invoice distinguishes."""

    side: str
    """``ours`` or ``theirs``."""
    prefixes: str
    """The invoice's cell with the prefix of the called numbers; empty if none has it."""
    destination: str
    """The name in the deck, or the country code as ``+355`` if the deck has no name or no rate."""
    rate: int | None
    day: date | None
    """None if the invoice's lines have no days."""
    outcome: str
    """``matched``, or how the other carrier's record differs."""
    sums: CallSums
    party: str = ""
    """The last digits of the number that a line of the invoice names; empty if none does."""
    country_code: str = ""
    key: int = 0
    """Identifies the group in the table ``SIDE_group``."""


def party_key(text: str) -> str:
    """Return the digits by which a telephone number on an invoice is compared."""
    return "".join(filter(str.isdecimal, text))[-PARTY_DIGITS:].lstrip("0")


def local_timestamp_sql(milliseconds: str, zone: tzinfo) -> str:
    """Return the SQL of a time as a timestamp in a time zone."""
    offset = zone.utcoffset(None)
    local = (
        local_time_sql(milliseconds, str(zone))
        if offset is None
        else render_sql(t"{milliseconds:sql} + {round(offset.total_seconds() * 1000)}")
    )
    return f"make_timestamp(({local}) * 1000)"


def day_sql(milliseconds: str, zone: tzinfo) -> str:
    """Return the SQL of the day of a time in a time zone."""
    return f"CAST({local_timestamp_sql(milliseconds, zone)} AS DATE)"


_KEYS: Final = ("prefixes", "destination", "rate", "day", "outcome", "party", "country_code")
"""The fields of ``CallGroup`` in which its calls are alike; they are columns of the view ``SIDE_invoiced``."""
_BILLED_BY_INCREMENT: Final = ", ".join(
    f"sum({minimum} + (greatest(seconds - {minimum}, 0) + {step - 1}) // {step} * {step})"
    for minimum, step, _ in COMMON_INCREMENTS
)
_SUMS: Final = {
    "calls": "count(*)",
    "seconds": "sum(seconds)",
    "billed": "sum(coalesce(billed, seconds))",
    "worth": "coalesce(sum(rate * billed), 0)",
    "price": "coalesce(sum(price), 0)",
    "unpriced": "count(*) FILTER (price IS NULL)",
    "rounded": f"[{_BILLED_BY_INCREMENT}]",
    "in_cents": "[coalesce(sum((price + 50) // 100), 0) * 100, coalesce(sum((price + 99) // 100), 0) * 100]",
}
"""The SQL of each field of ``CallSums``."""


def sum_calls(files: PricedFiles, lines: Sequence[InvoiceLine], zone: tzinfo, where: str) -> list[CallGroup]:
    """Return the totals of each carrier's answered calls. lines: those for calls. where: the invoice, for errors."""
    prefix_lengths = _load_prefixes(files, sorted({line.prefixes for line in lines} - {""}), where)
    party = _party_sql(files, lines)
    day_zone = zone if any(line.days for line in lines) else None
    groups: list[CallGroup] = []
    for side in files.sides:
        _create_invoiced_view(files, side, prefix_lengths=prefix_lengths, party=party, day_zone=day_zone)
        groups += _sum_groups(files, side)
    return groups


def _create_invoiced_view(
    files: PricedFiles, side: str, *, prefix_lengths: list[int], party: str, day_zone: tzinfo | None
) -> None:
    """Create the view ``SIDE_invoiced``: each answered call with its price and _KEYS.

    A call belongs to the line of the code that priced it. If there is none, or the invoice has a longer prefix that the
    deck lacks, it belongs to the longest prefix on the invoice. party: SQL. day_zone: None if the lines have no days.
    """
    time = "answer_ms"
    outcomes = "(SELECT NULL::BIGINT AS row, '' AS outcome)"
    if isinstance(files, Comparison):
        time = files.clocks.to_our_clock_sql(time) if side == "theirs" else time
        outcomes = f"(SELECT row_{side} AS row, coalesce(why, outcome) AS outcome FROM difference)"
    lengths = render_sql(t"[{prefix_lengths}]")
    day = "NULL::DATE" if day_zone is None else day_sql(time, day_zone)
    files.db.execute(f"""CREATE OR REPLACE TEMP VIEW {side}_invoiced AS
        WITH call AS (
            SELECT row, answer_ms, caller_number, CAST(number AS VARCHAR) AS digits, {day} AS day, {party} AS party
            FROM {side} WHERE answer_ms IS NOT NULL
        ),
        call_prefix AS (
            SELECT row, left(digits, length) AS prefix FROM call, (SELECT unnest({lengths}) AS length)
        ),
        longest_prefix AS (
            SELECT row, arg_max(cell, length(prefix)) AS cell, max(prefix) AS prefix
            FROM call_prefix JOIN invoiced_prefix USING (prefix) GROUP BY row
        ),
        deck_code AS (SELECT DISTINCT prefix AS rated_prefix, {WITHOUT_PRODUCT_SQL} AS prefix FROM price_list),
        rated_line AS (
            SELECT rated_prefix, min(cell) AS rated_cell FROM deck_code JOIN invoiced_prefix USING (prefix) GROUP BY 1
        )
        SELECT row, answer_ms, caller_number, digits, seconds, billed, price, rate, rated_prefix, day, party,
            coalesce(CASE WHEN prefix IN (SELECT prefix FROM deck_code) THEN rated_cell END, cell, '') AS prefixes,
            {country_code_sql("digits")} AS country_code,
            coalesce(compared.outcome, 'matched') AS outcome,
            coalesce(nullif(destination, ''), '+' || country_code) AS destination
        FROM {side}_price JOIN call USING (row) LEFT JOIN rated_line USING (rated_prefix)
            LEFT JOIN longest_prefix USING (row) LEFT JOIN {outcomes} compared USING (row)""")


def _sum_groups(files: PricedFiles, side: str) -> Iterator[CallGroup]:
    """Create the table ``SIDE_group`` with the totals of the calls that have the same _KEYS, and yield its rows."""
    keys = ", ".join(_KEYS)
    sums = ", ".join(f"{sql} AS total_{name}" for name, sql in _SUMS.items())
    files.db.execute(f"""CREATE OR REPLACE TEMP TABLE {side}_group AS
        SELECT {keys}, {sums} FROM {side}_invoiced GROUP BY ALL ORDER BY ALL""")
    for key, *values in files.db.execute(f"SELECT rowid, * FROM {side}_group").fetchall():
        row = dict(zip((*_KEYS, *_SUMS), values, strict=True))
        row["rounded"] = tuple(row["rounded"])
        row["in_cents"] = tuple(row["in_cents"])
        totals = CallSums(**{name: row[name] for name in _SUMS})
        yield CallGroup(side=side, key=key, sums=totals, **{name: row[name] for name in _KEYS})


def create_line_calls(files: PricedFiles, keys: Sequence[Sequence[tuple[str, int]]]) -> None:
    """Create the table ``line_call``. keys: for each line, the side and the key of its groups of calls."""
    same = " AND ".join(f"call.{key} IS NOT DISTINCT FROM alike.{key}" for key in _KEYS)
    files.db.execute("CREATE OR REPLACE TEMP TABLE line_call (line BIGINT, side VARCHAR, row BIGINT)")
    for side in files.sides:
        lines = {key: line for line, groups in enumerate(keys) for own, key in groups if own == side}
        files.db.execute(
            f"""INSERT INTO line_call SELECT line, '{side}', row FROM {side}_invoiced call
            JOIN {side}_group alike ON {same}
            JOIN (SELECT unnest(CAST($1 AS BIGINT[])) AS key, unnest(CAST($2 AS BIGINT[])) AS line)
                ON key = alike.rowid""",
            [str(list(lines)), str(list(lines.values()))],
        )


def _party_sql(files: PricedFiles, lines: Sequence[InvoiceLine]) -> str:
    """Return the SQL of the number by which the invoice groups calls: the caller's or the called one, as they match."""
    parties = {party_key(line.party) for line in lines} - {""}
    if not parties:
        return "''"
    files.db.execute(
        "CREATE OR REPLACE TEMP TABLE invoiced_party AS SELECT unnest(string_split(?, ',')) AS digits",
        [",".join(parties)],
    )
    columns = [f"ltrim(right(CAST({column} AS VARCHAR), {PARTY_DIGITS}), '0')" for column in ("caller", "number")]
    matches = dict[str, int]()
    for column in columns:
        query = f"SELECT count(*) FROM invoiced_party WHERE digits IN (SELECT {column} FROM ours)"
        (matches[column],) = files.first_row(query)
    column = max(columns, key=matches.__getitem__)
    if matches[column] < len(parties) / 2:
        return "''"
    return f"CASE WHEN {column} IN (FROM invoiced_party) THEN {column} ELSE '' END"


def _load_prefixes(files: PricedFiles, cells: Sequence[str], where: str) -> list[int]:
    """Create the table ``invoiced_prefix`` with each prefix on the invoice and its cell; return their lengths."""
    pairs: list[tuple[int, str]] = []
    if cells:
        # Invoices write prefixes, lists and ranges as rate decks do.
        sheet = TableFile(where, Path(), ",", ("prefix", "rate"), -1, has_quotes=True)
        with open_duckdb() as db, columns_of_role("invoice"):
            db.execute(
                "CREATE TABLE price_list_text AS SELECT unnest(string_split(?, chr(10))) AS c0, '1' AS c1",
                ["\n".join(cells)],
            )
            PriceListReader(db, sheet, {"prefix": [0], "rate": [1]}, choices=DeckChoices()).load_rows()
            pairs = db.execute("SELECT line, prefix FROM deck_row").fetchall()
    files.db.execute(
        """CREATE OR REPLACE TEMP TABLE invoiced_prefix AS
        SELECT unnest(string_split($1, chr(10))) AS cell, unnest(string_split($2, ',')) AS prefix""",
        ["\n".join(cells[line] for line, _ in pairs), ",".join(prefix for _, prefix in pairs)],
    )
    return sorted({len(prefix) for _, prefix in pairs}) or [1]
