"""Whatever happens to the chains' legs, and whenever they are summed, each leg ends up counted exactly once."""

import os
from collections import Counter, defaultdict
from contextlib import ExitStack, closing
from datetime import date
from functools import partial
from random import Random
from threading import Lock

import pytest

from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.carrier.assurance.detectors.history import Period
from ledgerd.carrier.assurance.detectors.history_sums import HISTORY_SUMS, history_sql
from ledgerd.carrier.assurance.traffic import call_list, leg_reader, summing
from ledgerd.carrier.assurance.traffic.alarm_source import LegCalls
from ledgerd.carrier.assurance.traffic.exchange_rates import ExchangeRate, ExchangeRates
from ledgerd.carrier.assurance.traffic.leg_reader import Source, Span
from ledgerd.carrier.assurance.traffic.losses import read_losses
from ledgerd.carrier.assurance.traffic.report import read_report
from ledgerd.carrier.assurance.traffic.selection import Selection
from ledgerd.carrier.assurance.traffic.summing import Summer
from ledgerd.carrier.assurance.traffic.sums import ADDED, SUM_TABLES, current_sql, keys_of
from ledgerd.carrier.assurance.traffic.table import TrafficDatabase
from ledgerd.carrier.billing.legs.call_database import CallDatabase
from ledgerd.carrier.billing.legs.leg_facts import LegFacts
from ledgerd.carrier.billing.terms.call_prices import account_rates
from ledgerd.carrier.settlement.calls.step_results import SettledCall, StepResults

NO_RATES = ExchangeRates()
CHAIN_OF = {"a": "own", "b": "own", "c": "private"}
SCALES = {"g107,cq,narrowband": 3_000, "g107_1,cq,wideband": 4_000}


