"""Reads a tariff's recent calls, on which the cost of new rates is estimated."""

from typing import Final

from msgspec import Struct

from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.legs.damaged_database import reading_errors
from ledgerd.rating.schedule.rates import Tariff

TRAFFIC_DAYS: Final = 30
CALLS_MAX: Final = 100_000
"""Of more calls than this, about this many are drawn."""


class RecentTraffic(Struct, frozen=True):
    """The answered calls of the last 30 days. The lists have one entry for each call."""

    prefixes: list[str] = []
    seconds: list[int] = []
    starts_ms: list[int] = []
    weight: int = 1
    """The number of calls that each entry stands for."""
    is_known: bool = True
    """False if the account is not running."""


def read_traffic(tables: DatabaseReader, tariff: Tariff) -> RecentTraffic:
    """Return the recent calls of a tariff. Raises StoreError."""
    calls = """FROM book.call_row WHERE partner = ? AND direction = ? AND coalesce(product, '') = ? AND start_ms >= ?
        AND outcome <> 'duplicate' AND (seconds_ours > 0 OR price_ours > 0)"""
    parameters = [*tariff, now_ms() - TRAFFIC_DAYS * DAY_MS]
    with reading_errors():
        ((count,),) = tables.fetch_rows(f"SELECT count(*) {calls}", parameters)
        weight = count // (CALLS_MAX + 1) + 1
        query = f"""SELECT list(coalesce(prefix, '')), list(seconds_ours), list(start_ms) {calls}
            AND hash(start_ms, seconds_ours) % {weight} = 0"""
        ((prefixes, seconds, starts_ms),) = tables.fetch_rows(query, parameters)
    return RecentTraffic(prefixes or [], seconds or [], starts_ms or [], weight)
