"""What a closing with a partner without ledgerd asks for. It is stored with the closing, and never computed again.

Source: docs/settle/own-statements.md, "The bill".
"""

from collections.abc import Sequence

import msgspec

from ledgerd.carrier.billing.books.records import Party


class BillRow(msgspec.Struct, frozen=True, omit_defaults=True):
    """An amount on a bill, with the text that the partner reads."""

    key: str
    """What it belongs to: the ID of an entry or of its reversal, a statement's digest, or a period's offsets."""
    day: int
    text: str
    amount: int
    creditor: Party | None = None
    """For a fee or note, who has issued it."""


class PrintedAccount(msgspec.Struct, frozen=True):
    """The account of a statement that was closed without a bill. It ends with the period's last day."""

    rows: tuple[BillRow, ...]
    """As on the PDF, from the balance brought forward to the new one."""
    amounts: dict[str, int] = {}
    """All that its balance consists of, by ``BillRow.key``. Only the last such statement needs them."""


class Bill(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A statement's amounts in one currency.

    Balance = brought forward + rows + total = earlier unpaid + amount to pay + on account.
    """

    currency: str
    brought_forward: int
    """The balance of the previous closing."""
    rows: tuple[BillRow, ...]
    """All that was recorded since, whatever its date, except ``fees`` and what awaits a later statement."""
    fees: tuple[BillRow, ...]
    """The fees and notes in ``total``."""
    total: int
    """With the calls and adjustments."""
    amount_to_pay: int
    """What is left of ``total`` after the money on account."""
    earlier_unpaid: int
    on_account: int
    balance: int
    due_day: int
    awaiting_ids: tuple[str, ...] = ()
    """The fees and notes that it leaves for later statements."""
    printed: PrintedAccount | None = None
    """Set if it was closed without a bill. Such a statement has no ``earlier_unpaid`` and ``on_account``."""

    @property
    def calls(self) -> int:
        """The signed part of ``total``."""
        return self.total - sum(fee.amount for fee in self.fees)


def list_separate_ids(bills: Sequence[Bill]) -> tuple[str, ...]:
    """Return the IDs of the fees and notes that some bills have as rows."""
    return tuple(row.key for bill in bills for row in bill.rows if row.creditor is not None)
