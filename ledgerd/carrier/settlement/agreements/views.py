"""Describes agreements, offers and their rate decks for pages and files.

Source: docs/settle/partners.md, "Agree with a partner".
"""

import csv
from collections.abc import Collection, Iterator
from datetime import UTC, datetime
from decimal import Decimal
from heapq import nlargest
from io import StringIO
from itertools import count
from typing import Final, Literal

import msgspec

from ledger.state.agreements import pair_of
from ledger.state_entries import AgreementEntry, DisputeRules
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.tables.workbooks import escape_formula
from ledgerd.carrier.billing.formats.account_parts import BillingTerms, default_billing
from ledgerd.carrier.billing.formats.comments import comment_text
from ledgerd.carrier.billing.formats.price_lists import rate_of
from ledgerd.carrier.billing.statements.own_account_log import OwnAccountLog
from ledgerd.carrier.billing.terms.rate_views import RateView, rate_view
from ledgerd.carrier.settlement.agreements.backdating import describe_backdating
from ledgerd.carrier.settlement.agreements.offer_history import read_offers
from ledgerd.carrier.settlement.agreements.offered_decks import OfferedDeck, describe_agreed_conditions, offered_decks
from ledgerd.carrier.settlement.agreements.offers import OfferState, offer_state
from ledgerd.carrier.settlement.agreements.proposal import DraftOffer
from ledgerd.carrier.settlement.messages.agreement_terms import Terms
from ledgerd.carrier.settlement.messages.correspondence import Correspondence, ReceivedOffer, offer_problem
from ledgerd.carrier.settlement.messages.held_calls import oldest_held_ms
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient
from ledgerd.rating.decks.price_conditions import describe_condition
from ledgerd.rating.money import RATE_PLACES, format_amount
from ledgerd.rating.periods import Cycle, format_day
from ledgerd.rating.rate_layers import FOREVER_MS
from ledgerd.rating.schedule.rates import Rate

LISTED_RATES: Final = 50
"""Number of rates of a deck that a page lists. The CSV file has all of them."""
_COLUMNS: Final = (
    "prefix", "destination", "rate", "fee", "minimum", "increment", "valid from", "valid to", "currency",
)  # fmt: skip
_CONDITION_COLUMNS: Final = ("rate during the minimum duration", "minimum charge", "calls")
_SCHEDULE_COLUMNS: Final = ("grace period", "included seconds", "status")


class OfferStepView(msgspec.Struct, frozen=True):
    """The user who proposed, accepted or declined an offer."""

    step: Literal["propose", "accept", "decline"]
    member: str
    actor: str
    time_ms: int
    words: str


class OfferSummary(msgspec.Struct, frozen=True):
    """An agreement offer. Its id is the digest of its terms, and is empty in a preview."""

    id: str
    partner: str
    sender: str
    number: int
    state: OfferState
    first_day: str
    expires_ms: int
    steps: list[OfferStepView]


class AgreementSummary(msgspec.Struct, frozen=True):
    """The latest agreement with a partner. Its id is the id of the accepted offer."""

    id: str
    number: int
    first_day: str
    last_day: str | None


class PartnerAgreements(msgspec.Struct, frozen=True):
    """The latest agreement with another member of the chain, and all offers, latest first."""

    partner: str
    has_mailbox: bool
    agreement: AgreementSummary | None
    offers: list[OfferSummary]
    held_since: str | None = None
    """The day in UTC on which an offer starts by default: that of the oldest call that waits for an agreement, or the
    first that an account based on your records alone leaves."""


class TermsView(msgspec.Struct, frozen=True):
    """The terms of an offer, with defaults filled in."""

    cycle: Cycle
    billing_timezone: str
    call_decimals: int
    call_rounding: Literal["half-up", "up"]
    talk_tolerance_ms: int
    clock_tolerance_ms: int
    dispute_days: int
    answer_days: int
    unanswered: str
    dispute_threshold: str
    dispute_threshold_percent: str
    notice_days: int | None
    arbiter: str | None
    start_timezone: str = "UTC"
    """The time zone in which the first day begins."""


class DeckRate(msgspec.Struct, frozen=True):
    """One row of a rate deck."""

    prefix: str
    destination: str
    condition: str
    price: RateView
    from_ms: int
    until_ms: int | None


class DeckView(msgspec.Struct, frozen=True):
    """A summary of one carrier's rate deck: the number of rates, and the highest rates."""

    charged_by: str
    currency: str
    count: int
    conditions: str
    rates: list[DeckRate]
    product: str = ""
    """Empty for the default product."""


class OfferDetails(msgspec.Struct, frozen=True):
    """An offer with its terms and rate decks. If it cannot be accepted, ``problem`` gives the reason."""

    offer: OfferSummary
    terms: TermsView
    decks: list[DeckView]
    notes: list[str]
    problem: str


