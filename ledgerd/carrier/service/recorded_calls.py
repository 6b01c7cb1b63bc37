"""Finds the recorded calls of a running chain, and whether its accounts are up to date."""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any

from ledger.cdr import read_records
from ledger.codec import decode
from ledger.errors import StoreError
from ledger.record_summary import record_keys
from ledger.transaction import Transaction
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.accounts.follower import AccountFollower
from ledgerd.carrier.billing.legs.rereading import reread_height
from ledgerd.carrier.service.chain_calls import DELIVERY_MS, SYNC_WAIT_S
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.node.programs.ledgerd import RunningNode
from ledgerd.records.vault.vault import RecordPosition


def query_calls(follower: AccountFollower, chain: str, query: str, values: Mapping[str, object]) -> list[Any]:
    """Return the result of a query on the calls of a chain. Blocks; raises StoreError."""
    import duckdb

    try:
        with follower.tables.snapshot() as tables:
            if reread_height(tables) is not None:
                raise StoreError(f"the calls of the chain {chain} are being read again")
            return tables.fetch_rows(query, values)
    except duckdb.Error:
        raise StoreError(f"the calls of the chain {chain} cannot be read") from None


def locate_records(running: RunningNode, places: Iterable[str]) -> dict[str, RecordPosition]:
    """Return by place the records whose transactions the node still has. Blocks; raises StoreError."""
    indexes_by_transaction = defaultdict[str, list[int]](list)
    for place in places:
        tx_id, digits = place.split("/")
        indexes_by_transaction[tx_id].append(int(digits))
    positions = {}
    for tx_id, indexes in indexes_by_transaction.items():
        if (encoded := running.node.store.body(bytes.fromhex(tx_id))) is None:
            continue
        transaction = decode(encoded, Transaction)
        records = read_records([transaction.items[index] for index in indexes])
        for index, key in zip(indexes, record_keys(transaction.envelope.member_id, records), strict=True):
            positions[f"{tx_id}/{index}"] = RecordPosition(key, bytes.fromhex(tx_id), index)
    return positions


def has_caught_up(runner: ChainRunner | None, time_ms: int) -> bool:
    """Return whether a chain's accounts have the calls that it had been given by a time. Blocks."""
    running, follower = (None, None) if runner is None else (runner.running, runner.settlement.follower)
    if running is None or (agent := running.agent) is None or follower is None:
        return False
    if agent.backlog and now_ms() - agent.oldest_age_ms - DELIVERY_MS <= time_ms:
        return False
    return follower.wait_until_synced(running.node.engine.final.height, SYNC_WAIT_S)
