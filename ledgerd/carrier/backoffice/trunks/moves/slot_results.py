"""Keeps the result of each compared quarter of an hour in the router's vault, so that a restart repeats no work.

A row is encrypted together with its slot and the version of the trunks. So one that is outdated cannot be read, like
one that is damaged, and its slot is compared again. The rows have only sums, and nothing of a single call.

Source: docs/operate/trunks.md, "Which calls are compared".
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import msgspec

from ledger.errors import StoreDamaged, StoreError
from ledgerd.carrier.backoffice.trunks.moves.misrouted_calls import Difference, Total
from ledgerd.carrier.mediation.router.trunk_changes import TrunkChange
from ledgerd.records.vault.vault import Vault


class SlotResult(NamedTuple):
    """The comparison of one slot."""

    inputs: tuple[int, ...]
    """A summary of the records that ``totals`` was computed from. The result is outdated once this changes."""
    totals: dict[Difference, Total]
    price_checksums: dict[str, int]
    """For each partner whose recorded prices were used, their checksum."""
    terms_versions: dict[str, int]
    """For each partner whose rates were used, how often its terms had changed."""
    is_lasting: bool = True
    """False if it rests on missing CDRs or unreadable rates, which a restore may bring back before the next start."""


class _Row(NamedTuple):
    """A result as it is stored."""

    inputs: tuple[int, ...]
    totals: list[tuple[dict[str, Any], Total]]
    """The fields of each difference, with the position of its change in place of the change."""
    price_checksums: dict[str, int]
    terms_versions: dict[str, int]


class SlotResults:
    """The results for one version of the trunks. Methods block.

    Attributes:
        version: identifies the trunks, routes and changes for which the results hold.
        by_slot: the results by the start of their slot. Their records may have changed since.
    """

    def __init__(self, vault: Vault, version: bytes, changes: Sequence[TrunkChange]) -> None:
        """Read the stored results. Raises StoreError."""
        self.version = version
        self.by_slot: dict[int, SlotResult] = {}
        self._changes = changes
        with vault.read_connection() as db:
            rows = db.execute("SELECT slot_ms, result FROM compared_slot").fetchall()
        for slot_ms, encrypted in rows:
            with suppress(StoreDamaged, msgspec.DecodeError):
                encoded = vault.decrypt_with_member_secret(encrypted, self._label(slot_ms))
                self.by_slot[slot_ms] = self._decode(encoded)

    def save(self, vault: Vault, slots_ms: Iterable[int]) -> None:
        """Store some results. On a full disk, they last only until the next start."""
        rows = [
            (slot_ms, vault.encrypt_with_member_secret(self._encode(result), self._label(slot_ms)))
            for slot_ms in slots_ms
            if (result := self.by_slot[slot_ms]).is_lasting
        ]
        if rows:
            with suppress(StoreError), vault.transaction() as db:
                db.executemany("INSERT OR REPLACE INTO compared_slot VALUES (?, ?)", rows)

    def _label(self, slot_ms: int) -> bytes:
        return b"compared slot/%d/%s" % (slot_ms, self.version)

    def _encode(self, result: SlotResult) -> bytes:
        totals = [
            (difference._asdict() | {"change": self._changes.index(difference.change)}, total)
            for difference, total in result.totals.items()
        ]
        return msgspec.json.encode(_Row(result.inputs, totals, result.price_checksums, result.terms_versions))

    def _decode(self, encoded: bytes) -> SlotResult:
        row = msgspec.json.decode(encoded, type=_Row)
        totals = {
            Difference(**fields)._replace(change=self._changes[fields["change"]]): total for fields, total in row.totals
        }
        return SlotResult(row.inputs, totals, row.price_checksums, row.terms_versions)
