"""Reads a view of the traffic: its total, its groups, its course over time, and what they leave out.

Source: docs/settle/traffic.md.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final, Literal

import msgspec

from ledger.util.time_units import HOUR_MS
from ledgerd.base.runtime.count_format import format_count
from ledgerd.carrier.assurance.traffic.conversion import WITH_FACTORS, format_sum, prepare_factors
from ledgerd.carrier.assurance.traffic.exchange_rates import ExchangeRates
from ledgerd.carrier.assurance.traffic.figures import TrafficFigures, figures_of, figures_sql
from ledgerd.carrier.assurance.traffic.selection import Selection
from ledgerd.carrier.assurance.traffic.sums import ADDED, DIMENSIONS, KEPT_APART, SIDES, UNSUMMED, moves_sql, table_for
from ledgerd.carrier.assurance.traffic.table import TrafficTable
from ledgerd.governance.levels.energy_report import EnergyByMethod
from ledgerd.rating.periods import format_day

Interval = Literal["hour", "day", "month"]
_TIMES: Final = {
    "hour": "strftime(epoch_ms(start_ms), '%Y-%m-%dT%H:00')",
    "day": "(DATE '1970-01-01' + day)::VARCHAR",
    "month": "strftime(DATE '1970-01-01' + day, '%Y-%m')",
}
GROUPINGS: Final = {name: name for name in DIMENSIONS} | _TIMES
SORT_KEYS: Final = {
    "attempts": "attempts",
    "asr": "answered / attempts",
    "ner": "delivered / attempts",
    "acd": "seconds / nullif(answered, 0)",
    "post_dial": "post_dial_ms / nullif(timed, 0)",
    "mos": "mos_milli / nullif(measured, 0)",
    "bad": "bad / nullif(measured, 0)",
    "minutes": "seconds",
    "revenue": "revenue",
    "cost": "cost",
    "cost_per_minute": "cost / nullif(bought_seconds, 0)",
    "margin": "if(margin_calls > 0, margin, NULL)",
    "energy": "energy_mj",
    "name": "",
}
HOURLY_DAYS_MAX: Final = 2
DAILY_DAYS_MAX: Final = 186


class Omission(msgspec.Struct, frozen=True):
    """Something that the figures leave out."""

    kind: Literal["exchange_rate", "margin", "energy", "chain", "updating", "dropped", "not_recorded", "moved"]
    text: str


class TrafficReport(msgspec.Struct, frozen=True, kw_only=True):
    """The traffic of some days in UTC."""

    first_day: str
    last_day: str
    currency: str
    """That of all amounts."""
    currencies: list[str]
    """Those in which calls of these days are billed."""
    counts_failovers: bool
    """Whether failed attempts before a failover are counted, as they are in views of suppliers."""
    mos_side: str
    """``customer`` or ``supplier`` if the MOS is that of their side, as far as it is known; empty for whole calls."""
    total: TrafficFigures
    groups: list[TrafficFigures]
    group_count: int
    """Including those beyond the limit."""
    interval: Interval
    series: list[TrafficFigures]
    """For each interval that has calls."""
    energy: list[EnergyByMethod]
    left_out: list[Omission]


def read_report(
    table: TrafficTable,
    selection: Selection,
    rates: ExchangeRates,
    *,
    by: Sequence[str],
    currency: str,
    sort: str,
    limit: int,
) -> TrafficReport:
    """Return a view. by: names in ``GROUPINGS``. sort: one of ``SORT_KEYS``, after a minus for the largest first."""
    selection = selection.as_spelt_in(table)
    first_day, last_day = selection.days
    length = last_day - first_day + 1
    interval: Interval = "hour" if length <= HOURLY_DAYS_MAX else "day" if length <= DAILY_DAYS_MAX else "month"
    currency, currencies = prepare_factors(table, selection.days, rates, currency)
    grouped, values = _prepare_sums(table, selection, by, is_hourly="hour" in {interval, *by})
    keys = {name: GROUPINGS[name] for name in by}
    side = selection.judged_side(by)
    figures = partial(figures_sql, side=side, counts_failovers=selection.counts_failovers(by))
    query = f"""SELECT *, count(*) OVER () AS group_count FROM ({figures(grouped, keys)})
        ORDER BY {_order_sql(by, sort)} LIMIT {limit:d}"""
    groups = table.fetch_dicts(query, values) if by else []
    (total,) = table.fetch_dicts(figures("whole", {}))
    series = table.fetch_dicts(f"{figures('whole', {interval: _TIMES[interval]})} ORDER BY key_{interval}")
    energy, energy_left_out = _read_energy(table)
    return TrafficReport(
        first_day=format_day(first_day),
        last_day=format_day(last_day),
        currency=currency,
        currencies=currencies,
        counts_failovers=selection.counts_failovers(by),
        mos_side=side,
        total=figures_of(total, currency),
        groups=[figures_of(row, currency) for row in groups],
        group_count=groups[0]["group_count"] if groups else 0,
        interval=interval,
        series=[figures_of(row, currency) for row in series],
        energy=energy,
        left_out=[
            *_find_unconverted(table, currency),
            *_find_unpaired(table),
            *energy_left_out,
            *_find_moved(table, selection, by),
        ],
    )


def _prepare_sums(
    table: TrafficTable, selection: Selection, by: Sequence[str], *, is_hourly: bool
) -> tuple[str, dict[str, str]]:
    """Create the table ``whole`` with the sums by time alone; return the groups' subquery, and its parameters."""
    dimensions = [name for name in by if name in DIMENSIONS]
    hours = [f"start_ms // {HOUR_MS} * {HOUR_MS} AS start_ms"] if is_hourly else []
    counted = "true" if selection.counts_failovers(by) else "NOT is_failover"

    def create(name: str, columns: Sequence[str], source: str, values: dict[str, str]) -> None:
        keys = ", ".join((*columns, *hours, KEPT_APART))
        query = f"SELECT {keys}, {ADDED} FROM {source} WHERE {counted} GROUP BY ALL"
        table.fetch_rows(f"CREATE TEMP TABLE {name} AS {query}", values)

    if not selection.is_summed(table, dimensions if "hour" in by else (), is_hourly=is_hourly):
        grouped = selection.sums_of_calls_sql(selection.read_calls(table))
    elif table_for(selection.filters) == table_for({*dimensions, *selection.filters}):
        grouped = selection.stored_sums_sql(table, dimensions)
    else:
        create("whole", (), selection.stored_sums_sql(table, ()), selection.values)
        return f"(FROM {selection.stored_sums_sql(table, dimensions)} WHERE {counted})", selection.values
    # The groups and the course over time have the same source, which is read only once.
    create("grouped", dimensions, grouped, selection.values)
    create("whole", (), "grouped", {})
    return "grouped", {}


