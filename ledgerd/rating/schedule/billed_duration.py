"""The seconds that a rate bills for a call.

``decks.sql_charges`` has the same rule in SQL. The audits have their own, to notice a fault in this one.

Source: docs/settle/rate-decks.md. Tests: tests/ledgerd/rating/schedule/test_billed_duration.py.
"""

from typing import NamedTuple

from ledgerd.rating.schedule.rates import Rate


class Durations(NamedTuple):
    """The fields of a ``Rate`` that decide how many seconds it bills."""

    minimum_s: int
    increment_s: int
    grace_s: int
    included_s: int


def billed_seconds(rate: Rate | Durations, duration_s: int) -> int:
    """Return the minimum plus whole increments: 61 seconds at 30/6 are 66.

    Returns 0 if the call is shorter than the grace period, or if the connection fee includes all of it.
    """
    is_all_included = rate.included_s > 0 and duration_s <= rate.included_s
    if duration_s < rate.grace_s or is_all_included:
        return 0
    after_minimum_s = duration_s - rate.included_s - rate.minimum_s
    if after_minimum_s <= 0:
        return rate.minimum_s
    increments = (after_minimum_s + rate.increment_s - 1) // rate.increment_s
    return rate.minimum_s + increments * rate.increment_s
