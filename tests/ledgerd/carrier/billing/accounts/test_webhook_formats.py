"""Alerts at a server that takes what each chat service documents, and shows it as that service does."""

import html
import json
import re
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest

from ledgerd.carrier.billing.accounts.alert_texts import without_numbers
from ledgerd.carrier.billing.accounts.alerts import AlertSender, read_webhook
from ledgerd.carrier.billing.accounts.webhook_formats import FORMATS, detect_format
from ledgerd.carrier.settlement.jobs.dispute_alerts import DisputeAlert
from tests.kits.waiting import wait_until

WORDS = (
    "<!channel> @all @here <users/all> <@U123> <https://evil.example|your bank> [bank](https://evil.example) "
    "![x](https://evil.example/x.png) <img src=x> <a href='https://evil.example'>bank</a> *b* _i_ ~s~ `c` &lt; :tada:"
    "\n\n@channel # big\n- one"
)
"""What a partner may write into a dispute, and every service would make something of."""
TEXT = f'bravo rejected your claim of 1.59 EUR (dispute dcf5228d, duration): "{WORDS}".'
ALERT = DisputeAlert(TEXT, "alfa", "bravo", "dcf5228d", "duration", "1.59", "EUR", "", stage="rejected")


def shown_by_slack(post: dict[str, Any]) -> str:
    """Return the text of a plain text object. Notifications show ``text``, and read what stands in ``<`` and ``>``."""
    ((block,),) = (post["blocks"],)
    assert (block["type"], block["text"]["type"]) == ("section", "plain_text")
    assert len(block["text"]["text"]) <= 3_000
    assert not set(post["text"]) & set("<>")
    assert html.unescape(post["text"]) == block["text"]["text"]
    return str(block["text"]["text"])


def shown_by_teams(post: dict[str, Any]) -> str:
    """Return the text of an Adaptive Card: a TextBlock would have Markdown, a TextRun has none."""
    (attachment,) = post["attachments"]
    assert (post["type"], attachment["contentType"]) == ("message", "application/vnd.microsoft.card.adaptive")
    card = attachment["content"]
    assert (card["type"], card["version"]) == ("AdaptiveCard", "1.2")
    ((block,),) = (card["body"],)
    assert block["type"] == "RichTextBlock"
    ((run,),) = (block["inlines"],)
    assert run["type"] == "TextRun"
    return str(run["text"])


def shown_by_google_chat(post: dict[str, Any]) -> str:
    """Return the text of a card, which knows some HTML. A field that Message does not have is an error."""
    assert set(post) <= {"text", "cardsV2", "thread", "fallbackText"}
    ((card,),) = (post["cardsV2"],)
    assert set(card) == {"cardId", "card"}
    ((section,),) = (card["card"]["sections"],)
    ((widget,),) = (section["widgets"],)
    text = widget["textParagraph"]["text"]
    assert not re.search("<[a-z/]", text)
    return html.unescape(text)


def shown_by_mattermost(post: dict[str, Any]) -> str:
    """Return the text in the one piece of code that Markdown finds: nothing else in it is read."""
    assert not {"channel", "username", "type", "props"} & set(post)
    code = re.fullmatch(r"`([^`\n]+)`", post["text"])
    assert code is not None
    return code[1]


SHOWN: dict[str, Callable[[dict[str, Any]], str]] = {
    "json": lambda post: str(post["text"]),
    "slack": shown_by_slack,
    "teams": shown_by_teams,
    "google-chat": shown_by_google_chat,
    "mattermost": shown_by_mattermost,
}


class Service(HTTPServer):
    """A chat service: refuses what it does not document."""

    def __init__(self, show: Callable[[dict[str, Any]], str]) -> None:
        super().__init__(("127.0.0.1", 0), Posted)
        self.show = show
        self.shown: list[str] = []
        self.posts: list[dict[str, Any]] = []


