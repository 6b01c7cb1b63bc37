"""Turns the terms and rate decks that a user enters into an offer.

Errors name the options of ``ledgerctl agreement propose``; the pages replace them with their labels.

Source: docs/settle/partners.md, "Agree with a partner".
"""

import secrets
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgspec

from ledger.errors import ConfigError
from ledger.state.agreements import Offer
from ledger.state_entries import DisputeRules, OverdueOutcome
from ledger.texts import Setting, Text
from ledgerd.base.runtime.limited_worker import read_within_limits
from ledgerd.carrier.billing.formats.account_parts import LOCAL_START, BillingTerms
from ledgerd.carrier.billing.formats.file_errors import errors_about
from ledgerd.carrier.billing.formats.price_lists import (
    PriceConditions,
    PriceRow,
    Product,
    conditions_for_terms,
    price_list_digest,
    price_rows_for_terms,
)
from ledgerd.carrier.billing.terms.deck_terms import check_terms_apply, choose_rounding
from ledgerd.carrier.billing.terms.entered_terms import (
    check_proposal,
    choose_currencies,
    parse_arbiter,
    parse_billing_zone,
    parse_first_day,
)
from ledgerd.carrier.billing.terms.proposed_terms import ProposedTerms
from ledgerd.carrier.settlement.messages.agreement_terms import Rounding, Terms
from ledgerd.carrier.settlement.messages.partner_messages import (
    PRODUCT_DECKS_MAX,
    ProductDeck,
    ProductDecks,
    billing_digest,
    products_salt,
)
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient
from ledgerd.cdr.platforms.local_times import parse_zone
from ledgerd.rating.decks.deck_choices import DeckChoices
from ledgerd.rating.decks.deck_database import deck_database
from ledgerd.rating.decks.increments import CallRounding
from ledgerd.rating.decks.price_conditions import describe_conditions
from ledgerd.rating.decks.price_list import PriceList, load_price_list
from ledgerd.rating.money import parse_amount
from ledgerd.rating.periods import Calendar, parse_holiday


class Deck(NamedTuple):
    """A rate deck in the form that an agreement contains, and notes on how its file was read."""

    rows: list[PriceRow]
    conditions: PriceConditions | None
    currency: str
    notes: list[Text]
    source: PriceList | None = None
    """None without a file."""


@dataclass(frozen=True, slots=True)
class DraftOffer:
    """An offer that has not been signed. ``decks`` has the deck of each carrier, in the order of their names."""

    partner: str
    first_day: int
    valid_days: int
    terms: Terms
    billing: BillingTerms | None
    disputes: DisputeRules
    decks: list[Deck]
    rounding_notes: Sequence[Text] = ()
    product_decks: Mapping[tuple[str, int], Deck] = field(default_factory=dict)
    """The decks of further products, by product and the position of the carrier that charges."""
    products: ProductDecks | None = None

    @property
    def all_decks(self) -> dict[tuple[str, int], Deck]:
        """Return the decks of all products; the default one has an empty name."""
        return {**{("", side): deck for side, deck in enumerate(self.decks) if deck.rows}, **self.product_decks}

    @property
    def notes(self) -> list[Text]:
        """Return what the user should check about how the files were read."""
        return [*dict.fromkeys(note for deck in self.all_decks.values() for note in deck.notes), *self.rounding_notes]


