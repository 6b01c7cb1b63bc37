"""Writes the rows of a deck in the form that a schedule stores, and reads them back."""

import zlib
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import accumulate, groupby, islice
from operator import itemgetter
from pathlib import Path
from typing import Any, Final, NamedTuple

import msgspec

from ledgerd.rating.decks.price_conditions import OriginSheets
from ledgerd.rating.schedule.database import KeptConnection, create_database, damaged, open_database
from ledgerd.rating.schedule.rates import destination_name
from ledgerd.rating.schedule.tariff_rates import BATCH_PREFIXES

STAGED: Final = 0
"""The series and the upload number that a deck has in a file of its own."""


class StatedRow(msgspec.Struct, array_like=True, gc=False):
    """A row as its deck states it, with the fields of ``Rate``."""

    condition: str
    from_ms: int
    """0: from the start of the deck, so that an unchanged rate is the same row in every deck."""
    until_ms: int | None
    rate: int | None
    first_rate: int | None
    fee: int
    least: int
    minimum_s: int
    increment_s: int
    grace_s: int
    included_s: int
    destination: str
    is_prior: bool = False
    """See ``Layer.prior_rows``."""


class DeckFile(NamedTuple):
    """A deck in a file of its own, ready to be applied to a schedule."""

    path: Path
    from_ms: int
    last_change_ms: int
    lengths: tuple[int, ...]
    prefixes: int
    rates: int
    origin_sheets: OriginSheets = ""
    first_change_ms: int = 0


class CodeVersion(msgspec.Struct, gc=False):
    """The rows that consecutive decks of a series have for a prefix."""

    first_upload: int
    last_upload: int
    rows: list[StatedRow]


_decode_rows: Final = msgspec.json.Decoder(list[StatedRow]).decode


def checksum_of(text: str) -> int:
    """Return the checksum that is stored with a text. SQLite itself would not notice a changed digit."""
    return zlib.crc32(text.encode())


def write_deck_file(path: Path, rows: Iterable[Sequence[Any]], from_ms: int) -> DeckFile:
    """Write a deck that starts at ``from_ms``. Raises StoreError.

    rows: each has its prefix, its line or 0, and the fields of ``StatedRow``; sorted by prefix, condition and time.
    """
    create_database(path)
    by_prefix = ((prefix, list(group)) for prefix, group in groupby(rows, itemgetter(0)))
    lengths = set[int]()
    prefixes = 0
    rates = 0
    last_change_ms = 0
    with open_database(path) as db:
        db.executescript("PRAGMA synchronous = OFF; BEGIN")
        while page := list(islice(by_prefix, BATCH_PREFIXES)):
            codes = []
            for prefix, group in page:
                stated = [StatedRow(*row[2:]) for row in group]
                for row in stated:
                    row.destination = destination_name(row.destination)
                    rates += row.rate is not None and not row.is_prior
                    if row.from_ms <= from_ms:
                        row.from_ms = 0
                    else:
                        last_change_ms = max(last_change_ms, row.from_ms)
                text = msgspec.json.encode(stated).decode()
                codes.append((prefix, text, checksum_of(prefix + text)))
                lengths.add(len(prefix))
            prefixes += len(page)
            lines = _pack_lines([row[1] for _, group in page for row in group])
            db.executemany(f"INSERT INTO current_code VALUES ({STAGED}, ?, {STAGED}, ?, ?)", codes)
            db.execute("INSERT INTO line_page VALUES (?, ?, ?)", [STAGED, page[0][0], lines])
        db.execute("COMMIT")
    return DeckFile(path, from_ms, last_change_ms, lengths=tuple(sorted(lengths)), prefixes=prefixes, rates=rates)


def _pack_lines(lines: Sequence[int]) -> bytes:
    steps = [line - previous for line, previous in zip(lines, [0, *lines], strict=False)]
    return zlib.compress(msgspec.msgpack.encode(steps))


class Series(NamedTuple):
    """Reads the decks of one series. All methods raise StoreError."""

    path: Path
    number: int
    kept: KeptConnection | None = None
    """If it is set, ``read`` does not open the file."""

    def read(self, prefixes: Collection[str], uploads: Collection[int]) -> dict[str, list[CodeVersion]]:
        """Return what some uploads, and perhaps others, state about some prefixes."""
        # The result is one value, because a thread has to wait for the interpreter after each row that it fetches.
        # Every prefix has a current row, and earlier ones matter only if that is newer than the first upload.
        query = """WITH latest AS (SELECT prefix, first_upload, :last AS last_upload, stated, checksum
                FROM json_each(:prefixes) CROSS JOIN current_code ON series = :series AND prefix = value)
            SELECT json_group_array(json_array(prefix, first_upload, last_upload, stated, checksum)) FROM (
                SELECT * FROM latest UNION ALL
                SELECT prefix, earlier.first_upload, earlier.last_upload, earlier.stated, earlier.checksum
                FROM latest CROSS JOIN earlier_code AS earlier USING (prefix)
                WHERE latest.first_upload > :first AND series = :series AND earlier.last_upload >= :first
            ) WHERE first_upload <= :last"""
        wanted = msgspec.json.encode(sorted(set(prefixes))).decode()
        values = {"prefixes": wanted, "series": self.number, "first": min(uploads), "last": max(uploads)}
        with open_database(self.path) if self.kept is None else self.kept.reading() as db:
            ((result,),) = db.execute(query, values).fetchall()
        versions: dict[str, list[CodeVersion]] = {}
        for prefix, first_upload, last_upload, stated, checksum in msgspec.json.decode(result):
            if checksum != checksum_of(f"{prefix}{stated}"):
                raise damaged(self.path)
            versions.setdefault(prefix, []).append(CodeVersion(first_upload, last_upload, _decode_rows(stated)))
        return versions

    def prefixes(self) -> Iterator[str]:
        """Yield the prefixes of all decks, in order."""
        query = f"""SELECT group_concat(prefix) FROM (SELECT prefix FROM current_code
            WHERE series = :series AND prefix > :last ORDER BY prefix LIMIT {BATCH_PREFIXES})"""
        batch = [""]
        while batch:
            with open_database(self.path) as db:
                (result,) = db.execute(query, {"series": self.number, "last": batch[-1]}).fetchone()
            batch = sorted(result.split(",")) if result else []
            yield from batch

    def line_of(self, upload: int, prefix: str, index: int) -> int | None:
        """Return where an upload's file has one of its rows for a prefix; None if that is unknown."""
        page = "SELECT max(first_prefix), lines FROM line_page WHERE upload = ? AND first_prefix <= ?"
        count = """SELECT coalesce(sum(json_array_length(stated)), 0) FROM code
            WHERE series = ? AND prefix >= ? AND prefix < ? AND ? BETWEEN first_upload AND last_upload"""
        with open_database(self.path) as db:
            first_prefix, packed = db.execute(page, [upload, prefix]).fetchone()
            (rows_before,) = db.execute(count, [self.number, first_prefix, prefix, upload]).fetchone()
        try:
            lines = list(accumulate(msgspec.msgpack.decode(zlib.decompress(packed or b""), type=list[int])))
            return lines[int(rows_before) + index] or None
        except zlib.error, IndexError:
            raise damaged(self.path) from None
