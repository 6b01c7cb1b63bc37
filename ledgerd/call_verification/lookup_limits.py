"""Limits how often each member may ask about this carrier's numbers.

Otherwise a member could try all numbers, and so list the carrier's users, or its ported and roaming numbers. A question
is refunded if it turns out to be about a real call.

Source: docs/spec/protocol.md, "Registrations" and "Calls".
"""

from typing import Final

from ledgerd.call_verification.ttl_cache import TTLCache
from p2p.rate_limit import RateLimit

BURST_MAX: Final = 1_000
LOOKUPS_PER_S: Final = 2
"""Lookups of users that a member may make in a second: a million numbers take it six days."""
STATUS_PER_S: Final = 20
"""Numbers whose status a member may ask for in a second. It is higher, because an honest member asks about every forged
call that it receives, and such calls pass as ``unknown`` beyond the limit."""
CALL_MS: Final = 60_000
"""How long a question can be refunded."""
LOOKUPS_MAX: Final = 100_000


class LookupLimits:
    """Limits how often each member may ask one kind of question about a number.

    Attributes:
        refused: number of questions that were refused because a member had reached its limit.
    """

    def __init__(self, per_s: int = LOOKUPS_PER_S) -> None:
        self.refused = 0
        self._per_s = per_s
        self._limits: dict[str, RateLimit] = {}
        self._charged: TTLCache[RateLimit] = TTLCache(LOOKUPS_MAX)
        """By member and number: the member's limit, to which the question can be refunded."""

    def count_lookup(self, member_id: str, digits: str, *, now_ms: int) -> bool:
        """Count a question about a number; return False if the member has reached its limit."""
        limit = self._limits.get(member_id)
        if limit is None:
            limit = self._limits[member_id] = RateLimit(BURST_MAX, self._per_s, 1_000)
        if not limit.take(now_ms=now_ms):
            self.refused += 1
            return False
        self._charged.expire(now_ms)
        self._charged.put(_lookup_key(member_id, digits), limit, now_ms + CALL_MS)
        return True

    def is_charged(self, member_id: str, digits: str, *, now_ms: int) -> bool:
        """Return whether a question of the member about this number was counted within the last minute."""
        self._charged.expire(now_ms)
        return self._charged.get(_lookup_key(member_id, digits)) is not None

    def refund(self, member_id: str, digits: str) -> bool:
        """Take back the count of a question; return False if there was none."""
        limit = self._charged.pop(_lookup_key(member_id, digits))
        if limit is not None:
            limit.put_back()
        return limit is not None


def _lookup_key(member_id: str, digits: str) -> bytes:
    return f"{member_id}>{digits}".encode()
