"""Accepts CDRs: stores each one on disk, in the spool or as a dead letter, or tells the sender to keep it.

Source: docs/connect/agent.md, "HTTP responses".
"""

import asyncio
import io
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import compress
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from ledger.errors import EncodingError, LedgerError, StoreError, StoreFull
from ledgerd.agent.dead_letters.waiting_cdrs import Answers, Waiting, call_in
from ledgerd.agent.sources.figure_monitor import FigureMonitor
from ledgerd.agent.sources.senders import Senders
from ledgerd.agent.sources.sensitive_documents import remove_sensitive_parties
from ledgerd.agent.spool.spool import DISK_FULL_HINT
from ledgerd.agent.spool.writer import SpoolWriter
from ledgerd.base.tables.encodings import BYTE_ORDER_MARK, decode_file
from ledgerd.cdr.files.document_reader import GZIP_MAGIC, gunzip_body, read_documents
from ledgerd.cdr.invalid_record_limit import check_line_count, check_skipped_rows, has_too_many_invalid
from ledgerd.cdr.platforms.base import DOCUMENT_BYTES_MAX, Adapter, FoundDocument
from ledgerd.cdr.platforms.kamailio.tolerant import MISSPELLING
from ledgerd.cdr.platforms.parsed_calls import SourceCall, encode_call
from ledgerd.records.sensitive_calls import NO_LIST, SensitiveCallDetector

TURN_RECORDS: Final = 50
"""The most documents of a post that is processed at once, without a task of its own."""
TIME_SLICE_S: Final = 0.002
"""How long a longer post is processed before other requests have their turn."""
BATCH_RECORDS: Final = 1000
"""A post with up to so many documents is stored completely or not at all; a longer one is stored in batches."""
PLAIN_BYTES_MAX: Final = 2 * 1024 * 1024
"""The longest body that is read as a whole; longer ones are read in parts."""
BLANKS: Final = BYTE_ORDER_MARK + b" \t\r\n"
"""The byte order mark and white space, which may precede a JSON array."""
REFUSALS_MAX: Final = 1000
"""The most rejected documents that the answer to a post lists. All of them are stored as dead letters."""
WARNINGS_MAX: Final = 10
"""The most warnings in the answer to a post: if a platform is configured wrongly, all its CDRs have the same one."""
CORRECTION: Final = "a corrected CDR received within five minutes will replace this one"
DEAD_BODY_BYTES_MAX: Final = 4 * 1024 * 1024
"""The longest invalid body that is stored as a dead letter. Longer ones are only rejected."""
KEPT_OF_TOO_LONG_BYTES: Final = 16 * 1024
"""How much of a CDR over the limit is stored as a dead letter. A short gzip body may contain one of 64 MiB."""

AddNewDeadLetters = Callable[[int, list[tuple[bytes, str]]], Awaitable[None]]
"""Stores documents of one kind as dead letters, each with the reason; they are on disk on return. Raises StoreError."""
RowFilter = Callable[[Adapter, Sequence[FoundDocument]], Awaitable[list[bool]]]
"""Returns whether to store each validated row of an adapter that ``depends_on_options``. Raises StoreError."""


def validate_document(adapter: Adapter, one: FoundDocument) -> FoundDocument:
    """Return a document with its parsed form, or with the reason why the adapter cannot read it."""
    if one.fault is not None or one.source is not None:
        return one
    if len(one.document) > DOCUMENT_BYTES_MAX:
        expected = f"at most {DOCUMENT_BYTES_MAX} bytes"
        actual = f"{len(one.document)} bytes"
        return one._replace(fault=EncodingError("the CDR is too long", where="cdr", expected=expected, actual=actual))
    try:
        source = adapter.validate_or_parse(one.document)
    except LedgerError as error:
        # Its traceback would keep the whole post in a reference cycle, which an idle process never collects.
        error.__context__ = error.__cause__ = None
        return one._replace(fault=error.with_traceback(None))
    return FoundDocument(one.document, None, one.line, source, one.prepared)


def find_fault(adapter: Adapter, document: bytes) -> LedgerError | None:
    """Return why an adapter cannot read a document, None if it can."""
    return validate_document(adapter, FoundDocument(document)).fault


def describe_fault(fault: LedgerError, line: int) -> str:
    """Return a fault as text, with the line of the document."""
    return f"line {line}: {fault.sentence()}" if line and not isinstance(fault, Waiting) else fault.sentence()


class IntakeWarning(NamedTuple):
    """Something that is probably wrong with a document that was stored."""

    entry: int
    """The number of the document in the post, from 1."""
    text: str


