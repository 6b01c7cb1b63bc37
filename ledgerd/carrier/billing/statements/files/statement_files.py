"""Writes a statement as a PDF, and as a CSV file of every call from which its total can be recomputed.

Source: docs/operate/settlement-service.md, "Review a statement".
"""

import csv
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Final, NamedTuple, TextIO

from ledgerd.base.tables.workbooks import escape_formula
from ledgerd.carrier.billing.books.books_file import BooksFile
from ledgerd.carrier.billing.journal.logged_steps import home_of_account
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.postings.views import BilledCalls, Payment, PostedCall, StatementReview
from ledgerd.carrier.billing.statements.account_log import AccountLog
from ledgerd.carrier.billing.statements.account_views import read_history
from ledgerd.carrier.billing.statements.booked_amounts import BookedStatement, add_booked_amounts, add_shared_account
from ledgerd.carrier.billing.statements.closed_charges import read_closed_charges, round_charges
from ledgerd.carrier.billing.statements.files.balance_pdf import PdfDetails, render_balance_pdf
from ledgerd.carrier.billing.statements.files.statement_rows import (
    SignedRow,
    read_number,
    signed_amount,
)
from ledgerd.carrier.billing.statements.issuer_keys import issuer_chain_id
from ledgerd.carrier.billing.statements.letterhead import name_in, read_addresses, read_title
from ledgerd.carrier.billing.statements.shared_particulars import home_of_settlement, list_signings, read_particulars
from ledgerd.carrier.billing.sums.period_quality import describe_period_quality
from ledgerd.rating.periods import parse_period_days

CSV_COLUMNS: Final = (
    *("kind", "start_utc", "description", "charged_by", "outcome", "seconds", "price", "amount", "currency"),
    *("seconds_ours", "seconds_theirs", "price_ours", "price_theirs", "record_ours", "record_theirs", "period"),
)
_NO_PARTNER_RECORD: Final = dict.fromkeys(("outcome", "seconds_theirs", "price_theirs", "record_theirs"), "")


def render_statement_pdf(
    log: AccountLog,
    tables: DatabaseReader | None,
    review: StatementReview,
    signatures: Sequence[SignedRow],
    names: Mapping[str, str],
    *,
    fonts: Sequence[Path] = (),
) -> bytes:
    """Return the PDF of a statement.

    names: name, address and account by member. By default, a statement has those of the time when we signed it, or
    else the present ones.
    """
    journal = log.journal_of(review.partner)
    members = (log.member_id, review.partner)
    if journal is None:
        home = home_of_settlement(log.folder)
        details, kept = _read_shared_details(log, tables, review)
    else:
        home = home_of_account(journal.path.parent)
        details, kept = _read_own_details(journal, tables, review)
    both = _complete_names(home, members, {**kept, **names})
    chain_id = issuer_chain_id(journal, log.signer.chain_id)
    return render_balance_pdf(review, signatures, both, chain_id=chain_id, user_fonts=fonts, details=details)


def read_closed_titles(journal: OwnJournal, review: StatementReview, names: Mapping[str, str]) -> dict[str, str]:
    """Return by short name what the PDF of a closed statement calls its parties. names: as for that PDF."""
    issuer = review.made_by
    kept = next(each.addresses for each in journal.closings if each.digest.hex() == review.digest)
    details = _complete_names(home_of_account(journal.path.parent), [issuer], {**kept, **names})[issuer]
    return {issuer: name_in(details) or issuer, review.partner: read_title(journal, review.digest) or review.partner}


def _complete_names(home: Path | None, members: Sequence[str], known: Mapping[str, str]) -> dict[str, str]:
    names = {**read_addresses(home, set(members) - known.keys()), **known}
    return {member: names.get(member, member) for member in members}


def _read_own_details(
    journal: OwnJournal, tables: DatabaseReader | None, review: StatementReview
) -> tuple[PdfDetails, Mapping[str, str]]:
    """Return the details of an own account's statement, and the addresses that its closing has kept."""
    closing = next((each for each in journal.closings if each.digest.hex() == review.digest), None)
    details = PdfDetails(
        booked=add_booked_amounts(review, journal),
        number=read_number(journal, review.partner, review),
        charges=read_closed_charges(journal, review) or [],
        quality=_read_quality(tables, review) if closing is None or closing.quality is None else closing.quality,
    )
    return details, closing.addresses if closing else {}


