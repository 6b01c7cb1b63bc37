"""Which keys may sign number certificates."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from ledger.codec import decode
from ledger.genesis import Role
from ledger.state_entries import KeyEntry, KeyStatus
from ledgerd.node.calls.service import certificate_keys
from ledgerd.node.calls.service.certificate_keys import NO_KEY, CardKeys, CertificateSigningKeys

OFFICE, CUSTOMER, OTHER = (bytes([number]) * 20 for number in (1, 2, 3))
KEYS = {
    key_id: KeyEntry(member_id, b"\2" + bytes(32), Role.SUBMIT, KeyStatus.ACTIVE)
    for key_id, member_id in ((OFFICE, "alfa"), (CUSTOMER, "alfa"), (OTHER, "bravo"))
}


def who_may(keys: CertificateSigningKeys) -> list[bytes]:
    return [key_id for key_id in (OFFICE, CUSTOMER, OTHER, bytes(20)) if keys.find(key_id) is not None]


def test_own_key_may_sign_certificates_only_if_listed() -> None:
    """Bravo is asked about its own."""
    keys = CertificateSigningKeys(lambda: "alfa", KEYS.get)
    assert who_may(keys) == [OTHER]
    keys.own = frozenset([OFFICE])
    assert who_may(keys) == [OFFICE, OTHER]


@pytest.mark.parametrize("named", [[], [OFFICE]])
async def test_own_key_list_is_published_again_after_a_failure(
    monkeypatch: pytest.MonkeyPatch, named: list[bytes]
) -> None:
    published: list[dict[str, Any]] = []

    def publish(raw: bytes, **how: object) -> bool:
        # The chain knows this node a moment later.
        published.append({"raw": raw, **how})
        return len(published) > 1

    keys = CertificateSigningKeys(lambda: "alfa", KEYS.get)
    keys.own = frozenset(named)
    monkeypatch.setattr(certificate_keys, "RETRY_S", 0)
    publishing = asyncio.create_task(keys.keep_publishing(publish))
    while len(published) < 2:  # noqa: ASYNC110 - it sleeps as well
        await asyncio.sleep(0)
    publishing.cancel()
    assert decode(published[-1]["raw"], CardKeys).key_ids == (named or [NO_KEY])
