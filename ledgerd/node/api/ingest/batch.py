"""Stores the records of one request, which may be a hundred thousand, and reports the result of each.

Source: docs/develop/api.md, "Batches".
"""

import asyncio
import io
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Final, NamedTuple

import msgspec
from aiohttp import web

from ledger.errors import EncodingError, LedgerError
from ledger.transaction import ITEMS_MAX
from ledgerd.base.http.errors import Overloaded, SomeRecordsRefused, TooLarge, problem_of, status_of
from ledgerd.base.http.json_responses import json_response, problem_response
from ledgerd.base.runtime.logs import log_refusal
from ledgerd.base.schemas import submissions as schemas
from ledgerd.base.tables.encodings import decode_file
from ledgerd.cdr.files.document_reader import BEGIN_BYTES, read_documents
from ledgerd.cdr.invalid_record_limit import has_too_many_invalid, too_many_invalid_error
from ledgerd.cdr.platforms.base import decode_json
from ledgerd.cdr.platforms.json_text import has_object_per_line, split_json_objects
from ledgerd.cdr.platforms.kamailio.adapter import KamailioAdapter
from ledgerd.node.api.record_submitter import IncomingRecord, Outcome, RecordStore, StoredRecordResult

WHOLE_BODY_BYTES_MAX: Final = 4 * 1024 * 1024
"""Larger bodies are parsed one document at a time, because the whole body would take ten times its size when decoded.
"""
RESULTS_MAX: Final = ITEMS_MAX
"""Maximum number of documents for which the response has a result each. For more, it lists only refused ones."""
STEP_S: Final = 0.003
"""Time after which parsing pauses, so that the node can process blocks and votes in between."""
PARSED_TOGETHER: Final = 250
"""The number of documents that are converted together. For CDRs, each such group waits for the builder's thread."""
OVERLOAD_WAIT_S: Final = 60.0
"""How long a request waits until the node is no longer overloaded, if its first records are already on disk."""
OVERLOAD_RETRY_S: Final = 0.5
"""Interval of the attempts while a request waits for an overloaded node."""


class BatchDocument(NamedTuple):
    """A document in the body of a request."""

    document: object
    """The decoded document, or the error if it cannot be decoded."""
    line: int = 0


Parsed = IncomingRecord | LedgerError | None
"""The record of a document, or its error; None if it needs no record."""
ParseRecords = Callable[[Sequence[object]], Awaitable[Sequence[Parsed]]]
"""Converts decoded documents to records."""


def parse_each(parse: Callable[[object], IncomingRecord]) -> ParseRecords:
    """Return the ``ParseRecords`` for a function that converts one document, and raises LedgerError."""

    def parse_or_fail(document: object) -> Parsed:
        try:
            return parse(document)
        except LedgerError as error:
            return error

    async def parse_all(documents: Sequence[object]) -> list[Parsed]:
        return [parse_or_fail(document) async for document in _with_pauses(documents)]

    return parse_all


async def _with_pauses[T](items: Iterable[T]) -> AsyncIterator[T]:
    """Yield items, and pause whenever producing and using them has taken STEP_S."""
    until_s = time.monotonic() + STEP_S
    for item in items:
        yield item
        if time.monotonic() > until_s:
            await asyncio.sleep(0)
            until_s = time.monotonic() + STEP_S


@dataclass(slots=True)
class _DocumentResults:
    """The results of the documents processed so far."""

    outcomes: list[Outcome | None] = field(default_factory=list)
    """Results of the first documents, at most RESULTS_MAX + 1. None if one needs no record."""
    refused: list[schemas.Refusal] = field(default_factory=list)
    """The first refused documents, each with its position and error."""
    kept_count: int = 0
    refused_count: int = 0
    skipped_count: int = 0
    is_any_new: bool = False
    is_any_waiting: bool = False
    first_error: LedgerError | None = None

    def add(self, outcome: Outcome | None, line: int) -> None:
        """Add the result of the next document. line: its first line in the body, if known."""
        if outcome is None:
            self.skipped_count += 1
        elif isinstance(outcome, LedgerError):
            log_refusal("api", "record refused", outcome)
            self.first_error = self.first_error or outcome
            self.refused_count += 1
            if len(self.refused) < RESULTS_MAX:
                problem = msgspec.to_builtins(problem_of(outcome))
                self.refused.append(schemas.Refusal(entry=self.count, line=line, **problem))
        else:
            self.kept_count += 1
            self.is_any_new |= outcome.is_new
            self.is_any_waiting |= outcome.is_waiting
        if len(self.outcomes) <= RESULTS_MAX:
            self.outcomes.append(outcome)

    @property
    def count(self) -> int:
        """Return the number of documents processed."""
        return self.kept_count + self.refused_count + self.skipped_count


def split_records(body: bytes) -> tuple[Iterator[BatchDocument], bool]:
    """Return the JSON documents in a body, and whether there may be several: an array, or one document per line.

    Raises EncodingError if the body is empty or not JSON.
    """
    return _decode_short_body(body) or (_json_documents(body), True)


def split_kamailio_cdrs(body: bytes) -> tuple[Iterator[BatchDocument], bool]:
    """Return the Kamailio CDRs in a body, and whether there may be several."""
    return _decode_short_body(body) or (_kamailio_documents(body), True)


def _decode_short_body(body: bytes) -> tuple[Iterator[BatchDocument], bool] | None:
    """Return the documents of a short JSON body, and whether there may be several.

    Return None for a long or invalid body, which is parsed piece by piece.
    """
    if len(body) > WHOLE_BODY_BYTES_MAX:
        return None
    try:
        value = msgspec.json.decode(body)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError, ValueError:
        return None
    if not isinstance(value, list):
        return iter([BatchDocument(value)]), False
    return (BatchDocument(document) for document in value), True