class Chains:
    def __init__(self, stack):
        self.tables = {
            name: stack.enter_context(closing(CallDatabase(None, b"", "us", 0))) for name in ("own", "private")
        }
        self.legs, self.edition, self.last_id = {}, 0, 0

    def put(self, call, direction, partner, euros, *, is_answered=True, columns=(), **facts):
        """Add a leg, or replace it as reading it again does. Every two calls have the same start.

        Every third call has a CDR for each leg, whose times differ a little, across the end of an hour or
        a day. Another third have no ID.
        """
        self.remove(call, direction, partner)
        self.last_id += 1
        scale, tables = list(SCALES)[call % 2], self.tables[CHAIN_OF[partner]]
        usual = {"mos_milli": SCALES[scale], "mos_scale": scale, "energy_mj": 3_600_000, "energy_method": "m,b,z,t"}
        delay_ms = 40 if call % 3 == 0 and direction == "outgoing" else 0
        usual |= {"block": call // 2, "span_ms": 9_000 + 3_000 * call}
        leg = dict.fromkeys(SettledCall.__struct_fields__) | {
            "partner": partner,
            "outcome": "matched",
            "direction": direction,
            "start_ms": (1 + call // 2) * DAY_MS // 4 - 20 + delay_ms,
            "prefix": "44201",
            "talk_ms_ours": (1000 + 3000 * call) * is_answered,
            "units_ours": 10_000 * euros,
            "currency": "EUR",
            "transit_key": call,
            "call_id": call if call % 3 == 1 else 100 + self.last_id if call % 3 == 0 else None,
            "record_ours": f"{'0' * 64}/{self.last_id}",
            "id": self.last_id,
            "facts": LegFacts(**usual | facts),
        }
        leg.update(columns)
        with tables.transaction():
            StepResults([], [], [], [], [], [SettledCall(**leg)], []).store(tables)
            tables.db.execute("UPDATE book.about SET last_id = ?", [self.last_id])
        self.legs[call, direction, partner] = euros

    def remove(self, *key):
        if self.legs.pop(key, None) is not None:
            self.edition += 1
            self.tables[CHAIN_OF[key[2]]].db.execute(
                "DELETE FROM book.settled WHERE (transit_key, direction, partner) = (?, ?, ?)", key
            )

    def sources(self, stopped=""):
        return {
            name: None if name == stopped else Source(tables.snapshot, self.edition, self.last_id)
            for name, tables in self.tables.items()
        }


@pytest.fixture
def parts(tmp_path):
    with ExitStack() as stack:
        yield Chains(stack), stack.enter_context(closing(TrafficDatabase(tmp_path / "sums.duckdb")))


def sum_all(chains, summer, *, today=2, rates=NO_RATES):
    summer.find_outdated(chains.sources(), rates, today * DAY_MS + 12 * HOUR_MS)
    while not summer.is_current:
        summer.sum_latest(chains.sources())


def compact(summer):
    while summer.compact(0):
        pass


def report_of(chains, database, summer, by=("customer", "supplier"), days=(0, 9), **filters):
    sum_all(chains, summer)
    with database.transaction(chains.sources()) as table:
        return read_report(table, Selection(days, filters), NO_RATES, by=by, currency="", sort="name", limit=99)


def check(chains, report):
    calls, expected = defaultdict(dict), defaultdict(Counter)
    for (call, direction, partner), euros in chains.legs.items():
        calls[call][direction] = partner, euros
    for sides in calls.values():
        (customer, revenue), (supplier, cost) = (sides.get(name, ("", 0)) for name in ("incoming", "outgoing"))
        margin = revenue - cost if customer and supplier else 0
        expected[customer, supplier].update(attempts=1, energy_wh=1, revenue=revenue, cost=cost, margin=margin)
    names = ("attempts", "energy_wh", "revenue", "cost", "margin")
    assert {
        tuple(group.key.values()): {name: float(getattr(group, name) or 0) for name in names} for group in report.groups
    } == expected
    assert {each.scale: (each.mean, each.bad_percent) for each in report.total.mos} == dict(
        zip(SCALES, [(3, 100), (4, 0)], strict=True)
    )


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(int(os.environ.get("LEDGERD_TRAFFIC_HISTORIES", "1"))))
def test_any_history_ends_equal_to_the_legs(parts, monkeypatch, seed):
    for module in (leg_reader, summing):
        monkeypatch.setattr(module, "STEP_LEGS", 12 - 9 * (seed % 2))
    (chains, database), draw = parts, Random(seed)
    summer, partners = Summer(database), defaultdict(lambda: draw.choice("abc"))
    for step in range(1, 13):
        for _ in range(draw.randrange(1, 9)):
            side = draw.randrange(14), draw.choice(["incoming", "outgoing"])
            if draw.random() < 0.15:
                chains.remove(*side, partners[side])
            else:
                chains.put(*side, partners[side], draw.randrange(1, 50))
        summer = Summer(database) if draw.random() < 0.2 else summer
        # The clock may go back, and a chain may stop between the two steps.
        before, after = (chains.sources(stopped=draw.choice(["", "", "own", "private"])) for _ in range(2))
        summer.find_outdated(before, NO_RATES, draw.randrange(1 + step // 3) * DAY_MS)
        if not summer.is_current:
            summer.sum_latest(after)
        if draw.random() < 0.4:
            summer.compact(0)
        if step % 6 == 0:
            check(chains, report_of(chains, database, summer))
    check(chains, report_of(chains, database, summer, prefix="44201"))


def arriving_legs(draw, *, is_long):
    """Return the legs of calls that compete for each other around a midnight, in a random order."""
    legs = []
    for call in range(24 if is_long else 10):
        start_ms = 2 * DAY_MS + 100_000 * draw.randrange(*((-9, 9) if is_long else (-2, 2))) + draw.choice([0, 0, 500])
        kind, is_answered = draw.choice(["id", "id", "key", "separate"]), draw.random() < 0.7
        facts = {"block": draw.randrange(3), "span_ms": draw.choice([20_000, 21_000, 150_000])}
        columns = {"start_ms": start_ms, "call_id": call if kind == "id" else None, "talk_ms_ours": 9_000 * is_answered}
        outgoing = columns | ({"start_ms": start_ms + 700} if kind == "separate" else {})
        translated = facts | ({"block": draw.randrange(3)} if kind == "id" else {})
        legs += [
            ((call, "incoming", draw.choice("abc"), 5), columns, facts),
            ((call, "outgoing", draw.choice("abc"), draw.randrange(3, 8)), outgoing, translated),
        ]
        if draw.random() < 0.5:
            failed = columns | {"start_ms": start_ms + draw.choice([0, 0, 100, 110_000]), "talk_ms_ours": 0}
            legs.append(((100 + call, "outgoing", "c", 0), failed, facts | {"is_failover": draw.random() < 0.6}))
    draw.shuffle(legs)
    return legs


def contents(chains, database):
    queries = [f"FROM {name}" for name in (*SUM_TABLES, *HISTORY_SUMS, "recent_call", "stamp")]
    queries += [
        "SELECT day, customer, supplier, sum(calls), sum(cost), max(worst.cost) FROM loss_sums GROUP BY ALL",
    ]
    with database.transaction(chains.sources()) as table:
        return {query: Counter(table.fetch_rows(query)) for query in queries}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(int(os.environ.get("LEDGERD_TRAFFIC_HISTORIES", "1"))))
def test_adding_legs_in_any_order_equals_pairing_all_of_them_again(parts, tmp_path, monkeypatch, seed):
    (chains, database), draw = parts, Random(seed)
    summer, legs, today = Summer(database), arriving_legs(draw, is_long=seed % 3 == 2), 2 + seed % 2
    while legs:
        for _ in range(min(len(legs), draw.randrange(3, 12))):
            side, columns, facts = legs.pop()
            chains.put(*side, columns=columns, **facts)
        sum_all(chains, summer, today=today)
        with database.transaction(chains.sources()) as table:
            expected = table.legs.calls_sql(Span(summer.hours_from_ms, 3 * DAY_MS))
            recent = table.fetch_rows("SELECT * EXCLUDE (is_summed) FROM recent_call")
            assert Counter(recent) == Counter(table.fetch_rows(f"FROM {expected}"))
        if draw.random() < 0.5:
            summer.compact(0)
    with database.transaction(chains.sources()) as table:
        as_viewed = {
            name: Counter(table.fetch_rows(f"SELECT {keys_of(name)}, {ADDED} FROM {current_sql(name)} GROUP BY ALL"))
            for name in SUM_TABLES
        }
    compact(summer)
    stored = contents(chains, database)
    assert as_viewed == {name: stored[f"FROM {name}"] for name in SUM_TABLES}
    monkeypatch.setattr(call_list, "PAGE_CALLS", 6)
    pages = []
    for day in (today, 4):
        summer.find_outdated(chains.sources(), NO_RATES, day * DAY_MS + 12 * HOUR_MS)
        assert summer.is_current
        compact(summer)
        with closing(TrafficDatabase(tmp_path / f"{day}.duckdb")) as rebuilt:
            sum_all(chains, fresh := Summer(rebuilt), today=day)
            compact(fresh)
            assert contents(chains, database) == contents(chains, rebuilt)
        with database.transaction(chains.sources()) as table:
            pages.append(call_list.list_calls(table, Selection((0, 9), {"supplier": "c"}), offset=2, is_answered=False))
    assert pages[0] == pages[1] != []


@pytest.mark.slow
def test_a_leg_that_loses_its_pair_to_a_late_leg_of_an_earlier_day_becomes_an_attempt(parts):
    chains, database = parts
    summer, same = Summer(database), {"block": 1, "span_ms": 20_000}
    chains.put(7, "incoming", "a", 1, columns={"start_ms": DAY_MS + 99, "call_id": 7}, block=2)
    chains.put(7, "outgoing", "c", 1, columns={"start_ms": DAY_MS + 99, "call_id": 7}, block=2)
    chains.put(1, "incoming", "a", 3, columns={"start_ms": DAY_MS - 20}, **same)
    chains.put(1, "outgoing", "b", 1, columns={"start_ms": DAY_MS + 20, "call_id": 2}, **same)
    assert report_of(chains, database, summer, days=(1, 1)).total.attempts == 1
    chains.put(1, "outgoing", "c", 1, columns={"start_ms": DAY_MS - 20}, **same)
    assert report_of(chains, database, summer, days=(1, 1)).total.attempts == 2


@pytest.mark.slow
def test_a_late_leg_changes_the_sums_of_the_day_on_which_its_call_began(parts):
    chains, database = parts
    summer = Summer(database)
    chains.put(6, "incoming", "a", 3)
    assert report_of(chains, database, summer, days=(0, 0)).total.margin is None
    chains.put(6, "outgoing", "c", 1)
    assert report_of(chains, database, summer, days=(0, 0)).total.margin == "2.00"
    assert report_of(chains, database, summer, days=(1, 1)).total.attempts == 0


@pytest.mark.slow
def test_only_periods_whose_legs_have_changed_are_summed_again(parts):
    chains, database = parts
    chains.put(1, "incoming", "a", 3)
    chains.put(1, "outgoing", "c", 1)
    sum_all(chains, Summer(database))
    for sources in (chains.sources(), chains.sources(stopped="private")):
        (restarted := Summer(database)).find_outdated(sources, NO_RATES, 2 * DAY_MS)
        assert restarted.is_current
    del sources["private"]
    restarted.find_outdated(sources, NO_RATES, 2 * DAY_MS)
    assert not restarted.is_current


@pytest.mark.slow
def test_legs_that_were_summed_while_their_chain_was_read_again_go_when_it_has_finished(parts):
    chains, database = parts
    chains.put(1, "incoming", "a", 3)
    chains.put(1, "outgoing", "c", 1)
    summer, sources = Summer(database), chains.sources()
    sources["private"] = sources["private"]._replace(edition=None)
    summer.find_outdated(sources, NO_RATES, 2 * DAY_MS)
    summer.sum_latest(sources)
    chains.remove(1, "outgoing", "c")
    assert [each.key for each in report_of(chains, database, summer).groups] == [{"customer": "a", "supplier": ""}]


@pytest.mark.slow
def test_pages_and_hours_of_a_filter_have_each_of_its_calls_with_both_sides(parts, monkeypatch):
    monkeypatch.setattr(leg_reader, "STEP_LEGS", 4)
    monkeypatch.setattr(call_list, "PAGE_CALLS", 2)
    chains, database = parts
    for call in range(9):
        chains.put(call, "incoming", "a", call)
        chains.put(call, "outgoing", "b" if call % 4 == 1 else "c", 1)
    report = report_of(chains, database, Summer(database), by=["hour"], days=(0, 1), supplier="c")
    hours = {each.key["hour"][8:13]: each.revenue for each in report.groups}
    assert hours == {"01T05": "0.00", "01T11": "5.00", "01T17": "4.00", "01T23": "13.00", "02T05": "8.00"}
    with database.transaction(chains.sources()) as table:
        selection = Selection((0, 1), {"supplier": "c"})
        pages = [call_list.list_calls(table, selection, offset=offset, is_answered=True) for offset in (0, 3, 6)]
    assert [len(page) for page in pages] == [3, 3, 1]
    assert sorted(float(call.customer.price) for page in pages for call in page) == [0, 2, 3, 4, 6, 7, 8]


@pytest.mark.slow
def test_a_customers_calls_to_a_destination_include_those_that_only_the_supplier_names(parts):
    chains, database = parts
    for call, name in ((1, "Peru"), (2, None), (4, "Chile")):
        chains.put(call, "incoming", "a", call, columns={"destination": name, "start_ms": call * HOUR_MS})
        chains.put(call, "outgoing", "c", 1, columns={"destination": "Peru", "start_ms": call * HOUR_MS})
    report = report_of(chains, database, Summer(database), by=["hour"], customer="a", destination="Peru")
    assert [each.revenue for each in report.groups] == ["1.00", "2.00"]


@pytest.mark.slow
def test_a_search_finds_the_calls_of_records_that_are_days_apart(parts):
    chains, database = parts
    for call in range(16):
        chains.put(call, "incoming", "a", call)
        chains.put(call, "outgoing", "c", 1)
    outgoing = [f"{'0' * 64}/{2 * call + 2}" for call in (1, 6, 14)]
    with database.transaction(chains.sources()) as table:
        found = call_list.find_calls(table, Selection((0, 9), {}), outgoing, 0)
    assert [(float(call.customer.price), call.supplier.record) for call in found[::-1]] == list(
        zip((1, 6, 14), outgoing, strict=True)
    )


@pytest.mark.slow
@pytest.mark.parametrize(("filters", "today"), [({}, 2), ({}, 0), ({"prefix": "44201"}, 2)])
def test_losses_follow_the_exchange_rates(parts, filters, today):
    chains, database = parts
    summer, losses = Summer(database), []
    for call, dollars in ((1, 12), (2, 30)):
        chains.put(call, "incoming", "a", 10)
        chains.put(call, "outgoing", "b", dollars, columns={"currency": "USD"})
    for rate in ("", "2", "1"):
        rates = ExchangeRates([ExchangeRate(date(1970, 1, 1), "EUR", "USD", rate)])
        sum_all(chains, summer, rates=rates, today=today)
        with database.transaction(chains.sources()) as table:
            found = read_losses(
                table, Selection((0, 0), filters), rates, lambda tariff, _: account_rates([], tariff), currency="EUR"
            )
        if rate:
            compact(summer)
        losses.append([(each.loss_calls, each.loss, each.margin) for each in found.destinations])
    assert losses == [[], [(1, "5.00", "-1.00")], [(2, "22.00", "-22.00")]]


@pytest.mark.slow
def test_alarms_read_the_present_legs_but_only_the_starts_of_new_ones_are_paired(parts, monkeypatch):
    chains, database = parts
    summer, paired, respell = Summer(database), [], leg_reader.LegReader._respell

    def count(reader, db):
        paired.append(db.execute("SELECT count(*) FROM leg").fetchone()[0])
        respell(reader, db)

    def read(from_ms=DAY_MS):
        paired.clear()
        sum_all(chains, summer)
        with database.transaction(chains.sources()) as table:
            (calls := LegCalls(table, summer)).load(from_ms, 2 * DAY_MS)
            return calls.fetch_rows("SELECT count(*), sum(revenue - cost) // 10000 FROM call")[0], sum(paired)

    def put(call, start_ms):
        for side in (("incoming", "a", 3), ("outgoing", "c", 1)):
            chains.put(call, *side, columns={"start_ms": start_ms})

    monkeypatch.setattr(leg_reader.LegReader, "_respell", count)
    put(1, HOUR_MS)
    put(4, 30 * HOUR_MS)
    assert [read(), read(), read(from_ms=0)] == [((1, 2), 4), ((1, 2), 0), ((2, 4), 2)]
    put(10, 30 * HOUR_MS + 1)
    # A message on a chain begins a new edition, even if it changes no leg.
    chains.edition += 1
    assert read() == ((2, 4), 2)
    chains.remove(4, "incoming", "a")
    chains.remove(4, "outgoing", "c")
    assert read() == ((1, 2), 2)


@pytest.mark.slow
def test_history_has_each_call_once_as_its_day_grows_old_and_is_read_without_legs(parts):
    chains, database = parts
    summer, period = Summer(database), Period(0, 4 * DAY_MS)
    for call in range(0, 24, 3):
        chains.put(call, "incoming", "ab"[call % 2], 3 + call)
        chains.put(call, "outgoing", "c", 1)

    def read(table, source_of):
        return {name: Counter(table.fetch_rows(f"FROM {source_of(name)}")) for name in HISTORY_SUMS}

    with database.transaction(chains.sources()) as table:
        calls = table.legs.calls_sql(Span(*period))
        expected = read(table, lambda name: f"({history_sql(name, calls)})")
    assert sum(row[5] for row in expected["past_spending"]) == 10_000 * sum(range(3, 27, 3))
    for step in (partial(sum_all, chains, summer), partial(sum_all, chains, summer, today=4), partial(compact, summer)):
        step()
        with database.transaction({}) as table:
            assert read(table, partial(LegCalls(table, summer).history_sql, period=period)) == expected
    chains.put(1, "incoming", "a", 1, columns={"start_ms": 40 * DAY_MS})
    sum_all(chains, summer, today=43)
    compact(summer)
    with database.transaction({}) as table:
        assert table.fetch_rows(f"SELECT DISTINCT start_ms // {DAY_MS} FROM past_trunks") == [(40,)]


@pytest.mark.slow
def test_hours_are_updated_while_an_earlier_day_is_being_summed(parts, monkeypatch):
    chains, database = parts
    summer = Summer(database)
    chains.put(1, "incoming", "a", 3)
    summer.find_outdated(chains.sources(), NO_RATES, 3 * DAY_MS)

    def add_legs():
        monkeypatch.setattr(leg_reader, "_PAIRING", Lock())
        chains.put(1, "outgoing", "c", 1)
        chains.put(10, "incoming", "a", 5)
        summer.find_outdated(chains.sources(), NO_RATES, 3 * DAY_MS)
        summer.sum_hours(chains.sources())

    summer.sum_latest(chains.sources(), before_step=add_legs)
    with database.transaction(chains.sources()) as table:
        assert table.fetch_rows("SELECT revenue FROM recent_call") == [(50_000,)]
    assert not summer.is_current
    total = report_of(chains, database, summer).total
    assert (total.revenue, total.margin) == ("8.00", "2.00")


@pytest.mark.slow
def test_a_call_that_moved_to_another_customer_keeps_its_energy(parts):
    chains, database = parts
    chains.put(0, "incoming", "a", 0, is_withdrawn=True)
    chains.put(0, "outgoing", "b", 1, energy_mj=0, energy_method="")
    chains.put(0, "incoming", "c", 3, energy_mj=0, energy_method="")
    (group,) = report_of(chains, database, Summer(database)).groups
    assert (group.key, group.attempts, group.margin, group.energy_wh) == (
        {"customer": "c", "supplier": "b"},
        1,
        "2.00",
        1,
    )


@pytest.mark.slow
def test_a_failed_leg_with_its_own_cdr_counts_only_against_its_supplier(parts):
    chains, database = parts
    summer = Summer(database)
    chains.put(0, "outgoing", "c", 0, is_answered=False, span_ms=400)
    sum_all(chains, summer)
    chains.put(0, "outgoing", "b", 1)
    chains.put(0, "incoming", "a", 3)
    groups = report_of(chains, database, summer).groups
    assert [(*each.key.values(), each.asr_percent, each.margin) for each in groups] == [
        ("a", "b", 100, "2.00"),
        ("a", "c", 0, None),
    ]


@pytest.mark.slow
def test_a_failover_belongs_to_the_call_with_its_id_among_simultaneous_ones(parts):
    chains, database = parts
    for call, customer in ((4, "a"), (5, "b")):
        chains.put(call, "incoming", customer, 3, columns={"call_id": call})
        chains.put(call, "outgoing", "b", 1, columns={"call_id": call})
        chains.put(call, "outgoing", "c", 0, columns={"call_id": call}, is_answered=False, is_failover=True)
    groups = report_of(chains, database, Summer(database), supplier="c").groups
    assert [(each.key["customer"], each.attempts) for each in groups] == [("a", 1), ("b", 1)]


@pytest.mark.slow
def test_spellings_of_a_destination_are_one_group_and_one_filter(parts):
    chains, database = parts
    summer = Summer(database)
    for call, name in enumerate(["Réunion Mobile", "RÉUNION - MOBILE", "réunion(mobile)", "Zone 1-2", "Zone 12"]):
        chains.put(call, "incoming", "a", 1, destination=name)
        sum_all(chains, summer)
    groups = report_of(chains, database, summer, by=["destination"]).groups
    assert {each.key["destination"]: each.attempts for each in groups} == {
        "Réunion Mobile": 3,
        "Zone 1-2": 1,
        "Zone 12": 1,
    }
    assert report_of(chains, database, summer, destination="RÉUNION - MOBILE").total.attempts == 3
    # A part of a name selects all that have it, unless it is a whole name itself.
    for text, attempts in ("zone 1", 2), ("Zone 12", 1), ("mobile", 3), ("o'clock", 0):
        assert report_of(chains, database, summer, destination=text).total.attempts == attempts
        with database.transaction(chains.sources()) as table:
            selection = Selection((0, 9), {"destination": text})
            assert len(call_list.list_calls(table, selection, offset=0, is_answered=False)) == attempts


@pytest.mark.slow
def test_groups_are_sorted_by_the_mos_that_they_show(parts):
    chains, database = parts
    for call, (name, mos_milli) in enumerate([("A", 4_400), ("B", 3_700), ("C", 4_000)]):
        chains.put(2 * call, "incoming", "a", 1, destination=name, mos_milli=mos_milli)
    sum_all(chains, Summer(database))
    with database.transaction(chains.sources()) as table:
        report = read_report(
            table, Selection((0, 9), {}), NO_RATES, by=["destination"], currency="", sort="mos", limit=9
        )
    assert [group.mos[0].mean for group in report.groups] == [3.7, 4.0, 4.4]


@pytest.mark.slow
@pytest.mark.parametrize("side", ["incoming", "outgoing"])
def test_a_corrected_leg_with_its_own_cdr_stays_paired(parts, side):
    chains, database = parts
    correction = {side: {"talk_ms_ours": 2_000, "is_corrected": True}}
    for direction, partner, euros in (("incoming", "a", 3), ("outgoing", "b", 1)):
        chains.put(6, direction, partner, euros, columns=correction.get(direction, ()))
    total = report_of(chains, database, Summer(database)).total
    assert (total.attempts, total.margin, total.energy_wh) == (1, "2.00", 1)


@pytest.mark.slow
@pytest.mark.parametrize("call", [0, 1])
def test_views_of_partners_warn_of_moved_calls_but_not_of_withdrawn_ones(parts, call):
    chains, database = parts
    summer = Summer(database)

    def warns(by):
        return "moved" in {each.kind for each in report_of(chains, database, summer, by=[by]).left_out}

    chains.put(call, "incoming", "a", 3)
    chains.put(call, "outgoing", "b", 0, is_withdrawn=True, energy_mj=0, energy_method="")
    assert not warns("supplier")
    chains.put(call, "outgoing", "c", 1)
    assert (warns("supplier"), warns("customer")) == (True, False)


@pytest.mark.slow
def test_one_days_calls_do_not_change_the_currency(parts):
    chains, database = parts
    for call, currency in {0: "USD", 1: "USD", 2: "EUR", 10: "EUR", 11: "EUR"}.items():
        chains.put(call, "incoming", "a", 1, columns={"currency": currency})
    assert report_of(chains, database, Summer(database), days=(0, 0)).currency == "EUR"


@pytest.mark.slow
def test_unrecorded_energy_is_not_zero(parts):
    chains, database = parts
    chains.put(0, "incoming", "a", 1, energy_mj=0, energy_method="")
    total = report_of(chains, database, Summer(database)).total
    assert (total.energy_wh, total.co2e_g) == (None, None)


@pytest.mark.slow
def test_simultaneous_calls_keep_their_partners_in_whatever_order_accounts_are_read(parts):
    chains, database = parts
    for index, partner in ((0, "a"), (3, "a"), (1, "b"), (2, "b")):
        record = {"record_ours": f"{'0' * 64}/{index}"}
        chains.put(1, "outgoing" if index % 2 else "incoming", partner, 1, columns=record)
    groups = report_of(chains, database, Summer(database)).groups
    assert [tuple(each.key.values()) for each in groups] == [("a", "b"), ("b", "a")]


@pytest.mark.slow
@pytest.mark.parametrize(("is_delivered", "ner"), [(True, 100), (False, 50), (None, None)])
def test_the_ner_needs_the_causes_of_failures(parts, is_delivered, ner):
    chains, database = parts
    chains.put(1, "incoming", "a", 3)
    chains.put(2, "incoming", "a", 0, is_answered=False, is_delivered=is_delivered)
    assert report_of(chains, database, Summer(database)).total.ner_percent == ner
