"""Shows a comparison as text tables, a printable page, a workbook and CSV.

Amounts are text with all decimals, or numbers in the workbook. Text from the files never becomes a formula or markup.
"""

import csv
from collections.abc import Callable, Iterable, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import cached_property
from pathlib import Path
from typing import IO, Any, Final
from zoneinfo import ZoneInfo

from ledger.errors import ConfigError, InputError
from ledger.texts import Setting, Text
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.table_file import Files
from ledgerd.base.tables.time_columns import format_utc
from ledgerd.base.tables.workbooks import MONEY, TEXT_STAYS_TEXT, add_sheet, escape_formula, write_sheet
from ledgerd.file_checks.calls.comparison import CallDifference, Comparison, OutcomeTotals
from ledgerd.file_checks.calls.notes import comparison_notes, describe_files
from ledgerd.file_checks.calls.supplier_charges import ChargeTotals, WrongCharge
from ledgerd.file_checks.verdict.assumptions import Totals, mark_provisional, price_guesses
from ledgerd.file_checks.verdict.choices import Choices, add_options
from ledgerd.file_checks.verdict.reconciliation import INBOUND
from ledgerd.file_checks.verdict.report import Report, Table, assumption_sentences, reconciliation_table
from ledgerd.rating.money import CALL_PLACES, format_price, format_total
from ledgerd.rating.periods import parse_period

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
CHARGE_COLUMNS: Final = (
    "start", "called", "destination", "seconds", "billed_seconds", "deck_seconds", "amount_charged", "amount_theirs",
)  # fmt: skip


def describe_clock_offset(comparison: Comparison) -> str:
    """Return the clock offset as a sentence."""
    clocks = comparison.clocks
    ahead_ms = clocks.median_ms
    if not clocks.pairs or abs(ahead_ms) < 500:
        return "The clocks agree." if clocks.pairs else "The clocks could not be compared."
    far = f"{abs(ahead_ms) / 1000:,.1f} s {'ahead of' if ahead_ms > 0 else 'behind'}"
    least, most = clocks.range_ms
    changes = f" ({least / 1000:+,.0f} to {most / 1000:+,.0f} s over the period)" if most - least > 2_000 else ""
    return f"Their clock is {far} ours{changes}. This was corrected before matching."


