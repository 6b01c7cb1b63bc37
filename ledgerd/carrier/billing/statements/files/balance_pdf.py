"""Writes a statement as a PDF: the amount to pay, its lines, the account, the calls by rate, and how to verify it.

Source: docs/settle/own-statements.md and docs/settle/balances.md, "The PDF".
"""

import re
from collections.abc import Collection, Mapping, Sequence
from datetime import UTC, datetime
from decimal import ROUND_HALF_UP, Decimal
from itertools import groupby
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.errors import ConfigError
from ledgerd.base.runtime.pdf_page import GOOD, INK, SOFT, WARN, WIDTH_MM, Column, Page, open_page
from ledgerd.carrier.billing.postings.views import (
    DOUBT_KINDS,
    MISSING_CALLS,
    AccountRow,
    BillView,
    Payment,
    StatementReview,
)
from ledgerd.carrier.billing.statements.booked_amounts import BookedStatement
from ledgerd.carrier.billing.statements.closed_charges import NOT_ITEMISED, Charge
from ledgerd.carrier.billing.statements.files.statement_rows import (
    SignedRow,
    comparison_texts,
    describe_state,
    line_rows,
    minutes_of,
)
from ledgerd.carrier.billing.statements.letterhead import name_in
from ledgerd.carrier.billing.statements.statement_bills import ENTRY

NAME_CHARACTERS: Final = 1_000
"""Largest length of a carrier's name, address and account."""
CHARGE_ROWS_MAX: Final = 1_000
"""For each carrier and currency. The smallest further ones share a row."""
_PARTIES: Final[Sequence[Column]] = ((87, "L"), (87, "L"))
_LINES: Final[Sequence[Column]] = ((72, "L"), (40, "L"), (16, "R"), (20, "R"), (26, "R"))
_ACCOUNT: Final[Sequence[Column]] = ((24, "L"), (122, "L"), (28, "R"))
_PRODUCT: Final[Column] = (24, "L")
_FIGURES: Final[Sequence[Column]] = ((14, "R"), (19, "R"), (23, "R"), (24, "R"))
_AMOUNT: Final[Column] = (22, "R")
_SIGNATURES: Final[Sequence[Column]] = ((34, "L"), (40, "L"), (100, "L"))
_PAYER_AND_PAYEE: Final = re.compile(r"(\S+) pays (\S+)")


class PdfDetails(NamedTuple):
    """What the PDF has besides the signed statement."""

    booked: BookedStatement
    number: str
    """Empty for a draft, a statement that is not agreed yet, and an own account's period without ``statement.json``."""
    charges: Sequence[Charge]
    quality: Sequence[str]


def render_balance_pdf(
    review: StatementReview,
    signatures: Sequence[SignedRow],
    names: Mapping[str, str],
    *,
    chain_id: bytes,
    user_fonts: Sequence[Path] = (),
    details: PdfDetails | None = None,
) -> bytes:
    """Return the PDF of a statement.

    names: name, address and account of both members, in any script. Raises ConfigError if no font has their letters.
    """
    details = details or PdfDetails(BookedStatement(review), "", (), ())
    booked = details.booked
    # A company's details begin with its name. The partner of an own account has a display name instead.
    named = names if review.form.needs_approval else [review.made_by]
    titles = {member: name_in(names[member]) or member for member in named}
    booked = booked._replace(titles={**booked.titles, **titles})
    texts = [
        *booked.titles.values(),
        *(row.actor for row in signatures),
        *(line.text for line in booked.review.lines),
        *(row.text for rows in booked.accounts.values() for row in rows),
        *(text for charge in details.charges for text in charge.key),
    ]
    label = f"Statement {details.number or review.period}"
    with open_page(names.values(), texts, user_fonts, label) as page:
        page.file.set_creation_date(datetime.fromisoformat(review.last_day).replace(tzinfo=UTC))
        parties = " and ".join(map(booked.title_of, sorted(names)))
        page.file.set_title(f"Statement between {parties}, {review.first_day} to {review.last_day}")
        page.begin([] if review.state == "draft" else _describe_proof(booked, signatures, chain_id))
        _write_head(page, booked, names, details.number)
        _write_summary(page, review, details._replace(booked=booked))
        if signatures and review.form.needs_approval:
            _write_signatures(page, [_with_titles(row, booked) for row in signatures])
        if details.charges and page.file.page_no() == 1:
            page.begin()
        for (charged_by, _), charges in groupby(
            details.charges, lambda charge: (charge.key.charged_by, charge.key.currency)
        ):
            _write_charges(page, booked.title_of(charged_by), list(charges))
        return bytes(page.file.output())


