"""Reads the parties of a chain's records by their setup times, for the router's review.

Source: docs/operate/duplicates.md, "The review".
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from functools import cache
from typing import Any, Final

from ledger.cdr import read_records
from ledger.codec import decode
from ledger.errors import StoreError
from ledger.state.validation import record_keys
from ledger.transaction import Transaction
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.accounts.follower import AccountFollower
from ledgerd.carrier.billing.formats.account_parts import SHIFT_DAYS
from ledgerd.carrier.billing.legs.rereading import reread_height
from ledgerd.carrier.duplicates.overlaps.recorded_numbers import RecordedParties
from ledgerd.carrier.reconciliation.call_flow import DELIVERY_MS, SYNC_WAIT_S
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.intake.vault.vault import RecordPosition
from ledgerd.node.programs.ledgerd import RunningNode

_QUERY: Final = """SELECT place, start_ms - coalesce(shift_ms, 0) AS setup_ms FROM book.seen
    WHERE is_ours AND start_ms BETWEEN $low AND $high
        AND setup_ms IN (SELECT unnest(string_split($setups, ' '))::BIGINT)"""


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

    @cache
    def keys_in(tx_id: str) -> list[bytes]:
        if (encoded := running.node.store.body(bytes.fromhex(tx_id))) is None:
            return []
        transaction = decode(encoded, Transaction)
        return record_keys(transaction.envelope.member_id, read_records(transaction.items))

    return {
        place: RecordPosition(keys[int(index)], bytes.fromhex(tx_id), int(index))
        for place in places
        for tx_id, index in [place.split("/")]
        if (keys := keys_in(tx_id))
    }


def read_parties(runner: ChainRunner | None, setups_ms: Collection[int]) -> list[RecordedParties]:
    """Return the parties of our records with some setup times, unless they were erased. Blocks; raises StoreError."""
    running, follower = (None, None) if runner is None else (runner.running, runner.settlement.follower)
    if runner is None or running is None or running.agent is None or follower is None:
        raise StoreError("the chain is not running")
    margin_ms, setups = SHIFT_DAYS * DAY_MS, " ".join(map(str, setups_ms))
    values = {"low": min(setups_ms) - margin_ms, "high": max(setups_ms) + margin_ms, "setups": setups}
    setup_by_place = dict(query_calls(follower, runner.chain.name, _QUERY, values))
    positions = locate_records(running, setup_by_place)
    _, callers, callees = running.agent.vault.routes_and_parties(list(positions.values()))
    return [
        RecordedParties(setup_by_place[place], _as_text(callers.get(at.record_key, b"")), _as_text(callee))
        for place, at in positions.items()
        if (callee := callees.get(at.record_key))
    ]


def has_caught_up(runner: ChainRunner | None, time_ms: int) -> bool:
    """Return whether a chain's accounts have the calls that it had been given by a time. Blocks."""
    running, follower = (None, None) if runner is None else (runner.running, runner.settlement.follower)
    if running is None or (agent := running.agent) is None or follower is None:
        return False
    if agent.backlog and now_ms() - agent.oldest_age_ms - DELIVERY_MS <= time_ms:
        return False
    return follower.wait_until_synced(running.node.engine.final.height, SYNC_WAIT_S)


def _as_text(party: bytes) -> str:
    return party.decode("utf-8", "replace")
