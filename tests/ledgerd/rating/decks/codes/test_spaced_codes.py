"""A space between digits is part of one code, or separates two."""

import duckdb
import pytest

from ledger.errors import InputError
from ledgerd.rating.decks.price_list import load_price_list


def read(folder, rows, header="Prefix,Destination", column="prefix"):
    lines = [",".join(f'"{cell}"' for cell in row) + ",0.01\n" for row in rows]
    (folder / "deck.csv").write_text(f"{header},Rate\n{''.join(lines)}")
    with duckdb.connect() as db:
        load_price_list(db, folder / "deck.csv", folder)
        return {value for (value,) in db.execute(f"SELECT {column} FROM price_list").fetchall()}


@pytest.mark.parametrize(
    ("cell", "destination", "prefixes"),
    [
        ("336 07, 336 08", "North", "33607 33608"),
        ("336 07", "North", "33607"),
        ("336 12; 336 44", "North", "33612 33644"),
        ("336 107", "France Mobile", "336107"),
        ("33 6 12", "North", "33612"),
        ("49 30", "Germany Berlin", "4930"),
        ("1 212", "USA New York", "1212"),
        ("1 (876)", "Jamaica", "1876"),
        ("336 07 - 336 09", "North", "33607 33608 33609"),
        ("336 10-12", "France Mobile", "33610 33611 33612"),
        ("4420 4421", "London", "4420 4421"),
        ("4420-4421 4428-4429", "London", "4420 4421 4428 4429"),
        ("4420 4421, 4428", "London", "4420 4421 4428"),
    ],
)
def test_digits_and_destination_decide_what_a_space_means(cell, destination, prefixes, tmp_path):
    assert read(tmp_path, [(cell, destination), ("9198", "India")]) == {*prefixes.split(), "9198"}


def test_the_other_cells_decide_if_they_agree(tmp_path):
    assert read(tmp_path, [("49 30", "A"), ("336 07", "B")]) == {"4930", "33607"}
    assert read(tmp_path, [("49 30", "A"), ("336 337", "B")]) == {"49", "30", "336", "337"}


@pytest.mark.parametrize("cells", [["49 30"], ["49 30", "336 07", "4420 4421"], ["61 38, 39"], ["336 07, 08"]])
def test_a_cell_with_two_readings_is_refused(cells, tmp_path):
    with pytest.raises(InputError, match="ambiguous prefix") as caught:
        read(tmp_path, [(cell, "Germany and Greece") for cell in cells])
    assert caught.value.actual == cells[0]


def test_area_codes_and_callers_codes_may_have_spaces(tmp_path):
    rows = [("33", "6 07", "France"), ("44", "20 21", "UK")]
    assert read(tmp_path, rows, "Country Code,Area Code,Destination") == {"33607", "4420", "4421"}
    rows = [("49", "1 876"), ("49", "33 44")]
    assert read(tmp_path, rows, "Prefix,Origin Prefix", "condition") == {"from 1876", "from 33,44"}