def _write_summary(page: Page, review: StatementReview, details: PdfDetails) -> None:
    booked = details.booked
    for payment in booked.review.payments:
        _write_payment(page, booked, payment, details.number)
    if any(Decimal(payment.amount) for payment in booked.review.payments):
        page.row(["Amounts exclude tax; this is not a tax invoice."], size=8, colour=SOFT)
    for text in comparison_texts(_titled(review, booked)):
        page.row([f"{text}."], colour=WARN)
    for currency, rows in booked.accounts.items():
        _write_account(page, booked.title_of(review.partner), currency, rows)
        _write_balance_parts(page, _find_bill(booked, currency))
    _write_gaps(page, review)
    if details.quality:
        page.heading("Quality and emissions")
        page.row(["\n".join(details.quality)])


def _titled(review: StatementReview, booked: BookedStatement) -> StatementReview:
    """Return a statement whose issuer and payments have the companies' names, for use in sentences."""
    title_of = booked.title_of
    payments, our_payments = (
        [replace(each, pays=title_of(each.pays), to=title_of(each.to)) for each in listed]
        for listed in (review.payments, review.our_payments)
    )
    return replace(review, made_by=title_of(review.made_by), payments=payments, our_payments=our_payments)


def _with_titles(row: SignedRow, booked: BookedStatement) -> SignedRow:
    amount = _PAYER_AND_PAYEE.sub(lambda match: " pays ".join(map(booked.title_of, match.groups())), row.amount)
    return row._replace(member=booked.title_of(row.member), amount=amount)


def _write_head(page: Page, booked: BookedStatement, names: Mapping[str, str], number: str) -> None:
    review = booked.review
    page.row([f"Interconnect statement {number}".strip()], size=20, is_bold=True)
    dates = f"Calls from {review.first_day} to {review.last_day}, {review.time_zone}"
    signed_ms = max((signature.time_ms or 0 for signature in review.signatures), default=0)
    if review.state == "agreed" and signed_ms:
        dates = f"Issued on {datetime.fromtimestamp(signed_ms // 1000, UTC):%Y-%m-%d}. {dates}"
    page.row([dates], size=10)
    if review.state != "agreed" or review.form.needs_approval:
        colour = GOOD if review.state == "agreed" else WARN
        page.row([describe_state(_titled(review, booked))], is_bold=True, colour=colour)
    for obstacle in review.obstacles if review.state == "agreed" else ():
        warning = obstacle.hint if obstacle.code == "supersedes" else "Do not pay"
        page.row([f"{warning}: {obstacle.text}."], is_bold=True, colour=WARN)
    page.file.ln(3)
    if review.form.needs_approval:
        members = sorted(names)
        titles = list(map(booked.title_of, members))
    else:
        members = [review.made_by, review.partner]
        titles = [f"From {booked.title_of(review.made_by)}", f"To {booked.title_of(review.partner)}"]
    page.row(titles, _PARTIES, size=11, is_bold=True, has_rule=True)
    addresses = [_without_name(names[member], {member, booked.title_of(member)}) for member in members]
    if any(addresses):
        page.row(addresses, _PARTIES, size=10)


def _without_name(address: str, names: Collection[str]) -> str:
    """Return an address without a first line that the heading above it already has."""
    first_line, _, rest = address.partition("\n")
    return rest if first_line in names else address


def _describe_proof(booked: BookedStatement, signatures: Sequence[SignedRow], chain_id: bytes) -> list[str]:
    """Return the footer of the first page. It has no amount, which a reader could mistake for the one to pay."""
    review = booked.review
    closed = (" ".join(filter(None, [_format_time(row), row.actor and f"by {row.actor}"])) for row in signatures)
    issuer = booked.title_of(review.made_by)
    text = review.form.proof.format(period=review.period, issuer=issuer, closed="; ".join(closed))
    if any(line.causes == [ENTRY] for line in review.lines):
        text += " That check covers the calls, but not fees and notes."
    return [text, f"Digest {review.digest}", f"Chain {chain_id.hex()}"]


