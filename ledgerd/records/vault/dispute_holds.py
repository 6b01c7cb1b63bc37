"""Dispute holds: they protect records from erasure and from the retention policy.

Source: docs/operate/privacy.md, "Dispute hold".
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from ledger.errors import ConfigError
from ledgerd.base.runtime.typed_numbers import mask_telephone_numbers
from ledgerd.records.vault.key_files import end_of_month_ms
from ledgerd.records.vault.old_rows import holds as row_holds
from ledgerd.records.vault.private_parts import UnreadableBody
from ledgerd.records.vault.segments.holds import HeldRecords
from ledgerd.records.vault.segments.pieces import SegmentRecord
from ledgerd.records.vault.segments.reader import SegmentReader
from ledgerd.records.vault.vault_files import VaultFiles

TARGETS_MAX: Final = 10_000
"""Maximum number of records, parties and months in one hold. For a dispute over more records, hold their months."""
TEXT_CHARACTERS_MAX: Final = 200


@dataclass(frozen=True, slots=True)
class DisputeHold:
    """A dispute hold, which protects records from erasure until it is released."""

    number: int
    reason: str
    who: str
    since_ms: int
    released_ms: int | None
    """When the hold was released; None while it is in force."""
    released_by: str | None
    targets: int
    """Number of records, parties and months that the hold protects; 0 once it is released."""


@dataclass(frozen=True, slots=True)
class ActiveHoldTargets:
    """The callers, callees, months and calls that are under a hold, to protect data outside the vault as well."""

    subjects: frozenset[bytes]
    periods: frozenset[str]
    calls: frozenset[tuple[bytes, bytes]]
    """Caller and callee of each record that a hold names."""


class DisputeHolds:
    """Places and releases the dispute holds of one vault; see ``VaultEraser.holds``."""

    def __init__(self, files: VaultFiles, reader: SegmentReader, finish_erasures: Callable[[], None]) -> None:
        """finish_erasures: carries out the erasures that a released hold had delayed. It is called under the lock."""
        self._files = files
        self._reader = reader
        self._finish_erasures = finish_erasures

    def place(
        self,
        *,
        reason: str,
        who: str,
        now_ms: int,
        records: Sequence[bytes] = (),
        subjects: Sequence[str] = (),
        periods: Sequence[str] = (),
    ) -> DisputeHold:
        """Protect records, parties or months from erasure, including records that are added later.

        Durable on return. Raises ConfigError for an empty hold, an unknown record or an invalid month.
        """
        for name, text in (("reason", reason), ("who", who)):
            if not text or not text.isprintable() or len(text) > TEXT_CHARACTERS_MAX:
                raise ConfigError(
                    "invalid value", where=name, expected=f"1 to {TEXT_CHARACTERS_MAX} printable characters"
                )
        for period in periods:
            end_of_month_ms(period)
        count = len(records) + len(subjects) + len(periods)
        if not 1 <= count <= TARGETS_MAX or "" in subjects:
            raise ConfigError(
                "invalid number of items to hold",
                where="hold",
                expected=f"1 to {TARGETS_MAX} records, subjects and months",
            )
        hashed = [self._files.names.party_hash(party.encode("utf-8", "surrogateescape")) for party in subjects]
        targets: list[tuple[str, bytes | str]] = [
            *(("record", key) for key in records),
            *(("subject", subject) for subject in hashed),
            *(("period", period) for period in periods),
        ]
        with self._files.erasure_lock, self._files.lock, self._files.converted_errors():
            for key in records:
                if self._files.record_number(key) is None:
                    raise ConfigError("no such record in the vault", where="record_key", actual=key)
            with self._files.transaction() as db:
                values = (mask_telephone_numbers(reason), who, now_ms)
                number = db.execute("INSERT INTO hold (reason, who, since_ms) VALUES (?, ?, ?)", values).lastrowid
                targets += (
                    [("pinned", key) for key in row_holds.deferred_record_keys(self._files, hashed)] if hashed else []
                )
                db.executemany("INSERT INTO hold_target VALUES (?, ?, ?)", [(number, *target) for target in targets])
            assert number is not None
            return self._hold(number)

    def release(self, number: int, *, who: str, now_ms: int) -> DisputeHold:
        """Release a hold, and carry out the erasures that it has delayed, except where another hold applies.

        Durable on return. Raises ConfigError if there is no such hold in force, StoreError.
        """
        if not who or not who.isprintable() or len(who) > TEXT_CHARACTERS_MAX:
            raise ConfigError("invalid value", where="who", expected=f"1 to {TEXT_CHARACTERS_MAX} printable characters")
        with self._files.erasure_lock, self._files.lock, self._files.converted_errors():
            hold = self._hold(number)
            if hold.released_ms is not None:
                raise ConfigError("already released", where=f"hold {number}", actual=f"by {hold.released_by}")
            with self._files.transaction() as db:
                values = (now_ms, who, number)
                db.execute("UPDATE hold SET released_ms = ?, released_by = ? WHERE number = ?", values)
                db.execute("DELETE FROM hold_target WHERE hold = ?", (number,))
                # Each deferred erasure is tried again, and counts from now, not from its request.
                db.execute(
                    """UPDATE due_erasure SET due_ms = max(?, (SELECT time_ms FROM shredding WHERE number = shredding))
                    WHERE due_ms IS NULL""",
                    (now_ms,),
                )
            self._finish_erasures()
            return self._hold(number)

    def all_holds(self) -> list[DisputeHold]:
        """Return all holds, including released ones, the oldest first."""
        with self._files.lock, self._files.converted_errors():
            numbers = self._files.db.execute("SELECT number FROM hold ORDER BY number").fetchall()
            return [self._hold(number) for (number,) in numbers]

    def active_targets(self) -> ActiveHoldTargets:
        """Return the callers, callees, months and calls that are under a hold."""
        with self._files.lock, self._files.converted_errors():
            targets = self._files.db.execute("SELECT kind, what FROM hold_target").fetchall()
            numbers = [self._files.record_number(what) for kind, what in targets if kind == "record"]
            calls = [self._party_hashes_of(number) for number in sorted(filter(None, numbers))]
        return ActiveHoldTargets(
            frozenset(what for kind, what in targets if kind == "subject"),
            frozenset(what for kind, what in targets if kind == "period"),
            frozenset((parties[0], parties[1]) for parties in calls if len(parties) == 2),
        )

    def is_held(self, record_key: bytes) -> bool:
        """Return whether a record is under a hold."""
        with self._files.lock, self._files.converted_errors():
            if (number := self._files.record_number(record_key)) is None:
                return False
            if (segment := self._reader.segment_of(number)) is None:
                return row_holds.is_held(self._files, number)
            record = self._readable_record(segment.number, number)
            return HeldRecords(self._files, self._reader).covers(number, segment.period, record)

    def _party_hashes_of(self, number: int) -> list[bytes]:
        """Return the keyed hashes of a record's caller and callee, unless they were erased."""
        if (segment := self._reader.segment_of(number)) is None:
            return row_holds.party_hashes_of(self._files, number)
        record = self._readable_record(segment.number, number)
        return self._files.names.party_hashes(record.parties() if record else [])

    def _readable_record(self, segment: int, number: int) -> SegmentRecord | None:
        try:
            return self._reader.records([(segment, number)]).get(number)
        except UnreadableBody:
            return None

    def _hold(self, number: int) -> DisputeHold:
        query = """SELECT number, reason, who, since_ms, released_ms, released_by,
            (SELECT COUNT(*) FROM hold_target WHERE hold = number AND kind <> 'pinned') FROM hold WHERE number = ?"""
        row = self._files.db.execute(query, (number,)).fetchone()
        if row is None:
            raise ConfigError("no such hold", where=f"hold {number}", hint="List them with: ledgerctl vault holds")
        return DisputeHold(*row)
