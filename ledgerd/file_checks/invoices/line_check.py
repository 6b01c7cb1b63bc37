"""Compares the lines of a supplier's invoice with what our calls should cost, for one way of reading the files.

Files can often be read in several ways. ``invoice_check`` therefore makes a ``LineCheck`` for each set of choices that
it wants to try, and compares the results.

Terms:

- The *rate deck* is the supplier's price list, by *destination*, such as Germany Mobile. To *rate* a call is to price
  it by the deck, after rounding its duration up to the deck's *increment*. That gives its *billed* seconds.
- A *side* is a file of calls: ``ours``, or the supplier's, ``theirs``, which is optional.
- A *group* (``LineGroup``) is some lines with the calls that they charge for. It may lack either.
- A *reason* is a cause of a group's difference, with the amount that it explains.
- A *guess* is a choice between readings that the user did not make. It can make the result provisional.

The constructor rates the calls, and ``_pair_lines`` then takes these steps:

1. Read the invoice's lines, and keep those for calls in the deck's currency.
2. Choose the invoice's period and time zone, and leave out the calls outside it.
3. Group the lines with their calls. If the calls show that a column was misread, read and group the lines again.
4. Add up both, and find the invoice's *style*: how the supplier rounds.

``explain`` then finds the reasons. With the supplier's calls, it does so in two parts: between the invoice and their
calls, and between their calls and ours.

Example. We made ten calls of 90 s to Germany, at 0.30 a minute by the second, which is 4.50. The invoice has ten calls,
20 minutes and 6.00. Rounding each call up to whole minutes gives just that, so 1.50 has the reason "rounding rule".

Invariants:

- A group's reasons add up to its difference.
- The results of ``explain`` add up to ``amount`` and ``amount_ours``. A last entry has what rounding leaves over.
- Amounts are integers in 10^-4 of the currency, and are never converted to another currency.

Tests:

- tests/ledgerd/file_checks/invoices/test_invoice_check.py has the reasons, including the example.
- tests/ledgerd/file_checks/invoices/test_firm_verdicts.py has currencies, and lines that contradict themselves.
- tests/ledgerd/file_checks/invoices/test_generated_invoices.py checks the sums on random invoices.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from datetime import date
from fractions import Fraction
from functools import cached_property
from typing import Final, NamedTuple, Self

from ledger.errors import InputError
from ledger.texts import Setting, Text
from ledger.util.time_units import HOUR_MS
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.base.tables.table_file import Files
from ledgerd.file_checks.calls.call_file_pricing import PricedFiles, rate_calls
from ledgerd.file_checks.calls.comparison import Comparison
from ledgerd.file_checks.invoices.agreed_rates import AgreedRates
from ledgerd.file_checks.invoices.call_sums import CallGroup, day_sql, sum_calls
from ledgerd.file_checks.invoices.columns import MinutesReading, join_names
from ledgerd.file_checks.invoices.deck_facts import DeckFacts
from ledgerd.file_checks.invoices.document import Document
from ledgerd.file_checks.invoices.electronic.documents import ElectronicDocuments, ElectronicInvoiceFile
from ledgerd.file_checks.invoices.explanation import (
    InvoiceStyle,
    LineSums,
    ListedPrice,
    Reason,
    explain_lines,
    find_style,
    is_consistent,
    round_amount,
    round_reasons,
    usage_lines,
)
from ledgerd.file_checks.invoices.fee_lines import explain_fees, group_usage_and_fees
from ledgerd.file_checks.invoices.invoice_file import NAMED_MAX, UNKNOWN_LINE, InvoiceFile
from ledgerd.file_checks.invoices.invoice_table import InvoiceLine, InvoiceTable
from ledgerd.file_checks.invoices.line_groups import LineGroup, find_moved_minutes
from ledgerd.file_checks.invoices.line_kinds import CALLS, CHARGE_KINDS, OTHER_CURRENCY
from ledgerd.file_checks.invoices.period_choice import OTHER_PERIOD_HINT, HourSums, choose_period, span_of
from ledgerd.file_checks.invoices.totals import reconcile
from ledgerd.file_checks.invoices.traffic import traffic_guesses
from ledgerd.file_checks.invoices.versions import version_guesses, without_replaced
from ledgerd.file_checks.verdict.assumptions import Totals
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.rating.decks.destination_names import parse_destination_name
from ledgerd.rating.money import TOTAL_PLACES

LINE_ARITHMETIC: Final = "line arithmetic"
LISTED_PRICES_MAX: Final = 100
"""Number of prices of a destination that are compared with the invoice's price."""
NAMES_MAX: Final = 3
"""Number of names or line numbers that are shown of a long list."""
BETTER_FIT_FACTOR: Final = 3
"""Another reading of the invoice's durations replaces the likeliest one if it is this many times closer."""
ROUNDING_S_MAX: Final = 60
"""Billing increments add at most this to a call."""
MINUTES_GAP_MAX: Final = 0.7
"""Figures that differ from the calls' minutes by this share or more are probably not durations."""
COUNT_FACTOR_MAX: Final = 1.5
"""Figures that differ from the number of calls by more than this factor are probably not counts of calls."""

