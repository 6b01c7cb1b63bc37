"""Reads invoices and credit notes in UBL 2.1, the syntax of Peppol and one of XRechnung's two."""

from collections.abc import Iterator
from decimal import Decimal
from typing import Final

from ledgerd.file_checks.invoices.electronic.contents import (
    CORRECTED_INVOICE_TYPE,
    CREDIT_NOTE_TYPES,
    Adjustment,
    ElectronicInvoice,
    Item,
    Totals,
)
from ledgerd.file_checks.invoices.electronic.elements import Field

UBL_ROOTS: Final = frozenset({"Invoice", "CreditNote"})


def read_ubl(root: Field) -> ElectronicInvoice:
    """Return the contents of a document. Raises InputError."""
    kind = root.element.tag
    currency = root.text("DocumentCurrencyCode")
    sums = root.child("LegalMonetaryTotal")
    # A second tax total is the same tax in the currency of the seller's accounts.
    taxes = [tax for tax in root.all("TaxTotal/TaxAmount") if tax.attribute(".", "currencyID") in {"", currency}]
    return ElectronicInvoice(
        file=root.where,
        syntax="UBL",
        number=root.text("ID"),
        is_credit_note=kind == "CreditNote" or root.text("InvoiceTypeCode") in CREDIT_NOTE_TYPES,
        is_correction=root.text("InvoiceTypeCode") == CORRECTED_INVOICE_TYPE,
        refers_to=tuple(earlier.text("ID") for earlier in root.all("BillingReference/InvoiceDocumentReference")),
        currency=currency,
        days=root.days("InvoicePeriod/StartDate", "InvoicePeriod/EndDate"),
        items=tuple(item for line in root.all(f"{kind}Line") for item in _read_items(line, kind)),
        adjustments=_read_adjustments(root),
        third_party=tuple(
            Adjustment(payment.text("InstructionID") or payment.text("ID"), payment.number("PaidAmount"))
            for payment in root.all("PrepaidPayment")
        ),
        totals=Totals(
            items=sums.optional_number("LineExtensionAmount"),
            net=sums.optional_number("TaxExclusiveAmount"),
            tax=taxes[0].number(".") if taxes else Decimal(0),
            gross=sums.optional_number("TaxInclusiveAmount"),
            prepaid=sums.number_or_zero("PrepaidAmount"),
            rounding=sums.number_or_zero("PayableRoundingAmount"),
            payable=sums.number("PayableAmount"),
        ),
    )


def _read_items(line: Field, kind: str) -> Iterator[Item]:
    """Yield a line, or its sub-lines if they break its amount down."""
    quantity = "InvoicedQuantity" if kind == "Invoice" else "CreditedQuantity"
    item = Item(
        name=line.text("Item/Name"),
        description=line.text("Item/Description") or line.text("Note"),
        quantity=line.optional_number(quantity),
        unit=line.attribute(quantity, "unitCode"),
        price=line.optional_number("Price/PriceAmount"),
        base_quantity=line.optional_number("Price/BaseQuantity") or Decimal(1),
        base_unit=line.attribute("Price/BaseQuantity", "unitCode"),
        adjustments=_read_adjustments(line),
        amount=line.number("LineExtensionAmount"),
        days=line.days("InvoicePeriod/StartDate", "InvoicePeriod/EndDate"),
    )
    parts = [part for sub_line in line.all(f"Sub{kind}Line") for part in _read_items(sub_line, kind)]
    if parts and sum(part.amount for part in parts) == item.amount:
        # The parent's name may say what they are, such as "Inbound calls".
        yield from (
            part._replace(description=part.description or item.name, days=part.days or item.days) for part in parts
        )
    else:
        yield item


def _read_adjustments(parent: Field) -> tuple[Adjustment, ...]:
    return tuple(
        Adjustment(
            field.text("AllowanceChargeReason"),
            field.number("Amount") * (1 if field.boolean("ChargeIndicator") else -1),
        )
        for field in parent.all("AllowanceCharge")
    )
