"""Recomputes the bill of each closing from the books as they were then.

Closings without bills follow other rules. Only the balance that they hand on is used.

Source: docs/settle/own-statements.md, "The bill".
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from ledgerd.carrier.audit.accounts import Account, ClosedPeriod
from ledgerd.carrier.audit.bills.allocation import Allocation, within
from ledgerd.carrier.audit.books import Books, Posting
from ledgerd.carrier.audit.findings import Findings
from ledgerd.carrier.audit.steps import Bill, Closing
from ledgerd.carrier.audit.units import Days, format_amount, format_days

_DOCUMENTS: Final = frozenset({"fee", "debit_note", "credit_note"})


class _Undo(msgspec.Struct, frozen=True):
    entry_id: str
    is_mistake: bool = False


class _BookedPeriod(msgspec.Struct, frozen=True):
    partner: str
    days: Days
    digest: str
    currency: str
    revenue: int
    cost: int
    position: int | None = None
    superseded_day: int | None = None


class _Statement(NamedTuple):
    """A closing, or a period that was agreed on a chain."""

    position: int
    """How many records came before it."""
    days: Days
    calls: Mapping[str, int]
    listed: Sequence[Posting] = ()
    """The fees and notes in its total."""
    row_ids: Collection[str] = ()
    """The fees and notes among its rows."""


class _Log:
    """The records, periods and steps of the log, each with the number of records before it."""

    def __init__(self, books: Books) -> None:
        self.records = defaultdict[str, list[tuple[int, Posting | _Undo]]](list)
        """By partner."""
        self.periods = defaultdict[str, dict[tuple[str, str], tuple[int, _BookedPeriod]]](dict)
        """By partner, digest and currency."""
        self.steps = dict[tuple[str, int], int]()
        self.count = 0
        partners = dict[str, str]()
        for entry in books.of_kind("record", "period", "step"):
            if entry.kind == "step":
                self.steps[entry.partner, entry.data["number"]] = self.count
            elif entry.kind == "period":
                period = entry.decode(_BookedPeriod)
                known = self.periods[period.partner]
                first = self.count if period.position is None else min(period.position, self.count)
                known[period.digest, period.currency] = known.get((period.digest, period.currency), (first,))[0], period
            else:
                if entry.data["type"] == "entry":
                    posting = entry.decode(Posting)
                    partners[posting.id] = posting.partner
                    self.records[posting.partner].append((self.count, posting))
                elif entry.data["type"] == "reversal":
                    undo = entry.decode(_Undo)
                    self.records[partners.get(undo.entry_id, "")].append((self.count, undo))
                self.count += 1


def _is_void(posting: Posting, undo: _Undo, entered: int, undone: int, statements: Sequence[_Statement]) -> bool:
    """Return whether an entry was a mistake that no statement had."""
    before = [each for each in statements if each.position <= undone]
    if posting.kind in _DOCUMENTS:
        return not any(posting.id in {*each.row_ids, *(fee.id for fee in each.listed)} for each in before)
    return (undo.is_mistake or posting.kind != "payment") and all(each.position <= entered for each in before)


def _replay(
    records: Sequence[tuple[int, Posting | _Undo]], statements: Sequence[_Statement], bill: Bill
) -> tuple[Allocation, int]:
    """Return the account after some records and statements, and its balance by their sum."""
    listed = {fee.id: fee for each in statements for fee in each.listed}
    entered = {record.id: position for position, record in records if isinstance(record, Posting)}
    postings = listed | {record.id: record for _, record in records if isinstance(record, Posting)}
    postings = {name: posting for name, posting in postings.items() if posting.currency == bill.currency}
    undone = {
        each.entry_id: (at, each) for at, each in records if isinstance(each, _Undo) and each.entry_id in postings
    }
    void = {
        name
        for name, (position, undo) in undone.items()
        if _is_void(postings[name], undo, entered.get(name, 0), position, statements)
    }
    events: list[tuple[int, _Statement | Posting | _Undo]] = [(each.position, each) for each in statements]
    account = Allocation()
    for _, event in sorted([*events, *records], key=lambda pair: pair[0]):
        if isinstance(event, _Statement):
            fees = [postings[fee.id] for fee in event.listed if fee.id in postings and fee.id not in void]
            if fees or bill.currency in event.calls:
                account.close(event.days, event.calls.get(bill.currency, 0), fees)
        elif isinstance(event, _Undo):
            if event.entry_id in postings and event.entry_id not in void:
                account.undo(postings[event.entry_id])
        elif event.id in postings and not (event.id in void or event.id in listed or event.id in bill.awaiting_ids):
            account.enter(event)
        account.use_money()
    counted = (each for name, each in postings.items() if name not in undone and name not in bill.awaiting_ids)
    calls = sum(each.calls.get(bill.currency, 0) for each in statements)
    return account, calls + sum(each.amount for each in counted)


def _describe_closing(closing: Closing, own_side: int, position: int) -> _Statement:
    calls = {name: sides[own_side] - sides[1 - own_side] for name, sides in closing.charges().items()}
    row_ids = {row.key for bill in closing.bills or () for row in bill.rows if row.creditor}
    listed = msgspec.convert(closing.fees_and_notes, list[Posting])
    return _Statement(position, closing.days, calls, listed, row_ids)


def _compare(
    bill: Bill, previous: int | None, records: Sequence[tuple[int, Posting | _Undo]], statements: Sequence[_Statement]
) -> Iterator[tuple[str, int, int]]:
    """Yield the name of each figure, with what it should be and what the bill has. statements: end with its own."""
    own = statements[-1]
    postings = {record.id: record for _, record in records if isinstance(record, Posting)}
    fees = (postings.get(fee.id, fee) for fee in own.listed if fee.currency == bill.currency)
    total = own.calls.get(bill.currency, 0) + sum(fee.amount for fee in fees)
    account, balance = _replay(records, statements, bill)
    to_pay = within(account.owed.get(own.days, 0), total)
    if previous is not None:
        yield "balance brought forward", previous, bill.brought_forward
    yield "total", total, bill.total
    yield "balance", balance, bill.balance
    yield "sum of the rows", balance - bill.brought_forward - total, sum(row.amount for row in bill.rows)
    yield "amount to pay", to_pay, bill.amount_to_pay
    yield "amount that is unpaid from earlier", sum(account.owed.values()) - to_pay, bill.earlier_unpaid
    yield "amount on account", sum(account.money.values()), bill.on_account
    for row in (row for row in bill.rows if row.key in postings):
        yield f"row for entry {row.key}", abs(postings[row.key].amount), abs(row.amount)
    for posting in (postings[name] for name in bill.awaiting_ids if name in postings):
        if posting.kind not in _DOCUMENTS or own.days[0] <= posting.effective_day <= own.days[1]:
            yield f"amount of entry {posting.id} that is left for a later statement", 0, posting.amount


def _check_account(log: _Log, account: Account, findings: Findings) -> None:
    periods = log.periods[account.partner]
    booked_at = {digest: position for (digest, _), (position, _) in periods.items()}
    own_digests = {each.closing.digest.hex() for each in account.closed}
    foreign = [(position, period) for position, period in periods.values() if period.digest not in own_digests]
    earlier_bills = {digest: bills for step in account.steps for digest, bills in step.earlier_bills.items()}
    closings = list[_Statement]()
    balances: dict[str, int] | None = {}
    for closed in account.closed:
        closing = closed.closing
        digest = closing.digest.hex()
        position = closing.books_position or 0
        statement = _describe_closing(closing, account.own_side, position)
        # Books that were restored lack records that the closing had. A period that was closed again has lost its place.
        is_complete = log.steps.get((account.partner, closed.step), log.count) >= position
        if closing.bills is not None and is_complete and not any(each.superseded_day for _, each in foreign):
            others = [
                _Statement(at, period.days, {period.currency: period.revenue - period.cost})
                for at, period in foreign
                if at <= position and period.days[1] < account.closed[0].closing.days[0]
            ]
            records = [pair for pair in log.records[account.partner] if pair[0] < position]
            _check_closing(account, closed, balances, records, [*others, *closings, statement], findings)
        elif closing.bills is not None:
            findings.skip("The bills of statements for which the books have lost entries or periods", 1)
        closings.append(statement._replace(position=booked_at.get(digest, position)))
        bills = earlier_bills.get(digest) if closing.bills is None else closing.bills
        balances = None if bills is None else {bill.currency: bill.balance for bill in bills}


def _check_closing(
    account: Account,
    closed: ClosedPeriod,
    balances: Mapping[str, int] | None,
    records: Sequence[tuple[int, Posting | _Undo]],
    statements: Sequence[_Statement],
    findings: Findings,
) -> None:
    """balances: those of the previous closing; None if they are unknown."""
    bills = closed.closing.bills or []
    where = f"account {account.partner}, {format_days(closed.closing.days)}"
    amounts = [*(balances or {}).items(), *statements[-1].calls.items()]
    for currency in sorted({name for name, amount in amounts if amount} - {bill.currency for bill in bills}):
        findings.fail("books", where, f"the closing has no bill in {currency}")
    for bill in bills:
        previous = None if balances is None else balances.get(bill.currency, 0)
        for name, due, stated in _compare(bill, previous, records, statements):
            if due != stated:
                expected, actual = (f"{format_amount(units)} {bill.currency}" for units in (due, stated))
                findings.fail("books", where, f"the bill's {name} is wrong", expected=expected, actual=actual)


def check_bills(books: Books, accounts: Mapping[str, Account], findings: Findings) -> None:
    """Report the bills that do not follow from their statements and the books."""
    log = _Log(books)
    for account in accounts.values():
        _check_account(log, account, findings)
