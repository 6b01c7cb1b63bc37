"""Limits the rate of events by a token bucket. Time is an argument."""


class RateLimit:
    """Allows ``burst`` events at once, and ``count`` more in every ``per_ms`` milliseconds."""

    __slots__ = ("_at_ms", "_count", "_left", "_most", "_per_ms")

    def __init__(self, burst: int, count: int, per_ms: int) -> None:
        self._count = count
        self._per_ms = per_ms
        self._left = self._most = burst * per_ms
        self._at_ms = 0

    def take(self, *, now_ms: int) -> bool:
        """Count an event; return False if the limit is reached."""
        if now_ms > self._at_ms:
            self._left = min(self._most, self._left + (now_ms - self._at_ms) * self._count)
            self._at_ms = now_ms
        if self._left < self._per_ms:
            return False
        self._left -= self._per_ms
        return True

    def put_back(self) -> None:
        """Undo one ``take``."""
        self._left = min(self._most, self._left + self._per_ms)
