"""Reads UN/CEFACT's Cross Industry Invoice, the syntax of Factur-X and ZUGFeRD 2, and one of XRechnung's two."""

from decimal import Decimal
from typing import Final

from ledgerd.file_checks.invoices.electronic.contents import (
    CORRECTED_INVOICE_TYPE,
    CREDIT_NOTE_TYPES,
    Adjustment,
    Days,
    ElectronicInvoice,
    Item,
    Totals,
)
from ledgerd.file_checks.invoices.electronic.elements import Field

CII_ROOT: Final = "CrossIndustryInvoice"
_UNCOUNTED_LINES: Final = frozenset({"GROUP", "INFORMATION"})
"""In the extended profile, the kinds of lines that add up other lines or are only remarks."""


def read_cii(root: Field) -> ElectronicInvoice:
    """Return the contents of a document. Raises InputError."""
    trade = root.child("SupplyChainTradeTransaction")
    settlement = trade.child("ApplicableHeaderTradeSettlement")
    currency = settlement.text("InvoiceCurrencyCode")
    sums = settlement.child("SpecifiedTradeSettlementHeaderMonetarySummation")
    # A second tax total is the same tax in the currency of the seller's accounts.
    taxes = [tax for tax in sums.all("TaxTotalAmount") if tax.attribute(".", "currencyID") in {"", currency}]
    logistics = tuple(
        Adjustment(charge.text("Description"), charge.number("AppliedAmount"))
        for charge in settlement.all("SpecifiedLogisticsServiceCharge")
    )
    return ElectronicInvoice(
        file=root.where,
        syntax="CII",
        number=root.text("ExchangedDocument/ID"),
        is_credit_note=root.text("ExchangedDocument/TypeCode") in CREDIT_NOTE_TYPES,
        is_correction=root.text("ExchangedDocument/TypeCode") == CORRECTED_INVOICE_TYPE,
        refers_to=tuple(earlier.text("IssuerAssignedID") for earlier in settlement.all("InvoiceReferencedDocument")),
        currency=currency,
        days=_read_days(settlement),
        items=tuple(
            _read_item(line)
            for line in trade.all("IncludedSupplyChainTradeLineItem")
            if line.text("AssociatedDocumentLineDocument/LineStatusReasonCode") not in _UNCOUNTED_LINES
        ),
        adjustments=_read_adjustments(settlement) + logistics,
        third_party=(),
        totals=Totals(
            items=sums.optional_number("LineTotalAmount"),
            net=sums.optional_number("TaxBasisTotalAmount"),
            tax=taxes[0].number(".") if taxes else Decimal(0),
            gross=sums.optional_number("GrandTotalAmount"),
            prepaid=sums.number_or_zero("TotalPrepaidAmount"),
            rounding=sums.number_or_zero("RoundingAmount"),
            payable=sums.number("DuePayableAmount"),
        ),
    )


def _read_item(line: Field) -> Item:
    price = line.child("SpecifiedLineTradeAgreement/NetPriceProductTradePrice")
    settlement = line.child("SpecifiedLineTradeSettlement")
    quantity = "SpecifiedLineTradeDelivery/BilledQuantity"
    note = line.text("AssociatedDocumentLineDocument/IncludedNote/Content")
    return Item(
        name=line.text("SpecifiedTradeProduct/Name"),
        description=line.text("SpecifiedTradeProduct/Description") or note,
        quantity=line.optional_number(quantity),
        unit=line.attribute(quantity, "unitCode"),
        price=price.optional_number("ChargeAmount"),
        base_quantity=price.optional_number("BasisQuantity") or Decimal(1),
        base_unit=price.attribute("BasisQuantity", "unitCode"),
        adjustments=_read_adjustments(settlement),
        amount=settlement.number("SpecifiedTradeSettlementLineMonetarySummation/LineTotalAmount"),
        days=_read_days(settlement),
    )


def _read_days(settlement: Field) -> Days | None:
    return settlement.child("BillingSpecifiedPeriod").days("StartDateTime/DateTimeString", "EndDateTime/DateTimeString")


def _read_adjustments(settlement: Field) -> tuple[Adjustment, ...]:
    return tuple(
        Adjustment(
            field.text("Reason"),
            field.number("ActualAmount") * (1 if field.boolean("ChargeIndicator/Indicator") else -1),
        )
        for field in settlement.all("SpecifiedTradeAllowanceCharge")
    )
