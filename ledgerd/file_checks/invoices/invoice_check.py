"""Checks a supplier's invoice against our own calls and the rate deck, and the supplier's calls if we have them.

``check_invoice`` is the entry point. It reads the files in the most likely way, lets the invoice settle the guesses
that it can, and prices the others.

Source: docs/settle/invoices.md.
"""

from dataclasses import dataclass
from datetime import date, tzinfo
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from ledger.errors import ConfigError, InputError
from ledger.util.closable import Closable
from ledgerd.base.tables.file_reading import FileReading
from ledgerd.base.tables.guesses import Alternative, Guess
from ledgerd.base.tables.table_file import Files, as_file_list
from ledgerd.file_checks.calls.call_file_pricing import PricedFiles
from ledgerd.file_checks.calls.comparison import Comparison
from ledgerd.file_checks.calls.doubts import TRAFFIC
from ledgerd.file_checks.calls.numbering import COUNTRY
from ledgerd.file_checks.calls.unknown_outcomes import ANSWER_STATUS
from ledgerd.file_checks.invoices.call_sums import create_line_calls
from ledgerd.file_checks.invoices.contents import read_invoice
from ledgerd.file_checks.invoices.evidence import (
    OTHER_TRAFFIC_GAP,
    Fit,
    amount_guesses,
    may_adopt,
    measure_fit,
    settle_increment,
    unit_guesses,
)
from ledgerd.file_checks.invoices.invoice_file import FINAL_AMOUNT
from ledgerd.file_checks.invoices.invoice_number import find_invoice_number
from ledgerd.file_checks.invoices.invoice_table import InvoiceLine
from ledgerd.file_checks.invoices.line_check import CheckedLines, InvoiceFiles, LineCheck
from ledgerd.file_checks.invoices.line_kinds import CALLS, CHARGE_KINDS
from ledgerd.file_checks.invoices.other_charges import OtherCharges
from ledgerd.file_checks.invoices.period_choice import PERIOD
from ledgerd.file_checks.invoices.totals import InvoiceReconciliation
from ledgerd.file_checks.invoices.traffic import invoiced_countries
from ledgerd.file_checks.verdict.assumptions import MATERIAL_SHARE, Assumption, Totals, price_guesses
from ledgerd.file_checks.verdict.choices import Choices, add_options
from ledgerd.file_checks.verdict.progress import listen_to_progress, report_progress
from ledgerd.file_checks.verdict.reconciliation import Reconciliation
from ledgerd.rating.decks.deck_guesses import INCREMENT, PEAK_HOURS
from ledgerd.rating.decks.rate_table import RateTable

ADOPTIONS_MAX: Final = 4
"""Number of guesses that the invoice may overturn, one after the other."""
NEVER_SETTLED: Final = frozenset({INCREMENT, FINAL_AMOUNT, ANSWER_STATUS, PEAK_HOURS})
"""A good fit does not prove these: an invoice that rounds up, or bills unanswered calls, fits the wrong reading.

That one range of peak hours fits better than a second says nothing about a third."""


@dataclass(frozen=True, slots=True)
class InvoiceCheck(Closable):
    """The result of checking an invoice. Amounts are in 10^-4 of the currency. Close it to delete temporary files.

    Attributes:
        amount: what the invoice charges for calls, rounded to cents.
        amount_ours: what our calls cost by the deck, rounded to cents.
        lines: the lines for calls with their reasons, the largest difference first. They add up to both amounts.
        others: the other charges and credits, which are not compared.
        period: first and last day of the invoice; None if it states none and all calls count.
        days: the days of our first and last answered call in the period.
        zone: the time zone of these days.
        choices: the user's choices, with those that the invoice settled.
        assumptions: every guess, the provisional ones first.
        readings: how each file was read, the invoice first.
        invoice: what became of the invoice's lines.
        calls: what became of the rows of each call file.
        is_pdf: the lines were reconstructed from the layout of a PDF.
        files: the rated calls, for further queries.
        number: the supplier's number of the invoice; empty if none was found.
    """

    amount: int
    amount_ours: int
    currency: str
    decimals: int
    lines: list[CheckedLines]
    others: list[InvoiceLine]
    period: tuple[date, date] | None
    days: tuple[date, date]
    zone: tzinfo
    choices: Choices
    assumptions: list[Assumption]
    readings: list[FileReading]
    invoice: InvoiceReconciliation
    calls: list[Reconciliation]
    is_pdf: bool
    files: PricedFiles
    number: str = ""

    @property
    def other_charges(self) -> OtherCharges:
        """Return what the invoice charges besides calls, without tax and earlier balances."""
        return OtherCharges.from_lines(self.others, self.currency)

    @property
    def difference(self) -> int:
        """Return the invoice's amount for calls less what our calls cost."""
        return self.amount - self.amount_ours

    @property
    def is_provisional(self) -> bool:
        """Return whether an open question may change the result."""
        return any(assumption.is_provisional for assumption in self.assumptions)

    @property
    def comparison(self) -> Comparison | None:
        """Return the comparison of both carriers' calls; None without a call file of the supplier."""
        return self.files if isinstance(self.files, Comparison) else None

    @property
    def title(self) -> str:
        """Return a title with the names of the invoice and the call files, and the period."""
        calls = " and ".join(Path(side.sheet.name).name for side in self.files.sides.values())
        first, last = self.period or self.days
        return f"{self.readings[0].file} checked against {calls}, {first} to {last}"

    def create_line_calls(self) -> None:
        """Create the table ``line_call`` in ``files.db``, with the calls behind each line.

        Its columns are ``line``, an index in ``lines``; ``side``, ``ours`` or ``theirs``; and the call's ``row``, by
        which the views ``ours_invoiced`` and ``theirs_invoiced`` have its time, number, duration and price.
        """
        create_line_calls(self.files, [line.call_keys for line in self.lines])

    def close(self) -> None:
        """Delete the temporary files."""
        self.files.close()


