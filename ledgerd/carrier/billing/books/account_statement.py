"""The statement of account: all movements with one partner, with a running balance."""

from __future__ import annotations

import datetime as dt
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from decimal import Decimal
from typing import Final

from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.movements import NO_NUMBERS, Group, Movement, format_periods, list_movements
from ledgerd.carrier.billing.books.views import AccountLine, CurrencyStatement
from ledgerd.rating.currencies import format_money
from ledgerd.rating.periods import Days, format_day

STATEMENT_COLUMNS: Final = ("date", "description", "period", "reference", "currency", "debit", "credit", "balance")


def make_statement(
    books: CarrierBooks, partner: str, currency: str, days: Days, numbers: Mapping[str, str] = NO_NUMBERS
) -> CurrencyStatement:
    """Return the statement of account for a range of days."""
    own = [each for each in list_movements(books) if (each.partner, each.currency) == (partner, currency)]
    own.sort(key=lambda movement: (movement.effective_day, movement.group != "opening"))
    brought_forward = sum(movement.amount for movement in own if movement.effective_day < days[0])
    balance = brought_forward
    sums = Counter[Group]()
    lines = []
    for movement in own:
        if days[0] <= movement.effective_day <= days[1]:
            balance += movement.amount
            sums[movement.group] += movement.amount
            lines.append(_make_line(books, movement, balance, numbers))
    return CurrencyStatement(
        currency=currency,
        brought_forward=format_money(brought_forward, currency),
        opening_balance=format_money(brought_forward + sums["opening"], currency),
        charges=format_money(sums["charges"], currency),
        notes=format_money(sums["notes"], currency),
        payments=format_money(-sums["payments"], currency),
        closing_balance=format_money(balance, currency),
        lines=lines,
    )


def _make_line(books: CarrierBooks, movement: Movement, balance: int, numbers: Mapping[str, str]) -> AccountLine:
    is_in_force = movement.id in books.entries and movement.id not in books.reversals
    return AccountLine(
        id=movement.id,
        date=format_day(movement.effective_day),
        type=movement.type,
        description=movement.text,
        period=format_periods(movement.periods),
        reference=movement.reference,
        debit=format_money(max(movement.amount, 0), movement.currency),
        credit=format_money(max(-movement.amount, 0), movement.currency),
        balance=format_money(balance, movement.currency),
        recorded_by=movement.actor,
        is_reversible=is_in_force and movement.type != "invoice_offset",
        statement=numbers.get(movement.reference, ""),
        is_reversed=movement.id in books.reversals,
    )


def statement_rows(statements: Sequence[CurrencyStatement]) -> Iterator[tuple[object, ...]]:
    """Yield the rows of a file with ``STATEMENT_COLUMNS``."""
    for statement in statements:
        currency = statement.currency
        yield None, "Brought forward", "", "", currency, None, None, Decimal(statement.brought_forward)
        for line in statement.lines:
            amounts = map(Decimal, (line.debit, line.credit, line.balance))
            description = f"{line.description}, statement {line.statement}" if line.statement else line.description
            yield dt.date.fromisoformat(line.date), description, line.period, line.reference, currency, *amounts
        yield None, "Closing balance", "", "", currency, None, None, Decimal(statement.closing_balance)
