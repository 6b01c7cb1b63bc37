"""A synthetic month of a carrier with 50 partners, as attempts, with or without incidents.

Customers are offices, households and diallers in several time zones, and some join during the month. Their volume
varies by day and by hour, and so do the ASR and MOS of routes. Day 0 is a Saturday, and day 18 a holiday.
"""

import csv
import math
import tempfile
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from random import Random
from typing import Any, Final, NamedTuple

import duckdb

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.carrier.assurance.detectors.alarm_log import Alarm, update_alarms
from ledgerd.carrier.assurance.detectors.detectors import Detectors
from ledgerd.carrier.assurance.detectors.findings import Calls
from ledgerd.carrier.assurance.detectors.history import Period
from ledgerd.carrier.assurance.detectors.history_sums import history_sql
from ledgerd.carrier.assurance.traffic.legs import NO_CALLS

START_MS: Final = 20_820 * DAY_MS
DAYS: Final = 31
HOLIDAY: Final = 18
CUSTOMERS, SUPPLIERS = 38, 12
EUR_PER_USD: Final = 0.9
RATES: Final = {
    "4420": 0.01, "4477": 0.03, "4915": 0.04, "3361": 0.05, "9198": 0.02, "2348": 0.12, "9230": 0.08, "3934": 0.04,
    "1212": 0.01, "4860": 0.05, "9053": 0.15, "2126": 0.30, "8801": 0.03, "6391": 0.12, "2010": 0.11, "5511": 0.02,
    "3462": 0.03, "2547": 0.18, "5352": 0.60, "2526": 0.80,
}  # fmt: skip
"""Euros a minute by prefix, the most popular first."""
RARE_RATES: Final = {"8816": 3.0, "2246": 0.5, "3712": 0.1, "2327": 0.6}
HOURS: Final = {
    "office": [0] * 8 + [2, 3, 3, 3, 2, 2, 3, 3, 2, 1] + [0] * 6,
    "households": [0.3, 0.1, 0.05, 0.05, 0.05, 0.1, 0.3, 0.7] + [1.2] * 9 + [2, 2.3, 2.5, 2, 1.5, 0.8, 0.5],
    "dialler": [0] * 9 + [4, 4, 4, 0, 4, 4, 4] + [0] * 8,
}
DAY_OFF: Final = {"office": 0.04, "households": 1.2, "dialler": 0}


class Row(NamedTuple):
    """An attempt."""

    start_ms: int
    span_ms: int
    seconds: int
    customer: str
    supplier: str
    prefix: str
    revenue: int
    cost: int
    mos_milli: int
    block: int


class Incident(NamedTuple):
    """Something that must raise an alarm of one of some kinds."""

    name: str
    kinds: str
    partner: str
    from_ms: int
    until_ms: int


def at(day: int, hour: float) -> int:
    """Return an instant of the month."""
    return START_MS + day * DAY_MS + round(hour * HOUR_MS)


def make_row(start_ms: int, customer: str, prefix: str, seconds: int, supplier: str = "s11") -> Row:
    """Return an attempt with a margin of 15 %. Suppliers s1 and s11 bill in dollars."""
    revenue = round(10_000 * (RATES.get(prefix) or RARE_RATES[prefix]) * seconds / 60)
    return Row(
        start_ms=start_ms,
        span_ms=1000 * seconds + 1_500 + start_ms % 20_000,
        seconds=seconds,
        customer=customer,
        supplier=supplier,
        prefix=prefix,
        revenue=revenue,
        cost=round(0.85 * revenue / (EUR_PER_USD if supplier.endswith("1") else 1)),
        mos_milli=0,
        block=start_ms,
    )