class _Outcome(NamedTuple):
    """The result of one way to read the files."""

    totals: Totals
    fit: Fit


class _Trial(NamedTuple):
    """An alternative to a guess, and what the check gives with it."""

    alternative: Alternative
    fit: Fit
    is_material: bool
    """It moves one of the totals by more than MATERIAL_SHARE."""


class _BetterReading(NamedTuple):
    """An alternative that the invoice shows to be right."""

    trial: _Trial
    settled_guess: Guess
    """Says what was adopted, and why."""

    def rank(self) -> tuple[float, float]:
        """Return a key that is least for the reading that agrees best: in its minutes, then in its amounts."""
        return self.trial.fit.usage_gap or 0, -self.trial.fit.agreeing


class _Trials:
    """Runs the check with other choices, once for each."""

    def __init__(self, inputs: InvoiceFiles) -> None:
        self._inputs = inputs
        self._outcomes: dict[bytes, _Outcome | ConfigError] = {}

    def run(self, choices: Choices) -> _Outcome:
        """Return the outcome of the check with some choices. Raises ConfigError."""
        key = msgspec.json.encode(choices)
        if key not in self._outcomes:
            report_progress(f"Trying alternative reading {len(self._outcomes) + 1}")
            try:
                with listen_to_progress(None), LineCheck(self._inputs, choices) as check:
                    self._outcomes[key] = _Outcome(check.totals(), measure_fit(check.pairs, check.style))
            except ConfigError as error:
                self._outcomes[key] = error
        outcome = self._outcomes[key]
        if isinstance(outcome, ConfigError):
            raise outcome
        return outcome

    def of_guess(self, guess: Guess, check: LineCheck) -> list[_Trial]:
        """Return a trial for each alternative of an open guess with which the files can be read."""
        if guess.evidence:
            return []
        trials = []
        amounts = check.totals().amounts
        for alternative in guess.alternatives:
            try:
                outcome = self.run(add_options(check.choices, alternative.options))
            except ConfigError:
                continue
            is_material = any(
                abs(outcome.totals.amounts[label] - amount) > abs(amount) * MATERIAL_SHARE
                for label, amount in amounts.items()
            )
            trials.append(_Trial(alternative, outcome.fit, is_material))
        return trials


def check_invoice(
    invoice: Files,
    ours: Files,
    decks: Files,
    choices: Choices,
    *,
    theirs: Files | None = None,
) -> InvoiceCheck:
    """Check an invoice, and return the result, which the caller closes.

    Args:
        invoice: CSV, spreadsheets, PDF or XML.
        ours: our calls.
        decks: the supplier's rate deck, and its amendments.
        choices: how to read the files.
        theirs: the supplier's calls.

    Raises:
        ConfigError: a file cannot be read; the error names it, and the column or line.
    """
    choices = choices.checked()
    report_progress("Reading the invoice")
    document = read_invoice(invoice, choices.memory_mib)
    inputs = InvoiceFiles(document, ours=ours, decks=decks, theirs=theirs, countries=invoiced_countries(document))
    try:
        check = LineCheck(inputs, choices)
    except ConfigError:
        _refuse_swapped_files(invoice, inputs, choices)
        raise
    trials = _Trials(inputs)
    adopted = list[Guess]()
    try:
        while len(adopted) < ADOPTIONS_MAX and (better := _find_better_reading(check, trials)):
            check.files.close()
            check = LineCheck(inputs, add_options(check.choices, better.trial.alternative.options))
            adopted.append(better.settled_guess)
        guesses = [*adopted, *(_settle(guess, check, trials) for guess in _open_guesses(check))]
        assumptions = price_guesses(guesses, check.choices, check.totals(), lambda other: trials.run(other).totals)
        return _result(check, assumptions, find_invoice_number(check.document))
    except BaseException:
        check.files.close()
        raise


