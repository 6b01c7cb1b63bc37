"""Keys for calls: one exchange for each pair, replaced every day, gone with the process."""

from dataclasses import dataclass, field
from itertools import count

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from ledger.crypto import PrivateKey, is_valid_signature
from ledgerd.call_verification.call_keys import OVERLAP_MS, REPLACE_MS, CallKeys
from ledgerd.call_verification.message_encryption import DropReason, UndecryptableError
from p2p import limits
from p2p.call_key_certificates import call_key_digest
from p2p.call_messages import CallKeyCertificate

CHAIN_ID = bytes(32)
NOW_MS = 1_780_000_000_000
NODES = [PrivateKey.from_seed(b"node %d" % n) for n in range(3)]
MADE = count()


def new_key() -> PrivateKey:
    return PrivateKey.from_seed(b"calls %d" % next(MADE))


@dataclass
class End:
    """A node's keys."""

    node: PrivateKey
    keys: CallKeys = field(default_factory=lambda: CallKeys(CHAIN_ID, new_key))

    def renew(self, now_ms: int = NOW_MS, after_ms: int = 0) -> CallKeyCertificate:
        return self.keys.renew(self.node, now_ms=now_ms, after_ms=after_ms)

    def tell(self, other: End, content: bytes = b"call", now_ms: int = NOW_MS) -> bytes | None:
        """Send something; return what the other side opens."""
        assert other.keys.card is not None
        sealed = self.keys.encrypt(content, other.keys.card, now_ms=now_ms)
        opened = other.keys.decrypt(sealed, self.keys.card, now_ms=now_ms)
        return None if opened is None else opened.content


@pytest.fixture
def pair() -> tuple[End, End]:
    one, other = End(NODES[0]), End(NODES[1])
    one.renew()
    other.renew()
    return one, other


def test_two_nodes_tell_each_other(pair: tuple[End, End]) -> None:
    one, other = pair
    assert [one.tell(other, b"a"), other.tell(one, b"b"), one.tell(other, b"c")] == [b"a", b"b", b"c"]


def test_certificate_is_signed_and_valid_for_a_day(pair: tuple[End, End]) -> None:
    card = pair[0].keys.card
    assert card is not None
    assert is_valid_signature(NODES[0].public_key, call_key_digest(CHAIN_ID, card), card.signature)
    assert card.until_ms - card.from_ms == REPLACE_MS + OVERLAP_MS <= limits.CARD_LIFE_MS_MAX


def test_replaced_key_still_decrypts_for_an_hour(pair: tuple[End, End]) -> None:
    one, other = pair
    early = other.keys.card
    assert early is not None
    later_ms = NOW_MS + REPLACE_MS
    assert [other.keys.needs_renewal(other.node, now_ms=at_ms) for at_ms in (later_ms - 1, later_ms)] == [False, True]
    other.renew(later_ms)
    sealed = [one.keys.encrypt(b"call", early, now_ms=later_ms) for _ in range(2)]
    other.keys.expire(now_ms=later_ms + OVERLAP_MS - 1)
    assert other.keys.decrypt(sealed[0], one.keys.card, now_ms=later_ms) is not None
    other.keys.expire(now_ms=later_ms + OVERLAP_MS)
    assert other.keys.decrypt(sealed[1], one.keys.card, now_ms=later_ms) is None
    assert one.tell(other, now_ms=later_ms) == b"call"


def test_restart_invalidates_old_messages_and_changes_the_encryption_key(pair: tuple[End, End]) -> None:
    one, other = pair
    assert other.keys.card is not None
    before = one.keys.encrypt(b"call", other.keys.card, now_ms=NOW_MS)
    again = End(NODES[0])
    again.renew(NOW_MS + 1)
    after = again.keys.encrypt(b"call", other.keys.card, now_ms=NOW_MS)
    assert (before.number, after.number) == (0, 0)
    assert before.text != after.text
    restarted = End(NODES[1])
    restarted.renew(NOW_MS + 1)
    assert restarted.keys.decrypt(before, one.keys.card, now_ms=NOW_MS) is None


def test_copied_certificate_does_not_impersonate_its_owner(pair: tuple[End, End]) -> None:
    """Its holder has no key for it, and the other's messages open as before."""
    one, other = pair
    assert one.keys.card is not None
    assert other.keys.card is not None
    thief = replace(one.keys.card, key_id=NODES[2].key_id)
    genuine = one.keys.encrypt(b"call", other.keys.card, now_ms=NOW_MS)
    with pytest.raises(UndecryptableError) as raised:
        other.keys.decrypt(replace(genuine, sender=thief.key_id), thief, now_ms=NOW_MS)
    assert raised.value.fault is DropReason.FORGED
    assert other.keys.decrypt(genuine, one.keys.card, now_ms=NOW_MS) is not None


def test_revocation_certificate_is_newer_and_expires_immediately(pair: tuple[End, End]) -> None:
    one, _ = pair
    card, last = one.keys.card, one.keys.revocation_certificate(now_ms=NOW_MS)
    assert card is not None
    assert last is not None
    assert last.from_ms == last.until_ms > card.from_ms
    assert End(NODES[0]).keys.revocation_certificate(now_ms=NOW_MS) is None


@given(st.lists(st.tuples(st.integers(-3, 3), st.integers(0, 2)), max_size=12))
def test_however_the_clock_is_set_others_take_the_latest_card(steps: list[tuple[int, int]]) -> None:
    """A node replaces its card when that is due; others, whose clocks are right, keep the latest that they take."""
    end, now_ms, taken = End(NODES[0]), NOW_MS, None
    for hours_off, days in steps:
        now_ms += days * REPLACE_MS + 1
        own_ms = now_ms + hours_off * 3_600_000
        if end.keys.needs_renewal(end.node, now_ms=own_ms):
            end.renew(own_ms, taken.from_ms if taken is not None else 0)
        card = end.keys.card
        assert card is not None
        if card.from_ms <= now_ms + limits.CARD_AHEAD_MS_MAX and (taken is None or card.from_ms > taken.from_ms):
            taken = card
        if hours_off == 0:
            assert taken == card
            assert card.until_ms > now_ms
