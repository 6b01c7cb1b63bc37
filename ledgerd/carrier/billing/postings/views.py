"""An account as the commands and the page show it, and the approval that a user gives.

Amounts are text with two decimals. Carriers are named as on the chain.

Source: docs/settle/balances.md.
"""

from collections.abc import Sequence
from typing import Final, Literal, NamedTuple

import msgspec

from ledgerd.carrier.billing.postings.statement_form import AGREED_FORM, OWN_FORM, StatementForm
from ledgerd.carrier.installation.reconciliation import Fix

GapKind = Literal[
    "unpriced", "waiting", "unread", "no-partner", "streaming", "frozen", "direction", "reversed", "one-sided",
    "clock", "lrn", "unknown",
]  # fmt: skip
MISSING_CALLS: Final = "calls that may be missing"
"""How a signature names the ``missing`` obstacles that were accepted."""
DOUBT_KINDS: Final = ("direction", "reversed", "one-sided", "clock", "lrn")
"""The kinds of gaps that put an amount in doubt, and whose calls may be in it."""


class Approval(msgspec.Struct, frozen=True):
    """Who signs a statement, and what they accept. Each field lifts one obstacle, and no other."""

    actor: str = ""
    digest: str = ""
    """``StatementReview.digest`` as the user saw it; signing is refused if it has changed. Empty: no such check."""
    difference: str = ""
    """The largest known difference between the two carriers' records that is accepted, in each currency."""
    unpriced: int = 0
    """How many calls may be without a price. They are billed as an adjustment once they have one."""
    unexplained: str = ""
    """The largest amount by which the statement may deviate from the sender's own records. It stays an open item."""
    force: bool = False
    """Accept the known difference, whatever its amount."""
    missing: int = 0
    """How many calls that may belong on the statement need not have reached the account. They are billed if they do."""


class Payment(msgspec.Struct, frozen=True):
    """A payment in one currency: the payer, the payee and the amount."""

    pays: str
    to: str
    amount: str
    currency: str


class Line(msgspec.Struct, frozen=True):
    """A line of a statement, or an open item. The lines of a statement add up to its payments."""

    period: str
    """The period that the line belongs to. For an adjustment, this is earlier than the statement period."""
    causes: list[str]
    """``calls``, ``dispute`` or ``note``; or one or more of ``late``, ``correction``, ``rate`` and ``recount``."""
    reference: str
    """Id of the dispute or note; otherwise empty."""
    text: str
    """A description of the line, such as ``Late calls for 2027-01``."""
    charged_by: str
    """The carrier that receives the amount, or pays it if it is negative."""
    currency: str
    calls: int
    seconds: int
    amount: str


class Gap(msgspec.Struct, frozen=True):
    """Calls that are not included in an amount, or that put it in doubt."""

    kind: GapKind
    """``waiting``: calls waiting for the other carrier's record. ``no-partner``, ``streaming``: excluded records.

    ``frozen``: billed calls that a backdated agreement cannot reprice. ``unknown``: calls that differ by an unknown
    amount, because the price of the partner's record is not known.

    The amount is in doubt with ``direction``: our trunks do not confirm the direction of these calls; ``reversed``: the
    partner's statement has them in the other direction; ``one-sided``: only one carrier records a direction;
    ``clock``: the two carriers' times are apart; ``lrn``: the rates apply to the LRN, but no call has one.
    """
    calls: int
    """Number of calls; 0 for ``unread``, where the number is unknown."""
    seconds: int
    text: str
    """A description of the gap, with the number of calls and minutes. For a doubt, also the cause and the fix."""


class KnownDifference(msgspec.Struct, frozen=True):
    """The calls in a statement that the two carriers recorded differently and that no dispute has resolved."""

    currency: str
    calls: int
    amount: str
    """Sum of the absolute differences in price. Calls whose difference is unknown are listed as a gap instead."""
    threshold: str
    """The agreed dispute threshold for this statement. A difference up to this amount needs no approval."""


class ToleratedDifference(msgspec.Struct, frozen=True):
    """Calls that match within the agreed tolerance, and that the partner charges for at a different price."""

    currency: str
    calls: int
    amount: str
    """The charge according to the partner's records, minus the charge according to yours."""
    is_counted: bool
    """Whether the differences lean in the partner's favour, and so count towards the dispute threshold."""
    text: str


class Obstacle(msgspec.Struct, frozen=True):
    """A reason why a statement cannot be signed in its current state."""

    code: Literal[
        "not-over",
        "overlap",
        "supersedes",
        "empty",
        "terms",
        "unread",
        "waiting",
        "stale",
        "unpriced",
        "difference",
        "unexplained",
        "missing",
        "restored",
        "damaged",
        "order",
    ]
    text: str
    hint: str = ""
    accept: Literal["", "difference", "unpriced", "unexplained", "missing"] = ""
    """The ``Approval`` field that overrides the obstacle; empty if it cannot be overridden."""
    value: str = ""
    """The smallest value of that field that overrides the obstacle."""
    kind: str = ""
    """For ``missing``, the kind of the reconciliation's item."""
    command: str = ""
    """The command that removes the obstacle, if there is one."""
    percent_done: int | None = None
    """For ``waiting``, as in the reconciliation's item."""
    override_label: str = ""
    """For ``missing``, what an override accepts; empty if the statement just lacks the calls."""
    fix: Fix | None = None
    """For ``missing``, as in the reconciliation's item."""


