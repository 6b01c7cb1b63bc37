"""Lists single attempts with both their sides."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import chain
from typing import Annotated, Any, Final, NamedTuple

import msgspec

from ledger.cdr import Quality
from ledgerd.base.schemas.types import JsonObject, Readable
from ledgerd.base.tables.sql import render_sql
from ledgerd.carrier.assurance.traffic.figures import MJ_PER_WH, UG_PER_G
from ledgerd.carrier.assurance.traffic.leg_reader import SLOT_MS, Span
from ledgerd.carrier.assurance.traffic.legs import NO_CALLS
from ledgerd.carrier.assurance.traffic.selection import Extent, Selection
from ledgerd.carrier.assurance.traffic.table import TrafficTable
from ledgerd.carrier.billing.legs.call_quality import POOR_MILLI
from ledgerd.carrier.billing.legs.leg_table import SPLIT_PLACE
from ledgerd.rating.money import format_price

PAGE_CALLS: Final = 100
_LATEST_FIRST: Final = "start_ms DESC, is_failover DESC, customer_record, supplier_record"
_MOS_STEPS_MILLI: Final = (2_000, 3_000, POOR_MILLI, 4_000)
"""The worst calls are looked for below each of these in turn, because pairing the legs of all calls is slow."""
_SAFETY_FACTOR: Final = 1.3
_GROWTH_FACTOR: Final = 4


class TrafficSide(msgspec.Struct, frozen=True):
    """The customer's or the supplier's side of an attempt."""

    partner: str
    trunk: str
    product: str
    price: str | None
    currency: str
    chain: str
    record: str
    """``TX_ID/INDEX`` on that chain; empty at the customer's side of a failover."""
    mos: float | None
    """Of this side; null if only that of the whole call is known."""


class TrafficCall(msgspec.Struct, frozen=True, kw_only=True):
    """One attempt."""

    start_ms: int
    destination: str
    prefix: str
    customer: TrafficSide | None
    supplier: TrafficSide | None
    is_failover: bool
    """The attempt failed, and another route was tried."""
    seconds: int
    sip_code: int
    post_dial_ms: int | None
    mos: float | None
    mos_scale: str
    energy_wh: float
    co2e_g: float
    caller: str | None = None
    """With ``callee`` and ``call_id``, set only in the results of a search."""
    callee: str | None = None
    call_id: str | None = None
    quality: Annotated[JsonObject, Readable(Quality)] | None = None
    """From the record that gave the MOS, with its loss, jitter and round trip; null if that cannot be read."""


class MosChoice(NamedTuple):
    """Selects answered calls by their MOS, as the figures count them."""

    below_milli: int | None = None
    scale: str = ""
    side: str = ""
    """``customer`` or ``supplier`` for the MOS of that side, where it is known; empty for that of the whole call."""
    is_worst_first: bool = False
    partner: str = ""
    """Only the calls from and to this partner, by the MOS of its own side. This overrides ``side``."""

    @property
    def mos_sql(self) -> str:
        """The MOS of an attempt, times 1000."""
        if self.partner:
            own_side = render_sql(t"if(customer = {self.partner}, customer_mos_milli, supplier_mos_milli)")
            return f"coalesce({own_side}, mos_milli)"
        column = f"{self.side}_mos_milli"
        return render_sql(t"coalesce({column:name}, mos_milli)") if self.side else "mos_milli"

    @property
    def condition(self) -> str:
        """The choice in SQL."""
        tests = ["seconds > 0", "mos_milli > 0"]
        tests += [render_sql(t"{self.partner} IN (customer, supplier)")] if self.partner else []
        tests += [render_sql(t"mos_scale = {self.scale}")] if self.scale else []
        tests += [f"{self.mos_sql} < {self.below_milli:d}"] if self.below_milli is not None else []
        return " AND ".join(tests)

    @property
    def seed(self) -> str:
        """A condition that one leg of each of these calls meets: no side is worse than the worse leg."""
        return "" if self.below_milli is None else f"facts.mos_milli < {self.below_milli:d}"


