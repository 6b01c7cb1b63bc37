"""``Client`` sends requests to nodes and waits for the answers.

Source: docs/develop/client.md.
"""

import os
import time
from collections.abc import Iterable, Iterator, Sequence
from datetime import date
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, Unpack

from ledgerd.client.answers import RecordAnswer
from ledgerd.client.base_client import RETRY_S, BaseClient
from ledgerd.client.blocking_http import BlockingHttp
from ledgerd.client.errors import Busy, LedgerdError, NoAnswer
from ledgerd.client.found_records import Filters, FollowedRecord, FoundRecord, Moment, RecordPages
from ledgerd.client.live_events import EVENTS, SILENCE_S, EventFollower
from ledgerd.client.node_requests import RESPONSE_BYTES_MAX, Answer, Request, Steps, Wait
from ledgerd.client.outcome import State, SubmitResult
from ledgerd.client.progress_line import ProgressLine
from ledgerd.client.record_encoding import RECORDS_PATH, encode_records
from ledgerd.client.record_stream import RecordStream
from ledgerd.client.submission import TIMEOUT_S, split_batches, submit_batch

if TYPE_CHECKING:
    # Annotations quote these, so that inspect.signature works on every public method.
    from ledgerd.client.genesis import Source
    from ledgerd.client.receipt import Receipt