def _json_documents(body: bytes) -> Iterator[BatchDocument]:
    text = decode_file(body)
    for element in split_json_objects(text, by_lines=has_object_per_line(text[:BEGIN_BYTES])):
        yield _decode_document(element.text, element.line)


def _kamailio_documents(body: bytes) -> Iterator[BatchDocument]:
    for piece in read_documents(KamailioAdapter(), io.BytesIO(body).read):
        for document in piece.found:
            yield _decode_document(document.document, document.line)


def _decode_document(document: bytes, line: int) -> BatchDocument:
    try:
        return BatchDocument(decode_json(document), line)
    except EncodingError as error:
        return BatchDocument(error, line)


async def store_documents(
    ingest: RecordStore, entries: Iterator[BatchDocument], parse: ParseRecords, *, is_array: bool
) -> web.Response:
    """Check and store each document, and return the response. An invalid document does not affect the others."""
    results = _DocumentResults()
    while True:
        parsed = await _parse_next(entries, parse)
        if not parsed:
            break
        valid = results.kept_count
        invalid = results.refused_count
        if has_too_many_invalid(valid=valid, invalid=invalid):
            error = too_many_invalid_error(TooLarge, valid=valid, invalid=invalid)
            return problem_response(error, kept=valid, refused_count=invalid, refused=results.refused)
        incoming = [record for record, _ in parsed if isinstance(record, IncomingRecord)]
        stored = iter(await _store(ingest, incoming, is_first=not results.count) if incoming else [])
        for record, line in parsed:
            results.add(next(stored) if isinstance(record, IncomingRecord) else record, line)
    if not results.count:
        raise EncodingError("contains no records", where="body", expected="an object, or an array of objects")
    return _batch_response(results, is_array=is_array or results.count > 1 or results.skipped_count > 0)


async def _parse_next(entries: Iterator[BatchDocument], parse: ParseRecords) -> list[tuple[Parsed, int]]:
    """Return the next documents, at most as many as fit into a transaction, each parsed and with its line."""
    records: list[tuple[Parsed, int]] = []
    while len(records) < ITEMS_MAX:
        chunk = [entry async for entry in _with_pauses(islice(entries, min(PARSED_TOGETHER, ITEMS_MAX - len(records))))]
        if not chunk:
            break
        parsed = iter(await parse([document for document, _ in chunk if not isinstance(document, LedgerError)]))
        records += [(document if isinstance(document, LedgerError) else next(parsed), line) for document, line in chunk]
        if len(chunk) == PARSED_TOGETHER:
            await asyncio.sleep(0)
    return records


async def _store(ingest: RecordStore, incoming: Sequence[IncomingRecord], *, is_first: bool) -> list[Outcome]:
    """Store records. If earlier ones of the same request are on disk, wait while the node is overloaded.

    Raises the same errors as ``RecordSubmitter.store``.
    """
    until_s = time.monotonic() + (0 if is_first else OVERLOAD_WAIT_S)
    while True:
        try:
            return await ingest.store(incoming)
        except LedgerError as error:
            if error.code != Overloaded.code or time.monotonic() >= until_s:
                raise
            await asyncio.sleep(OVERLOAD_RETRY_S)


def _batch_response(batch: _DocumentResults, *, is_array: bool) -> web.Response:
    """Return the response to a request. Its status is a success only if all documents are on disk."""
    status = 202 if batch.is_any_waiting else 201 if batch.is_any_new else 200
    error = batch.first_error
    if not is_array:
        if error is not None:
            return problem_response(error)
        (outcome,) = batch.outcomes
        assert isinstance(outcome, StoredRecordResult)
        result = _stored_view(outcome)
        headers = {"Location": result.url} if result.status == 201 else None
        return json_response(result, status=result.status, headers=headers)
    is_long = batch.count > RESULTS_MAX
    counts = schemas.RecordCounts(batch.kept_count, batch.refused_count, batch.refused)
    if error is None and is_long:
        return json_response(counts, status=status)
    if error is None:
        stored = [_stored_view(outcome) for outcome in batch.outcomes if not isinstance(outcome, LedgerError)]
        return json_response(schemas.RecordResults(stored), status=status)
    if batch.count > 1:
        others = "the rest were stored" if batch.kept_count else "nothing was stored"
        error = SomeRecordsRefused(
            f"{batch.refused_count} of {batch.count} records were rejected; {others}",
            hint='Fix the records listed in the "refused" field and resubmit. Duplicates are ignored',
        )
    results = [
        refused_view(outcome) if isinstance(outcome, LedgerError) else _stored_view(outcome)
        for outcome in batch.outcomes
    ]
    return problem_response(error, **msgspec.structs.asdict(counts), results=msgspec.UNSET if is_long else results)


def _stored_view(outcome: StoredRecordResult | None) -> schemas.RecordResult:
    if outcome is None:
        # Senders find each document's result by its position.
        return schemas.RecordResult(
            status=200, outcome="skipped", record_key="", tx_id="", index=0, url="", warnings=[]
        )
    return schemas.RecordResult(
        status=202 if not outcome.tx_id else 201 if outcome.is_new else 200,
        outcome="stored" if outcome.is_new else "already stored",
        record_key=outcome.record_key.hex(),
        tx_id=outcome.tx_id.hex(),
        index=outcome.index,
        url=f"/v1/records/{outcome.tx_id.hex()}/{outcome.index}" if outcome.tx_id else "",
        warnings=list(outcome.warnings),
    )


def refused_view(error: LedgerError) -> schemas.Refused:
    """Return the result for an item of a batch that was rejected."""
    return schemas.Refused(status_of(error), "refused", problem_of(error))
