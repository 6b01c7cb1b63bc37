"""Lists the rate decks of an offer for showing and exporting, whether they are in messages or in a rate schedule."""

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from ledger.state.agreements import pair_of
from ledger.texts import Text
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.formats.price_lists import PriceConditions, PriceRow, conditions_from_terms, rate_of
from ledgerd.carrier.billing.terms.partner_terms import start_of_agreement
from ledgerd.carrier.settlement.messages.correspondence import Correspondence, ReceivedOffer
from ledgerd.rating.decks.price_conditions import describe_conditions
from ledgerd.rating.schedule.rates import INCOMING, Rate
from ledgerd.rating.schedule.store import Schedule


class OfferedDeck(NamedTuple):
    """What one carrier charges for a product."""

    charged_by: str
    product: str
    currency: str
    conditions: str
    """On what the rates depend, in words."""
    rates: Iterable[Rate]
    """They can be read once."""
    missing: int = 0
    """The number of its rates, if they have not all been received."""


def describe_agreed_conditions(conditions: PriceConditions | None, rows: Sequence[PriceRow]) -> str:
    """Return on what the rates of a deck depend; empty if on nothing."""
    return "" if conditions is None else Text(describe_conditions(conditions_from_terms(conditions, rows))).plain()


def offered_decks(own: str, partner: str, received: ReceivedOffer, mail: Correspondence) -> Iterator[OfferedDeck]:
    """Yield the decks of an offer. The latest terms of an account based on our records alone have today's rates."""
    offer = received.offered.offer
    terms = received.offered.terms
    if mail.schedule is not None:
        start_ms = start_of_agreement(offer.first_day, mail.billing_of(terms))
        from_ms = max(start_ms, now_ms()) if received == mail.offers[-1] else start_ms
        decks = _scheduled_decks(own, mail.schedule, from_ms)
        yield from sorted(decks, key=lambda deck: (deck.product, deck.charged_by))
        return
    for pinned in mail.decks_of(terms):
        rows = mail.prices.get(pinned.deck.digest, [])
        yield OfferedDeck(
            charged_by=pair_of(own, partner)[pinned.charged_by],
            product=pinned.product,
            currency=mail.currencies_of(terms)[pinned.charged_by],
            conditions=describe_agreed_conditions(mail.conditions.get(pinned.deck.digest), rows),
            rates=map(rate_of, rows),
            missing=0 if rows else pinned.deck.rows,
        )


def _scheduled_decks(own: str, schedule: Schedule, from_ms: int) -> Iterator[OfferedDeck]:
    for tariff in schedule.tariffs():
        rates = schedule.rates(tariff)
        terms = next(reversed(rates.uploads.values())).terms
        yield OfferedDeck(
            charged_by=own if tariff.direction == INCOMING else tariff.partner,
            product=tariff.product,
            currency=terms.currency,
            conditions=Text(describe_conditions(terms.conditions)).plain(),
            rates=(replace(rate, from_ms=0) if rate.from_ms == from_ms else rate for rate in rates.scan(from_ms)),
        )
