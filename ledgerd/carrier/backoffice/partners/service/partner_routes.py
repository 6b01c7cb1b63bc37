"""The routes for partners that do not run ledgerd.

Source: docs/settle/own-records.md.
"""

import asyncio
import re
from collections.abc import Callable
from contextlib import ExitStack
from typing import Annotated, Final

import msgspec
from aiohttp import web

from ledger.errors import ConfigError, FieldError
from ledgerd.base.http.errors import NotFound
from ledgerd.base.http.json_responses import json_response
from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Content, Parameter, Route
from ledgerd.base.schemas.types import Count
from ledgerd.carrier.backoffice.partners.own_partners import PartnerSaved, add_partner
from ledgerd.carrier.backoffice.partners.own_rates import OwnRates, RateUploads
from ledgerd.carrier.backoffice.partners.rate_drafts import Decks, Direction, RateRequest, check_answered
from ledgerd.carrier.backoffice.partners.service.partner_settings import TITLE_CHARACTERS_MAX, parse_title
from ledgerd.carrier.backoffice.partners.service.rate_review.effects import DeckEffects
from ledgerd.carrier.backoffice.partners.service.rate_review.preview import refuse_implausible
from ledgerd.carrier.backoffice.partners.service.rate_review.rated_numbers import (
    RatedNumbers,
    find_calls_in_doubt,
    list_rated_numbers,
)
from ledgerd.carrier.backoffice.partners.service.rate_review.routes import EXAMPLE_DECK, PARTNER, NoticeDays, traffic_of
from ledgerd.carrier.billing.terms.proposed_terms import ProposedTerms
from ledgerd.carrier.mediation.trunks.trunks_file import parse_trunk
from ledgerd.carrier.service.account_api.api.endpoints import READING_ROLE
from ledgerd.carrier.service.account_api.page_requests import UPLOAD_BYTES_MAX, Upload
from ledgerd.carrier.service.account_api.page_signing import uploaded_file
from ledgerd.carrier.service.carrier_service import SERVICE
from ledgerd.carrier.service.handover import cancel_handover, hand_over
from ledgerd.carrier.service.json_requests import as_invalid_input
from ledgerd.rating.decks.deck_choices import DeckChoices, RateBy
from ledgerd.rating.schedule.rates import Mode

BODY_BYTES_MAX: Final = 3 * UPLOAD_BYTES_MAX


class PartnerRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to add a partner that does not run ledgerd."""

    partner: str
    trunks: list[str] = []
    """Each an address or network, or ``incoming:FIELD=PATTERN`` or ``outgoing:FIELD=PATTERN``."""
    prices: Upload | None = None
    their_prices: Upload | None = None
    terms: ProposedTerms = ProposedTerms()
    payment_days: Annotated[int, msgspec.Meta(ge=0, le=366)] = 30
    product: str = ""
    """The product that the decks are for; empty for the default one."""
    answers: DeckChoices = DeckChoices()
    """How to read the decks. The answers are remembered for later ones."""
    settings: dict[Direction, DeckChoices] = {}
    """The settings of each deck's preview, which take the place of the remembered answers."""
    title: Annotated[str, msgspec.Meta(max_length=TITLE_CHARACTERS_MAX)] = ""
    """The display name."""


class PartnerRatesRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to change the rates of one or both directions from a day on."""

    first_day: str
    prices: Upload | None = None
    their_prices: Upload | None = None
    product: str = ""
    """The product that the decks are for; empty for the default one."""
    mode: Mode | None = None
    """Whether unlisted codes keep their rates or are closed. Required if a file looks like an amendment."""
    answers: DeckChoices = DeckChoices()
    """How to read the decks. The answers are remembered for later ones."""
    settings: dict[Direction, DeckChoices] = {}
    """The settings of each deck's preview, which take the place of the remembered answers."""
    notice_days: NoticeDays | None = None
    """The notice period for increases, to remember for later previews."""
    is_confirmed: bool = False
    """Store the decks even if their preview has warnings."""


class RateByRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to rate ported calls by their LRN or by the dialled number, where a deck does not say."""

    rate_by: RateBy
    direction: Direction | None = None
    """``outgoing`` for what the partner charges, ``incoming`` for what you charge. Required if both have such decks."""
    product: str = ""


class HandoverState(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """From when a partner's calls belong on a chain with that partner; null if they do not."""

    partner: str
    from_ms: Count | None
    has_own_account: bool = True
    """Whether there is an account that is based on your records alone."""


async def _save(body: PartnerRequest | PartnerRatesRequest, save: Callable[[Decks], PartnerSaved]) -> PartnerSaved:
    def with_files() -> PartnerSaved:
        with ExitStack() as files:
            ours, theirs = (
                None if upload is None else files.enter_context(uploaded_file(upload))
                for upload in (body.prices, body.their_prices)
            )
            return save((ours, theirs))

    return await _in_thread(with_files)


async def _in_thread[T](work: Callable[[], T]) -> T:
    with as_invalid_input((ConfigError,)):
        return await asyncio.to_thread(work)


async def post_partner(request: web.Request) -> PartnerSaved:
    """Add a partner with its trunks and terms."""
    service = request.app[SERVICE]
    actor = service.tokens.require(request, "settle").name
    body = await read_json(request, PartnerRequest, bytes_max=BODY_BYTES_MAX)

    def add(decks: Decks) -> PartnerSaved:
        trunks = [parse_trunk(text) for text in body.trunks]
        rates = RateRequest(body.terms.first_day, decks, body.product, answers=body.answers, settings=body.settings)
        return add_partner(
            service.carrier,
            body.partner,
            body.terms,
            rates,
            trunks=trunks,
            payment_days=body.payment_days,
            actor=actor,
            title=parse_title(body.title),
        )

    saved = await _save(body, add)
    service.routes_changed.set()
    return saved


async def post_rates(request: web.Request) -> PartnerSaved:
    """Amend or replace a partner's rates from a day on."""
    service = request.app[SERVICE]
    partner = request.match_info["partner"]
    actor = service.tokens.require(request, "settle").name
    body = await read_json(request, PartnerRatesRequest, bytes_max=BODY_BYTES_MAX)

    def change(decks: Decks) -> PartnerSaved:
        rates = RateRequest(
            first_day=body.first_day,
            decks=decks,
            product=body.product,
            mode=body.mode,
            answers=body.answers,
            settings=body.settings,
            notice_days=body.notice_days,
        )
        account = OwnRates(service.carrier, partner)
        with account.draft(rates) as drafts:
            check_answered(drafts)
            for draft in [] if body.is_confirmed else drafts:
                refuse_implausible(DeckEffects(draft, traffic_of(service, draft.upload.tariff)).warnings())
            return account.save(rates, drafts, actor=actor)

    return await _save(body, change)


async def get_uploads(request: web.Request) -> RateUploads:
    """List the rate decks that were uploaded for a partner."""
    service = request.app[SERVICE]
    partner = request.match_info["partner"]
    service.tokens.require(request, READING_ROLE)
    return await _in_thread(lambda: OwnRates(service.carrier, partner).list_uploads())


async def post_undo(request: web.Request) -> RateUploads:
    """Make a partner's rates what they would be without one upload."""
    service = request.app[SERVICE]
    partner = request.match_info["partner"]
    number = request.match_info["upload"]
    actor = service.tokens.require(request, "settle").name
    if not re.fullmatch("[0-9]{1,9}", number):
        raise FieldError("no such upload", where="upload", actual=number)
    return await _in_thread(lambda: OwnRates(service.carrier, partner).undo(int(number), actor=actor))


async def get_rate_by(request: web.Request) -> RatedNumbers:
    """List the answers and open questions about a partner's rates for ported numbers."""
    service = request.app[SERVICE]
    partner = request.match_info["partner"]
    service.tokens.require(request, READING_ROLE)
    runners = list(service.chains.values())

    def read() -> RatedNumbers:
        schedule = OwnRates(service.carrier, partner).read_schedule()
        return list_rated_numbers(partner, schedule, find_calls_in_doubt(runners, partner))

    return await _in_thread(read)


