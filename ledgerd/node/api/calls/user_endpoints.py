"""Endpoints for users who manage calls to their own number: notifications, refusing calls, and their own records.

Requests are authenticated by the user's signature instead of a token.

Source: docs/develop/api.md, "Calls to a user's own number".
"""

import secrets
from typing import Any, Final

from aiohttp import web

from ledger.cdr import CallRecord, Leg, Service
from ledger.crypto import is_valid_signature
from ledger.errors import FieldError
from ledger.readable_json import from_readable
from ledgerd.base.http.errors import Forbidden, NotFound
from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.base.schemas import numbers as schemas
from ledgerd.call_verification.arrived_calls import FIRST_FAILURE
from ledgerd.call_verification.messages import CallEnd
from ledgerd.call_verification.registrations import number_hash
from ledgerd.call_verification.sent_calls import DURATION_TOLERANCE_MS
from ledgerd.call_verification.service.user_registrations import UserRegistrations
from ledgerd.call_verification.service.user_subscriptions import UserCall, UserSubscriptions
from ledgerd.call_verification.user_signing_hashes import (
    RANDOM_BYTES,
    Challenges,
    decision_digest,
    record_digest,
    subscription_digest,
)
from ledgerd.client.errors import InvalidReceipt
from ledgerd.client.receipt_file import check_revealed
from ledgerd.node.api.calls.call_endpoints import read_json_body
from ledgerd.node.api.calls.call_tickets import TicketedEvents, read_ticket
from ledgerd.node.api.chain.streamed_responses import stream_events
from ledgerd.node.api.context import CONTEXT
from ledgerd.node.api.ingest.batch import BatchDocument, store_documents
from ledgerd.node.api.ingest.endpoints import json_record_intake

CLOCK_TOLERANCE_MS: Final = 60_000
"""How much a user's clock may differ from the node's."""
CHALLENGES: web.AppKey[Challenges] = web.AppKey("challenges", Challenges)


def set_up(app: web.Application) -> None:
    """Add the secret that authenticates challenges to ``app``."""
    app[CHALLENGES] = Challenges(secrets.token_bytes(32))


async def get_challenge(request: web.Request) -> schemas.Challenge:
    """Return random bytes for the user to sign (a challenge), the node's member, and the node's time.

    The user needs the time because the clock of the user's device may be wrong.
    """
    challenge = request.app[CHALLENGES].make(secrets.token_bytes(RANDOM_BYTES), now_ms=steady_ms())
    context = request.app[CONTEXT]
    document = schemas.Challenge(challenge=challenge.hex(), now_ms=now_ms(), member_id=context.node.member_id)
    phone = context.parts.phone
    if phone is not None:
        document.phone = schemas.PhoneProxyAddress(url=phone.url, address=phone.address)
    return document


async def post_subscription(request: web.Request) -> web.StreamResponse:
    """Stream notifications of calls to a phone number, for the user who has registered it at this carrier."""
    message = await read_json_body(request, schemas.SubscriptionRequest)
    node = request.app[CONTEXT].node
    challenges = request.app[CHALLENGES]
    digits = node.calls.numbers.digits(message.number)
    if not digits:
        raise FieldError("invalid international number", where="number", actual=message.number)
    challenge = bytes.fromhex(message.challenge)
    challenges.check(challenge, now_ms=steady_ms())
    key = await node.calls.request(UserRegistrations.user_key, digits)
    digest = subscription_digest(node.chain_id, number_hash(node.chain_id, digits), challenge)
    if key is None or not is_valid_signature(key, digest, bytes.fromhex(message.signature)):
        # The same error for registered and unregistered numbers, so that nobody can find out who is registered.
        hint = "Register with one of this carrier's nodes first. Only the most recent registration of a number is valid"
        raise Forbidden("the signature does not match the key registered for this number", where="signature", hint=hint)
    challenges.invalidate(challenge, now_ms=steady_ms())
    events = await node.calls.subscribe(digits, key, message.screens, message.rings, message.states)
    return await stream_events(request, TicketedEvents(events, request.app[CONTEXT].parts.records_secret, digits, key))


async def post_decision(request: web.Request) -> schemas.UserDecisionResult:
    """Receive a user's decision to accept or refuse a call. The SIP proxy gets it with the verdict on the call."""
    message = await read_json_body(request, schemas.UserDecisionRequest)
    node = request.app[CONTEXT].node
    announcement_id = bytes.fromhex(message.id)
    digest = decision_digest(node.chain_id, announcement_id, is_refused=message.refused)
    await _check_user_signature(request, announcement_id, digest, message.signature, is_caller=False)
    in_time = await node.calls.request(UserSubscriptions.record_decision, announcement_id, message.refused)
    return schemas.UserDecisionResult(in_time=in_time)


