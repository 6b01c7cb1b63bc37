"""Reads the terms of agreements from the messages between two carriers, so that their calls can be priced.

Source: docs/settle/partners.md, "Follow the calls".
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import chain

from ledger.codec import decode
from ledger.partner_references import ReferenceSecret
from ledger.state.agreements import Agreement, Offer, pair_of
from ledger.state_entries import AgreementEntry
from ledger.transaction import Kind
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.legs.partner_records import ChainEvent
from ledgerd.carrier.billing.terms.agreed_terms import AgreedTerms
from ledgerd.carrier.billing.terms.partner_terms import (
    AgreedDeck,
    Assignment,
    PartnerTerms,
    ReportedPrice,
    TermsChange,
    start_of_agreement,
)
from ledgerd.carrier.settlement.agreements.iso_rounding import must_announce_iso
from ledgerd.carrier.settlement.history.notice_history import with_rate_notices
from ledgerd.carrier.settlement.history.shared_corrections import SharedCorrections
from ledgerd.carrier.settlement.history.shift_history import find_applied_shifts, find_shifts
from ledgerd.carrier.settlement.messages.agreement_terms import terms_digest
from ledgerd.carrier.settlement.messages.claims import DisputedCall
from ledgerd.carrier.settlement.messages.correspondence import Correspondence, ReceivedOffer, lacks_price_lists
from ledgerd.carrier.settlement.messages.encrypted_messages import MessageContents, OfferWithTerms
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient
from ledgerd.rating.decks.increments import CallRounding
from ledgerd.rating.money import CALL_PLACES
from ledgerd.rating.periods import is_known_zone
from ledgerd.rating.schedule.rates import INCOMING, OUTGOING, Tariff


def read_agreed_terms(
    settlement: SettlementClient, links: Sequence[ReferenceSecret], events: Sequence[ChainEvent] = ()
) -> AgreedTerms:
    """Return the terms of all agreements whose partner-reference keys are in ``links``. Raises ApiFault."""
    terms = list[PartnerTerms]()
    problems = list[str]()
    heights = list[int]()
    reassigned: dict[str, dict[int, list[Assignment]]] = {}
    unconfirmed = list[str]()
    for partner in sorted({*settlement.partners(), *(link.member_id for link in links)}):
        numbers = {one.number for one in links if one.member_id == partner}
        entry = settlement.agreement_with(partner)
        if entry is not None and entry.number not in numbers:
            problems.append(
                f"agreement {entry.number} with {partner}: the link keys are missing; restore them from a backup"
            )
        if not numbers:
            continue
        mail = settlement.correspondence(partner)
        heights += [offer.height for offer in mail.offers]
        found, missing = read_partner_terms(settlement.member_id, partner, links, entry, mail, events)
        terms += found
        problems += missing
        shifts = (sent.state_at(now_ms()) for sent in find_shifts(mail) if sent.message.sender == partner)
        if "waiting" in shifts or must_announce_iso(settlement.member_id, mail):
            unconfirmed.append(partner)
        SharedCorrections(settlement.member_id, partner, mail).add_assignments(reassigned)
    return AgreedTerms(terms, problems, reassigned, min(heights, default=None), unconfirmed)


def update_keys_and_read_terms(
    settlement: SettlementClient, events: Sequence[ChainEvent]
) -> tuple[list[ReferenceSecret], AgreedTerms]:
    """Derive the partner-reference keys of new agreements; return all keys, and their terms. Raises ApiFault."""
    links = _update_keys(settlement)
    agreed = read_agreed_terms(settlement, links, events)
    # An agreement that became final between the two reads has no keys yet.
    while agreed.problems and (current := _update_keys(settlement)) != links:
        links = current
        agreed = read_agreed_terms(settlement, current, events)
    # A node cannot know of a separate settlement service, and so does not backfill for it.
    if agreed.problems and (first_height := settlement.signer.get("/v1/status").get("first_height") or 1) > 1:
        agreed.problems.append(
            f"the node joined from a snapshot, and lacks the terms and statements before block {first_height:,}; "
            'restart it with initial_sync = "backfill"'
        )
    return links, agreed


def _update_keys(settlement: SettlementClient) -> list[ReferenceSecret]:
    for partner in settlement.partners():
        settlement.update_reference_keys_with(partner)
    return settlement.key_store.read_reference_keys()


def read_partner_terms(
    own: str,
    partner: str,
    links: Sequence[ReferenceSecret],
    entry: AgreementEntry | None,
    mail: Correspondence,
    events: Sequence[ChainEvent],
) -> tuple[list[PartnerTerms], list[str]]:
    """Return the terms of the agreements with one partner, the latest last, and a sentence for each missing one."""
    found = list[PartnerTerms]()
    problems = list[str]()
    accepted = {offer.number: (height, offer.terms) for height, offer in accepted_offers(events, partner)}
    for link in sorted((link for link in links if link.member_id == partner), key=lambda link: link.number):
        height, digest = accepted.get(link.number, (None, None))
        received = _find_offer(mail, link.number, entry.terms if entry and entry.number == link.number else digest)
        if isinstance(received, str):
            problems.append(f"agreement {link.number} with {partner}: {received}")
            found.append(PartnerTerms(partner, link.number, first_day=link.day))
        else:
            agreed = _make_partner_terms(own, partner, received.offered, height or received.height, mail)
            found.append(with_rate_notices(agreed, own, mail))
    if found:
        corrections = SharedCorrections(own, partner, mail)
        found[-1] = replace(
            found[-1],
            reported_prices=find_reported_prices(own, partner, mail),
            changes=[*found[-1].changes, *corrections.changes()],
            amendments=corrections.amendments(),
            shifts=find_applied_shifts(own, mail),
        )
    return found, problems


def accepted_offers(events: Sequence[ChainEvent], partner: str) -> list[tuple[int, Offer]]:
    """Return the offers that became agreements with a partner, each with the block in which it was accepted."""
    mine = (event for event in events if (event.partner, event.kind) == (partner, Kind.AGREEMENT))
    payloads = ((event.height, decode(event.payload, Agreement).accepted) for event in mine)
    return [(height, accepted.offer) for height, accepted in payloads if accepted is not None]


def _find_offer(mail: Correspondence, number: int, agreed: bytes | None) -> ReceivedOffer | str:
    """Return the offer that became an agreement, or the reason why its terms are not known.

    agreed: the digest of the terms that both carriers signed, if it is known.
    """
    offers = {
        found.offered.offer.terms: found
        for found in reversed(mail.offers)
        if found.offered.offer.number == number and agreed in {None, found.offered.offer.terms}
    }
    if not offers:
        unread = f"; {mail.unread} messages cannot be read" if mail.unread else ""
        return f"the message containing the agreed terms is missing{unread}"
    if len(offers) > 1:
        return "waiting for the block that shows which of several offers was accepted"
    ((digest, received),) = offers.items()
    terms = received.offered.terms
    if terms_digest(terms) != digest:
        return "the terms in the message differ from the signed terms"
    if lacks_price_lists(terms, mail) or (terms.version > 1 and mail.billing_of(terms) is None):
        return "not all rates have been received"
    if (billing := mail.billing_of(terms)) is not None and not is_known_zone(billing.zone):
        return f"the time zone {billing.zone} is not available on this machine"
    if terms.call_places > CALL_PLACES:
        return f"this release does not support call prices with {terms.call_places} decimal places"
    return received


def iter_priced_calls(contents: MessageContents) -> Iterator[DisputedCall]:
    """Return the calls whose prices a message reports, in a list of calls or in a claim."""
    return chain.from_iterable(part.calls for part in (contents.calls, contents.claim) if part is not None)


def find_reported_prices(own: str, partner: str, mail: Correspondence) -> list[ReportedPrice]:
    """Return the prices that a partner reported for its own records; for each record, the price reported last."""
    pair = pair_of(own, partner)
    found = dict[str, ReportedPrice]()
    for written in mail.others.values():
        if written.sender != partner:
            continue
        for call in iter_priced_calls(written.contents):
            side = call.sides[pair.index(partner)]
            if side is not None:
                direction = INCOMING if pair[call.charged_by] == own else OUTGOING
                found[side.record_place] = ReportedPrice(side.record_place, direction, call.destination, side.amount)
    return list(found.values())


def _make_partner_terms(
    own: str, partner: str, offered: OfferWithTerms, height: int, mail: Correspondence
) -> PartnerTerms:
    """Return the terms of an agreement from our point of view, with the price lists. height: when it was made."""
    offer = offered.offer
    terms = offered.terms
    billing = mail.billing_of(terms)
    currencies = mail.currencies_of(terms)
    at = pair_of(own, partner).index(own)
    decks = {}
    for pinned in mail.decks_of(terms):
        tariff = Tariff(partner, INCOMING if pinned.charged_by == at else OUTGOING, pinned.product)
        decks[tariff] = AgreedDeck(mail.prices[pinned.deck.digest], mail.conditions.get(pinned.deck.digest))
    without_decks = PartnerTerms(
        partner,
        offer.number,
        currencies[at],
        terms.talk_tolerance_ms,
        terms.clock_tolerance_ms,
        first_day=offer.first_day,
        billing=billing,
        rounding=CallRounding(terms.call_places, is_up=billing is not None and billing.rounding == "up"),
        their_currency=currencies[1 - at],
        changes=[
            TermsChange(
                offer.terms.hex(),
                start_of_agreement(offer.first_day, billing) // DAY_MS,
                None,
                height,
                is_rate=True,
            )
        ],
    )
    return without_decks.with_decks(decks)
