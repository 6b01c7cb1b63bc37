"""Whom an alarm names, when it claims fraud, and what it does with calls that arrive late."""

from random import Random

import pytest

from ledger.util.time_units import HOUR_MS, MINUTE_MS
from ledgerd.carrier.assurance.detectors.alarm_log import update_alarms
from ledgerd.carrier.assurance.detectors.findings import Calls
from tests.ledgerd.carrier.assurance.detectors.month import (
    LiveDetectors,
    WaitingDetectors,
    at,
    exchange_factor,
    make_row,
    table_of,
)

LONDON, TURKEY, SOMALIA = "4420", "9053", "2526"


def calls(
    from_ms, until_ms, *, every_s, customer="c0", prefix=LONDON, via=("s0", "s2"), asr=0.5, talk_s=None, **fields
):
    """Return calls of people: to any number, after some ringing, and of any length unless ``talk_s`` is given."""
    draw, rows = Random(f"{from_ms} {customer} {prefix}"), []
    for number, start_ms in enumerate(range(from_ms, until_ms, 1000 * every_s)):
        seconds = (talk_s or 1 + int(draw.expovariate(1 / 180))) * (draw.random() < asr)
        row = make_row(start_ms, customer, prefix, seconds, via[number % len(via)])
        rows.append(row._replace(span_ms=1000 * seconds + 9_000, **fields))
    return rows


def ordinary(from_ms, until_ms):
    return [row for name in ("c0", "c1", "c2") for row in calls(from_ms, until_ms, every_s=120, customer=name)]


def found(rows, now_ms):
    with table_of(rows) as table:
        return LiveDetectors().check(Calls(table, exchange_factor, now_ms))[0]


def fail(row):
    return row._replace(seconds=0, revenue=0, cost=0, span_ms=9_000) if row.start_ms // 240_000 % 4 else row


def answer_falsely(row):
    return row if row.seconds else make_row(row.start_ms, row.customer, row.prefix, 12, row.supplier)


@pytest.mark.parametrize(
    ("change", "affected", "expected"),
    [
        (fail, {"s0"}, ("asr-drop", "s0")),
        (fail, {"s0", "s2"}, ("asr-drop", "")),
        (fail, {"c1"}, ("asr-drop", "c1")),
        (answer_falsely, {"s2"}, ("false-answers", "s2")),
    ],
)
def test_change_on_a_route_names_the_party_whose_calls_all_show_it(change, affected, expected):
    rows = ordinary(at(0, 0), at(2, 12)) + calls(at(0, 0), at(2, 12), every_s=35, customer="c1")
    rows = [
        change(row) if row.start_ms >= at(2, 8) and affected & {row.customer, row.supplier} else row for row in rows
    ]
    assert [(each.kind, each.partner) for each in found(rows, at(2, 12))] == [expected]


@pytest.mark.parametrize("surge", [{"asr": 0.1, "talk_s": 40}, {"asr": 0.95, "talk_s": 12}], ids=["campaign", "codes"])
def test_one_customers_surge_via_one_supplier_is_not_the_suppliers_fault(surge):
    rows = ordinary(at(0, 0), at(2, 12)) + calls(at(2, 10), at(2, 12), every_s=10, via=["s0"], **surge)
    assert found(rows, at(2, 12)) == []


def test_end_of_a_surge_is_not_the_suppliers_fault_either():
    rows = ordinary(at(0, 0), at(2, 12)) + calls(at(2, 0), at(2, 5), every_s=20, via=["s0"], asr=0.95, talk_s=12)
    assert found(rows, at(2, 12)) == []


def test_several_surges_blame_a_supplier_only_if_more_than_one_shows_the_fault():
    def surge(customer, **options):
        return calls(at(2, 10), at(2, 12), every_s=20, customer=customer, via=["s0"], **options)

    rows = ordinary(at(0, 0), at(2, 12)) + surge("c0", asr=0.95, talk_s=12)
    assert found(rows + surge("c1"), at(2, 12)) == []
    findings = found(rows + surge("c1", asr=0.95, talk_s=12), at(2, 12))
    assert [(each.kind, each.partner) for each in findings] == [("false-answers", "s0")]


def test_two_unlike_campaigns_do_not_confirm_each_other():
    codes = calls(at(2, 10), at(2, 12), every_s=15, via=["s0"], asr=0.95, talk_s=12)
    centre = calls(at(2, 10), at(2, 12), every_s=1, customer="c1", via=["s0"], asr=0.15, talk_s=12)
    findings = found(ordinary(at(0, 0), at(2, 12)) + codes + centre, at(2, 12))
    assert [(each.kind, each.partner) for each in findings] == [("cold-calls", "c1")]


