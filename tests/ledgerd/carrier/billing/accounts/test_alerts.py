"""Alerts where calls differ by more than a limit, and the metrics of ``ledger-settle run``."""

import json
import re
import threading
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry
from prometheus_client.exposition import generate_latest
from structlog.testing import capture_logs

from ledger.errors import ConfigError
from ledgerd.carrier.billing.accounts import alerts as settle_alerts
from ledgerd.carrier.billing.accounts import webhook_queue
from ledgerd.carrier.billing.accounts.alerts import (
    AlertSender,
    Webhook,
    differences_to_alert,
    read_webhook,
    send_difference_alerts,
)
from ledgerd.carrier.billing.accounts.metrics import ServiceStatus, SettlementMetrics, serve_metrics
from ledgerd.carrier.billing.sums.overview import DailyDifference
from ledgerd.setup.config.options import Address
from ledgerd.setup.free_ports import free_ports
from tests.kits.manual import read_metrics_page
from tests.kits.metric_kit import families_of, faults_of
from tests.kits.waiting import wait_until
from tests.ledgerd.carrier.settlement.live_days import Carrier, follow
from tests.ledgerd.rating.days import DAY_MS, MIDNIGHT_MS, make_day

NOON_MS = MIDNIGHT_MS + DAY_MS // 2
SECRET = "hooks/T0KEN?key=secret"
LIMIT = Decimal("0.01")


