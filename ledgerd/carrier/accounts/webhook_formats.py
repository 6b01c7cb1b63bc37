"""Converts alerts to the JSON of chat services, with all text as plain text.

Partners can write any text into a dispute. As formatted text, ``<!channel>`` or ``@all`` would notify everybody.

Source: docs/operate/settlement-service.md, "Alerts".
"""

from __future__ import annotations

import html
import re
from collections.abc import Callable, Mapping
from typing import Any, Final

Fields = Mapping[str, Any]
"""The fields of an alert. All alerts have ``text``."""


def slack_message(alert: Fields) -> Fields:
    """Return a Slack message with the alert's text, once for the channel and once (``text``) for notifications.

    Source: docs.slack.dev, "Text object" and "Formatting message text".
    """
    shown = {"type": "plain_text", "text": alert["text"], "emoji": False}
    return {"text": html.escape(alert["text"], quote=False), "blocks": [{"type": "section", "text": shown}]}


def teams_message(alert: Fields) -> Fields:
    """Return an Adaptive Card for Microsoft Teams, with the alert's fields for custom flows.

    Source: learn.microsoft.com, "Create incoming webhooks with Workflows", and "TextRun", which has no Markdown.
    """
    text = {"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": alert["text"]}]}
    card = {
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "body": [text],
    }
    attachment = {"contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": None, "content": card}
    return {**alert, "type": "message", "attachments": [attachment]}


def google_chat_message(alert: Fields) -> Fields:
    """Return a Google Chat card with the alert's text. It has no other fields, because Google Chat would refuse them.

    Source: developers.google.com/workspace/chat, "Format messages".
    """
    paragraph = {"textParagraph": {"text": html.escape(alert["text"], quote=False)}}
    return {"cardsV2": [{"cardId": "alert", "card": {"sections": [{"widgets": [paragraph]}]}}]}


def mattermost_message(alert: Fields) -> Fields:
    """Return a Mattermost message in code format, because other formats would interpret Markdown and mentions.

    Line breaks and backquotes are replaced, because they could end the code.

    Source: developers.mattermost.com, "Incoming webhooks".
    """
    return {"text": f"`{' '.join(alert['text'].split()).replace('`', chr(39))}`"}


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
