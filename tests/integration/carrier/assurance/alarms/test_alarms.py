"""Alarms, from CDRs and payments to the API, the metrics, a real SMTP server and a webhook."""

from contextlib import ExitStack
from datetime import UTC, datetime

import pytest
from msgspec.structs import replace

from ledgerd.base.runtime.clock import now_ms
from ledgerd.call_verification.alarms import Alarm
from tests.integration.carrier.assurance.alarms.alarms_kit import BRITAIN, FRANCE, SOMALIA, Alarmed
from tests.integration.service.mail_kit import SmtpServer, webhook
from tests.integration.service.whole_way_kit import RefusedError, until, until_equal
from tests.kits.waiting import WAIT_S


def test_each_alarm_is_sent_once_by_every_channel_despite_a_restart(tmp_path, monkeypatch):
    alpha, smtp = Alarmed(tmp_path, monkeypatch), SmtpServer(tmp_path)
    settlement = {"wait": 1, "webhook_file": str(tmp_path / "hook")}
    alpha.carrier.settings = replace(alpha.carrier.settings, mail=smtp.settings, settlement=settlement)
    with webhook(tmp_path / "hook") as posts, smtp, ExitStack() as stack:
        stack.callback(alpha.stop)
        alpha.start()
        alpha.calls(200, BRITAIN, 120, apart_s=4_000)
        alpha.calls(50, FRANCE, 1_800, ago_s=3 * 86_400)
        alpha.calls(6, SOMALIA, 1_800)
        until_equal(alpha.tasks, {"unusual-spending": "144.00"})
        (post,) = until(lambda: posts)
        assert post["filters"] == {"customer": "beta", "destination": "Somalia <b>&</b>"}
        assert 'ledgerd_service_alarms{kind="unusual-spending",partner="beta"} 1' in str(
            alpha.request("GET", "/metrics")
        )
        until(smtp.subjects)

        alpha.stop()
        service = alpha.launch().result(WAIT_S)
        alpha.calls(10, FRANCE, 180)
        until_equal(alpha.tasks, {"unusual-spending": "144.00", "below-cost": "3.00"})
        alpha.request("POST", f"/v1/alarms/{post['id']}/dismissal", {})
        announced = Alarm("dear-numbers", now_ms(), why="6 answered calls", caller=BRITAIN, callee=SOMALIA[:-3])
        service.chains["alpha-own"].running.node.calls.actions.alarms.newest.appendleft(announced)
        until_equal(alpha.tasks, {"below-cost": "3.00", "dear-numbers": "144.00"})
        until_equal(lambda: [each["event"] for each in posts], ["unusual-spending", "below-cost", "dear-numbers"])
        until_equal(smtp.subjects, [each["title"] for each in posts])
    assert post["url"] in smtp.body("Unusual spending by beta")
    assert not any(number[:8] in str(posts) + alpha.carrier.alarms.read_text() for number in (BRITAIN, SOMALIA))


def test_prepaid_balance_and_credit_limit(tmp_path, monkeypatch):
    alpha = Alarmed(tmp_path, monkeypatch)

    def set_limit(amount):
        (account,) = alpha.request("POST", "/v1/credit-limits/beta", {"amount": amount})["accounts"]
        return account["available"]

    def pay(amount):
        payment = {"partner": "beta", "amount": amount, "reference": amount, "direction": "received"}
        until(lambda: alpha.request("POST", "/v1/payments", payment | {"date": str(datetime.now(UTC).date())}))

    with ExitStack() as stack:
        stack.callback(alpha.stop)
        alpha.start()
        pay("10")
        alpha.calls(1, SOMALIA, 660)
        until_equal(alpha.tasks, {"credit-low": "1.20"})
        alpha.calls(1, SOMALIA, 1_200)
        until_equal(alpha.tasks, {"credit-used-up": "14.80"})
        assert set_limit("18.50") == "3.70"
        until_equal(alpha.tasks, {"credit-low": "14.80"})
        before = alpha.request("GET", "/v1/alarms")["alarms"]
        alpha.stop()
        alpha.start()
        pay("0.01")
        until_equal(alpha.tasks, {})
        assert len(alpha.request("GET", "/v1/alarms")["alarms"]) == len(before)
        assert set_limit("0") == set_limit(None) == "-14.79"
        for invalid in ("-1", "", "much", "1.23456"):
            with pytest.raises(RefusedError, match="400"):
                set_limit(invalid)
