"""Stamps the legs of a period, so that whatever was derived from them can be recognised as outdated."""

from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.carrier.assurance.traffic.leg_reader import SLOT_MS, Span
from ledgerd.carrier.billing.legs.call_database import DatabaseReader

CHECKSUMS: Final = 2**63
_STAMPS: Final = f"""SELECT time_ms - time_ms % length_ms, length_ms, sum(if(step = 0, legs, 0)), sum(checksum) FROM (
        SELECT *, (slot + step) * {SLOT_MS} AS time_ms,
            if(time_ms < {{hours_from_ms:d}}, {DAY_MS}, {HOUR_MS}) AS length_ms
        FROM (
            SELECT start_ms // {SLOT_MS} AS slot, count(*) AS legs, sum(hash(
                id, start_ms, talk_ms, price, partner, direction, trunk, product, destination, prefix IS NULL
            )) AS checksum FROM {{legs}} WHERE {{condition}} GROUP BY 1
        ), (VALUES (-1), (0), (1)) adjacent (step)
    ) WHERE time_ms >= 0 GROUP BY 1, 2"""


class Stamp(NamedTuple):
    """The number of legs in a period, and a checksum of all those on which its attempts depend."""

    legs: int = 0
    checksum: int = 0

    def plus(self, other: Stamp) -> Stamp:
        """Return the stamp of the legs of both."""
        return Stamp(self.legs + other.legs, (self.checksum + other.checksum) % CHECKSUMS)


def read_stamps(tables: DatabaseReader, condition: str, hours_from_ms: int) -> dict[Span, Stamp]:
    """Return the stamps of the legs that meet a condition: by day, and from some midnight on by hour."""
    rows = tables.fetch_rows(_STAMPS.format(legs=tables.legs_sql, condition=condition, hours_from_ms=hours_from_ms))
    return {
        Span(from_ms, from_ms + length_ms): Stamp(legs, checksum % CHECKSUMS)
        for from_ms, length_ms, legs, checksum in rows
    }


def latest_run(outdated: Collection[Span], sizes: Mapping[Span, int], legs_max: int) -> Span:
    """Return the span of the latest outdated periods that are best read together.

    Args:
        outdated: at least one period.
        sizes: the legs of all periods.
        legs_max: limits a span of several periods.
    """
    run = max(outdated)
    total = sizes.get(run, 0)
    for period in sorted((each for each in {*outdated, *sizes} if each < run), reverse=True):
        total += sizes.get(period, 0)
        if total > legs_max:
            break
        if period in outdated:
            run = Span(period.from_ms, run.until_ms)
    return run
