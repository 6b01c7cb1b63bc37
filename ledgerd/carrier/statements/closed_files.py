"""Stores a statement that is based on our records alone, with its calls and rates as they were when it was closed.

Source: docs/settle/own-statements.md, "The statement".
"""

from __future__ import annotations

import csv
import gzip
import io
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing
from datetime import date, timedelta
from hashlib import file_digest, sha256
from typing import Any, Final, Literal

import msgspec

from ledgerd.audit.statements import files
from ledgerd.audit.statements.record_tree import StatedRecord, record_id, root_of_set
from ledgerd.base.tables.workbooks import escape_formula
from ledgerd.carrier.billing.formats.balance import statement_payments
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.journal.own_steps import Closing
from ledgerd.carrier.billing.postings.entries import Cause, Entry, Side, other_side
from ledgerd.carrier.billing.postings.lines import ID_DIGITS_SHOWN
from ledgerd.carrier.billing.sums.account_calls import OwnCall, iter_own_calls
from ledgerd.carrier.statements.account_state import AccountState
from ledgerd.carrier.statements.booked_amounts import read_payment_term
from ledgerd.carrier.statements.issuer_keys import issuer_chain_id
from ledgerd.carrier.statements.used_rates import UsedRates
from ledgerd.rating.money import format_price
from ledgerd.rating.periods import Days, format_period
from ledgerd.rating.schedule.store import Schedule

Table = Literal["calls", "rates", "records", "prices"]
_PRICE_COLUMNS: Final = ("place", "period", "charged_by", "destination", "seconds", "price", "rate_ids")
_RECORD_COLUMNS: Final = ("place", "start_ms", "answer_ms", "talk_ms")
_DAY_ZERO: Final = date(1970, 1, 1)


def store_closed_files(journal: OwnJournal, schedule: Schedule, account: AccountState, pending: Closing) -> None:
    """Store the files of a statement that is about to close its period. Raises LedgerError."""
    statement = pending.statement
    details = pending.details
    digest = pending.digest.hex()
    period = statement.period
    own = account.members[account.own]
    rates = UsedRates(own, account.partner, schedule.rates)
    calls = _TableWriter(files.CALL_COLUMNS)
    records = _TableWriter(_RECORD_COLUMNS)
    leaves = list[bytes]()
    with closing(calls), closing(records):
        for row, call in _list_calls(account, (period.first_day, period.last_day), details.entries, rates):
            calls.write_row(row)
            if call is not None:
                times = call.start_ms, call.answer_ms, call.talk_ms
                records.write_row([call.record, *times])
                leaves.append(StatedRecord(record_id(call.record), *times).leaf())
    with closing(_TableWriter(_PRICE_COLUMNS)) as prices:
        for row in _list_repriced(account, details.entries, rates):
            prices.write_row(row)
    with closing(_TableWriter(files.RATE_COLUMNS)) as used_rates:
        for rate in rates.list_rows():
            used_rates.write_row([rate[name] for name in files.RATE_COLUMNS])
    prices.store(journal, f"prices-{digest}")
    records.store(journal, f"records-{digest}")
    calls_sha256 = calls.store(journal, f"calls-{digest}")
    rates_sha256 = used_rates.store(journal, f"rates-{digest}")
    earlier = closed_digests(journal)
    previous = read_closed_statement(journal, earlier[-1]) if earlier else None
    term = read_payment_term(journal, account.partner, period.last_day)
    closed = files.ClosedStatement(
        format=files.FORMAT,
        chain_id=issuer_chain_id(journal, period.chain_id).hex(),
        issuer=own,
        recipient=account.partner,
        number=len(earlier) + 1,
        previous="" if previous is None else sha256(previous).hexdigest(),
        first_day=_DAY_ZERO + timedelta(period.first_day),
        last_day=_DAY_ZERO + timedelta(period.last_day),
        time_zone=details.zone,
        closed_utc=files.format_utc(details.time_ms),
        payment_days=term.days,
        payment_days_from="closing" if term.counts_from == "closing" else msgspec.UNSET,
        payments=msgspec.convert(statement_payments(statement, details), list[files.AmountDue], from_attributes=True),
        calls_sha256=calls_sha256,
        rates_sha256=rates_sha256,
        records_root=root_of_set(leaves).hex(),
    )
    journal.write_file(f"statement-{digest}", msgspec.json.format(msgspec.json.encode(closed)) + b"\n")


def format_own_number(partner: str, place: int) -> str:
    """Return the number of an own account's statement. place: among the account's closings, from 1."""
    return f"{partner}-{place:04}"


def format_agreed_number(last_day: str, digest: str) -> str:
    """Return the number of a statement on a chain. Both carriers derive the same, also after moving to another."""
    return f"{last_day.replace('-', '')}-{digest[:ID_DIGITS_SHOWN]}"


def closed_digests(journal: OwnJournal) -> list[str]:
    """Return the digests of the account's statements, in the order in which they were closed. Raises StoreError."""
    return [each.digest.hex() for each in journal.closings]


def read_closed_statement(journal: OwnJournal, digest: str) -> bytes | None:
    """Return a statement's ``statement.json``; None if release 1.2.0 closed it. Raises StoreError."""
    # The loss of one file must not pass for a statement of that release.
    is_stored = any((journal.path / f"{kind}-{digest}").exists() for kind in ("statement", "rates"))
    return journal.read_file(f"statement-{digest}") if is_stored else None


