"""Cells that a spreadsheet saved, or that were written to keep one away."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.errors import FieldError
from ledgerd.base.tables.cell_values import clean_cell, normalize_word, parse_identifier, parse_number, parse_party


@pytest.mark.parametrize(
    ("cell", "party"),
    [
        ("442079460101.0", "442079460101"),
        ("442079460101,00", "442079460101"),
        ("+442079460101.0", "+442079460101"),
        ("1.2125550142E+10", "12125550142"),
        ("4,42079460101E+11", "442079460101"),
        ("4.4207946010100002E11", "442079460101"),
        ("442,079,460,101", "442079460101"),
        ("12,125,550,142.00", "12125550142"),
        ("442'079'460'101", "442079460101"),
        ("442\u2019079\u2019460\u2019101", "442079460101"),
        ("'+442079460101", "+442079460101"),
        ("'00442079460101'", "00442079460101"),
        ('="+442079460101"', "+442079460101"),
        ("=+442079460101", "+442079460101"),
        ('"442079460101"', "442079460101"),
        ("\u201c+442079460101\u201d", "+442079460101"),
        ("\u201e+442079460101\u201c", "+442079460101"),
        ("\u00a0+442079460101 ", "+442079460101"),
        ("\u202a+442079460101\u202c", "+442079460101"),
        ("\uff0b\uff14\uff14\uff12\uff10\uff17\uff19", "+442079"),
        ("101.0", "101"),
    ],
)
def test_number_is_recovered_from_spreadsheet_formatting(cell, party):
    assert parse_party(cell, "caller") == party


@pytest.mark.parametrize(
    "cell",
    ["+442079460101", "020 7946 0101", "555.0000", "201,202,203", "sip:a@b.test", "'t Hart", "Smith, John", "5E12",
     "*97", "10.0.0.1", "anonymous", "", "#31#0207946"],
)  # fmt: skip
def test_parties_without_spreadsheet_formatting_are_unchanged(cell):
    """A list of extensions is no number, 5E12 may be a room."""
    assert parse_party(cell, "caller") == cell


@pytest.mark.parametrize("read", [parse_party, parse_identifier])
@pytest.mark.parametrize("cell", ["4.42E+11", "4,42079E+11", "1E+12", "#NAME?", "#########", "#WERT!", "#N/A"])
def test_lossy_value_is_refused_naming_its_field(read, cell):
    """Nobody knows the digits that a spreadsheet left out, and nobody makes them up."""
    with pytest.raises(FieldError, match="spreadsheet") as caught:
        read(cell, "caller (From)")
    assert (caught.value.where, caught.value.actual) == ("caller (From)", "")


@pytest.mark.parametrize(
    ("cell", "name"),
    [
        ("1795524000.10", "1795524000.10"),
        ("1795524000.0", "1795524000.0"),
        ("1,795,524,000.10", "1795524000.10"),
        ("1795524000,10", "1795524000.10"),
        ("1.795.524.000,10", "1795524000.10"),
        ("1\u202f795\u202f524\u202f000,10", "1795524000.10"),
        ("1,795,524,000", "1795524000"),
        ("33001.0", "33001"),
        ("33,001", "33001"),
        ("33\u00a0001", "33001"),
        ("1.795524000123E+12", "1795524000123"),
        ("5E12", "5E12"),
        ("10.0.0.0", "10.0.0.0"),
        ("a84b4c76e66710@192.0.2.17", "a84b4c76e66710@192.0.2.17"),
    ],
)
def test_identifier_is_recovered_from_spreadsheet_formatting(cell, name):
    """Asterisk's unique ids have a point before a count that may be 0; those of others have none."""
    assert parse_identifier(cell, "id") == name


@pytest.mark.parametrize(
    ("cell", "amount"),
    [
        ("60", "60"),
        ("60.0", "60.0"),
        ("'60", "60"),
        ('="60"', "60"),
        ("1 234", "1234"),
        ("1\u202f234,5", "1234.5"),
        ("1'234.5", "1234.5"),
        ("1,234.5", "1234.5"),
        ("1.234,5", "1234.5"),
        ("1.234.567", "1234567"),
        ("12,34,567", "1234567"),
        ("4,2", "4.2"),
        ("0,125", "0.125"),
        ("5E-05", "0.00005"),
        ("6.5E+01", "65"),
        (".5", "0.5"),
        ("\u22125", "-5"),
        ("\uff16\uff10", "60"),
        ("1e3", None),
        ("1.2E+03", None),
        ("1,2,3", None),
        ("12 30", None),
        ("about 60", None),
        ("", None),
    ],
)
def test_unambiguous_number_is_parsed_with_either_decimal_mark(cell, amount):
    """Where every digit is there and only one reading is left, whatever stands before the decimals."""
    assert {parse_number(cell), parse_number(cell, comma=True)} == {amount}


def test_ambiguous_separator_is_read_by_the_tables_convention():
    """1,234 is read as its table has it, or not at all."""
    assert [parse_number(cell) for cell in ("1.234", "1,234")] == ["1.234", None]
    assert [parse_number(cell, comma=True) for cell in ("1.234", "1,234")] == [None, "1.234"]
    assert (parse_number("1,234", thousands=","), parse_number("1.234", comma=True, thousands=".")) == ("1234",) * 2


def test_spelling_variants_of_a_word_normalise_to_one_form():
    assert {
        normalize_word(word) for word in ("NO ANSWER", "No  answer", "no_answer", "no-answer", " no\u00a0answer")
    } == {"no answer"}
    assert normalize_word("2.0") == normalize_word("2")
    assert [normalize_word(word) for word in ("-", "-1", "'BUSY'")] == ["-", "-1", "busy"]
    assert normalize_word("Re\u0301pondu") == normalize_word("R\u00e9pondu")


@given(st.text(max_size=30))
def test_no_text_crashes(text):
    """Every reader ends, and what it gives is read as itself again."""
    assert clean_cell(clean_cell(text)) is not None
    assert parse_number(text) is None or parse_number(parse_number(text)) == parse_number(text)
    for read in (parse_party, parse_identifier):
        try:
            found = read(text, "f")
        except FieldError:
            continue
        assert read(found, "f") is not None


@given(st.integers(1_000_000, 10**15 - 1))
def test_every_number_survives_a_spreadsheet(number):
    """As a float, with all digits behind an exponent, with commas between thousands, behind an apostrophe."""
    exponent = len(str(number)) - 1
    spelled = f"{str(number)[0]}.{str(number)[1:]}E+{exponent:02}"
    for cell in (f"{number}.0", spelled, f"'{number}", f"{number:,}.00"):
        assert parse_party(cell, "caller") == str(number)
    assert parse_number(f"{number:,}") == str(number)
