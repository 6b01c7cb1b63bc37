"""Decides which keys may sign number certificates, which prove that a customer has a telephone number.

This member signs them only with the submit keys in the option ``certificate_keys``: others may belong to customers.

Source: docs/spec/protocol.md, "Registrations".
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from hashlib import sha256
from typing import Annotated, Final

from msgspec import Meta

from ledger.codec import Bytes20, Wire, encode
from ledger.state_entries import KeyEntry
from ledger.util.time_units import HOUR_MS
from ledgerd.base.runtime.clock import now_ms

KEYS_MAX: Final = 40
LIFE_MS: Final = HOUR_MS
RENEW_S: Final = 1_200.0
"""Interval at which the notice is published again: two attempts may fail before it expires."""
RETRY_S: Final = 2.0
"""Interval of attempts while the chain does not know this node."""
NAME: Final = sha256(b"card keys").digest()[:16]
NO_KEY: Final = bytes(20)
"""The only entry in the notice of a member that has no key for certificates."""

Publish = Callable[..., bool]
"""``ledgerd.node.calls.service.call_messenger.CallMessenger.publish_notice``."""


class CardKeys(Wire, frozen=True):
    """The notice (short signed message to all nodes) with a member's keys that may sign number certificates.

    Only nodes of earlier releases need it.
    """

    key_ids: Annotated[list[Bytes20], Meta(min_length=1, max_length=KEYS_MAX)]


class CertificateSigningKeys:
    """The keys that may sign number certificates.

    Attributes:
        own: ids of this member's keys.
    """

    def __init__(self, member_id: Callable[[], str | None], submit_key: Callable[[bytes], KeyEntry | None]) -> None:
        """member_id: returns this node's member. submit_key: returns a submit key by its id."""
        self.own: frozenset[bytes] = frozenset()
        self._member_id = member_id
        self._submit_key = submit_key

    def find(self, key_id: bytes) -> KeyEntry | None:
        """Return a key that may sign certificates, or None.

        Any submit key of another member is returned, because that member itself checks its certificates.
        """
        entry = self._submit_key(key_id)
        if entry is None or (entry.member_id == self._member_id() and key_id not in self.own):
            return None
        return entry

    async def keep_publishing(self, publish: Publish) -> None:
        """Publish this member's keys for nodes of earlier releases, until cancelled."""
        raw = encode(CardKeys(sorted(self.own) or [NO_KEY]))
        while True:
            is_published = publish(raw, until_ms=now_ms() + LIFE_MS, name=NAME)
            await asyncio.sleep(RENEW_S if is_published else RETRY_S)
