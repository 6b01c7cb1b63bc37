"""Whatever happens to the chains' legs, and whenever the table is updated, each leg ends up counted exactly once."""

from collections import Counter, defaultdict
from contextlib import ExitStack, closing
from random import Random

import pytest

from ledger.util.time_units import DAY_MS
from ledgerd.billing.leg_facts import LegFacts
from ledgerd.settlement.calls.call_database import CallDatabase
from ledgerd.settlement.calls.step_results import SettledCall, StepResults
from ledgerd.traffic import updates
from ledgerd.traffic.exchange_rates import ExchangeRates
from ledgerd.traffic.report import read_report
from ledgerd.traffic.selection import Selection
from ledgerd.traffic.table import TrafficDatabase
from ledgerd.traffic.updates import Source, TrafficUpdater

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

        Every third call has a CDR for each leg, whose times differ a little, across the end of an hour.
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
            "prefix": "44",
            "talk_ms_ours": (1000 + 3000 * call) * is_answered,
            "units_ours": 10_000 * euros,
            "currency": "EUR",
            "transit_key": call,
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
        yield Chains(stack), stack.enter_context(closing(TrafficDatabase(tmp_path / "traffic.duckdb")))


def report_of(chains, database, updater, by=("customer", "supplier"), days=(0, 9), **filters):
    updater.read_changes(chains.sources())
    while updater.read_stale_hours(chains.sources()):
        pass
    with database.transaction() as table:
        return read_report(
            table,
            Selection(days, filters),
            ExchangeRates(),
            by=by,
            currency="",
            sort="name",
            limit=99,
        )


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
@pytest.mark.parametrize("seed", range(2))
def test_any_history_ends_equal_to_the_legs(parts, monkeypatch, seed):
    for name, value in {"NEW_LEGS_MAX": 3, "STEP_LEGS": 3 + 9 * seed, "QUIET_S": 0}.items():
        monkeypatch.setattr(updates, name, value)
    (chains, database), draw = parts, Random(seed)
    updater, partners = TrafficUpdater(database), defaultdict(lambda: draw.choice("abc"))
    for step in range(1, 13):
        for _ in range(draw.randrange(1, 9)):
            side = draw.randrange(14), draw.choice(["incoming", "outgoing"])
            if draw.random() < 0.15:
                chains.remove(*side, partners[side])
            else:
                chains.put(*side, partners[side], draw.randrange(1, 50))
        sources = chains.sources(stopped=draw.choice(["", "", "own", "private"]))
        updater = TrafficUpdater(database) if draw.random() < 0.2 else updater
        updater.read_changes(sources)
        updater.read_stale_hours(sources) if draw.random() < 0.5 else updater.sum_quiet_days(today=9)
        if step % 6 == 0:
            check(chains, report_of(chains, database, updater))
    while updater.sum_quiet_days(today=9):
        check(chains, report_of(chains, database, updater))


@pytest.mark.slow
def test_a_call_that_moved_to_another_customer_keeps_its_energy(parts):
    chains, database = parts
    chains.put(0, "incoming", "a", 0, is_withdrawn=True)
    chains.put(0, "outgoing", "b", 1, energy_mj=0, energy_method="")
    chains.put(0, "incoming", "c", 3, energy_mj=0, energy_method="")
    (group,) = report_of(chains, database, TrafficUpdater(database)).groups
    assert (group.key, group.attempts, group.margin, group.energy_wh) == (
        {"customer": "c", "supplier": "b"},
        1,
        "2.00",
        1,
    )


@pytest.mark.slow
def test_a_failed_leg_with_its_own_cdr_counts_only_against_its_supplier(parts):
    chains, database = parts
    updater = TrafficUpdater(database)
    chains.put(0, "outgoing", "c", 0, is_answered=False, span_ms=400)
    updater.read_changes(chains.sources())
    chains.put(0, "outgoing", "b", 1)
    chains.put(0, "incoming", "a", 3)
    groups = report_of(chains, database, updater).groups
    assert [(*each.key.values(), each.asr_percent, each.margin) for each in groups] == [
        ("a", "b", 100, "2.00"),
        ("a", "c", 0, None),
    ]


@pytest.mark.slow
def test_spellings_of_a_destination_are_one_group_and_one_filter(parts):
    chains, database = parts
    updater = TrafficUpdater(database)
    for call, name in enumerate(["Réunion Mobile", "RÉUNION - MOBILE", "réunion(mobile)", "Zone 1-2", "Zone 12"]):
        chains.put(call, "incoming", "a", 1, destination=name)
        updater.read_changes(chains.sources())
    groups = report_of(chains, database, updater, by=["destination"]).groups
    assert {each.key["destination"]: each.attempts for each in groups} == {
        "Réunion Mobile": 3,
        "Zone 1-2": 1,
        "Zone 12": 1,
    }
    assert report_of(chains, database, updater, destination="RÉUNION - MOBILE").total.attempts == 3


@pytest.mark.parametrize("side", ["incoming", "outgoing"])
def test_a_corrected_leg_with_its_own_cdr_stays_paired(parts, side):
    chains, database = parts
    correction = {side: {"talk_ms_ours": 2_000, "is_corrected": True}}
    for direction, partner, euros in (("incoming", "a", 3), ("outgoing", "b", 1)):
        chains.put(6, direction, partner, euros, columns=correction.get(direction, ()))
    total = report_of(chains, database, TrafficUpdater(database)).total
    assert (total.attempts, total.margin, total.energy_wh) == (1, "2.00", 1)


@pytest.mark.slow
@pytest.mark.parametrize("call", [0, 1])
def test_views_of_partners_warn_of_moved_calls_but_not_of_withdrawn_ones(parts, call):
    chains, database = parts
    updater = TrafficUpdater(database)

    def warns(by):
        return "moved" in {each.kind for each in report_of(chains, database, updater, by=[by]).left_out}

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
    assert report_of(chains, database, TrafficUpdater(database), days=(0, 0)).currency == "EUR"


@pytest.mark.slow
def test_unrecorded_energy_is_not_zero(parts):
    chains, database = parts
    chains.put(0, "incoming", "a", 1, energy_mj=0, energy_method="")
    total = report_of(chains, database, TrafficUpdater(database)).total
    assert (total.energy_wh, total.co2e_g) == (None, None)


@pytest.mark.slow
def test_simultaneous_calls_keep_their_partners_in_whatever_order_accounts_are_read(parts):
    chains, database = parts
    for index, partner in ((0, "a"), (3, "a"), (1, "b"), (2, "b")):
        record = {"record_ours": f"{'0' * 64}/{index}"}
        chains.put(1, "outgoing" if index % 2 else "incoming", partner, 1, columns=record)
    groups = report_of(chains, database, TrafficUpdater(database)).groups
    assert [tuple(each.key.values()) for each in groups] == [("a", "b"), ("b", "a")]


@pytest.mark.slow
@pytest.mark.parametrize(("is_delivered", "ner"), [(True, 100), (False, 50), (None, None)])
def test_the_ner_needs_the_causes_of_failures(parts, is_delivered, ner):
    chains, database = parts
    chains.put(1, "incoming", "a", 3)
    chains.put(2, "incoming", "a", 0, is_answered=False, is_delivered=is_delivered)
    assert report_of(chains, database, TrafficUpdater(database)).total.ner_percent == ner
