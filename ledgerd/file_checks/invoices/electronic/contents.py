"""The parts of an electronic invoice that the check needs, whatever its syntax. BT-n are the terms of EN 16931."""

from collections.abc import Iterator
from datetime import date
from decimal import Decimal
from typing import Final, NamedTuple

CREDIT_NOTE_TYPES: Final = frozenset({"81", "83", "261", "262", "296", "308", "381", "396", "420", "458", "532"})
"""The codes in UNTDID 1001 of documents whose positive amounts are owed to the buyer."""
CORRECTED_INVOICE_TYPE: Final = "384"
Days = tuple[date, date]
"""The first and the last day, both included."""


class Adjustment(NamedTuple):
    """An allowance (negative) or a charge (positive)."""

    reason: str
    amount: Decimal


class Item(NamedTuple):
    """An invoice line (BG-25)."""

    name: str
    description: str
    quantity: Decimal | None
    unit: str
    """A code of UN/ECE Recommendation 20, such as ``MIN``."""
    price: Decimal | None
    """The net price of ``base_quantity`` (BT-146)."""
    base_quantity: Decimal
    base_unit: str
    """Empty if it is ``unit``."""
    adjustments: tuple[Adjustment, ...]
    amount: Decimal
    """With the adjustments, and without tax (BT-131)."""
    days: Days | None


class Totals(NamedTuple):
    """The totals that an invoice states (BG-22); None if it omits one."""

    items: Decimal | None
    """BT-106."""
    net: Decimal | None
    """BT-109."""
    tax: Decimal
    """BT-110."""
    gross: Decimal | None
    """BT-112."""
    prepaid: Decimal
    """BT-113."""
    rounding: Decimal
    """BT-114."""
    payable: Decimal
    """BT-115."""


class ElectronicInvoice(NamedTuple):
    """An invoice or credit note. Amounts have the sign that the document gives them."""

    file: str
    syntax: str
    """``UBL`` or ``CII``."""
    number: str
    is_credit_note: bool
    is_correction: bool
    refers_to: tuple[str, ...]
    """The numbers of earlier invoices (BT-25)."""
    currency: str
    days: Days | None
    items: tuple[Item, ...]
    adjustments: tuple[Adjustment, ...]
    """Those of the whole invoice."""
    third_party: tuple[Adjustment, ...]
    """Amounts that the seller collects for others, outside the invoice's tax (an extension of XRechnung)."""
    totals: Totals

    def wrong_totals(self) -> Iterator[tuple[str, Decimal, Decimal]]:
        """Yield the name, the stated and the calculated amount of each total that its parts do not add up to.

        Source: EN 16931-1, rules BR-CO-10, BR-CO-13, BR-CO-15 and BR-CO-16.
        """
        totals = self.totals
        items = sum((item.amount for item in self.items), Decimal(0))
        net = items + sum(adjustment.amount for adjustment in self.adjustments)
        gross = net + totals.tax
        payable = gross - totals.prepaid + totals.rounding + sum(payment.amount for payment in self.third_party)
        for name, stated, calculated in (
            ("the sum of the lines", totals.items, items),
            ("the total without tax", totals.net, net),
            ("the total with tax", totals.gross, gross),
            ("the amount due", totals.payable, payable),
        ):
            if stated is not None and stated != calculated:
                yield name, stated, calculated
