"""Adds the records of one vault to another that has the same member secret. Erased fields stay erased.

Source: docs/operate/upgrade.md, "Move to `ledgerd serve`".
"""

import sqlite3
from collections.abc import Sequence
from typing import Final

from ledger.errors import ConfigError
from ledgerd.records.vault import void_transactions
from ledgerd.records.vault.entries import encode_erased_entry
from ledgerd.records.vault.key_files import end_of_month_ms
from ledgerd.records.vault.vault import AnyEntry, NumberedRecord, RecordPosition, Vault, VaultEntry

BATCH_RECORDS: Final = 2_000
_COPIED_COLUMNS: Final = {
    "erased": "day_ms, rule, month, records, tx_id",
    "erasure_receipt": "tx_id, raw, expires_ms, is_final",
    "hold": "reason, who, since_ms, released_ms, released_by",
    "void_transaction": "tx_id, setups",
}


def merge_vaults(target: Vault, source: Vault) -> None:
    """Add all records and the erasure log of ``source`` to ``target``. Raises ConfigError, StoreError.

    Of a call that both have, the record in ``source`` is kept, unless that in ``target`` is erased or on hold.
    """
    if any(hold.released_ms is None for hold in source.erasure.holds.all_holds()):
        hint = "Release it with ledgerctl vault release, and place it again afterwards"
        raise ConfigError("a vault with a dispute hold cannot be merged into another", hint=hint)
    if source.erasure.retention != target.erasure.retention:
        hint = "Give both the same policy with ledgerctl vault retention"
        raise ConfigError("the two vaults have different retention policies", hint=hint)
    with source.read_connection() as old, target.transaction() as new:
        offset = _copy_logs(old, new)
    last = 0
    while records := source.records_after(last, BATCH_RECORDS):
        known = target.find([record.record_key for record in records])
        kept = {key for key, row in known.items() if not row.content or target.erasure.holds.is_held(key)}
        _copy_records(target, source, [record for record in records if record.record_key not in kept], offset)
        last = records[-1].number


def _copy_logs(old: sqlite3.Connection, new: sqlite3.Connection) -> int:
    """Copy what a vault logs beside its records; return what was added to the number of each erasure."""
    (offset,) = new.execute("SELECT coalesce(max(number), 0) FROM shredding").fetchone()
    # With ``up_to`` 0, these erasures do not apply to the target's own records.
    rows = old.execute("SELECT number + ?, kind, what, reason, time_ms, 0, state, records FROM shredding", (offset,))
    new.executemany("INSERT INTO shredding VALUES (?, ?, ?, ?, ?, ?, ?, ?)", rows)
    new.execute(void_transactions.SCHEMA)
    for table, columns in _COPIED_COLUMNS.items():
        if old.execute("SELECT 1 FROM sqlite_master WHERE name = ?", (table,)).fetchone():
            marks = ", ".join("?" for _ in columns.split(","))
            rows = old.execute(f"SELECT {columns} FROM {table}")  # noqa: S608 - names only
            new.executemany(f"INSERT OR IGNORE INTO {table} ({columns}) VALUES ({marks})", rows)  # noqa: S608 - as above
    return int(offset)


def _copy_records(target: Vault, source: Vault, records: Sequence[NumberedRecord], offset: int) -> None:
    rows = source.find_by_number(records)
    routes = source.routes_of([record.record_key for record in records])
    entries = list[AnyEntry]()
    for number, key, period in records:
        view = source.private_view(key, number)
        entry = VaultEntry(
            key, end_of_month_ms(period) - 1, rows[key].content, view.part if view else None, routes[key]
        )
        entries.append(encode_erased_entry(entry, view, offset) if view and view.erased else entry)
    positions = [RecordPosition(key, row.tx_id, row.index) for key, row in rows.items() if row.tx_id is not None]
    target.store(entries, positions)
