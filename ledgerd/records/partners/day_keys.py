"""Derives the daily keys of partner references. Each day is one hash after the last, so results are kept."""

from functools import lru_cache
from typing import Final

from ledger.partner_references import ReferenceSecret, day_key, later_secret

_LEAP_DAYS: Final = 16


@lru_cache(maxsize=4_096)
def key_of_day(link: ReferenceSecret, day: int) -> bytes:
    """Return ``link.key_of(day)``."""
    if day < link.day:
        return link.key_of(day)
    secret = link.secret
    leaps, days = divmod(day - link.day, _LEAP_DAYS)
    for _ in range(leaps):
        secret = _leap(secret)
    return day_key(later_secret(secret, days))


@lru_cache(maxsize=32_768)
def _leap(secret: bytes) -> bytes:
    return later_secret(secret, _LEAP_DAYS)
