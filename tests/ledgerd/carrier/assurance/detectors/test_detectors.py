"""The detectors on a table of attempts, with incidents planted in synthetic traffic."""

import pytest

from ledger.util.time_units import HOUR_MS, MINUTE_MS
from ledgerd.carrier.assurance.detectors.detectors import Detectors
from ledgerd.carrier.assurance.detectors.findings import Calls, Money
from tests.ledgerd.carrier.assurance.detectors.month import (
    LiveDetectors,
    Month,
    at,
    delay_ms,
    exchange_factor,
    make_row,
    sent_alarms,
    table_of,
)


def steady(until_ms, *, customer="c0", prefix="4420", seconds=60, from_ms=None):
    """Return a call every 20 seconds."""
    return [make_row(start, customer, prefix, seconds) for start in range(from_ms or at(0, 0), until_ms, 20_000)]


def kinds(rows, times_ms):
    with table_of(rows) as table:
        return [(alarm.finding.kind, alarm.finding.partner) for alarm in sent_alarms(table, times_ms)]


@pytest.fixture(scope="module")
def planted():
    month = Month(1, days=15, customers=8, largest=4_000)
    month.plant_incidents()
    with table_of(month.rows) as table:
        yield month, table


@pytest.mark.slow
def test_every_incident_is_reported_while_it_lasts(planted):
    month, table = planted
    assert [incident.name for incident in month.incidents if not delay_ms(table, incident, HOUR_MS)] == []


@pytest.mark.slow
def test_first_week_and_past_incidents_raise_nothing(planted):
    times_ms = [*range(at(0, 0), at(9, 0), 5 * HOUR_MS), at(13, 12), at(14, 12)]
    assert list(sent_alarms(planted[1], times_ms)) == []


@pytest.mark.slow
def test_fraud_is_reported_before_two_percent_of_its_cost(planted):
    (alarm,) = sent_alarms(planted[1], range(at(9, 2.5), at(9, 2.55), 15_000))
    assert (alarm.finding.partner, alarm.finding.subject) == ("c3", "Zone 2526")
    assert float(alarm.finding.stake.amount) <= 0.02 * 14_400


def test_imported_history_becomes_the_baseline(tmp_path):
    rows = steady(at(3, 0), prefix="2526", seconds=120)
    with table_of(rows[-500:]) as table:
        detectors, calls = LiveDetectors(), Calls(table, exchange_factor, at(3, 0))
        assert len(detectors.check(calls)[0]) == 1
        table.add(rows[:-500], tmp_path)
        assert detectors.check(calls)[0] == []


@pytest.mark.slow
def test_a_check_leaves_learning_to_others_and_uses_baselines_unless_most_history_is_new(tmp_path):
    rows = steady(at(3, 0), prefix="2526", seconds=120)[::10]
    with table_of(rows[400:]) as table:
        detectors, calls = Detectors(), Calls(table, exchange_factor, at(3, 0))
        assert detectors.check(calls)[1] == set()
        detectors.learn_baselines(calls, lesson := detectors.lesson)
        assert (len(detectors.check(calls)[1]), detectors.lesson) == (10, None)
        table.add(rows[:400], tmp_path)
        for now_ms in (at(3, 0.1), at(3, 13)):
            assert len(detectors.check(calls._replace(now_ms=now_ms))[1]) == 10
            assert detectors.lesson.counts[0] > lesson.counts[0]
        table.add(rows[:100], tmp_path)
        assert detectors.check(calls)[1] == set()


@pytest.mark.slow
def test_earlier_fraud_does_not_hide_the_next():
    rows = steady(at(12, 0))[::50]
    for day in (5, 11):
        rows += steady(at(day, 1), prefix="2526", seconds=600, from_ms=at(day, 0))
    assert kinds(rows, [at(11, 0.5)]) == [("unusual-spending", "c0")]


@pytest.mark.slow
def test_end_of_all_cdrs_is_an_alarm_only_after_a_continuous_feed():
    rows = steady(at(6, 0))
    assert kinds(rows, range(at(5, 22), at(6, 2), 30 * MINUTE_MS)) == [("silent-trunk", "")]
    assert kinds(rows, range(at(6, 0), at(6, 2), 30 * MINUTE_MS)) == []


