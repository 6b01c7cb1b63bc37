"""Stores a statement that is based on our records alone, with its calls and rates as they were when it was closed.

Source: docs/settle/own-statements.md, "The statement".
"""

import csv
import gzip
import io
import tempfile
import zlib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import date, timedelta
from hashlib import sha256
from itertools import islice
from typing import Final, Literal

import msgspec

from ledger.storage.durable_files import disk_errors, is_present
from ledgerd.audit.statements import files
from ledgerd.audit.statements.record_tree import StatedRecord, record_id
from ledgerd.carrier.billing.formats.balance import statement_payments
from ledgerd.carrier.billing.journal.encrypted_files import Write
from ledgerd.carrier.billing.journal.own_journal import TOTALS, OwnJournal
from ledgerd.carrier.billing.journal.own_steps import Closing
from ledgerd.carrier.billing.postings.entries import Cause, Entry
from ledgerd.carrier.billing.postings.lines import ID_DIGITS_SHOWN
from ledgerd.carrier.billing.statements.account_books import read_payment_term
from ledgerd.carrier.billing.statements.account_state import AccountState
from ledgerd.carrier.billing.statements.issuer_keys import issuer_chain_id
from ledgerd.carrier.billing.statements.tables.sorted_leaves import SortedLeaves
from ledgerd.carrier.billing.statements.tables.statement_lines import (
    PRICE_COLUMNS,
    RECORD_COLUMNS,
    StatementLines,
    format_csv,
)
from ledgerd.carrier.billing.statements.tables.statement_totals import StatementTotals, make_totals, sum_rows
from ledgerd.carrier.billing.statements.tables.used_rates import UsedRates
from ledgerd.rating.periods import Days, format_period
from ledgerd.rating.schedule.store import Schedule

Table = Literal["calls", "rates", "records", "prices"]
_GZIP_FORMAT: Final = 16 + zlib.MAX_WBITS
_DAY_ZERO: Final = date(1970, 1, 1)


def store_closed_files(journal: OwnJournal, schedule: Schedule, account: AccountState, pending: Closing) -> None:
    """Store the files of a statement that is about to close its period. Raises LedgerError."""
    statement = pending.statement
    details = pending.details
    digest = pending.digest.hex()
    period = statement.period
    own = account.members[account.own]
    rates = UsedRates(own, account.partner, schedule.rates)
    lines = StatementLines(account, rates)
    days = period.first_day, period.last_day
    journal.remove_unfinished_files()
    # The tables are completed together, so that a closing that runs out of disk space gives it back.
    with (
        disk_errors(journal.path),
        _writing_table(journal, f"calls-{digest}", files.CALL_COLUMNS) as calls,
        _writing_table(journal, f"records-{digest}", RECORD_COLUMNS) as records,
        _writing_table(journal, f"prices-{digest}", PRICE_COLUMNS) as prices,
        _writing_table(journal, f"rates-{digest}", files.RATE_COLUMNS) as used_rates,
        tempfile.TemporaryFile(dir=journal.path) as scratch,
    ):
        leaves = SortedLeaves(scratch)
        for batch in lines.list_calls(days, details.entries):
            calls.write(batch.calls)
            records.write(batch.records)
            leaves.add(batch.leaves)
        records_root = leaves.root()
        for repriced in repriced_periods(details.entries):
            for text in lines.list_prices(repriced):
                prices.write(text)
        rate_names = dict[str, files.Row]()
        for rate in rates.list_rows():
            used_rates.write(format_csv([[rate[name] for name in files.RATE_COLUMNS]]))
            rate_names[str(rate["id"])] = {name: str(rate[name]) for name in ("product", "prefix", "rate")}
    totals = make_totals(lines.sums, rate_names, format_period(days))
    journal.write_file(f"{TOTALS}-{digest}", gzip.compress(msgspec.json.encode(totals), 1))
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
        calls_sha256=calls.digest.hexdigest(),
        rates_sha256=used_rates.digest.hexdigest(),
        records_root=records_root.hex(),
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
    """Return a statement's ``statement.json``; None if it has none. Raises StoreError."""
    # The loss of one file must not pass for a statement that never had it.
    is_stored = any(is_present(journal.path / f"{kind}-{digest}") for kind in ("statement", "rates"))
    return journal.read_file(f"statement-{digest}") if is_stored else None


def open_closed_table(journal: OwnJournal, table: Table, digest: str) -> gzip.GzipFile:
    """Return a table of a statement, as CSV, once it is authenticated. Raises StoreError, and so does reading."""
    return gzip.GzipFile(mode="rb", fileobj=journal.open_file(f"{table}-{digest}"))


def read_closed_records(journal: OwnJournal, digest: str) -> Iterator[StatedRecord]:
    """Yield the records of a statement that has a tree of them. Raises StoreError."""
    with io.TextIOWrapper(open_closed_table(journal, "records", digest), encoding="utf-8", newline="") as text:
        for place, start_ms, answer_ms, talk_ms in islice(csv.reader(text), 1, None):
            yield StatedRecord(record_id(place), int(start_ms), int(answer_ms), int(talk_ms))


def has_record_tree(journal: OwnJournal, digest: str) -> bool:
    """Return False for a statement whose proof has receipts. Raises StoreError."""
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
    """Return the rates of a statement by ID; none if its closing stored none. Raises StoreError."""
    if read_closed_statement(journal, digest) is None:
        return {}
    return {row["id"]: row for row in files.read_rows(open_closed_table(journal, "rates", digest))}


def read_closed_totals(journal: OwnJournal, digest: str, period: str) -> StatementTotals:
    """Return the totals of the statement for a period. Raises StoreError."""
    name = f"{TOTALS}-{digest}"
    if is_present(journal.path / name):
        return msgspec.json.decode(gzip.decompress(journal.read_file(name)), type=StatementTotals)
    # The closing stored none.
    rates = read_closed_rates(journal, digest)
    return make_totals(sum_rows(files.read_rows(open_closed_table(journal, "calls", digest)), rates), rates, period)


class _TableWriter:
    """Hashes and compresses a CSV file while it is written."""

    def __init__(self, store: Write) -> None:
        self._store = store
        self._compressor = zlib.compressobj(1, wbits=_GZIP_FORMAT)
        self.digest = sha256()

    def write(self, lines: str) -> None:
        data = lines.encode()
        self.digest.update(data)
        self._store(self._compressor.compress(data))

    def finish(self) -> None:
        self._store(self._compressor.flush())


@contextmanager
def _writing_table(journal: OwnJournal, name: str, columns: Sequence[str]) -> Iterator[_TableWriter]:
    with journal.writing_file(name) as store:
        table = _TableWriter(store)
        table.write(format_csv([columns]))
        yield table
        table.finish()