def missing_party_warnings(found: Sequence[FoundDocument], before: int = 0) -> list[IntakeWarning]:
    """Return warnings for the first calls without a caller or callee, or that have to wait.

    before: how many documents of the same post came before ``found``.
    """
    warnings = []
    for entry, one in enumerate(found, before + 1):
        call = one.source
        if isinstance(one.fault, Waiting):
            warnings.append(IntakeWarning(entry, one.fault.sentence()))
        elif one.fault is None and isinstance(call, SourceCall) and call.stream is None:
            if call.caller and call.callee and not call.notes:
                continue
            missing = [side for side, party in (("caller", call.caller), ("callee", call.callee)) if not party]
            texts = [f"no {' and no '.join(missing)}"] if missing else []
            texts += (note for note in call.notes if note.endswith(MISSPELLING))
            texts += [CORRECTION] if missing and call.is_mistyped else []
            if texts:
                warnings.append(IntakeWarning(entry, "; ".join(texts)))
    return warnings[:WARNINGS_MAX]


class Refusal(NamedTuple):
    """A document of a post that was rejected because it cannot be read, and the reason."""

    entry: int
    """The number of the document in the post, from 1."""
    line: int
    """The line on which the document begins, from 1; 0 if the whole post is one line."""
    fault: LedgerError


@dataclass(slots=True)
class IntakeResult:
    """The results for the documents of one HTTP request."""

    is_array: bool
    """The post was an array or list of documents, even if it had only one."""
    kept: int = 0
    """The number of documents stored in the spool."""
    refused: int = 0
    """The number of documents stored as dead letters."""
    left_out: int = 0
    """The number of rows that are not calls, such as totals."""
    refusals: Sequence[Refusal] = ()
    """The first REFUSALS_MAX rejected documents."""
    warnings: Sequence[IntakeWarning] = ()
    """The first WARNINGS_MAX warnings."""
    is_stopped: bool = False
    """Too many documents were invalid, so the rest of the post was not read."""

    def add_results(self, found: Sequence[FoundDocument], faults: Sequence[LedgerError | None]) -> None:
        """Add the results for the next documents."""
        before = self.kept + self.refused
        bad = [
            Refusal(before + index, one.line, fault)
            for index, (one, fault) in enumerate(zip(found, faults, strict=True), 1)
            if fault is not None
        ]
        self.kept += len(found) - len(bad)
        self.refused += len(bad)
        self.refusals = (*self.refusals, *bad[: REFUSALS_MAX - len(self.refusals)])
        self.warnings = (*self.warnings, *missing_party_warnings(found, before)[: WARNINGS_MAX - len(self.warnings)])


@dataclass(slots=True)
class IntakeCounters:
    """Counts of documents received since the start."""

    posts: int = 0
    spooled: int = 0
    refused: int = 0
    """Documents that were answered with status 503 or 507, so that their sender keeps them."""


class _Post(NamedTuple):
    """The documents of a post in the format that platforms usually send."""

    documents: list[bytes]
    is_array: bool


