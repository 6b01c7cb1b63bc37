"""Shows a comparison as text tables, a printable page, a workbook and CSV.

Amounts are text with all decimals, or numbers in the workbook. Text from the files never becomes a formula or markup.
"""

from __future__ import annotations

import csv
from collections.abc import Iterable, Sequence
from decimal import Decimal
from pathlib import Path
from typing import IO, Final

from ledgerd.settlement.comparison.comparison import CallDifference, Comparison, OutcomeTotals
from ledgerd.settlement.comparison.notes import comparison_notes
from ledgerd.settlement.money import CALL_PLACES, format_price, format_total
from ledgerd.settlement.reading.report import Report, Table, render_report_html
from ledgerd.settlement.workbooks import MONEY, TEXT_STAYS_TEXT, write_sheet

SHOWN_ROWS: Final = 12
PAGE_ROWS: Final = 24
"""Number of destinations, and of calls, that the page shows on a screen."""
SHEET_ROWS_MAX: Final = 1_000_000
"""An Excel sheet has 1,048,576 rows."""

OUTCOME_WORDS: Final = {
    "matched": "match",
    "differs": "differ",
    "only_ours": "only ours",
    "only_theirs": "only theirs",
    "duplicate_ours": "repeated, ours",
    "duplicate_theirs": "repeated, theirs",
}
DIFFERENCE_COLUMNS: Final = (
    "outcome", "why", "start", "called", "destination", "seconds_ours", "seconds_theirs", "amount_ours",
    "amount_theirs", "difference", "call_id_ours", "call_id_theirs",
)  # fmt: skip
DESTINATION_COLUMNS: Final = (
    "destination", "calls_ours", "calls_theirs", "seconds_ours", "seconds_theirs", "amount_ours", "amount_theirs",
    "difference",
)  # fmt: skip
_FORMULA: Final = ("=", "+", "-", "@", "\t", "\r")


def describe_clock_offset(comparison: Comparison) -> str:
    """Return the clock offset as a sentence."""
    clocks = comparison.clocks
    ahead_ms = clocks.median_ms
    if not clocks.pairs or abs(ahead_ms) < 500:
        return "The clocks agree." if clocks.pairs else "The clocks could not be compared."
    far = f"{abs(ahead_ms) / 1000:,.1f} s {'ahead of' if ahead_ms > 0 else 'behind'}"
    least, most = clocks.range_ms
    changes = f" ({least / 1000:+,.0f} to {most / 1000:+,.0f} s within the file)" if most - least > 2_000 else ""
    return f"Their clock is {far} ours{changes}: taken off before calls were matched."


def report_tables(comparison: Comparison, rows: int = SHOWN_ROWS) -> list[Table]:
    """Return the tables of totals, outcomes, destinations and calls; the last two have at most ``rows`` rows."""
    currency = comparison.price_list.currency
    tables = [_totals_table(comparison), _outcomes_table(comparison.outcomes(), currency)]
    destinations = [
        (
            one.destination or "(no price)",
            *_format_counts(one.calls_ours, one.calls_theirs),
            *_format_counts(one.seconds_ours, one.seconds_theirs),
            *_format_amounts(one.price_ours, one.price_theirs),
        )
        for one in comparison.destinations()[:rows]
    ]
    if comparison.price_list.lengths:
        names = ("destination", "calls ours", "theirs", "seconds ours", "theirs", *_amount_names(currency))
        tables.append(Table("Destinations, by difference", names, destinations))
    tables.append(calls_table(comparison.differences(rows), currency))
    return tables


def calls_table(calls: Iterable[CallDifference], currency: str) -> Table:
    """Return a table of calls that differ or are missing in one file."""
    columns = ("what", "start (UTC, our clock)", "called", "destination", "s ours", "theirs", *_amount_names(currency))
    title = "Calls that do not match, the most expensive first"
    return Table(title, columns, [_difference_cells(call) for call in calls], 4)


def _totals_table(comparison: Comparison) -> Table:
    summary, outcomes = comparison.summary, comparison.outcomes()
    both = outcomes[0].calls + outcomes[1].calls
    calls = both + summary.only_ours, both + summary.only_theirs
    price = sum(outcome.price_ours for outcome in outcomes), sum(outcome.price_theirs for outcome in outcomes)
    answered = comparison.count_answered()
    rows: list[tuple[str, ...]] = [
        ("calls", *_format_counts(*calls), _format_difference(calls[1] - calls[0])),
        ("answered calls", *_format_counts(*answered), _format_difference(answered[1] - answered[0])),
        (
            "seconds",
            *_format_counts(summary.seconds_ours, summary.seconds_theirs),
            _format_difference(summary.seconds_theirs - summary.seconds_ours),
        ),
    ]
    if comparison.price_list.lengths:
        rows.append((f"amount, {summary.currency}".rstrip(", "), *_format_amounts(*price)))
    return Table("", ("", "ours", "theirs", "difference"), rows)


