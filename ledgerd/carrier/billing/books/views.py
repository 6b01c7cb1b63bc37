"""The books as the API and the page show them. Amounts are text, and not negative unless stated."""

from typing import Literal

import msgspec

from ledgerd.carrier.billing.books.records import Party, TermStart
from ledgerd.carrier.installation.invoice_checks import BookedInvoice

Direction = Literal["receivable", "payable"]
TaskKind = Literal["overdue", "payment-due", "approve", "outdated", "prepare", "claim"]


class Owed(msgspec.Struct, frozen=True):
    """Amounts in both directions, which are not offset against each other."""

    receivable: str
    """What partners owe you."""
    payable: str
    """What you owe partners."""


class Position(msgspec.Struct, frozen=True):
    """All open amounts in one currency. Each is in exactly one field, apart from ``balance`` and ``unstated``."""

    partner: str
    """Empty for the total of all partners."""
    currency: str
    overdue: Owed
    unpaid: Owed
    """Agreed, closed or entered in the books, and not yet overdue; and money on account."""
    awaiting_you: Owed
    """Statements that partners have sent."""
    awaiting_partner: Owed
    """Statements that you have sent."""
    running: Owed
    """Calls and adjustments that are not on a statement yet, by your records."""
    in_doubt: Owed
    """What would be added if the partner's differing records counted, or by the outcome of open claims."""
    balance: Owed
    """Overdue and unpaid amounts, offset for each partner: the closing balance of its statement of account."""
    unstated: Owed
    """The part of ``unpaid`` that is fees and notes for a statement that is not closed yet."""
    upcoming_fees: Owed
    """Monthly fees on the draft of the current period. They are booked once their month has ended."""


class TaskTotal(msgspec.Struct, frozen=True):
    """The amount to pay on the statements that a task concerns."""

    direction: Direction
    amount: str


class MoneyTask(msgspec.Struct, frozen=True):
    """Something to do, with the amount at stake."""

    kind: TaskKind
    partner: str
    period: str
    """The earliest period concerned."""
    periods: int
    """How many periods are concerned."""
    direction: Direction
    amount: str
    currency: str
    chain: str = ""
    """Empty for a payment."""
    due_date: str = ""
    dispute_id: str = ""
    deadline_ms: int | None = None
    total: TaskTotal | None = None
    """With adjustments, fees, notes and days that another statement has too, less credit; null if ``amount``."""


class DayTotal(msgspec.Struct, frozen=True):
    """The charges for one day's calls with all partners, by your records."""

    day: str
    currency: str
    revenue: str
    cost: str


class MoneyProblem(msgspec.Struct, frozen=True):
    """Why the amounts of a chain are missing."""

    chain: str
    text: str


class MoneyOverview(msgspec.Struct, frozen=True):
    """Who owes whom, and what needs action."""

    today: str
    totals: list[Position]
    partners: list[Position]
    days: list[DayTotal]
    """The last 35 days."""
    tasks: list[MoneyTask]
    """The largest amount first, regardless of its currency."""
    problems: list[MoneyProblem]
    updating: list[str]
    """The chains whose latest changes are not included yet. Repeat the request to get them."""
    loading: list[str]
    """Those of ``updating`` that have not been read since they started, so that their open periods are missing."""


class PeriodCredit(msgspec.Struct, frozen=True):
    """A credit on the account that has settled a part of a period."""

    entry_id: str
    description: str
    amount: str


class PeriodBalance(msgspec.Struct, frozen=True):
    """An agreed or closed period in one currency."""

    partner: str
    period: str
    currency: str
    direction: Direction
    amount: str
    paid: str
    outstanding: str
    due_date: str
    state: Literal["paid", "unpaid", "overdue"]
    statement: str = ""
    """The number of its statement, which the PDF gives as the payment reference."""
    first_day: str = ""
    last_day: str = ""
    credits: list[PeriodCredit] = []
    """The parts of ``paid`` for which no money was paid."""


class DueDateChange(msgspec.Struct, frozen=True):
    """A closed period that new payment terms would give another due date."""

    period: str
    statement: str
    """The number of its statement."""
    due_date: str
    new_due_date: str
    is_changed: bool
    """Whether the request named it. Otherwise it keeps ``due_date``."""


class PaymentEntry(msgspec.Struct, frozen=True):
    """A recorded payment."""

    id: str
    partner: str
    period: str
    """Several are separated by commas. Empty for a payment on account."""
    currency: str
    direction: Literal["received", "sent"]
    amount: str
    date: str
    reference: str
    recorded_by: str
    recorded_ms: int
    reversed_by: str
    """Empty unless the payment was reversed."""
    reversed_on: str
    """The day on which the bank returned it, or on which the mistake was undone."""
    reversal_reason: str
    on_account: str
    """The part that its periods did not need."""
    reversal_kind: Literal["", "mistake", "returned"] = ""