class Month:
    """The attempts, and the incidents that were planted among them."""

    def __init__(self, seed: int, *, days: int = DAYS, customers: int = CUSTOMERS, largest: int = 8_000) -> None:
        """largest: the daily attempts of customer c0."""
        self._random, self.incidents = Random(seed), list[Incident]()
        self._ratios = {prefix: self._random.uniform(0.3, 0.65) for prefix in RATES}
        self._drift = [[self._random.gauss(0, 1) for _ in range(SUPPLIERS)] for _ in range(24 * days)]
        self.rows = [row for number in range(customers) for row in self._calls_of(number, days, largest / (number + 1))]

    def _calls_of(self, number: int, days: int, daily: float) -> Iterator[Row]:
        random, kind = self._random, "dialler" if number % 9 == 4 else "office" if number % 2 else "households"
        zone = random.choice((0, 0, 1, -5, 5)) if number > 2 else 0
        weights = [random.lognormvariate(0, 0.7) / (rank + 1) for rank in range(len(RATES))]
        for day in range(number if number % 10 == 6 else 0, days):
            level = daily / 24 * random.lognormvariate(0, 0.2) * (1.8 if random.random() < 0.03 else 1)
            for hour in range(24 * day, 24 * day + 24):
                local_day, local_hour = divmod(hour + zone, 24)
                is_off = local_day % 7 < 2 or local_day == HOLIDAY
                rate = level * HOURS[kind][local_hour] * (DAY_OFF[kind] if is_off else 1) * random.uniform(0.7, 1.3)
                count = max(0, round(random.gauss(rate, math.sqrt(rate))))
                for rank, prefix in random.choices(list(enumerate(RATES)), weights, k=count):
                    supplier = (rank + random.choice((0, 0, 0, 5))) % SUPPLIERS
                    drift, is_dialler = self._drift[hour][supplier], kind == "dialler"
                    ratio = self._ratios[prefix] * (1 + 0.07 * drift) * (0.35 if is_dialler else 1)
                    is_answered = random.random() < ratio * (0.8 if local_hour < 7 else 1)
                    seconds = min(math.ceil(random.lognormvariate(2.5 if is_dialler else 4.6, 1.1)), 7_200)
                    start_ms = at(0, hour + random.random())
                    row = make_row(start_ms, f"c{number}", prefix, seconds * is_answered, f"s{supplier}")
                    mos = 4.3 + 0.04 * drift - random.expovariate(1 if random.random() < 0.05 else 8)
                    yield row._replace(mos_milli=round(1000 * max(mos, 1)) * is_answered)

    def plant_incidents(self) -> None:
        """Plant incidents on days 9 to 12."""
        self._plant_frauds()
        chance = self._random.random

        def fail(row: Row, share: float) -> Row:
            return make_row(row.start_ms, row.customer, row.prefix, 0, row.supplier) if chance() < share else row

        def distort(row: Row) -> Row:
            return row._replace(mos_milli=row.mos_milli and max(row.mos_milli - 750, 1000))

        def answer(row: Row) -> Row:
            return make_row(row.start_ms, row.customer, row.prefix, 40, row.supplier)._replace(span_ms=41_000)

        changes: list[tuple[str, str, str, str, int, Callable[[Row], Row | None]]] = [
            ("a route loses 70 % of its answers", "asr-drop", "s0", "4420", 9, lambda row: fail(row, 0.7)),
            ("a supplier answers nothing", "asr-drop", "s5", "", 10, lambda row: fail(row, 1)),
            ("a route falls to MOS 3.4", "mos-drop", "s2", "4915", 9, distort),
            ("a dollar rate doubles", "below-cost", "s1", "4477", 11, lambda row: row._replace(cost=2 * row.cost)),
            ("a customer's trunk fails", "silent-trunk", "c1", "", 12, lambda _: None),
            ("a supplier's trunk is unused", "silent-trunk", "s0", "", 11, lambda _: None),
            ("a route is answered falsely", "false-answers", "s3", "3361", 10, answer),
        ]
        for name, kind, partner, prefix, day, change in changes:
            self._change_calls(Incident(name, kind, partner, at(day, 10.4), at(day, 15)), prefix, change)

    def _change_calls(self, incident: Incident, prefix: str, change: Callable[[Row], Row | None]) -> None:
        def is_affected(row: Row) -> bool:
            is_during = incident.from_ms <= row.start_ms < incident.until_ms
            return is_during and incident.partner in {"", row.customer, row.supplier} and prefix in {"", row.prefix}

        self.incidents.append(incident)
        self.rows = list(filter(None, (change(row) if is_affected(row) else row for row in self.rows)))

    def _plant_frauds(self) -> None:
        spending = "unusual-spending dear-numbers long-calls"
        for name, kinds, customer, from_ms, hours, count, prefixes, seconds in (
            ("14,400 EUR to Somalia", spending, "c3", at(9, 2), 2, 600, ["2526"], 1_800),
            ("fraud within the largest customer", spending, "c0", at(10, 18), 3, 300, ["2246"], 300),
            ("fraud by a new customer", spending, "new", at(11, 3), 2, 600, ["8816"], 60),
            ("fraud spread over all destinations", spending, "c2", at(12, 1), 3, 4_000, list(RATES), 240),
            ("one long call after another", spending, "c5", at(10, 20), 12, 12, ["2327"], 3_500),
            ("cheap pumped calls", spending, "c1", at(9, 22), 1, 80, ["3712"], 600),
            ("robocalls", "cold-calls", "c7", at(12, 20), 1, 2_000, ["1212"], 0),
        ):
            self.incidents.append(Incident(name, kinds, customer, from_ms, from_ms + hours * HOUR_MS))
            starts = (from_ms + hours * HOUR_MS * index // count for index in range(count))
            rows = (make_row(start, customer, self._random.choice(prefixes), seconds) for start in starts)
            self.rows += [row._replace(block=int(row.prefix)) for row in rows]


class StoredCalls:
    """A ``CallSource`` for the table ``attempt``. The detectors see only the part that they have loaded."""

    def __init__(self) -> None:
        self._db = duckdb.connect(config={"threads": "1"})
        self._db.execute(f"CREATE TABLE attempt AS FROM {NO_CALLS}")

    def add(self, rows: list[Row], directory: Path) -> None:
        """Add attempts, by way of a file in a directory."""
        with (directory / "rows.csv").open("w", newline="") as file:
            csv.writer(file).writerows([Row._fields, *sorted(rows)])
        self._db.execute(
            """INSERT INTO attempt BY NAME SELECT *, 'Zone ' || prefix AS destination, false AS is_failover,
                'main' AS customer_trunk, 'main' AS supplier_trunk, 'g107' AS mos_scale, 'EUR' AS revenue_currency,
                if(supplier LIKE '%1', 'USD', 'EUR') AS cost_currency FROM read_csv(?, header = true)""",
            [file.name],
        )

    def count_legs(self, period: Period) -> tuple[int, int]:
        """Return the number of legs that began in a period, and of those with a price."""
        query = "SELECT 2 * count(*), count(revenue) + count(cost) FROM attempt WHERE start_ms >= ? AND start_ms < ?"
        ((legs, priced),) = self.fetch_rows(query, period)
        return legs, priced

    def read_version(self, period: Period) -> Hashable:
        """Return a value that changes with the attempts of a period."""
        return self.count_legs(period)

    def history_sql(self, table: str, period: Period, condition: str = "true") -> str:
        """Return a subquery with the sums of a period."""
        return f"({history_sql(table, f'(FROM attempt WHERE {period.condition} AND {condition})')})"

    def load(self, from_ms: int, now_ms: int) -> None:
        """Show the attempts of a period as ``call``."""
        self._db.execute(f"CREATE OR REPLACE VIEW call AS FROM attempt WHERE start_ms BETWEEN {from_ms} AND {now_ms}")

    def fetch_rows(self, query: str, values: Sequence[Any] = ()) -> Sequence[Any]:
        """Return the result of a query."""
        return self._db.execute(query, values).fetchall()

    def close(self) -> None:
        """Free the table."""
        self._db.close()


def exchange_factor(source: str, _target: str, _day: int) -> float:
    """Return the rate between dollars and euros."""
    return EUR_PER_USD if source == "USD" else 1 / EUR_PER_USD


class WaitingDetectors(Detectors):
    """Learns before a check. A service learns beside it and then checks again, which takes no simulated time."""

    def check(self, calls, *, is_complete=True):
        self.review(calls)
        if self.lesson is not None:
            self.learn_baselines(calls, self.lesson)
        return super().check(calls, is_complete=is_complete)


class LiveDetectors(WaitingDetectors):
    """Takes all earlier hours as checked, so that a test can begin at any instant."""

    def _check_late_calls(self, calls, usual):
        while hours := self._late.find_due(calls.now_ms):
            self._late.note_checked(hours, calls.now_ms)
        return []


@contextmanager
def table_of(rows: list[Row]) -> Iterator[StoredCalls]:
    """Yield a table with some attempts. The detectors see only those that have ended."""
    with tempfile.TemporaryDirectory() as directory, closing(StoredCalls()) as table:
        table.add(rows, Path(directory))
        yield table


def sent_alarms(table: StoredCalls, times_ms: Iterable[int]) -> Iterator[Alarm]:
    """Check at each time, and yield the alarms that a service would send."""
    detectors, alarms = LiveDetectors(), list[Alarm]()
    for now_ms in times_ms:
        alarms = update_alarms(alarms, *detectors.check(Calls(table, exchange_factor, now_ms)), now_ms)
        yield from (alarm for alarm in alarms if alarm.sent_ms == now_ms)


def delay_ms(table: StoredCalls, incident: Incident, step_ms: int) -> int | None:
    """Return the time from the start of an incident to its alarm; None if there is none while it lasts."""
    for alarm in sent_alarms(table, range(incident.from_ms, incident.until_ms + 1, step_ms)):
        if alarm.finding.kind in incident.kinds.split() and alarm.finding.partner == incident.partner:
            return alarm.sent_ms - incident.from_ms
    return None