def _order_sql(by: Sequence[str], sort: str) -> str:
    direction = "DESC" if sort.startswith("-") else "ASC"
    names = [f"key_{name}" for name in by]
    if figure := SORT_KEYS[sort.removeprefix("-")]:
        return ", ".join((f"{figure} {direction} NULLS LAST", *names))
    return ", ".join(f"{name} {direction}" for name in names)


def _find_unconverted(table: TrafficTable, currency: str) -> list[Omission]:
    omissions = []
    for amount in ("revenue", "cost"):
        query = f"""SELECT {amount}_currency, sum({amount}), min(day), max(day) FROM whole {WITH_FACTORS}
            WHERE {amount} <> 0 AND {amount}_factor IS NULL GROUP BY 1 ORDER BY 1"""
        for other, units, first, last in table.fetch_rows(query):
            days = f"on {format_day(first)}" if first == last else f"from {format_day(first)} to {format_day(last)}"
            text = (
                f"The {amount} excludes {format_sum(units, other)} {other}, and the margin excludes those calls: "
                f"there is no exchange rate between {other} and {currency} for calls {days}."
            )
            omissions.append(Omission("exchange_rate", text))
    return omissions


def _find_unpaired(table: TrafficTable) -> list[Omission]:
    ((calls,),) = table.fetch_rows("SELECT sum(unpaired) FROM whole")
    if not calls:
        return []
    text = f"The margin excludes {format_count(calls, 'answered call')} without a partner or a price on one side."
    for amount in ("revenue", "cost"):
        query = f"""SELECT sum(unpaired_{amount}) AS units, {amount}_currency FROM whole
            GROUP BY 2 HAVING units <> 0 ORDER BY 2"""
        if sums := [f"{format_sum(units, currency)} {currency}" for units, currency in table.fetch_rows(query)]:
            text += f" Their {amount} is {' and '.join(sums)}."
    return [Omission("margin", text)]


def _find_moved(table: TrafficTable, selection: Selection, by: Sequence[str]) -> list[Omission]:
    shown = {*by, *selection.filters}
    is_moved = " OR ".join(f"is_{side}_moved" for side in ("customer", "supplier") if shown & {*SIDES[side]})
    if not is_moved:
        return []
    moved = f"(FROM moved_sums UNION ALL {moves_sql(UNSUMMED)})"
    ((calls,),) = table.fetch_rows(
        f"SELECT sum(calls) FROM {moved} WHERE day BETWEEN ? AND ? AND ({is_moved})", selection.days
    )
    if not calls:
        return []
    text = (
        f"You moved {format_count(calls, 'answered call')} in this period to another partner. Unanswered attempts "
        "are not moved, so ASR and NER may be too high for the new partner and too low for the previous one."
    )
    return [Omission("moved", text)]


def _read_energy(table: TrafficTable) -> tuple[list[EnergyByMethod], list[Omission]]:
    query = """SELECT energy_method, sum(answered) AS calls, sum(energy_mj) AS mj, sum(co2_ug), sum(server_mj)
        FROM whole GROUP BY 1 HAVING calls > 0 OR mj > 0 ORDER BY mj DESC, 1"""
    methods = []
    omissions = []
    for name, calls, *sums in table.fetch_rows(query):
        if name:
            methods.append(EnergyByMethod.of_sums(name, calls, *sums))
        else:
            text = f"Energy and CO2e exclude {format_count(calls, 'answered call')} recorded without an energy figure."
            omissions.append(Omission("energy", text))
    return methods, omissions


def read_names(table: TrafficTable, selection: Selection, limit: int) -> dict[str, list[str]]:
    """Return for each filter its most frequent values on the selected days."""
    names = {}
    for name in DIMENSIONS:
        query = f"""SELECT {name} FROM {table.sums_sql(table_for([name]))} WHERE day BETWEEN ? AND ? AND {name} <> ''
            GROUP BY 1 ORDER BY sum(attempts) DESC LIMIT {limit:d}"""
        names[name] = sorted(value for (value,) in table.fetch_rows(query, selection.days))
    return names
