"""``AsyncClient`` has the methods of ``Client`` for use with asyncio.

Source: docs/develop/client.md.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import AsyncIterator, Iterable, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, TypeVar, Unpack

from ledgerd.client.answers import RecordAnswer
from ledgerd.client.asyncio_http import AsyncioHttp
from ledgerd.client.base_client import RETRY_S, BaseClient
from ledgerd.client.errors import Busy, LedgerdError, NoAnswer
from ledgerd.client.found_records import Filters, FoundRecord, Moment, RecordPages
from ledgerd.client.live_events import EVENTS, SILENCE_S, EventFollower
from ledgerd.client.node_requests import RESPONSE_BYTES_MAX, Steps, Wait
from ledgerd.client.outcome import State, SubmitResult
from ledgerd.client.progress_line import ProgressLine
from ledgerd.client.record_encoding import RECORDS_PATH, encode_records
from ledgerd.client.submission import TIMEOUT_S, split_batches, submit_batch, wait_for

if TYPE_CHECKING:
    from ledgerd.client.genesis import Source
    from ledgerd.client.receipt import Receipt

T = TypeVar("T")


class AsyncClient(BaseClient):
    """Sends requests to one node or several; ``async with`` closes its connections. Arguments: see ``Client``."""

    def __init__(
        self,
        url: str | Sequence[str] | None = None,
        token: str | None = None,
        *,
        genesis: Source | None = None,
        timeout_s: float = TIMEOUT_S,
        retry_s: float = RETRY_S,
        ca_file: str | os.PathLike[str] | None = None,
    ) -> None:
        """Check the arguments. Raises WrongArgument."""
        super().__init__(url, token, genesis=genesis, timeout_s=timeout_s, retry_s=retry_s)
        self._http = AsyncioHttp(self._token, timeout_s=timeout_s, ca_file=ca_file)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the open connections. The client can still be used."""
        await self._http.close()

    # -- records in ------------------------------------------------------------------------------------------------

    async def submit(
        self, records: Iterable[Any], *, path: str = RECORDS_PATH, progress: bool = False
    ) -> list[SubmitResult]:
        """Submit any number of records; return the result of each, in order.

        records: dictionaries or CallRecords; or ``{"record": ..., "private": ...}`` with the private fields; or CDRs
        of Kamailio, with the path ``/v1/ingest/kamailio``.
        progress: print how many were submitted, once a second.
        Raises NodeError if the nodes cannot accept them; the error's ``handed`` has the results so far. All records may
        then be submitted again, because the ledger counts each only once.
        """
        handed: list[SubmitResult] = []
        line = ProgressLine(records, is_shown=progress)
        try:
            async for result in self.submit_each(records, path=path):
                handed.append(result)
                line.update(len(handed))
        except LedgerdError as error:
            error.handed = tuple(handed)
            raise
        finally:
            line.finish(len(handed))
        return handed

    async def submit_each(self, records: Iterable[Any], *, path: str = RECORDS_PATH) -> AsyncIterator[SubmitResult]:
        """Submit records like ``submit``, but yield each result as soon as it is known, in constant memory."""
        for group in split_batches(encode_records(records, path)):
            for result in await self._run(submit_batch(self._nodes, group, path)):
                yield result

    async def submit_transaction(self, raw: bytes) -> dict[str, Any]:
        """Submit a signed transaction; return the node's answer. Raises NodeError."""
        return await self._run(self._submit_transaction(raw))

    async def submit_transactions(self, raws: Sequence[bytes]) -> list[dict[str, Any]]:
        """Submit any number of signed transactions; return the result of each, in order.

        Each result has ``outcome``, and ``problem`` if the transaction was refused. Raises NodeError if a whole request
        is refused or not answered.
        """
        return await self._run(self._submit_transactions(raws))

    async def wait_for(self, handed: SubmitResult, state: str = "final", *, timeout_s: float | None = None) -> State:
        """Wait until a submitted record has reached ``state``, or its state cannot change any more; return its state.

        handed: the record's result from ``submit``. timeout_s: return the state reached after this time; without it,
        WaitTimeout (a TimeoutError) is raised after 30 seconds.
        """
        return (await self.wait_for_all([handed], state, timeout_s=timeout_s))[0]

    async def wait_for_all(
        self, handed: Iterable[SubmitResult], state: str = "final", *, timeout_s: float | None = None
    ) -> list[State]:
        """Wait for any number of submitted records like ``wait_for``; return their states, in order."""
        return await self._run(wait_for(self._nodes, handed, state, timeout_s=timeout_s, now_s=time.monotonic))

    # -- the chain out ---------------------------------------------------------------------------------------------

    def records(self, *, limit: int | None = None, **filters: Unpack[Filters]) -> AsyncIterator[FoundRecord]:
        """Yield the final records that match all filters, the newest call first. Raises NodeError, WrongArgument.

        Records that become final after the first request are left out.
        """
        return self._iterate(RecordPages(self._nodes, filters, limit))

    async def _iterate(self, pages: RecordPages) -> AsyncIterator[FoundRecord]:
        while not pages.is_over:
            for record in await self._run(pages.next_page()):
                yield record

    async def find(
        self, *, number: str = "", call_id: str = "", from_: Moment | None = None, until: Moment | None = None
    ) -> list[RecordAnswer]:
        """Return the carrier's own records of calls with a phone number or a Call-ID: the newest, at most 50.

        The records include their private fields, so the token needs the role private.
        """
        return await self._run(self._find(number, call_id, {"from_": from_, "until": until}))

    async def record(self, tx_id: str, index: int) -> RecordAnswer:
        """Return a record with its status, given its transaction's id and its index in it. Raises NodeError."""
        return await self._run(self._record(tx_id, index))

    async def receipt(self, tx_id: str, index: int, *, reveal: str | Sequence[str] = ()) -> Receipt:
        """Return the receipt of a final record (the proof that it is on the chain), checked with the genesis file.

        reveal: private fields to show in the receipt, such as ``caller``, or "all"; the token then needs the role
        private.
        Raises NotFound for a record that is not final yet, InvalidReceipt for an invalid receipt.
        """
        return await self._run(self._receipt(tx_id, index, reveal))

    async def events(self, *, after: int | None = None) -> AsyncIterator[dict[str, Any]]:
        """Yield events as they happen, without end: new and final blocks, dropped transactions, faulty producers.

        The key ``event`` has the kind of an event, such as ``final``; see docs/develop/api.md, "Events". Each final
        block comes once and in order, also after a lost connection or a restart of the node. after: height of the last
        final block that the program has processed; None: begin with the next one. Raises NodeError if no node answers
        at the beginning.
        """
        follower = EventFollower(self._nodes, after)
        while True:
            url = await self._run(follower.wait_for_node())
            try:
                async with self._http.lines(url, EVENTS, SILENCE_S) as lines:
                    for height in await self._run(follower.missed_heights()):
                        yield await self._run(follower.final_event_at(height))
                    async for line in lines:
                        for event in follower.process_stream_line(line):
                            yield (await self._run(follower.final_event_at(event)) if isinstance(event, int) else event)
            except (NoAnswer, Busy) as fault:
                follower.handle_lost_stream(fault)

    # -- anything else ---------------------------------------------------------------------------------------------

    async def get(self, path: str) -> Any:
        """Send a GET request for ``path``, such as ``/v1/head``; return the JSON of the answer. Raises NodeError."""
        return await self._run(self._get(path))

    async def get_bytes(self, path: str, *, bytes_max: int = RESPONSE_BYTES_MAX) -> bytes:
        """Send a GET request for ``path``; return the answer's body, at most ``bytes_max`` bytes. Raises NodeError."""
        return await self._run(self._get_bytes(path, bytes_max))

    async def get_response(self, path: str, *, bytes_max: int = RESPONSE_BYTES_MAX) -> tuple[int, bytes]:
        """Send one GET request for ``path``; return HTTP status and body, also for an error status. Raises NoAnswer."""
        return await self._run(self._get_response(path, bytes_max))

    look = get_response  # its name in earlier releases

    async def post(self, path: str, body: bytes, *, content_type: str = "application/json") -> Any:
        """Post ``body``; return the JSON answer. Raises NodeError."""
        return await self._run(self._post(path, body, content_type))

    async def is_ready(self) -> bool:
        """Return whether at least one of the client's nodes answers."""
        return await self._run(self._is_ready())

    async def _run(self, steps: Steps[T]) -> T:
        """Run an operation: send the requests that ``steps`` yields, and return its result."""
        try:
            step = next(steps)
            while True:
                if isinstance(step, Wait):
                    await asyncio.sleep(step.seconds)
                    step = next(steps)
                    continue
                try:
                    answer = await self._http.ask(step.url, step.request)
                except NoAnswer as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(answer)
        except StopIteration as done:
            result: T = done.value
            return result
