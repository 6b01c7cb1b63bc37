"""Compares the invoice of a partner that runs ledgerd with what both carriers have signed for its period.

The signed amount includes disputes, notes and adjustments, and may rest on the partner's records. So our own calls no
longer say what is owed.

Source: docs/settle/own-records.md, "Check a supplier's invoice".
"""

from collections.abc import Sequence
from dataclasses import replace
from typing import NamedTuple

from ledgerd.file_checks.invoices.explanation import Reason
from ledgerd.file_checks.verdict.assumptions import mark_provisional
from ledgerd.file_checks.web.checked_files import CheckedFiles, Line, Usage
from ledgerd.rating.money import format_total
from ledgerd.rating.periods import EPOCH, Days, is_within


class SignedAmount(NamedTuple):
    """An agreed statement in one currency."""

    days: Days
    currency: str
    cost: int
    """What the partner charges."""
    revenue: int


def with_signed_amount(checked: CheckedFiles, signed: Sequence[SignedAmount]) -> CheckedFiles:
    """Return a check that expects the signed amount; unchanged unless the invoice's days consist of signed periods."""
    if checked.days is None or not checked.has_invoice:
        return checked
    first, last = ((day - EPOCH).days for day in checked.days)
    periods = [each for each in signed if each.currency == checked.currency and is_within(each.days, (first, last))]
    if sum(each.days[1] - each.days[0] + 1 for each in periods) != last - first + 1:
        return checked
    cost = sum(each.cost for each in periods)
    # The partner may invoice its own charges, or what is left of them after ours.
    amounts = cost, cost - sum(each.revenue for each in periods)
    charges = checked.other_charges
    invoiced = checked.amount_theirs
    if invoiced not in amounts and invoiced + charges.total in amounts:
        # Its lines for a dispute or a note are part of the signed amount.
        invoiced += charges.total
        charges = charges._replace(amount=0, refunds=0, names="")
    expected = invoiced if invoiced in amounts else cost
    theirs = Usage(None, None, invoiced - checked.amount_theirs)
    ours = Usage(None, None, expected - checked.amount_ours)
    reason = Reason("signed", theirs.amount - ours.amount, "the signed statement differs from our own records")
    lines = [Line("Signed statement", (), theirs, ours, (reason,))] if theirs.amount or ours.amount else []
    # How the lines were read no longer matters if the total is right.
    assumptions = [
        each._replace(is_provisional=False) if invoiced == expected else each for each in checked.assumptions
    ]
    verdict = mark_provisional(_compare(invoiced, expected, checked.currency), assumptions) + charges.describe()
    return replace(
        checked,
        is_signed=True,
        amount_theirs=invoiced,
        amount_ours=expected,
        other_charges=charges,
        lines=[*checked.lines, *lines],
        assumptions=assumptions,
        report=checked.report._replace(verdict=verdict),
    )


def _compare(invoiced: int, signed: int, currency: str) -> str:
    amount = f"the {format_total(signed)} {currency} that both carriers have signed for this period"
    if invoiced == signed:
        return f"The invoice is for {amount}."
    difference = f"{format_total(abs(invoiced - signed))} {currency} {'more' if invoiced > signed else 'less'}"
    return f"The invoice is for {difference} than {amount}."
