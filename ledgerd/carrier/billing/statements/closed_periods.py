"""Lists what closed periods billed for their calls, and the adjustments to them, for the Calls page.

Source: docs/operate/settlement-service.md, "In the browser".
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from decimal import Decimal

import msgspec

from ledgerd.carrier.billing.postings.books import Books
from ledgerd.carrier.billing.postings.views import Line
from ledgerd.carrier.billing.statements.closed_charges import DestinationCharge
from ledgerd.carrier.billing.statements.statement_history import StatementHistory
from ledgerd.carrier.billing.sums.billing_totals import Balance
from ledgerd.rating.periods import Days, format_day, format_period, overlaps, parse_period_days


class ClosedBalance(Balance, frozen=True):
    """What a signed statement bills for the calls of its own period, in one currency."""

    calls: int


class PeriodAdjustment(msgspec.Struct, frozen=True):
    """A change to the amount for the calls of a closed period, such as late calls or the outcome of a dispute."""

    text: str
    currency: str
    owed_to_us: str
    """Negative if it is in the partner's favour."""
    billed_in: str
    """The period of the statement that has it. Empty until such a statement is closed or agreed."""


class ClosedPeriod(msgspec.Struct, frozen=True):
    """A period with a closed or agreed statement. Its amounts exclude fees and notes."""

    partner: str
    period: str
    first_day: str
    last_day: str
    is_in_period: bool
    """Whether it overlaps the requested period."""
    balances: list[ClosedBalance]
    adjustments: list[PeriodAdjustment]
    lines: list[DestinationCharge] | None = None
    """The destinations in the statement's PDF, if the request names this partner and period. Null if they were not
    stored, or cannot be read."""


def list_closed_periods(
    history: StatementHistory, partner: str, period: Days, months: Iterable[Days]
) -> list[ClosedPeriod]:
    """Return the closed periods that overlap a period or some months, the latest first, with billed adjustments."""
    in_force = Books(0, statements=history.agreed).in_force
    spans = [period, *months]
    if not any(overlaps(each.days, span) for each in in_force for span in spans):
        return []
    closed = dict[Days, list[ClosedBalance]]()
    adjustments = defaultdict[int, list[PeriodAdjustment]](list)
    for sent in filter(None, (history.find(each.digest) for each in in_force)):
        lines = history.lines_of(sent)
        for line in filter(_is_adjustment, lines):
            adjustments[_first_day(line)].append(_make_adjustment(line, partner, format_period(sent.days)))
        if any(overlaps(sent.days, span) for span in spans):
            closed[sent.days] = _sum_calls([line for line in lines if line.causes == ["calls"]], partner)
    return [
        ClosedPeriod(
            partner=partner,
            period=format_period(days),
            first_day=format_day(days[0]),
            last_day=format_day(days[1]),
            is_in_period=overlaps(days, period),
            balances=closed[days],
            adjustments=[each for day in range(days[0], days[1] + 1) for each in adjustments[day]],
        )
        for days in sorted(closed, reverse=True)
    ]


def with_open_adjustments(closed: ClosedPeriod, open_lines: Iterable[Line]) -> ClosedPeriod:
    """Return a period with those of an account's open adjustments that concern it."""
    first, last = parse_period_days(closed.period)
    lines = (line for line in open_lines if _is_adjustment(line) and first <= _first_day(line) <= last)
    unbilled = (_make_adjustment(line, closed.partner, "") for line in lines)
    return msgspec.structs.replace(closed, adjustments=[*closed.adjustments, *unbilled])


def _first_day(line: Line) -> int:
    return parse_period_days(line.period)[0]


def _is_adjustment(line: Line) -> bool:
    return line.causes not in (["calls"], ["note"])


def _make_adjustment(line: Line, partner: str, billed_in: str) -> PeriodAdjustment:
    amount = 0 - Decimal(line.amount) if line.charged_by == partner else Decimal(line.amount)
    return PeriodAdjustment(line.text, line.currency, str(amount), billed_in)


def _sum_calls(lines: Sequence[Line], partner: str) -> list[ClosedBalance]:
    balances = []
    for currency in sorted({line.currency for line in lines}):
        parts = [line for line in lines if line.currency == currency]
        total = sum(Decimal(line.amount) for line in parts)
        # A direction without a line gets the decimals of the other.
        cost = sum((Decimal(line.amount) for line in parts if line.charged_by == partner), total - total)
        revenue = total - cost
        calls = sum(line.calls for line in parts)
        balances.append(
            ClosedBalance(
                currency=currency,
                we_charge=str(revenue),
                they_charge=str(cost),
                owed_to_us=str(revenue - cost),
                calls=calls,
            )
        )
    return balances
