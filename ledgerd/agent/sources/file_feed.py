"""Imports CDRs from a file or pipe: over HTTP into a running agent, or directly into the spool of a stopped one.

The result has the number of CDRs that were stored on disk, that are unreadable, and that were not sent.

Source: docs/connect/agent.md, "Submit files manually".
"""

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, Protocol

import msgspec

from ledger.errors import ConfigError, EncodingError, LedgerError, StoreError
from ledgerd.agent.dead_letters.queue import DeadLetterQueue, dead_letter_event
from ledgerd.agent.sources.sensitive_documents import empty_if_sensitive, remove_sensitive_parties
from ledgerd.agent.sources.spooler import describe_fault, validate_document
from ledgerd.agent.spool.spool import Spool
from ledgerd.cdr.files.document_reader import DocumentChunk, gunzip_reader, read_documents
from ledgerd.cdr.invalid_record_limit import has_too_many_invalid, too_many_invalid_error
from ledgerd.cdr.platforms.base import Adapter
from ledgerd.client.blocking_http import BlockingHttp
from ledgerd.client.connection_errors import NOT_TRUSTED
from ledgerd.client.errors import NoAnswer, WrongArgument
from ledgerd.client.node_requests import Request
from ledgerd.client.nodes import base_url
from ledgerd.records.sensitive_calls import NO_LIST, SensitiveCallDetector

RETRY_TIMEOUT_S: Final = 30.0
"""How long posts are retried if the agent's disk is slow or full, or the agent restarts."""
PAUSE_S: Final = 1.0
RESPONSE_TIMEOUT_S: Final = 60.0
ANSWER_BYTES_MAX: Final = 4 * 1024 * 1024
FAULTS_NAMED_MAX: Final = 20
RETRYABLE_STATUSES: Final = frozenset({0, 408, 429, 500, 502, 503, 504, 507})
"""HTTP statuses after which a post is sent again; 0 stands for no answer."""


@dataclass(slots=True)
class FeedResult:
    """The number of stored, unreadable and unsent CDRs of one file."""

    kept: int = 0
    """The number of CDRs stored on the agent's disk."""
    dead: int = 0
    """The number of unreadable CDRs, which are dead letters or were rejected by the agent."""
    left: int = 0
    """The number of CDRs that were not stored, so that only their source has them."""
    left_out: int = 0
    """The number of rows that are not calls, such as totals."""
    faults: list[str] = field(default_factory=list)
    """The first reasons why CDRs cannot be read."""
    failure: str = ""
    """The reason why CDRs were not stored; empty if all were."""

    @property
    def is_all_kept(self) -> bool:
        """Return whether every CDR could be read and was stored."""
        return not (self.dead or self.left or self.failure)

    def add_fault(self, fault: str) -> None:
        """Count a CDR that cannot be read, and keep the reason."""
        self.dead += 1
        if len(self.faults) < FAULTS_NAMED_MAX:
            self.faults.append(fault)


class Sink(Protocol):
    """A destination for imported CDRs: a running agent, or the spool of a stopped one."""

    def put(self, chunk: DocumentChunk, outcome: FeedResult) -> None:
        """Store a chunk of documents, and count the results. Raises StoreError if no more can be stored."""


def feed(adapter: Adapter, read: Callable[[int], bytes], sink: Sink) -> FeedResult:
    """Send all CDRs that ``read`` returns to ``sink``, and return how many were stored.

    If the sink fails, the rest is still read, to count the remaining CDRs. Raises EncodingError, before anything is
    stored, if the file is not one of the platform's.
    """
    outcome = FeedResult()
    chunks = read_documents(adapter, gunzip_reader(read))
    while (chunk := _next_chunk(chunks, outcome)) is not None:
        if has_too_many_invalid(valid=outcome.kept, invalid=outcome.dead):
            outcome.failure = too_many_invalid_error(EncodingError, valid=outcome.kept, invalid=outcome.dead).what
            break
        outcome.left_out += len(chunk.left_out)
        if outcome.failure:
            outcome.left += len(chunk.found)
            continue
        before = outcome.kept + outcome.dead
        try:
            sink.put(chunk, outcome)
        except StoreError as error:
            outcome.failure = error.sentence()
            outcome.left += len(chunk.found) - (outcome.kept + outcome.dead - before)
    return outcome


def _next_chunk(chunks: Iterator[DocumentChunk], outcome: FeedResult) -> DocumentChunk | None:
    """Return the next chunk; None at the end, or if the rest of a compressed file is damaged."""
    try:
        return next(chunks, None)
    except EncodingError as error:
        if not outcome.kept + outcome.dead + outcome.left:
            raise
        outcome.failure = outcome.failure or error.sentence()
        return None


class SpoolSink:
    """Writes CDRs to the spool of a stopped agent."""

    def __init__(
        self,
        adapter: Adapter,
        spool: Spool,
        dead: DeadLetterQueue,
        *,
        now_ms: Callable[[], int],
        sensitive: SensitiveCallDetector = NO_LIST,
    ) -> None:
        self._adapter = adapter
        self._sensitive = sensitive
        self._spool = spool
        self._dead = dead
        self._now_ms = now_ms

    def put(self, chunk: DocumentChunk, outcome: FeedResult) -> None:
        """Write valid documents to the spool with one sync, and the others to the dead letters."""
        kind = int(self._adapter.kind)
        now_ms = self._now_ms()
        sensitive = self._sensitive
        adapter = self._adapter
        judged = [remove_sensitive_parties(sensitive, adapter, validate_document(adapter, one)) for one in chunk.found]
        good = [(kind, one.document) for one in judged if one.fault is None]
        bad = [
            (empty_if_sensitive(sensitive, one.document), describe_fault(one.fault, one.line))
            for one in judged
            if one.fault is not None
        ]
        if good:
            self._spool.append(good, time_ms=now_ms)
            outcome.kept += len(good)
        if bad:
            self._dead.add(
                [
                    dead_letter_event(document, kind=kind, stage="intake", reason=reason, time_ms=now_ms)
                    for document, reason in bad
                ]
            )
            for _, reason in bad:
                outcome.add_fault(reason)


