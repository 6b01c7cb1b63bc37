"""A member's calls for the demonstration: a week of them for the charts by day, with many in the last hour."""

from collections.abc import Iterator
from dataclasses import replace
from itertools import cycle
from typing import Final

from harness.synthetic_records import Traffic, generate_records

from ledger.cdr import CallRecord
from ledger.util.time_units import HOUR_MS, MINUTE_MS

EARLIER_HOURS: Final = 6 * 24
RECENT_MINUTES: Final = 40
"""Calls end in this part of the last hour. The rest is left for their duration, because Overview counts by setup."""
RECENT_SEED_OFFSET: Final = 1_000
"""The seed is part of each Call-ID, so the two periods need different ones."""


def generate_week(seed: int, secret: bytes, *, count: int, now_ms: int) -> Iterator[CallRecord]:
    """Yield records that ended before ``now_ms``, without end. Of the first ``count``, a third are of the last hour."""
    recent_count = max(count // 3, 1)
    earlier = Traffic(
        seed,
        now_ms - EARLIER_HOURS * HOUR_MS,
        calls_per_hour=max(round(2 * recent_count / EARLIER_HOURS), 1),
        member_secret=secret,
        is_daily=True,
    )
    recent = Traffic(
        seed + RECENT_SEED_OFFSET,
        now_ms - RECENT_MINUTES * MINUTE_MS,
        calls_per_hour=60 * recent_count // RECENT_MINUTES + 1,
        member_secret=secret,
    )
    earlier_records = _repeat_until(earlier, now_ms)
    for records in cycle((_repeat_until(recent, now_ms), earlier_records, earlier_records)):
        yield next(records)


def _repeat_until(traffic: Traffic, now_ms: int) -> Iterator[CallRecord]:
    """Yield the records of a period. The gaps are random, so if they reach the present, other calls begin it again."""
    while True:
        for record in generate_records(traffic):
            if record.end_ms > now_ms:
                break
            yield record
        traffic = replace(traffic, seed=traffic.seed + 2 * RECENT_SEED_OFFSET)
