"""Reports erasures to the chain: how many records lost private fields, of which months and by which rule.

A report is stored in the same commit that marks its log entries as reported. So no erasure is lost or reported twice.

Source: docs/operate/privacy.md, "Erasure receipts".
"""

from collections.abc import Callable
from typing import Final, NamedTuple

from ledger.codec import encode
from ledger.crypto import PrivateKey
from ledger.state.erasures import ERASED_MAX, ErasureNote, ErasureNotes
from ledger.transaction import Kind, make_transaction, tx_id_of
from ledger.util.time_units import HOUR_MS
from ledgerd.records.vault.erasure_log import unreported_erasures
from ledgerd.records.vault.vault_files import VaultFiles


class ErasureTransaction(NamedTuple):
    """A signed transaction that reports erasures."""

    tx_id: bytes
    raw: bytes
    expires_ms: int


Sign = Callable[[list[ErasureNote]], ErasureTransaction]
LIFETIME_MS: Final = HOUR_MS
"""Time until a transaction expires. If no block contains it by then, a new one is signed."""
STATUS_POLL_S: Final = 2.0
"""Interval at which the status of a sent report is requested."""
REPORT_INTERVAL_S: Final = 30.0
"""Interval at which new erasures are reported."""


def sign_erasures(
    parts: list[ErasureNote], *, key: PrivateKey, member_id: str, chain_id: bytes, now_ms: int
) -> ErasureTransaction:
    """Return a signed transaction that reports erasures of a member."""
    expires_ms = now_ms + LIFETIME_MS
    transaction = make_transaction(
        [encode(ErasureNotes(parts))],
        key=key,
        member_id=member_id,
        chain_id=chain_id,
        created_ms=now_ms,
        expires_ms=expires_ms,
        kind=Kind.ERASURE,
    )
    return ErasureTransaction(tx_id_of(transaction.envelope), encode(transaction), expires_ms)


class ErasureReports:
    """Creates and stores the transactions that report a vault's erasures. Calls block, and share the vault's lock."""

    def __init__(self, files: VaultFiles) -> None:
        self._files = files

    def create_report(self, sign: Sign) -> bool:
        """Create and store the next transaction that reports erasures; return False if there are none to report.

        sign: signs the transaction, with as many erasures as fit. Nothing is reported during an erasure, whose counts
        are still incomplete.
        """
        with self._files.lock, self._files.converted_errors(), self._files.transaction(keeps_records=True) as db:
            parts = unreported_erasures(db)[:ERASED_MAX]
            if not parts or self._files.erasure_lock.locked():
                return False
            receipt = sign([part for part, _ in parts])
            db.execute("INSERT INTO erasure_receipt (tx_id, raw, expires_ms) VALUES (?, ?, ?)", receipt)
            numbers = [(receipt.tx_id, number) for _, numbers in parts for number in numbers]
            db.executemany("UPDATE erased SET tx_id = ? WHERE number = ?", numbers)
        return True

    def pending_reports(self) -> list[ErasureTransaction]:
        """Return the transactions that are not final, the oldest first."""
        with self._files.lock, self._files.converted_errors():
            query = "SELECT tx_id, raw, expires_ms FROM erasure_receipt WHERE is_final = 0 ORDER BY number"
            return [ErasureTransaction(*row) for row in self._files.db.execute(query)]

    def mark_final(self, tx_id: bytes) -> None:
        """Mark a transaction as final, durably."""
        with self._files.lock, self._files.converted_errors(), self._files.transaction() as db:
            db.execute("UPDATE erasure_receipt SET is_final = 1 WHERE tx_id = ?", (tx_id,))

    def discard_report(self, tx_id: bytes) -> None:
        """Delete a report that can no longer get into a block, durably; its erasures are reported again."""
        with self._files.lock, self._files.converted_errors(), self._files.transaction() as db:
            db.execute("DELETE FROM erasure_receipt WHERE tx_id = ?", (tx_id,))
            db.execute("UPDATE erased SET tx_id = NULL WHERE tx_id = ?", (tx_id,))

    def final_reports(self) -> list[ErasureTransaction]:
        """Return the transactions that are final."""
        with self._files.lock, self._files.converted_errors():
            query = "SELECT tx_id, raw, expires_ms FROM erasure_receipt WHERE is_final = 1 ORDER BY number"
            return [ErasureTransaction(*row) for row in self._files.db.execute(query)]

    def unreported_erasures(self) -> list[ErasureNote]:
        """Return the erasures that are in no transaction yet."""
        with self._files.lock, self._files.converted_errors():
            return [part for part, _ in unreported_erasures(self._files.db)]
