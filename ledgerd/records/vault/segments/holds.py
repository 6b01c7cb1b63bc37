"""Decides which records in segments are under a dispute hold.

Source: docs/operate/privacy.md, "Dispute hold".
"""

from ledgerd.records.vault.encoding.record_blocks import find_rows
from ledgerd.records.vault.segments.pieces import SegmentRecord
from ledgerd.records.vault.segments.reader import Segment, SegmentReader
from ledgerd.records.vault.vault_files import VaultFiles


class HeldRecords:
    """The holds that are in force at one moment. Its methods need the vault's lock."""

    def __init__(self, files: VaultFiles, reader: SegmentReader) -> None:
        self._files = files
        self._reader = reader
        targets = files.db.execute("SELECT kind, what FROM hold_target").fetchall()
        self._periods = {what for kind, what in targets if kind == "period"}
        self._subjects = {what for kind, what in targets if kind == "subject"}
        numbered = files.numbers.find([what for kind, what in targets if kind in {"record", "pinned"}])
        self._segments_by_record = {row.number: row.segment for row in find_rows(files.db, numbered)}

    def keeps(self, record: SegmentRecord, period: str) -> bool:
        """Return whether a record of a month is under a hold."""
        return self.covers(record.number, period, record)

    def covers(self, number: int, period: str, record: SegmentRecord | None) -> bool:
        """Return the same as ``keeps`` for a record that may have no private data."""
        if period in self._periods or number in self._segments_by_record:
            return True
        parties = record.parties() if record and self._subjects else []
        return bool(parties) and not self._subjects.isdisjoint(self._files.names.party_hashes(parties))

    def segments_in(self, period: str) -> list[int]:
        """Return the segments of a month that may have records under a hold."""
        db = self._files.db
        rows = db.execute("SELECT number FROM segment WHERE period = ? AND key_name NOT NULL", (period,))
        segments = {number for (number,) in rows}
        if period in self._periods:
            return sorted(segments)
        # A record whose erasure waits for a hold is not found by its parties any more.
        waiting = [number for (number,) in db.execute("SELECT DISTINCT segment FROM due_erasure WHERE due_ms IS NULL")]
        named = self._reader.segments_with("parties", self._subjects, (period, period))
        return sorted(segments.intersection([*waiting, *named, *self._segments_by_record.values()]))

    def may_keep(self, segment: Segment) -> bool:
        """Return whether a segment may have records under a hold, without decrypting them."""
        return segment.number in self.segments_in(segment.period)
