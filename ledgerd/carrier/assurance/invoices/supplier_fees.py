"""Compares an invoice's other charges with the supplier's fees in the books, and asks about any excess.

Source: docs/settle/own-records.md, "Other charges".
"""

from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Final, NamedTuple, get_args

from ledgerd.file_checks.invoices.other_charges import Decision, OtherCharges
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.file_checks.web.checked_files import CheckedFiles
from ledgerd.file_checks.web.messages import Answer, Question
from ledgerd.rating.money import format_total
from ledgerd.rating.periods import EPOCH

_LABELS: Final[dict[Decision, str]] = {"agreed": "It was agreed", "not agreed": "It was not agreed: dispute it"}


class SupplierFee(NamedTuple):
    """A fee that is booked or scheduled."""

    currency: str
    day: int
    """The last day of its period."""
    amount: int


def with_fees(checked: CheckedFiles, fees: Sequence[SupplierFee] | None, answers: Collection[str]) -> CheckedFiles:
    """Return a check whose verdict compares the other charges with some fees. None: the books cannot be read."""
    if fees is None or checked.days is None or not checked.has_invoice:
        return checked
    first, last = ((day - EPOCH).days for day in checked.days)
    booked = sum(fee.amount for fee in fees if fee.currency == checked.currency and first <= fee.day <= last)
    charges = checked.other_charges._replace(fees=booked)
    decisions = {_answer_id(charges, decision): decision for decision in get_args(Decision)}
    charges = charges._replace(decision=next((decisions[each] for each in [*answers][::-1] if each in decisions), None))
    verdict = checked.report.verdict.removesuffix(checked.other_charges.describe()) + charges.describe()
    return replace(checked, other_charges=charges, report=checked.report._replace(verdict=verdict))


def ask_about_excess(charges: OtherCharges, choices: Choices) -> Question | None:
    """Return the question about an excess that the user has not decided."""
    if not charges.is_open:
        return None
    answers = [Answer(label, choices, _answer_id(charges, decision)) for decision, label in _LABELS.items()]
    return Question(charges.question(), answers)


def _answer_id(charges: OtherCharges, decision: Decision) -> str:
    """An answer does not apply once the amount is another."""
    return f"other charges: {format_total(charges.excess)}: {decision}"
