"""Writes the statement and the differences of a period as an Excel workbook, with real dates and numbers.

Terms:

- A *statement* is the bill between us and one partner for a period. Each may charge the other, and the net amount in
  each currency is a *payment*. A ``StatementReview`` is a statement as it is shown to the user.
- A statement is *agreed* once both carriers have signed it, or once we have closed an account that is billed from our
  records alone. Its amounts are then fixed, but the *current records* may still change.
- *Ours* and *theirs* mean "by our records" and "by the partner's records" of the same calls.
- A *gap* is a group of calls that a statement leaves out or has doubts about.
- A row's *basis* tells the reader whether its figures are fixed or come from the current records.

The sheets, of which the first two are written only if there are statements:

1. *Amount to pay* has the lines of each statement, as in its PDF (``_line_rows``).
2. *Signatures* shows who signed and when (``_signature_rows``).
3. *Balance* has what each carrier charges, and the net amount (``_stated_balance_rows`` or ``_balance_rows``).
4. *Statement* has the totals by destination (``_closed_statement_rows`` or ``_statement_rows``).
5. *Differences* lists the calls on which the records disagree, always by the current records (``_call_row``).

Example. We charge a partner 100 EUR for calls and a fee of 5 EUR, and it charges us 30 EUR. *Balance* shows "you
charge" 100, "they charge" 30, "adjustments, fees and notes" 5 and "owed to you" 75. A call that is recorded after the
closing changes none of these.

Invariants: the amount to pay equals that in the PDF, and users' text never becomes a formula. Rows identify partners by
their internal names until ``_with_titles``, which must therefore be applied last.

Tests: tests/integration/carrier/billing/statements/test_one_figure.py, and test_every_amount.py,
test_lines_by_destination.py and test_open_periods.py beside it.

Source: docs/operate/settlement-service.md, "In the browser".
"""

from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime
from decimal import Decimal
from io import BytesIO
from itertools import chain
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from ledgerd.base.tables.workbooks import TEXT_STAYS_TEXT, write_sheet
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.postings.lines import count_calls
from ledgerd.carrier.billing.postings.views import DOUBT_KINDS, Payment, StatementReview
from ledgerd.carrier.billing.statements.account_log import AccountLog
from ledgerd.carrier.billing.statements.booked_amounts import BookedStatement, add_booked_amounts
from ledgerd.carrier.billing.statements.closed_charges import DestinationCharge
from ledgerd.carrier.billing.statements.files.statement_rows import (
    SignedRow,
    comparison_texts,
    describe_payments,
    describe_state,
    line_rows,
    minutes_of,
    read_number,
)
from ledgerd.carrier.billing.statements.shared_particulars import read_closed_destinations
from ledgerd.carrier.billing.sums.billing_totals import line_amounts, read_destination_lines
from ledgerd.carrier.billing.sums.difference_totals import PeriodBalance, read_balances_by_partner
from ledgerd.carrier.billing.sums.overview import CallQuery, read_differences
from ledgerd.rating.periods import Days
from ledgerd.rating.schedule.rates import INCOMING

CALLS_MAX: Final = 100_000
"""Number of calls in the workbook, those with the largest differences. More would make it slow to open."""
UNKNOWN: Final = "unknown"
CURRENT: Final = "current records"
CURRENT_AFTER_CLOSING: Final = "current records, which may differ from the signed statement"
# The column headings of the five sheets. A row has its cells in this order, and may omit the last ones.
LINES: Final = (
    *("partner", "period", "state", "line", "charged_by", "calls", "minutes", "amount", "currency"),
    "statement",
)
SIGNATURES: Final = ("partner", "time_utc", "member", "signed_by", "step", "amount", "overrides", "digest")
BALANCE: Final = ("partner", "currency", "", "by your records", "by the partner's", "difference")
STATEMENT: Final = (
    *("partner", "direction", "destination", "calls_ours", "calls_theirs", "seconds_ours", "seconds_theirs"),
    *("amount_ours", "amount_theirs", "currency"),
)
CALLS: Final = (
    *("start", "partner", "outcome", "why", "direction", "destination", "prefix", "trunk", "seconds_ours"),
    *("seconds_theirs", "price_ours", "price_theirs", "difference", "currency", "record_ours", "record_theirs"),
)