def draft_offer(
    own: str,
    partner: str,
    proposed: ProposedTerms,
    *,
    prices: Path | None,
    their_prices: Path | None,
    held_since_ms: int | None = None,
    product_prices: Mapping[str, Path] | None = None,
    their_product_prices: Mapping[str, Path] | None = None,
) -> DraftOffer:
    """Read the rate decks and check the terms, without sending anything. Raises ConfigError.

    held_since_ms: the setup of the oldest call that waits for the agreement, which decides the default first day.
    """
    check_proposal(proposed, has_deck=any((prices, their_prices, product_prices, their_product_prices)))
    ours = _read_decks("", prices, product_prices or {}, proposed)
    theirs = _read_decks("their_", their_prices, their_product_prices or {}, proposed)
    sources = {
        f"{owner} rate deck{product and f' for {product}'}": deck.source
        for owner, decks in (("your", ours), (f"{partner}'s", theirs))
        for product, deck in decks.items()
        if deck.source is not None
    }
    currencies = choose_currencies(_currency_of(ours), _currency_of(theirs), proposed)
    rounding, notes = choose_rounding(sources, proposed.call_rounding)
    sides = [ours, theirs] if own < partner else [theirs, ours]
    further = {(product, side): deck for side, decks in enumerate(sides) for product, deck in decks.items() if product}
    if further:
        # Products are named through the billing terms, so the offer must have some.
        proposed = msgspec.structs.replace(proposed, cycle=proposed.cycle or "month")
    draft = _draft_terms(own, partner, proposed, currencies=currencies, rounding=rounding, held_since_ms=held_since_ms)
    default = [decks[""] for decks in sides]
    pins = [price_list_digest(deck.rows, deck.conditions) if deck.rows else None for deck in default]
    draft = replace(draft, terms=msgspec.structs.replace(draft.terms, decks=pins), decks=default, rounding_notes=notes)
    return _with_products(draft, further) if further else draft


def _draft_terms(
    own: str,
    partner: str,
    proposed: ProposedTerms,
    *,
    currencies: list[str],
    rounding: CallRounding,
    held_since_ms: int | None,
) -> DraftOffer:
    """Return an offer without rate decks. currencies: ours and the partner's. Raises ConfigError."""
    first_day = parse_first_day(proposed)
    currencies = currencies if own < partner else currencies[::-1]
    disputes = dispute_rules(proposed)
    billing = _billing_terms(proposed, currencies, rounding)
    if not proposed.first_day and held_since_ms is not None:
        first_day = Calendar(((0, "UTC" if billing is None else billing.zone),)).day_of(held_since_ms)
    terms = make_terms(proposed, billing, currencies, rounding)
    return DraftOffer(partner, first_day, proposed.valid_days, terms, billing=billing, disputes=disputes, decks=[])


def dispute_rules(proposed: ProposedTerms) -> DisputeRules:
    """Return the rules for disputes that a user has entered. Raises ConfigError."""
    return DisputeRules(proposed.answer_days, OverdueOutcome[proposed.unanswered.upper()], parse_arbiter(proposed))


def make_terms(
    proposed: ProposedTerms, billing: BillingTerms | None, currencies: list[str], rounding: CallRounding
) -> Terms:
    """Return terms without rate decks. currencies: in the order of the two names."""
    return Terms(
        version=1 if billing is None else 2,
        salt=secrets.token_bytes(32) if billing is None else billing_digest(billing),
        currency=currencies[0],
        decks=[None, None],
        talk_tolerance_ms=proposed.talk_tolerance * 1000,
        clock_tolerance_ms=proposed.clock_tolerance * 1000,
        call_places=rounding.places,
        total_places=2,
        rounding=Rounding.HALF_UP,
        dispute_days=proposed.dispute_days,
    )


def _with_products(draft: DraftOffer, decks: Mapping[tuple[str, int], Deck]) -> DraftOffer:
    assert draft.billing is not None
    if len(decks) > PRODUCT_DECKS_MAX:
        raise ConfigError("too many rate decks", Setting("product_prices"), f"at most {PRODUCT_DECKS_MAX}", len(decks))
    pins = [ProductDeck(*key, price_list_digest(deck.rows, deck.conditions)) for key, deck in decks.items()]
    products = ProductDecks(secrets.token_bytes(32), pins)
    billing = msgspec.structs.replace(draft.billing, salt=products_salt(products))
    terms = msgspec.structs.replace(draft.terms, version=3, salt=billing_digest(billing))
    return replace(draft, terms=terms, billing=billing, product_decks=decks, products=products)


def send_offer(settlement: SettlementClient, draft: DraftOffer) -> Offer:
    """Sign an offer with the governance key, and return it once it is final. Raises LedgerError."""
    return settlement.offer_agreement(
        draft.partner,
        draft.terms,
        [(deck.rows, deck.conditions) for deck in draft.all_decks.values()],
        first_day=draft.first_day,
        days=draft.valid_days,
        disputes=draft.disputes,
        billing=draft.billing,
        products=draft.products,
    )