async def post_rate_by(request: web.Request) -> RatedNumbers:
    """Choose the number by which ported calls are rated, and rerate them."""
    service = request.app[SERVICE]
    partner = request.match_info["partner"]
    actor = service.tokens.require(request, "settle").name
    body = await read_json(request, RateByRequest)
    runners = list(service.chains.values())

    def answer() -> RatedNumbers:
        account = OwnRates(service.carrier, partner)
        answered = account.set_rate_by(body.rate_by, body.direction or "", body.product, actor=actor)
        doubts = [doubt for doubt in find_calls_in_doubt(runners, partner) if doubt.tariff != answered]
        return list_rated_numbers(partner, account.read_schedule(), doubts)

    return await _in_thread(answer)


async def post_resume(request: web.Request) -> HandoverState:
    """Cancel the handover of an account, after the offer was declined or has expired."""
    service = request.app[SERVICE]
    partner = request.match_info["partner"]
    service.tokens.require(request, "settle")
    if (account := service.own_account(partner)) is None:
        raise NotFound("no partner with this name has an account billed from your own call records", actual=partner)
    with as_invalid_input((ConfigError,)):
        await asyncio.shield(cancel_handover(service, account))
    return HandoverState(partner, None)


async def post_handover(request: web.Request) -> web.Response:
    """End any account based on our records alone where an agreement begins. A chain's settlement asks for this."""
    service = request.app[SERVICE]
    body = await read_json(request, HandoverState)
    if (account := service.own_account(body.partner)) is not None and body.from_ms is not None:
        service.tokens.require(request, "settle")
        with as_invalid_input((ConfigError,)):
            await asyncio.shield(hand_over(service, account, body.from_ms))
    from_ms = None if account is None else account.handover_ms
    return json_response(HandoverState(body.partner, from_ms, has_own_account=account is not None))


PARTNER_ROUTES: Final = (
    Route(
        "POST",
        "/v1/partners",
        post_partner,
        "addPartner",
        "Add a partner that does not run ledgerd",
        body=Content(PartnerRequest, example={"partner": "delta", "trunks": ["198.51.100.7"], "prices": EXAMPLE_DECK}),
        roles=["settle"],
        errors=[503],
    ),
    Route(
        "POST",
        "/v1/partners/{partner}/rates",
        post_rates,
        "changePartnerRates",
        "Amend or replace the rates of a partner that does not run ledgerd",
        parameters=[PARTNER],
        body=Content(PartnerRatesRequest, example={"first_day": "2027-02-01", "prices": EXAMPLE_DECK}),
        roles=["settle"],
        errors=[503],
    ),
    Route(
        "GET",
        "/v1/partners/{partner}/rates",
        get_uploads,
        "listPartnerRates",
        "List the uploaded rate decks of a partner that does not run ledgerd",
        parameters=[PARTNER],
        roles=[READING_ROLE],
        errors=[400, 503],
    ),
    Route(
        "POST",
        "/v1/partners/{partner}/rates/{upload}/undo",
        post_undo,
        "undoPartnerRates",
        "Undo the upload of a rate deck",
        parameters=[PARTNER, Parameter("upload", Count, "The upload's number.")],
        roles=["settle"],
        errors=[400, 503],
    ),
    Route(
        "GET",
        "/v1/partners/{partner}/rate-by",
        get_rate_by,
        "getRatedNumbers",
        "List the answers and open questions about a partner's rates for ported numbers",
        parameters=[PARTNER],
        roles=[READING_ROLE],
        errors=[400, 503],
    ),
    Route(
        "POST",
        "/v1/partners/{partner}/rate-by",
        post_rate_by,
        "setRatedNumber",
        "Rate ported calls by their LRN or by the dialled number",
        parameters=[PARTNER],
        body=Content(RateByRequest, example={"rate_by": "lrn", "direction": "incoming"}),
        roles=["settle"],
        errors=[400, 503],
    ),
    Route(
        "POST",
        "/v1/partners/{partner}/resume",
        post_resume,
        "resumePartner",
        "Continue an account by your records alone after an offer came to nothing",
        parameters=[PARTNER],
        roles=["settle"],
        errors=[400, 404, 503],
    ),
)
