"""Names the deck's rates for the calls of some lines, with the last day of each that ends."""

from collections.abc import Iterable
from datetime import UTC, datetime, time, timedelta, tzinfo
from fractions import Fraction
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS
from ledgerd.file_checks.calls.call_file_pricing import PricedFiles
from ledgerd.file_checks.invoices.call_sums import CallGroup
from ledgerd.file_checks.invoices.explanation import UNTIL, describe_rate

END_HORIZON_MS: Final = 93 * DAY_MS
"""A rate that ends later than this after its calls has nothing to do with their invoice."""
NAMED_RATES_MAX: Final = 6
"""Calls with more rates are for many destinations, and are described by their average."""


class _RatedCalls(NamedTuple):
    prefixes: str
    destination: str
    rate: int


class AgreedRates:
    """The rates of one side's calls. It needs the view that ``sum_calls`` creates."""

    def __init__(self, files: PricedFiles, side: str, zone: tzinfo) -> None:
        """zone: that of the invoice's days."""
        self._side = side
        self._zone = zone
        # A row also ends where a later deck repeats its rate, so the rate's end is that of a row without a successor.
        rows = files.db.execute(f"""
            WITH used AS (SELECT prefixes, destination, rate, rated_prefix, max(answer_ms) AS last_ms
                FROM {side}_invoiced GROUP BY ALL)
            SELECT prefixes, used.destination, used.rate, min(own.until_ms) FROM used
            JOIN price_list own ON own.prefix = rated_prefix AND own.rate = used.rate
                AND own.until_ms > last_ms AND own.until_ms < last_ms + {END_HORIZON_MS}
            ANTI JOIN price_list later ON later.prefix = own.prefix AND later.condition = own.condition
                AND later.rate = own.rate AND later.from_ms = own.until_ms
            GROUP BY prefixes, used.destination, used.rate, rated_prefix""").fetchall()
        self._ends_ms = dict[_RatedCalls, set[int]]()
        for prefixes, destination, rate, end_ms in rows:
            self._ends_ms.setdefault(_RatedCalls(prefixes, destination, rate), set()).add(end_ms)

    def describe(self, calls: Iterable[CallGroup]) -> str:
        """Return e.g. ``0.2000 until 14 December 2026, then 0.2500``; empty if only an average describes them."""
        ends_ms = dict[int, set[int]]()
        for call in calls:
            if call.side == self._side and call.rate is not None:
                key = _RatedCalls(call.prefixes, call.destination, call.rate)
                ends_ms.setdefault(call.rate, set()).update(self._ends_ms.get(key, ()))
        has_change = any(ends_ms.values())
        if len(ends_ms) > (NAMED_RATES_MAX if has_change else 1):
            return ""
        in_order = sorted(ends_ms, key=lambda rate: (not ends_ms[rate], sorted(ends_ms[rate]), rate))
        texts = [describe_rate(Fraction(rate)) + self._until(ends_ms[rate]) for rate in in_order]
        is_succession = len({min(ends, default=None) for ends in ends_ms.values()}) == len(ends_ms)
        return (", then " if is_succession else " or ").join(texts)

    def _until(self, ends_ms: set[int]) -> str:
        """The prefixes of one destination may change on different days."""
        return UNTIL + " or ".join(map(self._describe_end, sorted(ends_ms))) if ends_ms else ""

    def _describe_end(self, end_ms: int) -> str:
        for zone, suffix in ((self._zone, ""), (UTC, " (UTC)")):
            end = datetime.fromtimestamp(end_ms // 1000, zone)
            if end.time() == time():
                last_day = end.date() - timedelta(days=1)
                return f"{last_day.day} {last_day:%B %Y}{suffix}"
        return f"{end.day} {end:%B %Y, %H:%M} UTC"
