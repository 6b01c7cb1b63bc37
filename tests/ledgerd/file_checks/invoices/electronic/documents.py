"""Writes one invoice in both syntaxes of EN 16931, with totals that are calculated here."""

from decimal import Decimal
from typing import NamedTuple
from xml.sax.saxutils import escape

VAT = Decimal("0.2")
UBL = "urn:oasis:names:specification:ubl:schema:xsd"
CII = "urn:un:unece:uncefact:data:standard"


class Line(NamedTuple):
    name: str
    quantity: str
    unit: str
    price: str
    amount: str
    base: tuple[str, str] | None = None
    """The quantity that the price is for, and its unit."""
    allowance: str = ""


LINES = (
    Line("Germany Fixed", "15", "MIN", "0.30", "4.50"),
    Line("France Fixed", "900", "SEC", "0.40", "6.00", base=("60", "SEC")),
    Line("Italy Fixed", "900", "SEC", "0.50", "7.50", base=("1", "MIN")),
    Line("Spain Fixed", "15", "MIN", "12.00", "1.80", base=("100", "MIN")),
    Line("Trunk rental", "1", "MON", "20", "20.00"),
)


class Sums(NamedTuple):
    lines: Decimal
    net: Decimal
    tax: Decimal
    gross: Decimal
    payable: Decimal


def add_up(lines, discount, prepaid):
    total = sum(Decimal(line.amount) for line in lines)
    net = total - Decimal(discount)
    tax = round(net * VAT, 2)
    return Sums(total, net, tax, net + tax, net + tax - Decimal(prepaid))


def ubl(lines=LINES, *, is_credit=False, discount="2.00", prepaid="5.00"):
    kind, quantity = ("CreditNote", "CreditedQuantity") if is_credit else ("Invoice", "InvoicedQuantity")
    sums = add_up(lines, discount, prepaid)

    def money(name, amount, currency="EUR"):
        return f'<b:{name} currencyID="{currency}">{amount}</b:{name}>'

    def allowance(amount):
        reason = "<b:AllowanceChargeReason>Volume discount</b:AllowanceChargeReason>"
        is_charge = "<b:ChargeIndicator>false</b:ChargeIndicator>"
        return f"<a:AllowanceCharge>{is_charge}{reason}{money('Amount', amount)}</a:AllowanceCharge>"

    items = "".join(
        f"""<a:{kind}Line><b:{quantity} unitCode="{line.unit}">{line.quantity}</b:{quantity}>
        {money("LineExtensionAmount", line.amount)}{line.allowance and allowance(line.allowance)}
        <a:Item><b:Name>{escape(line.name)}</b:Name></a:Item><a:Price>{money("PriceAmount", line.price)}
        {'<b:BaseQuantity unitCode="{1}">{0}</b:BaseQuantity>'.format(*line.base) if line.base else ""}
        </a:Price></a:{kind}Line>"""
        for line in lines
    )
    return f"""<?xml version="1.0" encoding="UTF-8"?><!-- An example. -->
    <{kind} xmlns="{UBL}:{kind}-2" xmlns:a="{UBL}:CommonAggregateComponents-2" xmlns:b="{UBL}:CommonBasicComponents-2">
    <b:ID>17</b:ID><b:IssueDate>2027-01-05</b:IssueDate><b:DocumentCurrencyCode>EUR</b:DocumentCurrencyCode>
    <a:InvoicePeriod><b:StartDate>2026-12-01</b:StartDate><b:EndDate>2026-12-31</b:EndDate></a:InvoicePeriod>
    {allowance(discount)}
    <a:TaxTotal>{money("TaxAmount", 11 * sums.tax, "SEK")}</a:TaxTotal>
    <a:TaxTotal>{money("TaxAmount", sums.tax)}</a:TaxTotal>
    <a:LegalMonetaryTotal>{money("LineExtensionAmount", sums.lines)}{money("TaxExclusiveAmount", sums.net)}
    {money("TaxInclusiveAmount", sums.gross)}{money("PrepaidAmount", prepaid)}{money("PayableAmount", sums.payable)}
    </a:LegalMonetaryTotal>{items}</{kind}>"""


