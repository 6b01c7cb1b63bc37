"""Stores a statement that is based on our records alone, with its calls and rates as they were when it was closed.

Source: docs/settle/own-records.md, "The statement".
"""

from __future__ import annotations

import csv
import gzip
import io
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from datetime import date, timedelta
from hashlib import file_digest, sha256
from typing import Any, Final, Literal

import msgspec

from ledgerd.audit.statements import files
from ledgerd.rating.money import format_price
from ledgerd.rating.periods import Days, format_period
from ledgerd.settlement.accounts.entries import Entry, Side, other_side
from ledgerd.settlement.calls.account_calls import iter_own_calls
from ledgerd.settlement.messages.account_messages import StatementDetails
from ledgerd.settlement.messages.balance import statement_payments
from ledgerd.settlement.messages.own_journal import OwnJournal
from ledgerd.settlement.messages.statement import Statement, statement_digest
from ledgerd.settlement.statements.account_state import AccountState
from ledgerd.settlement.statements.used_rates import UsedRates
from ledgerd.tables.workbooks import escape_formula

Table = Literal["calls", "rates"]
_DAY_ZERO: Final = date(1970, 1, 1)


def store_closed_files(
    journal: OwnJournal, account: AccountState, statement: Statement, details: StatementDetails
) -> None:
    """Store the files of a statement that is about to close its period. Raises LedgerError."""
    digest, period, own = statement_digest(statement).hex(), statement.period, account.members[account.own]
    rates = UsedRates(own, account.partner, account.terms)
    call_rows = _list_calls(account, (period.first_day, period.last_day), details.entries, rates)
    calls_sha256 = _store_table(journal, f"calls-{digest}", files.CALL_COLUMNS, call_rows)
    rate_rows = ([row[name] for name in files.RATE_COLUMNS] for row in rates.list_rows())
    rates_sha256 = _store_table(journal, f"rates-{digest}", files.RATE_COLUMNS, rate_rows)
    earlier = closed_digests(journal)
    previous = read_closed_statement(journal, earlier[-1]) if earlier else None
    closed = files.ClosedStatement(
        format=2,
        chain_id=period.chain_id.hex(),
        issuer=own,
        recipient=account.partner,
        number=len(earlier) + 1,
        previous="" if previous is None else sha256(previous).hexdigest(),
        first_day=_DAY_ZERO + timedelta(period.first_day),
        last_day=_DAY_ZERO + timedelta(period.last_day),
        time_zone=details.zone,
        closed_utc=files.format_utc(details.time_ms),
        payment_days=journal.payment_days,
        payments=msgspec.convert(statement_payments(statement, details), list[files.AmountDue], from_attributes=True),
        calls_sha256=calls_sha256,
        rates_sha256=rates_sha256,
    )
    journal.write_file(f"statement-{digest}", msgspec.json.format(msgspec.json.encode(closed)) + b"\n")


def closed_digests(journal: OwnJournal) -> list[str]:
    """Return the digests of the account's statements, in the order in which they were closed. Raises StoreError."""
    return [entry.closed.digest.hex() for entry in journal.entries() if entry.closed]


def read_closed_statement(journal: OwnJournal, digest: str) -> bytes | None:
    """Return a statement's ``statement.json``; None if release 1.2.0 closed it. Raises StoreError."""
    # The loss of one file must not pass for a statement of that release.
    is_stored = any((journal.path / f"{kind}-{digest}").exists() for kind in ("statement", "rates"))
    return journal.read_file(f"statement-{digest}") if is_stored else None


def open_closed_table(journal: OwnJournal, table: Table, digest: str) -> gzip.GzipFile:
    """Return the calls or the rates of a statement, as CSV. Raises StoreError."""
    return gzip.GzipFile(fileobj=io.BytesIO(journal.read_file(f"{table}-{digest}")))


def _store_table(journal: OwnJournal, name: str, columns: Sequence[str], rows: Iterable[Sequence[Any]]) -> str:
    """Store a CSV file, and return its SHA-256."""
    packed = io.BytesIO()
    with gzip.open(packed, "wt", compresslevel=1, encoding="utf-8", newline="") as file:
        writer = csv.writer(file)
        writer.writerow(columns)
        writer.writerows(rows)
    journal.write_file(name, packed.getvalue())
    packed.seek(0)
    with gzip.open(packed) as unpacked:
        return file_digest(unpacked, "sha256").hexdigest()


def _list_calls(account: AccountState, days: Days, entries: Sequence[Entry], rates: UsedRates) -> Iterator[list[Any]]:
    """Yield the calls that no earlier statement has as they are now, and whatever else makes up the lines."""
    books, rest = account.books, Counter[tuple[Days, Side, str]]()
    for entry in entries:
        rest[entry.days, entry.charged_by, entry.currency] += entry.amount
    for period in [days, *sorted({entry.days for entry in entries} - {days})]:
        # Every later statement takes the late calls of a closed period.
        after = max((each.height for each in books.statements_for(period[0])), default=-1)
        for calls in iter_own_calls(account.tables, account.partner, period, after):
            rate_ids = rates.identify(calls)
            for call in calls:
                side = account.own if call.is_incoming else other_side(account.own)
                rest[period, side, call.currency] -= call.units or 0
                kind = files.CORRECTED if call.is_corrected else "call" if period == days else "late call"
                names = [format_period(period), account.members[side], escape_formula(call.destination)]
                price = "" if call.units is None else format_price(call.units)
                start, ids = files.format_utc(call.start_ms), " ".join(map(str, rate_ids.get(call.record, ())))
                yield [kind, start, *names, call.seconds, price, call.currency, call.record, ids]
    for (period, side, currency), units in sorted(rest.items()):
        if units:
            price = "-" * (units < 0) + format_price(abs(units))
            yield [files.ADJUSTMENT, "", format_period(period), account.members[side], "", 0, price, currency, "", ""]
