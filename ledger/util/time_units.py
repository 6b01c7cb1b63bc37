"""Units of time in milliseconds."""

from typing import Final

MINUTE_MS: Final = 60_000
QUARTER_HOUR_MS: Final = 15 * MINUTE_MS
"""In every time zone, days begin at a multiple of this."""
HOUR_MS: Final = 60 * MINUTE_MS
DAY_MS: Final = 24 * HOUR_MS
