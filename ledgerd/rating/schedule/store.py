"""A rate schedule on disk: applies decks to it, and undoes them.

Source: docs/settle/rates.md, "How decks combine".
"""

import hmac
import sqlite3
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from functools import cached_property
from hashlib import sha256
from pathlib import Path

import msgspec
from msgspec.structs import replace

from ledger.errors import ConfigError
from ledger.texts import Setting
from ledgerd.rating.decks.increments import CallRounding
from ledgerd.rating.decks.rate_table import RateTerms
from ledgerd.rating.schedule.database import KeptConnection, create_database, damaged, open_database
from ledgerd.rating.schedule.deck_files import STAGED, DeckFile, Series, checksum_of
from ledgerd.rating.schedule.rates import Mode, RatingAnswer, Tariff, Upload
from ledgerd.rating.schedule.stored_rates import StoredDeck, StoredRates
from ledgerd.rating.schedule.upload_digests import has_stray_rows, hash_uploads


@dataclass(frozen=True)
class Schedule:
    """A schedule as it was after some steps."""

    path: Path
    steps: Sequence[Upload] = ()
    """Each upload when it was made, and again when it was undone, or given another currency, rounding or answer."""

    @cached_property
    def uploads(self) -> list[Upload]:
        """All uploads in the order in which they were made, including those that were undone."""
        return list({step.number: step for step in self.steps}.values())

    def tariffs(self) -> list[Tariff]:
        """Return the tariffs that have rates."""
        return sorted({upload.tariff for upload in self.uploads if upload.undone_ms is None})

    def rates(self, tariff: Tariff, kept: KeptConnection | None = None) -> StoredRates:
        """Return the rates of a tariff; there may be none. kept: to this schedule's file."""
        uploads = [upload for upload in self.uploads if upload.tariff == tariff and upload.undone_ms is None]
        return StoredRates([StoredDeck(upload, self.series_of(upload, kept), upload.number) for upload in uploads])

    def answer_for(self, tariff: Tariff) -> RatingAnswer | None:
        """Return the latest answer to which number a tariff rates ported calls by."""
        answers = (upload.answer for upload in self.rates(tariff).uploads.values() if upload.answer)
        return max(reversed(list(answers)), key=lambda answer: answer.time_ms, default=None)

    def listed_start_ms(self, upload: Upload) -> int:
        """Return when an upload first changes a rate, or its own start if a deck from between the two overrides it."""
        others = (other for other in self.uploads if other.tariff == upload.tariff and other.undone_ms is None)
        own = upload.from_ms, upload.number
        is_overridden = any(
            own < (other.from_ms, other.number) and other.from_ms < upload.effective_ms for other in others
        )
        return upload.from_ms if is_overridden else upload.effective_ms

    def series_of(self, upload: Upload, kept: KeptConnection | None = None) -> Series:
        """Return the series in which an upload is, or would be, stored."""
        alike = (other for other in self.uploads if (other.tariff, other.mode) == (upload.tariff, upload.mode))
        return Series(self.path, next(alike, upload).number, kept)

    def draft_upload(self, tariff: Tariff, mode: Mode, file: DeckFile, terms: RateTerms) -> Upload:
        """Describe a deck as the next upload."""
        # Decks combine in the order of their starts, so an amendment starts with its first row, and not before.
        amends_rates = mode == "amend" and bool(self.rates(tariff).uploads)
        from_ms = max(file.from_ms, file.first_change_ms) if amends_rates else file.from_ms
        return Upload(
            number=len(self.uploads) + 1,
            tariff=tariff,
            mode=mode,
            from_ms=from_ms,
            terms=self._with_amended_region(tariff, terms, from_ms) if mode == "amend" else terms,
            lengths=file.lengths,
            rates=file.rates,
            origin_sheets=file.origin_sheets,
            last_change_ms=file.last_change_ms,
            first_change_ms=file.first_change_ms,
            answer=self.answer_for(tariff),
        )

    def _with_amended_region(self, tariff: Tariff, terms: RateTerms, from_ms: int) -> RateTerms:
        """Give an amendment the callers' region of the deck that it amends, unless it lists or names another."""
        if not terms.conditions.region:
            return terms
        for upload in self.rates(tariff).uploads_between(from_ms, from_ms + 1):
            amended = upload.terms.conditions
            if amended.region == terms.conditions.region or (amended.codes and not amended.region):
                return replace(terms, conditions=terms.conditions._replace(region=amended.region, codes=amended.codes))
        return terms


