"""Makes the hashes that users sign to subscribe to calls, to accept or refuse one, or to submit a record (CDR) of one.

Source: docs/spec/protocol.md, "What users say of calls".
"""

import hmac
from typing import Final

from ledger.cdr import CallRecord
from ledger.crypto import hash_of
from ledger.errors import FieldError
from ledgerd.call_verification.ttl_cache import TTLCache

CHALLENGE_BYTES: Final = 32
CHALLENGE_MS: Final = 30_000
"""How long a user may take to sign a challenge."""
RANDOM_BYTES: Final = 8
_TIME_BYTES: Final = 8
_USED_MAX: Final = 100_000


def subscription_digest(chain_id: bytes, number: bytes, challenge: bytes) -> bytes:
    """Return the hash that a user signs to subscribe to calls; ``number``: see ``registrations.number_hash``."""
    return hash_of("userstream", (chain_id, number, challenge))


def decision_digest(chain_id: bytes, announcement_id: bytes, *, is_refused: bool) -> bytes:
    """Return the hash that a user signs to accept or refuse a call."""
    return hash_of("useranswer", (chain_id, announcement_id, int(is_refused)))


def record_digest(chain_id: bytes, announcement_id: bytes, record: CallRecord) -> bytes:
    """Return the hash that a user signs to submit a record (CDR) of a call to the chain."""
    return hash_of("userrecord", (chain_id, announcement_id, record))


class Challenges:
    """Makes challenges that users sign to prove who they are, each valid once and for ``CHALLENGE_MS``.

    They are authenticated instead of stored, so requests for challenges take no memory.
    """

    def __init__(self, secret: bytes) -> None:
        """secret: 32 random bytes, of this process alone."""
        self._secret = secret
        self._used: TTLCache[bool] = TTLCache(_USED_MAX)

    def make(self, random: bytes, *, now_ms: int) -> bytes:
        """Return a challenge; ``random``: 8 bytes. ``now_ms`` is that of a monotonic clock."""
        begin = now_ms.to_bytes(_TIME_BYTES) + random
        return begin + self._mac(begin)

    def check(self, challenge: bytes, *, now_ms: int) -> None:
        """Raise FieldError unless a challenge was made here, is fresh and was not used."""
        begin = challenge[: _TIME_BYTES + RANDOM_BYTES]
        mac = challenge[_TIME_BYTES + RANDOM_BYTES :]
        is_ours = len(challenge) == CHALLENGE_BYTES and hmac.compare_digest(mac, self._mac(begin))
        is_fresh = is_ours and now_ms < int.from_bytes(begin[:_TIME_BYTES]) + CHALLENGE_MS
        if not is_fresh or self._used.get(challenge) is not None:
            expected = f"an unused challenge issued by this node in the last {CHALLENGE_MS // 1000} s"
            raise FieldError(
                "invalid or expired challenge", where="challenge", expected=expected, hint="Request a new challenge"
            )

    def invalidate(self, challenge: bytes, *, now_ms: int) -> None:
        """Mark a challenge as used, so that ``check`` refuses it from now on."""
        self._used.expire(now_ms)
        self._used.put(challenge, True, now_ms + CHALLENGE_MS)

    def _mac(self, begin: bytes) -> bytes:
        return hmac.digest(self._secret, begin, "sha256")[: CHALLENGE_BYTES - len(begin)]
