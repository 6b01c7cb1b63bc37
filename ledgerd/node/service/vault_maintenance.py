"""Background tasks for the vault of a node: retention, and reporting erasures to the chain.

Source: docs/operate/privacy.md, "Erasure receipts".
"""

import asyncio
from typing import Final

from ledger.errors import LedgerError, StoreError
from ledger.state.erasures import ErasureNote
from ledger.state.protocol_versions import is_in_use
from ledger.state.transition import block_time_ms
from ledger.transaction import Kind
from ledgerd.base.runtime.clock import confirmed_ms, now_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.node.service.node import Node
from ledgerd.records.vault.erasure_reports import REPORT_INTERVAL_S, STATUS_POLL_S, ErasureTransaction, sign_erasures
from ledgerd.records.vault.vault import Vault

RETAIN_S: Final = 3_600.0
"""Interval of checks for expired months."""


async def apply_retention(vault: Vault, node: Node) -> None:
    """Erase the private data of months past their retention period from ``vault``, until cancelled."""
    while True:
        with node.failed_jobs.attempt(
            "deleting expired private fields", StoreError, get_log("retention").error, "retention: deletion failed"
        ):
            await asyncio.to_thread(delete_expired_months, vault, chain_ms=chain_time_ms(node))
        await asyncio.sleep(RETAIN_S)


def delete_expired_months(vault: Vault, *, chain_ms: int) -> None:
    """Erase private data that is past its retention period by both the local clock and the chain. Raises StoreError."""
    time_ms = confirmed_ms(now_ms(), chain_ms)
    for month in vault.erasure.apply_retention(time_ms):
        get_log("retention").info("retention: month deleted", month=month.what, records=month.records, held=month.held)
    vault.erasure.note_confirmed_time(time_ms)


def chain_time_ms(node: Node) -> int:
    """Return the time of the final block, in UTC milliseconds."""
    return block_time_ms(node.genesis, max(node.engine.final.slot, 0))


async def report_erasures(vault: Vault, node: Node) -> None:
    """Report each erasure in ``vault`` on the chain, until cancelled."""
    job = "publishing erasure receipts"
    reported = ""
    while True:
        is_waiting = False
        why = ""
        try:
            is_waiting = await report_pending_erasures(vault, node)
            node.failed_jobs.clear(job)
        except LedgerError as error:
            node.failed_jobs.fail(job, error)
            why = error.sentence()
            if why != reported:
                get_log("erasures").warning("erasures: reporting to the chain failed", why=why)
        reported = why
        await asyncio.sleep(STATUS_POLL_S if is_waiting else REPORT_INTERVAL_S)


async def report_pending_erasures(vault: Vault, node: Node) -> bool:
    """Submit reports of new erasures, and check submitted ones; return whether any is pending. Raises LedgerError."""
    key = node.submit_key
    member_id = node.member_id
    state = node.engine.final.chain.state
    if key is None or member_id is None or not is_in_use(Kind.ERASURE, state.protocol.version):
        return False

    def sign(parts: list[ErasureNote]) -> ErasureTransaction:
        return sign_erasures(parts, key=key, member_id=member_id, chain_id=node.chain_id, now_ms=now_ms())

    while await asyncio.to_thread(vault.erasure_reports.create_report, sign):
        pass
    waiting = await asyncio.to_thread(vault.erasure_reports.pending_reports)
    for one in waiting:
        status = node.transaction_status(one.tx_id)
        if status is not None and status.state == "final":
            await asyncio.to_thread(vault.erasure_reports.mark_final, one.tx_id)
        elif chain_time_ms(node) >= one.expires_ms:
            # It has expired.
            await asyncio.to_thread(vault.erasure_reports.discard_report, one.tx_id)
        elif status is None:
            (submitted,) = await node.submit_transactions([one.raw])
            if submitted.error is not None:
                raise submitted.error
    return bool(waiting)