def list_agreements(
    log: SettlementClient | OwnAccountLog, only: Collection[str] | None = None
) -> list[PartnerAgreements]:
    """Return the agreement and the offers with every other member of the chain, or only with some."""
    members = {member["member_id"] for member in log.signer.get("/v1/members")["members"]}
    partners = []
    for partner in sorted((members | log.partners()) - {log.member_id} if only is None else only):
        if log.find_damage(partner) is not None and only is None:
            continue
        entry, mail = read_offers(log, partner)
        offers = [_summarize(partner, received, entry, mail) for received in reversed(mail.offers)]
        listed = PartnerAgreements(partner, has_mailbox=False, agreement=_summarize_agreement(entry), offers=offers)
        if isinstance(log, SettlementClient) and log.has_mailbox(partner):
            held_ms = oldest_held_ms(log, partner)
            held_since = None if held_ms is None else format_day(held_ms // DAY_MS)
            listed = msgspec.structs.replace(listed, has_mailbox=True, held_since=held_since)
        partners.append(listed)
    return partners


def describe_offer(log: SettlementClient | OwnAccountLog, partner: str, offer_id: str) -> OfferDetails | None:
    """Return an offer between this member and a partner; None if there is no such offer."""
    entry, mail = read_offers(log, partner)
    received = _find_offer(mail, entry, offer_id)
    if received is None:
        return None
    terms = received.offered.terms
    decks = [describe_deck(deck) for deck in offered_decks(log.member_id, partner, received, mail)]
    return OfferDetails(
        offer=_summarize(partner, received, entry, mail),
        terms=_describe_terms(terms, mail.billing_of(terms), received.offered.offer.disputes),
        decks=decks,
        notes=warn_of_backdated_offer(log, partner, received),
        problem=offer_problem(received.offered, mail),
    )


def describe_draft(settlement: SettlementClient, draft: DraftOffer) -> OfferDetails:
    """Return an offer as the partner would see it."""
    own = settlement.member_id
    entry = settlement.agreement_with(draft.partner)
    summary = OfferSummary(
        id="",
        partner=draft.partner,
        sender=own,
        number=1 if entry is None else entry.number + 1,
        state="open",
        first_day=format_day(draft.first_day),
        expires_ms=now_ms() + draft.valid_days * DAY_MS,
        steps=[],
    )
    decks = list(map(describe_deck, _drafted_decks(own, draft)))
    notes = [*(note.plain() for note in draft.notes), *warn_of_backdated_draft(settlement, draft)]
    return OfferDetails(summary, _describe_terms(draft.terms, draft.billing, draft.disputes), decks, notes, "")


def warn_of_backdated_draft(settlement: SettlementClient, draft: DraftOffer) -> list[str]:
    """Return what an offer that has not been sent would change in signed periods."""
    return describe_backdating(settlement, draft.partner, draft.first_day, _drafted_decks(settlement.member_id, draft))


def warn_of_backdated_offer(log: SettlementClient | OwnAccountLog, partner: str, received: ReceivedOffer) -> list[str]:
    """Return what an offer would change in signed periods, if it is still open."""
    entry, mail = read_offers(log, partner)
    if not isinstance(log, SettlementClient) or offer_state(received, entry, mail) != "open":
        return []
    decks = offered_decks(log.member_id, partner, received, mail)
    return describe_backdating(log, partner, received.offered.offer.first_day, decks)


def _drafted_decks(own: str, draft: DraftOffer) -> Iterator[OfferedDeck]:
    currencies = (draft.billing or default_billing(draft.terms.currency)).currencies
    for (product, side), deck in draft.all_decks.items():
        yield OfferedDeck(
            charged_by=pair_of(own, draft.partner)[side],
            product=product,
            currency=currencies[side],
            conditions=describe_agreed_conditions(deck.conditions, deck.rows),
            rates=map(rate_of, deck.rows),
        )


def describe_charges(details: OfferDetails) -> list[str]:
    """Return a sentence for each direction that says who charges whom."""
    partner = details.offer.partner
    sentences = []
    for is_theirs, who, calls in (
        (True, f"{partner} charges you", f"your calls to {partner}"),
        (False, f"You charge {partner}", "its calls to you"),
    ):
        decks = [each for each in details.decks if (each.charged_by == partner) == is_theirs]
        if not decks:
            sentences.append(f"{who} nothing for {calls}: there is no rate deck, so they will have no price.")
        for deck in decks:
            product = f" ({deck.product})" if deck.product else ""
            highest = [f", up to {one.price.rate} {deck.currency}/min (+{one.prefix})" for one in deck.rates[:1]]
            sentences.append(f"{who} for {calls}{product}: {format_count(deck.count, 'rate')}{''.join(highest)}.")
    return sentences


def export_deck(
    log: SettlementClient | OwnAccountLog, partner: str, offer_id: str, charged_by: str, product: str = ""
) -> bytes | None:
    """Return what one carrier charges for a product in an offer, as CSV; None if there is no such deck."""
    entry, mail = read_offers(log, partner)
    received = _find_offer(mail, entry, offer_id)
    for deck in () if received is None else offered_decks(log.member_id, partner, received, mail):
        if (deck.charged_by, deck.product) == (charged_by, product) and not deck.missing:
            return _deck_file(deck, mail)
    return None


def deck_files(own: str, partner: str, received: ReceivedOffer, mail: Correspondence) -> dict[str, bytes]:
    """Return the complete rate decks of an offer as CSV, by ``CARRIER`` or ``CARRIER.PRODUCT``."""
    decks = (deck for deck in offered_decks(own, partner, received, mail) if not deck.missing)
    return {f"{deck.charged_by}.{deck.product}".rstrip("."): _deck_file(deck, mail) for deck in decks}


def _deck_file(deck: OfferedDeck, mail: Correspondence) -> bytes:
    rates = deck.rates
    columns = [*_COLUMNS, *_CONDITION_COLUMNS, *_SCHEDULE_COLUMNS]
    if mail.schedule is None:
        rates = list(rates)
        columns = [*_COLUMNS, *(() if rates[0].first_rate is None else _CONDITION_COLUMNS)]
    text = StringIO()
    writer = csv.writer(text)
    writer.writerow(columns)
    writer.writerows(_rate_cells(rate, deck.currency)[: len(columns)] for rate in rates)
    return text.getvalue().encode()


def _rate_cells(rate: Rate, currency: str) -> list[str]:
    def moment(time_ms: int) -> str:
        return f"{datetime.fromtimestamp(time_ms / 1000, UTC):%Y-%m-%d %H:%M:%S}" if 0 < time_ms < FOREVER_MS else ""

    def amounts(*units: int | None) -> list[str]:
        return ["" if each is None else f"{Decimal(each).scaleb(-RATE_PLACES):f}" for each in units]

    cells = [rate.prefix, escape_formula(rate.destination), *amounts(rate.rate, rate.fee)]
    cells += [str(rate.minimum_s), str(rate.increment_s), moment(rate.from_ms), moment(rate.until_ms), currency]
    cells += [*amounts(rate.first_rate, rate.least), describe_condition(rate.condition)]
    return [*cells, str(rate.grace_s), str(rate.included_s), "blocked" if rate.rate is None else ""]


def _find_offer(mail: Correspondence, entry: AgreementEntry | None, offer_id: str) -> ReceivedOffer | None:
    """Return the latest offer with an id; if a sender has reused the id, the one that was agreed."""
    matches = [received for received in reversed(mail.offers) if received.offered.offer.terms.hex() == offer_id]
    return max(matches, key=lambda received: offer_state(received, entry, mail) == "agreed", default=None)


def _summarize(
    partner: str, received: ReceivedOffer, entry: AgreementEntry | None, mail: Correspondence
) -> OfferSummary:
    offer = received.offered.offer
    state = offer_state(received, entry, mail)
    steps = [
        OfferStepView(step.step, member, step.actor, step.time_ms, comment_text(step.words))
        for member, step in mail.steps_on(received)
        if step.step != "accept" or state in {"agreed", "earlier"}
    ]
    return OfferSummary(
        id=offer.terms.hex(),
        partner=partner,
        sender=received.sender,
        number=offer.number,
        state=state,
        first_day=format_day(offer.first_day),
        expires_ms=offer.expires_ms,
        steps=steps,
    )


def _summarize_agreement(entry: AgreementEntry | None) -> AgreementSummary | None:
    if entry is None:
        return None
    last_day = None if entry.last_day is None else format_day(entry.last_day)
    return AgreementSummary(entry.terms.hex(), entry.number, format_day(entry.first_day), last_day)


def _describe_terms(terms: Terms, billing: BillingTerms | None, disputes: DisputeRules) -> TermsView:
    billing = billing or default_billing(terms.currency)
    return TermsView(
        cycle=billing.cycle,
        billing_timezone=billing.zone,
        call_decimals=terms.call_places,
        call_rounding=billing.rounding,
        talk_tolerance_ms=terms.talk_tolerance_ms,
        clock_tolerance_ms=terms.clock_tolerance_ms,
        dispute_days=terms.dispute_days,
        answer_days=disputes.answer_days,
        unanswered=disputes.silence.name.lower(),
        dispute_threshold=format_amount(billing.threshold),
        dispute_threshold_percent=f"{billing.threshold_ppm / 10_000:g}",
        notice_days=billing.notice_days,
        arbiter=None if disputes.arbiter is None else disputes.arbiter.hex(),
        start_timezone=billing.start_zone,
    )


def describe_deck(deck: OfferedDeck) -> DeckView:
    """Return the number of a deck's rates, and the highest ones."""
    counter = count()
    counted = (rate for rate, _ in zip(deck.rates, counter, strict=False))
    highest = [
        DeckRate(
            prefix=rate.prefix,
            destination=rate.destination,
            condition=describe_condition(rate.condition) if rate.condition else "",
            price=rate_view(rate),
            from_ms=rate.from_ms,
            until_ms=None if rate.until_ms == FOREVER_MS else rate.until_ms,
        )
        for rate in nlargest(LISTED_RATES, counted, key=lambda rate: rate.rate or 0)
    ]
    size = deck.missing or next(counter)
    return DeckView(deck.charged_by, deck.currency, size, deck.conditions, rates=highest, product=deck.product)
