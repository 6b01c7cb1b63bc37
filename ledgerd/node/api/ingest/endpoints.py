"""Endpoints that accept records as JSON, CDRs, and signed transactions; all of them need a token."""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec
from aiohttp import web

from ledger.codec import decode_noncanonical
from ledger.emergency_priority import URGENT_BYTES_MAX
from ledger.errors import AllowanceExceeded, EncodingError, FieldError, LedgerError
from ledger.transaction import TRANSACTION_BYTES_MAX, Transaction, tx_id_of
from ledgerd.agent.spool_service import SpoolService
from ledgerd.base.http.errors import NotConfigured, NotFound, Overloaded, SomeRecordsRefused, status_of
from ledgerd.base.http.json_responses import json_response, problem_response
from ledgerd.base.http.request_bodies import count_body_memory, read_body
from ledgerd.base.schemas.submissions import Refused, TransactionResult, TransactionResults
from ledgerd.cdr.platforms.base import BODY_BYTES_MAX as CDR_BODY_BYTES_MAX
from ledgerd.node.api.context import CDR_INTAKE, CONTEXT, ROUTER, VIEWED_PARTNER, Context
from ledgerd.node.api.ingest.awaited_cdrs import build_cdrs
from ledgerd.node.api.ingest.batch import (
    PARSED_TOGETHER,
    ParseRecords,
    parse_each,
    refused_view,
    split_kamailio_cdrs,
    split_records,
    store_documents,
)
from ledgerd.node.api.ingest.record_parsing import parse_json_record
from ledgerd.node.api.ingest.spooled_posts import prefers_async, spool_body, spool_post
from ledgerd.node.api.ingest.waiting_cdrs import QuestionFilter
from ledgerd.node.api.record_submitter import IncomingRecord, RecordSubmitter
from ledgerd.node.api.vault_reader import VaultReader
from ledgerd.node.core.other_minutes import OTHER_SETUP, OtherMinutes, own_records
from ledgerd.node.core.submissions import SubmissionResult

RECORDS_BODY_BYTES_MAX: Final = 64 * 1024 * 1024
"""Maximum size of a request with records: enough for 100,000 records, or for 10,000 with their private fields."""
TRANSACTIONS_MAX: Final = 1_024
"""Maximum number of transactions in a request. Many short ones in one request take half the time of single requests."""
TRANSACTIONS_BODY_BYTES_MAX: Final = 32 * TRANSACTION_BYTES_MAX + 5 * TRANSACTIONS_MAX
"""Maximum size of a request with transactions: enough for 32 of maximum size."""


BUSY_PAUSE_S: Final = 1.0
"""A busy node waits this long before it reads a request, so that clients that ignore Retry-After cost it little."""


async def wait_while_busy(request: web.Request) -> None:
    """Wait a second if the node is busy, before the body is read. Raises Overloaded if it is still busy.

    Short requests do not wait, because they may contain emergency calls, which are always accepted.
    """
    node = request.app[CONTEXT].node
    if not node.is_busy or (request.content_length or URGENT_BYTES_MAX + 1) <= URGENT_BYTES_MAX:
        return
    await asyncio.sleep(BUSY_PAUSE_S)
    if node.is_busy:
        raise Overloaded("the node cannot accept more records at the moment", hint="Keep the records and retry later")


async def post_records(request: web.Request) -> web.Response:
    """Accept one or more records as JSON."""
    context = request.app[CONTEXT]
    context.tokens.require(request, "cdr")
    await wait_while_busy(request)
    body = await read_body(request, content_type="application/json", bytes_max=RECORDS_BODY_BYTES_MAX)
    ingest, parse = await json_record_intake(context)
    with count_body_memory(request, body):
        entries, is_array = split_records(body)
        return await store_documents(ingest, entries, parse, is_array=is_array)


async def json_record_intake(context: Context) -> tuple[RecordSubmitter, ParseRecords]:
    """Return what stores records that are submitted as JSON, and what parses them. Raises LedgerError."""
    ingest, reader = await require_intake(context)
    if context.is_catching_up_after_restore:
        raise _catching_up_error()

    def parse(document: object) -> IncomingRecord:
        return parse_json_record(
            document, node=context.node, content_hash=reader.vault.content_hash, now_ms=context.parts.now_ms()
        )

    return ingest, parse_each(parse)


def _catching_up_error() -> Overloaded:
    return Overloaded(
        "the node was restored, and cannot recognise duplicates until it has caught up with its peers",
        hint="Keep the records and retry later",
    )


async def post_kamailio(request: web.Request) -> web.Response:
    """Accept one or more CDRs of Kamailio's acc_json."""
    context = request.app[CONTEXT]
    intake_for = request.app.get(CDR_INTAKE)
    if (prefers_async(request) or context.is_catching_up_after_restore) and intake_for is None:
        return await post_cdrs(request)
    context.tokens.require(request, "cdr")
    await wait_while_busy(request)
    body = await read_body(request, content_type="application/json", bytes_max=CDR_BODY_BYTES_MAX)
    ingest, _ = await require_intake(context)
    agent = request.app[ROUTER]() if intake_for is not None else context.agent_link.agent
    assert isinstance(agent, SpoolService)
    if prefers_async(request):
        return await spool_body(request, agent, body)
    with count_body_memory(request, body):
        entries, is_array = split_kamailio_cdrs(body)
        store = ingest if intake_for is None else intake_for(request.get(VIEWED_PARTNER, ""))
        intake = QuestionFilter(agent, partial(build_cdrs, context, is_routed=intake_for is not None), store)
        return await store_documents(intake, entries, intake.parse, is_array=is_array)


