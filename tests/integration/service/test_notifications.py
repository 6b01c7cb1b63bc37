"""Notifications, from a partner's action to a real SMTP server and a webhook."""

import base64
import re
from contextlib import closing
from datetime import UTC, datetime, time, timedelta
from functools import partial
from time import gmtime, strftime, time_ns
from urllib.request import Request, urlopen

import pytest
from msgspec.structs import replace
from typer.testing import CliRunner

from ledger.codec import encode
from ledger.errors import ConfigError
from ledger.transaction import make_transaction
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.carrier.app.notifications import Notifier
from ledgerd.carrier.billing.accounts.follower import AccountFollower
from ledgerd.carrier.installation.mail_outbox import MailOutbox, read_outbox
from ledgerd.carrier.installation.mail_server import DEFAULT_PORTS, read_mail_server
from ledgerd.cli import ledgerctl
from ledgerd.doctor.findings import Level
from ledgerd.doctor.mail_findings import examine_mail
from ledgerd.doctor.service_findings import examine_service
from ledgerd.remote import Client
from tests.integration.service.billing_model import Call
from tests.integration.service.mail_kit import BILLING, FINANCE, SmtpServer, webhook
from tests.integration.service.whole_way_kit import INTERVALS, PARAMETERS, Service, TwoServices, until
from tests.kits.carrier_kit import make_carrier
from tests.kits.waiting import WAIT_S, wait_out_month_end
from tests.ledgerd.audit.chains import make_record

DECK = "prefix,destination,rate,increment,currency\n44,UK,0.60,1/1,EUR\n"
TODAY = datetime.now(UTC).date()
PAGE = "https://ledger.alpha.example"


@pytest.fixture(autouse=True)
def _fast_retries(monkeypatch):
    monkeypatch.setattr("ledgerd.carrier.installation.mail_outbox.RETRY_FIRST_S", 0.05)
    monkeypatch.setattr("ledgerd.carrier.installation.mail_outbox.RETRY_S_MAX", 0.2)


def count_calls(monkeypatch, owner, name):
    calls, original = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *arguments: calls.append(1) or original(*arguments))
    return calls


def call(sender, days_ago, seconds):
    start = datetime.combine(TODAY - timedelta(days_ago), time(12), UTC)
    return Call(f"call-{days_ago}", sender, start.timestamp(), seconds, "442079460100")


def agree_on_betas_offer(pair, smtp):
    alpha, beta = pair.both
    if not until(lambda: alpha.settlement("/agreements"))["has_mailbox"]:
        alpha.settlement("/mailbox", {"browser_key": None})
    until(lambda: beta.settlement("/agreements")["partners"][0]["has_mailbox"])
    file = {"name": "rates.csv", "data": base64.b64encode(DECK.encode()).decode()}
    request = {"partner": "alpha", "prices": file, "their_prices": file, "terms": {}}
    offer = beta.settlement("/agreements", request)["offer"]
    until(lambda: "beta proposes an agreement" in smtp.subjects())
    assert f"\n{PAGE}/chains/beta/#/settlement/offer/beta/{offer['id']}\n" in smtp.body("proposes")
    alpha.settlement(f"/agreements/beta/{offer['id']}", {"step": "accept"})


def receive_statement_during_an_outage(pair, smtp, day):
    alpha, beta = pair.both
    smtp.stop()
    until(beta.total)
    until(lambda: not beta.review(day)["obstacles"])
    beta.sign(day, "send")
    until(lambda: read_outbox(alpha.carrier.outbox).problem)
    alpha.stop()
    (finding,) = (each for each in examine_service(alpha.carrier, timeout_s=WAIT_S) if each.check == "mail")
    assert (finding.level, "1 message waiting" in finding.what) == (Level.BAD, True)
    alpha.start()
    smtp.start()
    until(lambda: f"beta sent a statement for {day}" in smtp.subjects())
    assert "you owe beta 2.50 EUR" in smtp.body("sent a statement")


