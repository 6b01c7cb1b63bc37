"""Compares connection fees that have invoice lines of their own with the fees of our calls."""

from collections.abc import Sequence

from ledgerd.base.runtime.count_format import format_count
from ledgerd.file_checks.invoices.call_sums import CallGroup, CallSums
from ledgerd.file_checks.invoices.explanation import Reason, connection_fees
from ledgerd.file_checks.invoices.invoice_table import InvoiceLine
from ledgerd.file_checks.invoices.line_groups import LineGroup, group_lines
from ledgerd.file_checks.invoices.line_kinds import without_fee_words
from ledgerd.rating.money import CALL_PLACES, format_total


def group_usage_and_fees(
    lines: Sequence[InvoiceLine], calls: Sequence[CallGroup], listed: Sequence[str]
) -> tuple[list[LineGroup], list[LineGroup]]:
    """Return the groups of the lines for minutes, and those of the lines for fees.

    A call with a line for its fee is in one group of each kind, and its price is divided between them.
    """
    fee_lines = {line._replace(name=without_fee_words(line.name)): line for line in lines if line.is_fee}
    usage_lines = [line for line in lines if not line.is_fee]
    if not (fee_lines and usage_lines):
        return group_lines(lines, calls, listed), []
    renamed = [line._replace(name=without_fee_words(line.name)) for line in lines if line.is_fee]
    fees_of_calls = [_with_price(call, connection_fees(call.sums)) for call in calls]
    fee_groups = [group for group in group_lines(renamed, fees_of_calls, listed) if group.lines]
    for group in fee_groups:
        group.lines = [fee_lines[line] for line in group.lines]
    separate_fees = {(call.side, call.key): call.sums.price for group in fee_groups for call in group.calls}
    usage = [_with_price(call, call.sums.price - separate_fees.get((call.side, call.key), 0)) for call in calls]
    return group_lines(usage_lines, usage, listed), fee_groups


def explain_fees(lines: Sequence[InvoiceLine], our_fees: CallSums, decimals: int) -> Reason:
    """Return why lines for fees differ from the deck's fees for their calls. decimals: of the invoice's amounts."""
    difference = sum(line.amount for line in lines) - our_fees.price
    rounding_max = 10 ** (CALL_PLACES - decimals) // 2 * len(lines)
    if abs(difference) <= rounding_max:
        return Reason("rounding", difference, "amounts are rounded")
    if not our_fees.calls:
        return Reason("no calls", difference, "you have no matching calls")
    if not our_fees.price:
        return Reason("fee", difference, "the rate deck has no connection fee for these calls")
    calls = format_count(our_fees.calls, "call")
    return Reason("fee", difference, f"the rate deck's connection fees for {calls} are {format_total(our_fees.price)}")


def _with_price(call: CallGroup, price: int) -> CallGroup:
    removed = call.sums.price - price
    in_cents = tuple(amount - removed for amount in call.sums.in_cents)
    return call._replace(sums=call.sums._replace(price=price, in_cents=in_cents))