class ScheduleStore:
    """The file of a schedule. Any thread can use it, and so can several processes. All methods raise StoreError."""

    def __init__(self, path: Path, seal_key: bytes = b"") -> None:
        """seal_key: shows which steps were stored through this class."""
        self.path = path
        self._seal_key = seal_key

    def create(self) -> None:
        """Create an empty schedule."""
        create_database(self.path)

    def read(self) -> Schedule:
        """Return the schedule as it is now."""
        with open_database(self.path) as db:
            return self._read(db)

    def hash_steps(self, count: int) -> str:
        """Return the SHA-256 of the first steps as they are stored."""
        with open_database(self.path) as db:
            rows = db.execute("SELECT upload FROM main.step ORDER BY revision LIMIT ?", [count]).fetchall()
        return sha256("\n".join(str(text) for (text,) in rows).encode()).hexdigest()

    def hash_uploads(self, numbers: Collection[int]) -> dict[int, str]:
        """Return the SHA-256 of the rows of some uploads as they are stored. This reads the whole schedule."""
        with open_database(self.path) as db:
            db.execute("BEGIN")
            if has_stray_rows(db):
                raise damaged(self.path)
            return hash_uploads(db, numbers)

    def read_sealed(self, after: int) -> list[tuple[int, str]]:
        """Return the upload of each step after some, and the hash of any rows that it stored. Each must be sealed."""
        with open_database(self.path) as db:
            query = "SELECT revision, upload FROM main.step ORDER BY revision LIMIT -1 OFFSET ?"
            if not (steps := db.execute(query, [after]).fetchall()):
                return []
            has_seals = db.execute("SELECT 1 FROM main.sqlite_master WHERE name = 'seal'").fetchone()
            seals = {row[0]: row[1:] for row in db.execute("SELECT * FROM main.seal")} if has_seals else {}
        for revision, text in steps:
            if revision not in seals or seals[revision][1] != self._seal(revision, text, seals[revision][0]):
                raise damaged(self.path)
        return [(msgspec.json.decode(text, type=Upload).number, seals[revision][0]) for revision, text in steps]

    def _seal(self, revision: int | None, text: str, rows_sha256: str) -> str:
        return hmac.new(self._seal_key, f"{revision}\n{text}\n{rows_sha256}".encode(), "sha256").hexdigest()

    def _add_step(self, db: sqlite3.Connection, upload: Upload, rows_sha256: str = "") -> None:
        text = msgspec.json.encode(upload).decode()
        added = db.execute("INSERT INTO main.step (upload, checksum) VALUES (?, ?)", [text, checksum_of(text)])
        seal = self._seal(added.lastrowid, text, rows_sha256)
        db.execute("CREATE TABLE IF NOT EXISTS main.seal (revision INTEGER PRIMARY KEY, rows_sha256 TEXT, seal TEXT)")
        db.execute("INSERT OR REPLACE INTO main.seal VALUES (?, ?, ?)", [added.lastrowid, rows_sha256, seal])

    def apply(self, decks: Sequence[tuple[Upload, DeckFile]]) -> list[Upload]:
        """Store a few decks durably, all or none; return their uploads with the numbers that they were given."""
        stored = []
        with open_database(self.path) as db:
            for index, (_, file) in enumerate(decks):
                db.execute(f"ATTACH ? AS deck{index}", [f"{file.path.absolute().as_uri()}?mode=ro"])
            _begin(db)
            for index, (draft, _) in enumerate(decks):
                schedule = self._read(db)
                upload = replace(draft, number=len(schedule.uploads) + 1)
                _store_differences(db, f"deck{index}", schedule.series_of(upload).number, upload.number)
                self._add_step(db, upload, hash_uploads(db, [upload.number])[upload.number])
                stored.append(upload)
            db.execute("COMMIT")
        return stored

    def undo(self, number: int, *, actor: str, time_ms: int) -> Upload:
        """Make the rates what they would be without an upload. Raises ConfigError."""
        where = Setting("upload", option="UPLOAD")
        with open_database(self.path) as db:
            _begin(db)
            upload = next((upload for upload in self._read(db).uploads if upload.number == number), None)
            if upload is None:
                raise ConfigError("no such upload", where=where, actual=number)
            if upload.undone_ms is not None:
                raise ConfigError("this upload has already been undone", where=where, actual=number)
            undone = replace(upload, undone_ms=time_ms, undone_by=actor)
            self._add_step(db, undone)
            db.execute("COMMIT")
        return undone

    def set_currency(self, direction: str, currency: str) -> None:
        """Take the amounts in all decks of a direction to be in another currency."""
        with open_database(self.path) as db:
            _begin(db)
            for upload in self._read(db).uploads:
                if upload.tariff.direction == direction and upload.terms.currency != currency:
                    self._add_step(db, replace(upload, terms=replace(upload.terms, currency=currency)))
            db.execute("COMMIT")

    def set_rounding(self, rounding: CallRounding, from_ms: int) -> None:
        """Round the prices of all decks in one way from an instant on."""
        with open_database(self.path) as db:
            _begin(db)
            for upload in self._read(db).uploads:
                terms = _with_rounding(upload, rounding, from_ms)
                if upload.undone_ms is None and terms != upload.terms:
                    self._add_step(db, replace(upload, terms=terms))
            db.execute("COMMIT")

    def set_answer(self, tariff: Tariff, answer: RatingAnswer) -> None:
        """Apply an answer to all decks of a tariff."""
        with open_database(self.path) as db:
            _begin(db)
            for upload in self._read(db).rates(tariff).uploads.values():
                if upload.answer is None or upload.answer.rate_by != answer.rate_by:
                    self._add_step(db, replace(upload, answer=answer))
            db.execute("COMMIT")

    def _read(self, db: sqlite3.Connection) -> Schedule:
        rows = db.execute("SELECT upload, checksum FROM main.step ORDER BY revision").fetchall()
        if any(checksum != checksum_of(str(text)) for text, checksum in rows):
            raise damaged(self.path)
        return Schedule(self.path, [msgspec.json.decode(text, type=Upload) for text, _ in rows])


