"""The views of the Traffic page, for a month with 200 partners and 30 million legs, and for a busy day.

Recording so many calls would take hours, so the legs are written straight into a settlement database, with the
reference carrier's shares of answers and failovers. The service's code then sums them and answers each view.
"""

import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from datetime import timedelta
from functools import partial
from hashlib import sha256
from pathlib import Path
from statistics import median
from typing import Final

import msgspec
from harness.reference_carrier.traffic import ANSWERED_SHARE, FAILOVER_SHARE

from benchmarks.report import Figure
from benchmarks.scale import scaled, sized
from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.carrier.assurance.traffic.call_list import find_calls, list_calls
from ledgerd.carrier.assurance.traffic.exchange_rates import ExchangeRate, ExchangeRates
from ledgerd.carrier.assurance.traffic.leg_reader import Source, Sources
from ledgerd.carrier.assurance.traffic.losses import read_losses
from ledgerd.carrier.assurance.traffic.report import read_names, read_report
from ledgerd.carrier.assurance.traffic.selection import Selection
from ledgerd.carrier.assurance.traffic.service.traffic_upkeep import UPDATE_INTERVAL_S
from ledgerd.carrier.assurance.traffic.summing import Summer
from ledgerd.carrier.assurance.traffic.sums import DIMENSIONS
from ledgerd.carrier.assurance.traffic.table import TrafficDatabase, TrafficTable
from ledgerd.carrier.billing.legs.call_database import CallDatabase
from ledgerd.carrier.billing.terms.call_prices import account_rates
from ledgerd.rating.periods import EPOCH

LEGS: Final = sized(30_000_000, 2_000)
CALLS: Final = round(LEGS / (2 + FAILOVER_SHARE))
CALLS_PER_S: Final = sized(350, 1)
BUSY_MS: Final = 2 * HOUR_MS + 10 * MINUTE_MS
"""How long calls have been arriving at that rate when the measurement of today's view begins."""
BATCHES: Final = scaled(8, 1)
BATCH_MS: Final = round(1000 * UPDATE_INTERVAL_S)
USUAL_TALK_S: Final = 140
LONG_TALK_S: Final = 1_200
"""The mean for one answered call in a hundred."""
PARTNERS: Final = 200
DESTINATIONS: Final = 500
DAYS: Final = (20_000, 20_029)
RATES: Final = ExchangeRates([ExchangeRate(EPOCH + timedelta(DAYS[0]), "EUR", "USD", "1.1")])
BUSIEST: Final = {"customer": "partner-1", "supplier": "partner-1", "destination": "Destination 1"}
# The share of a partner or a destination is about 1 / its rank.
_MACROS: Final = f"""CREATE TEMP MACRO chance(n, salt) AS hash(n * 16 + salt) % 1000003 / 1000003;
    CREATE TEMP MACRO ranked(n, salt, most) AS floor(pow(most + 1, chance(n, salt)))::INTEGER;
    CREATE TEMP MACRO talk(n, seconds) AS if(chance(n, 4) < {ANSWERED_SHARE}, 1 + seconds::INTEGER, 0)"""
_INSERT: Final = f"""INSERT INTO book.leg BY NAME
    SELECT 'partner-' || who AS partner, 'matched' AS outcome, if(side = 0, 'incoming', 'outgoing') AS direction,
        start_ms, (100 + zone) || (10000 + code) AS prefix,
        partner || '-' || hash(n, side) % 2 AS trunk, if(who % 4 = 2, 'USD', 'EUR') AS currency,
        1000 * talk_s AS recorded_talk_ms,
        talk_s * if(side = 0, 12, 4 + (who + zone) % 10) * 0.0001 AS price,
        hash(n) >> 1 AS transit_key, hash(n, side = 2) >> 1 AS call_id,
        sha256((turn // 400)::VARCHAR) AS tx, turn % 400 * 3 + side AS index, 3 * turn + side + 1 AS id,
        struct_pack(
            span_ms := 1000 * talk_s + hash(n) % 20000, sip_code := if(talk_s > 0, 200, 486), is_delivered := side < 2,
            mos_milli := if(talk_s > 0, 3300 + hash(n) % 1100, NULL),
            mos_scale := if(talk_s > 0, 'g107,cq,narrowband', NULL),
            energy_mj := 1013 * talk_s, co2_ug := 61 * talk_s, energy_method := 'power_marginal,core,GB,ember-2026',
            post_dial_ms := hash(n) % 4000, is_failover := side = 2, is_withdrawn := false,
            block := hash(zone, code) >> 32, destination := 'Destination ' || zone, code_digits := 5
        ) AS facts
    FROM (
        SELECT *, ranked(n, side, {PARTNERS}) AS who, ranked(n, 3, {DESTINATIONS}) AS zone, hash(n) % 100 AS code,
            if(side < 2, call_s, 0) AS talk_s
        FROM (SELECT *, unnest([0, 1, 2]) AS side FROM ({{calls}})) WHERE side < 2 OR chance(n, 6) < {FAILOVER_SHARE});
    UPDATE book.about SET last_id = (SELECT max(id) FROM book.leg)"""  # noqa: S608 - constants
