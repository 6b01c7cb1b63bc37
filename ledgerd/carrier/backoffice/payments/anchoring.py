"""Records a carrier checkpoint whenever the books or the manifests have grown.

Source: docs/spec/carrier-checkpoints.md.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

from ledger.codec import encode
from ledger.errors import LedgerError, StoreDamaged, StoreError
from ledger.state.anchors import ANCHORS_SINCE, checkpoint_digest
from ledger.state_entries import AnchorEntry, CarrierCheckpoint, LogRange
from ledger.storage.durable_files import disk_errors
from ledger.transaction import Kind
from ledgerd.backup.books_gap import open_books_gap, read_books_gap
from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.base.runtime.logs import get_log, run_in_background
from ledgerd.base.runtime.ticks import poll_until
from ledgerd.carrier.billing.statements.own_account_log import OwnAccountLog
from ledgerd.carrier.installation.books_log import BooksChanged, file_version, open_books_log
from ledgerd.carrier.installation.checkpoints import (
    BooksBehind,
    NewManifests,
    next_books_range,
    read_anchor,
    read_protocol_version,
)
from ledgerd.carrier.installation.service_status import ServiceTask
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.service.carrier_service import CarrierService

JOB: Final = "anchoring the books"
POLL_S: Final = 2.0
IDLE_ROUND_MS: Final = 10_000
BATCHES_PAUSE_MS: Final = 30_000
"""New batches alone lead to a checkpoint at most this often."""
LIFETIME_MS: Final = 30_000
NOT_ANCHORED_TASK: Final = ServiceTask(
    "anchor",
    "The books and rates are not anchored on your chain",
    "Ask your operator to anchor them with the governance key. Until then, an audit cannot prove them unchanged.",
)


@asynccontextmanager
async def anchoring(service: CarrierService) -> AsyncIterator[None]:
    """Record checkpoints in the background until the ``with`` block ends."""
    writer = _CheckpointWriter(service)
    task = run_in_background(writer.run())
    try:
        yield
    finally:
        async with writer.lock:
            task.cancel()
        await asyncio.gather(task, return_exceptions=True)


class _CheckpointWriter:
    def __init__(self, service: CarrierService) -> None:
        self._service = service
        self._books = open_books_log(service.carrier.path)
        self.lock = asyncio.Lock()
        self._accounts: OwnAccountLog | None = None
        """Those whose chain has anchors, and whose earlier data is named by steps."""
        self._anchor: AnchorEntry | None = None
        """None while it has to be read from the chain."""
        self._pending = 0, 0
        """The number of the checkpoint that was submitted last, and when it expires."""
        self._books_version: object = None
        self._round_ms = self._batches_ms = 0

    async def run(self) -> None:
        while True:
            await poll_until(self._is_due, POLL_S)
            async with self.lock:
                try:
                    await self._take_round()
                except LedgerError as error:
                    self._accounts = None
                    get_log("service").warning("anchoring failed", error=error.sentence())
                    self._service.failed_jobs.fail(JOB, error)
                else:
                    self._service.failed_jobs.clear(JOB)

    def _is_due(self) -> bool:
        with suppress(StoreError):
            if self._accounts and (self._anchor is None or file_version(self._books.path) != self._books_version):
                return True
        return steady_ms() >= self._round_ms

    async def _take_round(self) -> None:
        runner = self._service.own_runner
        follower = None if runner is None or runner.running is None else runner.settlement.follower
        if follower is None or not follower.caught_up.is_set() or not isinstance(follower.settlement, OwnAccountLog):
            self._accounts = None
            return
        accounts = follower.settlement
        self._round_ms = steady_ms() + IDLE_ROUND_MS
        if (anchor := await asyncio.to_thread(self._read_anchor, accounts)) is None:
            return
        latest = anchor.latest
        books = await asyncio.to_thread(self._read_books, anchor)
        # The first checkpoint defines which lines need no seal.
        if books == latest.books and (steady_ms() < self._batches_ms or not latest.number):
            return
        manifests = NewManifests(latest.batches)
        while await self._service.read_router(partial(_read_page, manifests)):
            pass
        if (books, manifests.range) != (latest.books, latest.batches):
            if manifests.range.restarts != latest.batches.restarts:
                get_log("service").warning("anchored batches were lost", from_batch=manifests.range.first)
            checkpoint = CarrierCheckpoint(latest.number + 1, checkpoint_digest(latest), books, manifests.range)
            await asyncio.to_thread(self._submit, accounts, checkpoint)

    def _read_anchor(self, accounts: OwnAccountLog) -> AnchorEntry | None:
        """Return what the next checkpoint extends; None if none can be recorded now."""
        if accounts is not self._accounts:
            self._accounts = self._anchor = None
            if read_protocol_version(accounts.signer) < ANCHORS_SINCE:
                self._service.anchor_task = NOT_ANCHORED_TASK
                return None
            for account in accounts.accounts.read().values():
                # The damage is reported elsewhere, and the account's next step has the digests.
                with suppress(StoreDamaged):
                    account.journal.name_earlier_data()
            self._accounts = accounts
        if self._anchor is None:
            anchor = read_anchor(accounts.signer)
            number, expires_ms = self._pending
            if anchor.latest.number >= number or steady_ms() > expires_ms:
                self._anchor = anchor
        return self._anchor

    def _read_books(self, anchor: AnchorEntry) -> LogRange:
        """Return the next range of the books; the anchored one if they do not extend it."""
        home = self._service.carrier.path
        # Before the log is read, because a confirmation is entered there before the gap is removed.
        gap = read_books_gap(home)
        self._books_version = file_version(self._books.path)
        task = None
        try:
            return next_books_range(self._books, anchor)
        except BooksBehind as error:
            if gap is None or gap.is_of_trunks:
                with disk_errors(home):
                    open_books_gap(home, error.from_ms, now_ms())
        except BooksChanged as error:
            task = ServiceTask("books", error.what.capitalize(), f"{error.hint}.")
        except StoreDamaged:
            # Everything that reads the books reports this.
            pass
        finally:
            self._service.anchor_task = task
        return anchor.latest.books

    def _submit(self, accounts: OwnAccountLog, checkpoint: CarrierCheckpoint) -> None:
        signer = accounts.submit_signer
        signer.submit(encode(signer.sign(Kind.ANCHOR, checkpoint, lifetime_ms=LIFETIME_MS)))
        self._anchor = None
        self._pending = (checkpoint.number, steady_ms() + LIFETIME_MS)
        self._batches_ms = steady_ms() + BATCHES_PAUSE_MS


def _read_page(manifests: NewManifests, router: Router) -> bool:
    with router.vault.read_connection() as db:
        return manifests.read_page(db)