class ComparisonReport:
    """A comparison with its priced assumptions, and everything that is reported about it. Close it when done.

    Attributes:
        comparison: the calls.
        assumptions: each guess with its most expensive alternative, the provisional ones first.
    """

    def __init__(
        self,
        ours: Files,
        theirs: Files,
        price_list: Files | None,
        choices: Choices,
        *,
        has_details: bool = False,
        source_notes: Sequence[str] = (),
        has_their_period: bool = False,
    ) -> None:
        """Compare the files, and again for each guess that they leave open. Raises ConfigError.

        source_notes: what is missing or uncertain in files that were made from a capture or a database.
        has_their_period: without a period, compare only the days from their first to their last answered call.
        """
        self._source_notes = source_notes
        self._period = choices.period

        def evaluate(other: Choices) -> Totals:
            with _compare(ours, theirs, price_list, other) as comparison:
                return comparison.totals()

        self.comparison = comparison = _compare(ours, theirs, price_list, choices, has_details=has_details)
        try:
            if has_their_period and not choices.period:
                first, last = _their_days(comparison)
                comparison.choices = add_options(comparison.choices, {"period": f"{first}..{last}"})
                _restrict_to_days(comparison, first, last)
            _check_has_calls(comparison)
            self.assumptions = price_guesses(comparison.guesses(), comparison.choices, comparison.totals(), evaluate)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Delete the temporary files."""
        self.comparison.close()

    @cached_property
    def verdict(self) -> str:
        """Return the result in a sentence or two."""
        comparison = self.comparison
        summary = comparison.summary
        ours, theirs, *_ = comparison.totals().amounts.values()
        odd = summary.differs + summary.only_ours + summary.only_theirs
        noun = "call"
        compared = summary.matched + odd
        lone_attempts = sum(each.unanswered for each in comparison.outcomes() if each.outcome.startswith("only_"))
        matched_attempts, differing_attempts = comparison.count_paired_attempts()
        if lone_attempts > matched_attempts + differing_attempts:
            # Most attempts have no counterpart, so one of the files lists only answered calls, or hardly any others.
            noun = "answered call"
            odd -= lone_attempts + differing_attempts
            compared -= lone_attempts + differing_attempts + matched_attempts
        calls = format_count(compared, noun)
        matches = f"{odd:,} of {calls} {'does' if odd == 1 else 'do'} not match" if odd else f"every {noun} matches"
        if not compared:
            matches = "no answered calls were compared"
        if self._period:
            matches += f" in {self._period}"
        if filters := _list_filters(comparison):
            matches += f", with the {'filter' if len(filters) == 1 else 'filters'} {', '.join(filters)}"
        if not comparison.price_list.lengths:
            gap = f"{abs(theirs - ours):,} s {'longer' if theirs > ours else 'shorter'} than"
            return mark_provisional(
                f"Their calls are {gap if theirs != ours else 'as long as'} ours; {matches}.", self.assumptions
            )
        verdict = f"According to the rate deck, their calls cost {self._compared(theirs, ours)} ours; {matches}."
        total = comparison.charges.total() if comparison.charges else None
        if total is not None and total.wrong and total.charge is not None:
            charges = f"They charge {self._compared(total.charge, total.price)} the rate deck price of the same calls."
            verdict = f"{charges} {verdict}"
        elif total is not None and total.wrong:
            wrong = format_count(total.wrong, "call")
            verdict = f"Their billed duration does not follow the rate deck's increments for {wrong}. {verdict}"
        return mark_provisional(verdict, self.assumptions)

    def _compared(self, amount: int, other: int) -> str:
        """Return ``12.00 EUR, 2.00 more than``."""
        text = format_total(amount)
        gap = Decimal(format_total(amount)) - Decimal(format_total(other))
        relation = f"{abs(gap)} {'more' if gap > 0 else 'less'} than" if gap else "the same as"
        return f"{f'{text} {self.comparison.price_list.currency}'.strip()}, {relation}"

    @cached_property
    def notes(self) -> list[str | Text]:
        """Return the open assumptions, and what else is unusual."""
        provisional = assumption_sentences(self.assumptions, is_provisional=True)
        return [*provisional, *self._source_notes, *comparison_notes(self.comparison)]

    def to_report(self, rows: int = SHOWN_ROWS) -> Report:
        """Return the report, with at most ``rows`` destinations and calls in each table."""
        comparison = self.comparison
        tables = [reconciliation_table(comparison.reconciliations()), *report_tables(comparison, rows)]
        settled = assumption_sentences(self.assumptions, is_provisional=False)
        read: list[str | Text] = [*describe_files(comparison), *settled, describe_clock_offset(comparison)]
        return Report(comparison.title, self.verdict, tables, self.notes, read)

    def to_json(self) -> dict[str, Any]:
        """Return the figures for ``--json``."""
        comparison = self.comparison
        charge = self.comparison.amount_charged
        reconciliations = zip(comparison.sides, comparison.reconciliations(), strict=True)
        return comparison.summary._asdict() | {
            "amount_charged": None if charge is None else format_total(charge),
            "charged_differently": comparison.charges.total().wrong if comparison.charges else None,
            "verdict": self.verdict,
            "provisional": any(assumption.is_provisional for assumption in self.assumptions),
            "reconciliation": {name: reconciliation.to_json() for name, reconciliation in reconciliations},
            "assumptions": [assumption.to_json() for assumption in self.assumptions],
            "read": describe_files(comparison),
            "notes": list(map(str, self.notes)),
        }


def _compare(
    ours: Files, theirs: Files, price_list: Files | None, choices: Choices, *, has_details: bool = False
) -> Comparison:
    """Return the comparison of the calls in ``choices.period``, whose days are those of the user's time zone."""
    ends = [parse_period(end, Setting("period")) for end in choices.period.split("..", 1)] if choices.period else None
    days = (ends[0][0], ends[-1][1]) if ends else None
    comparison = Comparison(ours, theirs, price_list, choices, has_details=has_details)
    if days is not None:
        _restrict_to_days(comparison, *days)
    return comparison


def _list_filters(comparison: Comparison) -> list[str]:
    """Return the conditions by which calls were selected, apart from the period."""
    choices = comparison.choices
    ours, _theirs = comparison.reconciliations()
    if choices.direction == INBOUND or ours.part(INBOUND).rows:
        return [*choices.where, f"direction={choices.direction or 'outbound'}"]
    return list(choices.where)