def approve_overdue_statement(alpha, smtp, day):
    until(lambda: not alpha.review(day)["obstacles"])
    alpha.request("POST", "/v1/payment-terms/beta", {"days": 1})
    alpha.sign(day, "agree")
    until(lambda: "Payment overdue: you owe beta 2.50 EUR" in smtp.subjects())
    assert f"due on {TODAY - timedelta(4)}" in smtp.body("overdue")


def have_claim_rejected(pair, smtp):
    alpha, beta = pair.both
    claim = {"partner": "beta", "period": str(TODAY - timedelta(4)), "reason": "duration"}
    dispute = until(lambda: alpha.settlement("/disputes", claim))["id"]
    words = "No.\r\nBcc: x@beta.example\r\n\r\n.\r\n<b>Call</b> #2079460100"
    until(lambda: beta.settlement(f"/disputes/{dispute}", {"step": "reject", "words": words}))
    until(lambda: f"Dispute {dispute[:8]} with beta has changed" in smtp.subjects())
    assert '"No. Bcc: x@beta.example . <b>Call</b> #[number]"' in smtp.body("Dispute")


def test_each_event_is_sent_once_despite_an_outage_and_restarts(tmp_path, monkeypatch):
    monkeypatch.setattr("ledgerd.carrier.app.notifications.POLL_S", 0.2)
    monkeypatch.setattr("ledgerd.carrier.app.notifications.EXPIRY_INTERVAL_MS", 500)
    monkeypatch.setattr("ledgerd.carrier.service.settlement_service.DISPUTE_INTERVAL_S", 0.5)
    monkeypatch.setattr("ledgerd.carrier.assurance.overview.FIRST_READING_S", 3_600)
    rounds = count_calls(monkeypatch, Notifier, "_check_summary")
    reads = count_calls(monkeypatch, AccountFollower, "read_money")
    pair, smtp, day = TwoServices(tmp_path, monkeypatch), SmtpServer(tmp_path), str(TODAY - timedelta(5))
    alpha, beta = pair.both
    settlement = {"wait": 1, "webhook_file": str(tmp_path / "hook")}
    alpha.carrier.settings = replace(alpha.carrier.settings, mail=smtp.settings, page_url=PAGE, settlement=settlement)

    def wait_for_rounds():
        target = len(rounds) + 5
        until(lambda: len(rounds) >= target)

    with webhook(tmp_path / "hook") as posts, smtp, pair:
        for one, seconds in ((alpha, 70), (beta, 90)):
            one.set_trunks([{"field": "address", "value": "192.0.2.1"}])
            one.send([one.cdr(each, "192.0.2.1") for each in (call("alpha", 5, 250), call("alpha", 4, seconds))])
            until(lambda one=one: one.outcomes().get("no_agreement", [0])[0] == 2)
        agree_on_betas_offer(pair, smtp)
        receive_statement_during_an_outage(pair, smtp, day)
        approve_overdue_statement(alpha, smtp, day)
        have_claim_rejected(pair, smtp)

        alpha.send([alpha.cdr(call("alpha", 30, 11), "198.51.100.9")])
        until(lambda: "Calls on unassigned trunks are about to expire" in smtp.subjects())
        until(lambda: len(posts) >= 5)
        alpha.stop()
        alpha.carrier.settings = replace(alpha.carrier.settings, daily_summary="00:00")
        alpha.start()
        until(lambda: len(posts) >= 6 and any(subject.startswith("Summary") for subject in smtp.subjects()))
        # The claim was sent with a statement for its day by our records, so only losing it changes the amount.
        assert smtp.body("Summary").splitlines()[:3] == [
            "Overdue: 2.50 EUR owed by you.",
            "Awaiting partners' approval: 0.70 EUR owed by you.",
            "In doubt: 0.20 EUR against you.",
        ]
        wait_for_rounds()
        reads.clear()
        wait_for_rounds()
        assert not reads

    assert len(smtp.received) == 6
    assert all(to == [BILLING] and mail["Bcc"] is None for to, mail in smtp.received)
    bodies = [mail.get_content().replace("\r\n", "\n") for _, mail in smtp.received]
    assert sorted(bodies) == sorted(f"{post['text']}\n\n{post['url']}\n" for post in posts)
    assert not any("2079460100" in body for body in bodies)