def _write_account(page: Page, partner: str, currency: str, rows: Sequence[AccountRow]) -> None:
    page.heading(f"Account of {partner}")
    header = ["Date", f"A negative amount is in favour of {partner}", f"Amount, {currency}"]
    page.row(header, _ACCOUNT, size=8, colour=SOFT, has_rule=True)
    for row in rows:
        is_last = row is rows[-1]
        page.row([row.date, row.text, f"{Decimal(row.amount):,}"], _ACCOUNT, is_bold=is_last, has_rule=not is_last)


def _find_bill(booked: BookedStatement, currency: str) -> BillView | None:
    return next((bill for bill in booked.review.bill if bill.currency == currency), None)


def _write_balance_parts(page: Page, bill: BillView | None) -> None:
    """Explain a balance that is not the amount to pay."""
    if bill is None:
        return
    others = {"unpaid from earlier": bill.earlier_unpaid, "on account": bill.on_account}
    parts = {text: amount for text, amount in others.items() if amount and Decimal(amount)}
    for text, amount in ({"asked for above": bill.amount_to_pay} | parts).items() if parts else ():
        page.row(["", f"Of which {text}", f"{Decimal(amount):,}"], _ACCOUNT, size=8, colour=SOFT)


def _write_charges(page: Page, charged_by: str, charges: Sequence[Charge]) -> None:
    """Write what one carrier charges for the period's calls in one currency. Each row multiplies out."""

    def write(product: str, name: str, parts: Sequence[Charge], *, rate: str = "", is_total: bool = False) -> None:
        seconds = sum(part.seconds for part in parts)
        billed = _billed_minutes(seconds + sum(part.added_seconds for part in parts))
        figures = [f"{sum(part.calls for part in parts):,}", f"{minutes_of(seconds):,}", f"{billed:,}", rate]
        other = [f"{sum(map(_other_charges, parts)):,}"] * has_other
        cells = [*[product] * has_products, name, *figures, *other, f"{sum(Decimal(part.amount) for part in parts):,}"]
        page.row(cells, columns, size=8, is_bold=is_total, has_rule=not is_total, header=header)

    has_products = any(charge.key.product for charge in charges)
    # The total's cents are divided among the rows, so each may be off by one in its last place.
    has_other = any(abs(_other_charges(each)).as_tuple().digits not in {(0,), (1,)} for each in charges)
    before = [_PRODUCT] * has_products
    after = [*_FIGURES, *[_AMOUNT] * (1 + has_other)]
    columns: list[Column] = [*before, (WIDTH_MM - sum(width for width, _ in before + after), "L"), *after]
    header = [*["Product"] * has_products, "Destination", "Calls", "Minutes", "Billed minutes", "Rate per minute"]
    header += [*["Other"] * has_other, f"Amount, {charges[0].key.currency}"]
    smallest = set(sorted(charges, key=lambda charge: -Decimal(charge.amount))[CHARGE_ROWS_MAX:])
    note = "Each call is rounded up to its billing increment. An amount is the billed minutes times the rate"
    other_charges = ", plus other charges: connection fees, minimum charges and rounding."
    note += other_charges if has_other else ", rounded up or down so that the rows add up to the total."
    page.heading(f"Calls charged by {charged_by}")
    page.row([note], size=8, colour=SOFT)
    page.row(header, columns, size=8, colour=SOFT, has_rule=True)
    for charge in charges:
        if charge not in smallest:
            product = charge.key.product or ("" if charge.key.destination == NOT_ITEMISED else "Default")
            write(product, charge.key.destination or "Unknown destination", [charge], rate=charge.key.rate)
    if smallest:
        write("", f"{len(smallest):,} further destinations and rates", list(smallest))
    write("Total", "" if has_products else "Total", charges, is_total=True)


def _billed_minutes(seconds: int) -> Decimal:
    return (Decimal(seconds) / 60).quantize(Decimal("0.01"), ROUND_HALF_UP)


def _other_charges(charge: Charge) -> Decimal:
    """Return the part of an amount that its printed minutes and rate do not give; 0 if it has no rate."""
    amount = Decimal(charge.amount)
    minutes = _billed_minutes(charge.seconds + charge.added_seconds)
    for_minutes = minutes * Decimal(charge.key.rate) if charge.key.rate else amount
    return amount - for_minutes.quantize(amount, ROUND_HALF_UP)


