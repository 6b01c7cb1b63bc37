"""Sets aside the fingerprints of calls that are about to be erased, because they cannot be computed again afterwards.

An erasure leaves the router's fingerprints as they are, so this keeps nothing that would otherwise be gone.

Source: docs/operate/runbook.md, "A file is damaged".
"""

from collections.abc import Collection, Iterable
from typing import Final

import msgspec

from ledgerd.carrier.mediation.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.mediation.duplicates.erased_sides import ErasedSide
from ledgerd.carrier.mediation.duplicates.sightings import Sighting
from ledgerd.carrier.mediation.routed_calls.fingerprint import NUMBER_SLOT_BITS
from ledgerd.records.vault.vault import Vault

_decode: Final = msgspec.msgpack.Decoder(Sighting).decode


def find_by_times(delivered: DeliveredCalls, times: Collection[tuple[int, int]]) -> list[Sighting]:
    """Return the CDRs with one of some pairs of setup time and duration, in milliseconds. Raises StoreError."""
    if not times:
        return []
    slots = {setup_ms >> NUMBER_SLOT_BITS for setup_ms, _ in times}
    talks_ms = {talk_ms for _, talk_ms in times}
    keys = delivered.keys_in_slots(slots, "talk_ms IN (SELECT value FROM json_each(?))", [str([*talks_ms])])
    return [each for each in delivered.find(keys, {}).values() if (each.cdr.setup_ms, each.cdr.talk_ms) in times]


class ErasedCdrs:
    """The fingerprints that were set aside, in the router's vault. Methods block, and raise StoreError."""

    def __init__(self, vault: Vault, delivered: DeliveredCalls) -> None:
        self._vault = vault
        self._delivered = delivered

    def keep(self, times: Collection[tuple[int, int]]) -> None:
        """Set aside the fingerprints of the recorded calls with some pairs of setup time and duration."""
        rows = [
            (each.cdr.setup_ms, each.cdr.talk_ms, *each.name, msgspec.msgpack.encode(each))
            for each in find_by_times(self._delivered, times)
            if each.passages
        ]
        with self._vault.transaction() as db:
            db.executemany("INSERT OR REPLACE INTO erased_cdr VALUES (?, ?, ?, ?, ?)", rows)

    def find(self, sides: Iterable[ErasedSide]) -> dict[ErasedSide, list[Sighting]]:
        """Return the CDRs of those sides that have any, each with only the deliveries to the side's partner."""
        query = "SELECT sighting FROM erased_cdr WHERE setup_ms = ? AND talk_ms = ?"
        by_side = {}
        with self._vault.read_connection() as db:
            for side in sides:
                own = []
                for (encoded,) in db.execute(query, (side.setup_ms, side.talk_ms)):
                    sighting = _decode(encoded)
                    if passages := [each for each in sighting.passages if side.partner in each.delivery.partners]:
                        own.append(Sighting(sighting.cdr, passages))
                if own:
                    by_side[side] = own
        return by_side
