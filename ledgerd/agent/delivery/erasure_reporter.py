"""Reports erasures of private fields to the chain, in transactions of their own.

These transactions are not in the outbox, so a problem with a report does not delay records. A report is signed again
only when a node has a final block that is later than the expiry of its transaction. No later block can contain it.

Source: docs/operate/privacy.md, "Erasure receipts".
"""

import asyncio
from collections.abc import Callable
from typing import Final

import msgspec
import structlog

from ledger.errors import StoreError
from ledger.state.erasures import ErasureNote
from ledger.state.protocol_versions import is_in_use
from ledger.transaction import Kind
from ledgerd.agent.delivery.delivery import AskNode
from ledgerd.agent.delivery.node_answers import (
    StatusAnswer,
    SubmitOutcome,
    failure_reason,
    parse_status_answer,
    parse_submit_answer,
)
from ledgerd.agent.delivery.node_selection import NodeSelector
from ledgerd.agent.delivery.outbox import Signer
from ledgerd.base.runtime.clock import LedgerClock
from ledgerd.records.vault.erasure_reports import REPORT_INTERVAL_S, STATUS_POLL_S, ErasureReports, ErasureTransaction

TX_BATCH_SIZE: Final = 32
"""The most transactions in one request to a node."""


class ErasureReporter:
    """Reports the erasures of one vault to the chain."""

    def __init__(
        self,
        receipts: ErasureReports,
        targets: NodeSelector,
        *,
        signer: Signer,
        clock: LedgerClock,
        ask: AskNode,
        version: Callable[[], int],
        steady_ms: Callable[[], int],
    ) -> None:
        """version: returns the chain's version of the protocol."""
        self._receipts = receipts
        self._targets = targets
        self._signer = signer
        self._clock = clock
        self._ask = ask
        self._version = version
        self._steady_ms = steady_ms
        self._said = ""
        self._log = structlog.get_logger().bind(part="erasures")

    async def run(self) -> None:
        """Report erasures to the chain until cancelled."""
        while True:
            try:
                is_waiting = await self.report_next()
            except StoreError as error:
                self._log_failure(error.sentence())
                is_waiting = False
            await asyncio.sleep(STATUS_POLL_S if is_waiting or not self._clock.is_confirmed else REPORT_INTERVAL_S)

    async def report_next(self) -> bool:
        """Sign reports of new erasures, submit them, and check those submitted before. Raises StoreError.

        Returns whether any report is not final yet.
        """
        # With a wrong clock, the transaction could not get into a block.
        if not self._clock.is_confirmed or not is_in_use(Kind.ERASURE, self._version()):
            return False
        while await asyncio.to_thread(self._receipts.create_report, self._sign):
            pass
        waiting = (await asyncio.to_thread(self._receipts.pending_reports))[:TX_BATCH_SIZE]
        url, wait_ms = self._targets.choose(self._steady_ms())
        if waiting and not wait_ms:
            ids = ",".join(one.tx_id.hex() for one in waiting)
            answer = await self._ask("GET", f"{url}/v1/promises?tx_ids={ids}", None)
            promises = parse_status_answer(answer)
            if promises is None:
                self._log_failure(failure_reason(answer))
            else:
                await self._submit(url, [one for one in waiting if not await self._apply_status(one, promises)])
        return bool(waiting)

    def _sign(self, parts: list[ErasureNote]) -> ErasureTransaction:
        return self._signer.sign_erasures(parts, self._clock.now_ms())

    async def _apply_status(self, one: ErasureTransaction, promises: StatusAnswer) -> bool:
        """Apply the status that a node reports for a transaction; return False if the node does not have it yet."""
        promised = promises.of.get(one.tx_id)
        if promised is None or promised.state == "final":
            if promised is not None:
                await asyncio.to_thread(self._receipts.mark_final, one.tx_id)
                self._log.info("erasures reported to the chain", tx_id=one.tx_id.hex())
            return True
        if promises.final_time_ms >= one.expires_ms:
            await asyncio.to_thread(self._receipts.discard_report, one.tx_id)
            return True
        return promised.state != "unknown"

    async def _submit(self, url: str, some: list[ErasureTransaction]) -> None:
        if some:
            answer = await self._ask(
                "POST", f"{url}/v1/transactions", msgspec.msgpack.encode([one.raw for one in some])
            )
            refused = [
                one.reason for one in parse_submit_answer(answer, len(some)) if one.fate is not SubmitOutcome.STORED
            ]
            self._log_failure(refused[0] if refused else "")

    def _log_failure(self, why: str) -> None:
        """Log once why erasures cannot be reported. Further attempts follow."""
        if why and why != self._said:
            self._log.warning("erasures: reporting to the chain failed", why=why)
        self._said = why