class Spooler:
    """Stores CDRs in the spool, and unreadable ones in the dead-letter queue.

    Attributes:
        counters: counts of received documents since the start.
        figures: shows the sources whose times and durations disagree.
        row_filter: leaves out duplicates that only their rows reveal. These have no fault, like any other duplicate.
        senders: if set, it is told where each stored document is from.
    """

    def __init__(
        self,
        writer: SpoolWriter,
        *,
        add_dead_letters: AddNewDeadLetters,
        has_room: Callable[[], bool],
        where: Path,
        on_stored: Callable[[int, Iterable[bytes]], None] = lambda _kind, _documents: None,
        sensitive: SensitiveCallDetector = NO_LIST,
    ) -> None:
        """where: the spool's directory. on_stored: called with the kind and the documents that were stored."""
        self.counters = IntakeCounters()
        self.figures = FigureMonitor()
        self.row_filter: RowFilter | None = None
        self.senders: Senders | None = None
        self._writer = writer
        self._add_dead_letters = add_dead_letters
        self._has_room = has_room
        self._where = where
        self._answers = Answers(where)
        self._on_stored = on_stored
        self.sensitive = sensitive
        self._tasks: set[asyncio.Task[None]] = set()
        self._unpacking = asyncio.Lock()

    def post(
        self, adapter: Adapter, body: bytes, answer: Callable[[IntakeResult | Exception], None], sender: str = ""
    ) -> None:
        """Store the CDRs of a post, and call ``answer`` once with the result or the error.

        Valid documents are then in the spool, and the others in the dead letters, all on disk. Errors are EncodingError
        if the body is not the platform's, and StoreError if the disk fails: then the sender has to keep all documents.
        """
        self.counters.posts += 1
        is_unmarked = not self.sensitive.may_occur_in(body)
        post = self._split_usual_post(adapter, body) if is_unmarked else None
        found = []
        if post is not None and len(post.documents) <= TURN_RECORDS and self._filter_for(adapter) is None:
            found = [validate_document(adapter, FoundDocument(document)) for document in post.documents]
        if post is None or not found or any(one.fault or _has_question(one) for one in found):
            task = asyncio.create_task(self._store_post(adapter, body, post, answer, sender))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)
            return
        result = IntakeResult(post.is_array, len(found), warnings=missing_party_warnings(found))
        self.figures.add(adapter, found)
        self._write_post(
            adapter, [one.document for one in found], _encode_parsed_documents(found), result, answer, sender
        )

    def _filter_for(self, adapter: Adapter) -> RowFilter | None:
        return self.row_filter if adapter.depends_on_options else None

    def _write_post(
        self,
        adapter: Adapter,
        documents: list[bytes],
        readings: Sequence[bytes],
        result: IntakeResult,
        answer: Callable[[IntakeResult | Exception], None],
        sender: str,
    ) -> None:
        """Write valid documents with the next disk sync, and then call ``answer`` with ``result``."""
        kind = int(adapter.kind)

        def finish(failure: Exception | None) -> None:
            if failure is not None:
                self.counters.refused += len(documents)
                answer(failure)
                return
            self.counters.spooled += len(documents)
            answer(result)
            self._on_stored(kind, documents)

        if self.senders is not None:
            self.senders.add(adapter, documents, sender)
        try:
            self._writer.put([(kind, document) for document in documents], finish, readings)
        except StoreError as error:
            finish(error)

    async def close(self) -> None:
        """Wait for the posts that are being processed."""
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _split_usual_post(self, adapter: Adapter, body: bytes) -> _Post | None:
        """Return the documents of a post in the usual format, None for any other post."""
        if len(body) > PLAIN_BYTES_MAX or not adapter.is_plain:
            return None
        try:
            if not body.isascii():
                body.decode()
            documents, is_array = adapter.split(body)
        except EncodingError, UnicodeDecodeError:
            return None
        return _Post(documents, is_array)

    async def _store_post(
        self,
        adapter: Adapter,
        body: bytes,
        post: _Post | None,
        answer: Callable[[IntakeResult | Exception], None],
        sender: str,
    ) -> None:
        """Store the documents of a long or unusual post."""
        result: IntakeResult | Exception
        try:
            found = await _validate_all(adapter, list(map(FoundDocument, post.documents))) if post is not None else []
            if post is not None and found and not any(one.fault or _has_question(one) for one in found):
                await self.keep(adapter, found, are_good=True, sender=sender)
                result = IntakeResult(post.is_array, len(found), warnings=missing_party_warnings(found))
            elif body.startswith(GZIP_MAGIC):
                # Bodies are decompressed one at a time, because a thousand small ones may be large together.
                async with self._unpacking:
                    text = await asyncio.to_thread(gunzip_body, body)
                    result = await self._store_text(adapter, text, sender, is_array=_is_array(adapter, text))
            else:
                is_array = post.is_array if post is not None else _is_array(adapter, body)
                result = await self._store_text(adapter, body, sender, is_array=is_array)
        except EncodingError as error:
            result = error
            if len(body) <= DEAD_BODY_BYTES_MAX:
                try:
                    await self._reject(int(adapter.kind), [(body, error.sentence())])
                except StoreError as failure:
                    result = failure
        except Exception as error:  # noqa: BLE001 - whoever answers tells our faults from theirs
            result = error
        answer(result)

    async def _store_text(self, adapter: Adapter, body: bytes, sender: str, *, is_array: bool) -> IntakeResult:
        """Store the documents of a post of any length and format, in parts.

        Raises EncodingError if the post is empty or invalid. An empty list is valid.
        """
        check_line_count(body)
        result = IntakeResult(is_array)
        has_lines = body.find(b"\n", 0, -1) >= 0 or body.find(b"\r", 0, -2) >= 0
        waiting: list[FoundDocument] = []
        for chunk in read_documents(adapter, io.BytesIO(body).read):
            result.left_out += len(chunk.left_out)
            waiting += chunk.found if has_lines else [one._replace(line=0) for one in chunk.found]
            check_skipped_rows(calls=result.kept + result.refused + len(waiting), skipped=result.left_out)
            while len(waiting) > BATCH_RECORDS:
                some = await _validate_all(adapter, waiting[:BATCH_RECORDS])
                waiting = waiting[BATCH_RECORDS:]
                await self._store_batch(adapter, some, sender, result)
                if has_too_many_invalid(valid=result.kept, invalid=result.refused):
                    result.is_stopped = result.is_array = True
                    return result
            await asyncio.sleep(0)
        if not waiting and not result.kept + result.refused + result.left_out:
            check_post_without_cdrs(body)
            result.is_array = True
            return result
        waiting = await _validate_all(adapter, waiting)
        await self._store_batch(adapter, waiting, sender, result)
        result.is_array |= result.kept + result.refused > 1
        return result

    async def _store_batch(
        self, adapter: Adapter, found: Sequence[FoundDocument], sender: str, result: IntakeResult
    ) -> None:
        found = [self.with_answer(adapter, one) for one in found]
        result.add_results(found, await self.keep(adapter, found, sender=sender))

    def with_answer(self, adapter: Adapter, one: FoundDocument) -> FoundDocument:
        """Return a document with the standing answer that it needs, or else with ``Waiting`` as its fault."""
        return self._answers.apply(adapter, one, self.sensitive)

    async def keep(
        self,
        adapter: Adapter,
        found: Sequence[FoundDocument],
        *,
        are_good: bool = False,
        are_filtered: bool = False,
        sender: str = "",
    ) -> list[LedgerError | None]:
        """Store documents from a post, file or topic durably; return the fault of each, None for a valid one.

        are_good: the documents were already validated. are_filtered: ``row_filter`` need not see them.
        If this raises StoreError, none of them was stored.
        """
        kind = int(adapter.kind)
        validated = found if are_good else await _validate_all(adapter, found)
        validated = [self.with_answer(adapter, one) for one in validated]
        are_kept = [True] * len(found)
        if not are_filtered and (row_filter := self._filter_for(adapter)) is not None:
            are_kept = await row_filter(adapter, validated)
        validated = [remove_sensitive_parties(self.sensitive, adapter, one) for one in validated]
        good = [one for one in compress(validated, are_kept) if one.fault is None]
        bad = [
            (_as_dead_letter(one.document), describe_fault(one.fault, one.line))
            for one in validated
            if one.fault is not None
        ]
        if self.senders is not None:
            self.senders.add(adapter, (one.document for one in good), sender)
        try:
            # The space for valid and invalid documents is checked before any are written, so that no post is stored in
            # part.
            if bad:
                self._check_disk_space()
            if good:
                await self._writer.append([(kind, one.document) for one in good], _encode_parsed_documents(good))
            if bad:
                await self._add_dead_letters(kind, bad)
        except StoreError:
            self.counters.refused += len(found)
            raise
        self.counters.spooled += len(good)
        self.figures.add(adapter, good)
        self._on_stored(kind, [one.document for one in good])
        return [None if isinstance(one.fault, Waiting) else one.fault for one in validated]

    async def _reject(self, kind: int, documents: list[tuple[bytes, str]]) -> None:
        """Store rejected documents as dead letters.

        Raises StoreFull if the disk is almost full. Then nothing is stored, and the sender has to keep the documents.
        """
        self._check_disk_space()
        await self._add_dead_letters(kind, documents)

    def _check_disk_space(self) -> None:
        if not self._has_room():
            raise StoreFull("the disk is nearly full", where=str(self._where), hint=DISK_FULL_HINT)