class AgentAnswer(NamedTuple):
    """The HTTP answer of an agent."""

    status: int
    """The HTTP status; 0 if nothing answered."""
    body: bytes
    is_trusted: bool = True
    """Whether the agent's certificate is trusted. If not, trying again does not help."""


Post = Callable[[bytes, str], AgentAnswer]
"""Posts a body of the given Content-Type. Raises nothing."""


class HttpSink:
    """Sends CDRs to a running agent over HTTP."""

    def __init__(
        self,
        adapter: Adapter,
        post: Post,
        *,
        steady_s: Callable[[], float] = time.monotonic,
        pause: Callable[[float], None] = time.sleep,
    ) -> None:
        self._media_type = adapter.media_type
        self._post = post
        self._steady_s = steady_s
        self._pause = pause

    def put(self, chunk: DocumentChunk, outcome: FeedResult) -> None:
        """Post a chunk, and retry until the agent accepts or rejects it. Raises StoreError if it never does."""
        if not chunk.found:
            return
        patient_until_s = self._steady_s() + RETRY_TIMEOUT_S
        while True:
            answered = self._post(chunk.body, self._media_type)
            if answered.status not in RETRYABLE_STATUSES or not answered.is_trusted:
                break
            if self._steady_s() >= patient_until_s:
                raise StoreError(f"the agent is temporarily unable to accept records: {_answer_text(answered)}")
            self._pause(PAUSE_S)
        if answered.status not in {202, 400, 413, 422}:
            raise StoreError(f"the agent rejected the request: {_answer_text(answered)}")
        refused = _refusal_reasons(answered, chunk)
        outcome.kept += len(chunk.found) - len(refused)
        for reason in refused:
            outcome.add_fault(reason)


def _refusal_reasons(answered: AgentAnswer, chunk: DocumentChunk) -> list[str]:
    """Return the reason for each document of a chunk that an agent rejected."""
    if answered.status == 202:
        return []
    document = _decode_answer(answered)
    refused = document.get("refused")
    count = document.get("refused_count")
    if not isinstance(refused, list) or not isinstance(count, int):
        return [f"line {one.line}: {_answer_text(answered)}" for one in chunk.found]
    faults = [
        f"line {chunk.found[entry - 1].line}: {problem.get('detail', 'refused')}"
        for problem in refused
        if isinstance(problem, dict) and 1 <= (entry := int(problem.get("entry", 0))) <= len(chunk.found)
    ]
    return faults + ["refused"] * (min(count, len(chunk.found)) - len(faults))


def _decode_answer(answered: AgentAnswer) -> dict[str, Any]:
    try:
        return msgspec.json.decode(answered.body, type=dict[str, Any])
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        return {}


def _answer_text(answered: AgentAnswer) -> str:
    """Return an agent's answer as text for an error message."""
    if answered.status == 0:
        return answered.body.decode("utf-8", "replace")
    return f"HTTP {answered.status}: {_decode_answer(answered).get('detail', 'no reason given')}"


class AgentConnection:
    """A connection to an agent; call it to post CDRs."""

    def __init__(self, url: str, source: str, token: str) -> None:
        """url: ``http://HOST:PORT``. source: the name of the adapter that reads the CDRs. Raises ConfigError."""
        try:
            self._url = base_url(url)
        except WrongArgument as error:
            raise ConfigError("invalid agent URL", where="--url", expected=error.expected, actual=url) from None
        self._path = f"/v1/ingest/{source}"
        self._http = BlockingHttp(token, timeout_s=RESPONSE_TIMEOUT_S)

    def __call__(self, body: bytes, media_type: str) -> AgentAnswer:
        """Post CDRs. media_type: their Content-Type."""
        try:
            # A node then answers as an agent does.
            request = Request(self._path, body, media_type, ANSWER_BYTES_MAX, prefer="respond-async")
            answer = self._http.ask(self._url, request)
        except NoAnswer as error:
            is_trusted = not error.what.startswith(NOT_TRUSTED)
            return AgentAnswer(0, f"{self._url}: {error.reason}".encode("utf-8", "replace"), is_trusted=is_trusted)
        return AgentAnswer(answer.status, answer.body)

    def close(self) -> None:
        """Close the connection."""
        self._http.close()


class IncompleteFeed(LedgerError):
    """Some CDRs of a file were not stored, or cannot be read."""

    code = "not-all-kept"


def feed_error(outcome: FeedResult) -> IncompleteFeed | None:
    """Return the error for CDRs that were not stored or cannot be read; None if there are none."""
    if outcome.is_all_kept:
        return None
    count = outcome.kept + outcome.dead + outcome.left
    parts = []
    if outcome.dead:
        parts.append(f"{outcome.dead:,} are invalid and became dead letters")
    if outcome.left or outcome.failure:
        left = f"{outcome.left:,} were" if outcome.left else "the rest were"
        parts.append(f"{left} not submitted: {outcome.failure}")
    is_over = not (outcome.left or outcome.failure)
    hint = "See ledgerctl dead list" if is_over else "Resubmit the whole file: no call is counted twice"
    return IncompleteFeed(
        f"{outcome.kept:,} of {count:,} records were stored; {'; '.join(parts)}", where="standard input", hint=hint
    )
