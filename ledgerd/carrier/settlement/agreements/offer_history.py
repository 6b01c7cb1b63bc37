"""Reads the agreement and the offers with a partner, for pages and ``ledgerctl agreement show``.

These were released for own accounts too, whose terms therefore appear as our accepted offers.

Source: docs/adr/0064.
"""

from collections.abc import Iterator
from dataclasses import replace
from functools import lru_cache
from typing import Final, NamedTuple

from ledger.codec import decode
from ledger.state.agreements import Offer
from ledger.state.decision import KeySignature
from ledger.state_entries import AgreementEntry
from ledgerd.carrier.billing.journal.own_accounts import OwnAccount
from ledgerd.carrier.billing.journal.own_journal import JournalEntry
from ledgerd.carrier.billing.statements.own_account_log import OwnAccountLog
from ledgerd.carrier.billing.terms.proposed_terms import ProposedTerms
from ledgerd.carrier.settlement.agreements.proposal import dispute_rules, make_terms
from ledgerd.carrier.settlement.messages.agreement_terms import terms_digest
from ledgerd.carrier.settlement.messages.correspondence import Correspondence, MessageSorter, ReceivedMessage
from ledgerd.carrier.settlement.messages.encrypted_messages import MessageContents, OfferWithTerms
from ledgerd.carrier.settlement.messages.partner_messages import OfferStep
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient

CACHED_ACCOUNTS: Final = 1_024
_DEFAULTS: Final = ProposedTerms()
"""For the tolerances and the rules of disputes, which have no effect on an own account."""
_EMPTY_KEY: Final = bytes(33)
_EMPTY_CONSENT: Final = KeySignature(bytes(20), bytes(64))
"""With the key, a released field of ``ledgerctl agreement show --json``. Nothing else reads them."""


class OfferHistory(NamedTuple):
    """The latest agreement with a partner, if any, and the messages with all offers."""

    agreement: AgreementEntry | None
    mail: Correspondence


def read_offers(log: SettlementClient | OwnAccountLog, partner: str) -> OfferHistory:
    """Return the agreement and the offers with a partner. Raises LedgerError."""
    if isinstance(log, OwnAccountLog):
        account = log.accounts.of(partner)
        return _read_own_terms(account, account.revision)
    return OfferHistory(log.agreement_with(partner), log.correspondence(partner))


@lru_cache(CACHED_ACCOUNTS)
def _read_own_terms(account: OwnAccount, _revision: int) -> OfferHistory:
    """Cached until the next step, because the start page lists all partners."""
    messages = (
        ReceivedMessage(account.own, entry.height, contents, entry.time_ms)
        for entry in account.journal.entries()
        for contents in _as_messages(entry)
    )
    by_id = {number.to_bytes(4): message for number, message in enumerate(messages)}
    mail = replace(MessageSorter(account.own).sort(account.partner, by_id), schedule=account.schedule.read())
    if not mail.offers:
        return OfferHistory(None, mail)
    offer = mail.offers[-1].offered.offer
    agreement = AgreementEntry(offer.number, offer.first_day, None, offer.terms, [_EMPTY_KEY] * 2, offer.disputes)
    return OfferHistory(agreement, mail)


def _as_messages(entry: JournalEntry) -> Iterator[MessageContents]:
    """Yield the messages that would offer the terms of a step. A journal may have them in this form."""
    if entry.terms and entry.messages:
        yield from (decode(message, MessageContents) for message in entry.messages)
        return
    for version in entry.terms:
        terms = make_terms(_DEFAULTS, version.billing, version.terms.currencies, version.terms.rounding)
        offer = Offer(
            number=version.number,
            first_day=version.terms.first_day,
            terms=terms_digest(terms),
            public_key=_EMPTY_KEY,
            expires_ms=entry.time_ms,
            disputes=dispute_rules(_DEFAULTS),
        )
        yield MessageContents(account=version.billing)
        yield MessageContents(offered=OfferWithTerms(offer, _EMPTY_CONSENT, terms))
        yield MessageContents(account=OfferStep(offer.terms, "propose", "", entry.actor, entry.time_ms))
