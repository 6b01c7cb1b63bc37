"""Converts alerts to the JSON of chat services, with all text as plain text.

Partners can write any text into a dispute. As formatted text, ``<!channel>`` or ``@all`` would notify everybody.

Source: docs/operate/settlement-service.md, "Alerts".
"""

import html
import re
from collections.abc import Callable, Mapping
from typing import Any, Final
from urllib.parse import quote

Fields = Mapping[str, Any]
"""The fields of an alert. All alerts have ``text``, and those of a carrier's service also ``url``."""
TEXT_CHARACTERS_MAX: Final = 3_000
"""Slack refuses a longer section."""
LINK_TITLE: Final = "Open in ledgerd"


def shorten(text: str, characters_max: int = TEXT_CHARACTERS_MAX) -> str:
    """Return a text, cut to a length with an ellipsis."""
    return text if len(text) <= characters_max else text[: characters_max - 1] + "…"


def _link_of(alert: Fields) -> str:
    """Return the alert's URL without any character that could end a link; empty if it has none."""
    return quote(alert.get("url", ""), safe="%/:?#[]=&@,;+")


def slack_message(alert: Fields) -> Fields:
    """Return a Slack message with the alert's text, once for the channel and once (``text``) for notifications.

    Source: docs.slack.dev, "Text object" and "Formatting message text".
    """
    text = shorten(alert["text"])
    blocks = [{"type": "section", "text": {"type": "plain_text", "text": text, "emoji": False}}]
    if url := _link_of(alert):
        link = f"<{html.escape(url, quote=False)}|{LINK_TITLE}>"
        blocks.append({"type": "section", "text": {"type": "mrkdwn", "text": link, "verbatim": True}})
    return {"text": html.escape(text, quote=False), "blocks": blocks}


def teams_message(alert: Fields) -> Fields:
    """Return an Adaptive Card for Microsoft Teams, with the alert's fields for custom flows.

    Source: learn.microsoft.com, "Create incoming webhooks with Workflows", and "TextRun", which has no Markdown.
    """
    text = {"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": shorten(alert["text"])}]}
    card: dict[str, Any] = {
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "body": [text],
    }
    if url := _link_of(alert):
        card["actions"] = [{"type": "Action.OpenUrl", "title": LINK_TITLE, "url": url}]
    attachment = {"contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": None, "content": card}
    return {**alert, "type": "message", "attachments": [attachment]}


def google_chat_message(alert: Fields) -> Fields:
    """Return a Google Chat card with the alert's text. It has no other fields, because Google Chat would refuse them.

    Source: developers.google.com/workspace/chat, "Format messages".
    """
    widgets: list[Fields] = [{"textParagraph": {"text": html.escape(shorten(alert["text"]), quote=False)}}]
    if url := _link_of(alert):
        widgets.append({"buttonList": {"buttons": [{"text": LINK_TITLE, "onClick": {"openLink": {"url": url}}}]}})
    return {"cardsV2": [{"cardId": "alert", "card": {"sections": [{"widgets": widgets}]}}]}


def mattermost_message(alert: Fields) -> Fields:
    """Return a Mattermost message in code format, because other formats would interpret Markdown and mentions.

    Line breaks and backquotes are replaced, because they could end the code.

    Source: developers.mattermost.com, "Incoming webhooks".
    """
    code = shorten(" ".join(alert["text"].split()).replace("`", "'"))
    url = _link_of(alert)
    return {"text": f"`{code}`" + (f" [{LINK_TITLE}]({url})" if url else "")}


FORMATS: Final[Mapping[str, Callable[[Fields], Fields]]] = {
    "json": lambda alert: alert,
    "slack": slack_message,
    "teams": teams_message,
    "google-chat": google_chat_message,
    "mattermost": mattermost_message,
}
"""Functions that convert an alert, by the values of ``--webhook-format``."""

_ADDRESSES: Final = (
    (re.compile(r"hooks\.slack(-gov)?\.com/.*"), "slack"),
    (re.compile(r"chat\.googleapis\.com/.*"), "google-chat"),
    (re.compile(r"[^/]*\.(logic\.azure|api\.powerplatform)\.com/.*"), "teams"),
    # At a host of its own, with a key of 26 characters.
    (re.compile(r"[^/]*/(.*/)?hooks/[a-z0-9]{26}"), "mattermost"),
)


def detect_format(host: str, path: str) -> str:
    """Return the format of the chat service at an address; ``json`` for an unknown service."""
    return next((name for pattern, name in _ADDRESSES if pattern.fullmatch(f"{host}{path}")), "json")
