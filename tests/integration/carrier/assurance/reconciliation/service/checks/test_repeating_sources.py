"""A source that repeats calls stops the closing until a person has decided. A timer's calls are only pointed out."""

from math import ceil

import pytest

from tests.integration.carrier.assurance.reconciliation.service.checks.month_kit import (
    Traffic,
    at,
    billing_report,
    month_carrier,
    switch_export,
)
from tests.integration.carrier.backoffice.imports.sources_kit import list_sources, undo
from tests.integration.legs.kit import amounts_of
from tests.integration.service.whole_way_kit import until


@pytest.fixture
def alpha(tmp_path):
    with month_carrier(tmp_path) as alpha:
        yield alpha


def other_legs(calls):
    return [call._replace(call_id=f"b-{call.call_id}") for call in calls]


def test_an_export_in_the_wrong_zone_is_held_until_it_is_discarded(alpha):
    calls = Traffic(1).calls(15)
    alpha.send(calls)
    alpha.load(billing_report(calls), zone="Asia/Tokyo")
    (group,) = alpha.request("GET", "/v1/rejected-calls")["groups"]
    assert "another clock or time zone" in group["cause"]
    assert group["cdrs"] == sum(bool(call.talk_s) for call in calls)
    (stop,) = alpha.stops()
    assert "held as possible duplicates" in stop
    decision = {"action": "discard", "cause": group["cause"], "last_ms": group["last_ms"]}
    alpha.request("POST", "/v1/rejected-calls", decision)
    until(lambda: not alpha.stops())
    alpha.assert_closes_with(calls)


def test_a_b2bua_that_reports_each_call_twice_stops_the_closing_until_a_person_confirms(alpha):
    calls = Traffic(2).calls(25)
    alpha.send(calls + other_legs(calls))
    (stop,) = alpha.stops()
    assert f"{sum(bool(call.talk_s) for call in calls)} calls" in stop
    assert "probably reported twice" in stop
    assert alpha.request("GET", "/v1/rejected-calls")["groups"] == []
    for question in list_sources(alpha)["questions"]:
        assert question["stops_closing"]
        alpha.command("sources", "confirm", question["id"])
    alpha.restart()
    alpha.assert_closes_with(calls + calls)


def test_undoing_a_file_with_pairs_ends_the_stop(alpha):
    calls = Traffic(3).calls(25)
    report = alpha.load(switch_export(calls + other_legs(calls)))
    assert alpha.stops()
    undo(alpha, report["file_id"])
    alpha.load(switch_export(calls))
    alpha.assert_closes_with(calls)


def test_a_call_that_a_timer_ended_is_a_notice_with_its_value(alpha):
    traffic = Traffic(4)
    calls = traffic.calls(3, called="+442079460001", talk_s=60)
    lost_bye = traffic.call(at(5, 9), talk_s=4 * 3_600, called="+442079460001")
    alpha.send(calls)
    alpha.post_cdrs([lost_bye.cdr() | {"reason": "Q.850;cause=102"}] * 2)
    alpha.wait_until_idle()
    (notice,) = alpha.review_month("beta")["notices"]
    assert "A timer ended 1 call with beta" in notice
    assert f"({ceil(lost_bye.talk_s / 60)}.0 minutes), worth about {amounts_of([lost_bye])['beta']:.2f} EUR" in notice
    alpha.assert_closes_with([*calls, lost_bye])


def test_a_few_calls_a_day_that_all_come_twice_stop_the_closing_of_the_period(alpha):
    calls = Traffic(5).calls(3)
    alpha.send([*calls, *other_legs(calls)])
    (stop,) = alpha.stops()
    assert f"{sum(bool(call.talk_s) for call in calls)} calls" in stop
    assert "reported twice" in stop


def test_a_small_share_of_pairs_is_asked_about_once_if_two_servers_report_them(alpha):
    traffic = Traffic(6)
    calls = traffic.calls(3, talk_s=90)

    def send_from_core(copies):
        alpha.post_cdrs(call.cdr() | {"call_id": f"b-{call.call_id}@core.example.com"} for call in copies)
        alpha.wait_until_idle()

    alpha.send(calls)
    send_from_core(calls[:3])
    (question,) = [each for each in list_sources(alpha)["questions"] if each["kind"] == "parallel_sources"]
    assert "have each reported 3 calls" in question["text"]
    (stop,) = alpha.stops()
    assert ("3 calls" in stop, "worth about" in stop) == (True, True)
    alpha.request("POST", f"/v1/sources/questions/{question['id']}/confirmation", {})
    send_from_core(calls[3:6])
    alpha.assert_closes_with([*calls, *calls[:6]])


def test_a_restart_between_the_cdrs_of_two_servers_hides_no_pair(alpha):
    calls = Traffic(7).calls(3, talk_s=90)
    alpha.send(calls)
    alpha.restart()
    alpha.post_cdrs(call.cdr() | {"call_id": f"b-{call.call_id}@core.example.com"} for call in calls[:3])
    alpha.wait_until_idle()
    (question,) = [each for each in list_sources(alpha)["questions"] if each["kind"] == "parallel_sources"]
    assert "have each reported 3 calls" in question["text"]
