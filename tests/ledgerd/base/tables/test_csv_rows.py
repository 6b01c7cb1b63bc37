"""Where a row of a table ends, and what stands in its cells, however its quotes are written."""

from time import process_time

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledgerd.base.tables.csv_rows import (
    ROW_LINES_MAX,
    ParsedRow,
    QuoteFault,
    QuoteStyle,
    RowFormat,
    parse_row,
    read_row_at,
    split_row,
)
from ledgerd.cdr.platforms.row_documents import read_row
from ledgerd.cdr.platforms.table_format import ASTERISK
from tests.ledgerd.cdr.documents import split_rows

CELLS = st.text(st.sampled_from('ab7,"\n +'), max_size=12)
ROW = '"","1001","1002","internal","""Desk, first floor"" <1001>","PJSIP/1001-0000001c",71,"ANSWERED"'
ANY = RowFormat(",", lambda _: True, is_known=False)
THREE = RowFormat(",", lambda cells: len(cells) == 3, is_known=True)


def quoted(row: list[str]) -> str:
    return ",".join('"' + cell.replace('"', '""') + '"' for cell in row)


@given(st.lists(st.lists(CELLS, min_size=2, max_size=8).filter(lambda row: any(map(str.strip, row))), min_size=1))
def test_rows_that_are_quoted_rightly_are_never_taken_apart(rows):
    """Whatever is in their cells: lines that look like rows, quotes, line breaks."""
    found = split_rows(ASTERISK, "\n".join(quoted(row) for row in rows).encode())
    assert found == [quoted(row).encode() for row in rows]
    assert [read_row(row)[0] for row in found] == rows


@pytest.mark.parametrize(
    ("lines", "size"),
    [
        (['"a","b"', ROW], 1),
        (['"a', 'b"', ROW], 2),
        (['"a', "b", 'c"'], 3),
        (['"cut off', ROW], 1),
        (['"cut off', "", ROW, '"'], 1),
        (['"cut off', ROW + "\r"], 1),
        (['"cut off', "b"], 0),
        (['"cut off', *["b"] * ROW_LINES_MAX], 1),
        (['"a', *["b"] * (ROW_LINES_MAX - 2), 'c"'], ROW_LINES_MAX),
        # The first and the last cell of this row have a line break each: its middle only looks like a row.
        (['"a', 'b","c","d","e","f', 'g"'], 3),
    ],
)
def test_row_extends_to_the_line_that_closes_its_quotes(lines, size):
    """Up to the one on which its quotes end; 0 while that may still come."""
    assert read_row_at(lines, 0, ANY, is_end=False).size == size
    assert read_row_at(["x", *lines], 1, ANY, is_end=False).size == size
    assert read_row_at(lines, 0, ANY, is_end=True).size == max(size, 1)


def test_text_after_a_closing_quote_stays_in_the_cell():
    """A program that quotes nothing writes a caller as SIP does."""
    assert read_row_at(['a,"Anna Example" <+442079460101>,b'], 0, THREE, is_end=True) == ParsedRow(
        1, ["a", "Anna Example <+442079460101>", "b"]
    )


def test_unclosed_quote_is_detected_by_the_cell_count_of_later_rows():
    """Three whole rows in a row stand between no quotes; two may."""
    lines = ['a,1,"Bert', "b,2,x", "c,3,y", "d,4,z"]
    assert read_row_at(lines, 0, THREE, is_end=False) == ParsedRow(1, None)
    assert read_row_at(lines[:3], 0, THREE, is_end=False) == ParsedRow(0, None)
    assert read_row_at([*lines[:3], 'Cleo"'], 0, THREE, is_end=False) == ParsedRow(
        4, ["a", "1", "Bert\nb,2,x\nc,3,y\nCleo"]
    )
    assert read_row_at(['a,1,"Bert', 'b,2,"Cleo"'], 0, THREE, is_end=False) == ParsedRow(1, None)


@pytest.mark.parametrize(
    ("line", "cells"),
    [
        ('a,"b ""c"" d",e', ["a", 'b "c" d', "e"]),
        (r'a,"b \"c\" d",e', ["a", 'b "c" d', "e"]),
        (r'a,"b, \"c\"",e', ["a", 'b, "c"', "e"]),
        (r'"C:\","b, c",e', ["C:\\", "b, c", "e"]),
        ('a,"b "c" d",e', ["a", 'b "c" d', "e"]),
        ('a, "b, c" ,e', ["a", "b, c", "e"]),
        ('a,5" pipe,e', ["a", '5" pipe', "e"]),
        ('a,"b,c,e', None),
        ('a,"b, c",d,e', None),
    ],
)
def test_nested_quotes_are_parsed_in_each_escaping_style(line, cells):
    """As RFC 4180 has them, as databases do, and left as they are: the number of cells tells which."""
    assert read_row_at([line], 0, THREE, is_end=True) == ParsedRow(1, cells)


def test_unclosed_and_broken_quotes_give_distinct_faults():
    assert parse_row('a,"b', ",", QuoteStyle.DOUBLED) is QuoteFault.OPEN
    assert parse_row('a,"b"c', ",", QuoteStyle.DOUBLED) is QuoteFault.BROKEN
    assert split_row('a,"b"c') is None


def test_cell_larger_than_128_kib_is_parsed():
    """The 128 KiB of Python's reader cost the whole file."""
    assert split_row('a,"%s"' % ("x," * 100_000)) == ["a", "x," * 100_000]


@given(st.text(st.sampled_from('a,"\\\n '), max_size=40), st.sampled_from(QuoteStyle))
def test_any_text_is_a_row_or_is_none(text, style):
    found = parse_row(text, ",", style)
    assert isinstance(found, QuoteFault) or len(found.cells) <= text.count(",") + 1


def test_many_lines_with_unclosed_quotes_are_parsed_quickly():
    """It was 26 ms, for each of 64 lines was read with all before it, and all that again for the next one."""
    lines = [f'{at} second line","","pbx1-17","pbx1-1795305598.34","first line' for at in range(1000)]
    table = RowFormat(",", lambda cells: len(cells) == 20, is_known=True)
    start = process_time()
    assert all(read_row_at(lines, at, table, is_end=True) == ParsedRow(1, None) for at in range(len(lines)))
    assert process_time() - start < 4