def _check_has_calls(comparison: Comparison) -> None:
    """Raise InputError if neither file has a call to compare, because nothing could then differ."""
    summary = comparison.summary
    if summary.matched or summary.differs or summary.only_ours or summary.only_theirs:
        return
    if period := comparison.choices.period:
        hint = "Choose a period that the files cover"
        raise InputError("neither file has calls in the period", where=Setting("period"), actual=period, hint=hint)
    raise InputError("neither file has calls that can be compared", hint="Check the columns of both files")


def _restrict_to_days(comparison: Comparison, first: date, last: date) -> None:
    zone = ZoneInfo(comparison.choices.timezone or "UTC")
    start, end = (datetime.combine(day, time(), zone) for day in (first, last + timedelta(days=1)))
    comparison.restrict_to_period(int(start.timestamp()) * 1000, int(end.timestamp()) * 1000)


def _their_days(comparison: Comparison) -> tuple[date, date]:
    """Return the days of their first and last answered call, by our record or else our clock. Raises ConfigError."""
    their_time = comparison.clocks.to_our_clock_sql("answer_ms")
    first_ms, last_ms = comparison.first_row(f"""SELECT min(time), max(time) FROM (
        SELECT coalesce(ours.answer_ms, answered.time) AS time
        FROM (SELECT row, {their_time} AS time FROM theirs WHERE answer_ms IS NOT NULL) answered
        LEFT JOIN pair ON pair.theirs = answered.row LEFT JOIN ours ON ours.row = pair.ours)""")
    if first_ms is None:
        raise ConfigError("the file contains no answered calls", where=comparison.sides["theirs"].file.file)
    zone = ZoneInfo(comparison.choices.timezone or "UTC")
    return datetime.fromtimestamp(first_ms // 1000, zone).date(), datetime.fromtimestamp(last_ms // 1000, zone).date()


def report_tables(comparison: Comparison, rows: int = SHOWN_ROWS) -> list[Table]:
    """Return the tables of totals, outcomes, destinations, calls and charges; lists have at most ``rows`` rows."""
    currency = comparison.price_list.currency
    outcomes = _outcomes_table(comparison.outcomes(), currency)
    calls = calls_table(comparison.differences(rows), currency)
    if not comparison.price_list.lengths:
        # The amounts, in the last three columns, would all be zero.
        return [
            _totals_table(comparison),
            _without_columns(outcomes, -3, -2, -1),
            _without_columns(calls, 3, -3, -2, -1),
        ]
    destinations = [
        (
            total.destination or "(unnamed or no rate)",
            *_format_counts(total.calls_ours, total.calls_theirs, total.seconds_ours, total.seconds_theirs),
            *_format_amounts(total.price_ours, total.price_theirs),
        )
        for total in comparison.destinations()[:rows]
    ]
    names = ("destination", "our calls", "theirs", "our seconds", "theirs", *_amount_names(currency))
    tables = [_totals_table(comparison), outcomes, Table("Destinations, largest difference first", names, destinations)]
    return [*tables, calls, *_charge_tables(comparison, rows)]


def _without_columns(table: Table, *places: int) -> Table:
    dropped = {place % len(table.names) for place in places}
    names, *rows = ([cell for at, cell in enumerate(row) if at not in dropped] for row in (table.names, *table.rows))
    return Table(table.title, names, rows, table.text_columns - sum(place < table.text_columns for place in dropped))


def _charge_tables(comparison: Comparison, rows: int) -> list[Table]:
    """Return the destinations and calls for which the supplier charges or bills something else than the deck gives."""
    charges = comparison.charges
    if charges is None:
        return []
    names = (
        "billed seconds",
        "per deck",
        f"charged {comparison.price_list.currency}".strip(),
        "per deck",
        "difference",
    )

    def cells(billed: ChargeTotals | WrongCharge, format_amount: Callable[[int], str]) -> tuple[str, ...]:
        charge = billed.charge or 0
        price = billed.price or 0
        amounts = format_amount(charge), format_amount(price), with_plus_sign(format_amount(charge - price))
        return *_format_counts(billed.billed_s or 0, billed.deck_s or 0), *amounts

    destinations = [
        (total.destination, *_format_counts(total.calls, total.wrong), *cells(total, format_total))
        for total in charges.by_destination()[:rows]
    ]
    calls = [
        (_format_start(format_utc(call.start_ms)), str(call.called), f"{call.seconds:,}", *cells(call, format_price))
        for call in charges.wrong_calls(rows)
    ]
    unknown = [*(() if charges.has_billed else (-5, -4)), *(() if charges.has_charges else (-3, -2, -1))]
    title = "Their charges compared with the rate deck"
    return [
        _without_columns(Table(title, ("destination", "calls", "differing", *names), destinations), *unknown),
        _without_columns(Table(f"{title}, by call", ("start", "called", "seconds", *names), calls, 2), *unknown),
    ]


def _format_start(start: str) -> str:
    return start[:19].replace("T", " ")


def calls_table(calls: Iterable[CallDifference], currency: str) -> Table:
    """Return a table of calls that differ or are missing in one file."""
    columns = ("outcome", "start (UTC)", "called", "destination", "our seconds", "theirs", *_amount_names(currency))
    title = "Calls that do not match, largest difference first"
    return Table(title, columns, [_difference_cells(call) for call in calls], 4)


def _totals_table(comparison: Comparison) -> Table:
    summary = comparison.summary
    outcomes = comparison.outcomes()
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
    if (charge := comparison.amount_charged) is not None:
        gap = with_plus_sign(format_total(charge - price[0])) if comparison.price_list.lengths else ""
        rows.append(("charged in their file", "", format_total(charge), gap))
    return Table("Totals", ("", "ours", "theirs", "difference"), rows)


def _outcomes_table(outcomes: Sequence[OutcomeTotals], currency: str) -> Table:
    rows = []
    for one in (outcome for outcome in outcomes if outcome.calls):
        rows.append((OUTCOME_WORDS[one.outcome], f"{one.calls:,}", *_format_amounts(one.price_ours, one.price_theirs)))
        if one.unanswered and one.outcome.startswith("only"):
            rows.append(("of which unanswered", f"{one.unanswered:,}", *_format_amounts(0, 0)))
    return Table("Calls by outcome", ("", "calls", *_amount_names(currency)), rows)


def _amount_names(currency: str) -> tuple[str, str, str]:
    return f"our {currency or 'amount'}", "theirs", "difference"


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
    return what, _format_start(call.start), call.called, call.destination, *seconds, *amounts, difference


# -- files -----------------------------------------------------------------------------------------------------------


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


def write_comparison_workbook(result: ComparisonReport, path: Path) -> None:
    """Write an Excel workbook with the summary, the reconciliation, all destinations, and the calls that differ."""
    import xlsxwriter

    comparison = result.comparison
    report = result.to_report(1)
    with xlsxwriter.Workbook(str(path), {**TEXT_STAYS_TEXT, "constant_memory": True}) as book:
        sheet = add_sheet(book, "Summary")
        money = book.add_format({"num_format": MONEY})
        sheet.set_column(0, 0, 24)
        figures = comparison.summary._asdict()
        charge = comparison.amount_charged
        figures |= {} if charge is None else {"amount_charged": format_total(charge)}
        for row, (name, value) in enumerate(figures.items()):
            is_amount = name.startswith("amount")
            sheet.write_row(row, 0, [name, Decimal(value) if is_amount else value], money if is_amount else None)
        for row, note in enumerate([report.title, report.verdict, *report.notes, *report.read], len(figures) + 1):
            sheet.write_string(row, 0, str(note))
        destinations = (
            (*total[:5], *map(_decimal_amount, (*total[5:], total.price_theirs - total.price_ours)))
            for total in comparison.destinations()
        )
        write_sheet(book, "Destinations", DESTINATION_COLUMNS, destinations)
        differences = map(_difference_values, comparison.differences(SHEET_ROWS_MAX))
        write_sheet(book, "Differences", DIFFERENCE_COLUMNS, differences)
        parts = ((file.file, *part) for file in comparison.reconciliations() for part in file.parts)
        write_sheet(book, "Reconciliation", ("file", "heading", "rows", "seconds"), parts)
        if comparison.charges is not None and (wrong := comparison.charges.wrong_calls(SHEET_ROWS_MAX)):
            charges = (
                (format_utc(call.start_ms), str(call.called), *call[2:6], *map(_decimal_amount, call[6:]))
                for call in wrong
            )
            write_sheet(book, "Charges", CHARGE_COLUMNS, charges)
