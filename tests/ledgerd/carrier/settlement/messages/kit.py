"""Samples and helpers that several test files share."""

from ledger.crypto import PrivateKey
from ledger.state.agreements import Offer
from ledger.state.decision import KeySignature
from ledger.state_entries import DisputeRules, OverdueOutcome
from ledgerd.carrier.billing.formats.price_lists import PriceListDigest
from ledgerd.carrier.settlement.messages.agreement_terms import Rounding, Terms, terms_digest
from ledgerd.carrier.settlement.messages.encrypted_messages import MessageContents, OfferWithTerms

ALBA, BORA, CIMA = (PrivateKey.from_seed(name.encode()) for name in ("alba", "bora", "cima"))
SALT = bytes(range(32))
TERMS = Terms(1, bytes(32), "EUR", [PriceListDigest(bytes(32), 2), None], 2_000, 300_000, 4, 2, Rounding.HALF_UP, 30)
OFFER = Offer(1, 20_000, terms_digest(TERMS), ALBA.public_key, 1, DisputeRules(30, OverdueOutcome.DROPPED, None))
OFFERED = MessageContents(offered=OfferWithTerms(OFFER, KeySignature(ALBA.key_id, bytes(64)), TERMS))
