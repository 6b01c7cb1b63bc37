"""Reads the called numbers and routes of all partners' calls in one pass over the vault, for a closing.

Every segment of the vault has calls of all partners, so looking them up by partner would decrypt it once for each.
The numbers wait in a temporary file under the vault's temporary key, which an erasure or a changed route destroys.
Whatever the file lacks is then read from the vault itself, so the result never depends on the file.

Source: docs/operate/settlement-service.md, "Before a statement is signed".
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import batched
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from cryptography.exceptions import InvalidTag

from ledger.errors import StoreError
from ledger.util.time_units import HOUR_MS
from ledgerd.carrier.billing.legs.partner_records import RecordToMatch
from ledgerd.carrier.billing.statements.hourly_parts import HourlyParts, pack, unpack
from ledgerd.records.vault.call_destinations import CallDestinations, DestinationQuery
from ledgerd.records.vault.vault import RecordPosition, RoutedRecords, Vault

BATCH_RECORDS: Final = 2_000
"""How many records are read at once. New calls wait for the vault meanwhile."""

_Row = tuple[bytes, str, bytes, bytes]
"""A record's key, routes, callee and Call-ID."""
_decode: Final = msgspec.msgpack.Decoder(list[_Row]).decode


class LocalVault(NamedTuple):
    """The vault of an agent that runs in this process."""

    vault: Vault
    find_destinations: Callable[[DestinationQuery, RoutedRecords], CallDestinations]
    """Answers a query, given records that need not be read again."""


class SortedNumbers:
    """What the vault has about some records, by partner and by the hour of their recorded start."""

    def __init__(self, vault: Vault, directory: Path) -> None:
        """Raises StoreError."""
        self._vault = vault
        self._key = vault.temporary_keys.current()
        self._parts = HourlyParts(directory)

    def add(self, records: Sequence[RecordToMatch]) -> None:
        """Read and store the numbers of records, which should be in the order of the chain."""
        # A damaged segment or a full disk must stop only the statements that would fail without this file.
        with suppress(StoreError):
            if not self._key.is_destroyed:
                self._store(self._read_vault(records))

    def read(self, partner: str, records: Iterable[RecordToMatch]) -> RoutedRecords:
        """Return what is still valid for the hours of some records with a partner. Raises StoreError."""
        known = RoutedRecords({}, {}, {})
        for hour in {record.recorded_ms // HOUR_MS for record in records}:
            for part in self._parts.read(partner, hour):
                for record_key, routes, callee, call_id in self._decrypt(part):
                    known.routes[record_key] = routes
                    known.callees[record_key] = callee
                    known.call_ids[record_key] = call_id
        return known

    def _read_vault(self, records: Sequence[RecordToMatch]) -> dict[tuple[str, int], list[_Row]]:
        rows = defaultdict[tuple[str, int], list[_Row]](list)
        for batch in batched(records, BATCH_RECORDS, strict=False):
            keys = [record.record_key for record in batch]
            routes, callees, call_ids = self._vault.routed_records(keys, list(map(_position_of, batch)))
            for record in batch:
                key = record.record_key
                # Incomplete records are left out, because a resent CDR may still complete them.
                if key in callees and key in call_ids:
                    row = key, routes[key], callees[key], call_ids[key]
                    rows[record.partner, record.recorded_ms // HOUR_MS].append(row)
        return rows

    def _store(self, rows: dict[tuple[str, int], list[_Row]]) -> None:
        for (partner, hour), rows_of_hour in rows.items():
            encrypted = self._key.encrypt(pack(msgspec.msgpack.encode(rows_of_hour)))
            if encrypted is not None:
                self._parts.add(partner, hour, encrypted)

    def _decrypt(self, part: bytes) -> list[_Row]:
        try:
            packed = self._key.decrypt(part)
        except InvalidTag:
            return []
        return [] if packed is None else _decode(unpack(packed))


def _position_of(record: RecordToMatch) -> RecordPosition:
    tx_id, _, index = record.place.partition("/")
    return RecordPosition(record.record_key, bytes.fromhex(tx_id), int(index))
