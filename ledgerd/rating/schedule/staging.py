"""Reads a user's rate deck into a file that a schedule can preview or store."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ledger.errors import InputError
from ledgerd.base.tables.sql import render_sql
from ledgerd.rating.decks.deck_choices import DeckChoices
from ledgerd.rating.decks.deck_database import deck_database
from ledgerd.rating.decks.price_conditions import ORIGIN_DIGITS
from ledgerd.rating.decks.price_list import PriceList, read_deck
from ledgerd.rating.periods import Calendar, is_known_zone
from ledgerd.rating.rate_layers import FOREVER_MS
from ledgerd.rating.schedule.deck_files import DeckFile, write_deck_file

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

PREFIX_DIGITS_MAX: Final = 15
"""The length of the longest telephone number."""
_FETCHED_ROWS: Final = 8_192


class DeckJob(NamedTuple):
    """A deck to read."""

    path: Path
    choices: DeckChoices
    folder: Path
    """An empty directory for the result, which the caller deletes."""
    first_day: int
    zone: str
    """The account's time zone."""
    is_first: bool = False
    """Whether the tariff has no rates yet, so that the deck must cover all of its first day."""


class StagedDeck(NamedTuple):
    """A deck that was read, and is not stored yet."""

    price_list: PriceList
    file: DeckFile
    has_closings: bool
    """Whether some rows close their code."""
    earlier_dates: dict[int, str]
    """The codes that the file dates before the deck's start, separated by spaces; by that time."""
    first_rate_ms: int
    """When its earliest rate applies, if it is the first deck: at its start, unless all rows have later dates."""


def stage_here(job: DeckJob) -> StagedDeck:
    """Read a deck in this process. Raises LedgerError."""
    with deck_database(job.folder) as db:
        price_list = read_deck(
            db, job.path, job.folder, job.choices, default_zone=job.zone, caller_digits=ORIGIN_DIGITS
        )
        _check_can_price(price_list, job.path)
        ((has_closings,),) = db.execute("SELECT bool_or(action = 'close') FROM deck_row").fetchall()
        start_ms = _find_start(db, price_list, job)
        # The date in a title matters only if there are earlier rates, as in a file check.
        undated_ms = 0 if job.is_first else price_list.effective_ms
        ((first_change_ms,),) = db.execute(
            "SELECT coalesce(min(coalesce(nullif(from_ms, 0), ?)), 0) FROM deck_row WHERE action <> 'prior'",
            [undated_ms],
        ).fetchall()
        rows = _rows(db, undated_ms)
        file = write_deck_file(job.folder / "deck.sqlite", rows, start_ms)._replace(
            origin_sheets=price_list.origin_sheets, first_change_ms=first_change_ms
        )
        earlier_dates = {} if job.is_first else _find_earlier_dates(db, price_list, start_ms)
        ((first_row_ms,),) = db.execute(
            "SELECT coalesce(min(from_ms), 0) FROM deck_row WHERE action NOT IN ('close', 'disable') AND until_ms > ?",
            [start_ms],
        ).fetchall()
        return StagedDeck(price_list, file, has_closings, earlier_dates, first_rate_ms=max(start_ms, first_row_ms))


def _find_earlier_dates(db: DuckDBPyConnection, deck: PriceList, start_ms: int) -> dict[int, str]:
    query = """WITH dated AS (
            SELECT prefix, coalesce(nullif(from_ms, 0), $undated) AS stated_ms FROM deck_row WHERE action <> 'prior'
        ), code AS (SELECT prefix, max(stated_ms) AS last_ms FROM dated
            WHERE stated_ms BETWEEN 1 AND $start GROUP BY prefix)
        SELECT last_ms, string_agg(prefix, ' ') FROM code WHERE last_ms < $start GROUP BY last_ms"""
    return dict(db.execute(query, {"undated": deck.effective_ms, "start": start_ms}).fetchall())


def _check_can_price(deck: PriceList, path: Path) -> None:
    if (longest := max(deck.lengths, default=0)) > PREFIX_DIGITS_MAX:
        expected = f"at most {PREFIX_DIGITS_MAX} digits"
        raise InputError("a prefix is longer than a telephone number", str(path), expected, actual=longest)
    if too_long := re.search(f"[0-9]{{{ORIGIN_DIGITS + 1},}}", " ".join(deck.conditions)):
        what = f"an account can price calls by only the first {ORIGIN_DIGITS} digits of the caller's number"
        raise InputError(what, str(path), actual=too_long[0], hint="Shorten or remove this caller prefix")


def _find_start(db: DuckDBPyConnection, deck: PriceList, job: DeckJob) -> int:
    """Return when the first day begins: in the deck's own time zone, if that is when some of its rows take effect."""
    account_ms = Calendar(((0, job.zone),)).start_ms(job.first_day)
    if job.is_first:
        return account_ms
    deck_ms = Calendar(((0, deck.zone),)).start_ms(job.first_day) if deck.zone and is_known_zone(deck.zone) else None
    ((has_row_then, first_row_ms),) = db.execute(
        "SELECT bool_or(from_ms = ?), min(from_ms) FILTER (from_ms >= ?) FROM deck_row", [deck_ms, account_ms]
    ).fetchall()
    if deck_ms is not None and (has_row_then or deck.effective_ms == deck_ms):
        return deck_ms
    # A deck that states a later effective date must not close any code before then.
    stated_ms = min(deck.effective_ms, first_row_ms or FOREVER_MS)
    return max(account_ms, stated_ms)


def _rows(db: DuckDBPyConnection, undated_ms: int) -> Iterator[tuple[Any, ...]]:
    """Yield the table ``deck_row`` as ``write_deck_file`` takes it. undated_ms: the time of rows without one."""
    # The columns are in the order of ``StatedRow``.
    query = render_sql(t"""SELECT prefix, line, condition,
            CASE WHEN from_ms = 0 AND action <> 'prior' THEN {undated_ms} ELSE from_ms END AS start_ms,
            CASE WHEN action = 'close' THEN 0 WHEN until_ms < {FOREVER_MS} THEN until_ms END,
            rate, first_rate, coalesce(fee, 0), coalesce("least", 0), minimum_s, increment_s, grace_s, included_s,
            coalesce(destination, ''), action = 'prior'
        FROM deck_row ORDER BY prefix, condition, start_ms, from_ms""")
    result = db.execute(query)
    while rows := result.fetchmany(_FETCHED_ROWS):
        yield from rows
