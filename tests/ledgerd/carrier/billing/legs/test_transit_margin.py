"""The transit margin across chains accounts for the calls that it excludes."""

from contextlib import closing
from decimal import Decimal
from pathlib import Path

from typer.testing import CliRunner

from ledgerd.carrier.billing.legs.call_database import FILE_NAME, CallDatabase
from ledgerd.carrier.billing.legs.transit_margin import read_transit_routes
from ledgerd.cli.settle import settle

Leg = tuple[int, int, str | None]
"""The start, the transit key and the price; a leg without a price has no called number."""
INCOMING: list[Leg] = [(1, 10, "2.00"), (1, 11, None), (2, 20, "5.00"), (3, 30, "7.00"), (4, 40, None), (5, 50, None)]
OUTGOING: list[Leg] = [(1, 10, "1.50"), (1, 12, None), (2, 21, None), (3, 31, "9.00"), (4, 41, "0.25")]
"""The third and the last start have no transit call: the numbers differ, or there is one leg."""


def add_legs(tables: CallDatabase, partner: str, direction: str, legs: list[Leg]) -> None:
    tables.db.executemany(
        """INSERT INTO book.settled (partner, direction, start_ms, transit_key, price_ours, prefix, outcome, currency,
            talk_ms_ours) VALUES (?, ?, ?, ?, ?, ?, 'matched', 'EUR', 60000)""",
        [[partner, direction, start, key, price and Decimal(price), price and "44"] for start, key, price in legs],
    )


def test_calls_without_a_number_are_counted_with_their_known_amounts() -> None:
    with closing(CallDatabase(None, b"1", "alpha", 0)) as one, closing(CallDatabase(None, b"2", "alpha", 0)) as two:
        add_legs(one, "beta", "incoming", INCOMING)
        add_legs(two, "gamma", "outgoing", OUTGOING)
        routes = read_transit_routes([one, two], (0, 0))
    names = "destination", "calls", "margin", "unpriced", "unknown_number", "excluded_revenue", "excluded_cost"
    assert [tuple(getattr(route, name) for name in names) for route in routes] == [
        ("", 1, "0.00", 1, 1, "0.00", "0.00"),
        ("44", 3, "0.50", 2, 2, "5.00", "0.25"),
    ]


def test_command_says_what_the_margin_excludes(tmp_path: Path) -> None:
    with closing(CallDatabase(tmp_path / FILE_NAME, b"1", "alpha", 0)) as tables:
        add_legs(tables, "beta", "incoming", INCOMING)
        add_legs(tables, "gamma", "outgoing", OUTGOING)
    result = CliRunner().invoke(settle.app, ["transit", "1970-01", "--folder", str(tmp_path)], catch_exceptions=False)
    assert result.stdout.splitlines()[1].split()[-3:] == ["-", "-", "unpriced"]
    assert result.stdout.splitlines()[-4:] == [
        "Margin in 1970-01: 0.50 EUR.",
        "Excluded because one side has no price: 3 calls, 3.0 minutes.",
        "Excluded revenue: 5.00 EUR. Excluded cost: 0.25 EUR.",
        "The called number of 3 calls is erased, sensitive or not in international form.",
    ]


def test_simultaneous_calls_across_chains_are_paired_by_their_ids() -> None:
    insert = """INSERT INTO book.settled (partner, direction, call_id, start_ms, transit_key, price_ours, prefix,
        outcome, currency, talk_ms_ours) VALUES (?, ?, ?, 1, 10, 1, '44', 'matched', 'EUR', 60000)"""
    with closing(CallDatabase(None, b"1", "alpha", 0)) as one, closing(CallDatabase(None, b"2", "alpha", 0)) as two:
        one.db.executemany(insert, [["ash", "incoming", 1], ["cedar", "outgoing", 2], ["fir", "incoming", None]])
        two.db.executemany(insert, [["birch", "incoming", 2], ["dune", "outgoing", 1], ["elm", "outgoing", 3]])
        routes = read_transit_routes([one, two], (0, 0))
    assert sorted((each.source, each.target) for each in routes) == [
        ("ash", "dune"),
        ("birch", "cedar"),
        ("fir", "elm"),
    ]
