"""The journal as balanced entries: each debits one account and credits another, in the period that it belongs to."""

import datetime as dt
import re
from collections.abc import Mapping, Sequence
from decimal import Decimal
from functools import cache, partial
from itertools import groupby
from typing import Final, NamedTuple

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledgerd.carrier.billing.books.accruals import list_accruals
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.journal import date_of
from ledgerd.carrier.billing.books.movements import NO_NUMBERS, describe_with_number, format_periods, list_movements
from ledgerd.carrier.billing.books.records import AccountNames, AccountRole
from ledgerd.rating.currencies import format_money

DEFAULT_ACCOUNTS: Final[dict[AccountRole, str]] = {
    "partner": "assets:partners:{partner}",
    "bank": "assets:bank:{currency}",
    "revenue": "revenues:calls",
    "cost": "expenses:calls",
    "fee_revenue": "revenues:fees",
    "fee_cost": "expenses:fees",
    "write_offs": "expenses:write-offs",
    "bank_charges": "expenses:bank charges",
    "opening": "equity:opening balances",
    "accruals": "assets:accrued calls",
}
# In a plain-text journal, two spaces end an account's name, and brackets or a semicolon change the line's meaning.
_ACCOUNT_NAME: Final = re.compile(r"\w( ?[\w:.&/-])*")


class Posting(NamedTuple):
    """One side of an entry."""

    date: dt.date
    entry_id: str
    account: str
    debit: Decimal
    credit: Decimal
    currency: str
    description: str
    partner: str
    period: str
    reference: str
    recorded_by: str


def _fill_in(name: str, partner: str, currency: str) -> str:
    return name.replace("{partner}", partner).replace("{currency}", currency)


def check_account_names(names: Mapping[AccountRole, str]) -> None:
    """Raise ConfigError if an accounting system could misread a name."""
    for role, name in names.items():
        if name and not _ACCOUNT_NAME.fullmatch(_fill_in(name, "partner", "EUR")):
            expected = "letters, digits, single spaces, : . & / -, {partner} and {currency}"
            raise ConfigError("invalid account name", where=Setting(role), expected=expected, actual=name)


def account_names(books: CarrierBooks, partner: str) -> dict[AccountRole, str]:
    """Return the accounts for a partner's entries. partner: empty for those that apply unless it has its own."""
    names = dict(DEFAULT_ACCOUNTS)
    for scope in ("", partner):
        records = (record for record in books.records(AccountNames) if record.partner == scope)
        latest = {role: name for record in records for role, name in record.names.items()}
        names |= {role: name for role, name in latest.items() if name}
    return names


def list_postings(
    books: CarrierBooks, first: dt.date, last: dt.date, numbers: Mapping[str, str] = NO_NUMBERS
) -> list[Posting]:
    """Return the two postings of each movement that belongs to the days from ``first`` to ``last``, in order."""
    postings = list[Posting]()
    names_for = cache(partial(account_names, books))
    movements = *list_movements(books), *list_accruals(books)
    for movement in sorted(movements, key=lambda each: (each.effective_day, each.partner)):
        day = date_of(movement.effective_day)
        partner = movement.partner
        currency = movement.currency
        if not movement.amount or not first <= day <= last:
            continue
        sides: dict[AccountRole, int] = {movement.account: movement.amount, movement.contra: -movement.amount}
        postings += [
            Posting(
                date=day,
                entry_id=movement.id,
                account=_fill_in(names_for(partner)[role], partner, currency),
                debit=Decimal(format_money(max(amount, 0), currency)),
                credit=Decimal(format_money(max(-amount, 0), currency)),
                currency=currency,
                description=describe_with_number(movement, numbers),
                partner=partner,
                period=format_periods(movement.periods),
                reference=movement.reference,
                recorded_by=movement.actor,
            )
            for role, amount in sides.items()
        ]
    return postings


def render_hledger(postings: Sequence[Posting]) -> bytes:
    """Return the postings as a journal file for hledger."""
    lines = ["decimal-mark ."]
    for entry_id, group in groupby(postings, key=lambda posting: posting.entry_id):
        sides = list(group)
        head = sides[0]
        note = ", ".join(filter(None, (head.description, head.period, head.reference)))
        # A semicolon would start a comment, in which tags have a meaning.
        lines += ["", f"{head.date} ({entry_id}) {head.partner} | {note.replace(';', ',')}"]
        lines += [f"    {side.account:<40}  {side.debit - side.credit:>14} {side.currency}" for side in sides]
    return "\n".join([*lines, ""]).encode()
