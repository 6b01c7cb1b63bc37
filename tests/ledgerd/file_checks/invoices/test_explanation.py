"""Whatever an invoice says, the reasons add up to the difference."""

from decimal import Decimal
from fractions import Fraction

from hypothesis import given
from hypothesis import strategies as st

from ledgerd.file_checks.invoices.call_sums import CallSums
from ledgerd.file_checks.invoices.explanation import (
    InvoiceStyle,
    LineSums,
    ListedPrice,
    Reason,
    explain_lines,
    find_style,
    round_amount,
    round_reasons,
)
from ledgerd.file_checks.invoices.invoice_table import InvoiceLine
from ledgerd.file_checks.invoices.line_kinds import CALLS
from ledgerd.rating.decks.increments import COMMON_INCREMENTS

AMOUNTS = st.integers(-(10**9), 10**9)
LINES = st.builds(
    InvoiceLine,
    number=st.integers(1, 99),
    kind=st.just(CALLS),
    name=st.just("Germany"),
    prefixes=st.just(""),
    calls=st.none() | st.integers(-5, 10_000),
    seconds=st.none() | st.decimals(-1_000, 10**7, places=2),
    rate=st.none() | st.integers(0, 10**9),
    amount=AMOUNTS,
    currency=st.just("EUR"),
)


@st.composite
def call_sums(draw: st.DrawFn) -> CallSums:
    """Return sums that calls can have."""
    calls = draw(st.integers(0, 5_000))
    if not calls:
        return CallSums()
    seconds = draw(st.integers(calls, 600 * calls))
    billed, rate = seconds + draw(st.integers(0, 59 * calls)), draw(st.integers(0, 10**9))
    price = rate * billed // 600_000 + draw(st.integers(0, 100)) * calls
    unpriced = draw(st.sampled_from([0, 0, calls]))
    rounded = tuple(seconds + place * calls for place in range(len(COMMON_INCREMENTS)))
    return CallSums(calls, seconds, billed, rate * billed, 0 if unpriced else price, unpriced, rounded)


@given(st.lists(LINES, min_size=1, max_size=4), call_sums(), st.integers(2, 4))
def test_reasons_add_up(lines: list[InvoiceLine], known: CallSums, places: int) -> None:
    listed = [ListedPrice(known.worth // known.billed if known.billed else 0, "", 1, 1)]
    reasons = explain_lines(
        lines, known, listed, find_style([(LineSums.from_lines(lines), known)], Fraction(1), places)
    )
    total = sum(line.amount for line in lines) - known.price
    assert sum(reason.amount for reason in reasons) == total
    shown = round_reasons(reasons, round_amount(total, places), places)
    assert sum(reason.amount for reason in shown) == round_amount(total, places)
    assert all(reason.amount % 10 ** (4 - places) == 0 and reason.amount for reason in shown)


def test_rounding_remainder_does_not_change_invoiced_amounts() -> None:
    """What rounding leaves goes to a reason that was calculated."""
    credit, price = Reason("credit", -31_000, ""), Reason("price", 1_234, "")
    assert round_reasons([credit, price], -29_800, 2) == [credit, price._replace(amount=1_200)]
    assert round_reasons([credit], -30_900, 2) == [credit, Reason("rounding", 100, "amounts are rounded")]


def test_rounded_minutes_are_no_difference() -> None:
    """Ten calls of 90 s at 0.30 a minute, on two lines that each round 7.5 minutes up to 8."""
    lines = [InvoiceLine(at, CALLS, "Germany", "", 5, Decimal(480), 30_000_000, 24_000, "EUR") for at in (1, 2)]
    ours = CallSums(10, 900, 900, 900 * 30_000_000, 45_000, rounded=(900,) * len(COMMON_INCREMENTS))
    listed = [ListedPrice(30_000_000, "", 1, 1)]
    found = explain_lines(lines, ours, listed, InvoiceStyle(Fraction(60)))
    assert found == [Reason("rounding", 3_000, "amounts are rounded")]
    # With minutes to the second, it is a minute too much.
    found = explain_lines(lines, ours, listed, InvoiceStyle())
    assert found == [Reason("minutes", 3_000, "1.0 more minutes for the same number of calls")]