_MONTH: Final = f"""SELECT n, n AS turn, {DAYS[0] * DAY_MS} + n * {30 * DAY_MS} // {CALLS} AS start_ms,
    talk(n, 300 * chance(n, 5)) AS call_s FROM range({CALLS}) numbers(n)"""  # noqa: S608 - constants
# A call's legs arrive when it ends.
_ARRIVALS: Final = f"""CREATE TEMP TABLE arrival AS
    SELECT *, row_number() OVER (ORDER BY end_ms, n) AS turn FROM (
        SELECT n, {DAYS[1] * DAY_MS} + ((n + chance(n, 7)) * 1000 / {CALLS_PER_S})::BIGINT AS start_ms,
            talk(n, -if(n % 100 = 0, {LONG_TALK_S}, {USUAL_TALK_S}) * ln(1 - chance(n, 5))) AS call_s,
            start_ms + 1000 * call_s + hash(n) % 20000 AS end_ms
        FROM range({round(CALLS_PER_S * (BUSY_MS + BATCHES * BATCH_MS) / 1000)}) numbers(n)
    ) ORDER BY turn"""  # noqa: S608 - constants
View = Callable[[TrafficTable], object]


def run() -> list[Figure]:
    """Measure the views of a month, and of a busy day whose calls are still arriving."""
    return [*_measure_month(), *_measure_today()]


@contextmanager
def _databases() -> Iterator[tuple[CallDatabase, TrafficDatabase]]:
    with (
        tempfile.TemporaryDirectory(prefix="ledgerd-bench-") as folder,
        closing(TrafficDatabase(Path(folder, "traffic-sums.duckdb"))) as database,
        closing(CallDatabase(Path(folder, "calls.duckdb"), b"", "hub", 0)) as tables,
    ):
        tables.use_legs()
        tables.db.execute(_MACROS)
        yield tables, database


def _add_calls(tables: CallDatabase, calls: str) -> Sources:
    """Add the legs of a query's calls, which have a number ``n``, a ``turn``, ``start_ms`` and ``call_s``."""
    with tables.transaction():
        tables.db.execute(_INSERT.replace("{calls}", calls))
    return {"hub-own": Source(tables.snapshot, 0, calls)}


def _measure_month() -> list[Figure]:
    """Sum the legs, and take the median time of each view."""
    with _databases() as (tables, database):
        sources = _add_calls(tables, _MONTH)
        tables.db.execute("CHECKPOINT book")
        began_s = time.process_time()
        _sum(summer := Summer(database), sources, (DAYS[1] + 1) * DAY_MS - 1)
        _compact(summer)
        database.release_memory()
        build_s = time.process_time() - began_s
        times = {name: _measure(database, sources, view) for name, view in _views().items()}
        stored = database.path.stat().st_size
    slowest = max(times, key=times.__getitem__)
    return [
        Figure(
            "traffic_view_ms",
            f"a view of {LEGS:,} legs, median of {len(times)} views",
            median(ms for ms, _ in times.values()),
            "ms",
        ),
        Figure("traffic_slowest_view_ms", f"the slowest ({slowest})", times[slowest][0], "ms", 1_000, at_most=True),
        Figure(
            "traffic_view_kb",
            "the largest response",
            max(size for _, size in times.values()) / 1e3,
            "kB",
            1_000,
            at_most=True,
        ),
        Figure("traffic_call_us", "CPU time to join and sum a call", 1e6 * build_s / CALLS, "us"),
        Figure("traffic_call_bytes", "what the sums take for a call", stored / CALLS, "bytes"),
    ]


