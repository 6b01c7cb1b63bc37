"""Copies the ``books.json`` of releases 1.2.0 and 1.3 to the log of the books. Functions raise StoreError.

One line of the log has all entries and the file's hash, so a kill leaves either all or none of them.
"""

from contextlib import suppress
from hashlib import sha256
from pathlib import Path

import msgspec
from msgspec.structs import replace

from ledger.storage.durable_files import read_if_present, replace_file
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.books.books import CarrierBooks
from ledgerd.carrier.billing.books.books_file import CONVERTED, JSON_FILE, BooksFile, entries_of, read_unconverted
from ledgerd.carrier.installation.books_log import damaged_books, make_entry, open_books_log
from ledgerd.carrier.upgrades.from_1_2.books import decode_first_format


class _Format(msgspec.Struct):
    format: int = 1


def read_any_books(home: Path) -> CarrierBooks:
    """Return a directory's books in either form, and change nothing."""
    data = read_unconverted(home, open_books_log(home).read())
    return BooksFile(home).read() if data is None else _decode(data)


def convert_books(home: Path) -> None:
    """Copy the file to the log, unless that has been done."""
    if read_if_present(home / JSON_FILE) in {None, CONVERTED}:
        return
    log = open_books_log(home)
    if (data := read_unconverted(home, log.read())) is not None:
        conversion = make_entry("conversion", sha256(data).hexdigest(), actor="", time_ms=now_ms())
        entries = [conversion, *entries_of(_decode(data))]
        log.append(lambda _: entries)
    # Without any file, an earlier release would start with empty books. If this fails, the hash marks it as converted.
    with suppress(OSError):
        replace_file(home / JSON_FILE, CONVERTED)


def _decode(data: bytes) -> CarrierBooks:
    try:
        is_first_format = msgspec.json.decode(data, type=_Format).format == 1
        books = decode_first_format(data) if is_first_format else msgspec.json.decode(data, type=CarrierBooks)
    except msgspec.DecodeError, UnicodeDecodeError:
        hint = "Restore the file from a backup. Without one, delete it and books.payments, and restart"
        raise damaged_books("the file cannot be read", JSON_FILE, hint) from None
    # The file does not say in which order its periods and records were added.
    return replace(books, periods=tuple(replace(period, position=0) for period in books.periods))
