"""Gives a call whose number is gone the price at which it was last billed, or that rate if it was corrected since.

After an erasure or retention, a rebuilt database cannot price such a call, and the next adjustment would refund it.

Source: docs/settle/own-statements.md, "Billed prices".
"""

from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal
from itertools import chain, islice
from typing import TYPE_CHECKING, Final

from ledger.util.time_units import DAY_MS
from ledgerd.audit.statements.files import Row
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.legs.bulk_insert import create_table
from ledgerd.carrier.billing.legs.leg import Leg
from ledgerd.carrier.billing.legs.making import BilledCall
from ledgerd.carrier.billing.statements.closed_files import (
    has_record_tree,
    read_closed_calls,
    read_closed_rates,
    read_repriced_calls,
    repriced_periods,
)
from ledgerd.rating.decks.increments import CallRounding
from ledgerd.rating.money import RATE_PLACES, to_call_units
from ledgerd.rating.periods import format_period, overlaps
from ledgerd.rating.schedule.met_conditions import PriceError
from ledgerd.rating.schedule.pricer import charge_for
from ledgerd.rating.schedule.rates import INCOMING, OUTGOING, Rate

if TYPE_CHECKING:
    from duckdb import DuckDBPyConnection

_BATCH_ROWS: Final = 20_000
_COLUMNS: Final = {
    "place": "VARCHAR", "period": "VARCHAR", "direction": "VARCHAR", "seconds": "BIGINT", "units": "BIGINT",
    "destination": "VARCHAR", "rate_ids": "VARCHAR",
}  # fmt: skip


class BilledPrices:
    """Loads closed statements into a temporary table when they are first needed. For one thread at a time."""

    def __init__(self, own: str, journal_of: Callable[[str], OwnJournal], db: DuckDBPyConnection) -> None:
        self._own = own
        self._journal_of = journal_of
        self._db = db
        self._loaded = dict[str, dict[str, Row]]()
        """The rates of each loaded statement."""

    def find(self, partner: str, legs: Sequence[Leg]) -> dict[str, BilledCall]:
        """Return by record how calls were last billed, with present durations. Raises StoreError, duckdb.Error."""
        journal = self._journal_of(partner)
        starts = [leg.start_ms for leg in legs]
        # A billing day is at most one day from that in UTC.
        days = min(starts) // DAY_MS - 1, max(starts) // DAY_MS + 1
        billed = dict[str, tuple[str, BilledCall]]()
        rates: dict[str, list[Row]] = {}
        for closing in journal.closings:
            digest = closing.digest.hex()
            statement = closing.details
            entries = statement.entries
            is_before_move = statement.height <= journal.account_height(0)
            if not any(overlaps(entry.days, days) for entry in entries):
                continue
            if not has_record_tree(journal, digest):
                # No new prices are stored for these periods, and the old ones no longer apply.
                repriced = set(map(format_period, repriced_periods(entries)))
                billed = {place: (period, call) for place, (period, call) in billed.items() if period not in repriced}
            self._load(journal, digest)
            create_table(self._db, "unpriced", {"place": "VARCHAR"}, [{"place": leg.place} for leg in legs])
            rows = self._db.execute(f"FROM billed_{digest} SEMI JOIN unpriced USING (place)").fetchall()
            for place, period, *call, rate_ids in rows:
                billed[place] = period, BilledCall._make([*call, is_before_move])
                if rate_ids:
                    rates[place] = [self._loaded[digest][rate_id] for rate_id in rate_ids.split()]
        return {
            leg.place: _with_duration(billed[leg.place][1], leg.billed_seconds, rates.get(leg.place, ()))
            for leg in legs
            if leg.place in billed
        }

    def release(self) -> None:
        """Drop what was loaded."""
        while self._loaded:
            self._db.execute(f"DROP TABLE IF EXISTS billed_{self._loaded.popitem()[0]}")

    def _load(self, journal: OwnJournal, digest: str) -> None:
        if digest in self._loaded:
            return
        columns = ", ".join(f"{name} {kind}" for name, kind in _COLUMNS.items())
        self._db.execute(f"CREATE OR REPLACE TEMP TABLE billed_{digest} ({columns})")
        rows = self._read_rows(journal, digest)
        while batch := list(islice(rows, _BATCH_ROWS)):
            create_table(self._db, "billed_batch", _COLUMNS, batch)
            self._db.execute(f"INSERT INTO billed_{digest} BY NAME FROM billed_batch; DROP TABLE billed_batch")
        self._loaded[digest] = read_closed_rates(journal, digest)

    def _read_rows(self, journal: OwnJournal, digest: str) -> Iterator[dict[str, object]]:
        for place, row in chain(read_closed_calls(journal, digest), read_repriced_calls(journal, digest)):
            yield {
                "place": place,
                "period": row["period"],
                "direction": INCOMING if row["charged_by"] == self._own else OUTGOING,
                "seconds": int(row["seconds"]),
                "units": to_call_units(Decimal(row["price"])) if row["price"] else None,
                "destination": row["destination"].removeprefix("'"),
                "rate_ids": row.get("rate_ids", ""),
            }


def _with_duration(call: BilledCall, seconds: int, rates: Sequence[Row]) -> BilledCall:
    """Return a call with another duration if the rates that explain its billed price agree on the new one."""
    if seconds == call.seconds:
        return call
    applied = [rate for rate in rates if _charge(rate, call.seconds) == call.units]
    prices = {_charge(rate, seconds) for rate in applied}
    return call._replace(seconds=seconds, units=prices.pop()) if len(prices) == 1 else call


def _charge(row: Row, seconds: int) -> int | None:
    """Return the price of a call by a row of a statement's rates; None if it is too large."""
    names = {"rate": "rate", "first_rate": "first_rate", "fee": "fee", "least": "minimum_charge"}
    amounts = {field: int(Decimal(row[name]).scaleb(RATE_PLACES)) for field, name in names.items()}
    durations = {name: int(row[name]) for name in ("minimum_s", "increment_s", "grace_s", "included_s")}
    rate = Rate(row["prefix"], row["condition"], 0, 0, destination=row["destination"], **amounts, **durations)
    try:
        return charge_for(rate, 1000 * seconds, CallRounding(int(row["decimals"]), row["rounding"] == "up"))
    except PriceError:
        return None
