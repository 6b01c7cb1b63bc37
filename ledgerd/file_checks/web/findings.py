"""Formats a finished check for the page."""

from datetime import date, timedelta
from decimal import Decimal
from typing import Final, NamedTuple

import msgspec

from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.guesses import Guess
from ledgerd.file_checks.invoices.explanation import round_amount
from ledgerd.file_checks.invoices.line_check import shorten_list
from ledgerd.file_checks.verdict.assumptions import Assumption, mark_provisional
from ledgerd.file_checks.verdict.choices import Choices, add_options
from ledgerd.file_checks.verdict.report import Table
from ledgerd.file_checks.web.call_table import has_charges
from ledgerd.file_checks.web.checked_files import CheckedFiles, Line, Usage
from ledgerd.file_checks.web.controls import capitalise
from ledgerd.file_checks.web.messages import Answer, Chart, Figure, Findings, PageLine, PageTable, Question
from ledgerd.file_checks.web.wording import as_sentence, page_text, page_verdict
from ledgerd.rating.money import CALL_PLACES, TOTAL_PLACES

CHART_DESTINATIONS: Final = 10
FILLED_DAYS_MAX: Final = 400
"""Within a period up to this long, days without calls are shown too."""


class DayTotals(NamedTuple):
    """Both sides' answered calls on one day; the supplier's are zero without its call file."""

    day: date
    theirs: Usage
    ours: Usage


def to_decimal(units: int, decimals: int = TOTAL_PLACES) -> Decimal:
    """Return an amount in 10^-4 of the currency as a number, rounded half up."""
    return Decimal(round_amount(units, decimals)).scaleb(-CALL_PLACES).quantize(Decimal(1).scaleb(-decimals))


def format_amount(units: int, decimals: int = TOTAL_PLACES, *, has_sign: bool = False) -> str:
    """Return an amount with thousands separators. has_sign: a positive one has a plus sign."""
    amount = to_decimal(units, decimals)
    return f"{amount:+,}" if has_sign and amount else f"{amount:,}"


def format_minutes(seconds: int | None, *, has_sign: bool = False) -> str:
    """Return seconds as minutes with one decimal; empty for None."""
    return "" if seconds is None else f"{seconds / 60:{'+' if has_sign and seconds else ''},.1f}"


def total_seconds(checked: CheckedFiles) -> tuple[int, int]:
    """Return the duration of the supplier's lines, and of ours."""
    theirs, ours = (sum(getattr(line, side).seconds or 0 for line in checked.lines) for side in ("theirs", "ours"))
    return theirs, ours


def totals_by_day(checked: CheckedFiles) -> list[DayTotals]:
    """Return the totals of each day."""
    rows = checked.files.db.execute("""SELECT time::DATE, count(their_seconds), coalesce(sum(their_seconds), 0),
        coalesce(round(sum(their_amount)), 0)::BIGINT, count(seconds), coalesce(sum(seconds), 0),
        coalesce(sum(amount), 0) FROM page_call GROUP BY 1""").fetchall()
    days = {row[0]: DayTotals(row[0], Usage(*row[1:4]), Usage(*row[4:])) for row in rows}
    if checked.days is not None and (count := (checked.days[1] - checked.days[0]).days + 1) <= FILLED_DAYS_MAX:
        for day in (checked.days[0] + timedelta(days=offset) for offset in range(count)):
            days.setdefault(day, DayTotals(day, Usage(0, 0, 0), Usage(0, 0, 0)))
    return sorted(days.values())


