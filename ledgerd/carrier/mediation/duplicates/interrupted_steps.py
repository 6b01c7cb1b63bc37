"""Notes where a step's calls go before they are delivered, so that they go there again if the step is repeated.

Otherwise, a trunk that moves between a crash and the restart would give its calls to a second partner.

Source: docs/operate/duplicates.md.
"""

import sqlite3
from collections import defaultdict
from collections.abc import Iterable
from typing import Final

import msgspec

from ledgerd.carrier.mediation.duplicates.sightings import Passage, decode_passage, encode_passage
from ledgerd.carrier.mediation.routed_calls.fingerprint import Fingerprint
from ledgerd.carrier.mediation.routed_calls.table import Delivery
from ledgerd.records.vault.vault import Vault

_Cdr = tuple[int, int]
"""The key and the content of a fingerprint."""
_decode: Final = msgspec.msgpack.Decoder(list[tuple[str, list[_Cdr]]]).decode


class InterruptedSteps:
    """The steps that were begun but not committed, in the router's vault. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault) -> None:
        self._vault = vault
        self._last_read = 0
        self._begun = 0
        self._deliveries: dict[_Cdr, list[Delivery]] = {}

    def refresh(self) -> None:
        """Read the steps that were interrupted since the last call."""
        query = "SELECT number, deliveries FROM begun_step WHERE number > ? ORDER BY number"
        with self._vault.read_connection() as db:
            rows = db.execute(query, (self._last_read,)).fetchall()
        for number, data in rows:
            for encoded, cdrs in _decode(data):
                for cdr in cdrs:
                    self._deliveries.setdefault(cdr, []).append(decode_passage(encoded).delivery)
            self._last_read = number

    def has_any_since(self, time_ms: int) -> bool:
        """Return whether a step that was begun at or after a time has not been committed."""
        with self._vault.read_connection() as db:
            return db.execute("SELECT 1 FROM begun_step WHERE time_ms >= ?", (time_ms,)).fetchone() is not None

    def deliveries_of(self, cdr: Fingerprint) -> list[Delivery]:
        """Return where an interrupted step may have delivered a CDR."""
        return self._deliveries.get((cdr.key, cdr.content), [])

    def begin(self, deliveries: Iterable[tuple[Fingerprint, Delivery]], now_ms: int) -> None:
        """Durably note the deliveries of a step."""
        # Calls over the same trunks share one object, whose hash is slow to compute.
        distinct = dict[int, Delivery]()
        cdrs = defaultdict[int, list[_Cdr]](list)
        self._begun = 0
        for cdr, delivery in deliveries:
            if not self._deliveries or all(known.partners != delivery.partners for known in self.deliveries_of(cdr)):
                distinct[id(delivery)] = delivery
                cdrs[id(delivery)].append((cdr.key, cdr.content))
        if distinct:
            data = msgspec.msgpack.encode([(encode_passage(Passage(distinct[key])), cdrs[key]) for key in distinct])
            with self._vault.transaction() as db:
                self._begun = db.execute("INSERT INTO begun_step VALUES (NULL, ?, ?)", (now_ms, data)).lastrowid or 0

    def commit(self, db: sqlite3.Connection) -> None:
        """Forget the step that was begun last, in the open transaction of ``db``."""
        db.execute("DELETE FROM begun_step WHERE number = ?", (self._begun,))
