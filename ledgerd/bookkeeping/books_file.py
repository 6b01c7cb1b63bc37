"""The file ``books.json``. Nothing is ever removed from it."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from threading import RLock

import msgspec
from msgspec.structs import replace

from ledger.errors import StoreError
from ledger.storage.durable_files import replace_file, store_error_of
from ledgerd.bookkeeping.books import CarrierBooks
from ledgerd.bookkeeping.facts import BilledPeriod
from ledgerd.bookkeeping.first_format import decode_first_format
from ledgerd.bookkeeping.records import Entry, PaymentTerm, Record


class _Format(msgspec.Struct):
    format: int = 1


def _decode(data: bytes) -> CarrierBooks:
    is_first_format = msgspec.json.decode(data, type=_Format).format == 1
    return decode_first_format(data) if is_first_format else msgspec.json.decode(data, type=CarrierBooks)


class BooksFile:
    """Reads and changes the books. Any thread can use it. All methods raise StoreError if the file is unusable."""

    def __init__(self, path: Path) -> None:
        self._path, self._lock = path, RLock()
        self._marker = path.with_suffix(".payments")
        """An empty file that exists once anything has been entered, so that lost books are not taken for new ones."""
        self._books = CarrierBooks()
        self._version: tuple[int, ...] | None = None

    def read(self) -> CarrierBooks:
        """Return the books."""
        with self._lock, self._reporting_errors():
            if self._version is None and not self._path.exists() and not self._marker.exists():
                return self._books
            status = self._path.stat()
            if (version := (status.st_ino, status.st_mtime_ns, status.st_size)) != self._version:
                self._books, self._version = _decode(self._path.read_bytes()), version
            return self._books

    def add_periods(self, periods: Iterable[BilledPeriod]) -> None:
        """Add the periods that are new, and mark those that were superseded."""
        with self._lock:
            books = self.read()
            known = {(each.partner, each.digest, each.currency): each for each in books.periods}
            for period in periods:
                first = known.setdefault(key := (period.partner, period.digest, period.currency), period)
                if first.superseded_day is None and period.superseded_day is not None:
                    known[key] = replace(first, superseded_day=period.superseded_day)
                if period.actor and not first.actor:
                    # The message with the signer's name may be read after the signature.
                    known[key] = replace(known[key], actor=period.actor)
            if (merged := tuple(known.values())) != books.periods:
                self._write(replace(books, periods=merged))

    def append(self, make: Callable[[CarrierBooks], Sequence[Record]]) -> CarrierBooks:
        """Add the records that ``make`` derives from the present books, all or none; return the books after that."""
        with self._lock:
            books = self.read()
            if records := make(books):
                self._write(replace(books, log=(*books.log, *records)))
            return self.read()

    def enter(self, make: Callable[[CarrierBooks], Entry]) -> tuple[Entry, bool]:
        """Add the entry that ``make`` returns, unless the books have it; return it, and whether it is new."""
        with self._lock:
            entry = make(books := self.read())
            if is_new := entry.id not in books.entries:
                self.append(lambda _: [entry])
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

    def _write(self, books: CarrierBooks) -> None:
        with self._reporting_errors():
            replace_file(self._path, msgspec.json.encode(books))
            self._version = ()
            has_entries = any(not isinstance(record, PaymentTerm) for record in books.log)
            if has_entries and not self._marker.exists():
                replace_file(self._marker, b"")

    @contextmanager
    def _reporting_errors(self) -> Iterator[None]:
        try:
            yield
        except (msgspec.DecodeError, UnicodeDecodeError, FileNotFoundError):
            hint = f"Restore the file from a backup. Without one, delete it and {self._marker.name}, and restart"
            raise StoreError("the books are missing or damaged", where=self._path.name, hint=hint) from None
        except OSError as error:
            raise store_error_of(error, self._path) from None
