"""The periods, entries and payments in the log of the books."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from hashlib import sha256
from pathlib import Path
from threading import RLock
from typing import Final

import msgspec
from msgspec.structs import replace

from ledger.storage.durable_files import is_present, read_if_present
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.facts import BilledPeriod
from ledgerd.carrier.billing.books.invoices import reverse_replaced
from ledgerd.carrier.billing.books.records import Entry, PaymentTerm, Record
from ledgerd.carrier.installation.books_log import (
    LogContents,
    LogEntry,
    damaged_books,
    file_version,
    make_entry,
    open_books_log,
)
from ledgerd.carrier.installation.directory_format import not_converted

JSON_FILE: Final = "books.json"
"""The books in the form without a log. They must never be taken for empty ones."""
CONVERTED: Final = b'{"format":3,"moved_to":"books.log"}'
"""Its contents once the log has them."""
_RECORD_DECODER: Final = msgspec.json.Decoder(Record)


def read_unconverted(home: Path, contents: LogContents) -> bytes | None:
    """Return ``books.json`` if a log lacks it; empty if that file is lost. Raises StoreError."""
    data = read_if_present(home / JSON_FILE)
    converted = [entry.decode(str) for entry in contents.entries if entry.kind == "conversion"]
    # If this marker exists, so must the file.
    if data is None and (converted or not is_present(home / "books.payments")):
        return None
    if data == CONVERTED:
        if not converted:
            raise damaged_books("the log lacks the entries that were moved to it from books.json")
        return None
    if sha256(data or b"").hexdigest() in converted:
        return None
    if any(entry.kind in {"record", "period"} for entry in contents.entries):
        hint = "Move the file away, or restore it together with books.log and books.head"
        raise damaged_books("the file does not belong to the present log", JSON_FILE, hint)
    return data or b""


def _key_of(period: BilledPeriod) -> tuple[str, str, str]:
    return period.partner, period.digest, period.currency


def _with_entries(books: CarrierBooks, entries: Sequence[LogEntry]) -> CarrierBooks:
    """Return the books after some entries. A later entry for a period replaces the earlier one."""
    if not any(entry.kind in {"record", "period"} for entry in entries):
        return books
    log = list(books.log)
    periods = {_key_of(period): period for period in books.periods}
    for entry in entries:
        if entry.kind == "record":
            log.append(_RECORD_DECODER.decode(entry.data))
        elif entry.kind == "period":
            period = entry.decode(BilledPeriod)
            position = periods.get(_key_of(period), period).position
            # Restored books may have fewer records than the closing saw.
            position = len(log) if position is None else min(position, len(log))
            periods[_key_of(period)] = replace(period, position=position)
    return CarrierBooks(periods=tuple(periods.values()), log=tuple(log))


def entries_of(books: CarrierBooks) -> Iterator[LogEntry]:
    """Yield the entries with which some books are added to the log."""
    for period in books.periods:
        yield make_entry("period", period, actor=period.actor, time_ms=now_ms())
    for record in books.log:
        yield make_entry("record", record, actor=record.actor, time_ms=record.time_ms)


class BooksFile:
    """Reads and changes the books. Any thread can use it. All methods raise StoreError if the log is unusable."""

    def __init__(self, home: Path) -> None:
        """home: the carrier's directory."""
        self._log = open_books_log(home)
        self._lock = RLock()
        self._contents = LogContents()
        self._books = CarrierBooks()
        self._json_file = home / JSON_FILE
        self._checked_version: object = ()

    def read(self) -> CarrierBooks:
        """Return the books."""
        with self._lock:
            json_version = file_version(self._json_file)
            contents = self._log.read()
            if contents is not self._contents:
                if not contents.continues(self._contents):
                    hint = "If you have restored it from a backup, restart the service"
                    raise damaged_books("the log has lost lines since it was last read", hint=hint)
                self._books = _with_entries(self._books, contents.entries[len(self._contents.entries) :])
                self._contents = contents
            if json_version != self._checked_version:
                if read_unconverted(self._json_file.parent, contents) is not None:
                    raise not_converted("the books", self._json_file)
                self._checked_version = json_version
            return self._books

    def add_periods(self, periods: Iterable[BilledPeriod]) -> None:
        """Add the periods that are new, and mark those that were superseded."""
        with self._lock:
            before = {_key_of(each): each for each in self.read().periods}
            known = dict(before)
            for period in periods:
                first = known.setdefault(key := _key_of(period), replace(period, has_accrual_account=True))
                if first.superseded_day is None and period.superseded_day is not None:
                    known[key] = replace(first, superseded_day=period.superseded_day)
                if period.actor and not first.actor:
                    # The message with the signer's name may be read after the signature.
                    known[key] = replace(known[key], actor=period.actor)
                if period.listed_until_ms and not first.listed_until_ms:
                    known[key] = replace(known[key], listed_until_ms=period.listed_until_ms)
                if first.split_months is None:
                    known[key] = replace(known[key], split_months=period.split_months)
            if changed := tuple(period for key, period in known.items() if period != before.get(key)):
                self._write(CarrierBooks(periods=changed))

    def append(self, make: Callable[[CarrierBooks], Sequence[Record]]) -> CarrierBooks:
        """Add the records that ``make`` derives from the present books, all or none; return the books after that."""
        with self._lock:
            books = self.read()
            if records := make(books):
                self._write(CarrierBooks(log=tuple(records)))
            return self.read()

    def enter(self, make: Callable[[CarrierBooks], Entry]) -> tuple[Entry, bool]:
        """Add the entry that ``make`` returns, unless the books have it; return it, and whether it is new."""
        with self._lock:
            entry = make(books := self.read())
            if is_new := entry.id not in books.entries:
                self.append(lambda _: [*reverse_replaced(books, entry), entry])
            return entry, is_new

    def set_initial_terms(self, days_by_partner: Mapping[str, int]) -> None:
        """Keep the terms with which partners were added. All other terms take precedence."""
        terms = [
            PaymentTerm(partner=partner, days=days, first_day=0, actor="", time_ms=0)
            for partner, days in days_by_partner.items()
        ]

        def missing(books: CarrierBooks) -> list[PaymentTerm]:
            latest = {term.partner: term for term in books.records(PaymentTerm) if term.is_initial}
            return [term for term in terms if term != latest.get(term.partner)]

        if terms:
            self.append(missing)

    def _write(self, added: CarrierBooks) -> None:
        self._log.append(lambda _: list(entries_of(added)))