CALL_REASONS: Final = {
    "only_theirs": ("calls you do not have", "{} that only the supplier recorded"),
    "only_ours": ("calls only you have", "{} that only you recorded"),
    "answered": ("answered", "{} that only one side recorded as answered"),
    "talk": ("talk", "{} that the supplier recorded with a different duration"),
    "time-out": ("talk", "{} closed by a timeout on one side because the hang-up was not received"),
    "called number": ("called number", "{} with a different called number"),
    "origin": ("origin", "{} with a different caller origin in the supplier's records"),
    "matched": ("talk", "durations that differ within the tolerance"),
}
"""The kind and the text of the reason for each outcome of matching a call. ``{}`` stands for the number of calls."""


class InvoiceFiles(NamedTuple):
    """The inputs of a check."""

    invoice: Document | ElectronicDocuments
    ours: Files
    decks: Files
    theirs: Files | None
    countries: tuple[str, ...] = ()
    """The calling codes of the countries that the invoice names."""


class CheckedLines(NamedTuple):
    """Lines of an invoice, compared with our calls. Amounts are in 10^-4 of the currency."""

    lines: tuple[InvoiceLine, ...]
    """This is empty for calls that are not on the invoice, and for the difference that rounding leaves."""
    name: str
    calls: int | None
    """Number of calls on the invoice; None if it has no such number."""
    calls_ours: int
    seconds: int | None
    seconds_ours: int
    """The duration of our calls, after each was rounded up as the rate deck says."""
    amount: int
    amount_ours: int
    reasons: tuple[Reason, ...]
    """The reasons for the difference; their amounts add up to it."""
    call_keys: tuple[tuple[str, int], ...] = ()
    """The side and key of each ``CallGroup``, for ``InvoiceCheck.create_line_calls``."""

    @property
    def difference(self) -> int:
        """Return the invoice's amount less what our calls cost."""
        return self.amount - self.amount_ours


