"""Which calls belong to which lines, if a destination has several lines."""

from datetime import date

import pytest

from ledgerd.file_checks.invoices.call_sums import CallGroup, CallSums
from ledgerd.file_checks.invoices.invoice_table import InvoiceLine
from ledgerd.file_checks.invoices.line_groups import group_lines
from ledgerd.file_checks.invoices.line_kinds import CALLS


def line(number: int, days: tuple[int, int] | None = None, rate: int | None = None) -> InvoiceLine:
    """Return a line for calls to Germany. days: the first and the last one in December."""
    period = days and (date(2026, 12, days[0]), date(2026, 12, days[1]))
    return InvoiceLine(number, CALLS, "Germany", "", None, None, rate, 0, "EUR", period)


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        pytest.param(
            [line(1, (2, 5)), line(2, (6, 30))], [([1], [2, 5]), ([2], [6, 30]), ([], [1, 31])], id="parts of the month"
        ),
        pytest.param([line(1, (2, 5)), line(2, (5, 30))], [([1, 2], [1, 2, 5, 6, 30, 31])], id="a day in two lines"),
        pytest.param([line(1, (2, 5)), line(2)], [([1, 2], [1, 2, 5, 6, 30, 31])], id="a line without days"),
        pytest.param([line(1, rate=100), line(2, rate=200)], [([1], [1, 2, 5]), ([2], [6, 30, 31])], id="two prices"),
        pytest.param([line(1, rate=100), line(2)], [([1, 2], [1, 2, 5, 6, 30, 31])], id="a line without a price"),
        pytest.param(
            [line(1, rate=100), line(2, rate=300)], [([1], [1, 2, 5]), ([2], [6, 30, 31])], id="a price of no call"
        ),
    ],
)
def test_calls_belong_to_the_line_with_their_day_or_price(
    lines: list[InvoiceLine], expected: list[tuple[list[int], list[int]]]
) -> None:
    """Calls cost 100 until the fifth, and then 200."""
    calls = [
        CallGroup("ours", "", "Germany", 100 if day <= 5 else 200, date(2026, 12, day), "matched", CallSums(1))
        for day in (1, 2, 5, 6, 30, 31)
    ]
    groups = group_lines(lines, calls, ["Germany"])
    found = [([each.number for each in group.lines], [call.day.day for call in group.calls]) for group in groups]
    assert sorted(found) == sorted(expected)
