"""A proxy's month closes at its true amount after one answer, and stops with the cause while a call is missing."""

import json
import urllib.request
from datetime import timedelta
from random import Random

import pytest

from tests.integration.carrier.backoffice.imports.sources_kit import carrier, list_sources, make_day, review
from tests.integration.legs.kit import ADDRESSES, DAY, MIDNIGHT_S, Carrier, amounts_of, make_calls
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import RefusedError, until

TIMEOUT_S = 14_400
CALLS = make_calls(12)


def hung_up(call):
    return call.cdr() | {"bye_from": "a"}


def timed_out(call, **more):
    """Return the CDR of a call without a BYE, whose last re-INVITE was at its real end."""
    cdr = call.cdr()
    end = f"{float(cdr['start_time']) + TIMEOUT_S:.3f}"
    return cdr | {"bye_from": "", "end_time": end, "last_seen": cdr["end_time"]} | more


def unknown_bye(call, started_s, **more):
    """Return the report of a BYE without a dialog, which the callee has sent."""
    cdr = call.cdr()
    ends = {"from": cdr["to"], "to": cdr["from"], "src_ip": ADDRESSES["gamma"], "dst_ip": ADDRESSES["beta"]}
    times = {"proxy_started": str(int(started_s)), "end_time": cdr["end_time"].partition(".")[0]}
    return {"lost_at_restart": "bye", "call_id": cdr["call_id"], "from_tag": "b"} | ends | times | more


def of_acc(call):
    cdr = call.cdr() | {"duration": str(call.talk_s)}
    del cdr["setup_time"]
    return cdr


def settle(alpha):
    alpha.advance(5)
    alpha.wait_until_idle()


def open_questions(alpha):
    return [question for question in list_sources(alpha)["questions"] if question["stops_closing"]]


@pytest.mark.slow
def test_a_month_with_nightly_restarts_and_lost_byes_closes_after_one_answer(tmp_path):
    """Each restart repeats a CDR, revives an ended dialog, and sees a repeated BYE and that of a stranger."""
    dice = Random(1)
    first_day = DAY - timedelta(29)
    calls = []
    with virtual_carrier(tmp_path, kind=Carrier) as alpha:
        alpha.add_partners(first_day)
        for days_back in range(29, -1, -1):
            day = make_day(days_back)[::3]
            lost_byes = dice.sample(day[2:18], 2)
            started_s = day[1].setup_s + 30
            stranger = {"call_id": f"scan-{days_back}", "src_ip": "203.0.113.9", "dst_ip": "203.0.113.10"}
            alpha.post_cdrs(timed_out(call) if call in lost_byes else hung_up(call) for call in day)
            alpha.post_cdrs([hung_up(day[0]), timed_out(day[0]), unknown_bye(day[1], started_s)])
            alpha.post_cdrs([unknown_bye(day[1], started_s, **stranger)])
            calls += day
        alpha.post_cdrs(hung_up(call) for days_back in (-1, -2) for call in make_day(days_back)[::3])
        settle(alpha)
        texts = [question["text"] for question in open_questions(alpha)]
        assert ["sources answer kamailio last-sign" in text for text in texts] == [True], texts
        alpha.command("sources", "answer", "kamailio", "last-sign")
        settle(alpha)
        assert open_questions(alpha) == []
        assert "last_seen" not in alpha.command("dead", "list")
        period = f"{first_day}..{DAY}"
        for partner, amount in amounts_of(calls).items():
            step = {"partner": partner, "period": period, "step": "send"}
            alpha.request("POST", f"/chains/{partner}-own/v1/settlement/balances", step)
            assert review(alpha, period, partner)["payments"][0]["amount"] == f"{amount:.2f}"


@pytest.mark.parametrize("answer", ["last-sign", "full"])
def test_an_answer_stands_for_later_calls_and_after_a_restart(tmp_path, answer):
    """A limit, a relay's last packet and cause 102 in a real BYE need no answer."""
    first, later, limited, polled, with_cause = CALLS[:5]
    with carrier(tmp_path) as alpha:
        alpha.post_cdrs([
            timed_out(limited, end_time=limited.cdr()["end_time"]),
            timed_out(polled, final_time=polled.cdr()["end_time"]),
            hung_up(with_cause) | {"reason": "Q.850;cause=102"},
        ])  # fmt: skip
        settle(alpha)
        assert open_questions(alpha) == []
        alpha.post_cdrs([timed_out(first)])
        settle(alpha)
        with pytest.raises(RefusedError, match="waiting for an answer: a timer ended the call"):
            alpha.close_day()
        alpha.command("sources", "answer", "kamailio", answer)
        alpha.restart()
        alpha.post_cdrs([timed_out(later), timed_out(first)])
        settle(alpha)
        ended = [call._replace(talk_s=TIMEOUT_S) if answer == "full" else call for call in (first, later)]
        assert alpha.close_day() == amounts_of([*ended, limited, polled, with_cause])


@pytest.mark.parametrize("remedy", ["confirm", "late CDRs"])
def test_the_lost_calls_of_a_restart_stop_the_closing_with_one_question(tmp_path, remedy):
    lost = CALLS[4:7]
    others = [call for call in CALLS if call not in lost]
    with carrier(tmp_path) as alpha:
        alpha.post_cdrs(map(hung_up, others))
        alpha.post_cdrs(2 * [unknown_bye(call, MIDNIGHT_S + 3_600) for call in lost])
        settle(alpha)
        with pytest.raises(RefusedError, match=r"3 calls .*that a proxy has lost"):
            alpha.close_day()
        (question,) = open_questions(alpha)
        if remedy == "confirm":
            alpha.command("sources", "confirm", question["id"])
        else:
            alpha.post_cdrs(map(hung_up, lost))
            until(lambda: not open_questions(alpha))
        settle(alpha)
        assert alpha.close_day() == amounts_of(others if remedy == "confirm" else CALLS)


@pytest.mark.parametrize("headers", [{}, {"Prefer": "respond-async"}])
def test_durations_of_acc_wait_also_if_they_are_posted_to_a_chain(tmp_path, headers):
    with carrier(tmp_path) as alpha:
        token = {"Authorization": f"Bearer {alpha.carrier.read_admin_token()}", "Content-Type": "application/json"}
        url = f"{alpha.carrier.api_url}/chains/beta-own/v1/ingest/kamailio"
        request = urllib.request.Request(url, json.dumps(list(map(of_acc, CALLS))).encode(), token | headers)
        with urllib.request.urlopen(request) as response:
            assert (response.status, b"ledgerctl sources answer kamailio talk" in response.read()) == (202, True)
        settle(alpha)
        with pytest.raises(RefusedError, match="includes ringing"):
            alpha.close_day()
        alpha.command("sources", "answer", "kamailio", "talk")
        settle(alpha)
        assert alpha.close_day() == amounts_of(CALLS)
