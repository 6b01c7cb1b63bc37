"""Sets the terms and rate decks of an account that is based on our records alone.

They are stored as agreements that need no acceptance. A later rate deck is a further agreement.

Source: docs/settle/own-records.md, "Add a partner".
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

import msgspec

from ledger.codec import decode, encode
from ledger.errors import ConfigError
from ledger.partner_references import ReferenceSecret, later_secret, secret_on_day
from ledger.state.agreements import Offer
from ledger.state.decision import KeySignature
from ledger.texts import Setting
from ledgerd.rating.decks.increments import CallRounding
from ledgerd.runtime.clock import now_ms
from ledgerd.settlement.agreements.proposal import DraftOffer, draft_offer
from ledgerd.settlement.agreements.proposed_terms import ProposedTerms
from ledgerd.settlement.messages.account_messages import BillingTerms, OfferStep, billing_digest, clean_actor
from ledgerd.settlement.messages.encrypted_messages import MessageContents, OfferWithTerms, split_price_list
from ledgerd.settlement.messages.key_store import KeyStore
from ledgerd.settlement.messages.own_journal import JournalEntry, OwnJournal
from ledgerd.settlement.messages.own_records_client import next_height
from ledgerd.settlement.messages.terms import price_list_digest, terms_digest

_SECRET_BYTES: Final = 32
_NO_KEY: Final = bytes(33)
_NO_CONSENT: Final = KeySignature(bytes(20), bytes(64))


class StoredTerms:
    """The agreements in a journal, the latest last. They are read once."""

    def __init__(self, journal: OwnJournal) -> None:
        messages = [decode(each, MessageContents) for entry in journal.entries() for each in entry.messages]
        self.offers = [each.offered for each in messages if each.offered is not None]
        self.billing = next((each.account for each in messages if isinstance(each.account, BillingTerms)), None)

    def on_day(self, day: int) -> OfferWithTerms:
        """Return the agreement that applies on a day, or else the one that begins first."""
        day = max(day, min(each.offer.first_day for each in self.offers))
        return next(each for each in reversed(self.offers) if each.offer.first_day <= day)


def draft_rates(
    own: str, partner: str, stored: StoredTerms, first_day: str, decks: tuple[Path | None, Path | None]
) -> DraftOffer:
    """Read later rate decks, ours and the partner's, under the account's present terms. Raises ConfigError."""
    billing, side = stored.billing, int(own > partner)
    assert billing is not None
    if not first_day:
        where = Setting("first_day", option="--from")
        raise ConfigError("the day on which the rates take effect is required", where=where, reason="required")
    rounding = CallRounding(stored.offers[-1].terms.call_places, is_up=billing.rounding == "up")
    proposed = ProposedTerms(
        first_day=first_day,
        currency=billing.currencies[side],
        their_currency=billing.currencies[1 - side],
        cycle=billing.cycle,
        billing_timezone=billing.zone,
        timezone=billing.zone,
        call_rounding=f"{rounding.places}{'-up' * rounding.is_up}",
    )
    draft = draft_offer(own, partner, proposed, prices=decks[0], their_prices=decks[1])
    if draft.billing is None or draft.billing.currencies != billing.currencies:
        raise ConfigError("the rate deck is not in the account's currency", expected=" and ".join(billing.currencies))
    return draft


def store_terms(
    journal: OwnJournal, keys: KeyStore, draft: DraftOffer, *, actor: str, height: int, payment_days: int | None
) -> None:
    """Apply the decks of a draft from its first day on. A direction without a deck keeps its rates.

    height: the chain's last final block. Raises LedgerError.
    """
    assert draft.billing is not None
    with journal.changing():
        stored = StoredTerms(journal)
        days = sorted({max(draft.first_day, each.offer.first_day) for each in stored.offers} | {draft.first_day})
        messages = [
            part
            for deck in draft.decks
            if deck.rows
            for part in split_price_list(
                deck.rows, price_list_digest(deck.rows, deck.conditions).digest, deck.conditions
            )
        ]
        earlier_links = [link for link in keys.read_reference_keys() if link.number <= len(stored.offers)]
        links = list(earlier_links)
        # The latest agreement that has begun applies, so those of later days are stated again.
        for number, day in enumerate(days, len(stored.offers) + 1):
            is_covered = any(each.offer.first_day <= day for each in stored.offers)
            before = stored.on_day(day).terms.decks if is_covered else [None, None]
            decks = [new or old for new, old in zip(draft.terms.decks, before, strict=True)]
            changed = replace(draft, first_day=day, terms=msgspec.structs.replace(draft.terms, decks=decks))
            messages += _agreement_messages(changed, number, actor)
            secret = _secret_of_day(earlier_links, draft.partner, day)
            links.append(ReferenceSecret(draft.partner, number, day, None, secret))
        with keys.changing:
            keys.write_reference_keys(links)
        encoded = [encode(each) for each in messages]
        journal.append(JournalEntry(now_ms(), next_height(journal, height), encoded, payment_days=payment_days))


def _secret_of_day(links: Sequence[ReferenceSecret], partner: str, day: int) -> bytes:
    """Return the secret that a day already has, or else a new one.

    A day keeps its keys, because a record is found to repeat another by hashes that were made with them.
    """
    link = secret_on_day(links, partner, day)
    return secrets.token_bytes(_SECRET_BYTES) if link is None else later_secret(link.secret, day - link.day)


def _agreement_messages(draft: DraftOffer, number: int, actor: str) -> Sequence[MessageContents]:
    assert draft.billing is not None
    # The salt gives each agreement its own digest.
    salt = draft.billing.salt[:-4] + number.to_bytes(4)
    billing = msgspec.structs.replace(draft.billing, salt=salt)
    terms = msgspec.structs.replace(draft.terms, salt=billing_digest(billing))
    offer = Offer(number, draft.first_day, terms_digest(terms), _NO_KEY, now_ms(), draft.disputes)
    return [
        MessageContents(account=billing),
        MessageContents(offered=OfferWithTerms(offer, _NO_CONSENT, terms)),
        MessageContents(account=OfferStep(offer.terms, "propose", "", clean_actor(actor), now_ms())),
    ]
