"""Endpoint for receipts, which prove that a record is final; private fields in them need a token.

Source: docs/develop/api.md and docs/spec/protocol.md, "Receipt".
"""

import asyncio
import re

from aiohttp import hdrs, web

from ledger.cdr import CallRecord, read_record, record_key_of
from ledger.commitment import check_field
from ledger.errors import FieldError, InvalidProof
from ledger.texts import Command, Text
from ledgerd.audit.receipts.receipt import make_receipt
from ledgerd.audit.receipts.receipt_file import OTHER_KEYS_MAX
from ledgerd.audit.receipts.revealed_fields import RevealedField, parse_private_fields
from ledgerd.base.http.errors import NotFound
from ledgerd.node.api import views
from ledgerd.node.api.chain.endpoints import record_position
from ledgerd.node.api.chain.transparency_log import check_history_ready
from ledgerd.node.api.context import CONTEXT


async def get_receipt(request: web.Request) -> web.Response:
    """Return the receipt of a final record.

    ``?reveal=`` names private fields to include. ``?keys=`` has ids of keys: the receipt then also proves to which
    members these belong.
    """
    context = request.app[CONTEXT]
    node = context.node
    tx_id, index = record_position(request)
    reveal = request.query.get("reveal")
    if reveal is not None:
        context.tokens.require(request, "private")
        parse_private_fields(reveal)  # before the record is looked up, so that a misspelled name is reported first
    key_ids = _read_key_ids(request.query["keys"]) if "keys" in request.query else []
    _, transaction = views.find_transaction(node, tx_id)
    record = read_record(views.encoded_record(transaction, index))
    promise = node.transaction_status(tx_id)
    if promise is None or promise.state != "final":
        state = promise.state if promise else "unknown"
        raise NotFound("receipts are available only for final records", where="promise", expected="final", actual=state)
    await check_history_ready(context, node.engine.final.height)
    revealed = (
        await _revealed_fields(request, transaction.envelope.member_id, record, reveal) if reveal is not None else []
    )
    body = await asyncio.to_thread(
        make_receipt,
        node.store,
        node.genesis,
        tx_id,
        index,
        reader=context.reader,
        revealed=revealed,
        key_ids=key_ids,
    )
    headers = {hdrs.CACHE_CONTROL: "no-store"} if revealed else {}
    return web.Response(body=body, content_type="application/json", headers=headers)


def _read_key_ids(text: str) -> list[bytes]:
    """Parse the key ids in ``?keys=``, which are separated by commas. Raises FieldError."""
    ids = list(dict.fromkeys(text.split(",")))
    if len(ids) > OTHER_KEYS_MAX or not all(re.fullmatch(r"[0-9a-f]{40}", key_id) for key_id in ids):
        expected = f"up to {OTHER_KEYS_MAX} key ids of 40 hex digits, separated by commas"
        raise FieldError("invalid key ids", where="keys", expected=expected, actual=text)
    return [bytes.fromhex(key_id) for key_id in ids]


async def _revealed_fields(
    request: web.Request, member_id: str, record: CallRecord, reveal: str
) -> list[RevealedField]:
    """Return the requested private fields from the vault, with their proofs. Raises NotFound, FieldError."""
    context = request.app[CONTEXT]
    names = parse_private_fields(reveal)
    is_own = member_id == context.node.member_id and context.vault_reader is not None
    view = (
        await context.vault_reader.private_view(record_key_of(member_id, record))
        if is_own and context.vault_reader
        else None
    )
    if view is None:
        hint = Text(
            "If they are in an agent's vault, run: ",
            Command("ledgerctl vault disclose RECORD_KEY --receipt FILE"),
            otherwise="If they are in an agent's vault, its operator can disclose them",
        )
        raise NotFound("this node does not have the record's private fields", where="reveal", hint=hint)
    if reveal == "all":
        # A field whose key is missing stays in the list, so that the error names it.
        names = tuple(name for name in names if view.erased.get(name) is None)
    try:
        revealed = [RevealedField(*view.prove(name)) for name in names]
    except FieldError as error:
        raise NotFound(
            error.what, where=f"reveal.{error.where}", expected=error.expected, hint=error.hint_text
        ) from None
    if not revealed:
        raise NotFound("all private fields have been erased", where="reveal")
    for revealed_field in revealed:
        try:
            check_field(revealed_field.field, list(revealed_field.path), record.party_commitment)
        except InvalidProof:
            raise _of_another_record(request) from None
    return revealed


def _of_another_record(request: web.Request) -> NotFound:
    """Return the error for a call that was recorded twice, where the vault has the fields of the other record."""
    is_void = views.transaction_status_view(request.app[CONTEXT].node, *record_position(request)).state == "void"
    if is_void:
        hint = "This record is a duplicate; request the receipt of the first one"
    else:
        hint = "Another node or agent of your member recorded this call first; request the receipt there"
    return NotFound(
        "the stored private fields belong to another record of this call and leg", where="reveal", hint=hint
    )
