"""Reads exchange rates as users enter them, and the euro reference rates of the European Central Bank.

Source: docs/settle/traffic.md, "Exchange rates".
"""

import csv
import re
from collections.abc import Iterator
from datetime import date
from decimal import Decimal
from functools import partial
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from ledger.errors import FieldError, InputError
from ledger.texts import Setting
from ledgerd.base.runtime.limited_worker import read_within_limits
from ledgerd.base.tables.dates import parse_date
from ledgerd.base.tables.files import extract_tables
from ledgerd.carrier.assurance.traffic.exchange_rates import ExchangeRate

TEXT_BYTES_MAX: Final = 16 << 20
_TITLE_ROWS_MAX: Final = 10
_CURRENCY: Final = re.compile("[A-Z]{3}")
_NOT_QUOTED: Final = frozenset({"", "N/A", "-"})
_EXPECTED: Final = "the ECB's eurofxref or eurofxref-hist file: a Date column, then one column for each currency"


def parse_currency(text: str, where: Setting) -> str:
    """Return a currency code in capitals. Raises FieldError."""
    if not _CURRENCY.fullmatch(code := text.strip().upper()):
        raise FieldError("invalid currency", where=where, expected="a code such as EUR", actual=text[:20])
    return code


def parse_rate(text: str, where: str | Setting) -> str:
    """Return a positive rate with a decimal point. Raises FieldError."""
    if not re.fullmatch(r"[0-9]{1,9}(\.[0-9]{1,18})?", text.strip()) or not Decimal(text):
        raise FieldError("invalid exchange rate", where=where, expected="e.g. 1.0842", actual=text[:30])
    return text.strip()


def read_reference_rates(name: str, data: bytes, since: date) -> list[ExchangeRate]:
    """Return a file's rates from a day on. It may be zipped, or saved by a spreadsheet. Raises LedgerError."""
    suffix = Path(name).suffix if Path(name).suffix[1:].isalnum() else ""
    with TemporaryDirectory(prefix="ledgerd-rates-") as folder:
        (file := Path(folder, f"exchange-rates{suffix[:8]}")).write_bytes(data)
        try:
            return read_within_limits(file, partial(_read_file, file, name, since))
        except InputError as error:
            raise InputError.from_error(error, where=name) from None


def _read_file(file: Path, name: str, since: date) -> list[ExchangeRate]:
    tables = [path for _, path in extract_tables(file, file.parent)]
    if len(tables) != 1 or tables[0].stat().st_size > TEXT_BYTES_MAX:
        raise FieldError("the file must have one table of at most 16 MiB", where=name, expected=_EXPECTED)
    lines = tables[0].read_text(encoding="utf-8-sig", errors="replace").splitlines()
    try:
        rates = list(_read_rows(lines, name, since))
    except csv.Error as error:
        raise FieldError(f"invalid CSV file: {error}", where=name) from None
    if not rates:
        raise FieldError(f"the file has no exchange rates since {since}", where=name)
    return rates


def _find_header(lines: list[str], name: str) -> tuple[int, str, list[str]]:
    """Return the number of the header's line, its delimiter, and its cells after the first."""
    for number, line in enumerate(lines[:_TITLE_ROWS_MAX], 1):
        for delimiter in ",;\t|":
            first, *codes = [cell.strip(' "').upper() for cell in line.split(delimiter)]
            if first == "DATE" and any(codes) and all(_CURRENCY.fullmatch(code) for code in codes if code):
                if "EUR" in codes:
                    raise FieldError("the rates must be for one euro, but the file has a column EUR", where=name)
                return number, delimiter, codes
    raise FieldError("unknown layout of exchange rates", where=name, expected=_EXPECTED)


def _read_rows(lines: list[str], name: str, since: date) -> Iterator[ExchangeRate]:
    header, delimiter, codes = _find_header(lines, name)
    width = max(place for place, code in enumerate(codes, 1) if code)
    rows = csv.reader(islice(lines, header, None), delimiter=delimiter, skipinitialspace=True)
    has_decimal_comma = delimiter != "," and any("," in line for line in lines[header:])
    seen: dict[tuple[date, str], str] = {}
    for number, row in enumerate(rows, header + 1):
        written, *cells = [cell.strip() for cell in row] or [""]
        if not written and not any(cells):
            continue
        where = f"{name}, line {number}"
        if (parsed := parse_date(f"{written} 00:00", where) or parse_date(written, where)) is None:
            raise FieldError("invalid date", where=where, expected="e.g. 2027-02-20", actual=written[:30])
        if len(cells) < width or any(cells[width:]):
            raise FieldError("wrong number of columns", where=where, expected=width + 1, actual=len(row))
        day = parsed.time.date()
        for code, cell in zip(codes, cells, strict=False) if day >= since else ():
            if code and cell.upper() not in _NOT_QUOTED:
                rate = parse_rate(cell.translate(str.maketrans(",.", ".,")) if has_decimal_comma else cell, where)
                if seen.setdefault((day, code), rate) != rate:
                    raise FieldError(f"{code} has two different rates on {day}", where=where)
                yield ExchangeRate(day, "EUR", code, rate)
