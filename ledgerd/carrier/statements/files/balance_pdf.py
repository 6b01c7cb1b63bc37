"""Writes a statement as a PDF: the amount to pay, its lines, the calls that are not in it, and who signed it.

Source: docs/settle/own-statements.md and docs/settle/balances.md, "The PDF".
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from datetime import UTC, datetime
from decimal import Decimal
from itertools import groupby
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from ledger.errors import ConfigError
from ledgerd.carrier.billing.postings.views import DOUBT_KINDS, MISSING_CALLS, Payment, StatementReview
from ledgerd.carrier.statements.booked_amounts import ENTRY, AccountRow, BookedStatement
from ledgerd.carrier.statements.closed_charges import NOT_ITEMISED, Charge
from ledgerd.carrier.statements.files.pdf_page import GOOD, INK, SOFT, WARN, Column, Page
from ledgerd.carrier.statements.files.statement_rows import (
    SignedRow,
    comparison_texts,
    describe_payments,
    describe_state,
    line_rows,
    minutes_of,
)

NAME_CHARACTERS: Final = 1_000
"""Largest length of a carrier's name, address and account."""
CHARGE_ROWS_MAX: Final = 1_000
"""For each carrier and currency. The smallest further ones share a row."""
_PARTIES: Final[Sequence[Column]] = ((87, "L"), (87, "L"))
_LINES: Final[Sequence[Column]] = ((72, "L"), (40, "L"), (16, "R"), (20, "R"), (26, "R"))
_ACCOUNT: Final[Sequence[Column]] = ((24, "L"), (122, "L"), (28, "R"))
_CHARGES: Final[Sequence[Column]] = ((26, "L"), (56, "L"), (18, "R"), (22, "R"), (26, "R"), (26, "R"))
_CHARGES_OF_ONE_PRODUCT: Final[Sequence[Column]] = ((82, "L"), *_CHARGES[2:])
_SIGNATURES: Final[Sequence[Column]] = ((34, "L"), (40, "L"), (100, "L"))
_PAYER_AND_PAYEE: Final = re.compile(r"(\S+) pays (\S+)")


class PdfDetails(NamedTuple):
    """What the PDF has besides the signed statement."""

    booked: BookedStatement
    number: str
    """Empty for a draft, a statement that is not agreed yet, and an own account's period that release 1.2.0 closed."""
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
    named = [review.made_by] if review.is_own_records else names
    titles = {member: names[member].partition("\n")[0] or member for member in named}
    booked = booked._replace(titles={**booked.titles, **titles})
    texts = [
        *booked.titles.values(),
        *(row.actor for row in signatures),
        *(line.text for line in booked.review.lines),
        *(row.text for rows in booked.accounts.values() for row in rows),
        *(text for charge in details.charges for text in charge.key),
    ]
    page = Page(names.values(), texts, user_fonts)
    page.file.set_creation_date(datetime.fromisoformat(review.last_day).replace(tzinfo=UTC))
    parties = " and ".join(map(booked.title_of, sorted(names)))
    page.file.set_title(f"Statement between {parties}, {review.first_day} to {review.last_day}")
    _write_head(page, booked, names, details.number)
    for payment in booked.review.payments:
        is_prepaid = Decimal(booked.amounts_due.get(payment.currency, payment.amount)) < Decimal(payment.amount)
        _write_payment(page, booked, payment, is_prepaid=is_prepaid)
    if any(Decimal(payment.amount) for payment in booked.review.payments):
        due = f"{_describe_due(booked, details.number)}. " if booked.due_date else ""
        page.row([f"{due}Amounts exclude tax; this is not a tax invoice."])
    for text in comparison_texts(_titled(review, booked)):
        page.row([f"{text}."], colour=WARN)
    for currency, rows in booked.accounts.items():
        _write_account(page, booked.title_of(review.partner), currency, rows)
    _write_gaps(page, review)
    if details.quality:
        page.heading("Quality and emissions")
        page.row(["\n".join(details.quality)])
    has_entries = any(line.causes == [ENTRY] for line in booked.review.lines)
    if signatures:
        _write_signatures(page, [_with_titles(row, booked, has_entries=has_entries) for row in signatures])
    if review.state != "draft":
        _write_verification(page, _titled(review, booked), has_entries=has_entries)
        page.row([f"Digest {review.digest}\nChain {chain_id.hex()}"], size=8, colour=SOFT)
    if details.charges and page.file.page_no() == 1:
        page.file.add_page()
    for (charged_by, _), charges in groupby(
        details.charges, lambda charge: (charge.key.charged_by, charge.key.currency)
    ):
        _write_charges(page, booked.title_of(charged_by), list(charges))
    return bytes(page.file.output())


