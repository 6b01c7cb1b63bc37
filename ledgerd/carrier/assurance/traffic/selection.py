"""Which calls a view of the traffic covers."""

from collections.abc import Collection, Mapping, Sequence
from itertools import chain
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.tables.sql import render_sql
from ledgerd.carrier.assurance.traffic.leg_reader import Span
from ledgerd.carrier.assurance.traffic.legs import NAME, NO_CALLS
from ledgerd.carrier.assurance.traffic.sums import DIMENSIONS, KEPT_APART, OF_A_CALL, PREFIX_DIGITS, SIDES, table_for
from ledgerd.carrier.assurance.traffic.table import TrafficTable
from ledgerd.rating.periods import Days
from ledgerd.rating.schedule.rates import INCOMING, OUTGOING

FILTERS: Final = (*DIMENSIONS, "prefix")
NONE: Final = "-"
"""As the value of a filter, selects the calls that lack a customer, a product, and so on."""
_DIRECTIONS: Final = {"customer": INCOMING, "supplier": OUTGOING}


class Extent(NamedTuple):
    """What the sums show of some calls: when they began, and at most how many they are."""

    span: Span
    calls: int


class Selection(NamedTuple):
    """The calls that began on some days in UTC and match all filters, whose names are among ``FILTERS``."""

    days: Days
    filters: Mapping[str, str]
    destinations: Sequence[str] = ()
    """The names that the filter by destination stands for, once ``as_spelt_in`` has found any."""

    @property
    def condition(self) -> str:
        """The filters in SQL, with ``values`` as parameters."""
        special = {"prefix": "starts_with(prefix, $prefix)"}
        if len(self.destinations) > 1:
            special["destination"] = render_sql(t"destination IN ($destination, {self.destinations[1:]})")
        tests = (special.get(name, f"{name} = ${name}") for name in FILTERS if name in self.filters)
        return " AND ".join(("day BETWEEN {:d} AND {:d}".format(*self.days), *tests))

    @property
    def values(self) -> dict[str, str]:
        """The parameters of ``condition``."""
        return {name: "" if value == NONE else value for name, value in self.filters.items()}

    @property
    def has_long_prefix(self) -> bool:
        """Whether the filters need more digits than the sums have."""
        return len(self.filters.get("prefix", "")) > PREFIX_DIGITS

    def as_spelt_in(self, table: TrafficTable) -> Selection:
        """Return the selection with the table's spelling of its destination, or with all that contain its text."""
        name = self.filters.get("destination", NONE)
        # A destination without a name is shown as its code.
        if name == NONE or name.startswith("+") or not (names := table.legs.spellings.find(name)):
            return self
        return self._replace(filters={**self.filters, "destination": names[0]}, destinations=names)

    def counts_failovers(self, columns: Collection[str]) -> bool:
        """Return whether a view by some columns is about suppliers, whose failed attempts then count."""
        return not {*columns, *self.filters}.isdisjoint(SIDES["supplier"])

    def judged_side(self, columns: Collection[str]) -> str:
        """Return the side that a view by some columns, or else its filters, is about; empty for both or neither."""
        for names in (columns, self.filters):
            if sides := [side for side in _DIRECTIONS if not {*names}.isdisjoint(SIDES[side])]:
                return sides[0] if len(sides) == 1 else ""
        return ""

    def is_summed(self, table: TrafficTable, columns: Collection[str], *, is_hourly: bool) -> bool:
        """Return whether the stored sums can give these calls by some columns."""
        needs_hours = is_hourly and bool(columns or self.filters)
        return not (self.has_long_prefix or (needs_hours and self.days[0] * DAY_MS < table.read_days_until_ms()))

    def stored_sums_sql(self, table: TrafficTable, columns: Collection[str]) -> str:
        """Return a subquery with some columns, ``start_ms``, ``KEPT_APART`` and ``MEASURES``, yet to be added up."""
        return f"(FROM {table.sums_sql(table_for({*columns, *self.filters}))} WHERE {self.condition})"

    def sums_of_calls_sql(self, calls: str) -> str:
        """Return the same from a subquery of attempts, with all columns."""
        return (
            f"(SELECT start_ms, {', '.join(DIMENSIONS)}, {KEPT_APART}, {OF_A_CALL} FROM {calls} WHERE {self.condition})"
        )

    def read_extent(self, table: TrafficTable, measure: str = "attempts") -> Extent | None:
        """Return where to look for the legs of these calls; None if there are none. measure: counts the calls."""
        wider = self
        if self.has_long_prefix:
            wider = self._replace(filters={**self.filters, "prefix": self.filters["prefix"][:PREFIX_DIGITS]})
        sums = wider.stored_sums_sql(table, ())
        query = f"SELECT min(start_ms), max(start_ms), sum({measure}) FROM {sums} WHERE {measure} > 0"
        ((first_ms, last_ms, calls),) = table.fetch_rows(query, wider.values)
        if not calls:
            return None
        is_by_day = bool(self.filters) and last_ms < table.read_days_until_ms()
        return Extent(Span(first_ms, last_ms + (DAY_MS if is_by_day else HOUR_MS)), calls)

    def read_calls(self, table: TrafficTable) -> str:
        """Pair the legs of these calls. Return a subquery that also has other attempts."""
        extent = self.read_extent(table)
        return NO_CALLS if extent is None else table.legs.calls_sql(extent.span, self.seed(table))

    def seed(self, table: TrafficTable) -> str:
        """Return a condition that one of the legs of each of these calls meets, as ``LegReader`` takes it."""
        values = {name: value for name, value in self.values.items() if value}
        if prefix := values.get("prefix"):
            return render_sql(t"starts_with(prefix, {prefix})")
        customer, supplier = (_side_seed(side, values) for side in _DIRECTIONS)
        # A destination without a name is shown as its code.
        if (destination := values.get("destination")) and not destination.startswith("+"):
            variants = chain.from_iterable(map(table.legs.spellings.variants, self.destinations or [destination]))
            named = render_sql(t"{NAME:sql} IN ({variants})")
            # If the customer's deck has no name, the supplier's is shown.
            return f"{customer} AND coalesce({named}, true)" if customer else named
        return customer or supplier


def _side_seed(side: str, values: Mapping[str, str]) -> str:
    partner, trunk, product = map(values.get, SIDES[side])
    tests = [
        render_sql(t"{name:sql} = {value}") for name, value in (("partner", partner), ("product", product)) if value
    ]
    tests += [render_sql(t"contains(trunk, {trunk})")] if trunk else []
    return " AND ".join((f"direction = '{_DIRECTIONS[side]}'", *tests)) if tests else ""