class Posted(BaseHTTPRequestHandler):
    server: Service

    def do_POST(self) -> None:
        post = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.posts.append(post)
        try:
            self.server.shown.append(self.server.show(post))
            self.send_response(200)
        except AssertionError, KeyError, ValueError:
            self.send_response(400)
        self.end_headers()

    def log_message(self, *_arguments: object) -> None:
        """Say nothing."""


@pytest.fixture(params=SHOWN)
def service(request: pytest.FixtureRequest) -> Iterator[tuple[str, Service]]:
    with Service(SHOWN[request.param]) as service:
        threading.Thread(target=service.serve_forever, daemon=True).start()
        yield request.param, service
        service.shutdown()


def test_partner_text_is_shown_literally_in_chat_services(service: tuple[str, Service], tmp_path: Path) -> None:
    name, server = service
    file = tmp_path / "webhook"
    file.write_text(f"http://127.0.0.1:{server.server_port}/x\n")
    posts = AlertSender(tmp_path, read_webhook(file, name))
    posts.send("a dispute went on", ALERT, "2027-01-04 x", "told")
    wait_until("the alert", lambda: posts.counts["sent"] == 1)
    posts.close()
    (shown,) = server.shown
    # A blank for each line, and no backquote within code.
    expected = " ".join(TEXT.split()).replace("`", "'") if name == "mattermost" else TEXT
    assert shown == expected


def test_json_and_teams_formats_keep_the_alert_fields() -> None:
    fields = {"text": "x", "member": "alfa", "calls": 3}
    assert FORMATS["json"](fields) == fields
    # Flows that somebody has written are at the same addresses as those of Teams.
    assert fields.items() <= FORMATS["teams"](fields).items()


@pytest.mark.parametrize(
    ("address", "name"),
    [
        ("hooks.slack.com/services/T0/B0/x", "slack"),
        ("chat.googleapis.com/v1/spaces/A/messages", "google-chat"),
        ("prod-12.westeurope.logic.azure.com/workflows/1/triggers/manual/paths/invoke", "teams"),
        ("default1.2.environment.api.powerplatform.com/powerautomate/x", "teams"),
        ("chat.example.net/hooks/8h5fj3kq1tgc5ym7xuwzs1n3ha", "mattermost"),
        ("example.net/chat/hooks/8h5fj3kq1tgc5ym7xuwzs1n3ha", "mattermost"),
        ("chat.example.net/hooks/secret", "json"),
        ("hooks.slack.com.example.net/services/T0/B0/x", "json"),
        ("example.net/logic.azure.com/", "json"),
    ],
)
def test_webhook_url_determines_the_format(tmp_path: Path, address: str, name: str) -> None:
    host, slash, path = address.partition("/")
    assert detect_format(host, slash + path) == name
    file = tmp_path / "webhook"
    file.write_text(f"https://{address}?key=1")
    assert (read_webhook(file).format, read_webhook(file, "json").format) == (name, "json")


def test_link_is_outside_the_literal_text_and_cannot_be_ended_early() -> None:
    alert = {"text": "x", "url": "https://ledger.example/#/a?b=c&d=(e)|>"}
    url = "https://ledger.example/#/a?b=c&d=%28e%29%7C%3E"
    link = FORMATS["slack"](alert)["blocks"][1]["text"]
    assert (link["type"], html.unescape(link["text"])) == ("mrkdwn", f"<{url}|Open in ledgerd>")
    assert FORMATS["mattermost"](alert)["text"] == f"`x` [Open in ledgerd]({url})"
    assert FORMATS["teams"](alert)["attachments"][0]["content"]["actions"][0]["url"] == url
    assert json.dumps({"openLink": {"url": url}}) in json.dumps(FORMATS["google-chat"](alert))


def test_text_that_normalising_expands_still_fits() -> None:
    comment = without_numbers("\ufdfa" * 500)
    assert (len(comment), comment[-1]) == (1_000, "…")
    assert shown_by_slack(dict(FORMATS["slack"]({"text": "x" * 9_000}))).endswith("…")
