"""The routes with which the page invites a partner to a private chain, or joins one.

Source: docs/start/join.md.
"""

import asyncio
import re
from contextlib import suppress
from typing import Final, Literal

import msgspec
from aiohttp import web

from ledger.errors import ConfigError, PeerError
from ledger.texts import Command, Setting, Text
from ledger.util.time_units import DAY_MS
from ledgerd.base.http.errors import NotFound, ServiceDown
from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Content, Parameter, Route
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.invitations.code import parse_code
from ledgerd.carrier.installation.invitations.connection import InviterUnreachable
from ledgerd.carrier.installation.invitations.guest import Joiner
from ledgerd.carrier.installation.invitations.inviter import Invitation, Inviter
from ledgerd.carrier.installation.invitations.messages import Offer
from ledgerd.carrier.installation.invitations.storage import private_chain_with
from ledgerd.carrier.service.carrier_service import SERVICE
from ledgerd.carrier.service.json_requests import as_invalid_input
from ledgerd.setup.founding import DEFAULT_PARAMETERS

VALID_MS: Final = 2 * DAY_MS


class InvitationRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Whom to invite."""

    partner: str
    """The partner's member name."""


class InvitationAnswer(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The result of comparing fingerprints. Without an answer, the request only returns the state."""

    answer: Literal["", "confirm", "decline"] = ""
    fingerprint: str = ""
    """For `confirm`, the fingerprint that the partner read out."""


class JoinRequest(InvitationAnswer, frozen=True):
    """An invitation code. Repeat the request until the invitation is complete."""

    code: str


class Pairing(msgspec.Struct, frozen=True):
    """The state of an invitation."""

    state: Literal["waiting", "compare", "confirmed", "complete", "declined", "expired"]
    """`waiting`: for the partner to join. `compare`: for your answer. `confirmed`: for the partner's answer."""
    partner: str
    fingerprint: str
    record_window_days: int
    chain: str
    """The chain's name, once the invitation is complete."""
    id: str = ""
    """Set for the inviter, as are the following fields."""
    code: str = ""
    expires_ms: int = 0
    is_contested: bool = False
    """Whether two parties have used the code, so that it may have been intercepted."""


def _invite(carrier: Carrier, partner: str) -> Pairing:
    if not re.fullmatch(r"[a-z0-9][a-z0-9-]{0,31}", partner) or partner == carrier.name:
        text = "must be another carrier's name, of up to 32 lower-case letters, digits and hyphens"
        raise ConfigError(text, where=Setting("partner"))
    if private_chain_with(carrier, partner) is not None:
        raise ConfigError(f"you already have a private chain with {partner}", where=Setting("partner"))
    inviter = Inviter(carrier)
    invitation = inviter.find_open([partner], "", now_ms()) or inviter.invite_to_new_chain(
        [partner], expires_ms=now_ms() + VALID_MS, parameters=DEFAULT_PARAMETERS
    )
    return _describe(inviter, invitation)


def _answer(carrier: Carrier, invitation_id: str, asked: InvitationAnswer) -> Pairing:
    inviter = Inviter(carrier)
    invitation = inviter.find(invitation_id)
    if invitation is None or invitation.kind != "private":
        raise NotFound("no such invitation", where="invitation_id")
    if asked.answer == "confirm":
        _check_fingerprint(invitation.offer, asked)
        inviter.confirm(invitation, now_ms())
    elif asked.answer == "decline":
        inviter.decline(invitation)
    return _describe(inviter, inviter.refresh(invitation))


def _check_fingerprint(offer: Offer | None, asked: InvitationAnswer) -> None:
    if offer is None or "".join(asked.fingerprint.split()) != "".join(offer.fingerprint.split()):
        raise ConfigError("the fingerprint does not match", where=Setting("fingerprint"))


def _describe(inviter: Inviter, invitation: Invitation) -> Pairing:
    (guest,) = invitation.guests
    offer = invitation.offer
    status = invitation.status(now_ms())
    step: Final = "waiting" if offer is None else "confirmed" if invitation.is_confirmed else "compare"
    return Pairing(
        state=step if status == "open" else status,
        partner=guest.name,
        fingerprint="" if offer is None else offer.fingerprint,
        record_window_days=invitation.parameters.record_window_ms // DAY_MS,
        chain=invitation.chain,
        id=invitation.id,
        code=inviter.code_of(invitation, guest).to_text() if status == "open" and offer is None else "",
        expires_ms=invitation.expires_ms,
        is_contested=guest.is_contested,
    )


def _join(carrier: Carrier, asked: JoinRequest) -> Pairing:
    joiner = Joiner(carrier, parse_code(asked.code))
    is_declined = asked.answer == "decline" and not joiner.has_accepted
    if is_declined:
        with suppress(PeerError):
            joiner.decline()
    elif not joiner.has_accepted:
        joiner.poll()
    offer = joiner.offer
    if offer is None or offer.kind != "private":
        hint = Text("Join it with ", Command("ledgerctl join"), otherwise="Ask your operator to join it")
        raise ConfigError("this invitation is for a shared chain", where=Setting("code"), hint=hint)
    if asked.answer == "confirm" and not joiner.has_accepted:
        _check_fingerprint(offer, asked)
        joiner.accept()
    if joiner.has_accepted:
        joiner.poll()
    step: Final = "complete" if joiner.chain is not None else "confirmed" if joiner.has_accepted else "compare"
    return Pairing(
        state="declined" if is_declined else step,
        partner=offer.inviter.name,
        fingerprint=offer.fingerprint,
        record_window_days=offer.genesis.parameters.record_window_ms // DAY_MS,
        chain="" if joiner.chain is None else joiner.chain.name,
    )


def _log_answer(pairing: Pairing, asked: InvitationAnswer, token: str) -> Pairing:
    if asked.answer:
        get_log("service").info("invitation answered", partner=pairing.partner, answer=asked.answer, token=token)
    return pairing


async def post_invitation(request: web.Request) -> Pairing:
    """Invite a partner, or return its open invitation."""
    service = request.app[SERVICE]
    service.tokens.require(request, "settle")
    asked = await read_json(request, InvitationRequest)
    with as_invalid_input():
        return await asyncio.to_thread(_invite, service.carrier, asked.partner)


async def post_answer(request: web.Request) -> Pairing:
    """Confirm or cancel an invitation that this carrier has sent, and return its state."""
    service = request.app[SERVICE]
    bearer = service.tokens.require(request, "settle")
    asked = await read_json(request, InvitationAnswer)
    with as_invalid_input():
        pairing = await asyncio.to_thread(_answer, service.carrier, request.match_info["invitation_id"], asked)
    return _log_answer(pairing, asked, bearer.name)


async def post_join(request: web.Request) -> Pairing:
    """Take the next step with an invitation that this carrier has received."""
    service = request.app[SERVICE]
    bearer = service.tokens.require(request, "settle")
    asked = await read_json(request, JoinRequest)
    with as_invalid_input():
        try:
            return _log_answer(await asyncio.to_thread(_join, service.carrier, asked), asked, bearer.name)
        except InviterUnreachable as error:
            hint = "Ask the inviter to check that its service is running and that this port is open"
            raise ServiceDown(error.what, where=error.where, hint=hint) from None


INVITATION_ROUTES: Final = (
    Route(
        "POST",
        "/v1/invitations",
        post_invitation,
        "postInvitation",
        "Invite a partner to a private chain",
        body=Content(InvitationRequest, example={"partner": "beta"}),
        roles=["settle"],
    ),
    Route(
        "POST",
        "/v1/invitations/{invitation_id}",
        post_answer,
        "postInvitationAnswer",
        "Check, confirm or cancel an invitation that you sent",
        parameters=[Parameter("invitation_id", str, "The invitation's `id`.")],
        body=Content(InvitationAnswer, example={"answer": "decline"}),
        roles=["settle"],
        errors=[404],
    ),
    Route(
        "POST",
        "/v1/join",
        post_join,
        "postJoin",
        "Check, confirm or decline an invitation that you received",
        body=Content(JoinRequest, example={"code": "ledgerd1..."}),
        roles=["settle"],
        errors=[503],
    ),
)
