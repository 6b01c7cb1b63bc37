"""The records in the log of the books. Each says who entered it, and none is ever changed or removed."""

from typing import Final, Literal

import msgspec

from ledgerd.base.runtime.typed_numbers import mask_telephone_numbers
from ledgerd.rating.periods import Days

EntryKind = Literal[
    "payment", "credit_note", "debit_note", "fee", "opening_balance", "write_off", "bank_charge", "invoice", "release",
    "invoice_offset",
]  # fmt: skip
"""``invoice``: what a supplier's accepted invoice adds to our own figure. ``release``: we concede a held amount.

``invoice_offset``: the part of a period's cost that the invoice for an earlier period has already charged.
"""
FEES_AND_NOTES: Final = frozenset({"fee", "credit_note", "debit_note"})
TermStart = Literal["period_end", "closing"]
"""The day from which payment days count. Only a partner without ledgerd can have ``closing``."""
Party = Literal["us", "partner"]
AccountRole = Literal[
    "partner", "bank", "revenue", "cost", "fee_revenue", "fee_cost", "write_offs", "bank_charges", "opening",
    "accruals",
]  # fmt: skip


class _Record(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, forbid_unknown_fields=True):
    actor: str
    time_ms: int


class Share(msgspec.Struct, frozen=True):
    """The part of an entry that belongs to one period."""

    days: Days | None
    """None: it is on account."""
    amount: int


def masked_reference(kind: str, reference: str) -> str:
    """Return an entry's reference without telephone numbers. That of a bank or an invoice only looks like one."""
    return reference if kind in {"payment", "invoice", "invoice_offset"} else mask_telephone_numbers(reference)


class Entry(_Record, frozen=True, kw_only=True, tag="entry"):
    """Changes the balance with a partner. A payment that we received is negative."""

    id: str
    kind: EntryKind
    partner: str
    currency: str
    day: int
    """The date of the document or payment."""
    shares: tuple[Share, ...]
    """Only a payment can have several."""
    face_amount: int
    """The amount on the document, never negative."""
    reference: str
    creditor: Party | None = None
    """Who issued the note, fee or invoice, or is owed the opening balance."""
    held: int = 0
    """What it adds to the amount that we hold back from the period's invoice. That is not part of the balance."""
    request_id: str = ""
    is_additional: bool = False
    """Set for an invoice that is owed in full, because another for the same days has replaced our own figure."""
    replaces: str = ""
    """The ID of the invoice that was reversed in favour of this one."""
    has_accrual_account: bool = False
    """For an invoice, as in ``BilledPeriod``."""

    @property
    def amount(self) -> int:
        """How much more the partner owes."""
        return sum(share.amount for share in self.shares)

    @property
    def shown_reference(self) -> str:
        """The reference without telephone numbers, which earlier releases stored."""
        return masked_reference(self.kind, self.reference)

    @property
    def is_our_charge(self) -> bool:
        """Whether it is a fee or debit note that we have issued."""
        return self.kind in {"fee", "debit_note"} and self.creditor == "us"

    @property
    def is_our_credit(self) -> bool:
        """Whether it is a credit note that we have issued."""
        return self.kind == "credit_note" and self.creditor == "us"

    @property
    def effective_day(self) -> int:
        """When it changes the balance. A late note, fee or invoice does so at the end of its period."""
        return min(self.day, self.periods[0][1]) if self.creditor is not None and self.periods else self.day

    @property
    def periods(self) -> list[Days]:
        """The periods that it belongs to, the earliest first."""
        return sorted(share.days for share in self.shares if share.days is not None)


class Reversal(_Record, frozen=True, kw_only=True, tag="reversal"):
    """Cancels an entry."""

    entry_id: str
    day: int
    """For a payment, when the bank returned it, or else its own date."""
    reason: str
    is_mistake: bool = False
    """Set for a payment that was never made. Any other entry that is reversed was a mistake too."""

    @property
    def shown_reason(self) -> str:
        """The reason without telephone numbers."""
        return mask_telephone_numbers(self.reason)


class PaymentTerm(_Record, frozen=True, kw_only=True, tag="term"):
    """The days allowed for paying the periods that end on or after ``first_day``."""

    partner: str
    days: int
    first_day: int
    counts_from: TermStart = "period_end"
    kept_days: tuple[Days, ...] = ()
    """The days that were already billed, and whose periods keep their earlier terms."""

    def applies_to(self, last_day: int) -> bool:
        """Return whether these terms are for the period that ends on a day."""
        return self.first_day <= last_day and not any(first <= last_day <= last for first, last in self.kept_days)

    @property
    def is_initial(self) -> bool:
        """Whether the partner was added with these terms, so that all others take precedence."""
        return not self.time_ms


class CreditLimit(_Record, frozen=True, kw_only=True, tag="credit-limit"):
    """The most that a partner may owe in one currency. It replaces any earlier limit."""

    partner: str
    currency: str
    amount: int | None
    """None removes the limit."""


class MonthlyFee(_Record, frozen=True, kw_only=True, tag="monthly-fee"):
    """A fee that becomes an entry whenever a month has ended."""

    id: str
    partner: str
    currency: str
    face_amount: int
    creditor: Party
    reference: str
    first_day: int

    @property
    def shown_reference(self) -> str:
        """The reference without telephone numbers."""
        return mask_telephone_numbers(self.reference)


class FeeEnd(_Record, frozen=True, kw_only=True, tag="fee-end"):
    """Ends a monthly fee."""

    fee_id: str
    last_day: int


class AccountNames(_Record, frozen=True, kw_only=True, tag="account-names"):
    """Renames accounts of the balanced journal. An empty name restores the default."""

    partner: str
    """Empty: for all partners."""
    names: dict[AccountRole, str]


Record = Entry | Reversal | PaymentTerm | CreditLimit | MonthlyFee | FeeEnd | AccountNames
