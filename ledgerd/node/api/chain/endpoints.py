"""Endpoints for blocks, transactions, records and the node's status; only private fields need a token."""

import asyncio
import re
from contextlib import suppress
from functools import partial
from typing import Annotated, Final

import msgspec
from aiohttp import web

from ledger.cdr import CallRecord, read_record, record_key_of
from ledger.errors import EncodingError, LedgerError
from ledger.genesis import genesis_to_json
from ledger.readable_json import to_readable
from ledger.rules.record_flags import DISTANCE_KM_MAX, flags_of
from ledger.rules.written_rule_compiler import compile_flagging_rules
from ledger.state.transition import block_time_ms
from ledger.storage.leveldb import RESERVE_BYTES
from ledger.util.time_units import DAY_MS
from ledgerd.base.http.errors import NotFound
from ledgerd.base.http.json_responses import json_response
from ledgerd.base.http.probes import readiness_response
from ledgerd.base.runtime.disk_usage import free_bytes
from ledgerd.base.schemas import chain as schemas
from ledgerd.base.schemas.types import JsonObject, Readable
from ledgerd.governance.levels.tally import month_of
from ledgerd.governance.service_level import Level, level_of
from ledgerd.node.api import views
from ledgerd.node.api.backend import Backend
from ledgerd.node.api.chain.waiting import wait_if_preferred
from ledgerd.node.api.context import CONTEXT, Context
from ledgerd.node.api.ingest.record_parsing import private_part_view
from ledgerd.node.api.month_levels import levels_of_month
from ledgerd.node.core.monitoring.node_status import KEY_REFUSED, NodeStatus, PeerInfo
from ledgerd.records.vault.expired_records import ExpiredRecord, find_expired
from ledgerd.records.vault.void_transactions import read_setup_time

TX_ID: Final = re.compile("[0-9a-f]{64}")
STATUSES_MAX: Final = 64
"""Maximum number of transactions in one request for statuses. Their ids make a URL of 4 KiB."""


class Peers(msgspec.Struct):
    """The connected peers."""

    peers: list[Annotated[JsonObject, Readable(PeerInfo)]]


async def get_head(request: web.Request) -> schemas.Head:
    """Return height, time and id of the newest block and of the last final block."""
    return views.head_view(request.app[CONTEXT].node)


async def get_block(request: web.Request) -> schemas.Block:
    """Return a block by height or id."""
    node = request.app[CONTEXT].node
    return views.block_view(node, views.find_block(node, request.match_info["block"]))


async def get_transaction(request: web.Request) -> web.Response:
    """Return a transaction as JSON, or encoded if the client accepts MessagePack."""
    node = request.app[CONTEXT].node
    tx_id = views.parse_hex(request.match_info["tx_id"], 32, "tx_id")
    await wait_if_preferred(request, [tx_id])
    raw, transaction = views.find_transaction(node, tx_id)
    if "application/msgpack" in request.headers.get("Accept", ""):
        return web.Response(body=raw, content_type="application/msgpack")
    view = views.transaction_view(node, tx_id, transaction)
    if view.promise.state in {"expired", "unknown"} and await _was_void(request.app[CONTEXT], tx_id):
        view.promise.state = "void"
    return json_response(view)


async def get_transaction_statuses(request: web.Request) -> schemas.Promises:
    """Return the status of up to 64 transactions, with the node's time, its newest block and its last final block."""
    context = request.app[CONTEXT]
    ids = [part for part in request.query.get("tx_ids", "").split(",") if part]
    if len(ids) > STATUSES_MAX:
        raise EncodingError(
            "too many transaction ids", where="tx_ids", expected=f"at most {STATUSES_MAX}", actual=len(ids)
        )
    for text in ids:
        if not TX_ID.fullmatch(text):
            expected = "ids of 64 lower-case hex digits, separated by commas"
            raise EncodingError("invalid transaction id", where="tx_ids", expected=expected, actual=text)
    node = context.node
    tx_ids = [*map(bytes.fromhex, ids)]
    await wait_if_preferred(request, tx_ids)
    archived = views.archived_block_ids(node, tx_ids)
    # In a thread: each block may be in another file.
    bitmaps = await asyncio.to_thread(views.read_void_bitmaps, node.store, archived) if archived else {}
    return views.transaction_statuses_view(node, tx_ids, context.parts.now_ms(), bitmaps)