class Client(BaseClient):
    """A thread-safe client for one or more nodes. Use ``with`` to close its connections.

    Args:
        url: A node's URL, or several for failover. By default, the URL and token come from the LEDGERCTL_URL and
            LEDGERCTL_TOKEN environment variables.
        token: An access token (``ledgerctl token new``). Reading needs the role ``read``.
        genesis: The chain's genesis file, as a path or its contents, for verifying receipts.
        timeout_s: The response timeout in seconds.
        retry_s: How long to keep retrying a request; 0 tries each node once.
        ca_file: A PEM file of certificate authorities to trust instead of the system's.

    Raises:
        WrongArgument: An argument is invalid.
    """

    def __init__(
        self,
        url: str | Sequence[str] | None = None,
        token: str | None = None,
        *,
        genesis: "Source | None" = None,  # noqa: UP037
        timeout_s: float = TIMEOUT_S,
        retry_s: float = RETRY_S,
        ca_file: str | os.PathLike[str] | None = None,
    ) -> None:
        """Validate the arguments without connecting."""
        super().__init__(url, token, genesis=genesis, timeout_s=timeout_s, retry_s=retry_s)
        if url is None and ca_file is None:
            ca_file = os.environ.get("LEDGERCTL_CA_FILE")
        self._http = BlockingHttp(self._token, timeout_s=timeout_s, ca_file=ca_file)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close all open connections. The client remains usable."""
        self._http.close()

    # -- records in ------------------------------------------------------------------------------------------------

    def submit(self, records: Iterable[Any], *, path: str = RECORDS_PATH, progress: bool = False) -> list[SubmitResult]:
        """Submit any number of records.

        Args:
            records: Dictionaries or ``CallRecord`` objects, ``{"record": ..., "private": ...}`` pairs, or Kamailio
                CDRs.
            path: The API route; use ``/v1/ingest/kamailio`` for CDRs.
            progress: Print a running count once a second.

        Returns:
            The result for each record, in order.

        Raises:
            NodeError: The nodes could not accept the records. The error's ``handed`` has the results so far. It is safe
                to resubmit everything, because the ledger counts each record once.
        """
        handed: list[SubmitResult] = []
        line = ProgressLine(records, is_shown=progress)
        try:
            for result in self.submit_each(records, path=path):
                handed.append(result)
                line.update(len(handed))
        except LedgerdError as error:
            error.handed = tuple(handed)
            raise
        finally:
            line.finish(len(handed))
        return handed

    def submit_each(self, records: Iterable[Any], *, path: str = RECORDS_PATH) -> Iterator[SubmitResult]:
        """Submit records like ``submit``, but in constant memory.

        Args:
            records: Dictionaries or ``CallRecord`` objects, ``{"record": ..., "private": ...}`` pairs, or Kamailio
                CDRs.
            path: The API route; use ``/v1/ingest/kamailio`` for CDRs.

        Yields:
            The result for each record, as soon as it is known.

        Raises:
            NodeError: The request was rejected, or no node responded.
        """
        for group in split_batches(encode_records(records, path)):
            yield from self._run(submit_batch(self._nodes, group, path))

    def submit_transaction(self, raw: bytes) -> dict[str, Any]:
        """Submit a signed transaction.

        Args:
            raw: The encoded transaction.

        Returns:
            The node's response.

        Raises:
            NodeError: The request was rejected, or no node responded.
        """
        return self._run(self._submit_transaction(raw))

    def submit_transactions(self, raws: Sequence[bytes]) -> list[dict[str, Any]]:
        """Submit any number of signed transactions.

        Args:
            raws: The encoded transactions.

        Returns:
            The result for each, in order: ``outcome``, plus ``problem`` if it was rejected.

        Raises:
            NodeError: A whole request was rejected, or no node responded.
        """
        return self._run(self._submit_transactions(raws))

    def wait_for(self, handed: SubmitResult, state: str = "final", *, timeout_s: float | None = None) -> State:
        """Wait until a submitted record reaches ``state`` or can no longer change state.

        Args:
            handed: The record's result from ``submit``.
            state: The state to wait for.
            timeout_s: Return the current state after this many seconds, instead of raising an error.

        Returns:
            The record's state.

        Raises:
            WaitTimeout: ``timeout_s`` was not given and 30 seconds have passed.
        """
        return self.wait_for_all([handed], state, timeout_s=timeout_s)[0]

    def wait_for_all(
        self, handed: Iterable[SubmitResult], state: str = "final", *, timeout_s: float | None = None
    ) -> list[State]:
        """Wait for any number of submitted records, like ``wait_for``.

        Args:
            handed: The results from ``submit``.
            state: The state to wait for.
            timeout_s: Return the current state after this many seconds, instead of raising an error.

        Returns:
            Each record's state, in order.

        Raises:
            WaitTimeout: ``timeout_s`` was not given and 30 seconds have passed.
        """
        return self._run(self._wait_for_all(handed, state, timeout_s))

    # -- the chain out ---------------------------------------------------------------------------------------------

    def records(self, *, limit: int | None = None, **filters: Unpack[Filters]) -> Iterator[FoundRecord]:
        """Search the records that were final at the time of the first request.

        Args:
            limit: The maximum number of records; by default, all.
            **filters: Conditions that every record must match; see docs/settle/records.md, "Filters".

        Yields:
            Matching records, by default the newest call first.

        Raises:
            NodeError: The request was rejected, or no node responded.
            WrongArgument: A filter or the limit is invalid.
        """
        return self._iterate(RecordPages(self._nodes, filters, limit))

    def _iterate(self, pages: RecordPages) -> Iterator[FoundRecord]:
        while not pages.is_over:
            yield from self._run(pages.next_page())

    def follow_records(self, *, after: str | int | None = None) -> Iterator[FollowedRecord]:
        """Follow the final records that count indefinitely, in the chain's order. Duplicates are left out.

        Each record arrives once, even across lost connections, node restarts and changes of node.

        Args:
            after: The ``cursor`` of the last record already processed, the height of a block, or ``"now"``. By default,
                start with the chain's first record.

        Yields:
            Records, each with its ``cursor``. A user's own record of a call has ``is_user_record``.

        Raises:
            NotFound: No node has the next block, because they joined from later snapshots.
            NodeError: The request was rejected, or no node responded at the start.
        """
        stream = RecordStream(self._nodes, after, self._timeout_s)
        while True:
            yield from self._run(stream.next_page())

    def find(
        self, *, number: str = "", call_id: str = "", from_: Moment | None = None, until: Moment | None = None
    ) -> list[RecordAnswer]:
        """Find your own calls by phone number or Call-ID. Requires a token with the ``private`` role.

        Args:
            number: A phone number, in any format.
            call_id: A SIP Call-ID.
            from_: The start of the period to search.
            until: The end of the period to search.

        Returns:
            The newest matching records, at most 50, with their private fields.

        Raises:
            NodeError: The request was rejected, or no node responded.
        """
        return self._run(self._find(number, call_id, {"from_": from_, "until": until}))

    def level_causes(
        self, level: str, *, from_: date | str | None = None, to: date | str | None = None
    ) -> dict[str, Any]:
        """Rank your gateways, sources, prefixes, codecs and hours by their bad calls. Requires the ``private`` role.

        Args:
            level: The name of a service level.
            from_: The first day (UTC); by default, the first of the last day's month.
            to: The last day, which is included; by default, today.

        Returns:
            The totals, the ``days`` and the ``rankings``, as in the ``causes`` of ``GET /v1/levels/why``.

        Raises:
            NodeError: The request was rejected, or no node responded.
        """
        return self._run(self._level_causes(level, from_, to))

    def pairs(
        self, member: str | None = None, *, from_: date | str | None = None, to: date | str | None = None
    ) -> dict[str, Any]:
        """Count how your records of calls compare with your partners'. Requires the ``private`` role.

        Args:
            member: Only the calls with this member.
            from_: The first day (UTC); by default, six days before the last.
            to: The last day, which is included; by default, today.

        Returns:
            The ``summary`` of ``GET /v1/pairs``, with the counts of each of the ``partners``.

        Raises:
            NodeError: The request was rejected, or no node responded.
        """
        return self._run(self._pairs(member, from_, to))

    def paired_calls(
        self, member: str, day: date | str, *, kind: str | None = None, limit: int | None = None
    ) -> list[dict[str, Any]]:
        """List a day's calls with a member, each with both records. Requires the ``private`` role.

        Args:
            member: The other member.
            day: The day (UTC) on which the calls were set up.
            kind: Only the calls of one count, such as ``differing`` or ``their_side``.
            limit: The most calls to return; by default, all.

        Raises:
            NodeError: The request was rejected, or no node responded.
        """
        return self._run(self._paired_calls(member, day, kind, limit))

    def record_pairs(self, tx_id: str, index: int) -> list[dict[str, Any]]:
        """Find the other member's record of a call; a transit call has two. Requires the ``private`` role.

        Args:
            tx_id: The transaction of either member's record.
            index: The record's position in that transaction.

        Raises:
            NodeError: The request was rejected, or no node responded.
        """
        return self._run(self._record_pairs(tx_id, index))

    def record(self, tx_id: str, index: int) -> RecordAnswer:
        """Fetch one record.

        Args:
            tx_id: The ID of the record's transaction.
            index: The record's index in that transaction.

        Returns:
            The record and its status.

        Raises:
            NodeError: The request was rejected, or no node responded.
        """
        return self._run(self._record(tx_id, index))

    def receipt(self, tx_id: str, index: int, *, reveal: str | Sequence[str] = ()) -> "Receipt":  # noqa: UP037
        """Fetch a final record's receipt and verify it against the genesis file.

        Args:
            tx_id: The ID of the record's transaction.
            index: The record's index in that transaction.
            reveal: Private fields to include, such as ``caller``, or ``all``. Requires the ``private`` role.

        Returns:
            The verified receipt, which proves that the record is on the chain.

        Raises:
            NotFound: The record is unknown or not yet final.
            InvalidReceipt: Verification failed.
            WrongArgument: The client has no genesis file.
        """
        return self._run(self._receipt(tx_id, index, reveal))

    def events(self, *, after: int | None = None) -> Iterator[dict[str, Any]]:
        """Follow the chain indefinitely: new and final blocks, dropped transactions and faulty producers.

        Each final block arrives once and in order, even across lost connections and node restarts.

        Args:
            after: The height of the last final block already processed; by default, start with the next one.

        Yields:
            Events, with their type in the ``event`` key; see docs/develop/api.md, "Events".

        Raises:
            NodeError: No node responded at the start.
        """
        follower = EventFollower(self._nodes, after)
        while True:
            url = self._run(follower.wait_for_node())
            try:
                with self._http.lines(url, EVENTS, SILENCE_S) as lines:
                    for height in self._run(follower.missed_heights()):
                        yield self._run(follower.final_event_at(height))
                    for line in lines:
                        for event in follower.process_stream_line(line):
                            yield (self._run(follower.final_event_at(event)) if isinstance(event, int) else event)
            except (NoAnswer, Busy) as fault:
                follower.handle_lost_stream(fault)

    # -- anything else ---------------------------------------------------------------------------------------------

    def get(self, path: str) -> Any:
        """Send a GET request.

        Args:
            path: The API route, e.g. ``/v1/head``.

        Returns:
            The decoded JSON response.

        Raises:
            NodeError: The request was rejected, or no node responded.
        """
        return self._run(self._get(path))

    def get_bytes(self, path: str, *, bytes_max: int = RESPONSE_BYTES_MAX) -> bytes:
        """Send a GET request without decoding the response.

        Args:
            path: The API route, e.g. ``/v1/head``.
            bytes_max: The maximum size of the response body.

        Returns:
            The response body.

        Raises:
            NodeError: The request was rejected, or no node responded.
        """
        return self._run(self._get_bytes(path, bytes_max))

    def get_response(self, path: str, *, bytes_max: int = RESPONSE_BYTES_MAX) -> tuple[int, bytes]:
        """Send a GET request without retrying.

        Args:
            path: The API route, e.g. ``/v1/head``.
            bytes_max: The maximum size of the response body.

        Returns:
            The HTTP status and body, even for an error status.

        Raises:
            NoAnswer: No node responded.
        """
        return self._run(self._get_response(path, bytes_max))

    def post(self, path: str, body: bytes, *, content_type: str = "application/json") -> Any:
        """Send a POST request.

        Args:
            path: The API route.
            body: The request body.
            content_type: The media type of the body.

        Returns:
            The decoded JSON response.

        Raises:
            NodeError: The request was rejected, or no node responded.
        """
        return self._run(self._post(path, body, content_type))

    def is_ready(self) -> bool:
        """Return whether at least one node responds."""
        return self._run(self._is_ready())

    def _send(self, url: str, request: Request) -> Answer:
        """Return the answer to one request. Raises NoAnswer."""
        return self._http.ask(url, request)

    def _run[T](self, steps: Steps[T]) -> T:
        """Run an operation: send the requests that ``steps`` yields, and return its result."""
        try:
            step = next(steps)
            while True:
                if isinstance(step, Wait):
                    time.sleep(step.seconds)
                    step = next(steps)
                    continue
                try:
                    answer = self._send(step.url, step.request)
                except NoAnswer as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(answer)
        except StopIteration as done:
            result: T = done.value
            return result