def list_rated_calls(table: TrafficTable, selection: Selection, choice: MosChoice, offset: int) -> list[TrafficCall]:
    """Return as ``list_calls`` does the calls that have a MOS, and match a choice."""
    selection = selection.as_spelt_in(table)
    are_bad = choice.below_milli is not None and choice.below_milli <= POOR_MILLI
    if (extent := selection.read_extent(table, "bad" if are_bad else "measured")) is None:
        return []
    own_seed = selection.seed(table)
    if not choice.is_worst_first:
        parts = table.legs.latest_first(extent.span, choice.seed or own_seed)
        return _read_page(table, parts, f"{selection.condition} AND {choice.condition}", selection.values, offset)
    wanted = offset + PAGE_CALLS + 1
    lower_steps = [step for step in _MOS_STEPS_MILLI if choice.below_milli is None or step < choice.below_milli]
    # If there are few calls, reading them all at once is quicker.
    steps = lower_steps if extent.calls > _GROWTH_FACTOR * wanted else []
    for narrowed in (*(choice._replace(below_milli=step) for step in steps), choice):
        parts = table.legs.latest_first(extent.span, narrowed.seed or own_seed)
        calls = " UNION ALL ".join(f"FROM {part}" for part in (NO_CALLS, *parts))
        query = f"""FROM ({calls}) WHERE {selection.condition} AND {narrowed.condition}
            ORDER BY {choice.mos_sql}, {_LATEST_FIRST} LIMIT {PAGE_CALLS + 1} OFFSET {offset:d}"""
        rows = table.fetch_dicts(query, selection.values)
        if len(rows) > PAGE_CALLS:
            break
    return list(map(_call_of, rows))


def list_calls(table: TrafficTable, selection: Selection, *, offset: int, is_answered: bool) -> list[TrafficCall]:
    """Return a page of attempts, the latest first, and one more if there are further ones."""
    selection = selection.as_spelt_in(table)
    if (extent := selection.read_extent(table, "answered" if is_answered else "attempts")) is None:
        return []
    seed = selection.seed(table)
    condition = selection.condition + (" AND seconds > 0" if is_answered else "")
    wanted = offset + PAGE_CALLS + 1
    days_until_ms = table.read_days_until_ms()
    recent = []
    if extent.span.until_ms > days_until_ms:
        recent = _read_recent(table, f"start_ms >= {days_until_ms} AND {condition}", selection.values, wanted)
    spans = _widening(extent._replace(span=extent.span.within(Span(0, days_until_ms))), wanted)
    parts = chain(recent, (part for span in spans for part in table.legs.latest_first(span, seed)))
    return _read_page(table, parts, condition, selection.values, offset)


def find_calls(table: TrafficTable, selection: Selection, records: Collection[str], offset: int) -> list[TrafficCall]:
    """Return as ``list_calls`` does the attempts that have one of some records, each given as ``TX_ID/INDEX``."""
    if not records:
        return []
    selection = selection.as_spelt_in(table)
    wanted = render_sql(t"(SELECT unnest(string_split({' '.join(records)}, ' ')) AS place)")
    seed = f"(tx, index) IN (SELECT {SPLIT_PLACE} FROM {wanted})"
    parts = table.legs.latest_first(Span.of_days(selection.days), seed)
    condition = f"{selection.condition} AND (customer_record IN {wanted} OR supplier_record IN {wanted})"
    return _read_page(table, parts, condition, selection.values, offset)


def find_attempts(table: TrafficTable, selection: Selection, record: str) -> list[TrafficCall]:
    """Return the attempt that has a record, and the others of its call that share its start and number."""
    wanted = render_sql(t"(SELECT {record} AS place)")
    seed = f"(tx, index) IN (SELECT {SPLIT_PLACE} FROM {wanted})"
    for part in table.legs.latest_first(Span.of_days(selection.days), seed):
        query = f"""SELECT attempts.* FROM {part} attempts SEMI JOIN (
                FROM {part} WHERE customer_record = $record OR supplier_record = $record
            ) found ON attempts.start_ms = found.start_ms AND (
                $record IN (attempts.customer_record, attempts.supplier_record)
                OR (attempts.is_failover OR found.is_failover)
                    AND (attempts.customer, attempts.block) = (found.customer, found.block))
            ORDER BY attempts.is_failover DESC, attempts.supplier_record LIMIT {PAGE_CALLS}"""
        if rows := table.fetch_dicts(query, {"record": record}):
            return list(map(_call_of, rows))
    return []


