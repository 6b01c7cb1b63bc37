"""The evidence of fraud equals what the manual's rules give for single calls, and is read only when it is due."""

import random
from collections import Counter
from statistics import mean, pstdev

import pytest

from ledger.util.time_units import HOUR_MS
from ledgerd.carrier.assurance.detectors.findings import Calls
from ledgerd.carrier.assurance.detectors.fraud_signs import Examiner
from ledgerd.carrier.assurance.detectors.scope_calls import Scope
from tests.ledgerd.carrier.assurance.detectors.month import at, exchange_factor, make_row, table_of

NOW_MS = at(1, 12)
CUSTOMERS, PREFIXES = ("c0", "o'c1"), ("4420", "2526")


def draw_rows(seed):
    """Return calls that end at different times, so that none are a meeting."""
    draw, rows = random.Random(seed), []
    for customer in CUSTOMERS:
        for prefix in PREFIXES:
            ranges, asr = draw.choice([1, 3, 30]), draw.choice([0.4, 0.7, 1])
            usual_s, spread = draw.choice([60, 900]), draw.choice([0, 0.15, 0.4])
            for _ in range(draw.choice([6, 15, 40])):
                seconds = max(1, round(draw.gauss(usual_s, spread * usual_s))) if draw.random() < asr else 0
                start_ms = NOW_MS - 60_000 * (1 + len(rows)) - 1_000 * seconds
                rows.append(make_row(start_ms, customer, prefix, seconds)._replace(block=draw.randrange(ranges)))
    return rows


def count_signs(rows):
    """Return the number of signs; 0 if they are too few."""
    charges, answered = Counter(), Counter(row.block for row in rows if row.seconds)
    for row in rows:
        charges[row.block] += row.revenue
    busy = {block for block in charges if answered[block] >= 4 and 25 * charges[block] >= charges.total()}
    if is_concentrated := sum(charges[block] for block in busy) >= 0.6 * charges.total():
        rows = [row for row in rows if row.block in busy]
    if len(seconds := [row.seconds for row in rows if row.seconds]) < 8:
        return 0
    asr = len(seconds) / len(rows)
    signs = sum([is_concentrated, asr >= 0.75, mean(seconds) >= 720, pstdev(seconds) <= 0.15 * mean(seconds)])
    return signs if signs >= (3 if asr <= 0.65 else 2) else 0


@pytest.mark.parametrize("seed", range(8))
def test_signs_of_every_scope_equal_the_model(seed):
    rows = draw_rows(seed)
    expected = {
        Scope(customer, "EUR", prefix and f"Zone {prefix}"): count_signs(
            [row for row in rows if customer in {None, row.customer} and prefix in {None, row.prefix}]
        )
        for customer in (*CUSTOMERS, None)
        for prefix in (*PREFIXES, None)
        if customer or prefix
    }
    expected[Scope("c0", "USD")] = 0
    earlier_failure = make_row(NOW_MS - 7 * HOUR_MS, "c0", "4420", 0)
    with table_of([*rows, earlier_failure]) as table:
        calls = Calls(table, exchange_factor, NOW_MS)
        calls.load_recent()
        found = Examiner().examine(calls, dict.fromkeys(expected, 1), 6 * HOUR_MS)
    assert {scope: len(evidence.signs) for scope, evidence in found.items()} == expected


def test_checks_of_late_calls_do_not_displace_the_present_evidence(monkeypatch):
    examiner, scope, queries = Examiner(), Scope("c0", "EUR"), []
    with table_of(draw_rows(0)) as table:
        present = Calls(table, exchange_factor, NOW_MS)
        present.load_recent()
        checks = [(present, 100), (present._replace(now_ms=NOW_MS - 2 * HOUR_MS, is_late=True), 50)]
        first = [examiner.examine(calls, {scope: units}, 6 * HOUR_MS) for calls, units in checks]
        monkeypatch.setattr(table, "fetch_rows", lambda query, _values=(): queries.append(query) or [])
        assert [examiner.examine(calls, {scope: units}, 6 * HOUR_MS) for calls, units in checks] == first
        assert queries == []
        examiner.examine(present, {scope: 120}, 6 * HOUR_MS)
        assert queries
