"""Turns the terms and rate decks that a user enters into an offer.

Errors name the options of ``ledger-settle agreement propose``; the pages replace them with their labels.

Source: docs/settle/partners.md, "Agree with a partner".
"""

from __future__ import annotations

import re
import secrets
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import date
from pathlib import Path
from typing import NamedTuple

import msgspec

from ledger.crypto import check_public_key
from ledger.errors import ConfigError, LedgerError
from ledger.state.agreements import Offer
from ledger.state_entries import Day, DisputeRules, OverdueOutcome
from ledger.texts import Setting, Text
from ledger.util.time_units import DAY_MS
from ledgerd.cdr.platforms.local_times import parse_zone
from ledgerd.rating.decks.deck_choices import DeckChoices
from ledgerd.rating.decks.increments import CallRounding
from ledgerd.rating.decks.price_conditions import describe_conditions
from ledgerd.rating.decks.price_list import PriceList, load_price_list
from ledgerd.rating.money import parse_amount
from ledgerd.rating.periods import EPOCH, Calendar, is_known_zone, parse_holiday
from ledgerd.runtime.clock import now_ms
from ledgerd.settlement.agreements.deck_terms import check_terms_apply, choose_rounding
from ledgerd.settlement.agreements.proposed_terms import ProposedTerms
from ledgerd.settlement.messages.account_messages import LOCAL_START, BillingTerms, billing_digest
from ledgerd.settlement.messages.file_errors import errors_about
from ledgerd.settlement.messages.settlement_client import SettlementClient
from ledgerd.settlement.messages.terms import (
    PriceConditions,
    PriceRow,
    Rounding,
    Terms,
    conditions_for_terms,
    price_list_digest,
    price_rows_for_terms,
)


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

    @property
    def notes(self) -> list[Text]:
        """Return what the user should check about how the files were read."""
        return [*dict.fromkeys(note for deck in self.decks for note in deck.notes), *self.rounding_notes]


def draft_offer(
    own: str,
    partner: str,
    proposed: ProposedTerms,
    *,
    prices: Path | None,
    their_prices: Path | None,
    held_since_ms: int | None = None,
) -> DraftOffer:
    """Read the rate decks and check the terms, without sending anything. Raises ConfigError.

    held_since_ms: the setup of the oldest call that waits for the agreement, which decides the default first day.
    """
    first_day = (
        parse_day(proposed.first_day, Setting("first_day", option="--from"))
        if proposed.first_day
        else now_ms() // DAY_MS + 1
    )
    disputes = DisputeRules(proposed.answer_days, OverdueOutcome[proposed.unanswered.upper()], _arbiter(proposed))
    if prices is None and their_prices is None:
        raise ConfigError(
            "at least one rate deck is required, either yours or the partner's",
            where=Setting("prices"),
            reason="required",
        )
    for setting, currency in (("currency", proposed.currency), ("their_currency", proposed.their_currency)):
        if not re.fullmatch(r"(?:[A-Za-z]{3})?", currency):
            raise ConfigError("invalid currency", where=Setting(setting), expected="e.g. EUR", actual=currency)
    with errors_about(Setting("prices"), {"currency"}):
        ours = _read_deck(prices, proposed.currency, proposed)
    with errors_about(Setting("their_prices"), {"currency"}):
        theirs = _read_deck(their_prices, proposed.their_currency or proposed.currency, proposed)
    order = 1 if own < partner else -1
    decks, currencies = [ours, theirs][::order], _currencies(ours, theirs, proposed)[::order]
    named = {"your rate deck": ours.source, f"{partner}'s rate deck": theirs.source}
    rounding, notes = choose_rounding({name: one for name, one in named.items() if one}, proposed.call_rounding)
    billing = _billing_terms(proposed, currencies, rounding)
    if not proposed.first_day and held_since_ms is not None:
        first_day = Calendar(((0, "UTC" if billing is None else billing.zone),)).day_of(held_since_ms)
    terms = Terms(
        version=1 if billing is None else 2,
        salt=secrets.token_bytes(32) if billing is None else billing_digest(billing),
        currency=currencies[0],
        decks=[price_list_digest(deck.rows, deck.conditions) if deck.rows else None for deck in decks],
        talk_tolerance_ms=proposed.talk_tolerance * 1000,
        clock_tolerance_ms=proposed.clock_tolerance * 1000,
        call_places=rounding.places,
        total_places=2,
        rounding=Rounding.HALF_UP,
        dispute_days=proposed.dispute_days,
    )
    return DraftOffer(partner, first_day, proposed.valid_days, terms, billing, disputes, decks, notes)