def test_closed_period_with_a_partner_without_ledgerd_becomes_overdue(tmp_path, monkeypatch):
    for name, value in INTERVALS.items():
        monkeypatch.setattr(name, value)
    monkeypatch.setattr("ledgerd.carrier.app.notifications.POLL_S", 0.2)
    monkeypatch.setattr("ledgerd.carrier.service.own_chain.PARAMETERS", replace(PARAMETERS, heartbeat_slots=20))
    alpha, day, path = Service(tmp_path, "alpha"), str(TODAY - timedelta(5)), "/chains/beta-own/v1/settlement"
    deck = {"name": "rates.csv", "data": base64.b64encode(DECK.encode()).decode()}
    with SmtpServer(tmp_path) as smtp:
        alpha.carrier.settings = replace(alpha.carrier.settings, mail=smtp.settings)
        alpha.start()
        try:
            alpha.send([alpha.cdr(call("beta", 5, 130), "192.0.2.1")])
            until(lambda: "unassigned" in alpha.outcomes())
            partner = {"partner": "beta", "trunks": ["192.0.2.1"], "prices": deck, "payment_days": 2}
            alpha.request("POST", "/v1/partners", partner)
            until(lambda: alpha.outcomes() == {"in_account": (1, 130)})
            until(lambda: not alpha.request("GET", f"{path}/statements/beta/{day}")["obstacles"])
            alpha.request("POST", f"{path}/balances", {"partner": "beta", "period": day, "step": "send"})
            assert until(smtp.subjects) == ["Payment overdue: beta owes you 1.30 EUR"]
        finally:
            alpha.stop()


def test_refused_recipient_or_message_delays_nothing_else(tmp_path):
    with SmtpServer(tmp_path) as smtp:
        carrier = make_carrier(tmp_path, "alpha", mail=smtp.settings | {"recipients": [BILLING, FINANCE]})
        smtp.refused, smtp.filtered = {FINANCE}, b"spam"
        with closing(MailOutbox(carrier.outbox, read_mail_server(carrier))) as outbox:
            for name in ("spam", "one\r\nBcc: two"):
                outbox.add(name, name, "Grüße")
            until(lambda: smtp.subjects() and read_outbox(carrier.outbox).problem)
        assert (smtp.subjects(), smtp.subjects(FINANCE)) == (["one Bcc: two"], [])
        assert [finding.level for finding in examine_mail(carrier, WAIT_S)] == [Level.BAD]
        smtp.refused, smtp.filtered = set(), b"\0"
        with closing(MailOutbox(carrier.outbox, read_mail_server(carrier))) as outbox:
            until(lambda: not read_outbox(carrier.outbox).waiting)
            outbox.add("spam", "spam", "again")
        assert sorted(smtp.subjects()) == sorted(smtp.subjects(FINANCE)) == ["one Bcc: two", "spam"]
        assert not read_outbox(carrier.outbox).waiting
        assert [finding.level for finding in examine_mail(carrier, WAIT_S)] == [Level.OK]


@pytest.mark.parametrize(("security", "password"), [("starttls", "pässwörd"), ("tls", "with space ")])
def test_command_sends_a_test_message(tmp_path, security, password):
    with SmtpServer(tmp_path, security, password) as smtp:
        carrier = make_carrier(tmp_path, "alpha", mail=smtp.settings)
        result = CliRunner().invoke(ledgerctl.app, ["mail", "test", "--home", str(carrier.path)])
        assert (result.exit_code, smtp.subjects()) == (0, ["Test message"]), result.output
        smtp.password = "changed"
        (finding,) = examine_mail(carrier, WAIT_S)
        assert "refused the sign-in: 535 5.7.8" in finding.what


