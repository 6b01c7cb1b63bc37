"""A month that has every call once closes at its true amount, with no override and no held call.

Every check must pass these. When a check stops an honest month, add that month here.
"""

import pytest

from tests.integration.carrier.assurance.reconciliation.service.checks.month_kit import (
    DAYS,
    WORKDAYS,
    Traffic,
    at,
    billing_report,
    month_carrier,
    switch_export,
)

OFFICE_HOURS = 8, 17


def offices_with_holidays(alpha, traffic):
    closed = WORKDAYS[11:14]
    calls = traffic.calls(60, days=[day for day in WORKDAYS if day not in closed], hours=OFFICE_HOURS)
    alpha.send(calls)
    return calls


def a_new_switch_takes_over(alpha, traffic):
    calls = traffic.calls(30)
    is_moved = {call: traffic.random() < (call.setup_s - at(10, 0)) / (at(14, 0) - at(10, 0)) for call in calls}
    alpha.send(call for call in calls if is_moved[call])
    alpha.load(switch_export(call for call in calls if not is_moved[call]))
    return calls


def redials_over_two_switches(alpha, traffic):
    calls = traffic.calls(25)
    for call in [call for call in calls if 0 < call.talk_s < 40]:
        setup_s = call.end_s + traffic.uniform(1, 120)
        calls.append(traffic.call(setup_s, talk_s=traffic.uniform(1, 60), caller=call.caller, called=call.called))
    traffic.shuffle(calls)
    alpha.load(switch_export(calls[::2]), "paris.csv")
    alpha.load(billing_report(calls[1::2]), "lyon.csv")
    return calls


def trunk_tests_with_simultaneous_calls(alpha, traffic):
    calls = traffic.calls(25)
    for day in WORKDAYS:
        test = traffic.call(at(day, 7), talk_s=traffic.uniform(30, 300), caller="+33199000001", called="+442079460001")
        calls += [test._replace(call_id=f"{test.call_id}-{line}") for line in range(4)]
    alpha.send(calls)
    return calls


def hourly_monitoring_over_two_switches(alpha, traffic):
    probes = [
        traffic.call(at(day, hour), talk_s=10, caller="+33199000002", called="+442079460002")._replace(ring_s=1)
        for day in DAYS
        for hour in range(1, 23)
    ]
    calls = traffic.calls(8) + probes
    traffic.shuffle(calls)
    alpha.send(calls[::2])
    alpha.load(billing_report(calls[1::2]))
    return calls


def conferences_and_an_hour_limit(alpha, traffic):
    calls = traffic.calls(10)
    for day in WORKDAYS:
        for _ in range(12):
            setup_s = at(day, 9) + traffic.gauss(20, 45)
            calls.append(
                traffic.call(setup_s, talk_s=at(day, 9.5) - setup_s, caller="+33199000003", called="+442079460003")
            )
        cut = traffic.call(at(day, traffic.uniform(10, 16)), talk_s=3_600)
        calls += [cut, traffic.call(cut.end_s + 2, talk_s=200, caller=cut.caller, called=cut.called)]
    alpha.load(billing_report(calls))
    return calls


def a_campaign_ends_and_the_traffic_falls(alpha, traffic):
    calls = traffic.calls(100, days=range(7), hours=OFFICE_HOURS, caller="+33199000004") + traffic.calls(3)
    alpha.load(switch_export(calls))
    return calls


def a_tiny_carrier_with_daily_files(alpha, traffic):
    days = [day for day in DAYS if traffic.random() < 0.5]
    calls = []
    for day in days:
        of_day = traffic.calls(3, days=[day], hours=OFFICE_HOURS, talk_s=traffic.uniform(5, 500))
        alpha.load(switch_export(of_day), f"cdr-202701{day + 1:02}.csv")
        calls += of_day
    return calls


@pytest.mark.parametrize(
    "month",
    [
        offices_with_holidays,
        a_new_switch_takes_over,
        redials_over_two_switches,
        trunk_tests_with_simultaneous_calls,
        hourly_monitoring_over_two_switches,
        conferences_and_an_hour_limit,
        a_campaign_ends_and_the_traffic_falls,
        a_tiny_carrier_with_daily_files,
    ],
)
def test_an_honest_month_closes_at_its_true_amount(tmp_path, month):
    with month_carrier(tmp_path) as alpha:
        calls = month(alpha, Traffic(month.__name__))
        assert alpha.request("GET", "/v1/rejected-calls")["groups"] == []
        alpha.assert_closes_with(calls)