SignedStatement = tuple[StatementReview, Sequence[SignedRow]]
"""A statement and its signatures."""


class _Sheet(NamedTuple):
    """A sheet whose rows are followed by their basis."""

    title: str
    columns: Sequence[str]
    rows: Iterable[Sequence[Any]]
    fixed_partners: set[str]
    """The partners whose rows are labelled with a statement's basis, and not as ``CURRENT``."""


def render_period_workbook(
    log: AccountLog, tables: DatabaseReader, days: Days, partner: str = "", statements: Sequence[SignedStatement] = ()
) -> bytes:
    """Return a workbook with the statements, charges and differing calls of a period.

    An empty ``partner`` stands for all partners. The sheets have different sources:

    - Balance shows a partner's statement if that is agreed or has adjustments, and otherwise the current records.
      Only the rows of an agreed statement are labelled as fixed.
    - Statement shows the charges by destination as they were closed, if available, and otherwise the current ones.
    - Differences always shows the current records.
    """
    import xlsxwriter

    balances = read_balances_by_partner(tables, days, partner)
    booked_statements = [add_booked_amounts(review, log.journal_of(review.partner)) for review, _ in statements]
    reviews = [booked.review for booked in booked_statements]
    titles = dict[str, str]()
    statement_numbers = dict[str, str]()
    for booked in booked_statements:
        name = booked.review.partner
        titles.update(booked.titles)
        statement_numbers[name] = read_number(log.journal_of(name), name, booked.review)
    destinations = {review.partner: read_closed_destinations(log, review) for review, _ in statements}
    closed_charges = {name: charges for name, charges in destinations.items() if charges is not None}
    agreed_partners = {review.partner for review in reviews if review.state == "agreed"}
    # These partners' balances come from their statements, because the current calls may not add up to the payment.
    balance_statements = {
        review.partner: review
        for review in reviews
        if review.partner in agreed_partners or _has_own_adjustments(review)
    }

    balance_rows = list[Sequence[Any]]()
    statement_rows = list[Sequence[Any]]()
    for name in sorted({*balance_statements, *(balance.partner for balance in balances)}):
        if name in balance_statements:
            balance_rows += _stated_balance_rows(balance_statements[name])
        else:
            for balance in balances:
                if balance.partner == name:
                    balance_rows += _balance_rows(balance)
        if name in closed_charges:
            statement_rows += _closed_statement_rows(name, closed_charges[name])
        else:
            statement_rows += _statement_rows(tables, name, days)
    calls = read_differences(tables, days, partner, CallQuery(order="largest", most=CALLS_MAX))
    sheets = (
        _Sheet("Balance", BALANCE, balance_rows, fixed_partners=agreed_partners),
        _Sheet("Statement", STATEMENT, statement_rows, fixed_partners=set(closed_charges)),
        _Sheet("Differences", CALLS, map(_call_row, calls.differences), fixed_partners=set()),
    )

    file = BytesIO()
    with xlsxwriter.Workbook(file, {**TEXT_STAYS_TEXT, "remove_timezone": True, "in_memory": True}) as book:
        if statements:
            lines = chain.from_iterable(map(_line_rows, booked_statements))
            numbered_lines = _with_cell(LINES[:-1], lines, statement_numbers, "")
            write_sheet(book, "Amount to pay", LINES, _with_titles(LINES, numbered_lines, titles))
            text_column = LINES.index("line")
            book.worksheets()[0].set_column(text_column, text_column, width=50)
            write_sheet(book, "Signatures", SIGNATURES, _with_titles(SIGNATURES, _signature_rows(statements), titles))
        for sheet in sheets:
            basis_by_partner = dict.fromkeys(agreed_partners, CURRENT_AFTER_CLOSING)
            basis_by_partner |= dict.fromkeys(sheet.fixed_partners, log.form.basis)
            rows = sheet.rows if log.form.has_partner_records else _without_partner_cells(sheet.columns, sheet.rows)
            rows = _with_cell(sheet.columns, rows, basis_by_partner, CURRENT)
            headings = (*sheet.columns, "basis")
            write_sheet(book, sheet.title, headings, _with_titles(headings, rows, titles))
            basis_column = len(sheet.columns)
            book.worksheets()[-1].set_column(basis_column, basis_column, width=len(CURRENT_AFTER_CLOSING))
    return file.getvalue()


