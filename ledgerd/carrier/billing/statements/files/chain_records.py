"""Reads the transactions that hold a statement's records from a node."""

from collections import defaultdict
from collections.abc import Iterable, Iterator

from ledger.codec import decode
from ledger.errors import StoreError
from ledger.transaction import Transaction, tx_id_of
from ledgerd.remote import Client
from ledgerd.remote.exported_chain import open_export


def group_by_transaction(places: Iterable[str]) -> dict[str, list[int]]:
    """Return the indexes of records, which are given as ``TXID/INDEX``, by transaction."""
    indexes = defaultdict[str, list[int]](list)
    for place in places:
        tx_id, _, index = place.partition("/")
        indexes[tx_id].append(int(index))
    return indexes


def read_transactions(client: Client, tx_ids: Iterable[str], first_height: int) -> Iterator[tuple[str, Transaction]]:
    """Yield some final transactions with their IDs, in the order of the chain. Raises LedgerError."""
    if not (remaining := set(tx_ids)):
        return
    with open_export(client, first_height) as source:
        for raw in (raw for block in source.blocks() for raw in block.transactions if raw is not None):
            transaction = decode(raw, Transaction)
            if (tx_id := tx_id_of(transaction.envelope).hex()) in remaining:
                remaining.remove(tx_id)
                yield tx_id, transaction
            if not remaining:
                return
    raise StoreError("the node no longer has all records of this statement", where=min(remaining))