@pytest.mark.slow
def test_silent_trunk_is_reported_without_a_number_unless_its_chain_is_missing():
    with table_of(steady(at(6, 0)) + steady(at(6, 1), customer="c1", from_ms=at(6, 0))) as table:
        calls = Calls(table, exchange_factor, at(6, 1))
        table.fetch_rows("UPDATE attempt SET customer_trunk = 'user=442079460123'")
        (finding,), _ = LiveDetectors().check(calls)
        assert (finding.partner, "2079460123" in repr(finding)) == ("c0", False)
        assert LiveDetectors().check(calls, is_complete=False)[0] == []


def test_loss_across_currencies_needs_an_exchange_rate():
    with table_of([row._replace(revenue=10_000, cost=20_000) for row in steady(at(0, 1))[:10]]) as table:
        detectors = LiveDetectors()
        assert detectors.check(Calls(table, lambda *_: None, at(0, 1)))[0] == []
        assert detectors.unchecked == {"Calls bought in USD and sold in EUR are not checked for losses"}
        (finding,), _ = detectors.check(Calls(table, exchange_factor, at(0, 1)))
        assert (finding.stake, detectors.unchecked) == (Money(10 * (18_000 - 10_000), "EUR"), set())


def test_calls_without_a_customer_count_at_cost_and_yen_are_not_euros():
    with table_of(steady(at(0, 1), prefix="2526", seconds=900)[:20]) as table:
        table.fetch_rows("UPDATE attempt SET customer = '', revenue = NULL, revenue_currency = '', cost = 100000")
        calls = Calls(table, lambda *_: None, at(0, 1))
        (finding,), _ = LiveDetectors().check(calls)
        assert (finding.title, str(finding.stake)) == ("Unusual spending by your own network", "200.00 USD")
        table.fetch_rows("UPDATE attempt SET cost_currency = 'JPY'")
        assert LiveDetectors().check(calls)[0] == []


def test_amount_at_stake_includes_all_currencies():
    rows = [row._replace(revenue=10_000, cost=20_000) for row in steady(at(0, 1))[:20]]
    with table_of(rows) as table:
        table.fetch_rows("UPDATE attempt SET customer = 'c1', revenue_currency = 'USD' WHERE rowid < 5")
        (finding,), _ = LiveDetectors().check(Calls(table, exchange_factor, at(0, 1)))
        assert finding.stake == Money(15 * 8_000 + 5 * 9_000, "EUR")


@pytest.mark.parametrize("side", ["customer", "supplier"])
def test_moving_a_trunks_answered_calls_is_no_drop_in_asr(side):
    rows = steady(at(2, 6), from_ms=at(0, 20))
    with table_of([row._replace(seconds=0) if number % 3 else row for number, row in enumerate(rows)]) as table:
        table.fetch_rows(f"""UPDATE attempt SET {side} = 'new', is_{side}_moved = start_ms < {at(2, 4)}
            WHERE seconds > 0 OR start_ms >= {at(2, 4)}""")
        findings, _ = LiveDetectors().check(Calls(table, exchange_factor, at(2, 6)))
        assert "asr-drop" not in {finding.kind for finding in findings}


@pytest.mark.slow
def test_unchanged_calls_are_checked_for_money_only_every_few_minutes():
    with table_of(steady(at(0, 1), prefix="2526", seconds=900)) as table:
        detectors, full_checks_s = LiveDetectors(), []
        for after_s in range(0, 700, 35):
            calls = Calls(table, exchange_factor, at(0, 2) + 1_000 * after_s)
            findings, checked = detectors.check_unchanged(calls, at(0, 2))
            assert "silent-trunk" in checked
            assert findings == [each for each in LiveDetectors().check(calls)[0] if each.kind in checked]
            if findings:
                full_checks_s.append(after_s)
        assert full_checks_s == [0, 35, 350, 665]
        assert detectors.check_unchanged(calls, calls.now_ms)[0]


@pytest.mark.slow
def test_end_of_all_cdrs_is_found_as_early_in_unchanged_calls():
    with table_of(steady(at(6, 0))) as table:
        thorough, sparing = LiveDetectors(), LiveDetectors()
        for now_ms in (at(5, 22), at(5, 23), *range(at(6, 0.25), at(6, 0.5), MINUTE_MS)):
            calls = Calls(table, exchange_factor, now_ms)
            findings, _ = sparing.check_unchanged(calls, min(now_ms, at(6, 0)))
            assert findings == thorough.check(calls)[0]
        assert [finding.title for finding in findings] == ["No CDRs are arriving"]