class LineCheck:
    """Reads the files with one set of choices, and pairs the invoice's lines with calls. Close it after use.

    Attributes:
        files: our rated calls, or the comparison of both carriers' calls.
        document: the invoice, without any files that another replaces.
        period: the first and last day of the calls that are compared, or None if all are.
        zone: the time zone of the invoice's days.
        invoice_lines: all lines of the invoice.
        pairs: the totals of each group of lines, and of its calls.
        amount: what the invoice charges for calls, rounded to cents.
        amount_ours: what our calls cost, rounded to cents.
    """

    def __init__(self, inputs: InvoiceFiles, choices: Choices) -> None:
        """Read the files. Raises ConfigError that names the file, column or line."""
        self.choices = choices
        self.files: PricedFiles = (
            Comparison(inputs.ours, inputs.theirs, inputs.decks, choices, has_details=True, countries=inputs.countries)
            if inputs.theirs
            else rate_calls(inputs.ours, inputs.decks, choices, countries=inputs.countries)
        )
        self._base = "theirs" if inputs.theirs else "ours"
        """The side with which the lines are compared. The supplier's calls are what the invoice was made from."""
        try:
            self.document = without_replaced(inputs.invoice, choices)
            self._pair_lines(self.document)
        except BaseException:
            self.files.close()
            raise

    def _pair_lines(self, document: Document | ElectronicDocuments) -> None:
        """Take the four steps that the module's docstring lists, and set the attributes."""
        files = self.files
        our_file = self.files.sides["ours"].sheet.name

        # 1. Read the lines. Our calls, summed by the hour, show what ambiguous dates on the invoice mean.
        rows = files.db.execute(f"""SELECT answer_ms // {HOUR_MS} * {HOUR_MS}, count(*), sum(coalesce(billed, seconds)),
            coalesce(sum(price), 0) FROM ours_price JOIN ours USING (row) GROUP BY 1 ORDER BY 1""").fetchall()
        if not rows:
            raise InputError("the file contains no answered outbound calls", where=our_file)
        hours = list(map(HourSums._make, rows))
        self._listed = self._read_listed_prices()
        destinations = list(filter(None, self._listed))
        deck = DeckFacts.from_deck(files.price_list.currency, destinations)
        self.invoice = (
            InvoiceFile(document, self.choices, span_of(hours), deck)
            if isinstance(document, Document)
            else ElectronicInvoiceFile(document, self.choices)
        )
        # Only the columns of a table can be misread.
        self._table = self.invoice.table if isinstance(self.invoice, InvoiceFile) else None
        lines = self._read_lines(document.name)

        # 2. Keep only the calls of the invoice's period.
        period, self.zone, self._period_guesses = choose_period(
            self.invoice.text_lines(), lines, hours, self.choices, currency=self.currency
        )
        self.period = period and period.days
        if period is not None:
            files.restrict_to_period(*period.bounds_ms(self.zone))
        day = day_sql("answer_ms", self.zone)
        self.days: tuple[date, date] = files.first_row(f"SELECT min({day}), max({day}) FROM ours")
        if self.days[0] is None:
            hint = OTHER_PERIOD_HINT
            raise InputError("no calls in the invoice period", our_file, period, span_of(hours), hint)

        # 3. Group the lines with their calls.
        calls = sum_calls(files, lines, self.zone, document.name)
        self._groups, self._fee_groups = group_usage_and_fees(lines, calls, destinations)
        if self._table:
            # The order matters: a column that does not count calls becomes a candidate for the minutes.
            has_dropped_counts = self._drop_unlikely_counts(self._table)
            has_changed_minutes = self._choose_minutes(self._table, calls)
            if has_dropped_counts or has_changed_minutes:
                lines = self._read_lines(document.name)
                self._groups, self._fee_groups = group_usage_and_fees(lines, calls, destinations)

        # 4. Add up the lines and the calls.
        self.pairs = [(LineSums.from_lines(usage_lines(group.lines)), group.sums(self._base)) for group in self._groups]
        invoiced_pairs = [(billed, ours) for billed, ours in self.pairs if billed.lines]
        self.style: InvoiceStyle = find_style(invoiced_pairs, Fraction(self.invoice.step_s), self.invoice.places)
        self.reconciliation = reconcile(self.invoice_lines)
        self.amount = round_amount(sum(line.amount for line in self.invoice_lines if line.kind == CALLS), TOTAL_PLACES)
        self.amount_ours = round_amount(sum(call.sums.price for call in calls if call.side == "ours"), TOTAL_PLACES)

    def _read_lines(self, where: str) -> list[InvoiceLine]:
        """Read all lines, choose the currency, and return the lines that are compared. Raises InputError."""
        lines = self.invoice.read_lines()
        wanted = self.files.price_list.currency

        # The lines for calls decide the invoice's currency. Other lines count only if those name none.
        named = sorted({line.currency for line in lines if line.kind == CALLS and line.currency})
        named = named or sorted({line.currency for line in lines if line.currency})[:1]
        if wanted and named and wanted not in named:
            hint = Text(
                "Amounts are not converted. Use a rate deck in the invoice's currency, or select another amount "
                "column with ",
                Setting("invoice_columns", key="amount"),
            )
            raise InputError(
                "the invoice and the rate deck use different currencies", where, wanted, ", ".join(named), hint
            )
        if not wanted and len(named) > 1:
            hint = Text("Specify the currency of the rate deck: ", Setting("currency", named[0]))
            raise InputError("the invoice uses several currencies", where, actual=", ".join(named), hint=hint)
        self.currency = wanted or next(iter(named), "")
        self.invoice_lines = [
            line._replace(kind=OTHER_CURRENCY)
            if line.kind in CHARGE_KINDS and line.currency not in {"", self.currency}
            else line
            for line in lines
        ]
        return [line for line in self.invoice_lines if line.kind == CALLS]

    def _choose_minutes(self, table: InvoiceTable, calls: Sequence[CallGroup]) -> bool:
        """Choose the reading of the invoice's durations that agrees with the calls; return whether it changed.

        On an invoice without rates, only the calls show whether 15 under ``Usage`` is minutes, seconds or hours.
        """
        readings = table.columns.minutes
        first = table.minutes
        if first is None or (len(readings) == 1 and first.is_certain):
            return False
        paired = [group for group in self._groups if group.lines and group.calls]
        call_sums = [group.sums(self._base) for group in paired]
        billed_seconds = [sums.billed for sums in call_sums]
        gaps = [_relative_gap(table, reading, paired, billed_seconds) for reading in readings]
        smallest_gap = min(gaps)
        is_another_much_closer = smallest_gap * BETTER_FIT_FACTOR < gaps[0]
        chosen = readings[gaps.index(smallest_gap)] if is_another_much_closer else first

        is_trusted = chosen.is_certain or (
            table.columns.is_named("talk", chosen.column) and not table.columns.is_quantity(chosen.column)
        )
        may_be_minutes = is_trusted or gaps[readings.index(chosen)] < MINUTES_GAP_MAX or not calls
        table.minutes = chosen if may_be_minutes else None
        if table.minutes and (seconds_ours := sum(sums.seconds for sums in call_sums)):
            # If the supplier rounds up more than the deck says, its actual minutes are closer to ours than the billed.
            # The billed ones give the amounts, so prefer a column that is longer by no more than rounding can add.
            share = ROUNDING_S_MAX * sum(sums.calls for sums in call_sums) / seconds_ours
            table.minutes = table.columns.find_rounded_up(chosen, readings, share) or chosen
        return table.minutes is not first

    def _drop_unlikely_counts(self, table: InvoiceTable) -> bool:
        """Drop an unnamed column of calls if its figures are nowhere near our calls; return whether that happened."""
        columns = table.columns
        if "calls" not in columns.chosen or columns.is_named("calls", columns.chosen["calls"]):
            return False
        paired = [group for group in self._groups if group.lines and group.calls]
        invoiced = sum(line.calls or 0 for group in paired for line in group.lines)
        ours = sum(group.sums(self._base).calls for group in paired)
        if ours / COUNT_FACTOR_MAX <= invoiced <= ours * COUNT_FACTOR_MAX:
            return False
        columns.drop_calls()
        return True

    def _read_listed_prices(self) -> dict[str, list[ListedPrice]]:
        """Return the prices that the deck has for each destination, or some of them if there are many."""
        price = "[rate::VARCHAR, condition, minimum_s::VARCHAR, increment_s::VARCHAR]"
        rows = self.files.db.execute(f"""SELECT destination, list(DISTINCT {price})[:{LISTED_PRICES_MAX}]
            FROM price_list WHERE rate IS NOT NULL GROUP BY destination""").fetchall()
        listed = {}
        for destination, prices in rows:
            listed[destination] = [
                ListedPrice(int(rate), condition, int(minimum_s), int(increment_s))
                for rate, condition, minimum_s, increment_s in prices
            ]
        return listed

    def guesses(self) -> list[Guess]:
        """Return the choices between plausible readings that were made, in any of the files."""
        return [
            *version_guesses(self.document, self.invoice_lines, self.choices),
            *self.files.guesses(),
            *self._period_guesses,
            *self.invoice.guesses(self.invoice_lines, self.reconciliation),
            *self._unplaced_line_guesses(),
            *self._inconsistent_line_guesses(),
            *traffic_guesses(self._groups, self.choices.include_lines, period=self.period, days=self.days),
        ]

    def _inconsistent_line_guesses(self) -> list[Guess]:
        """Return a doubt about lines whose amount is not minutes times rate, even with the deck's fees.

        If 60 minutes at 0.10 are charged as 7.00, either the supplier miscalculated or we misread a column.
        """
        # In an electronic invoice, nothing can be misread: the line's difference is the supplier's.
        if self._table is None or "amount" in self.choices.invoice_columns:
            return []
        numbers = list[str]()
        for group in self._groups:
            inconsistent = [line for line in group.lines if not is_consistent(line, self.style)]
            if inconsistent and (not group.calls or self._has_wrong_sum(group)):
                numbers += [str(line.number) for line in inconsistent]
        if not numbers:
            return []
        noun = "lines" if len(numbers) > 1 else "line"
        where = f"{noun} {shorten_list(numbers, ', ')}"
        reading = f"{self.invoice.name}, {where}: the amount does not equal the minutes times the rate"
        terms = self._table.columns.amount_terms()
        amount = join_names(terms) if len(terms) > 1 else self._table.names[self._table.columns.chosen["amount"]]
        advice = Text(
            "if a column is misread, use ",
            Setting("invoice_columns"),
            "; if the supplier miscalculated, confirm with ",
            Setting("invoice_columns", amount, key="amount"),
        )
        return [Guess(LINE_ARITHMETIC, reading, confirm={"invoice_columns": {"amount": amount}}, advice=advice)]

    def _has_wrong_sum(self, group: LineGroup) -> bool:
        """Return whether a part of a group's difference can only be put down to the supplier's arithmetic."""
        return any(reason.kind == "sum" for reason in self._explain_group(group, self._listed).reasons)

    def _unplaced_line_guesses(self) -> list[Guess]:
        """Return a doubt about lines that name neither a country nor a destination of the deck, and have no calls.

        ``Bejövő hívások`` has minutes like any destination, but is Hungarian for inbound calls.
        """
        included = [text.lower() for text in self.choices.include_lines]
        labels = []
        for group in self._groups:
            if group.is_listed or group.calls:
                continue
            for line in group.lines:
                # ``InvoiceFile`` already asks about doubtful lines.
                is_named_charge = line.amount and line.name and not line.is_doubtful
                is_unplaced = is_named_charge and not parse_destination_name(line.name).countries
                if is_unplaced and not any(text in line.label.lower() for text in included):
                    labels.append(line.label)
        names = tuple(dict.fromkeys(labels))[:NAMED_MAX]
        if not names:
            return []
        named = ", ".join(f'"{name}"' for name in names)
        reading = f"{self.invoice.name}: {named} is treated as a call charge, although its destination is unknown"
        other = Alternative("it is not a call charge", {"exclude_lines": names})
        return [Guess(UNKNOWN_LINE, reading, (other,), confirm={"include_lines": names})]

    def totals(self) -> Totals:
        """Return the results that a guess may move."""
        return Totals({"the cost of your calls": self.amount_ours, "the amount for calls": self.amount}, self.currency)

    # -- differences ---------------------------------------------------------------------------------------------------

    def explain(self) -> list[CheckedLines]:
        """Return each group of lines with the reasons for its difference, the largest first."""
        checked = [self._explain_group(group, self._listed) for group in self._groups]
        checked += map(self._explain_fee_group, self._fee_groups)
        checked = [group for group in checked if group.lines or group.calls_ours]
        checked.sort(key=lambda group: -abs(group.difference))

        # Add what the rounded groups leave of the totals.
        amount = self.amount - sum(group.amount for group in checked)
        amount_ours = self.amount_ours - sum(group.amount_ours for group in checked)
        if amount or amount_ours:
            reason = Reason(
                "rounding", amount - amount_ours, "the total and the individual lines are rounded separately"
            )
            checked.append(
                CheckedLines(
                    lines=(),
                    name="Rounding",
                    calls=None,
                    calls_ours=0,
                    seconds=None,
                    seconds_ours=0,
                    amount=amount,
                    amount_ours=amount_ours,
                    reasons=(reason,) if amount != amount_ours else (),
                )
            )
        return checked

    @cached_property
    def _agreed_rates(self) -> AgreedRates:
        return AgreedRates(self.files, self._base, self.zone)

    def _explain_group(self, group: LineGroup, listed: Mapping[str, list[ListedPrice]]) -> CheckedLines:
        """Return a group's totals, and the reasons why its lines differ from what our calls cost."""
        lines = group.lines
        places = self.style.decimals
        ours = group.sums("ours")
        base = group.sums(self._base)
        destinations = shorten_list(sorted({call.destination for call in group.calls}), ", ")
        labels = dict.fromkeys(
            f"{line.label}: {destinations}" if line.prefixes and not line.name and destinations else line.label
            for line in lines
        )
        amount = round_amount(sum(line.amount for line in lines), places)
        price = round_amount(ours.price, places)

        if not lines:
            text = f"{format_count(base.calls, 'call')} not on the invoice"
            reasons = [Reason("not on the invoice", -base.price, text)]
        elif not group.is_listed and any(line.name for line in lines):
            reasons = [Reason("no price", amount, "the rate deck has no destination with this name")]
        elif group.by_rate:
            # A price increase that was applied early moves minutes from the old rate's line to the new one's. That is a
            # difference in price, and not extra calls on one line and missing ones on the other.
            agreed = [self._agreed_rates.describe(part.calls) for part in group.by_rate]
            reasons, calls = find_moved_minutes(group.by_rate, agreed)
            for part, sums, rates in zip(group.by_rate, calls, agreed, strict=True):
                prices = _prices_of(part if part.calls else group, listed)
                reasons += explain_lines(part.lines, sums, prices, self.style, agreed=rates)
        else:
            rates = self._agreed_rates.describe(group.calls)
            reasons = explain_lines(lines, base, _prices_of(group, listed), self.style, agreed=rates)
        if self._base == "theirs":
            reasons += _explain_calls(group)
        return CheckedLines(
            lines=tuple(lines),
            name=shorten_list(list(labels), " / ") or destinations,
            calls=_sum_known([line.calls for line in lines]),
            calls_ours=ours.calls,
            seconds=_sum_known([None if line.seconds is None else round(line.seconds) for line in lines]),
            seconds_ours=ours.billed,
            amount=amount,
            amount_ours=price,
            reasons=tuple(round_reasons(reasons, amount - price, places)),
            call_keys=tuple((call.side, call.key) for call in group.calls),
        )

    def _explain_fee_group(self, group: LineGroup) -> CheckedLines:
        """Return lines for fees. Their calls are listed with the lines for the minutes."""
        places = self.style.decimals
        amount = round_amount(sum(line.amount for line in group.lines), places)
        our_fees = round_amount(group.sums("ours").price, places)
        reasons = [explain_fees(group.lines, group.sums(self._base), places)]
        if self._base == "theirs":
            reasons += _explain_calls(group)
        return CheckedLines(
            lines=tuple(group.lines),
            name=shorten_list([line.label for line in group.lines], " / "),
            calls=None,
            calls_ours=0,
            seconds=None,
            seconds_ours=0,
            amount=amount,
            amount_ours=our_fees,
            reasons=tuple(round_reasons(reasons, amount - our_fees, places)),
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.files.close()


def _relative_gap(
    table: InvoiceTable, reading: MinutesReading, groups: Sequence[LineGroup], billed_seconds: Sequence[int]
) -> float:
    """Return how far a reading's durations are from each group's billed seconds, as a share of the larger total."""
    seconds_by_row = table.seconds_by_row(reading)

    def seconds_of(group: LineGroup) -> float:
        return sum(seconds_by_row.get((line.part, line.number), 0.0) for line in group.lines)

    invoiced_seconds = list(map(seconds_of, groups))
    gap = sum(abs(invoiced - billed) for invoiced, billed in zip(invoiced_seconds, billed_seconds, strict=True))
    return float(gap / max(sum(invoiced_seconds), sum(billed_seconds), 1))


def _prices_of(group: LineGroup, listed: Mapping[str, list[ListedPrice]]) -> list[ListedPrice]:
    """Return the prices that the calls of a group may have."""
    rates: defaultdict[str, set[int]] = defaultdict(set)
    for call in group.calls:
        rates[call.destination].update(() if call.rate is None else (call.rate,))
    prices = list[ListedPrice]()
    for destination, used_rates in rates.items():
        if named := listed.get(destination):
            prices += named
        else:
            # Without a name, the deck's other prices cannot be told from those of other destinations.
            unnamed = [price for price in listed.get("", ()) if price.rate in used_rates]
            prices += unnamed or [ListedPrice(rate, condition="", minimum_s=1, increment_s=1) for rate in used_rates]
    return prices


def _explain_calls(group: LineGroup) -> list[Reason]:
    """Return the reasons that are found by comparing the supplier's record of each call with ours."""
    reasons = []
    for outcome in dict.fromkeys(call.outcome for call in group.calls):
        ours = group.sums("ours", outcome)
        theirs = group.sums("theirs", outcome)
        if theirs.price != ours.price:
            kind, text = CALL_REASONS.get(outcome, ("unexplained", "{} recorded differently in the two files"))
            calls = format_count(max(ours.calls, theirs.calls), "call")
            reasons.append(Reason(kind, theirs.price - ours.price, text.format(calls)))
    return reasons


def shorten_list(names: Sequence[str], between: str) -> str:
    """Return the first names of a list, separated by ``between``, and ``...`` if there are more."""
    return between.join([*names[:NAMES_MAX], *(["..."] if len(names) > NAMES_MAX else [])])


def _sum_known(values: list[int | None]) -> int | None:
    known = [value for value in values if value is not None]
    return sum(known) if known else None
