"""Sets the terms of an account that is based on our records alone.

They are stored as agreements that need no acceptance. The rates are in a schedule.

Source: docs/settle/own-records.md, "Add a partner".
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

import msgspec

from ledger.codec import decode, encode
from ledger.partner_references import ReferenceSecret, later_secret, secret_on_day
from ledger.state.agreements import Offer
from ledger.state.decision import KeySignature
from ledgerd.rating.decks.increments import CallRounding
from ledgerd.runtime.clock import now_ms
from ledgerd.settlement.agreements.proposal import DraftOffer
from ledgerd.settlement.messages.account_messages import BillingTerms, clean_actor
from ledgerd.settlement.messages.agreement_terms import terms_digest
from ledgerd.settlement.messages.encrypted_messages import MessageContents, OfferWithTerms
from ledgerd.settlement.messages.link_keys import LinkKeys
from ledgerd.settlement.messages.own_journal import JournalEntry, OwnJournal
from ledgerd.settlement.messages.partner_messages import OfferStep, billing_digest

_SECRET_BYTES: Final = 32
_NO_KEY: Final = bytes(33)
_NO_CONSENT: Final = KeySignature(bytes(20), bytes(64))


class StoredTerms:
    """The latest terms in a journal.

    Attributes:
        first_day: of the whole account.
        currencies: ours, and the partner's.
    """

    def __init__(self, journal: OwnJournal, own: str, partner: str) -> None:
        messages = _read_messages(journal)
        offers = [each.offered for each in messages if each.offered is not None]
        self._partner, self._latest, self._order = partner, offers[-1], 1 if own < partner else -1
        self.billing = next(each.account for each in reversed(messages) if isinstance(each.account, BillingTerms))
        self.first_day = min(each.offer.first_day for each in offers)
        self.currencies = self.billing.currencies[:: self._order]
        self.rounding = CallRounding(self._latest.terms.call_places, is_up=self.billing.rounding == "up")

    def restated(self, first_day: int, currencies: list[str]) -> DraftOffer:
        """Return these terms with another first day or other currencies."""
        by_name = currencies[:: self._order]
        return DraftOffer(
            partner=self._partner,
            first_day=first_day,
            valid_days=0,
            terms=msgspec.structs.replace(self._latest.terms, currency=by_name[0], decks=[None, None]),
            billing=msgspec.structs.replace(self.billing, currencies=by_name),
            disputes=self._latest.offer.disputes,
            decks=[],
        )


def _read_messages(journal: OwnJournal) -> list[MessageContents]:
    return [decode(message, MessageContents) for entry in journal.entries() for message in entry.messages]


def store_terms(
    journal: OwnJournal,
    keys: LinkKeys,
    draft: DraftOffer,
    *,
    actor: str,
    payment_days: int | None = None,
    rate_steps: int = 0,
) -> None:
    """Apply the terms of a draft from its first day on. Raises LedgerError."""
    with journal.changing():
        offers = [each.offered.offer for each in _read_messages(journal) if each.offered is not None]
        days = sorted({max(draft.first_day, offer.first_day) for offer in offers} | {draft.first_day})
        messages = list[MessageContents]()
        with keys.changing:
            stored = keys.read_reference_keys()
            earlier_links = [link for link in stored if link.member_id != draft.partner or link.number <= len(offers)]
            links = list(earlier_links)
            # The latest agreement that has begun applies, so those of later days are stated again.
            for number, day in enumerate(days, len(offers) + 1):
                messages += _agreement_messages(replace(draft, first_day=day), number, actor)
                secret = _secret_of_day(earlier_links, draft.partner, day)
                links.append(ReferenceSecret(draft.partner, number, day, None, secret))
            keys.write_reference_keys(links)
        encoded = [encode(each) for each in messages]
        journal.append(
            JournalEntry(now_ms(), journal.next_height(), encoded, payment_days=payment_days, rate_steps=rate_steps)
        )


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