async def get_record(request: web.Request) -> schemas.Record:
    """Return a record with its status and flags; tokens with the role private also get its private part."""
    context = request.app[CONTEXT]
    is_private = context.tokens.may_see_numbers(request)
    tx_id, index = record_position(request)
    await wait_if_preferred(request, [tx_id])
    return await record_document(context, tx_id, index, distance_km=distance_km(request), is_private=is_private)


async def record_document(
    context: Context, tx_id: bytes, index: int, *, distance_km: int | None = None, is_private: bool = False
) -> schemas.Record:
    """Return the JSON of a record. Raises NotFound.

    distance_km: distance between caller and callee, if known, with which the record's plausibility is checked.
    is_private: include its private part from the vault.
    """
    node = context.node
    promise = views.transaction_status_view(node, tx_id)
    expired = None
    was_void = False
    is_pending = promise.state in {"stored", "accepted"}
    is_over = promise.state in {"expired", "unknown", "void"} or (is_pending and views.is_signer_revoked(node, tx_id))
    if is_over and context.vault_reader is not None:
        expired = await context.vault_reader.run(partial(find_expired, tx_id=tx_id, index=index))
        was_void = await _was_void(context, tx_id)
    if expired is not None and node.member_id is not None:
        # The store may have deleted the transaction.
        record = read_record(expired.item)
        member_id = node.member_id
    else:
        _, transaction = views.find_transaction(node, tx_id)
        record = read_record(views.encoded_record(transaction, index))
        member_id = transaction.envelope.member_id
    record_key = record_key_of(member_id, record)
    document = schemas.Record(
        tx_id=tx_id.hex(),
        index=index,
        member_id=member_id,
        record_key=record_key.hex(),
        promise=views.transaction_status_view(node, tx_id, index),
        record=to_readable(record),
        flags=[schemas.Flag(*flag) for flag in flags_of(record, distance_km=distance_km)],
        written_flags=await _written_flags(node, record),
    )
    if expired is not None:
        document.promise.state = "expired"
        await _add_replacement(context, document, expired)
    elif was_void:
        document.promise.state = "void"
    if is_private and member_id == node.member_id and context.vault_reader is not None:
        private = await context.vault_reader.private_view(record_key)
        # The vault may have the fields of a duplicate, if another node of the member recorded the call first.
        is_of_record = private is not None and private.may_belong_to(record.party_commitment)
        document.private = private_part_view(private) if private is not None and is_of_record else None
    return document


async def _was_void(context: Context, tx_id: bytes) -> bool:
    """Return whether the agent saw a transaction dropped for having only duplicates. The node forgets that."""
    reader = context.vault_reader
    return reader is not None and await reader.run(partial(read_setup_time, tx_id=tx_id, index=0)) is not None


async def _add_replacement(context: Context, document: schemas.Record, expired: ExpiredRecord) -> None:
    """Say where the record of a replaced transaction is now, or why it is nowhere."""
    assert context.vault_reader is not None
    tx_id = expired.new_tx_id
    index = expired.new_index
    if tx_id is None:
        # Its dead letter may have been retried since.
        for row in (await context.vault_reader.find([bytes.fromhex(document.record_key)])).values():
            tx_id = row.tx_id
            index = row.index
    if tx_id is not None and tx_id != expired.tx_id:
        document.replaced_by = f"/v1/records/{tx_id.hex()}/{index}"
    elif expired.refusal:
        document.refusal = expired.refusal


async def get_peers(request: web.Request) -> Peers:
    """Return the connected peers."""
    return Peers(peers=views.to_json_value(list(request.app[CONTEXT].node.peers())))


