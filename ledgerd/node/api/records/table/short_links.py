"""Reads partner references from the chain, for a table that has only the tags of their accounts.

The rest of a reference is random, and would be three quarters of the table. No query filters by it.

Source: docs/settle/records.md, "The table".
"""

from collections.abc import Iterable
from itertools import groupby
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from consensus.rows import read_block, read_final_id
from ledger.errors import StoreDamaged
from ledgerd.base.schemas.records import FoundRecord
from ledgerd.base.tables.sql import BoundSql, bind_sql, render_sql
from ledgerd.node.api.records.columns import BLOCK_BITS, ENUMERATIONS
from ledgerd.node.api.records.duckdb_import import encode_rows, read_rows_sql
from ledgerd.node.api.records.table.connections import Session
from ledgerd.node.core.monitoring.lean_records import decode_record, decode_transaction
from ledgerd.records.partners.account_tags import ACCOUNT_TAG_BYTES

SHORTENED_COLUMNS: Final = f"* REPLACE (left(link, {2 * ACCOUNT_TAG_BYTES}) AS link)"
_AS_IN_PARQUET: Final = ", ".join(f"{name}::VARCHAR AS {name}" for name in ENUMERATIONS)
_TX_ID: Final = attrgetter("tx_id")


def complete_records(session: Session, records: list[FoundRecord]) -> list[FoundRecord]:
    """Return records of the table with their whole references. Raises StoreError."""
    links = dict[str, dict[int, str]]()
    for tx_id, own in groupby(sorted(records, key=_TX_ID), _TX_ID):
        links[tx_id] = _read_links(session, tx_id, (record.index for record in own))
    return [replace(record, link=links[record.tx_id].get(record.index)) for record in records]


def complete_source(session: Session, source: str, where: BoundSql) -> str:
    """Return a source with the whole rows of the blocks that have matching records, in order. Raises StoreError."""
    query = bind_sql(t"SELECT DISTINCT position >> {BLOCK_BITS:literal} FROM {source:sql} WHERE {where} ORDER BY 1")
    store = session.store
    with (path := session.draft(".csv")).open("wb") as file:
        for (height,) in session.rows(*query):
            if (block_id := read_final_id(store, height)) is None or (block := read_block(store, block_id)) is None:
                raise StoreDamaged("a final block is missing", where=f"height {height}")
            file.writelines(encode_rows(height, block.body, store.bodies(item.tx_id for item in block.body)))
    return render_sql(t"(SELECT * REPLACE ({_AS_IN_PARQUET:sql}) FROM {read_rows_sql(path):sql})")


def _read_links(session: Session, tx_id: str, indexes: Iterable[int]) -> dict[int, str]:
    """Return by index the references of those of a transaction's records that have one."""
    (body,) = session.store.bodies([bytes.fromhex(tx_id)])
    if body is None:
        raise StoreDamaged("a final transaction is missing", where=f"transaction {tx_id}")
    items = decode_transaction(body).items
    return {index: link.hex() for index in indexes if isinstance(link := decode_record(items[index]).added, bytes)}
