"""The statement of account: all movements with one partner, with a running balance."""

import datetime as dt
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from decimal import Decimal
from typing import Final

from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.movements import (
    NO_NUMBERS,
    REVERSAL_SUFFIX,
    Group,
    Movement,
    format_periods,
    list_movements,
    reference_for_partner,
    text_for_partner,
)
from ledgerd.carrier.billing.books.replay import AccountKey, find_unstated_mistakes
from ledgerd.carrier.billing.books.views import AccountLine, CurrencyStatement
from ledgerd.rating.currencies import format_money
from ledgerd.rating.periods import Days, format_day

STATEMENT_COLUMNS: Final = ("date", "description", "period", "reference", "currency", "debit", "credit", "balance")
INTERNAL_ROW: Final = (None, "Internal copy: do not send it to the partner", "", "", "", None, None, None)


def list_for_partner(books: CarrierBooks, partner: str, title: str = "") -> Iterator[Movement]:
    """Yield a partner's movements as its statements have them: without our reasons, and the mistakes that none had.

    A mistake and its reversal count on the same day, so all balances stay the same. title: its display name.
    """
    unstated = find_unstated_mistakes(books)
    for movement in list_movements(books):
        entry_id = movement.id.removesuffix(REVERSAL_SUFFIX)
        if movement.partner == partner and entry_id not in unstated:
            reference = reference_for_partner(movement, is_mistake=books.is_mistake(entry_id))
            yield movement._replace(text=text_for_partner(movement, title), reference=reference)


def make_statement(
    books: CarrierBooks,
    movements: Iterable[Movement],
    account: AccountKey,
    days: Days,
    numbers: Mapping[str, str] = NO_NUMBERS,
) -> CurrencyStatement:
    """Return the statement of account for a range of days. movements: all, or those that the partner may read."""
    currency = account.currency
    own = [each for each in movements if (each.partner, each.currency) == account]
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