def _refuse_swapped_files(invoice: Files, inputs: InvoiceFiles, choices: Choices) -> None:
    """Raise InputError if files that cannot be checked can be once the invoice and the deck change places."""
    if any(isinstance(deck, RateTable) for deck in as_file_list(inputs.decks)):
        return
    try:
        swapped = inputs._replace(invoice=read_invoice(inputs.decks, choices.memory_mib), decks=invoice, theirs=None)
        with listen_to_progress(None), LineCheck(swapped, choices) as check:
            has_usage = any(line.seconds or line.calls for line in check.invoice_lines)
    except ConfigError:
        return
    if has_usage:
        raise InputError(
            "the invoice and the rate deck appear to be swapped",
            where=inputs.invoice.name,
            expected="an invoice",
            actual="a rate deck",
            hint=f"Use {Path(swapped.invoice.name).name} as the invoice, and this file as the rate deck",
        ) from None


def _open_guesses(check: LineCheck) -> list[Guess]:
    """Return the guesses of the readers, and the doubts that arise from how badly the invoice fits."""
    fit = measure_fit(check.pairs, check.style)
    guesses = [
        settle_increment(guess, check.pairs, fit) if guess.subject == INCREMENT else guess for guess in check.guesses()
    ]
    on_units = list(unit_guesses(fit, guesses, is_unit_given=bool(check.choices.rate_unit)))
    on_amounts = [] if "amount" in check.choices.invoice_columns else list(amount_guesses(fit))
    # Any of the other doubts may be the cause of traffic that does not correspond, so that one comes last.
    return sorted([*guesses, *on_units, *on_amounts], key=lambda guess: guess.subject == TRAFFIC)


def _find_better_reading(check: LineCheck, trials: _Trials) -> _BetterReading | None:
    """Return the alternative that the invoice shows most clearly to be right, if there is one."""
    current_fit = measure_fit(check.pairs, check.style)
    readings = []
    for guess in _open_guesses(check):
        candidates = trials.of_guess(guess, check)
        for trial in candidates:
            # Rates never show the period: an increase that is billed early has the rates of the next month.
            is_period = guess.subject == PERIOD
            if is_period and any(trial.fit.differs_only_in_rates(rival.fit) for rival in candidates):
                continue
            evidence = trial.fit.outweighs(current_fit, by_rates=not is_period)
            if evidence and may_adopt(guess, trial.alternative):
                reading = f"{guess.subject}: assumed that {trial.alternative.reading}"
                settled = Guess(guess.subject, reading, evidence=evidence, confirm=trial.alternative.options)
                readings.append(_BetterReading(trial, settled))
    return min(readings, key=_BetterReading.rank, default=None)


def _settle(guess: Guess, check: LineCheck, trials: _Trials) -> Guess:
    """Return a guess with the invoice as its evidence, or with the alternatives that the invoice does not rule out."""
    if guess.subject in NEVER_SETTLED:
        return guess
    current_fit = measure_fit(check.pairs, check.style)
    # A reading that puts our calls on some line of the invoice is not right just because that line has the deck's rate.
    if guess.subject == COUNTRY and (current_fit.usage_gap or 0) > OTHER_TRAFFIC_GAP:
        return guess
    material = [trial for trial in trials.of_guess(guess, check) if trial.is_material]
    if not material:
        return guess
    still_possible = tuple(trial.alternative for trial in material if not current_fit.outweighs(trial.fit))
    if still_possible:
        return guess._replace(alternatives=still_possible)
    return guess._replace(evidence=current_fit.outweighs(material[0].fit))


def _result(check: LineCheck, assumptions: list[Assumption], number: str) -> InvoiceCheck:
    return InvoiceCheck(
        amount=check.amount,
        amount_ours=check.amount_ours,
        currency=check.currency,
        decimals=check.style.decimals,
        lines=check.explain(),
        others=[line for line in check.invoice_lines if line.kind in CHARGE_KINDS and line.kind != CALLS],
        period=check.period,
        days=check.days,
        zone=check.zone,
        choices=check.choices,
        assumptions=assumptions,
        readings=[check.invoice.reading(), *check.files.readings()],
        invoice=check.reconciliation,
        calls=check.files.reconciliations(),
        is_pdf=check.invoice.is_pdf,
        files=check.files,
        number=number,
    )