def describe_findings(checked: CheckedFiles) -> Findings:
    """Return what the page shows."""
    report = checked.report
    provisional = [each for each in checked.assumptions if each.is_provisional]
    shown = {each.sentence() for each in provisional} | {reading.sentence() for reading in checked.readings}
    tables = [table for table in report.tables if table.rows]
    reconciliations = 2 if checked.has_invoice else 1
    calls_differ = checked.has_claim if checked.is_signed else any(line.differs for line in checked.lines)
    differs = calls_differ or checked.other_charges.disputed
    return Findings(
        title=report.title,
        verdict=page_verdict(report.verdict.removeprefix(mark_provisional("", provisional))),
        tone="provisional" if provisional else "bad" if differs else "good",
        figures=_figures(checked),
        questions=[_question(assumption, checked.choices) for assumption in provisional],
        notes=[page_text(note) for note in report.notes if note not in shown],
        settled=[page_text(text) for text in report.read if text not in shown],
        reconciliations=list(map(_page_table, tables[:reconciliations])),
        details=list(map(_page_table, tables[reconciliations:])),
        days=_day_chart(checked),
        destinations=_destination_chart(checked),
        lines_title="Invoice lines" if checked.has_invoice else "Destinations",
        line_names=_line_names(checked),
        lines=[_page_line(checked, line) for line in checked.lines],
        has_package=checked.has_letter,
        package_note=_package_note(checked),
        invoice_number=checked.invoice_number,
    )


def _page_table(table: Table) -> PageTable:
    return PageTable(table.title, list(table.names), list(map(list, table.rows)), table.text_columns)


def _question(assumption: Assumption, choices: Choices) -> Question:
    return Question(page_text(assumption.sentence(has_options=False)), answers_to(assumption.guess, choices))


def answers_to(guess: Guess, choices: Choices) -> list[Answer]:
    """Return the answers that confirm or replace a guess."""
    choices = msgspec.structs.replace(choices, memory_mib=0)
    answers = [Answer("Confirm as read", add_options(choices, guess.confirm))] if guess.confirm else []
    answers += [
        Answer(as_sentence(other.reading)[:-1], add_options(choices, other.options)) for other in guess.alternatives
    ]
    return answers


def _figures(checked: CheckedFiles) -> list[Figure]:
    differing = f"{sum(line.differs for line in checked.lines):,}"
    count = sum(bool(line.numbers or line.ours.calls or line.theirs.calls) for line in checked.lines)
    lines = Figure(f"{'Lines' if checked.has_invoice else 'Destinations'} that differ", differing, f"of {count:,}")
    if not checked.has_rates:
        theirs, ours = total_seconds(checked)
        return [
            Figure("Supplier's calls", format_minutes(theirs), "minutes"),
            Figure("Your calls", format_minutes(ours), "minutes"),
            Figure("Difference", format_minutes(theirs - ours, has_sign=True), "minutes"),
            lines,
        ]
    unit = checked.currency
    rated = f"{checked.currency} at rate deck prices".strip()
    label, note = {
        "Invoiced": ("Invoiced for calls", unit),
        "Charged": ("Charged by the supplier", unit),
        "Supplier": ("Supplier's calls", rated),
    }[checked.their_label]
    expected = format_amount(checked.amount_ours)
    favour = "" if not checked.difference else " against you" if checked.difference > 0 else " in your favour"
    return [
        Figure(label, format_amount(checked.amount_theirs), note),
        Figure("Signed amount", expected, unit) if checked.is_signed else Figure("Your calls", expected, rated),
        Figure("Difference", format_amount(checked.difference, has_sign=True), f"{unit}{favour}".strip()),
        lines,
    ]


def _chart_value(checked: CheckedFiles, usage: Usage) -> str:
    return format_amount(usage.amount) if checked.has_rates else format_minutes(usage.seconds or 0)


def _chart_unit(checked: CheckedFiles) -> str:
    return (checked.currency or "amount") if checked.has_rates else "minutes"


def _their_series(checked: CheckedFiles) -> str:
    if has_charges(checked.files):
        return "Supplier's charges"
    return "Supplier's calls at rate deck prices" if checked.has_rates else "Supplier's calls"


def _day_chart(checked: CheckedFiles) -> Chart:
    days = totals_by_day(checked)
    series = {"ours": "Your calls"}
    if "theirs" in checked.files.sides:
        series["theirs"] = _their_series(checked)
    values = [[_chart_value(checked, getattr(day, side)) for side in series] for day in days]
    labels = [day.day.isoformat() for day in days]
    note = f"Days are in {checked.zone}."
    return Chart("By day", _chart_unit(checked), list(series.values()), labels, values, note)


