"""Identical answered rows without Call-IDs are marked to be held, unless the file shows a conference bridge."""

import pytest

from ledgerd.cdr.rows.export_ids import is_identical_row
from tests.ledgerd.file_checks.exports.kit import calls_of, row, write

A, B, C, D = (row(serial, **{"Call ID": None}) for serial in range(4))
BRIDGED_A = row(0, after=30, seconds=500, **{"Call ID": None})
BRIDGED_B = row(1, after=30, seconds=500, **{"Call ID": None})
REDIALLED_A = row(0, after=700, **{"Call ID": None})
FAILED = row(9, seconds=0, **{"Call ID": None})


@pytest.mark.parametrize(
    ("rows", "held"),
    [
        ([A, B, C, D], []),
        ([A, B, C, B, C, D], [3, 4]),
        ([A, A, B, B], [1, 3]),
        ([A, B, REDIALLED_A, A], [3]),
        ([A, A, A, BRIDGED_A, B], []),
        ([A, A, BRIDGED_A, B, B], [4]),
        ([BRIDGED_A, BRIDGED_B, A, B, A, B], [4, 5]),
        ([A, FAILED, FAILED], []),
        ([row(0), row(0)], []),
    ],
)
def test_the_later_of_identical_rows_is_held(tmp_path, rows, held):
    calls = calls_of(write(tmp_path / "calls.csv", rows))
    assert [place for place, call in enumerate(calls) if is_identical_row(call.raw)] == held