class UnstatedAmount(msgspec.Struct, frozen=True):
    """The fees and notes for a period that will be due with a later statement."""

    partner: str
    period: str
    currency: str
    direction: Direction
    amount: str


class OnAccount(msgspec.Struct, frozen=True):
    """Prepayments, overpayments and credits that no period has used up yet."""

    partner: str
    currency: str
    direction: Direction
    """``payable`` if the partner has paid in advance."""
    amount: str


class PaymentList(msgspec.Struct, frozen=True):
    """The agreed and closed periods and their payments, the latest first."""

    periods: list[PeriodBalance]
    payments: list[PaymentEntry]
    term_days: dict[str, int]
    """By partner, the payment days of the current period."""
    term_starts: dict[str, TermStart]
    """By partner, the day from which they count."""
    problems: list[MoneyProblem]
    on_account: list[OnAccount]
    unstated: list[UnstatedAmount] = []


class AccountLine(msgspec.Struct, frozen=True):
    """A line of a statement of account. A debit increases what the partner owes, and a credit reduces it."""

    id: str
    date: str
    type: str
    """As in the journal."""
    description: str
    period: str
    reference: str
    debit: str
    credit: str
    balance: str
    """What the partner owes after this line; negative if you owe it."""
    recorded_by: str
    is_reversible: bool
    statement: str = ""
    """For calls, the number of their statement, as on its PDF."""
    is_reversed: bool = False
    """Whether a later line undoes it."""


class CurrencyStatement(msgspec.Struct, frozen=True):
    """An account in one currency: opening balance + charges + notes - payments = closing balance.

    A balance is negative if you owe it.
    """

    currency: str
    brought_forward: str
    """The balance before the first line."""
    opening_balance: str
    """The same, plus any opening balance among the lines."""
    charges: str
    """Calls and fees, yours less the partner's."""
    notes: str
    """Credit notes, debit notes and write-offs."""
    payments: str
    """Received, less sent."""
    closing_balance: str
    lines: list[AccountLine]


class HeldAmount(msgspec.Struct, frozen=True):
    """The disputed part of a supplier's invoice. It is not part of the balance."""

    period: str
    currency: str
    amount: str
    invoices: list[str] = []
    """The numbers of the invoices that it was held back from."""


class DisputedInvoice(msgspec.Struct, frozen=True):
    """A supplier's invoice that its check disputes, and that is not in the books. The balance has our own figure."""

    period: str
    currency: str
    total: str
    """Without tax."""
    difference: str
    """The supplier's amount for the calls, less ours; and any other charges that are disputed."""
    number: str = ""


class OwnFigure(msgspec.Struct, frozen=True):
    """What the books have in a supplier's favour for some closed days. An accepted invoice replaces it."""

    currency: str
    calls: str
    fees: str
    total: str
    invoices: list[BookedInvoice] = []
    """Those that have been accepted for any of these days."""


class MonthlyFeeView(msgspec.Struct, frozen=True):
    """A monthly fee."""

    id: str
    reference: str
    creditor: Party
    amount: str
    currency: str
    first_month: str
    last_month: str
    """Empty unless the fee has been ended."""
    recorded_by: str


class StatementOfAccount(msgspec.Struct, frozen=True):
    """The books with one partner."""

    partner: str
    currencies: list[CurrencyStatement]
    held: list[HeldAmount]
    """As of today, whichever days the statement covers."""
    monthly_fees: list[MonthlyFeeView]
    problems: list[MoneyProblem]
    disputed_invoices: list[DisputedInvoice] = []
    open_periods: list[str] = []
    """The periods without a statement for which a fee or note can be entered, the latest first."""


class AgedBalance(msgspec.Struct, frozen=True):
    """A balance, and the parts that add up to it. Each amount is negative if you owe it."""

    partner: str
    """Empty for the total of all partners."""
    currency: str
    balance: str
    """The closing balance of the statement of account up to the day."""
    not_due: str
    overdue_1_30: str
    """By the days since the due date."""
    overdue_31_60: str
    overdue_61_90: str
    overdue_over_90: str
    on_account: str
    """Prepayments, overpayments and credits that no period had used up."""


class AgedBalances(msgspec.Struct, frozen=True):
    """All partners' balances at the end of a day."""

    day: str
    totals: list[AgedBalance]
    partners: list[AgedBalance]
    problems: list[MoneyProblem]


class UnbilledAmount(msgspec.Struct, frozen=True):
    """The revenue or cost with a partner that is on no statement yet. An amount is negative if it reduces them."""

    partner: str
    currency: str
    type: Literal["revenue", "cost"]
    open_periods: str
    """The calls of periods that are not closed or agreed, by your records."""
    closed_periods: str
    """Late calls and other adjustments, unless an accepted invoice has included them."""
    total: str


class UnbilledAmounts(msgspec.Struct, frozen=True):
    """The priced calls that the journal of some days lacks."""

    amounts: list[UnbilledAmount]
    problems: list[MoneyProblem]
