"""Record numbers are missing only where one counter plainly had them."""

from itertools import groupby

import pytest

from ledger.util.time_units import MINUTE_MS
from ledgerd.carrier.mediation.sources.gaps.number_gaps import find_number_gaps
from ledgerd.cdr.files.file_summary import NumberRun, RecordNumbers


def file_with(numbers, minute_of=lambda number: number):
    groups = ([number for _, number in own] for _, own in groupby(enumerate(sorted(numbers)), lambda p: p[1] - p[0]))
    runs = [NumberRun(own[0], own[-1], *(minute_of(n) * MINUTE_MS for n in (own[0], own[-1]))) for own in groups]
    times_ms = [minute_of(number) * MINUTE_MS for number in numbers]
    return RecordNumbers(
        column="id",
        rows=len(times_ms),
        breaks=len(runs) - 1,
        from_ms=min(times_ms),
        until_ms=max(times_ms) + 1,
        longest_ms=10 * MINUTE_MS,
        runs=runs,
    )


FIRST = file_with(range(200))


@pytest.mark.parametrize(
    ("files", "gaps"),
    [
        pytest.param([FIRST, file_with(range(200, 400))], [], id="complete"),
        pytest.param([FIRST, file_with(range(400, 600))], [(200, 399)], id="a file is missing"),
        pytest.param([file_with({*range(200)} - {77})], [(77, 77)], id="one row"),
        pytest.param([file_with({*range(200)} - {3, 195})], [], id="calls of the files before and after"),
        pytest.param([file_with({*range(200)} - {195}), file_with([195, *range(200, 400)])], [], id="interleaved"),
        pytest.param([file_with(range(0, 400, 2))], [], id="a filter"),
        pytest.param([FIRST, file_with(range(250), lambda n: n + 200)], [], id="each file begins again"),
        pytest.param([FIRST, file_with({*range(200)} - {77}, lambda n: n + 200)], [(77, 77)], id="and lacks a row"),
        pytest.param([file_with([*range(900, 1_000), *range(99)], lambda n: (n + 100) % 1_000)], [], id="wraps"),
        pytest.param([FIRST, file_with(range(900, 1_100), lambda n: n - 900)], [], id="a second switch"),
        pytest.param([FIRST, file_with(range(10**6, 10**6 + 200), lambda n: n - 10**6 + 200)], [], id="a jump"),
    ],
)
def test_gaps(files, gaps):
    assert [(gap.first, gap.last) for gap in find_number_gaps(files)] == gaps