async def post_cdrs(request: web.Request) -> web.Response:
    """Accept the CDRs of any platform into the agent's spool."""
    context = request.app[CONTEXT]
    if context.node.member_id is not None:
        await context.agent_link.wait_for_start()
    if context.agent_link.http_api is not None:
        # It checks the token, which it also accepts as a password.
        return await spool_post(request, context.agent_link.http_api)
    context.tokens.require(request, "cdr")
    await require_intake(context)
    hint = "Send the CDRs of this platform to the service's agent_listen address, on port 8090 by default"
    raise NotFound("no such route", where="path", hint=hint)


async def post_transactions(request: web.Request) -> web.Response:
    """Accept a signed transaction, or a MessagePack array of up to 1,024."""
    context = request.app[CONTEXT]
    context.tokens.require(request, "transactions")
    await wait_while_busy(request)
    body = await read_body(request, content_type="application/msgpack", bytes_max=TRANSACTIONS_BODY_BYTES_MAX)
    raws, is_array = split_transactions(body)
    # In a carrier's service, the router has found the duplicates.
    refusals = {} if CDR_INTAKE in request.app else await _refuse_repeats(context, raws)
    others = [raw for place, raw in enumerate(raws) if place not in refusals]
    submitted = iter(await context.node.submit_transactions(others) if others else ())
    results = [refusals.get(place) or next(submitted) for place in range(len(raws))]
    errors = [result.error for result in results if result.error is not None]
    if not is_array:
        if errors:
            raise errors[0]
        return json_response(_submitted_view(results[0]), status=201 if results[0].status == "stored" else 200)
    documents = [_submitted_view(result) for result in results]
    return _batch_response(documents, errors, is_any_new=any(result.status == "stored" for result in results))


async def _refuse_repeats(context: Context, raws: Sequence[bytes]) -> dict[int, SubmissionResult]:
    """Return, by index, the refusals of new transactions with which this node's member would count a call twice.

    Each names one record, which the agent makes a dead letter before it signs the others again. Raises Overloaded
    if the node cannot tell yet, so that the agent keeps them.
    """
    refusals = {}
    node = context.node
    member_id = node.member_id or ""
    search = None
    for place, raw in enumerate(raws):
        try:
            transaction = decode_noncanonical(raw, Transaction)
            records = own_records(transaction, member_id)
        except EncodingError:
            # The node reports that.
            continue
        if not records or node.store.has_body(tx_id := tx_id_of(transaction.envelope)):
            continue
        if context.is_catching_up_after_restore:
            raise _catching_up_error()
        search = search or OtherMinutes(
            node.engine,
            node.store,
            member_id,
            key_filter=node.pending_key_filter,
            restored_ms=context.parts.restored_ms,
        )
        if repeats := search.find_repeats(records):
            refusals[place] = SubmissionResult(tx_id, "refused", FieldError(OTHER_SETUP, where=f"items[{repeats[0]}]"))
        if len(records) > PARSED_TOGETHER:
            await asyncio.sleep(0)
    return refusals


def split_transactions(body: bytes) -> tuple[list[bytes], bool]:
    """Return the encoded transactions in a body, and whether there may be several: an array of byte strings.

    A single transaction is an array, too. Its first element is the envelope, which is an array and no byte string.
    Raises EncodingError for an array with none or too many.
    """
    try:
        raws = msgspec.msgpack.decode(body, type=list[bytes])
    except msgspec.MsgspecError, RecursionError, UnicodeDecodeError, ValueError:
        return [body], False
    if not 1 <= len(raws) <= TRANSACTIONS_MAX:
        raise EncodingError(
            "wrong number of transactions", where="body", expected=f"1 to {TRANSACTIONS_MAX}", actual=len(raws)
        )
    return raws, True


async def require_intake(context: Context) -> tuple[RecordSubmitter, VaultReader]:
    """Return the objects that store records, once the agent runs. Raises NotConfigured without a vault or member."""
    if context.ingest is None or context.vault_reader is None or context.node.member_id is None:
        raise NotConfigured(
            "this node is not configured to sign records",
            where="member_secret, submit_key",
            hint="Set both options, or submit signed transactions to /v1/transactions",
        )
    await context.agent_link.wait_for_agent()
    return context.ingest, context.vault_reader


def _batch_response(
    documents: list[TransactionResult | Refused], errors: list[LedgerError], *, is_any_new: bool
) -> web.Response:
    """Return the response to an array of transactions. Its status is a success only if all of them are on disk."""
    if not errors:
        stored = [document for document in documents if isinstance(document, TransactionResult)]
        return json_response(TransactionResults(stored), status=201 if is_any_new else 200)
    lasting = [error for error in errors if status_of(error) < 500 and not isinstance(error, AllowanceExceeded)]
    error = lasting[0] if lasting else errors[0]
    # If all errors are temporary, the response is that for a single transaction: wait, and send the same again.
    if lasting and len(documents) > 1:
        others = "the rest were stored" if len(errors) < len(documents) else "nothing was stored"
        error = SomeRecordsRefused(
            f"{len(errors)} of {len(documents)} transactions were rejected; {others}",
            hint=('Fix the rejected transactions listed in the "results" field and resubmit. Duplicates are ignored'),
        )
    return problem_response(error, results=documents)


def _submitted_view(result: SubmissionResult) -> TransactionResult | Refused:
    if result.error is not None:
        return refused_view(result.error)
    is_new = result.status == "stored"
    return TransactionResult(
        status=(201 if is_new else 200),
        outcome=("stored" if is_new else "already stored"),
        tx_id=result.tx_id.hex(),
        url=f"/v1/transactions/{result.tx_id.hex()}",
    )
