"""Packs submitted records into signed transactions, and reports when they are on disk.

Source: docs/develop/architecture.md, "Life of a record".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from ledger.codec import encode
from ledger.crypto import PrivateKey
from ledger.emergency_priority import URGENT_RECORDS_MAX, is_urgent_record
from ledger.errors import LedgerError
from ledger.transaction import (
    ITEMS_MAX,
    LIFETIME_MS_MAX,
    TRANSACTION_BYTES_MAX,
    Transaction,
    make_transaction,
    tx_id_of,
)

ENVELOPE_BYTES = 512
"""Size reserved for envelope, signature and array headers."""
LIFETIME_MS = LIFETIME_MS_MAX // 2
"""Time until a transaction expires: longer than an outage of producers, but short enough to report a failure soon."""


class Overloaded(LedgerError):
    """The node accepts no more submissions at the moment."""

    code = "overloaded"


@dataclass(frozen=True, slots=True)
class RecordRef:
    """Identifies a record by its transaction and its index in it."""

    tx_id: bytes
    index: int


@dataclass(slots=True)
class Submission:
    """An encoded transaction whose submitter waits for ``done``; ``since_ms``: its arrival by the monotonic clock."""

    raw: bytes
    done: asyncio.Future[bool]
    since_ms: int = 0

    def succeed(self, *, is_new: bool) -> None:
        """Report that the transaction is on disk, if the submitter still waits."""
        if not self.done.done():
            self.done.set_result(is_new)

    def fail(self, error: LedgerError) -> None:
        """Report that the transaction was refused, if the submitter still waits."""
        if not self.done.done():
            self.done.set_exception(error)
            # Marks the exception as retrieved: otherwise asyncio logs a warning.
            self.done.exception()


@dataclass(frozen=True, slots=True)
class SubmissionResult:
    """Result of a submitted transaction; ``status``: ``stored``, ``known`` if it was stored before, or ``refused``."""

    tx_id: bytes
    status: str
    error: LedgerError | None


class _Batch:
    """Encoded records for one transaction, with the futures of their submitters."""

    def __init__(self) -> None:
        self.items: list[bytes] = []
        self.waiting: list[asyncio.Future[RecordRef]] = []
        self.size = 0

    def add(self, item: bytes) -> asyncio.Future[RecordRef]:
        """Add an encoded record; return a future for its reference."""
        future: asyncio.Future[RecordRef] = asyncio.get_running_loop().create_future()
        self.items.append(item)
        self.waiting.append(future)
        self.size += len(item) + 5
        return future

    def report_result(self, tx_id: bytes, done: asyncio.Future[bool] | asyncio.Future[Transaction]) -> None:
        """Report the result of the transaction to all submitters."""
        error = asyncio.CancelledError() if done.cancelled() else done.exception()
        for index, future in enumerate(self.waiting):
            if future.done():
                continue
            if isinstance(error, LedgerError):
                future.set_exception(error)
            elif error is not None:
                future.cancel()
            else:
                future.set_result(RecordRef(tx_id, index))


class RecordPacker:
    """Signs the records that are added in one turn of the event loop. Emergency calls get their own transactions."""

    def __init__(
        self,
        *,
        key: PrivateKey,
        member_id: str,
        chain_id: bytes,
        now_ms: Callable[[], int],
        submit: Callable[[bytes], asyncio.Future[bool]],
    ) -> None:
        self._key = key
        self._member_id = member_id
        self._chain_id = chain_id
        self._now_ms = now_ms
        self._submit = submit
        self._batch = _Batch()
        self._urgent = _Batch()
        self._next_flush: asyncio.Handle | None = None
        self._signing = 0
        """The number of transactions that wait for a hardware token."""

    def add(self, encoded_record: bytes) -> asyncio.Future[RecordRef]:
        """Add an encoded record; return a future for its reference, which is done when the record is on disk."""
        if is_urgent_record(encoded_record):
            return self._add_urgent(encoded_record)
        batch = self._batch
        if (
            len(batch.items) == ITEMS_MAX
            or batch.size + len(encoded_record) + 5 > TRANSACTION_BYTES_MAX - ENVELOPE_BYTES
        ):
            self.flush()
        future = self._batch.add(encoded_record)
        if self._next_flush is None:
            self._next_flush = asyncio.get_running_loop().call_soon(self._flush_unless_signing)
        return future

    def _flush_unless_signing(self) -> None:
        """Let the batch grow while a token is busy, so that a slow one gets fewer transactions and no queue."""
        if not self._signing:
            self.flush()

    def _add_urgent(self, item: bytes) -> asyncio.Future[RecordRef]:
        """Add the record of an emergency call. Such records share a transaction if they are submitted together."""
        if len(self._urgent.items) == URGENT_RECORDS_MAX:
            self._flush_urgent()
        future = self._urgent.add(item)
        if len(self._urgent.items) == 1:
            asyncio.get_running_loop().call_soon(self._flush_urgent)
        return future

    def flush(self) -> None:
        """Sign and submit the collected records."""
        if self._next_flush is not None:
            self._next_flush.cancel()
            self._next_flush = None
        self._flush_urgent()
        batch = self._batch
        self._batch = _Batch()
        self._sign_and_submit(batch)

    def _flush_urgent(self) -> None:
        batch = self._urgent
        self._urgent = _Batch()
        self._sign_and_submit(batch)

    def _sign_and_submit(self, batch: _Batch) -> None:
        if not batch.items:
            return
        now_ms = self._now_ms()
        sign = partial(
            make_transaction,
            batch.items,
            key=self._key,
            member_id=self._member_id,
            chain_id=self._chain_id,
            created_ms=now_ms,
            expires_ms=now_ms + LIFETIME_MS,
        )
        if self._key.is_external:
            self._signing += 1
            signing = asyncio.get_running_loop().run_in_executor(None, sign)
            signing.add_done_callback(partial(self._submit_when_signed, batch))
        else:
            self._submit_signed(batch, sign())

    def _submit_when_signed(self, batch: _Batch, signing: asyncio.Future[Transaction]) -> None:
        self._signing -= 1
        if signing.cancelled() or signing.exception() is not None:
            batch.report_result(b"", signing)
        else:
            self._submit_signed(batch, signing.result())
        self._flush_unless_signing()

    def _submit_signed(self, batch: _Batch, transaction: Transaction) -> None:
        tx_id = tx_id_of(transaction.envelope)
        self._submit(encode(transaction)).add_done_callback(partial(batch.report_result, tx_id))
