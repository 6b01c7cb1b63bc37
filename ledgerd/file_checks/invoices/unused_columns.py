"""Accounts for the columns of figures on an invoice that are not read.

Each must follow from the others, as tax, a running total or an average does. Any other may change what a line costs.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import combinations, pairwise
from typing import Final

from ledgerd.base.tables.amounts import find_currency
from ledgerd.base.tables.column_names import split_column_name
from ledgerd.base.tables.guesses import Alternative
from ledgerd.file_checks.invoices import line_kinds
from ledgerd.file_checks.invoices.columns import AGREEING_SHARE, InvoiceColumns, MinutesReading, join_names

COLUMNS_MAX: Final = 12
"""Number of unused columns that are compared with each other."""
ROUNDING: Final = 0.016
"""Three amounts that are each rounded to cents may disagree by this much."""
TAX_FACTORS: Final = (1.02, 1.3)

_NO_CHARGE: Final = re.compile(
    r"\b(?:asr|acd|aloc|ner|pdd|mos|avg|average|share|percent\w*|prev\w*|prior|last|margin|profit|exchange|fx|per|"
    r"in[ck]l\w*|gross|brutto\w*|ttc)\b"
)
_WITH_SURCHARGE: Final = re.compile(r"\bin[ck]l\w* (?:surcharge|fee|\w*schlag)")
_FINAL: Final = re.compile(r"total|amount|\bnet|\bsum|betrag|gesamt|montant|import[eo]|bedrag|^column ")
_FEE: Final = re.compile(r"fee|charge|levy|uplift|markup|schlag|gebühr|frais|recargo|toeslag")
_TAX_NAME: Final = re.compile(r"\b(?:gross|brut\w*|ttc|ht|neto?|nett\w*|\w*steuer)\b")
_DEDUCTED: Final = re.compile(r"nachlass|sconto|korting|desconto|bundle|allowance|saving|inclusive|included|free")

Figures = Sequence[float]


class UnusedColumns:
    """The columns of amounts that are not read, with their figures in the lines for calls."""

    def __init__(
        self, columns: InvoiceColumns, minutes: MinutesReading | None, rows: Sequence[int], tax: float
    ) -> None:
        """Collect the figures.

        minutes: the durations that are used. rows: the indexes of the lines for calls. tax: the sum of the tax lines.
        """
        self._columns = columns
        self._amount = columns.chosen["amount"]
        self._tax = tax
        amounts = columns.amounts()
        self._amounts = [float(amounts[at] or 0) for at in rows]
        self._minutes = [float(minutes.seconds[at] or 0) / 60 if minutes else 0.0 for at in rows]
        self._calls = self._read(columns.chosen["calls"], rows) if "calls" in columns.chosen else [0.0] * len(rows)
        unused = [at for at in columns.unused_amounts() if not minutes or at != minutes.column][-COLUMNS_MAX:]
        self._figures = {at: figures for at in unused if any(figures := self._read(at, rows))}

    def _read(self, column: int, rows: Sequence[int]) -> Figures:
        numbers = self._columns.numbers(column)
        return [float(numbers[at] or 0) for at in rows]

    def alternatives(self) -> Iterator[tuple[str, Alternative]]:
        """Yield the names of the columns that the others do not explain, with the reading in which they count."""
        left = [at for at in self._figures if not (self._is_named_otherwise(at) or self._is_derived(at))]
        results = set()
        for first, second in combinations(self._figures, 2):
            one = self._figures[first]
            other = self._figures[second]
            if not _are_sum(self._amounts, one, other):
                continue
            is_tax = self._is_gross(second, first) and not _FEE.search(self._columns.names[first].lower())
            if second < self._amount or is_tax:
                # The amount is made of them, or they are the tax and the amount with it.
                left = [at for at in left if at not in {first, second}]
            elif second in left:
                results.add(second)
                left = [at for at in left if at != first]
        left = [at for at in left if (at in results or not self._is_gross(at)) and not self._may_be_included(at)]
        yield from self._readings(left, results)

    def _readings(self, columns: Sequence[int], results: Collection[int]) -> Iterator[tuple[str, Alternative]]:
        """Yield a reading for each column that may replace the amounts, and one in which all others are counted."""
        terms = []
        for column in columns:
            name = self._columns.names[column]
            share = sum(self._figures[column]) / (sum(self._amounts) or 1)
            is_deducted = share > 0 and (line_kinds.mentions_credit(name) or _DEDUCTED.search(name.lower()))
            if column in results or (share > 1 / 2 and not is_deducted):
                yield name, Alternative(f"the amounts are in {name}", {"invoice_columns": {"amount": name}})
            else:
                terms.append((name, -1 if is_deducted else 1))
        if terms:
            total = join_names([*self._columns.amount_terms(), *terms])
            other = Alternative(f"the amounts are {total}", {"invoice_columns": {"amount": total}})
            yield " or ".join(name for name, _ in terms), other

    def _is_named_otherwise(self, column: int) -> bool:
        """Return whether a column's name says that it has tax, a statistic, or amounts in another currency."""
        name = self._columns.names[column]
        amount = self._columns.names[self._amount]
        words = split_column_name(name)
        return (
            bool(_NO_CHARGE.search(_WITH_SURCHARGE.sub("", words)))
            or line_kinds.kind_by_words(words) in {line_kinds.TAX, line_kinds.BALANCE}
            or len({find_currency(name), find_currency(amount)} - {""}) > 1
        )

    def _is_derived(self, column: int) -> bool:
        """Return whether a column has the amounts again, their running total or shares, durations or averages."""
        figures = self._figures[column]
        amounts = self._amounts
        total = sum(self._amounts)
        steps = [abs(b - a) for a, b in pairwise(figures)]
        if _are_equal(figures, amounts) or (steps and _mostly(map(_is_equal, steps, amounts[1:], strict=True))):
            return True
        if total and _are_equal(figures, [100 * amount / total for amount in amounts], 0.06):
            return True
        rows = [row for row in zip(figures, amounts, self._minutes, self._calls, strict=True) if row[0]]
        return any(
            _mostly(low < ratio < high for ratio in ratios)
            for low, high, ratios in (
                (0.5, 1.5, [minutes / figure for figure, _, minutes, _ in rows]),
                (0.7, 1.3, [figure * minutes / (amount or 1) for figure, amount, minutes, _ in rows]),
                (0.97, 1.03, [figure * calls / (amount or 1) for figure, amount, _, calls in rows]),
                (0.97, 1.03, [figure * calls / (minutes or 1) for figure, _, minutes, calls in rows]),
                (0.97, 1.03, [figure * calls / (60 * minutes or 1) for figure, _, minutes, calls in rows]),
            )
        )

    def _is_gross(self, column: int, added: int | None = None) -> bool:
        """Return whether a column has the amounts with tax. added: the column with the difference, if there is one.

        The same percentage on each amount may be a surcharge as well, so a name or a tax line must show that it is tax.
        """
        factor = sum(self._figures[column]) / (sum(self._amounts) or 1)
        low, high = TAX_FACTORS
        if not (low < factor < high and _are_equal(self._figures[column], [factor * net for net in self._amounts])):
            return False
        names = [split_column_name(name) for name in self._columns.names]
        taxes = [at for at, name in enumerate(names) if _TAX_NAME.search(name) or _is_tax(name)]
        if added is not None and added not in taxes and any(at != column and at in self._figures for at in taxes):
            return False
        difference = sum(self._figures[column]) - sum(self._amounts)
        has_tax_line = abs(self._tax - difference) <= ROUNDING * len(self._amounts)
        return bool(taxes) or has_tax_line

    def _may_be_included(self, column: int) -> bool:
        """Return whether a column leads up to a final amount, which is more than minutes times rate."""
        is_final = _FINAL.search(split_column_name(self._columns.names[self._amount]))
        return column < self._amount and bool(is_final) and not self._columns.is_product


def _is_tax(name: str) -> bool:
    """Return whether a column's name mentions tax, also as included or excluded."""
    return any(line_kinds.kind_by_words(word) == line_kinds.TAX for word in name.split())


def _mostly(results: Iterable[bool]) -> bool:
    listed = list(results)
    return sum(listed) >= AGREEING_SHARE * len(listed)


def _is_equal(first: float, second: float, precision: float = ROUNDING) -> bool:
    return abs(abs(first) - abs(second)) <= precision


def _are_equal(first: Figures, second: Figures, precision: float = ROUNDING) -> bool:
    return all(_is_equal(a, b, precision) for a, b in zip(first, second, strict=True))


def _are_sum(*columns: Figures) -> bool:
    """Return whether, in each row, one of three figures is the sum of the others."""
    rows = (sorted(map(abs, row)) for row in zip(*columns, strict=True))
    return all(_is_equal(a + b, c) for a, b, c in rows)