async def get_status(request: web.Request) -> Annotated[JsonObject, Readable(NodeStatus)]:
    """Return the status of the node."""
    context = request.app[CONTEXT]
    status: JsonObject = views.to_json_value(context.node.status())
    if (agent := context.agent_link.http_api) is not None:
        status["agent"] = msgspec.json.decode(agent.health().body)
    return status


async def get_genesis(request: web.Request) -> web.Response:
    """Return the genesis file."""
    body = genesis_to_json(request.app[CONTEXT].node.genesis)
    return web.Response(body=body, content_type="application/json")


async def get_health(request: web.Request) -> web.Response:
    """Return 200 if the node is healthy and synchronised with its peers, else 503 with the reason."""
    status = request.app[CONTEXT].node.status()
    state, reason = views.health_of(status)
    document = schemas.Health(state, status.head.height, status.final.height, reason or msgspec.UNSET)
    return json_response(document, status=503 if reason else 200)


async def get_readiness(request: web.Request) -> web.Response:
    """Return 200 if the node can store CDRs, which needs no quorum; else 503 with the reason."""
    return readiness_response(_intake_problem(request.app[CONTEXT]))


def _intake_problem(context: Context) -> str:
    if context.vault_reader is None or context.parts.profile is None:
        return "the node has no submit key or no member secret"
    status = context.node.status()
    reserve = RESERVE_BYTES + context.node.store.compaction_bytes
    if status.is_disk_full or free_bytes(context.vault_reader.vault.directory) < reserve:
        return "the disk is full"
    if status.member_id is None:
        return "the node is waiting to be admitted"
    if (agent := context.agent_link.agent) is None or agent.ended.is_set():
        return "the node's agent is not running"
    if not agent.has_room:
        return "the disk of the spool is full"
    if status.is_key_refused:
        return KEY_REFUSED
    if context.node.engine.pool.is_full:
        return "too many records are waiting for finality"
    return status.submit_key_problem


async def get_metrics(request: web.Request) -> web.Response:
    """Return the metrics in the format of Prometheus."""
    body, content_type = request.app[CONTEXT].metrics.render(request.headers.get("Accept", ""))
    return web.Response(body=body, headers={"Content-Type": content_type})


def record_position(request: web.Request) -> tuple[bytes, int]:
    """Return transaction id and record index from the path of a request. Raises NotFound."""
    tx_id = views.parse_hex(request.match_info["tx_id"], 32, "tx_id")
    text = request.match_info["index"]
    if not (text.isascii() and text.isdigit() and len(text) <= 4 and str(int(text)) == text):
        raise NotFound("invalid record index", where="index", expected="0 to 999", actual=text)
    return tx_id, int(text)


def distance_km(request: web.Request) -> int | None:
    """Return the distance between caller and callee from the query, None if it is missing. Raises EncodingError."""
    text = request.query.get("distance_km")
    if text is None:
        return None
    if not (text.isascii() and text.isdigit() and len(text) <= 6 and int(text) <= DISTANCE_KM_MAX):
        raise EncodingError("invalid distance", where="distance_km", expected=f"0 to {DISTANCE_KM_MAX}", actual=text)
    return int(text)


async def _written_flags(node: Backend, record: CallRecord) -> list[str]:
    """Return the names of the rules that flag a record, and of the levels of its month whose rules do."""
    head = node.engine.head.chain
    level_rules = {rule.name: level for rule in head.state.written if (level := level_of(rule))}
    flags = node.rules.written_flags(record)
    month = month_of(record.setup_ms // DAY_MS)
    if month >= month_of(block_time_ms(node.genesis, max(0, head.slot)) // DAY_MS):
        return [level_rules[name].name if name in level_rules else name for name in flags]
    levels: list[Level] = []
    # The record is shown even if the node lacks the blocks with that month's levels.
    with suppress(LedgerError):
        levels = await levels_of_month(node, month)
    level_flags = compile_flagging_rules([level.to_rule() for level in levels])(record)
    return [
        *(name for name in flags if name not in level_rules),
        *(level.name for level in levels if level.to_rule().name in level_flags),
    ]
