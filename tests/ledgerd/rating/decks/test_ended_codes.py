"""Deleted and disabled codes, area codes in a column of their own, and the warnings about unused columns."""

from datetime import UTC, datetime

import duckdb
import pytest

from ledgerd.rating.decks.deck_choices import DeckChoices
from ledgerd.rating.decks.price_list import read_deck
from ledgerd.rating.decks.price_list_reader import FOREVER_MS


def ms(day):
    return int(datetime.fromisoformat(day).replace(tzinfo=UTC).timestamp()) * 1000


START, END = ms("2020-01-15"), ms("2020-03-02")
PRICED, CLOSED = [("rate", START, FOREVER_MS)], [("close", START, FOREVER_MS)]


@pytest.fixture(scope="module")
def read(tmp_path_factory):
    """Return a function that gives the rows of each code in a deck, and its warnings."""
    folder = tmp_path_factory.mktemp("decks")

    def read_text(text):
        (folder / "deck.csv").write_text(text)
        with duckdb.connect() as db:
            deck, rows = read_deck(db, folder / "deck.csv", folder, DeckChoices(currency="EUR")), {}
            for prefix, *row in db.execute("SELECT prefix, action, from_ms, until_ms FROM deck_row").fetchall():
                rows.setdefault(prefix, []).append(tuple(row))
        return {prefix: sorted(own) for prefix, own in rows.items()}, list(deck.warnings)

    return read_text


def deck(names, usual, *others):
    rows = "".join(f"4477,2020-01-15,0.02,1/1,{cells}\n" for cells in others)
    return f"Code,Effective date,Rate,Increment,{names}\n447,2020-01-15,0.12,1/1,{usual}\n{rows}"


@pytest.mark.parametrize(
    ("names", "usual", "cells", "expected"),
    [
        ("DELETION DATE", "", "2020-03-02", [("rate", START, END)]),
        ("Date of removal", "n/a", "2 Mar 2020", [("rate", START, END)]),
        ("expires_at", "", "2020-03-01", [("rate", START, END)]),
        ("End date,Deleted on", "2999-01-01,", "2999-01-01,2020-03-02", [("rate", START, END)]),
        ("Deletion Date", "", "2020-01-15", [("close", START, FOREVER_MS), ("prior", 0, START)]),
        ("Enabled,Valid till", "true,2999-01-01", "false,2999-01-01", CLOSED),
        ("Status,End date", "Active,2999-01-01", "Inactive,2999-01-01", CLOSED),
        ("is_active", "1", "0", CLOSED),
        ("Inactive", "no", "yes", CLOSED),
        ("Deleted", "N", "Y", [("close", START, FOREVER_MS), ("prior", 0, START)]),
        ("Enabled,End date", "true,", "false,2020-03-01", [("close", END, FOREVER_MS), ("prior", 0, END)]),
        ("CLI enabled", "true", "false", PRICED),
    ],
)
def test_column_ends_only_its_own_code(read, names, usual, cells, expected):
    rows, warnings = read(deck(names, usual, cells))
    assert (rows["4477"], warnings) == (expected, [])
    assert [row[:2] for row in rows["447"]] == [("rate", START)]


def test_deletion_without_a_rate_closes_the_code_in_the_order_of_the_other_dates(read):
    rows, _ = read("Code,Rate,Effective date,Deletion date\n447,0.12,15/01/2020,\n4477,,,02/03/2020\n")
    assert rows == {"447": PRICED, "4477": [("close", END, FOREVER_MS)]}


def test_disabled_row_leaves_another_rate_of_its_code_in_force(read):
    rows, _ = read("Code,Rate,Valid from,Enabled\n44,0.03,2020-01-15,true\n44,0.01,2020-03-02,false\n")
    assert rows == {"44": PRICED}


@pytest.mark.parametrize(
    ("names", "first", "second", "codes"),
    [
        ("Prefix,City Code", "33,6| 7", "44,", {"336", "337", "44"}),
        ("Area Code(s),Destination code", "6,0033", "74-75,0044", {"336", "4474", "4475"}),
        ("Calling code,NDC", "33,6", "44,7", {"336", "447"}),
        ("Code,City", "33,6", "1876,20", {"336", "187620"}),
        ("Prefix,Area code", "336,6", "447,7", {"336", "447"}),
        ("Code,Breakout", "33,336", "44,447", {"336", "447"}),
    ],
)
def test_area_codes_follow_their_country_code(read, names, first, second, codes):
    rows, warnings = read(f"Destination,Rate,{names}\nFrance Mobile,0.11,{first}\nUnited Kingdom,0.14,{second}\n")
    assert (set(rows), warnings) == (codes, [])


@pytest.mark.parametrize(
    ("name", "usual", "cell", "warning"),
    [
        ("Review", "", "2020-03-02", "the dates in column Review, such as 2020-03-02, are not used"),
        ("Deletion date", "soon", "2020-03-02", "the dates in column Deletion date, such as 2020-03-02, are not used"),
        ("Network codes", "", '"01, 02"', "the codes in column Network codes, such as 01, 02, are not used"),
        ("Status", "1", "0", "the values 0 and 1 in column Status are not used, so all rows apply"),
    ],
)
def test_unused_column_is_a_warning(read, name, usual, cell, warning):
    assert read(deck(name, usual, cell)) == ({"447": PRICED, "4477": PRICED}, [warning])


def test_dates_far_down_a_long_deck_are_found(read):
    filler = "".join(f"{4910000 + n},0.05,,\n" for n in range(600))
    rows, warnings = read(f"Code,Rate,Deletion date,Review\n{filler}4477,0.02,2020-03-02,2020-02-20\n")
    assert (rows["4477"], len(warnings)) == ([("rate", 0, END)], 1)