async def _validate_all(adapter: Adapter, found: Sequence[FoundDocument]) -> list[FoundDocument]:
    """Parse each document with its adapter, and let the event loop handle other requests in between."""
    validated = []
    until_s = time.monotonic() + TIME_SLICE_S
    for one in found:
        validated.append(validate_document(adapter, one))
        if time.monotonic() > until_s:
            await asyncio.sleep(0)
            until_s = time.monotonic() + TIME_SLICE_S
    return validated


def _as_dead_letter(document: bytes) -> bytes:
    return document[:KEPT_OF_TOO_LONG_BYTES] if len(document) > DOCUMENT_BYTES_MAX else document


def _has_question(one: FoundDocument) -> bool:
    call = call_in(one.source)
    return call is not None and bool(call.question)


def _is_array(adapter: Adapter, body: bytes) -> bool:
    """Return whether the body of a post begins like an array of documents."""
    return adapter.table is not None or body[:99].lstrip(BLANKS)[:1] == b"["


def check_post_without_cdrs(body: bytes) -> None:
    """Check the body of a post without any CDR: raise EncodingError if it is empty, or JSON that cannot be decoded.

    An empty list, or a table with only the column names, is valid.
    """
    text = decode_file(body).strip()
    if not text:
        raise EncodingError("the request contains no CDRs", where="body", expected="at least one")
    if text[:1] in {b"[", b"{"}:
        try:
            msgspec.json.decode(text, type=msgspec.Raw)
        except msgspec.DecodeError, RecursionError:
            raise EncodingError(
                "the body is not valid JSON", where="body", expected="a CDR or an array of CDRs"
            ) from None


def _encode_parsed_documents(found: Sequence[FoundDocument]) -> Sequence[bytes]:
    """Return the parsed documents, encoded for the spool, so that they need not be parsed again."""
    if not any(one.source or one.prepared for one in found):
        return ()
    return [one.prepared or encode_call(one.source, one.document) for one in found]
