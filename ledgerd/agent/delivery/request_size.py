"""Sizes an agent's requests by the speed of its link, so that a break loses little and urgent calls wait little."""

from typing import Final

BYTES_MIN: Final = 64 * 1024
BYTES_FIRST: Final = 256 * 1024
BYTES_MAX: Final = 1024 * 1024
TARGET_MS: Final = 5_000
"""How long a request should take. It is far longer than a round trip and a disk sync, which no size can shorten."""


class RequestSize:
    """Follows the time that requests take.

    Attributes:
        bytes_max: the most bytes of transactions in the next request, unless it has only one.
    """

    def __init__(self) -> None:
        self.bytes_max = BYTES_FIRST

    def note_answer(self, size: int, duration_ms: int) -> None:
        """Note that a node has answered a request of ``size`` bytes."""
        fitting = size * TARGET_MS // max(duration_ms, 1)
        # A small request that was in time shows only that the link carries at least that much.
        wanted = fitting if duration_ms > TARGET_MS else max(fitting, self.bytes_max)
        self.bytes_max = min(max(wanted, BYTES_MIN), BYTES_MAX)

    def note_no_answer(self) -> None:
        """Note that a request has failed, perhaps because the link does not last for one of its size."""
        self.bytes_max = max(self.bytes_max // 2, BYTES_MIN)
