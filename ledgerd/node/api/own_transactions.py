"""Passes the transactions that a node's agent has signed for waiting senders to the node, and keeps their URLs valid.

Such a transaction is on disk already, in the agent's outbox, and the agent delivers it until it is final. Its sender is
therefore answered once the node has checked it, and does not wait for the node's own copy to be synced.

The sender can then be ahead of the node in two ways, and must notice neither:

- The copy is still being written. Requests that read wait for that write.
- The copy was lost in a crash, or did not fit on the disk. A request for its URL submits it again from the outbox.

Source: docs/develop/api.md, "Submit records".
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from aiohttp import web
from aiohttp.typedefs import Handler, Middleware

from ledger.errors import AllowanceExceeded, EncodingError, InvalidTransaction, StoreFull, UnusableTransaction
from ledger.storage.durable_files import DISK_FULL_HINT
from ledgerd.base.http.errors import Overloaded, TransactionRefused
from ledgerd.base.http.reading import SAFE_METHODS
from ledgerd.base.runtime.tasks import cancel_tasks
from ledgerd.node.api import views
from ledgerd.node.api.agent_link import AgentLink
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.settlement_api import names_chain_transaction

API_PREFIX: Final = "/v1/"
"""Health checks, metrics and the files of pages are outside it, and never wait for a write."""

type SubmissionTask = asyncio.Task[set[bytes]]
"""Returns the IDs of the transactions that the node did not have. Raises as ``RecordSubmitter.store`` does."""


class OwnTransactions:
    """Submits transactions of the outbox on behalf of requests."""

    def __init__(self, node: Backend, link: AgentLink) -> None:
        self._node = node
        self._link = link
        self._tasks: set[SubmissionTask] = set()
        self._acknowledged: set[SubmissionTask] = set()
        """The writes that are under way although their senders have been answered."""

    def start_writing(self, raws: Sequence[bytes], on_checked: Callable[[], None] | None = None) -> SubmissionTask:
        """Submit transactions in a task that ends once the node has them on disk."""
        return self._track(asyncio.create_task(self._submit(raws, on_checked)))

    def start_checking(self, raws_by_id: Mapping[bytes, bytes]) -> SubmissionTask:
        """Submit new transactions in a task that ends once the node has checked them. The write continues."""
        unchecked = len(raws_by_id)
        all_checked = asyncio.get_running_loop().create_future()

        def on_checked() -> None:
            nonlocal unchecked
            unchecked -= 1
            if not unchecked:
                self._acknowledged.add(writing)
                all_checked.set_result(None)

        async def until_checked() -> set[bytes]:
            await asyncio.wait([all_checked, writing], return_when=asyncio.FIRST_COMPLETED)
            return writing.result() if writing.done() else set(raws_by_id)

        writing = self.start_writing(list(raws_by_id.values()), on_checked)
        return self._track(asyncio.create_task(until_checked()))

    async def wait_for_writes(self) -> None:
        """Return when the writes of all acknowledged transactions have ended."""
        if writes := [task for task in self._acknowledged if not task.done()]:
            await asyncio.wait(writes)

    async def restore(self, tx_id: bytes) -> None:
        """Submit a transaction that only the outbox has. Raises Overloaded if it cannot be stored now, StoreError."""
        if self._node.member_id is None or self._node.store.has_body(tx_id):
            return
        await self._link.wait_for_start()
        agent = self._link.agent
        if agent is None or (raw := await agent.find_signed(tx_id)) is None:
            return
        try:
            await asyncio.shield(self.start_writing([raw]))
        except TransactionRefused, AllowanceExceeded:
            # The agent retries or replaces a transaction that the chain does not accept, and its URL then says so.
            return
        except StoreFull as error:
            what = "the transaction is kept, but the node's disk is too full to serve it"
            raise Overloaded(what, where="tx_id", actual=tx_id, hint=DISK_FULL_HINT) from error

    async def close(self) -> None:
        """Stop working for senders that have disconnected. Call it after the last request."""
        await cancel_tasks(*self._tasks)

    def _track(self, task: SubmissionTask) -> SubmissionTask:
        self._tasks.add(task)
        task.add_done_callback(self._forget)
        return task

    def _forget(self, task: SubmissionTask) -> None:
        self._tasks.discard(task)
        self._acknowledged.discard(task)
        if not task.cancelled():
            # If nobody waits for the task any more, asyncio would log the error as never retrieved.
            task.exception()

    async def _submit(self, raws: Sequence[bytes], on_checked: Callable[[], None] | None) -> set[bytes]:
        try:
            results = await self._node.submit_transactions(list(raws), on_checked)
            for result in results:
                if result.error is not None:
                    raise result.error
        except AllowanceExceeded:
            raise
        except (EncodingError, InvalidTransaction, UnusableTransaction) as error:
            raise refusal_of_own_transaction(error.sentence()) from error
        return {result.tx_id for result in results if result.status == "stored"}


def read_own_writes(own: OwnTransactions) -> Middleware:
    """Return a middleware with which every read finds the transactions that were acknowledged before it."""

    @web.middleware
    async def middleware(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.method in SAFE_METHODS and request.path.startswith(API_PREFIX):
            await own.wait_for_writes()
            if names_chain_transaction(request):
                await own.restore(views.parse_hex(request.match_info["tx_id"], 32, "tx_id"))
        return await handler(request)

    return middleware


def refusal_of_own_transaction(reason: str) -> TransactionRefused:
    """Return the error for a sender whose records the chain would refuse because of this node's key."""
    return TransactionRefused(
        f"the node's own transaction was rejected: {reason}",
        where="submit_key",
        hint="Keep the records, check that the submit key still belongs to the member, and retry",
    )