class Chat(HTTPServer):
    """A webhook that refuses as many posts as it is told to."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Posted)
        self.refuses, self.status = 0, 500
        self.seen: list[tuple[str, dict[str, object]]] = []


class Posted(BaseHTTPRequestHandler):
    """One post."""

    server: Chat

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.refuses -= 1
        if self.server.refuses < 0:
            self.server.seen.append((self.path, body))
        self.send_response(204 if self.server.refuses < 0 else self.server.status)
        self.end_headers()

    def log_message(self, *_arguments: object) -> None:
        """Say nothing."""


@pytest.fixture
def chat() -> Iterator[Chat]:
    with Chat() as chat:
        threading.Thread(target=chat.serve_forever, daemon=True).start()
        yield chat
        chat.shutdown()


@pytest.fixture(scope="module")
def ours() -> Carrier:
    ours, _ = follow(make_day(77, lambda _: 41_200, calls=300, common_ids=0.5), steps=1)
    return ours


def test_day_alerts_once_and_again_when_it_doubles() -> None:
    def one(amount: str, day: str = "2027-01-04") -> DailyDifference:
        return DailyDifference(day, "bravo", "EUR", 3, amount)

    limit = Decimal("50.00")
    assert differences_to_alert([one("50.00")], limit, {}) == {}
    assert list(
        differences_to_alert([one("50.01"), one("99.00", "2027-01-05")], limit, {"2027-01-05 bravo EUR": "50.00"})
    ) == ["2027-01-04 bravo EUR"]
    assert list(differences_to_alert([one("100.00")], limit, {"2027-01-04 bravo EUR": "50.00"})) == [
        "2027-01-04 bravo EUR"
    ]


def test_an_alert_is_posted_until_it_is_taken_and_not_again_after_a_restart(
    ours: Carrier, chat: Chat, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(webhook_queue, "RETRY_PAUSES_S", (0.01, 0.01))
    chat.refuses = 2
    file = tmp_path / "webhook"
    file.write_text(f"http://127.0.0.1:{chat.server_port}/{SECRET}\n")
    with capture_logs() as logs:
        for _ in range(2):
            posts = AlertSender(tmp_path, read_webhook(file))
            send_difference_alerts(ours.tables, "alfa", LIMIT, posts, NOON_MS)
            wait_until("the alert", (tmp_path / settle_alerts.FILE_NAME).exists)
            posts.close()
    ((path, alert),) = chat.seen
    assert path == f"/{SECRET}"
    assert (alert["member"], alert["partner"], alert["day"], alert["limit"]) == ("alfa", "bravo", "2026-12-10", "0.01")
    assert str(alert["amount"]) in str(alert["text"])
    said = [line["event"] for line in logs]
    assert said == ["difference limit exceeded", "webhook: alert rejected", "webhook: alert rejected"]
    assert "T0KEN" not in repr(logs)


@pytest.mark.parametrize("status", [400, 503])
@pytest.mark.parametrize("is_restarted", [False, True])
def test_alert_outlasts_an_outage_of_the_webhook(
    ours: Carrier, chat: Chat, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_restarted: bool, status: int
) -> None:
    monkeypatch.setattr(webhook_queue, "RETRY_PAUSES_S", (0.01,))
    webhook = Webhook(f"http://127.0.0.1:{chat.server_port}", "/")
    chat.refuses, chat.status, threads = 10**9, status, set(threading.enumerate())
    posts = AlertSender(tmp_path, webhook)
    send_difference_alerts(ours.tables, "alfa", LIMIT, posts, NOON_MS)
    wait_until("three rounds of attempts", lambda: posts.counts["failed"] >= 3)
    if is_restarted:
        posts.close()
        wait_until("the end of posting", lambda: all(t in threads or t.name != "alerts" for t in threading.enumerate()))
        posts = AlertSender(tmp_path, webhook)
    chat.refuses = 0
    send_difference_alerts(ours.tables, "alfa", LIMIT, posts, NOON_MS)
    wait_until("the alert", (tmp_path / settle_alerts.FILE_NAME).exists)
    posts.close()
    assert [alert["day"] for _, alert in chat.seen] == ["2026-12-10"]


def test_alert_history_keeps_entries_from_concurrent_threads(tmp_path: Path) -> None:
    history, names = settle_alerts.AlertHistory(tmp_path / "notes"), [f"2026-12-{day}" for day in range(10, 30)]
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda name: history.add(name, "sent"), names))
    assert history.read() == dict.fromkeys(names, "sent")


def test_differences_on_old_days_raise_no_alert(ours: Carrier, tmp_path: Path) -> None:
    send_difference_alerts(ours.tables, "alfa", LIMIT, AlertSender(tmp_path, None), NOON_MS + 9 * DAY_MS)
    assert not (tmp_path / settle_alerts.FILE_NAME).exists()
    send_difference_alerts(ours.tables, "alfa", LIMIT, AlertSender(tmp_path, None), NOON_MS + DAY_MS)
    assert "2026-12-10 bravo EUR" in (tmp_path / settle_alerts.FILE_NAME).read_text()


@pytest.mark.parametrize(
    "text",
    ["", "chat.example.net/x", "ftp://a/x", "http://u:p@a/x", "http://a b/", "http://a/\nhttp://b/", "http://[/"],
)
def test_invalid_webhook_is_refused_and_not_quoted(tmp_path: Path, text: str) -> None:
    file = tmp_path / "webhook"
    file.write_text(text)
    with pytest.raises(ConfigError, match="invalid webhook URL") as caught:
        read_webhook(file)
    assert not text or text not in str(caught.value)
    with pytest.raises(ConfigError, match="cannot read the webhook URL"):
        read_webhook(tmp_path / "none")


def test_exported_metrics_match_the_documentation(ours: Carrier) -> None:
    registry = CollectorRegistry(auto_describe=False)
    progress = ServiceStatus(
        final_height=50, caught_up_ms=NOON_MS, alerts={"sent": 2}, disputes_waiting=1, answer_due_s=60.0
    )
    registry.register(SettlementMetrics(ours.tables, progress, lambda: MIDNIGHT_MS + DAY_MS))
    text = generate_latest(registry).decode()
    assert faults_of(text) == []
    found = families_of(text)
    document = read_metrics_page().partition("\n## ledger-settle\n")[2].partition("\n## ")[0]
    rows = dict(re.findall(r"^\| `(\w+)` \| \w+ \| (.+) \|$", document, re.MULTILINE))
    assert {name.removesuffix("_info") for name in rows} == {name.removesuffix("_info") for name in found}
    labels = {label for family in found.values() for label in family.labels}
    assert [label for label in labels if f"`{label}`" not in document] == []
    calls = {sample["outcome"]: value for sample, value in found["ledger_settle_calls"].samples}
    totals = dict(ours.tables.fetch_rows("SELECT outcome, count(*) FROM book.call GROUP BY outcome"))
    assert set(calls) == set(totals)
    assert calls["differs"] == totals["differs"]
    assert found["ledger_settle_caught_up_timestamp_seconds"].samples == [({}, NOON_MS / 1000)]


def test_metrics_are_served_at_the_configured_address(ours: Carrier) -> None:
    address = Address("127.0.0.1", *free_ports(1))
    serve_metrics(SettlementMetrics(ours.tables, ServiceStatus()), address)
    with urllib.request.urlopen(f"http://{address}/metrics", timeout=30) as response:
        assert "process_cpu_seconds_total" in families_of(response.read().decode())
    with pytest.raises(ConfigError, match="cannot listen"):
        serve_metrics(SettlementMetrics(ours.tables, ServiceStatus()), address)


@pytest.mark.parametrize(
    ("calls", "text"), [(1, "1 call on 2027-01-04 differs"), (1200, "1,200 calls on 2027-01-04 differ")]
)
def test_alert_text_agrees_with_the_number_of_calls(
    ours: Carrier, chat: Chat, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, calls: int, text: str
) -> None:
    day = DailyDifference("2027-01-04", "bravo", "EUR", calls, "1.65")
    monkeypatch.setattr(settle_alerts, "read_daily_differences", lambda *_: [day])
    file = tmp_path / "webhook"
    file.write_text(f"http://127.0.0.1:{chat.server_port}/{SECRET}\n")
    posts = AlertSender(tmp_path, read_webhook(file))
    send_difference_alerts(ours.tables, "alfa", LIMIT, posts, NOON_MS)
    wait_until("the alert", (tmp_path / settle_alerts.FILE_NAME).exists)
    posts.close()
    assert [alert["text"] for _, alert in chat.seen] == [f"bravo: {text} by 1.65 EUR. The limit is 0.01."]
