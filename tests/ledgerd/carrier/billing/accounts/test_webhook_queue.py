"""No alert is lost while a webhook is off, and one that it cannot take does not hold up the others."""

from collections import Counter
from contextlib import closing

import pytest

from ledgerd.base.runtime.failed_jobs import FailedJobs
from ledgerd.carrier.billing.accounts import webhook_queue
from ledgerd.carrier.billing.accounts.webhook_queue import WaitingAlert, WebhookQueue
from tests.kits.waiting import wait_until


class Chat:
    """Accepts ``allowance`` more alerts, except invalid ones, and responds with 400 to all others."""

    server = "https://chat.example"

    def __init__(self, folder, allowance=0):
        self.folder = folder
        self.allowance = allowance
        self.accepted = []
        self.counts = Counter()
        self.jobs = FailedJobs()

    def post(self, fields, _url):
        if not self.allowance or fields["text"].startswith("invalid"):
            return "status 400"
        self.allowance -= 1
        self.accepted.append(fields["text"])
        return ""

    def queue(self, *texts):
        queue = WebhookQueue(self.folder, self, counts=self.counts, failed_jobs=self.jobs, on_done=lambda *_: None)
        for text in texts:
            queue.add(WaitingAlert(text, "", {"text": text}, ""))
        queue.start()
        return closing(queue)

    def wait_for_failures(self):
        target = self.counts["failed"] + 10
        wait_until("further attempts", lambda: self.counts["failed"] >= target)


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch):
    monkeypatch.setattr(webhook_queue, "RETRY_PAUSES_S", (0.001,))


def test_alerts_outlast_a_webhook_that_is_off_and_a_restart(tmp_path):
    chat = Chat(tmp_path)
    with chat.queue("a", "b", "c"):
        chat.wait_for_failures()
    assert [(job.job, job.error) for job in chat.jobs.current()] == [("posting alerts to the webhook", "status 400")]
    chat = Chat(tmp_path, allowance=9)
    with chat.queue() as queue:
        wait_until("the alerts", lambda: not queue.waiting)
    assert (chat.accepted, chat.counts, chat.jobs.current()) == (["a", "b", "c"], {"sent": 3}, ())


def test_accepting_an_earlier_alert_gives_up_no_later_one(tmp_path):
    chat = Chat(tmp_path, allowance=1)
    with chat.queue("a", "b", "c") as queue:
        chat.wait_for_failures()
        chat.allowance = 9
        wait_until("the alerts", lambda: not queue.waiting)
    assert (sorted(chat.accepted), chat.counts["dropped"]) == (["a", "b", "c"], 0)


def test_invalid_alert_is_given_up_only_after_a_later_one_was_accepted(tmp_path):
    chat = Chat(tmp_path, allowance=9)
    with chat.queue("a", "invalid") as queue:
        chat.wait_for_failures()
        assert (chat.accepted, chat.counts["dropped"]) == (["a"], 0)
        queue.add(WaitingAlert("b", "", {"text": "b"}, ""))
        wait_until("an empty queue", lambda: not queue.waiting)
    assert (chat.accepted, chat.counts["dropped"], chat.jobs.current()) == (["a", "b"], 1, ())
