"""A cell of codes is read whole, or its deck is refused."""

from random import Random

import duckdb
import pytest

from ledger.errors import InputError
from ledgerd.rating.decks.price_list import load_price_list

OTHERS = "30,Greece,0.02\n31,Netherlands,0.03\n32,Belgium,0.04\n"


def read(folder, text):
    """Return the prefixes of a deck other than those of OTHERS, and its notes."""
    (folder / "deck.csv").write_text(text)
    with duckdb.connect() as db:
        deck = load_price_list(db, folder / "deck.csv", folder)
        prefixes = {prefix for (prefix,) in db.execute("SELECT prefix FROM price_list").fetchall()}
    return prefixes - {"30", "31", "32"}, " ".join(map(str, deck.notes))


def read_cell(folder, cell, header="Dial Code"):
    return read(folder, f'{header},Destination,Rate\n{OTHERS}"{cell}",Mexico Cities,0.01\n')


@pytest.mark.parametrize(
    ("cell", "prefixes"),
    [
        ("52(55,33,81)", "5255 5233 5281"),
        ("+52 (55; 33-34), 52664", "5255 5233 5234 52664"),
        ("(52)(55/33)1", "52551 52331"),
        ("525[5-6]", "5255 5256"),
        ("5255\u20135257", "5255 5256 5257"),
        ("5255 & 5233 and 5281", "5255 5233 5281"),
        ("+52 (0)55", "5255"),
        ("5255xxxx (mobile)", "5255"),
    ],
)
def test_groups_ranges_and_marks_are_read(cell, prefixes, tmp_path):
    assert read_cell(tmp_path, cell)[0] == set(prefixes.split())


@pytest.mark.parametrize(
    "cell",
    [
        "5255, 33, 81",
        "52-55/33/81",
        "5255-5256-5259",
        "5255.5",
        "525[56]",
        "52(55,33",
        "5255 except 52551",
        "5255 (excl. 52551)",
        "5255, not 52551",
    ],
)
def test_a_cell_of_which_only_a_part_has_a_meaning_is_refused(cell, tmp_path):
    with pytest.raises(InputError, match=r"(invalid|ambiguous) prefix"):
        read_cell(tmp_path, cell)


@pytest.mark.slow
def test_a_decorated_list_gives_its_own_codes_or_is_rejected(tmp_path):
    """Whatever stands around and between two codes, no other prefix gets their rate."""
    draw = Random(1)
    marks = [*"!#$%&'()*+,./:;<=>?@[\\]^_`{|}~ \n\u00b2\u2020\u00b7\u00a0", "(M)", " or ", "x", " new", "", ""]
    read_whole = 0
    for _ in range(25):
        cell = f"{draw.choice(['', '', *marks[:8]])}5255{draw.choice(marks[:-2])}5281{draw.choice(marks)}"
        try:
            prefixes, notes = read_cell(tmp_path, cell)
        except InputError:
            continue
        assert prefixes == {"5255", "5281"} or (prefixes < {"5255", "5281"} and "left out" in notes), cell
        read_whole += len(prefixes) == 2
    assert read_whole


@pytest.mark.parametrize("header", ["Country Code", "Dial Code"])
def test_a_mark_is_ignored_unless_it_alone_tells_two_rates_apart(header, tmp_path):
    marked = f"{header},Country,Rate\n447 (mobile),UK Mobile,0.09\n336(M),France Mobile,0.08\n44,UK,0.01\n"
    assert read(tmp_path, marked)[0] == {"447", "336", "44"}
    with pytest.raises(InputError, match="two rates") as caught:
        read(tmp_path, f"{marked}44(M),UK Mobile,0.09\n")
    assert "the mark in 44(M)" in str(caught.value.hint)


def test_a_mark_beside_an_area_code_does_not_price_the_whole_country(tmp_path):
    deck = "Country Code,Area Code,Destination,Rate\n44(M),7 (mobile),UK Mobile,0.09\n33,1 and 2,France,0.01\n"
    assert read(tmp_path, deck)[0] == {"447", "331", "332"}


@pytest.mark.parametrize(
    "deck",
    [
        f"Code,Destination,Rate\n{OTHERS}93,,0.09\n",
        f"Code,Destination,Rate\n{OTHERS}93,Grand Total,0.09\n",
        "Destination,Code,Rate\nGreece,30,0.02\nTotal:,93,0.02\nBelgium,32,0.04\n",
        "Region,Destination,Code,Rate\nSouth,Greece,30,0.02\nWest,Belgium,32,0.04\nTotal,,93,0.06\n",
    ],
)
def test_a_total_is_left_out_and_listed(deck, tmp_path):
    prefixes, notes = read(tmp_path, deck)
    assert prefixes == set()
    assert "1 row with totals: 93 (line" in notes


def test_a_destination_whose_code_happens_to_be_the_sum_keeps_its_rate(tmp_path):
    assert read(tmp_path, f"Code,Destination,Rate\n{OTHERS}93,Afghanistan,0.09\n")[0] == {"93"}