def _with_rounding(upload: Upload, rounding: CallRounding, from_ms: int) -> RateTerms:
    if from_ms <= upload.from_ms:
        return replace(upload.terms, rounding=rounding, later_roundings=())
    kept = tuple(change for change in upload.terms.later_roundings if change[0] < from_ms)
    is_new = upload.terms.rounding_at(from_ms - 1) != rounding
    return replace(upload.terms, later_roundings=(*kept, (from_ms, rounding)) if is_new else kept)


def _begin(db: sqlite3.Connection) -> None:
    # EXTRA also syncs the deletion of the rollback journal, which is the moment of the commit.
    db.executescript("PRAGMA main.synchronous = EXTRA; BEGIN IMMEDIATE")


def _store_differences(db: sqlite3.Connection, deck: str, series: int, upload: int) -> None:
    """Make an attached deck the latest of its series. The cost does not depend on the earlier decks."""
    db.create_function("checksum_of", 1, checksum_of)
    listed = f"""coalesce((SELECT new.stated FROM {deck}.current_code AS new
        WHERE new.series = {STAGED} AND new.prefix = old.prefix), '[]')"""
    is_outdated = f"series = {series} AND old.stated <> {listed}"
    db.execute(f"""INSERT INTO main.earlier_code
        SELECT *, {upload - 1} FROM main.current_code AS old WHERE {is_outdated} AND old.stated <> '[]'""")
    db.execute(f"""UPDATE main.current_code AS old
        SET first_upload = {upload}, stated = {listed}, checksum = checksum_of(prefix || {listed})
        WHERE {is_outdated}""")
    db.execute(f"""INSERT OR IGNORE INTO main.current_code
        SELECT {series}, prefix, {upload}, stated, checksum FROM {deck}.current_code""")
    db.execute(f"INSERT INTO main.line_page SELECT {upload}, first_prefix, lines FROM {deck}.line_page")