@pytest.mark.parametrize(("ranges", "expected"), [(1, []), (50, [("false-answers", "s0")])])
def test_first_short_calls_of_a_conference_are_not_false_answers(ranges, expected):
    rows = calls(at(0, 0), at(2, 12), every_s=400, via=["s0"])
    short = calls(at(2, 11.8), at(2, 11.9), every_s=20, via=["s0"], asr=1, talk_s=12)
    rows += [row._replace(block=number % ranges) for number, row in enumerate(short)]
    assert [(each.kind, each.partner) for each in found(rows, at(2, 12))] == expected


def test_only_pumped_calls_have_signs_of_fraud():
    pumped = calls(at(0, 9), at(0, 10), every_s=30, customer="pumped", prefix=TURKEY, asr=0.9, talk_s=900, block=1)
    people = calls(at(0, 9), at(0, 10), every_s=5, customer="people", prefix=SOMALIA)
    meeting = [
        make_row(at(0, 9) + 5_000 * late, "meeting", TURKEY, 3_000 - 5 * late, "s0")._replace(block=2)
        for late in range(60)
    ]
    findings = found(pumped + people + meeting, at(0, 10))
    assert {each.partner: len(each.signs) for each in findings} == {"pumped": 4, "people": 0, "meeting": 0}
    assert [each.partner for each in findings if "fraud" in each.title + each.text] == ["pumped"]


def test_call_backs_of_many_customers_add_up():
    options = {"every_s": 120, "prefix": SOMALIA, "asr": 0.95, "talk_s": 40, "block": 1}
    rows = [row for number in range(6) for row in calls(at(0, 9), at(0, 10), customer=f"c{number}", **options)]
    assert [(each.kind, each.partner) for each in found(rows, at(0, 10))] == [("call-backs", "")]


def test_new_customer_has_a_ceiling_even_for_ordinary_cheap_calls():
    rows = calls(at(0, 0), at(5, 10), every_s=3_000)
    rows += calls(at(5, 9), at(5, 10), every_s=1, customer="new", prefix="3361", talk_s=400)
    assert [(each.kind, each.partner) for each in found(rows, at(5, 10))] == [("unusual-spending", "new")]


@pytest.mark.slow
def test_spending_that_grows_slowly_is_reported_once():
    rows = calls(at(0, 0), at(14, 0), every_s=3_000)
    for day in range(6, 14):
        rows += calls(at(day, 8), at(day, 18), every_s=round(1_500 / 1.4 ** (day - 6)), prefix=SOMALIA, talk_s=70 + day)
    alarms, detectors = [], LiveDetectors()
    with table_of(rows) as table:
        for now_ms in (at(12, 18), at(13, 4), at(13, 18)):
            alarms = update_alarms(alarms, *detectors.check(Calls(table, exchange_factor, now_ms)), now_ms)
    assert [(alarm.finding.kind, alarm.finding.signs, alarm.has_ended) for alarm in alarms] == [
        ("unusual-spending", (), True)
    ]


@pytest.mark.slow
def test_daily_file_raises_its_alarms_once_but_older_calls_none(tmp_path):
    def fraud(customer, from_ms):
        return calls(from_ms, from_ms + HOUR_MS, every_s=60, customer=customer, prefix=SOMALIA, asr=1, talk_s=900)

    def check(detectors, alarms, now_ms):
        return update_alarms(alarms, *detectors.check(Calls(table, exchange_factor, now_ms)), now_ms)

    detectors, now_ms = WaitingDetectors(), at(9, 20)
    with table_of(calls(at(7, 0), now_ms, every_s=40_000)) as table:
        assert check(detectors, [], now_ms) == []
        table.add(fraud("yesterday", at(8, 1)) + fraud("history", at(7, 20)), tmp_path)
        (alarm,) = alarms = check(detectors, [], now_ms + MINUTE_MS)
        assert (alarm.finding.partner, alarm.finding.stake.amount) == ("yesterday", "720.00")
        assert "before 2027-01-10 03:00 UTC" in alarm.finding.text
        (alarm,) = alarms = check(detectors, alarms, now_ms + 2 * HOUR_MS)
        assert alarm.has_ended
        assert check(WaitingDetectors(), alarms, now_ms + 3 * HOUR_MS) == alarms


@pytest.mark.slow
def test_trunk_whose_cdrs_come_in_files_is_not_silent(tmp_path):
    live, filed = (calls(at(0, 0), at(5, 12), every_s=60, customer=name, asr=0) for name in ("live", "filed"))
    with table_of(live + [row for row in filed if row.start_ms < at(4, 9)]) as table:
        detectors = LiveDetectors()
        detectors.check(Calls(table, exchange_factor, at(5, 11.9)))
        table.add([row for row in filed if at(4, 9) <= row.start_ms < at(5, 9)], tmp_path)
        now = Calls(table, exchange_factor, at(5, 12))
        assert [each.kind for each in LiveDetectors().check(now)[0]] == ["silent-trunk"]
        assert detectors.check(now)[0] == []