class Signature(msgspec.Struct, frozen=True):
    """A signed step, with its signer and time."""

    member: str
    step: str
    actor: str
    """Name of the token or user; empty if the carrier's release does not record it."""
    time_ms: int | None
    """Time according to the signer's clock; null if it was not recorded."""
    overrides: list[str] = []


class AcceptedInvoice(msgspec.Struct, frozen=True):
    """A supplier's invoice in the books. It is owed instead of what the statements have for its calls and fees."""

    period: str
    """It may cover several statements."""
    reference: str
    currency: str
    total: str
    accepted: str
    """The total, less what was held back and has not been released."""
    is_additional: bool = False
    """It is owed beside another invoice for the same days."""


class AccountRow(msgspec.Struct, frozen=True):
    """A row of the account on a statement. Its amount is positive if the partner owes it."""

    date: str
    text: str
    amount: str


class BillView(msgspec.Struct, frozen=True, kw_only=True):
    """What a statement asks for in one currency. Each amount is negative if it is in the partner's favour.

    Balance = brought forward + rows + total = earlier unpaid + amount to pay + on account.
    """

    currency: str
    brought_forward: str
    """The balance of the previous closing."""
    rows: list[AccountRow]
    """The payments and other entries that were recorded since, whatever their dates."""
    fees: list[AccountRow]
    """The fees and notes in ``total``."""
    total: str
    """The calls, adjustments, fees and notes."""
    amount_to_pay: str
    """What is left of ``total`` after the money on account."""
    payment: Payment
    """``amount_to_pay``, with its payer."""
    earlier_unpaid: str | None
    """Null, like ``on_account``, if release 1.8 or earlier closed the statement."""
    on_account: str | None
    balance: str
    due_date: str


def amounts_to_pay(bills: Sequence[BillView], totals: Sequence[Payment]) -> list[Payment]:
    """Return what a statement asks for in each currency of its totals."""
    asked = {bill.currency: bill.payment for bill in bills}
    return [asked.get(total.currency, total) for total in totals]


class EarlierDraft(msgspec.Struct, frozen=True):
    """An open period that a later draft treats as closed."""

    period: str
    digest: str
    """Digest of the statement that was sent or received; empty if there is none."""
    lines: list[Line]


class StatementReview(msgspec.Struct, frozen=True):
    """A statement, with everything that a user needs to decide whether to sign it."""

    partner: str
    period: str
    first_day: str
    last_day: str
    time_zone: str
    state: Literal["draft", "sent", "received", "agreed"]
    """``draft``: the statement that you would send. ``sent``, ``received``: only one carrier has signed it."""
    made_by: str
    digest: str
    """Digest of the statement; for a draft, a fingerprint of its lines."""
    lines: list[Line]
    payments: list[Payment]
    """One payment for each currency."""
    our_lines: list[Line]
    """The lines according to your records alone. Empty for an agreed statement, and for your own if they are equal."""
    our_payments: list[Payment]
    differences: list[KnownDifference]
    gaps: list[Gap]
    obstacles: list[Obstacle]
    signatures: list[Signature]
    tolerated: list[ToleratedDifference] = []
    is_own_records: bool = False
    """Whether it is based on your records alone. Sending it then closes the period, and its state is ``agreed``."""
    total: list[Payment] = []
    """``payments`` with the period's fees and notes in the books, as on the PDF; empty if it has none."""
    entry_lines: list[Line] = []
    """Those fees and notes. Together with ``lines``, they add up to ``total``."""
    earlier_drafts: list[EarlierDraft] = []
    """With ``in_order``, the open periods before a draft, the earliest first. Its PDF's account includes them."""
    invoices: list[AcceptedInvoice] = []
    """The partner's accepted invoices that cover this period."""
    notices: list[str] = []
    """What to check about the sources of an open period's calls. This does not stop a signature."""
    bill: list[BillView] = []
    """For a partner without ledgerd, one for each currency. Closing the period fixes it."""

    @property
    def amounts_to_pay(self) -> list[Payment]:
        """What the PDF asks for."""
        return amounts_to_pay(self.bill, self.total or self.payments)

    @property
    def form(self) -> StatementForm:
        """How its kind of account is billed."""
        return OWN_FORM if self.is_own_records else AGREED_FORM


