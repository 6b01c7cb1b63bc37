"""Divides the lines of an invoice into blocks, and finds the amounts that stand outside its tables.

A block is what a reader sees as one table: it continues across pages, and ends where a new title or a copy begins.
"""

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from ledgerd.base.tables.amounts import detect_decimal_separator, find_currency, read_amount
from ledgerd.file_checks.invoices import line_kinds
from ledgerd.file_checks.invoices.billing_period import find_dates
from ledgerd.file_checks.invoices.document import Row, Section
from ledgerd.file_checks.invoices.invoice_table import InvoiceLine
from ledgerd.file_checks.invoices.line_kinds import CALLS, CHARGE_KINDS, OTHER, TAX, TOTAL
from ledgerd.rating.money import CALL_PLACES

LABEL_WORDS_MAX: Final = 8
"""An amount after more words than this is part of a sentence, such as the terms of payment."""

_CURRENCY: Final = r"(?:[A-Z]{3}|[A-Z]{0,2}[€$£])"
_LABELLED_AMOUNT: Final = re.compile(
    rf"(?P<label>.*?)(?<![^\s:])(?P<amount>[-(]?(?:{_CURRENCY} ?)?-?[0-9]{{1,3}}(?:[.,' ]?[0-9]{{3}})*[.,][0-9]{{2}}"
    rf"(?: ?(?:{_CURRENCY}|CR))?[-)]?)\.?"
)


class Block(NamedTuple):
    """Consecutive lines of one table, or an amount outside the tables."""

    lines: Sequence[InvoiceLine]
    position: int
    """The index of its first row among all rows of the invoice."""
    table: int
    """Blocks with the same header have the same number; the main table has 0."""
    title: str = ""
    is_copy: bool = False
    """It has the same lines as the blocks before it."""
    is_optional: bool = False
    """It is a line of the invoice only if the grand total includes it, as the sum of a tax column may be."""


class RowPlace(NamedTuple):
    """Where a row is on the invoice."""

    position: int
    section: int


def split_blocks(
    lines: Sequence[InvoiceLine], places: Sequence[RowPlace], sections: Sequence[Section], table: int
) -> list[Block]:
    """Return the blocks of a table. places: of each line. sections: all of the invoice."""
    starts = {0}
    titles = {sections[place.section].title for place in places[:1]}
    breaks = set[int]()
    for index in range(1, len(lines)):
        above = lines[index - 1]
        section = places[index].section
        section_above = places[index - 1].section
        follows_total = above.kind == TOTAL and not line_kinds.is_carried_over(above.name)
        follows_text = places[index].position > places[index - 1].position + 1
        is_new_page = "page" in above.part and above.part != lines[index].part
        if follows_total or follows_text or section != section_above:
            breaks.add(index)
        if section != section_above:
            title = sections[section].title
            has_new_title = bool(title) and title not in titles and not is_new_page
            if follows_total or has_new_title or section > section_above + 1:
                starts.add(index)
            titles.add(title)
        elif follows_text and (follows_total or is_new_page) and _is_summary_line(lines[index]):
            # A cover has no header, so its lines seem to continue the table before it.
            starts.add(index)
    copies = dict(_find_copies(lines, breaks))
    starts = {start for start in starts if not any(first < start < end for first, end in copies.items())}
    bounds = sorted({*starts, *copies, *copies.values(), len(lines)})
    return [
        Block(lines[start:end], places[start].position, table, sections[places[start].section].title, start in copies)
        for start, end in pairwise(bounds)
    ]


def _find_copies(lines: Sequence[InvoiceLine], breaks: set[int]) -> Iterator[tuple[int, int]]:
    """Yield the start and end of each run of lines that repeats all earlier calls, or else all earlier charges.

    breaks: the lines that follow a header, a total or text; only these can begin a copy.
    """
    original = Counter[tuple[object, ...]]()
    calls = start = 0
    while start < len(lines):
        end = start
        repeated = Counter[tuple[object, ...]]()
        while end < len(lines) and original:
            if _is_charged(lines[end]):
                if repeated[key := _line_key(lines[end])] == original[key]:
                    break
                repeated[key] += 1
            elif end == start and lines[end].kind == TOTAL:
                break
            end += 1
        repeated_calls = sum(line.kind == CALLS and _is_charged(line) for line in lines[start:end])
        is_complete = repeated_calls == calls if calls else repeated == original
        if repeated and is_complete and start in breaks:
            yield start, end
        else:
            end = max(end, start + 1)
            for line in filter(_is_charged, lines[start:end]):
                original[_line_key(line)] += 1
                calls += line.kind == CALLS
        start = end


def _is_summary_line(line: InvoiceLine) -> bool:
    has_figures = line.seconds or line.calls or line.party or line.prefixes
    return not has_figures and line.kind != TOTAL and line_kinds.mentions_calls(line.name)


def _is_charged(line: InvoiceLine) -> bool:
    return line.kind in CHARGE_KINDS and bool(line.amount)


def _line_key(line: InvoiceLine) -> tuple[object, ...]:
    return line.name, line.prefixes, line.days, line.party, line.amount


def read_loose_amounts(row: Row, dollar: str) -> Iterator[InvoiceLine]:
    """Yield the labelled amounts in a row that is no line of a table, such as ``Total due: €413.81``.

    dollar: the currency that a plain ``$`` stands for.
    """
    before = ""
    for cell in row.text.split("  "):
        match = _LABELLED_AMOUNT.fullmatch(cell) if len(cell) < 120 else None
        label = match["label"].strip() or before if match else ""
        before = cell
        if match is None or find_dates(match["amount"]):
            continue
        figure = match["amount"]
        if figure[:3].isalpha() and not find_currency(figure[:3]):
            # These letters are the end of the label, as in "Total VAT 1.10".
            label = f"{match['label']}{figure[:3]}"
            figure = figure[3:].strip()
        amount = read_amount(figure, detect_decimal_separator([figure]))
        currency = find_currency(cell, dollar=dollar)
        if amount is None or not re.search(r"[^\W\d]{3}", label) or len(label.split()) > LABEL_WORDS_MAX:
            continue
        kind = TOTAL if line_kinds.is_total(label) else line_kinds.kind_by_words(label, is_debit=amount > 0) or OTHER
        is_money = currency or kind in {TOTAL, TAX} or label.endswith(":")
        if is_money and not line_kinds.is_information(label, has_currency=bool(currency)):
            yield InvoiceLine(
                number=row.number,
                kind=kind,
                name=label.rstrip(": "),
                prefixes="",
                calls=None,
                seconds=None,
                rate=None,
                amount=int(amount.scaleb(CALL_PLACES)),
                currency=currency,
                part=row.part,
                is_doubtful=kind == OTHER and line_kinds.mentions_calls(label) and not line_kinds.kind_by_words(label),
            )