@pytest.mark.parametrize(
    ("offered", "changes", "problem"),
    [
        ("none", {"security": "starttls"}, "STARTTLS"),
        ("none", {}, "a password requires TLS"),
        ("starttls", {"ca_file": ""}, "certificate is not trusted"),
        ("tls", {"ca_file": ""}, "certificate is not trusted"),
        ("starttls", {"recipients": [f"{BILLING}\nBcc: {FINANCE}"]}, "invalid e-mail address"),
    ],
)
def test_password_goes_only_to_a_verified_server(tmp_path, offered, changes, problem):
    with SmtpServer(tmp_path, offered) as smtp:
        carrier = make_carrier(tmp_path, "alpha", mail=smtp.settings | changes)
        with pytest.raises(ConfigError, match=problem), read_mail_server(carrier).connect():
            pass
        assert not smtp.logins


def test_permanent_refusal_is_not_retried(tmp_path):
    with SmtpServer(tmp_path) as smtp:
        carrier = make_carrier(tmp_path, "alpha", mail=smtp.settings)
        smtp.filtered = b"spam"
        with closing(MailOutbox(carrier.outbox, read_mail_server(carrier))) as outbox:
            outbox.add("spam", "spam", "")
            assert until(lambda: outbox.failure).endswith("554 filtered")
            smtp.filtered = b"\0"
            outbox.add("later", "later", "")
            assert until(smtp.subjects) == ["later"]
        assert [mail.subject for mail in read_outbox(carrier.outbox).waiting] == ["spam"]


def test_port_for_implicit_tls_needs_no_setting(tmp_path, monkeypatch):
    with SmtpServer(tmp_path, "tls") as smtp:
        monkeypatch.setitem(DEFAULT_PORTS, "tls", smtp.settings["port"])
        settings = {name: value for name, value in smtp.settings.items() if name != "security"}
        with read_mail_server(make_carrier(tmp_path, "alpha", mail=settings)).connect():
            assert smtp.logins


def test_vote_is_a_task_a_notification_and_a_warning_until_it_is_approved(tmp_path, monkeypatch):
    monkeypatch.setattr("ledgerd.carrier.app.notifications.POLL_S", 0.2)
    pair, smtp = TwoServices(tmp_path, monkeypatch), SmtpServer(tmp_path)
    alpha, beta = pair.both
    alpha.carrier.settings = replace(alpha.carrier.settings, mail=smtp.settings, page_url=PAGE)

    def votes_awaiting(service):
        return [task for task in service.request("GET", "/v1/chains")["tasks"] if task["kind"] == "vote"]

    def warnings():
        findings = examine_service(alpha.carrier, timeout_s=WAIT_S)
        return [each for each in findings if each.check == "governance" and each.level is Level.WARN]

    with smtp, pair:
        until(lambda: all(chain["peers"] for chain in beta.request("GET", "/v1/chains")["chains"]))
        beta.command("rule", "propose", "no-pue", "not has(pue)", "--flag")
        (task,) = until(lambda: votes_awaiting(alpha))
        assert ("rule no-pue" in task["remedy"], votes_awaiting(beta)) == (True, [])
        until(lambda: task["text"] in smtp.subjects())
        assert f"\n{PAGE}/chains/beta/#/governance\n" in smtp.body("A vote")
        (warning,) = warnings()
        assert "rule no-pue" in warning.what
        alpha.command("approve", alpha.command("proposals").split()[1])
        assert (votes_awaiting(alpha), warnings()) == ([], [])
        assert smtp.subjects().count(task["text"]) == 1