def send_offer(settlement: SettlementClient, draft: DraftOffer) -> Offer:
    """Sign an offer with the governance key, and return it once it is final. Raises LedgerError."""
    return settlement.offer_agreement(
        draft.partner,
        draft.terms,
        [(deck.rows, deck.conditions) for deck in draft.decks if deck.rows],
        first_day=draft.first_day,
        days=draft.valid_days,
        disputes=draft.disputes,
        billing=draft.billing,
    )


def parse_day(text: str, where: str | Setting) -> int:
    """Return a date as days since 1970. Raises ConfigError."""
    try:
        return msgspec.convert((date.fromisoformat(text) - EPOCH).days, Day)
    except (ValueError, msgspec.ValidationError):
        expected = "e.g. 2026-12-01, between 1970 and 2099"
        raise ConfigError("invalid date", where=where, expected=expected, actual=text) from None


def _arbiter(proposed: ProposedTerms) -> bytes | None:
    if not proposed.arbiter:
        return None
    try:
        key = bytes.fromhex(proposed.arbiter)
        check_public_key(key)
    except (ValueError, LedgerError):
        raise ConfigError("invalid public key", where=Setting("arbiter"), expected="66 hexadecimal digits") from None
    return key


def _read_deck(path: Path | None, currency: str, proposed: ProposedTerms) -> Deck:
    import duckdb

    holidays = tuple(parse_holiday(day, Setting("holidays", option="--holiday")) for day in proposed.holidays)
    zone = str(parse_zone(proposed.timezone, Setting("timezone"))) if proposed.timezone else ""
    if path is None:
        return Deck([], None, "", [])
    with tempfile.TemporaryDirectory(prefix="ledger-settle-") as folder, duckdb.connect() as db:
        deck = load_price_list(db, path, Path(folder), DeckChoices(currency=currency))
        check_terms_apply(deck, path)
        has_conditions = bool(deck.conditions or deck.has_more_terms)
        rows = price_rows_for_terms(db, str(path), has_conditions=has_conditions)
    if not rows:
        raise ConfigError("the file contains no rates", where=str(path))
    conditions = deck.price_conditions(holidays, zone)
    # An offer has none of the settings of the file checks, so their advice is left out.
    remarks = [*(Text(note).plain() for note in deck.notes), describe_conditions(conditions)]
    notes = [
        Text("" if str(remark).startswith(path.name) else f"{path.name}: ", remark) for remark in remarks if remark
    ]
    return Deck(rows, conditions_for_terms(conditions) if has_conditions else None, deck.currency, notes, deck)


def _currencies(ours: Deck, theirs: Deck, proposed: ProposedTerms) -> list[str]:
    """Return the currency in which we charge, and the partner's."""
    names = [
        ours.currency or (proposed.currency.upper() if proposed.their_currency else "") or theirs.currency,
        theirs.currency or proposed.their_currency.upper() or ours.currency,
    ]
    if not all(re.fullmatch(r"[A-Z]{3}", name) for name in names):
        actual = " and ".join(sorted(set(names) - {""})) or "none"
        raise ConfigError(
            "a currency is required", where=Setting("currency"), expected="e.g. EUR", actual=actual, reason="required"
        )
    if names[0] != names[1] and not proposed.their_currency:
        hint = Text(
            "If you and the partner charge in different currencies, set ", Setting("their_currency"), f" to {names[1]}"
        )
        raise ConfigError(
            "the rate decks have different currencies",
            Setting("currency"),
            actual=" and ".join(names),
            hint=hint,
            reason="conflict",
        )
    return names


def _billing_terms(proposed: ProposedTerms, currencies: list[str], rounding: CallRounding) -> BillingTerms | None:
    """Return the billing terms; None if the user stated none, so that release 1.0.0 can accept the offer."""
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
    zone = str(parse_zone(proposed.billing_timezone or "UTC", Setting("billing_timezone")))
    if not is_known_zone(zone):
        raise ConfigError(
            "unknown time zone", Setting("billing_timezone"), "e.g. Europe/Vienna", proposed.billing_timezone
        )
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