async def post_own_record(request: web.Request) -> web.Response:
    """Receive a user's own record of a call, compare it with the call, and have it signed and put on the chain."""
    message = await read_json_body(request, schemas.OwnRecordRequest)
    context = request.app[CONTEXT]
    announcement_id = bytes.fromhex(message.id)
    node = context.node
    record = from_readable(message.record, CallRecord)
    digest = record_digest(node.chain_id, announcement_id, record)
    is_caller = record.leg == Leg.ORIGINATING
    earlier = read_ticket(context.parts.records_secret, announcement_id, message.ticket, is_caller=is_caller)
    call = None
    if earlier is None or await node.calls.request(UserSubscriptions.restore_call, announcement_id, is_caller, earlier):
        await _check_user_signature(request, announcement_id, digest, message.signature, is_caller=is_caller)
        call = await node.calls.request(UserSubscriptions.wait_for_end, announcement_id, is_caller)
    if call is None or call.end is None:
        hint = "Hang up, then retry"
        raise FieldError("the carrier's proxy has not reported the end of this call", where="id", hint=hint)
    _check_own_record(call, call.end, record)
    # A page that records a call to its user as voice shows no numbers.
    if message.revealed is not None or is_caller or record.service == Service.WEBRTC:
        _check_numbers(call, record, message.revealed)
    ingest, parse = await json_record_intake(context)

    # [order] First: of two requests at the same time, only one may succeed.
    if not await node.calls.request(
        UserSubscriptions.reserve_record, announcement_id, is_caller, record.call_commitment
    ):
        expected = call.commitment.hex() or "the commitment of your first record"
        raise FieldError(
            "you have already submitted a different record of this call",
            where="record.call_commitment",
            expected=expected,
        )
    is_stored = False
    try:
        response = await store_documents(
            ingest, iter([BatchDocument({"record": message.record})]), parse, is_array=False
        )
        is_stored = response.status in {200, 201}
    finally:
        await node.calls.request(UserSubscriptions.end_record_reservation, announcement_id, is_caller, is_stored)
    return response


def _check_own_record(call: UserCall, end: CallEnd, record: CallRecord) -> None:
    """Raise FieldError if a user's record does not match the call as the carrier's proxy saw it."""
    if record.leg == Leg.TRANSIT or record.service == Service.EMERGENCY:
        expected = "the originating or terminating leg of a non-emergency call"
        raise FieldError("users cannot submit this type of record", where="record.leg", expected=expected)
    if record.energy is not None:
        hint = "Leave it out: the carrier records the energy of the call"
        raise FieldError("a user's record cannot have energy", where="record.energy", expected="null", hint=hint)
    if not call.began_ms - CLOCK_TOLERANCE_MS <= record.setup_ms <= record.end_ms <= end.end_ms + CLOCK_TOLERANCE_MS:
        expected = f"setup_ms at or after {call.began_ms}, and end_ms before {end.end_ms}"
        raise FieldError(
            "the record's timestamps fall outside the time span of the call", where="record.setup_ms", expected=expected
        )
    if record.answer_ms and not end.answer_ms and end.sip_code >= FIRST_FAILURE:
        raise FieldError("this call was not answered", where="record.answer_ms", expected=0, actual=record.answer_ms)
    talk_ms = end.end_ms - (end.answer_ms or call.began_ms) + DURATION_TOLERANCE_MS
    if record.answer_ms and record.end_ms - record.answer_ms > talk_ms:
        expected = f"at most {talk_ms} ms after answer_ms"
        raise FieldError(
            "the recorded duration exceeds the duration of the call",
            where="record.end_ms",
            expected=expected,
            actual=record.end_ms,
        )


def _check_numbers(call: UserCall, record: CallRecord, revealed: list[dict[str, Any]] | None) -> None:
    """Raise FieldError unless the private fields of a user's record have the phone numbers of this call.

    revealed: these fields, with the proofs that they belong to the record.
    """
    try:
        numbers = check_revealed(revealed, record.party_commitment)
    except InvalidReceipt as error:
        raise FieldError(error.what, where=error.where, expected=error.expected) from None
    is_caller = record.leg == Leg.ORIGINATING
    caller, callee = (call.number, call.other) if is_caller else (call.other, call.number)
    callers = {"", f"+{caller}"} if is_caller else {f"+{caller}" if caller else ""}
    if numbers.get("caller") not in callers or numbers.get("callee") != f"+{callee}":
        hint = "A call cannot be recorded if it arrived with a different number from the one announced"
        raise FieldError("the numbers do not match this call's caller and callee", where="revealed", hint=hint)


async def _check_user_signature(
    request: web.Request, announcement_id: bytes, digest: bytes, signature: str, *, is_caller: bool
) -> None:
    """Check that the user who made or received a call has signed ``digest``. Raises NotFound, Forbidden.

    is_caller: the signer must be the caller, not the callee.
    """
    call = await request.app[CONTEXT].node.calls.request(UserSubscriptions.find_call, announcement_id, is_caller)
    if call is None:
        hint = "Use the node that notified you of the call, within an hour of its end"
        raise NotFound("this node has not notified any user about this call", where="id", hint=hint)
    if not is_valid_signature(call.public_key, digest, bytes.fromhex(signature)):
        raise Forbidden("the signature is not from the user who was notified of this call", where="signature")