def _outcomes_table(outcomes: Sequence[OutcomeTotals], currency: str) -> Table:
    rows = []
    for one in outcomes:
        rows.append((OUTCOME_WORDS[one.outcome], f"{one.calls:,}", *_format_amounts(one.price_ours, one.price_theirs)))
        if one.unanswered and one.outcome.startswith("only"):
            rows.append(("of these, not answered", f"{one.unanswered:,}", *_format_amounts(0, 0)))
    return Table("", ("", "calls", *_amount_names(currency)), rows)


def _amount_names(currency: str) -> tuple[str, str, str]:
    return f"{currency} ours", "theirs", "difference"


def _format_counts(*values: int) -> tuple[str, ...]:
    return tuple(f"{value:,}" for value in values)


def _format_amounts(ours: int, theirs: int) -> tuple[str, str, str]:
    """Return the cells for two amounts and their difference."""
    return format_total(ours), format_total(theirs), with_plus_sign(format_total(theirs - ours))


def with_plus_sign(amount: str) -> str:
    """Return an amount with a plus sign if it is positive."""
    value = Decimal(amount)
    return f"+{amount}" if value > 0 else amount if value else amount.removeprefix("-")


def _format_difference(value: int) -> str:
    return f"{value:+,}" if value else "0"


def _difference_cells(call: CallDifference) -> tuple[str, ...]:
    what = OUTCOME_WORDS[call.outcome] + (f": {call.why}" if call.why else "")
    seconds = ("-" if value is None else f"{value:,}" for value in (call.seconds_ours, call.seconds_theirs))
    amounts = ("-" if value is None else format_price(value) for value in (call.price_ours, call.price_theirs))
    difference = with_plus_sign(format_price(call.price_difference))
    return what, call.start[:19].replace("T", " "), call.called, call.destination, *seconds, *amounts, difference


# -- files -----------------------------------------------------------------------------------------------------------


def escape_formula(value: str) -> str:
    """Escape a text so that no spreadsheet reads it as a formula."""
    return f"'{value}" if value.startswith(_FORMULA) else value


def write_differences_csv(comparison: Comparison, file: IO[str]) -> int:
    """Write the calls that do not match as CSV, and return their number.

    These are calls that differ, calls that only one carrier's file has, and repeated rows.
    """
    writer = csv.writer(file)
    writer.writerow(DIFFERENCE_COLUMNS)
    count = 0
    for difference in comparison.differences():
        count += 1
        safe = difference._replace(
            destination=escape_formula(difference.destination),
            call_id_ours=escape_formula(difference.call_id_ours),
            call_id_theirs=escape_formula(difference.call_id_theirs),
        )
        writer.writerow(_difference_values(safe))
    return count


def _difference_values(call: CallDifference) -> tuple[object, ...]:
    """Return the values of a call in the order of DIFFERENCE_COLUMNS, with amounts as decimal numbers."""
    return *call[:7], *map(_decimal_amount, (call.price_ours, call.price_theirs, call.price_difference)), *call[9:]


def _decimal_amount(units: int | None) -> Decimal | None:
    """Return a price, given in 10^-4 of the currency, as a decimal number."""
    return None if units is None else Decimal(units).scaleb(-CALL_PLACES)


def render_comparison_html(comparison: Comparison, title: str) -> str:
    """Return the comparison as an HTML page."""
    notes, tables = comparison_notes(comparison), report_tables(comparison, PAGE_ROWS)
    return render_report_html(Report(title, describe_clock_offset(comparison), tables, notes, ()))


def write_comparison_workbook(comparison: Comparison, path: Path) -> None:
    """Write an Excel workbook with the summary, all destinations, and the calls that differ or are missing."""
    import xlsxwriter

    with xlsxwriter.Workbook(str(path), {**TEXT_STAYS_TEXT, "constant_memory": True}) as book:
        sheet, money = book.add_worksheet("Summary"), book.add_format({"num_format": MONEY})
        sheet.set_column(0, 0, 24)
        for row, (name, value) in enumerate(comparison.summary._asdict().items()):
            is_amount = name.startswith("amount")
            sheet.write_row(row, 0, [name, Decimal(value) if is_amount else value], money if is_amount else None)
        for row, note in enumerate(
            [comparison.title, describe_clock_offset(comparison), *comparison_notes(comparison)],
            len(comparison.summary) + 1,
        ):
            sheet.write_string(row, 0, note)
        destinations = (
            (
                *destination[:5],
                *map(
                    _decimal_amount,
                    (
                        destination.price_ours,
                        destination.price_theirs,
                        destination.price_theirs - destination.price_ours,
                    ),
                ),
            )
            for destination in comparison.destinations()
        )
        write_sheet(book, "Destinations", DESTINATION_COLUMNS, destinations)
        differences = map(_difference_values, comparison.differences(SHEET_ROWS_MAX))
        write_sheet(book, "Differences", DIFFERENCE_COLUMNS, differences)
