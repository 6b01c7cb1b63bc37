"""The delimiter and header of a table whose column names are unknown."""

import pytest

from ledgerd.base.tables.headers import find_layout

ROWS = ["10.12.2026 10:00;442079460101;1,5;ok", "10.12.2026 10:01;442079460102;2,25;ok"] * 2
HEADER = "aika;kohde;kesto, min;tila"


@pytest.mark.parametrize(
    ("above", "header_line"),
    [
        ([], None),
        ([HEADER], 0),
        (["sep=;", HEADER], 1),
        (["Puhelut;;;", "", HEADER], 2),
        (["Puhelut"], None),
        (["tili;nimi;alku;loppu", "4711;Acme;1.12.2026;31.12.2026", "", HEADER], 3),
    ],
)
def test_delimiter_and_header_are_inferred_from_the_row_shapes(above, header_line):
    layout = find_layout([*above, *ROWS])
    assert (layout.delimiter, layout.header and layout.header.begin) == (";", header_line)
    assert [";".join(row.cells) for row in layout.rows] == ROWS


@pytest.mark.parametrize("name", ["E164", "e.164", "B E164", "+E164", "Q850"])
def test_the_name_of_a_standard_is_a_column_name(name):
    assert find_layout([HEADER.replace("kohde", name), *ROWS]).header.begin == 0


def test_prose_has_no_layout():
    assert find_layout(["Dear customer,", "your session has ended."]) is None