def test_breach_is_one_notification_and_a_warning(tmp_path, monkeypatch):
    monkeypatch.setattr("ledgerd.carrier.app.notifications.POLL_S", 0.2)
    wait_out_month_end()
    pair, smtp = TwoServices(tmp_path, monkeypatch), SmtpServer(tmp_path)
    alpha, beta = pair.both
    alpha.carrier.settings = replace(alpha.carrier.settings, mail=smtp.settings, page_url=PAGE)
    subject = "beta is in breach of the service level answers"
    with smtp, pair:
        until(lambda: all(chain["peers"] for chain in beta.request("GET", "/v1/chains")["chains"]))
        now_ms = time_ns() // 1_000_000
        chain = beta.carrier.chain("alpha")
        key = read_key(chain.submit_key, is_dev=False)
        client = Client(chain.api_url, beta.carrier.read_admin_token())
        items = [encode(make_record(3 * call, end_ms=now_ms)) for call in range(5)]
        chain_id = bytes.fromhex(client.get("/v1/head")["chain_id"])
        times = {"created_ms": now_ms, "expires_ms": now_ms + 600_000}
        client.submit_transaction(
            encode(make_transaction(items, key=key, member_id="beta", chain_id=chain_id, **times))
        )
        beta.command("level", "propose", "answers", "duration > 1s", "--max", "2%", "--after-days", "0")
        (entry,) = until(lambda: client.get("/v1/decisions")["decisions"], lambda entries: not entries[0]["not_able"])
        alpha.command("approve", entry["decision_id"])
        until(lambda: "Level answers" in alpha.command("level", "list"))
        assert not alpha.request("GET", "/chains/beta/v1/governance")["is_own_chain"]
        until(lambda: subject in smtp.subjects())
        assert "5 bad calls among 5 covered" in smtp.body(subject)
        (warning,) = (each for each in examine_service(alpha.carrier, timeout_s=WAIT_S) if each.check == "levels")
        assert (warning.level, smtp.subjects().count(subject)) == (Level.WARN, 1)
        assert "answers: breached" in beta.command("report", strftime("%Y-%m", gmtime()), "--out", tmp_path)


def test_server_that_confirms_slowly_gets_one_copy(tmp_path, monkeypatch):
    """The reply to the final dot may take longer than any other."""
    with SmtpServer(tmp_path) as smtp:
        smtp.confirms_after_s = 3
        carrier = make_carrier(tmp_path, "alpha", mail=smtp.settings)
        server = read_mail_server(carrier)
        monkeypatch.setattr(server, "connect", partial(server.connect, 2))
        with closing(MailOutbox(carrier.outbox, server)) as outbox:
            outbox.add("once", "once", "text")
            until(lambda: not read_outbox(carrier.outbox).waiting)
        assert smtp.subjects() == ["once"]


def test_failing_webhook_shows_in_the_metrics_and_the_status(tmp_path, monkeypatch):
    monkeypatch.setattr("ledgerd.carrier.app.notifications.POLL_S", 0.2)
    monkeypatch.setattr("ledgerd.carrier.billing.accounts.webhook_queue.RETRY_PAUSES_S", (0.05,))
    monkeypatch.setattr("ledgerd.carrier.billing.accounts.alerts.Webhook.post", lambda *_: "status 400")
    alpha = Service(tmp_path, "alpha")
    with webhook(tmp_path / "hook"):
        settlement = {"webhook_file": str(tmp_path / "hook")}
        alpha.carrier.settings = replace(alpha.carrier.settings, daily_summary="00:00", settlement=settlement)
        alpha.start()
        try:
            (job,) = until(lambda: alpha.request("GET", "/v1/chains")["failed_jobs"])
            assert (job["job"], job["error"]) == ("posting alerts to the webhook", "status 400")
            request = Request(f"{alpha.carrier.api_url}/metrics")
            request.add_header("Authorization", f"Bearer {alpha.carrier.read_admin_token()}")

            def has_counted():
                with urlopen(request) as response:
                    return re.search(r'ledger_settle_alerts_total{outcome="failed"} [1-9]', response.read().decode())

            until(has_counted)
        finally:
            alpha.stop()
