"""Prices the guesses that were made while reading files, so that an amount is either right or visibly in doubt.

An alternative reading is priced by running the whole check again with the options that select it. The other amount in a
note is therefore exactly what the user gets by giving these options.
"""

from collections.abc import Callable, Iterable, Mapping
from fractions import Fraction
from typing import Any, Final, NamedTuple

from ledger.errors import ConfigError
from ledger.texts import Text
from ledgerd.base.tables.guesses import Alternative, Guess, settings_text
from ledgerd.file_checks.verdict.choices import Choices, add_options
from ledgerd.file_checks.verdict.progress import listen_to_progress, report_progress
from ledgerd.rating.money import format_total

MATERIAL_SHARE: Final = Fraction(5, 1000)
"""A result is provisional if another plausible reading moves it by more than this share."""
SECONDS: Final = "seconds"
"""The unit of totals if there is no rate deck."""


class Totals(NamedTuple):
    """The results that a guess may move."""

    amounts: Mapping[str, int]
    """By a label such as ``our amount``; in 10^-4 of the currency, or in seconds."""
    unit: str
    """The currency, which may be empty, or SECONDS."""

    def format_amount(self, label: str) -> str:
        """Return one of the amounts without its unit."""
        amount = self.amounts.get(label, 0)
        return str(amount) if self.unit == SECONDS else format_total(amount)


class Assumption(NamedTuple):
    """A guess, with its likeliest material alternative, or else the one that would move the result most."""

    guess: Guess
    is_provisional: bool = False
    alternative: Alternative | None = None
    label: str = ""
    """Which of the totals the alternative moves most."""
    amount: str = ""
    other_amount: str = ""
    unit: str = ""

    def sentence(self, *, has_options: bool = True) -> Text:
        """Return the assumption for a report. has_options: name the settings that decide it; a page has buttons."""
        guess = self.guess
        other = self.alternative
        if guess.evidence:
            return Text(guess.statement(), f", because {guess.evidence}")
        if other is None:
            return guess.statement()
        amount = f"{self.other_amount} {self.unit}".strip()
        effect = "unchanged" if self.other_amount == self.amount else f"{amount} instead of {self.amount}"
        text = Text(guess.statement(), f". If {other.reading}, {self.label} is {effect}")
        if not (has_options and self.is_provisional):
            return text
        confirm = Text(", or confirm with ", settings_text(guess.confirm)) if guess.confirm else ""
        return Text(text, ": use ", settings_text(other.options), confirm)

    def to_json(self) -> dict[str, Any]:
        """Return the assumption for ``--json``."""
        other = self.alternative
        return {
            "subject": self.guess.subject,
            "reading": str(self.guess.statement()),
            "evidence": self.guess.evidence or None,
            "alternative": other and other.reading,
            "option": other and str(settings_text(other.options)),
            "other_amount": self.other_amount or None,
            "provisional": self.is_provisional,
        }


class _Move(NamedTuple):
    """By what share an alternative moves one of the totals."""

    share: Fraction
    label: str
    alternative: Alternative
    totals: Totals


def price_guesses(
    guesses: Iterable[Guess], choices: Choices, totals: Totals, evaluate: Callable[[Choices], Totals]
) -> list[Assumption]:
    """Return an assumption for each guess, the provisional ones first.

    Args:
        guesses: the guesses that were made.
        choices: the choices with which the files were read.
        totals: the result.
        evaluate: returns the result for other choices. A ConfigError rules them out.
    """
    assumptions = [_price_guess(guess, choices, totals, evaluate) for guess in guesses]
    return sorted(assumptions, key=lambda assumption: not assumption.is_provisional)


def _price_guess(guess: Guess, choices: Choices, totals: Totals, evaluate: Callable[[Choices], Totals]) -> Assumption:
    if guess.evidence or not guess.alternatives:
        return Assumption(guess, is_provisional=not guess.evidence)
    moves: list[_Move] = []
    for alternative in guess.alternatives:
        report_progress(f"Pricing an alternative reading: {guess.subject}")
        try:
            with listen_to_progress(None):
                other = evaluate(add_options(choices, alternative.options))
        except ConfigError:
            continue
        for label, amount in totals.amounts.items():
            share = Fraction(abs(other.amounts.get(label, 0) - amount), max(abs(amount), 1))
            moves.append(_Move(share, label, alternative, other))
    if not moves:
        return Assumption(guess._replace(evidence="the files cannot be read in any other way"))
    # Alternatives are in the order of their likelihood, so the first that matters is the one to name.
    likeliest = next((move.alternative for move in moves if move.share > MATERIAL_SHARE), None)
    candidates = (move for move in moves if likeliest is None or move.alternative is likeliest)
    share, label, alternative, other = max(candidates, key=lambda move: move.share)
    return Assumption(
        guess,
        is_provisional=share > MATERIAL_SHARE,
        alternative=alternative,
        label=label,
        amount=totals.format_amount(label),
        other_amount=other.format_amount(label),
        unit=totals.unit,
    )


def mark_provisional(verdict: str, assumptions: Iterable[Assumption]) -> str:
    """Return a verdict, marked as provisional and with the open questions if there are any."""
    subjects = dict.fromkeys(assumption.guess.subject for assumption in assumptions if assumption.is_provisional)
    return f"Provisional (check: {', '.join(subjects)}). {verdict}" if subjects else verdict