def open_closed_table(journal: OwnJournal, table: Table, digest: str) -> gzip.GzipFile:
    """Return a table of a statement, as CSV. Raises StoreError."""
    return gzip.GzipFile(fileobj=io.BytesIO(journal.read_file(f"{table}-{digest}")))


def read_closed_records(journal: OwnJournal, digest: str) -> Iterator[StatedRecord]:
    """Yield the records of a statement that has a tree of them. Raises StoreError."""
    for row in files.read_rows(open_closed_table(journal, "records", digest)):
        yield StatedRecord(record_id(row["place"]), int(row["start_ms"]), int(row["answer_ms"]), int(row["talk_ms"]))


def has_record_tree(journal: OwnJournal, digest: str) -> bool:
    """Return False for a statement that an earlier release closed, whose proof has receipts. Raises StoreError."""
    closed = read_closed_statement(journal, digest)
    return closed is not None and msgspec.json.decode(closed, type=files.ClosedStatement).has_record_tree


def read_closed_calls(journal: OwnJournal, digest: str) -> Iterator[tuple[str, files.Row]]:
    """Yield the calls of a statement, each after its record's ``TXID/INDEX``. Raises StoreError."""
    calls = (row for row in files.read_rows(open_closed_table(journal, "calls", digest)) if row["record"])
    if not has_record_tree(journal, digest):
        return ((row["record"], row) for row in calls)
    places = (row["place"] for row in files.read_rows(open_closed_table(journal, "records", digest)))
    return zip(places, calls, strict=True)


def repriced_periods(entries: Sequence[Entry]) -> list[Days]:
    """Return the closed periods in which a statement changes the prices of calls that it does not list."""
    return sorted({entry.days for entry in entries if entry.causes & (Cause.RATE | Cause.RECOUNT)})


def read_repriced_calls(journal: OwnJournal, digest: str) -> Iterator[tuple[str, files.Row]]:
    """Yield all calls of a statement's ``repriced_periods``, as ``read_closed_calls`` does. Raises StoreError."""
    if has_record_tree(journal, digest):
        yield from ((row["place"], row) for row in files.read_rows(open_closed_table(journal, "prices", digest)))


def read_closed_rates(journal: OwnJournal, digest: str) -> dict[str, files.Row]:
    """Return the rates of a statement by ID; none if release 1.2.0 closed it. Raises StoreError."""
    if read_closed_statement(journal, digest) is None:
        return {}
    return {row["id"]: row for row in files.read_rows(open_closed_table(journal, "rates", digest))}


def _list_repriced(account: AccountState, entries: Sequence[Entry], rates: UsedRates) -> Iterator[list[Any]]:
    for period in repriced_periods(entries):
        for calls in iter_own_calls(account.tables, account.partner, period, -1):
            rate_ids = rates.identify(calls)
            for call in calls:
                charged_by = account.members[account.own] if call.is_incoming else account.partner
                names = [format_period(period), charged_by, escape_formula(call.destination)]
                price = "" if call.units is None else format_price(call.units)
                yield [call.record, *names, call.seconds, price, " ".join(map(str, rate_ids.get(call.record, ())))]


class _TableWriter:
    """Compresses a CSV file in memory."""

    def __init__(self, columns: Sequence[str]) -> None:
        self._packed = io.BytesIO()
        self._text = io.TextIOWrapper(gzip.GzipFile(None, "wb", 1, self._packed), encoding="utf-8", newline="")
        self.write_row = csv.writer(self._text).writerow
        self.write_row(columns)

    def close(self) -> None:
        self._text.close()

    def store(self, journal: OwnJournal, name: str) -> str:
        """Store the closed file, and return its SHA-256."""
        journal.write_file(name, self._packed.getvalue())
        self._packed.seek(0)
        with gzip.open(self._packed) as unpacked:
            return file_digest(unpacked, "sha256").hexdigest()


def _list_calls(
    account: AccountState, days: Days, entries: Sequence[Entry], rates: UsedRates
) -> Iterator[tuple[list[Any], OwnCall | None]]:
    """Yield the calls that no earlier statement has as they are now, and whatever else makes up the lines."""
    books = account.books
    rest = Counter[tuple[Days, Side, str]]()
    for entry in entries:
        rest[entry.days, entry.charged_by, entry.currency] += entry.amount
    for period in [days, *sorted({entry.days for entry in entries} - {days})]:
        # Every later statement takes the late calls of a closed period.
        after = max((each.height for each in books.statements_for(period[0])), default=-1)
        period_name = format_period(period)
        for calls in iter_own_calls(account.tables, account.partner, period, after):
            rate_ids = rates.identify(calls)
            for call in calls:
                side = account.own if call.is_incoming else other_side(account.own)
                rest[period, side, call.currency] -= call.units or 0
                kind = files.CORRECTED if call.is_corrected else "call" if period == days else "late call"
                names = [period_name, account.members[side], escape_formula(call.destination)]
                price = "" if call.units is None else format_price(call.units)
                start = files.format_utc(call.start_ms)
                ids = " ".join(map(str, rate_ids.get(call.record, ())))
                yield [kind, start, *names, call.seconds, price, call.currency, record_id(call.record), ids], call
    for (period, side, currency), units in sorted(rest.items()):
        if units:
            price = "-" * (units < 0) + format_price(abs(units))
            names = [format_period(period), account.members[side], ""]
            yield [files.ADJUSTMENT, "", *names, 0, price, currency, "", ""], None