def _titled(review: StatementReview, booked: BookedStatement) -> StatementReview:
    """Return a statement whose issuer and payments have the companies' names, for use in sentences."""
    title_of = booked.title_of
    payments, our_payments = (
        [replace(each, pays=title_of(each.pays), to=title_of(each.to)) for each in listed]
        for listed in (review.payments, review.our_payments)
    )
    return replace(review, made_by=title_of(review.made_by), payments=payments, our_payments=our_payments)


def _with_titles(row: SignedRow, booked: BookedStatement, *, has_entries: bool) -> SignedRow:
    """Return a signature with the companies' names. It does not cover the entries from the books."""
    amount = _PAYER_AND_PAYEE.sub(lambda match: " pays ".join(map(booked.title_of, match.groups())), row.amount)
    return row._replace(
        member=booked.title_of(row.member), amount=f"{amount} for the calls" if amount and has_entries else amount
    )


def _describe_due(booked: BookedStatement, number: str) -> str:
    """Return what is still to be paid, and by when."""
    terms = f"by {booked.due_date}, with the reference {number}" if number else f"by {booked.due_date}"
    if all(Decimal(booked.amounts_due[each.currency]) == Decimal(each.amount) for each in booked.review.payments):
        return f"Payment is due {terms}"
    left = [f"{Decimal(amount):,} {currency}" for currency, amount in booked.amounts_due.items() if Decimal(amount)]
    if not left:
        return "No payment is due: this amount has been deducted from the credit on the account"
    return f"After deducting the credit on the account, {' and '.join(left)} is due {terms}"


def _write_head(page: Page, booked: BookedStatement, names: Mapping[str, str], number: str) -> None:
    review = booked.review
    page.row([f"Interconnect statement {number}".strip()], size=20, is_bold=True)
    page.row([f"Calls from {review.first_day} to {review.last_day}, {review.time_zone}"], colour=SOFT)
    page.row([describe_state(_titled(review, booked))], is_bold=True, colour=GOOD if review.state == "agreed" else WARN)
    for obstacle in review.obstacles if review.state == "agreed" else ():
        warning = obstacle.hint if obstacle.code == "supersedes" else "Do not pay"
        page.row([f"{warning}: {obstacle.text}."], is_bold=True, colour=WARN)
    page.file.ln(3)
    members = [review.made_by, review.partner] if review.is_own_records else sorted(names)
    titles = (
        [f"From {booked.title_of(members[0])}", f"To {booked.title_of(members[1])}"]
        if review.is_own_records
        else list(map(booked.title_of, members))
    )
    page.row(titles, _PARTIES, size=11, is_bold=True, has_rule=True)
    addresses = [_without_name(names[member], {member, booked.title_of(member)}) for member in members]
    if any(addresses):
        page.row(addresses, _PARTIES, size=10)


def _without_name(address: str, names: Collection[str]) -> str:
    """Return an address without a first line that the heading above it already has."""
    first_line, _, rest = address.partition("\n")
    return rest if first_line in names else address


def _write_verification(page: Page, review: StatementReview, *, has_entries: bool) -> None:
    page.heading("Verification")
    if not review.is_own_records:
        text = (
            f"Each carrier has this statement in its own ledgerd. To verify it, open the statement for {review.period} "
            "there, and compare its lines and its digest. The signatures cover the amount to pay and its lines. "
            "Everything else comes from the records of the carrier that produced this PDF."
        )
        page.row([text])
        return
    text = (
        f"{review.made_by} can give you this statement as a signed ZIP file with every call. To check its signature "
        "and prices, drop the file on ledgerd's offline verification page, or give it to ledger-verify."
    )
    if has_entries:
        payable = [payment for payment in review.payments if Decimal(payment.amount)]
        outcome = describe_payments(payable) if payable else "there is nothing to pay"
        text += f" That check covers the calls alone, for which {outcome}."
    page.row([text])