def _read_shared_details(
    log: AccountLog, tables: DatabaseReader | None, review: StatementReview
) -> tuple[PdfDetails, Mapping[str, str]]:
    """Return the details of a statement on a chain, and the addresses that were kept when we signed it."""
    booked = BookedStatement(review)
    is_agreed = review.state == "agreed"
    if (home := home_of_settlement(log.folder)) is not None:
        history = read_history(log, review.partner, tables)
        booked = add_shared_account(review, BooksFile(home).read(), history, list_signings(log.folder, history))
    number = read_number(None, review.partner, review)
    if (kept := read_particulars(log.folder, review.digest)) is None:
        return PdfDetails(booked, number, [], [] if is_agreed else _read_quality(tables, review)), {}
    return PdfDetails(booked, number, round_charges(dict(kept.charges), review), kept.quality), kept.addresses


def _read_quality(tables: DatabaseReader | None, review: StatementReview) -> list[str]:
    return [] if tables is None else describe_period_quality(tables, review.partner, parse_period_days(review.period))


class _Charges(NamedTuple):
    """The calls of one period in one direction."""

    period: str
    charged_by: str
    currency: str

    def row(self, kind: str, text: str, amount: Decimal) -> dict[str, object]:
        names = {"description": escape_formula(text), "charged_by": escape_formula(self.charged_by)}
        return {"kind": kind, **names, "amount": amount, "currency": self.currency, "period": self.period}


def write_calls_csv(file: TextIO, review: StatementReview, calls: Iterable[PostedCall | BilledCalls]) -> None:
    """Write a row for each call and adjustment of a statement. In each currency, ``amount`` adds up to the total."""
    writer = csv.DictWriter(file, CSV_COLUMNS)
    writer.writeheader()
    writer.writerows(_csv_rows(review, calls))


def _csv_rows(review: StatementReview, calls: Iterable[PostedCall | BilledCalls]) -> Iterator[dict[str, object]]:
    payments = {payment.currency: payment for payment in review.payments}
    remaining = defaultdict[_Charges, Decimal](Decimal)
    adjustments = Counter[_Charges]()
    for call in calls:
        key = _Charges(call.adjusted_period or review.period, call.charged_by, call.currency)
        payment = payments.get(call.currency)
        amount = Decimal(0)
        if isinstance(call, BilledCalls):
            amount -= signed_amount(call.amount, call.charged_by, payments[call.currency])
            row = key.row("billed", f"Billed on the statement for {call.statement_period}", amount)
            yield row | {"seconds": call.seconds, "price": call.amount}
        else:
            if not call.is_late and call.price is not None and payment is not None:
                amount = signed_amount(call.price, call.charged_by, payment)
            yield _call_row(call, key, amount) | ({} if review.form.has_partner_records else _NO_PARTNER_RECORD)
        remaining[key] -= amount
    for line in review.lines:
        key = _Charges(line.period, line.charged_by, line.currency)
        amount = signed_amount(line.amount, line.charged_by, payments[line.currency])
        if line.causes == ["calls"] and line.period == review.period:
            remaining[key] += amount
        elif not line.reference and line.period != review.period and key in remaining:
            remaining[key] += amount
            adjustments[key] += 1
            yield key.row("subtotal", line.text, Decimal(0)) | {"price": line.amount}
        else:
            yield key.row("adjustment", line.text, amount)
    for key, amount in sorted(remaining.items()):
        if abs(amount) > _rounding_max(payments.get(key.currency), adjustments[key]):
            text = "Difference between the statement and the calls above, as currently recorded and priced"
            yield key.row("difference", text, amount)
        elif amount:
            yield key.row("rounding", "Rounding of the total", amount)


def _rounding_max(payment: Payment | None, adjustments: int) -> Decimal:
    """Return how much rounding can change a total. Each adjustment may be rounded either way."""
    if payment is None:
        return Decimal(0)
    places = len(payment.amount.partition(".")[2])
    return (Decimal("0.5") + adjustments).scaleb(-places)


def _call_row(call: PostedCall, key: _Charges, amount: Decimal) -> dict[str, object]:
    adjusted = "unchanged call" if call.was_billed and not call.is_repriced else "adjusted call"
    priced = adjusted if call.adjusted_period else "call"
    kind = "late call" if call.is_late else "unpriced call" if call.price is None else priced
    row = {name: value for name, value in call._asdict().items() if name in CSV_COLUMNS}
    row["start_utc"] = f"{datetime.fromtimestamp(call.start_ms // 1000, UTC):%Y-%m-%d %H:%M:%S}"
    return row | key.row(kind, call.destination, amount)