def _with_cell(
    columns: Sequence[str], rows: Iterable[Sequence[Any]], texts: Mapping[str, str], default: str
) -> Iterable[Sequence[Any]]:
    """Yield each row padded to ``columns``, followed by its partner's entry in ``texts``, or else by ``default``."""
    place = columns.index("partner")
    for row in rows:
        yield *row, *[None] * (len(columns) - len(row)), texts.get(row[place], default)


def _with_titles(
    columns: Sequence[str], rows: Iterable[Sequence[Any]], titles: Mapping[str, str]
) -> Iterable[Sequence[Any]]:
    """Yield rows with the partners' display names."""
    places = {place for place, name in enumerate(columns) if name in {"partner", "charged_by"}}
    for row in rows:
        yield [titles.get(cell, cell) if place in places else cell for place, cell in enumerate(row)]


def _without_partner_cells(columns: Sequence[str], rows: Iterable[Sequence[Any]]) -> Iterable[Sequence[Any]]:
    """Yield rows with nothing in the columns that require the partner's records."""
    omitted = {name for name in columns if name.endswith("_theirs")} | {"by the partner's", "difference"}
    for row in rows:
        yield [None if name in omitted else cell for name, cell in zip(columns, row, strict=False)]


def _line_rows(booked: BookedStatement) -> Iterable[Sequence[Any]]:
    """Yield the rows that the PDF of a statement has: its lines, the total in each currency, and the gaps."""
    review = booked.review
    names = review.partner, review.period, describe_state(review)
    for payment in review.payments:
        titled = replace(payment, pays=booked.title_of(payment.pays), to=booked.title_of(payment.to))
        for line, amount in line_rows(review, payment):
            yield *names, line.text, line.charged_by, line.calls, float(minutes_of(line.seconds)), amount, line.currency
        yield (
            *names,
            f"Total: {describe_payments([titled])}",
            None,
            None,
            None,
            Decimal(payment.amount),
            payment.currency,
        )
        yield from ((*names, *row) for row in _amount_to_pay_rows(review, payment))
    for text in comparison_texts(review):
        yield *names, text
    for gap in review.gaps:
        text = gap.text if gap.kind in DOUBT_KINDS else f"Not included: {gap.text}"
        yield *names, text, None, gap.calls, float(minutes_of(gap.seconds))


def _amount_to_pay_rows(review: StatementReview, total: Payment) -> Iterable[Sequence[Any]]:
    """Yield the rows from a total to a lower amount to pay. A closing without a bill has none."""
    for bill in review.bill:
        if bill.currency == total.currency and bill.on_account is not None and bill.amount_to_pay != bill.total:
            due = Decimal(bill.payment.amount)
            yield "Less credit on the account", None, None, None, due - Decimal(total.amount), bill.currency
            yield "Amount to pay", None, None, None, due, bill.currency