def _write_account(page: Page, partner: str, currency: str, rows: Sequence[AccountRow]) -> None:
    page.heading(f"Account of {partner}")
    header = ["Date", f"A negative amount is in favour of {partner}", f"Amount, {currency}"]
    page.row(header, _ACCOUNT, size=8, colour=SOFT, has_rule=True)
    for row in rows:
        is_last = row is rows[-1]
        page.row([row.date, row.text, f"{Decimal(row.amount):,}"], _ACCOUNT, is_bold=is_last, has_rule=not is_last)


def _write_charges(page: Page, charged_by: str, charges: Sequence[Charge]) -> None:
    """Write what one carrier charges for the period's calls in one currency."""

    def write(names: tuple[str, str], rate: str, parts: Sequence[Charge], *, is_total: bool = False) -> None:
        calls, seconds = sum(part.calls for part in parts), sum(part.seconds for part in parts)
        amount = sum(Decimal(part.amount) for part in parts)
        cells = [*names, f"{calls:,}", f"{minutes_of(seconds):,}", rate, f"{amount:,}"]
        page.row(cells[skipped:], columns, size=8, is_bold=is_total, has_rule=not is_total, header=header)

    first = charges[0].key
    has_products = any(charge.key.product for charge in charges)
    skipped, columns = (0, _CHARGES) if has_products else (1, _CHARGES_OF_ONE_PRODUCT)
    header = ["Product", "Destination", "Calls", "Minutes", "Rate per minute", f"Amount, {first.currency}"][skipped:]
    smallest = set(sorted(charges, key=lambda charge: -Decimal(charge.amount))[CHARGE_ROWS_MAX:])
    page.heading(f"Calls charged by {charged_by}")
    page.row(["Amounts include any billing increments, connection fees and minimum charges."], size=8, colour=SOFT)
    page.row(header, columns, size=8, colour=SOFT, has_rule=True)
    for charge in charges:
        if charge not in smallest:
            product = charge.key.product or ("" if charge.key.destination == NOT_ITEMISED else "Default")
            write((product, charge.key.destination or "Unknown destination"), charge.key.rate, [charge])
    if smallest:
        write(("", f"{len(smallest):,} further destinations and rates"), "", list(smallest))
    write(("Total", "") if has_products else ("", "Total"), "", charges, is_total=True)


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


def _write_payment(page: Page, booked: BookedStatement, payment: Payment, *, is_prepaid: bool) -> None:
    """Write the amount to pay in one currency, and the lines that add up to it."""
    amount = Decimal(payment.amount)
    payer, payee = booked.title_of(payment.pays), booked.title_of(payment.to)
    who = f"{payee} charges {payer}" if is_prepaid else f"{payer} pays {payee}"
    page.heading(who if amount else "Nothing to pay")
    page.row([f"{amount:,} {payment.currency}"], size=20, is_bold=True)
    header = ["Line", "Charged by", "Calls", "Minutes", f"Amount, {payment.currency}"]
    page.row(header, _LINES, size=8, colour=SOFT, has_rule=True)
    for line, signed in line_rows(booked.review, payment):
        counts = [f"{line.calls:,}", f"{minutes_of(line.seconds):,}"] if line.calls or line.seconds else ["", ""]
        page.row([line.text, booked.title_of(line.charged_by), *counts, f"{signed:,}"], _LINES, has_rule=True)
    page.row(["Total", "", "", "", f"{amount:,}"], _LINES, is_bold=True)


def _write_signatures(page: Page, signatures: Sequence[SignedRow]) -> None:
    page.heading("Signatures")
    page.row(["Time, UTC", "Signed by", "Step"], _SIGNATURES, size=8, colour=SOFT, has_rule=True)
    for row in signatures:
        time = (
            f"{datetime.fromtimestamp(row.time_ms // 1000, UTC):%Y-%m-%d %H:%M:%S}" if row.time_ms else "not recorded"
        )
        step = "\n".join(
            [
                f"{row.step}: {row.amount}" if row.amount else row.step,
                *(text[:1].upper() + text[1:] for text in row.overrides),
            ]
        )
        who = f"{row.actor}\nfor {row.member}" if row.actor else row.member
        page.row([time, who, step], _SIGNATURES, has_rule=True)