def _destination_chart(checked: CheckedFiles) -> Chart:
    totals: dict[str, tuple[Usage, ...]] = {}
    for line in checked.lines:
        if line.numbers or line.ours.calls or line.theirs.calls:
            sides = zip(totals.get(line.name, (Usage(0, 0, 0),) * 2), (line.ours, line.theirs), strict=True)
            totals[line.name] = tuple(
                Usage(None, (a.seconds or 0) + (b.seconds or 0), a.amount + b.amount) for a, b in sides
            )
    names = sorted(
        totals, key=lambda name: max((side.amount, side.seconds or 0) for side in totals[name]), reverse=True
    )
    labels = names[:CHART_DESTINATIONS]
    return Chart(
        title="By destination",
        unit=_chart_unit(checked),
        series=["Your calls", "Invoice" if checked.has_invoice else _their_series(checked)],
        labels=labels,
        values=[[_chart_value(checked, side) for side in totals[name]] for name in labels],
        note=f"The {len(labels)} largest of {len(names):,}." if len(names) > len(labels) else "",
    )


def _line_names(checked: CheckedFiles) -> list[str]:
    whose = "Invoiced" if checked.has_invoice else "Supplier's"
    figures = ["calls", "minutes", *([checked.currency or "amount"] if checked.has_rates else [])]
    return ["Destination", *(f"{side} {figure}" for figure in figures for side in (whose, "Your")), "Difference"]


def _page_line(checked: CheckedFiles, line: Line) -> PageLine:
    sides = (line.theirs, line.ours)
    decimals = checked.decimals
    cells = ["" if side.calls is None else f"{side.calls:,}" for side in sides]
    cells += [format_minutes(side.seconds) for side in sides]
    if checked.has_rates:
        cells += [format_amount(side.amount, decimals) for side in sides]
        cells.append(format_amount(line.difference, decimals, has_sign=True))
    else:
        cells.append(format_minutes((line.theirs.seconds or 0) - (line.ours.seconds or 0), has_sign=True))
    numbers = shorten_list(list(map(str, line.numbers)), ", ")
    return PageLine(
        name=line.name or "All calls",
        numbers=numbers and f"line{'s' * (len(line.numbers) > 1)} {numbers}",
        cells=cells,
        reasons=describe_reasons(line, decimals),
        has_calls=bool(line.ours.calls or (line.theirs.calls and "theirs" in checked.files.sides)),
    )


def describe_reasons(line: Line, decimals: int) -> list[str]:
    """Return the reasons for a line's difference, with their amounts if there are several."""
    amounts = [f" ({format_amount(reason.amount, decimals, has_sign=True)})" for reason in line.reasons]
    return [
        capitalise(reason.text) + (amount if len(amounts) > 1 and reason.amount else "")
        for reason, amount in zip(line.reasons, amounts, strict=True)
    ]


def _package_note(checked: CheckedFiles) -> str:
    if not checked.has_letter:
        return "No letter can be written, because the files may not describe the same calls. See the open questions."
    differing = format_count(len(checked.disputed), "line" if checked.has_invoice else "destination")
    charges = checked.other_charges
    if charges.disputed:
        claim, excess = (f"{format_amount(units)} {checked.currency}" for units in (checked.claim, charges.disputed))
        note = f"The letter disputes {claim}" + (f", of which {excess} is" if checked.has_claim else "")
        note += " for other charges."
    elif checked.has_claim:
        amount = f"{format_amount(checked.difference)} {checked.currency}".strip()
        note = f"The letter disputes the net difference of {amount}. The package includes the calls for {differing}."
    elif checked.is_signed:
        note = "There is nothing to dispute: the invoice does not exceed the signed amount."
    elif checked.disputed:
        note = f"The letter does not claim an amount. It asks the supplier to review {differing}."
    else:
        agreeing = "amounts" if any(line.differs for line in checked.lines) else "records"
        scope = " for calls" if charges.fees is None and charges.describe() else ""
        rounding = ", apart from rounding" if checked.difference else ""
        note = f"There is nothing to dispute{scope}: the {agreeing} agree{rounding}."
    if charges.is_open:
        note += " It leaves out the other charges, unless you confirm that they were not agreed."
    return note + (" It states that the figures are provisional." if checked.open_subjects else "")
