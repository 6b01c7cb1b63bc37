"""The routes that preview a rate deck and look up a number's rates.

Source: docs/settle/rates.md, "Preview a deck".
"""

import asyncio
from typing import Annotated, Final

import msgspec
from aiohttp import web

from ledger.errors import ConfigError, FieldError
from ledgerd.base.http.request_bodies import read_json
from ledgerd.base.http.routes import Content, Parameter, Route
from ledgerd.base.schemas.types import MemberName
from ledgerd.carrier.backoffice.partners.own_partners import draft_first_rates
from ledgerd.carrier.backoffice.partners.own_rates import OwnRates
from ledgerd.carrier.backoffice.partners.partner_profiles import PartnerProfile
from ledgerd.carrier.backoffice.partners.rate_drafts import DIRECTIONS, Direction, RateRequest
from ledgerd.carrier.backoffice.partners.service.rate_review.number_rates import NumberRates, look_up_number
from ledgerd.carrier.backoffice.partners.service.rate_review.preview import build_preview
from ledgerd.carrier.backoffice.partners.service.rate_review.questions import question_of_guess, question_of_refusal
from ledgerd.carrier.backoffice.partners.service.rate_review.traffic import RecentTraffic, read_traffic
from ledgerd.carrier.backoffice.partners.service.rate_review.views import DeckReview
from ledgerd.carrier.billing.terms.proposed_terms import ProposedTerms
from ledgerd.carrier.service.account_api.api.endpoints import READING_ROLE
from ledgerd.carrier.service.account_api.page_requests import UPLOAD_BYTES_MAX, Upload
from ledgerd.carrier.service.account_api.page_signing import uploaded_file
from ledgerd.carrier.service.carrier_service import SERVICE, CarrierService
from ledgerd.carrier.service.json_requests import as_invalid_input
from ledgerd.rating.decks.deck_choices import DeckChoices
from ledgerd.rating.schedule.rates import INCOMING, OUTGOING, Mode, Tariff

NoticeDays = Annotated[int, msgspec.Meta(ge=0, le=366)]


class DeckPreviewRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request to read a deck without storing it."""

    file: Upload
    direction: Direction
    """``outgoing`` for what the partner charges, ``incoming`` for what you charge."""
    first_day: str = ""
    product: str = ""
    mode: Mode | None = None
    settings: DeckChoices | None = None
    """How to read the deck. Defaults to the answers in the partner's profile."""
    notice_days: NoticeDays | None = None
    terms: ProposedTerms | None = None
    """Only for a partner that has not been added yet."""


class NumberRatesRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A number or prefix with its country code, and a day in UTC; by default, today."""

    number: str
    day: str = ""


def traffic_of(service: CarrierService, tariff: Tariff) -> RecentTraffic:
    """Return the recent calls in an account that is based on our records alone. Blocks; raises StoreError."""
    account = service.own_account(tariff.partner)
    follower = None if account is None else account.follower
    if follower is None or not follower.caught_up.is_set():
        return RecentTraffic(is_known=False)
    return read_traffic(follower.tables, tariff)


def _review(service: CarrierService, partner: str, body: DeckPreviewRequest) -> DeckReview:
    saved = PartnerProfile(service.carrier, partner).deck_choices(body.direction, body.product)
    settings = body.settings or DeckChoices(**{name: getattr(saved, name) for name in DeckChoices.__struct_fields__})
    try:
        with uploaded_file(body.file) as path:
            request = RateRequest(
                first_day=body.first_day,
                decks=(path, None) if body.direction == INCOMING else (None, path),
                product=body.product,
                mode=body.mode,
                settings={body.direction: settings},
                notice_days=body.notice_days,
            )
            if body.terms is None:
                drafts = OwnRates(service.carrier, partner).draft(request)
                traffic = traffic_of(service, Tariff(partner, body.direction, body.product))
            else:
                drafts = draft_first_rates(service.carrier, partner, body.terms, request)
                traffic = RecentTraffic()
            with drafts as (draft,):
                questions = list(map(question_of_guess, draft.deck.price_list.questions))
                return DeckReview(settings, questions, draft.mode_question, build_preview(draft, traffic))
    except ConfigError as error:
        is_about_file = error.setting is not None and error.setting.name in {"prices", "their_prices"}
        if not is_about_file:
            raise
        return DeckReview(settings, [question_of_refusal(error)], mode_question="", preview=None)


async def post_preview(request: web.Request) -> DeckReview:
    """Return how a deck would be read and what it would change."""
    service = request.app[SERVICE]
    service.tokens.require(request, "settle")
    body = await read_json(request, DeckPreviewRequest, bytes_max=2 * UPLOAD_BYTES_MAX)
    with as_invalid_input():
        return await asyncio.to_thread(_review, service, request.match_info["partner"], body)


async def get_traffic(request: web.Request) -> RecentTraffic:
    """Return the calls on which a deck's cost is estimated. The command reads a deck itself, whatever its size."""
    service = request.app[SERVICE]
    direction = request.query.get("direction", OUTGOING)
    service.tokens.require(request, READING_ROLE)
    if direction not in DIRECTIONS:
        raise FieldError("invalid direction", where="direction", expected=" or ".join(DIRECTIONS), actual=direction)
    tariff = Tariff(request.match_info["partner"], direction, request.query.get("product", ""))
    return await asyncio.to_thread(traffic_of, service, tariff)


async def post_lookup(request: web.Request) -> NumberRates:
    """Return a number's rates. It is in the body, so that no log of addresses contains it."""
    service = request.app[SERVICE]
    service.tokens.require(request, READING_ROLE)
    body = await read_json(request, NumberRatesRequest)
    with as_invalid_input():
        return await asyncio.to_thread(look_up_number, service, body.number, body.day)


PARTNER: Final = Parameter("partner", MemberName, "The partner's name.")
EXAMPLE_DECK: Final = {"name": "rates.csv", "data": "cHJlZml4LHJhdGUsY3VycmVuY3kKNDQsMC4wMSxFVVIK"}
RATE_REVIEW_ROUTES: Final = (
    Route(
        "POST",
        "/v1/partners/{partner}/rates/preview",
        post_preview,
        "previewPartnerRates",
        "Preview a rate deck without storing it",
        parameters=[PARTNER],
        body=Content(
            DeckPreviewRequest, example={"file": EXAMPLE_DECK, "direction": OUTGOING, "first_day": "2027-02-01"}
        ),
        roles=["settle"],
        errors=[503],
    ),
    Route(
        "GET",
        "/v1/partners/{partner}/traffic",
        get_traffic,
        "getPartnerTraffic",
        "Get the recent calls on which the cost of new rates is estimated",
        parameters=[
            PARTNER,
            Parameter("direction", Direction, "Defaults to outgoing."),
            Parameter("product", str, "Defaults to the partner's default product."),
        ],
        roles=[READING_ROLE],
        errors=[503],
    ),
    Route(
        "POST",
        "/v1/rates/lookup",
        post_lookup,
        "lookUpRates",
        "Look up a number's rate at every supplier and for every customer",
        body=Content(NumberRatesRequest, example={"number": "+442079460123"}),
        roles=[READING_ROLE],
        errors=[503],
    ),
)