def _measure_today() -> list[Figure]:
    """Ask for today's suppliers after each batch of calls, which the view first has to add to the sums."""
    today = Selection((DAYS[1], DAYS[1]), {})
    with _databases() as (tables, database):
        tables.db.execute(_ARRIVALS)
        now_ms, summer = DAYS[1] * DAY_MS + BUSY_MS, Summer(database)
        _sum(summer, _add_calls(tables, f"FROM arrival WHERE end_ms < {now_ms}"), now_ms)
        _compact(summer)
        tables.db.execute("CHECKPOINT book")
        cpu_s, times = 0.0, []
        for _ in range(BATCHES):
            sources = _add_calls(tables, f"FROM arrival WHERE end_ms >= {now_ms} AND end_ms < {now_ms + BATCH_MS}")
            now_ms += BATCH_MS
            began_s, began_cpu_s = time.perf_counter(), time.process_time()
            _sum(summer, sources, now_ms)
            cpu_s += time.process_time() - began_cpu_s
            with database.transaction(sources) as table:
                read_report(table, today, RATES, by=["supplier"], currency="", sort="-attempts", limit=200)
            times.append(1e3 * (time.perf_counter() - began_s))
        began_cpu_s = time.process_time()
        _compact(summer)
        cpu_s += time.process_time() - began_cpu_s
    calls = CALLS_PER_S * BATCHES * BATCH_MS / 1000
    return [
        Figure("traffic_live_call_us", "CPU time for a call to keep today current", 1e6 * cpu_s / calls, "us"),
        Figure(
            "traffic_today_ms", f"a view of today at {CALLS_PER_S:g} calls/s", median(times), "ms", 1_000, at_most=True
        ),
    ]


def _sum(summer: Summer, sources: Sources, now_ms: int) -> None:
    summer.find_outdated(sources, RATES, now_ms)
    while not summer.is_current:
        summer.sum_latest(sources)


def _compact(summer: Summer) -> None:
    while summer.compact(0):
        pass


def _views() -> dict[str, View]:
    def report(by: str, filters: dict[str, str]) -> View:
        return partial(
            read_report,
            selection=Selection(DAYS, filters),
            rates=RATES,
            by=[by],
            currency="",
            sort="-attempts",
            limit=200,
        )

    month = Selection(DAYS, {})
    views = {f"by {by}": report(by, {}) for by in (*DIMENSIONS, "day")}
    for by in BUSIEST:
        others = {name: value for name, value in BUSIEST.items() if name != by}
        views |= {f"by {by} for a {name}": report(by, {name: value}) for name, value in others.items()}
        views[f"by {by} for a {' and a '.join(others)}"] = report(by, others)
    return views | {
        "by supplier for a prefix": report("supplier", {"prefix": "101"}),
        "losses": lambda table: read_losses(
            table, month, RATES, lambda tariff, _: account_rates([], tariff), currency=""
        ),
        "calls": partial(list_calls, selection=month, offset=0, is_answered=False),
        "calls of a route": partial(list_calls, selection=Selection(DAYS, BUSIEST), offset=0, is_answered=True),
        "calls of a number": partial(find_calls, selection=month, records=[f"{sha256(b'0').hexdigest()}/3"], offset=0),
        "names": partial(read_names, selection=month, limit=3_000),
    }


def _measure(database: TrafficDatabase, sources: Sources, view: View) -> tuple[float, int]:
    """Return the milliseconds until a view's JSON is ready, and its size."""
    times = []
    for _ in range(scaled(3, 1)):
        began_s = time.perf_counter()
        with database.transaction(sources) as table:
            size = len(msgspec.json.encode(view(table)))
        times.append(1e3 * (time.perf_counter() - began_s))
    return median(times), size