def _signature_rows(statements: Sequence[SignedStatement]) -> Iterable[Sequence[Any]]:
    for review, signatures in statements:
        for row in signatures:
            time = datetime.fromtimestamp(row.time_ms // 1000, UTC) if row.time_ms else None
            yield (
                review.partner,
                time,
                row.member,
                row.actor,
                row.step,
                row.amount,
                "; ".join(row.overrides),
                review.digest,
            )


def _balance_rows(balance: PeriodBalance) -> Iterable[Sequence[Any]]:
    """Yield the rows of a balance: the amounts by both carriers' records, and the reasons for their difference."""
    names = balance.partner, balance.currency
    unpriced = sum(reason.unpriced for reason in balance.reasons)
    for text, name in (("you charge", "we_charge"), ("they charge", "they_charge"), ("owed to you", "owed_to_us")):
        ours, theirs = (Decimal(getattr(side, name)) for side in (balance.ours, balance.theirs))
        yield *names, text, ours, theirs, _known(ours - theirs, unpriced)
    for reason in balance.reasons:
        yield *names, f"of which: {reason.reason}", None, None, _known(Decimal(reason.amount), reason.unpriced)
    if unpriced:
        yield *names, f"not included: {count_calls(unpriced)} whose price is unknown"


def _has_own_adjustments(review: StatementReview) -> bool:
    """Return whether a statement can have fees and notes, and has a line for more than the period's calls."""
    return review.form.has_fees_and_notes and any(line.causes != ["calls"] for line in review.lines)


def _stated_balance_rows(review: StatementReview) -> Iterable[Sequence[Any]]:
    """Yield the rows that lead from the period's calls to the amount to pay."""
    partner = review.partner
    for payment in review.payments:
        calls = [line for line in review.lines if (line.currency, line.causes) == (payment.currency, ["calls"])]
        revenue = sum(Decimal(line.amount) for line in calls if line.charged_by != partner)
        cost = sum(Decimal(line.amount) for line in calls if line.charged_by == partner)
        owed = Decimal(payment.amount) if payment.pays == partner else -Decimal(payment.amount)
        rows = [("you charge", revenue), ("they charge", cost)]
        if adjustments := owed - (revenue - cost):
            rows.append(("adjustments, fees and notes", adjustments))
        if adjustments or any(line.calls for line in calls):
            for text, amount in (*rows, ("owed to you", owed)):
                yield partner, payment.currency, text, Decimal(amount)


def _closed_statement_rows(partner: str, charges: Sequence[DestinationCharge]) -> Iterable[Sequence[Any]]:
    """Yield the totals by destination as they were billed. The cells for the partner's records stay empty."""
    for charge in charges:
        counts = charge.calls, None, charge.seconds, None
        yield partner, charge.direction, charge.destination, *counts, Decimal(charge.amount), None, charge.currency


def _known(amount: Decimal, unpriced: int) -> Decimal | str:
    """Return an amount for a cell, unless it is zero only because calls have no price."""
    return UNKNOWN if unpriced and not amount else amount


def _statement_rows(tables: DatabaseReader, partner: str, days: Days) -> Iterable[Sequence[Any]]:
    """Yield the totals by destination from both carriers' current records."""
    lines = read_destination_lines(tables, partner, *days)
    for line, ours, theirs in zip(lines, line_amounts(lines, "ours"), line_amounts(lines, "theirs"), strict=True):
        counts = line.ours.calls, line.theirs.calls, line.ours.seconds, line.theirs.seconds
        amounts = _known(Decimal(ours), line.ours.unpriced), _known(Decimal(theirs), line.theirs.unpriced)
        yield partner, line.direction, line.destination, *counts, *amounts, line.currency


def _call_row(call: dict[str, Any]) -> Sequence[Any]:
    """Return a call's row. Its difference is how much more we are owed by our record than by the partner's."""
    # ``worth`` is the partner's price minus ours. We charge for incoming calls, and pay for outgoing ones.
    difference = call["worth"]
    if difference is None:
        difference = None if call["outcome"] == "duplicate" else UNKNOWN
    elif call["direction"] == INCOMING:
        difference = -difference
    return [difference if name == "difference" else call[name] for name in CALLS]
