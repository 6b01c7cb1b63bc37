"""The state of each offer between two carriers, and the steps that they record on it.

Source: docs/settle/partners.md, "Agree with a partner".
"""

from typing import Literal

from ledger.state_entries import AgreementEntry
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.formats.account_parts import clean_actor
from ledgerd.carrier.billing.formats.comments import normalize_comment
from ledgerd.carrier.settlement.messages.correspondence import Correspondence, ReceivedOffer
from ledgerd.carrier.settlement.messages.encrypted_messages import MessageContents
from ledgerd.carrier.settlement.messages.partner_messages import OfferStep
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient

OfferState = Literal["open", "agreed", "declined", "expired", "void", "earlier"]
"""``void``: another offer was accepted instead. ``earlier``: made before the previous agreement was replaced."""


def offer_state(received: ReceivedOffer, entry: AgreementEntry | None, mail: Correspondence) -> OfferState:
    """Return the state of an offer. entry: the latest agreement of the two carriers."""
    offer = received.offered.offer
    # The chain has the terms of the latest agreement only.
    signed = entry and (entry.number, entry.terms, entry.first_day, entry.disputes)
    if signed == (offer.number, offer.terms, offer.first_day, offer.disputes):
        return "agreed"
    if any(step.step == "decline" for _, step in mail.steps_on(received)):
        return "declined"
    if entry is not None and offer.number <= entry.number:
        return "earlier" if offer.number < entry.number else "void"
    return "expired" if offer.expires_ms <= now_ms() else "open"


def record_step(
    settlement: SettlementClient,
    partner: str,
    terms: bytes,
    step: Literal["propose", "accept", "decline"],
    *,
    actor: str,
    comment: str = "",
) -> None:
    """Tell the partner who took a step on the offer with these terms. Raises LedgerError."""
    message = OfferStep(terms, step, normalize_comment(comment), clean_actor(actor), now_ms())
    settlement.send_messages(partner, [MessageContents(account=message)])


def decline_offer(settlement: SettlementClient, partner: str, terms: str, *, comment: str, actor: str) -> bytes:
    """Decline a partner's offer with the submit key, and return the digest of its terms. Raises LedgerError.

    terms: the first digits of that digest.
    """
    mail = settlement.correspondence(partner)
    offered = settlement.find_open_offer(partner, terms, mail)
    record_step(settlement, partner, offered.offer.terms, "decline", actor=actor, comment=comment)
    return offered.offer.terms