class AccountPeriod(msgspec.Struct, frozen=True):
    """A period that has calls, a fee or a statement."""

    period: str
    first_day: str
    last_day: str
    state: Literal["running", "due", "sent", "received", "agreed", "superseded"]
    """``due``: the period has ended without a statement. ``superseded``: replaced by another agreed statement."""
    digest: str
    """Digest of the agreed, received or sent statement; empty if there is none."""
    payments: list[Payment]
    """The payments in this statement or, if there is none, according to your records without adjustments."""
    total: list[Payment] = []
    """The total on its PDF, with adjustments, fees and notes; empty if that equals ``payments``.

    Of several open periods, the earliest has the adjustments and the late fees.
    """
    invoices: list[AcceptedInvoice] = []
    """The partner's accepted invoices that cover this period."""
    bill: list[BillView] = []
    """For a partner without ledgerd, one for each currency. Open periods count as closed in order."""

    @property
    def amounts_to_pay(self) -> list[Payment]:
        """What the PDF asks for."""
        return amounts_to_pay(self.bill, self.total or self.payments)


class NoteView(msgspec.Struct, frozen=True):
    """A credit or debit note."""

    id: str
    partner: str
    period: str
    proposed_by: str
    payment: Payment
    words: str
    state: Literal["proposed", "accepted", "rejected", "withdrawn"]
    turn: list[str]
    """The actions currently available to this member."""
    signatures: list[Signature]


class ShiftView(msgspec.Struct, frozen=True):
    """A correction of the times of one carrier's records."""

    from_ms: int
    """With ``until_ms``, which is excluded, the recorded start times of the calls."""
    until_ms: int
    minutes: int
    """The number of minutes added to the recorded times."""
    state: Literal["applied", "waiting", "expired"]
    """``waiting``: the other carrier's service has not confirmed it yet. ``expired``: it did not within 7 days."""
    text: str


class CorrectionView(msgspec.Struct, frozen=True):
    """A correction of records, by either carrier."""

    id: str
    partner: str
    made_by: str
    kind: Literal["withdraw", "correct", "reassign", "redirect", "shift"]
    first_day: str
    last_day: str
    reason: str
    actor: str
    height: int
    records: list[str]
    time_ms: int = 0
    """Time of the block that contains the correction; 0 if the node does not report it."""
    shift: ShiftView | None = None
    """Set only for ``shift``, which lists no records."""


class StrandedCalls(msgspec.Struct, frozen=True):
    """Calls that the current trunks cannot move to another partner's account."""

    reason: str
    """``erased``, ``sensitive``, ``too_old``, ``incomplete``, ``same_chain``, ``untraced`` or ``standalone``."""
    calls: int
    text: str
    """Why not, and what to do."""


class ReroutingView(msgspec.Struct, frozen=True):
    """How many records the current trunks change."""

    redirected: int
    repriced: int
    """How many get another product or called number, but keep their direction."""
    withdrawn: int
    restored: int
    """How many withdrawn calls follow their trunk again: back to this partner or, from no account, to another."""
    reassigned: int
    passed_on: int
    """How many of the withdrawn calls go to another partner."""
    stranded: list[StrandedCalls]
    corrections: list[CorrectionView]
    """Empty for a preview."""
    new_partners: dict[str, int] = {}
    """How many calls each other partner gets."""
    withdrawn_amounts: dict[str, str] = {}
    """By currency, what the withdrawn calls cost so far. It is empty for an account on a shared chain."""


class Account(msgspec.Struct, frozen=True):
    """The running account with one partner."""

    partner: str
    cycle: str
    time_zone: str
    periods: list[AccountPeriod]
    """Sorted with the latest first."""
    adjustments: list[Line]
    """Adjustments for closed periods and notes that the next statement will include, according to your records."""
    gaps: list[Gap]
    """Covers all periods, including closed ones."""
    notes: list[NoteView]
    corrections: list[CorrectionView]
    is_own_records: bool = False
    """Whether it is based on your records alone. Its closed periods have the state ``agreed``."""
    payment_days: int | None = None
    """For such an account, the number of days within which a statement is to be paid."""

    @property
    def form(self) -> StatementForm:
        """How its kind of account is billed."""
        return OWN_FORM if self.is_own_records else AGREED_FORM


class PostedCall(NamedTuple):
    """A call of a period, with the price at which it is billed. Prices have four decimals; None: unknown."""

    start_ms: int
    """By the clock that decides its period."""
    charged_by: str
    destination: str
    outcome: str
    record_ours: str | None
    record_theirs: str | None
    seconds_ours: int | None
    seconds_theirs: int | None
    price_ours: str | None
    price_theirs: str | None
    currency: str
    seconds: int
    """By the record that counts; 0 if the carrier whose record counts has none."""
    price: str | None
    """By the record that counts. A dispute's line on the statement comes on top of it."""
    is_late: bool
    """It was recorded or corrected after the period's statement was made, and is billed by an adjustment."""
    adjusted_period: str = ""
    """The closed period that it belongs to, if the statement adjusts that; empty for the statement's own calls."""
    was_billed: bool = False
    """Whether an earlier statement has billed its records as they are now."""
    is_repriced: bool = False
    """Whether the adjustment of its period may have changed the price of such calls."""


class BilledCalls(NamedTuple):
    """What an earlier statement billed for the calls of an adjusted period, in one direction."""

    adjusted_period: str
    charged_by: str
    currency: str
    statement_period: str
    seconds: int
    amount: str
    """With four decimals."""
