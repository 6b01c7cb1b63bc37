"""Both implementations on members that write letters and agree on anything: one state, or one reason why not."""

from random import Random
from typing import Any

import msgspec
import pytest

from ledger.crypto import PrivateKey
from ledger.genesis import chain_id_of
from ledger.state.agreements import AcceptedOffer, Agreement, EncryptedMessage, Mailbox, Offer, offer_digest
from ledger.state.decision import KeySignature
from ledger.transaction import Kind
from tests.ledgerd.audit.chains import FIVE, GOVERN_KEYS, make_genesis
from tests.ledgerd.audit.reference.agreed_world import RULES
from tests.ledgerd.audit.reference.agreement import signatures_remembered
from tests.ledgerd.audit.reference.side_by_side import SideBySide

GENESIS = msgspec.structs.replace(make_genesis(members=FIVE), version=2)
CHAIN_ID = chain_id_of(GENESIS)
ACTIVE = FIVE[:3]
BOXES = [PrivateKey.from_seed(f"box {number}".encode()).public_key for number in range(2)]
"""Few, so that by chance a letter is often sealed for the right ones."""
STEPS = 150


def any_payload(random: Random, member: str, now_ms: int) -> tuple[Kind, Any]:
    """Return what a member may want of another, whether it may or not."""
    other = random.choice((*ACTIVE, "nobody"))
    how = random.randrange(10)
    if how < 2:
        return Kind.MAILBOX, Mailbox(random.choice([None, *BOXES * 2]))
    if how < 5:
        return Kind.LETTER, EncryptedMessage(other, random.choice(BOXES), random.choice(BOXES), b"x")
    if how == 5:
        return Kind.AGREEMENT, Agreement(other, None)
    offer = Offer(random.choice((1, 1, 2, 3)), 20_000, bytes(32), BOXES[0], now_ms + random.choice((0, 1, 1, 1)), RULES)
    key = GOVERN_KEYS[other if other != "nobody" and random.random() < 0.9 else FIVE[4]]
    to = member if random.random() < 0.9 else FIVE[4]
    consent = KeySignature(key.key_id, key.sign(offer_digest(CHAIN_ID, other, to, offer)))
    return Kind.AGREEMENT, Agreement(other, AcceptedOffer(offer, consent, BOXES[1]))


@pytest.mark.parametrize("seed", range(3))
def test_implementations_agree_on_the_state_after_random_agreements(seed: int) -> None:
    random, both = Random(seed), SideBySide(GENESIS)
    outcomes = set()
    with signatures_remembered():
        for number in range(STEPS):
            member, now_ms = random.choice(ACTIVE), GENESIS.genesis_time_ms + number * 40_000_000
            kind, payload = any_payload(random, member, now_ms)
            outcomes.add((kind, both.apply(member, kind, payload, now_ms)))
    assert {(kind, "") for kind in (Kind.MAILBOX, Kind.LETTER, Kind.AGREEMENT)} <= outcomes
    assert len(outcomes) >= 10