def _read_recent(table: TrafficTable, condition: str, values: Mapping[str, str], wanted: int) -> list[str]:
    """Return a subquery with the latest recent attempts that meet a condition, if any. Only legs have their records."""
    query = f"SELECT start_ms FROM recent_call WHERE {condition} ORDER BY start_ms DESC LIMIT {wanted:d}"
    table.fetch_rows(f"CREATE OR REPLACE TEMP TABLE listed AS {query}", values)
    ((first_ms, last_ms),) = table.fetch_rows("SELECT min(start_ms), max(start_ms) FROM listed")
    if first_ms is None:
        return []
    span = Span(first_ms, last_ms + 1)
    seeds = "SELECT start_ms, NULL::BIGINT AS block FROM listed"
    calls = table.legs.calls_around(span, table.legs.share(table.cursor, seeds), with_records=True)
    if table.fetch_rows(f"FROM {calls} WHERE is_loose LIMIT 1"):
        seeds += f" UNION ALL SELECT start_ms, block FROM {calls} WHERE is_loose"
        calls = table.legs.calls_around(span, table.legs.share(table.cursor, seeds), with_records=True)
    return [f"(FROM {calls} SEMI JOIN listed USING (start_ms))"]


def _widening(extent: Extent, wanted: int) -> Iterator[Span]:
    """Yield ever longer spans that cover an extent, the latest first. The first is likely to have enough calls."""
    from_ms, until_ms = extent.span
    length_ms = max(SLOT_MS, round(_SAFETY_FACTOR * wanted * (until_ms - from_ms) / extent.calls))
    while until_ms > from_ms:
        yield Span(max(from_ms, until_ms - length_ms), until_ms)
        until_ms = until_ms - length_ms
        length_ms = _GROWTH_FACTOR * length_ms


def _read_page(
    table: TrafficTable, parts: Iterable[str], condition: str, values: Mapping[str, str], offset: int
) -> list[TrafficCall]:
    """Return a page of the attempts that meet a condition. parts: subqueries, the latest first."""
    page = list[TrafficCall]()
    for part in parts:
        limit = f"LIMIT {PAGE_CALLS + 1 - len(page)} OFFSET {offset:d}"
        rows = table.fetch_dicts(f"FROM {part} WHERE {condition} ORDER BY {_LATEST_FIRST} {limit}", values)
        page += map(_call_of, rows)
        if len(page) > PAGE_CALLS:
            break
        if rows:
            offset = 0
        elif offset:
            offset -= table.fetch_rows(f"SELECT count(*) FROM {part} WHERE {condition}", values)[0][0]
    return page


def _call_of(row: Mapping[str, Any]) -> TrafficCall:
    return TrafficCall(
        start_ms=row["start_ms"],
        destination=row["destination"],
        prefix=row["prefix"],
        customer=_side_of(row, "customer", "product", "revenue"),
        supplier=_side_of(row, "supplier", "supplier_product", "cost"),
        is_failover=row["is_failover"],
        seconds=row["seconds"],
        sip_code=row["sip_code"],
        post_dial_ms=row["post_dial_ms"],
        mos=row["mos_milli"] / 1000 or None,
        mos_scale=row["mos_scale"],
        energy_wh=round(row["energy_mj"] / MJ_PER_WH, 6),
        co2e_g=row["co2_ug"] / UG_PER_G,
    )


def _side_of(row: Mapping[str, Any], role: str, product: str, amount: str) -> TrafficSide | None:
    if not row[role]:
        return None
    return TrafficSide(
        partner=row[role],
        trunk=row[f"{role}_trunk"],
        product=row[product],
        price=None if row[amount] is None else format_price(row[amount]),
        currency=row[f"{amount}_currency"],
        chain=row[f"{role}_chain"],
        record=row[f"{role}_record"],
        mos=(row[f"{role}_mos_milli"] or 0) / 1000 or None,
    )