def normalize_name_and_address(text: str) -> str:
    """Return a carrier's name, address and account as the user typed them, without repeated spaces.

    Raises ConfigError if they are too long or cannot be printed.
    """
    lines = [" ".join(line.split()) for line in text.splitlines()]
    if not all(line.isprintable() for line in lines) or len(text) > NAME_CHARACTERS:
        expected = f"at most {NAME_CHARACTERS} printable characters"
        raise ConfigError("invalid name or address", where="name", expected=expected)
    return "\n".join(lines)


def _write_gaps(page: Page, review: StatementReview) -> None:
    for gap in review.gaps:
        if gap.kind in DOUBT_KINDS:
            page.row([f"{gap.text}."], is_bold=True, colour=WARN)
    left_out = [gap.text for gap in review.gaps if gap.kind not in DOUBT_KINDS]
    is_accepted = any(text.endswith(MISSING_CALLS) for signature in review.signatures for text in signature.overrides)
    if is_accepted or any(obstacle.code in {"missing", "waiting"} for obstacle in review.obstacles):
        # Without a count: the partner gets this document, and must not learn about our other traffic.
        left_out.append("calls that had not reached the account may be missing")
    page.heading("Not included in this amount")
    for text in left_out or ["No calls were excluded."]:
        page.row([text[:1].upper() + text[1:]], colour=WARN if left_out else INK)


def _is_excess_credit(booked: BookedStatement, payment: Payment) -> bool:
    """Return whether our credit notes exceed what the statement charges."""
    review = booked.review
    bill = _find_bill(booked, payment.currency)
    if bill is None or bill.on_account is None:
        return False
    ours = (line for line in review.entry_lines if (line.charged_by, line.currency) == (review.made_by, bill.currency))
    credited = sum(min(Decimal(line.amount), Decimal(0)) for line in ours)
    return credited <= Decimal(bill.total) < 0


def _write_payment(page: Page, booked: BookedStatement, payment: Payment, number: str) -> None:
    """Write the amount to pay in one currency, and the lines that add up to it."""
    total = Decimal(payment.amount)
    due = Decimal(booked.amounts_due.get(payment.currency, payment.amount))
    is_credited = bool(total) and not due and _is_excess_credit(booked, payment)
    page.heading(f"{booked.title_of(payment.pays)} pays {booked.title_of(payment.to)}" if due else "Nothing to pay")
    page.row([f"{due:,} {payment.currency}"], size=20, is_bold=True)
    if due and booked.due_date:
        reference = f", with the reference {number}" if number else ""
        page.row([f"Payment is due by {booked.due_date}{reference}."], size=10)
    elif is_credited:
        page.row(["No payment is due: the total is a credit on the account."], size=10)
    elif total and not due:
        page.row(["No payment is due: the total has been deducted from the credit on the account."], size=10)
    page.file.ln(2)
    header = ["Line", "Charged by", "Calls", "Minutes", f"Amount, {payment.currency}"]
    page.row(header, _LINES, size=8, colour=SOFT, has_rule=True)
    for line, signed in line_rows(booked.review, payment):
        counts = [f"{line.calls:,}", f"{minutes_of(line.seconds):,}"] if line.calls or line.seconds else ["", ""]
        page.row([line.text, booked.title_of(line.charged_by), *counts, f"{signed:,}"], _LINES, has_rule=True)
    page.row(["Total", "", "", "", f"{total:,}"], _LINES, is_bold=total == due)
    if total != due:
        text = "Credited to the account" if is_credited else "Less credit on the account"
        page.row([text, "", "", "", f"{due - total:,}"], _LINES, has_rule=True)
        page.row(["Amount to pay", "", "", "", f"{due:,}"], _LINES, is_bold=True)


def _write_signatures(page: Page, signatures: Sequence[SignedRow]) -> None:
    page.heading("Signatures")
    page.row(["Time, UTC", "Signed by", "Step"], _SIGNATURES, size=8, colour=SOFT, has_rule=True)
    for row in signatures:
        step = "\n".join(
            [
                f"{row.step}: {row.amount}" if row.amount else row.step,
                *(text[:1].upper() + text[1:] for text in row.overrides),
            ]
        )
        who = f"{row.actor}\nfor {row.member}" if row.actor else row.member
        page.row([_format_time(row), who, step], _SIGNATURES, has_rule=True)


def _format_time(row: SignedRow) -> str:
    return f"{datetime.fromtimestamp(row.time_ms // 1000, UTC):%Y-%m-%d %H:%M:%S}" if row.time_ms else "not recorded"
