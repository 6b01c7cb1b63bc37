"""Keeps a task for each answered call that another source had too, once the import that had recorded it is undone.

Such a CDR was dropped as a duplicate, and only its fingerprint is left. The task ends when the CDR is sent again, or
any other CDR of its call is recorded.

Source: docs/connect/import.md, "Undo an import".
"""

import sqlite3
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from ledger.util.time_units import QUARTER_HOUR_MS
from ledgerd.carrier.mediation.duplicates.fingerprints import FingerprintKeys, make_fingerprints
from ledgerd.carrier.mediation.duplicates.same_call import EXPORT_DURATION_TOLERANCE_MS, NEAR_MS, START_TOLERANCE_MS
from ledgerd.carrier.mediation.duplicates.sightings import CdrName, name_of
from ledgerd.carrier.mediation.routed_calls.fingerprint import NUMBER_SLOT_BITS, Fingerprint
from ledgerd.carrier.mediation.routed_calls.held_calls import RoutedCall
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.records.vault.vault import Vault

_SPAN: Final = "SELECT (SELECT min(setup_ms) FROM dropped_copy), (SELECT max(setup_ms) FROM dropped_copy)"
_NEARBY: Final = f"""SELECT original_key, original_content, direction FROM dropped_copy
    WHERE setup_ms BETWEEN :setup_ms - {NEAR_MS} AND :setup_ms + {NEAR_MS}"""  # noqa: S608 - a constant
_SAME_CDR: Final = f"{_NEARBY} AND key = :key AND content = :content"
_SAME_CALL: Final = f"""{_NEARBY} AND direction = :direction
    AND abs(talk_ms - :talk_ms) <= {EXPORT_DURATION_TOLERANCE_MS}
    AND min(abs(setup_ms - :setup_ms), abs(answer_ms - :answer_ms)) <= tolerance_ms
    AND (called IN (0, :called) OR setup_ms >> {NUMBER_SLOT_BITS} != :setup_ms >> {NUMBER_SLOT_BITS})
    ORDER BY abs(setup_ms - :setup_ms) LIMIT 1"""
_DELETE: Final = "DELETE FROM dropped_copy WHERE (original_key, original_content, direction) = (?, ?, ?)"


class DroppedCopy(NamedTuple):
    """A row of the table: one side of a CDR that was dropped."""

    file: int
    """The one that was undone."""
    original_key: int
    original_content: int
    direction: str
    key: int
    content: int
    source: int
    """As in ``Fingerprint``."""
    setup_ms: int
    answer_ms: int
    tolerance_ms: int
    """How far the start of another CDR of the call may be from these times."""
    talk_ms: int
    called: int
    """As in ``Fingerprint``."""

    @classmethod
    def of(cls, file: int, original: CdrName, direction: str, cdr: Fingerprint) -> DroppedCopy:
        """Return a side of a CDR whose fingerprint is known."""
        times = cdr.setup_ms, cdr.answer_ms, START_TOLERANCE_MS, cdr.talk_ms
        return cls(file, *original, direction, *name_of(cdr), cdr.source, *times, cdr.called)


class DroppedGroup(NamedTuple):
    """The calls of a quarter of an hour that one undone import has left to be sent again."""

    file: int
    slot_ms: int
    source: int
    """As in ``Fingerprint``, of one source that has them."""
    calls: int
    seconds: int


class DroppedCopies:
    """The tasks in the router's vault. Methods block, and raise StoreError. Those with ``db`` use its transaction."""

    def __init__(self, vault: Vault, keys: FingerprintKeys) -> None:
        self._vault = vault
        self._keys = keys

    @staticmethod
    def add(db: sqlite3.Connection, file: int, copies: Iterable[DroppedCopy]) -> None:
        """Open the tasks of an undone file, and end those for which its own rows were to be sent again."""
        db.execute("DELETE FROM dropped_copy WHERE source = ?", (file,))
        db.executemany("INSERT OR REPLACE INTO dropped_copy VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)", copies)

    def read(self) -> list[DroppedGroup]:
        """Return the open tasks, the earliest first."""
        query = """SELECT file, setup_ms / :slot * :slot AS slot, source, count(*), sum((talk_ms + 999) / 1000) FROM (
                SELECT file, min(source) AS source, setup_ms, talk_ms FROM dropped_copy
                GROUP BY original_key, original_content)
            GROUP BY slot, file, source"""
        with self._vault.read_connection() as db:
            return list(map(DroppedGroup._make, db.execute(query, {"slot": QUARTER_HOUR_MS})))

    def dismiss(self, file: int) -> None:
        """End the tasks of a file, because a person has decided that no call is missing."""
        with self._vault.transaction() as db:
            db.execute("DELETE FROM dropped_copy WHERE file = ?", (file,))

    def resolve(self, db: sqlite3.Connection, calls: Sequence[RoutedCall], table: RoutingTable) -> None:
        """End the tasks that the calls of a step complete."""
        first_ms, last_ms = db.execute(_SPAN).fetchone()
        if first_ms is None:
            return
        near = [
            (routed, routed.call)
            for routed in calls
            if routed.seconds and routed.call and first_ms - NEAR_MS <= routed.setup_ms <= last_ms + NEAR_MS
        ]
        cdrs = make_fingerprints(self._keys, [call for _, call in near], [()] * len(near))
        of_other_sources = []
        for (routed, call), cdr in zip(near, cdrs, strict=True):
            values: dict[str, object] = {"key": cdr.key, "content": name_of(cdr)[1], "called": cdr.called}
            values |= {"setup_ms": cdr.setup_ms, "answer_ms": cdr.answer_ms, "talk_ms": cdr.talk_ms}
            if own := db.execute(_SAME_CDR, values).fetchall():
                db.executemany(_DELETE, own)
                continue
            added = {partner for delivery in routed.delivered for partner in delivery.partners}
            # The partners of an interrupted step count as repeated, although the call is new.
            added -= routed.repeated_for if routed.is_repeat else set()
            leg = table.leg if call.leg is None else call.leg
            of_other_sources += [
                values | {"direction": route.direction(leg)} for route in routed.routes if route.partner in added
            ]
        for values in of_other_sources:
            db.executemany(_DELETE, db.execute(_SAME_CALL, values).fetchall())
