"""Checks that an invoice and our calls describe the same traffic: enough of each must have a counterpart."""

from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import date
from itertools import islice
from typing import Final, NamedTuple

from ledger.texts import Setting, Text
from ledgerd.base.tables.guesses import Guess
from ledgerd.file_checks.calls.doubts import TRAFFIC
from ledgerd.file_checks.invoices.call_sums import CallSums
from ledgerd.file_checks.invoices.document import Document
from ledgerd.file_checks.invoices.electronic.documents import ElectronicDocuments
from ledgerd.file_checks.invoices.evidence import PLAUSIBLE_PRICE_RATIOS
from ledgerd.file_checks.invoices.invoice_table import InvoiceLine
from ledgerd.file_checks.invoices.line_groups import LineGroup
from ledgerd.rating.decks.destination_names import country_codes_of

SHARE_MIN: Final = 0.5
"""The share of each side that must have a counterpart."""
COMPLETE_SHARE: Final = 0.9
"""If this share of our calls is invoiced, and they span the period, the invoice may add many calls of its own."""
ADDED_SHARE_MIN: Final = 0.1
"""The share of such an invoice that must have a counterpart."""
SAMPLE_ROWS: Final = 500
NAMES_MAX: Final = 3


class Counterparts(NamedTuple):
    """The shares of both sides that the other one has too."""

    invoice: float
    ours: float


def invoiced_countries(document: Document | ElectronicDocuments) -> tuple[str, ...]:
    """Return the calling codes of the countries that the rows of an invoice name, the most frequent first."""
    if isinstance(document, Document):
        rows = (row.cells for section in document.sections for row in section.rows if row.numbers)
    else:
        rows = ((item.name, item.description) for invoice in document.invoices for item in invoice.items)
    cells = (cell for row in islice(rows, SAMPLE_ROWS) for cell in row if cell[:1].isalpha())
    return tuple(code for code, _ in Counter(code for cell in cells for code in country_codes_of(cell)).most_common())


def measure_counterparts(groups: Sequence[LineGroup], confirmed: Sequence[str]) -> Counterparts:
    """Compare the minutes of each group of lines, or else its calls or amounts. confirmed: as ``include_lines``."""
    lines = [line for group in groups for line in group.lines]
    measure = "seconds" if any(line.seconds for line in lines) else "calls" if any(line.calls for line in lines) else ""
    invoiced = ours = invoiced_matched = ours_matched = 0.0
    for group in groups:
        billed = sum(_size(line, measure) for line in group.lines)
        least, most = _size_range(group.sums("ours"), measure)
        named = sum(_size(line, measure) for line in group.lines if _is_confirmed(line, confirmed))
        invoiced = invoiced + billed
        invoiced_matched = invoiced_matched + min(billed, most + named)
        ours = ours + least
        ours_matched = ours_matched + min(billed, least)
    return Counterparts(invoiced_matched / invoiced if invoiced else 1, ours_matched / ours if ours else 1)


def _size(line: InvoiceLine, measure: str) -> float:
    return abs(float((line.seconds if measure == "seconds" else line.calls if measure else line.amount) or 0))


def _size_range(sums: CallSums, measure: str) -> tuple[float, float]:
    """Return the least and the most that a supplier may bill for our calls, with other increments or rates."""
    if measure == "seconds":
        return sums.seconds, max(sums.billed, *sums.rounded)
    low, high = PLAUSIBLE_PRICE_RATIOS
    return (sums.calls, sums.calls) if measure else (sums.price * low, sums.price * high)


def _is_confirmed(line: InvoiceLine, confirmed: Sequence[str]) -> bool:
    return any(text.lower() in line.label.lower() for text in confirmed)


def traffic_guesses(
    groups: Sequence[LineGroup], confirmed: Sequence[str], *, period: tuple[date, date] | None, days: tuple[date, date]
) -> Iterator[Guess]:
    """Yield a doubt, with its likely cause, if little of either side has a counterpart. days: those of our calls."""
    shares = measure_counterparts(groups, confirmed)
    first, last = days
    start, end = period or days
    spans_period = (last - first).days + 1 >= SHARE_MIN * ((end - start).days + 1)
    least = ADDED_SHARE_MIN if spans_period and shares.ours >= COMPLETE_SHARE else SHARE_MIN
    if shares.ours >= SHARE_MIN and shares.invoice >= least:
        return
    reading = (
        f"the invoice and your calls may not describe the same traffic: {shares.invoice:.0%} of the invoice is found "
        f"in your calls, and {shares.ours:.0%} of your calls on the invoice"
    )
    unbilled = sorted((group for group in groups if not group.lines), key=lambda group: -group.sums("ours").seconds)
    if names := list(dict.fromkeys(call.destination for group in unbilled for call in group.calls))[:NAMES_MAX]:
        reading += f". It has no line for your calls to {', '.join(names)}"
    if shares.ours >= SHARE_MIN:
        lines = sorted((line for group in groups for line in group.lines), key=lambda line: -line.amount)
        reading += "" if spans_period else f". Your calls cover only {first} to {last}"
        advice = Text(
            "export the calls of all trunks for the whole period, or confirm each line that you dispute, e.g. with ",
            Setting("include_lines", lines[0].name or lines[0].label),
        )
    elif shares.invoice >= SHARE_MIN:
        advice = Text("select this supplier's calls with ", Setting("where"), " or ", Setting("period"))
    else:
        advice = Text(
            "check that the files belong together, and if your numbers are in national format, use ", Setting("country")
        )
    yield Guess(TRAFFIC, reading, advice=advice)