def _read_decks(
    whose: str, default: Path | None, products: Mapping[str, Path], proposed: ProposedTerms
) -> dict[str, Deck]:
    """Return one carrier's decks by product. whose: how the names of its settings begin."""
    currency = (whose and proposed.their_currency) or proposed.currency
    with errors_about(Setting(f"{whose}prices"), {"currency"}):
        decks = {"": _read_deck(default, currency, proposed)}
    setting = Setting(f"{whose}product_prices")
    for product, path in products.items():
        try:
            msgspec.convert(product, Product)
        except msgspec.ValidationError:
            expected = "1 to 32 lower-case letters, hyphens or up to six digits"
            raise ConfigError("invalid product", where=setting, expected=expected, actual=product) from None
        with errors_about(setting, {"currency"}):
            decks[product] = _read_deck(path, currency or _currency_of(decks), proposed)
    return decks


def _currency_of(decks: Mapping[str, Deck]) -> str:
    return next((deck.currency for deck in decks.values() if deck.currency), "")


def _read_deck(path: Path | None, currency: str, proposed: ProposedTerms) -> Deck:
    holidays = tuple(parse_holiday(day, Setting("holidays", option="--holiday")) for day in proposed.holidays)
    zone = str(parse_zone(proposed.timezone, Setting("timezone"))) if proposed.timezone else ""
    if path is None:
        return Deck([], None, "", [])
    return read_within_limits(path, partial(_parse_deck, path, currency, holidays, zone))


def _parse_deck(path: Path, currency: str, holidays: tuple[str, ...], zone: str) -> Deck:
    with tempfile.TemporaryDirectory(prefix="ledger-settle-") as folder, deck_database(Path(folder)) as db:
        deck = load_price_list(db, path, Path(folder), DeckChoices(currency=currency))
        check_terms_apply(deck, path)
        has_conditions = bool(deck.conditions or deck.has_more_terms)
        rows = price_rows_for_terms(db, str(path), has_conditions=has_conditions)
    if not rows:
        raise ConfigError("the file contains no rates", where=str(path))
    conditions = deck.price_conditions(holidays, zone)
    # An offer has none of the settings of the file checks, so their advice is left out.
    unit = deck.describe_assumed_unit(deck.currency)
    remarks = [*(Text(note).plain() for note in deck.notes), unit, describe_conditions(conditions)]
    notes = [
        Text("" if str(remark).startswith(path.name) else f"{path.name}: ", remark) for remark in remarks if remark
    ]
    return Deck(rows, conditions_for_terms(conditions) if has_conditions else None, deck.currency, notes, deck)


def _billing_terms(proposed: ProposedTerms, currencies: list[str], rounding: CallRounding) -> BillingTerms | None:
    """Return the billing terms; None if the user stated none, so that the offer has version 1."""
    stated = (
        proposed.cycle,
        proposed.billing_timezone,
        rounding != CallRounding(),
        proposed.dispute_threshold,
        proposed.dispute_threshold_percent,
        proposed.their_currency,
    )
    if not any(stated) and proposed.notice_days is None:
        return None
    zone = parse_billing_zone(proposed)
    # An amount has four decimals, so a percentage parsed like one is in millionths.
    ppm = parse_amount(
        proposed.dispute_threshold_percent.removesuffix("%") or "0", Setting("dispute_threshold_percent")
    )
    if ppm > 1_000_000:
        raise ConfigError("must be between 0 and 100", where=Setting("dispute_threshold_percent"))
    return BillingTerms(
        salt=LOCAL_START + secrets.token_bytes(32 - len(LOCAL_START)),
        cycle=proposed.cycle or "month",
        zone=zone,
        currencies=currencies,
        rounding="up" if rounding.is_up else "half-up",
        threshold_ppm=ppm,
        threshold=parse_amount(proposed.dispute_threshold or "0", Setting("dispute_threshold")),
        notice_days=proposed.notice_days,
    )