def cii(lines=LINES, *, is_credit=False, discount="2.00", prepaid="5.00"):
    sums = add_up(lines, discount, prepaid)

    def tag(name, *parts, attributes=""):
        return f"<ram:{name}{attributes}>{''.join(map(str, parts))}</ram:{name}>"

    def allowance(amount):
        is_charge = tag("ChargeIndicator", "<udt:Indicator>false</udt:Indicator>")
        return tag(
            "SpecifiedTradeAllowanceCharge", is_charge, tag("ActualAmount", amount), tag("Reason", "Volume discount")
        )

    def quantity(name, value, unit):
        return tag(name, value, attributes=f' unitCode="{unit}"')

    def day(name, digits):
        return tag(name, f'<udt:DateTimeString format="102">{digits}</udt:DateTimeString>')

    def item(line):
        base = quantity("BasisQuantity", *line.base) if line.base else ""
        return tag(
            "IncludedSupplyChainTradeLineItem",
            tag("SpecifiedTradeProduct", tag("Name", escape(line.name))),
            tag("SpecifiedLineTradeAgreement", tag("NetPriceProductTradePrice", tag("ChargeAmount", line.price), base)),
            tag("SpecifiedLineTradeDelivery", quantity("BilledQuantity", line.quantity, line.unit)),
            tag(
                "SpecifiedLineTradeSettlement",
                line.allowance and allowance(line.allowance),
                tag("SpecifiedTradeSettlementLineMonetarySummation", tag("LineTotalAmount", line.amount)),
            ),
        )

    settlement = tag(
        "ApplicableHeaderTradeSettlement",
        tag("InvoiceCurrencyCode", "EUR"),
        tag("BillingSpecifiedPeriod", day("StartDateTime", "20261201"), day("EndDateTime", "20261231")),
        allowance(discount),
        tag(
            "SpecifiedTradeSettlementHeaderMonetarySummation",
            tag("LineTotalAmount", sums.lines),
            tag("TaxBasisTotalAmount", sums.net),
            tag("TaxTotalAmount", 11 * sums.tax, attributes=' currencyID="SEK"'),
            tag("TaxTotalAmount", sums.tax, attributes=' currencyID="EUR"'),
            tag("GrandTotalAmount", sums.gross),
            tag("TotalPrepaidAmount", prepaid),
            tag("DuePayableAmount", sums.payable),
        ),
    )
    return f"""<?xml version="1.0" encoding="UTF-8"?>
    <rsm:CrossIndustryInvoice xmlns:rsm="{CII}:CrossIndustryInvoice:100" xmlns:udt="{CII}:UnqualifiedDataType:100"
    xmlns:ram="{CII}:ReusableAggregateBusinessInformationEntity:100">
    <rsm:ExchangedDocument>{tag("ID", 17)}{tag("TypeCode", 381 if is_credit else 380)}</rsm:ExchangedDocument>
    <rsm:SupplyChainTradeTransaction>{"".join(map(item, lines))}{settlement}</rsm:SupplyChainTradeTransaction>
    </rsm:CrossIndustryInvoice>"""


def hybrid_pdf(xml, printed="Germany Fixed    15 minutes    999.00 EUR"):
    """Return a PDF with the XML attached, as in Factur-X, after another attachment."""
    from fpdf import FPDF

    pdf = FPDF()
    pdf.add_page()
    pdf.set_font("helvetica")
    pdf.cell(text=printed)
    pdf.embed_file(bytes=b"Terms and conditions", basename="a.txt")
    pdf.embed_file(bytes=xml.encode(), basename="factur-x.xml", compress=True)
    return bytes(pdf.output())
