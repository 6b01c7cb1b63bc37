"""Notices and call-key certificates that an honest peer may forward too early or too late are ignored."""

import pytest
from msgspec.structs import replace

from p2p import limits
from p2p.call_key_certificates import CallKeyCertificateStore, call_key_digest
from p2p.call_messages import CallKeyCertificate, Cards, Notice, Notices
from p2p.notices import NoticeStore, notice_digest
from tests.p2p.kit import CHAIN, KEYS

MEMBER = "carrier-a"
KEY = KEYS[MEMBER]
NODE_KEYS = {KEY.key_id: (MEMBER, KEY.public_key)}
FROM_MS = 1_790_000_000_000


class NoticeReceiver:
    until_ms = FROM_MS + limits.NOTICE_LIFE_MS_MAX

    def __init__(self, node_keys):
        self.store = NoticeStore(CHAIN, node_keys.get, lambda: KEYS)

    def accepts(self, wall_ms: int) -> bool:
        notice = Notice(KEY.key_id, name=bytes(16), from_ms=FROM_MS, until_ms=self.until_ms, raw=b"", signature=b"")
        signed = replace(notice, signature=KEY.sign(notice_digest(CHAIN, notice)))
        return bool(self.store.receive(Notices([signed], is_answer=0), KEY.key_id, now_ms=0, wall_ms=wall_ms))


class CertificateReceiver:
    until_ms = FROM_MS + limits.CARD_LIFE_MS_MAX

    def __init__(self, node_keys):
        self.store = CallKeyCertificateStore(CHAIN, node_keys.get)

    def accepts(self, wall_ms: int) -> bool:
        certificate = CallKeyCertificate(KEY.key_id, KEY.public_key, FROM_MS, self.until_ms, signature=b"")
        signed = replace(certificate, signature=KEY.sign(call_key_digest(CHAIN, certificate)))
        return bool(self.store.receive(Cards([signed]), now_ms=0, wall_ms=wall_ms))


pytestmark = pytest.mark.parametrize("receiver_class", [NoticeReceiver, CertificateReceiver])


def test_expired_announcement_is_ignored(receiver_class):
    """An announcement is accepted until the last millisecond of its lifetime, and no longer."""
    assert receiver_class(NODE_KEYS).accepts(receiver_class.until_ms - 1)
    assert not receiver_class(NODE_KEYS).accepts(receiver_class.until_ms)


def test_announcement_from_the_future_is_ignored_until_its_time(receiver_class):
    """An announcement from a clock that is too far ahead is ignored, and accepted when it is sent again in time."""
    receiver = receiver_class(NODE_KEYS)
    assert not receiver.accepts(FROM_MS - limits.CARD_AHEAD_MS_MAX - 1)
    assert receiver.accepts(FROM_MS - limits.CARD_AHEAD_MS_MAX)


def test_announcement_is_ignored_until_its_key_is_known(receiver_class):
    """A node that lacks the block with the signer's key ignores an announcement, and accepts it afterwards."""
    node_keys = {}
    receiver = receiver_class(node_keys)
    assert not receiver.accepts(FROM_MS)
    node_keys.update(NODE_KEYS)
    assert receiver.accepts(FROM_MS)
