"""Words alerts as e-mail, links them to the page, and removes telephone numbers from free text.

Source: docs/operate/alarms.md, "What is sent".
"""

import re
import unicodedata
from typing import Final, NamedTuple

from ledgerd.carrier.billing.accounts.webhook_formats import Fields, shorten
from ledgerd.carrier.installation.mail_outbox import MailOutbox

LAST_DAY_PREFIX: Final = "Less than one day left: "
NUMBER_DIGITS_MIN: Final = 5
QUOTE_CHARACTERS_MAX: Final = 1_000
"""Normalising can turn one character into 18, so a comment's own limit does not keep an alert short."""
_DIGIT_RUN: Final = re.compile(r"[+(]*\d(?:[\W_]*\d)*")
_DATE_OR_AMOUNT: Final = re.compile(r"20\d\d-[01]\d-[0-3]\d( \d\d:\d\d(:\d\d)?)?|[1-9]\d{2,3}\.\d\d")
_SUBJECTS: Final = {
    "difference limit exceeded": "Calls with {partner} differ on {day}",
    "no balance is agreed": "The balance with {partner} has not been agreed",
    "dispute waits for an answer": "Respond to {partner} in dispute {dispute:.8}",
    "dispute changed": "Dispute {dispute:.8} with {partner} has changed",
}


class AlertDelivery(NamedTuple):
    """What a carrier's service adds to alerts: links and e-mail."""

    page_url: str
    """The page of the chain or the service, ending with a slash."""
    outbox: MailOutbox | None

    def link(self, alert: Fields) -> str:
        """Return the URL of the page on which to act on an alert."""
        page = f"#/settlement/dispute/{alert['dispute']}" if "dispute" in alert else "#/settlement"
        return alert.get("url") or self.page_url + page

    def send_mail(self, event: str, alert: Fields, key: str) -> None:
        """Add an alert to the outbox, once for each key. Raises StoreError."""
        if self.outbox is None:
            return
        subject = alert.get("title") or _SUBJECTS[event].format_map(alert)
        text = alert["text"]
        if text.startswith(LAST_DAY_PREFIX):
            subject = LAST_DAY_PREFIX + subject
        if "first_day" in alert:
            # The reason why a balance was not agreed may quote the partner.
            text = text.replace(alert["reason"], without_numbers(alert["reason"]))
        self.outbox.add(f"{alert['member']} {alert['partner']} {key}", subject, f"{text}\n\n{self.link(alert)}\n")


def without_numbers(text: str) -> str:
    """Return free text as one line, without control characters or anything that may be a telephone number."""

    def mask(run: re.Match[str]) -> str:
        is_short = sum(map(str.isdigit, run[0])) < NUMBER_DIGITS_MIN
        return run[0] if is_short or _DATE_OR_AMOUNT.fullmatch(run[0]) else "[number]"

    line = " ".join(unicodedata.normalize("NFKC", text).split())
    return shorten(_DIGIT_RUN.sub(mask, "".join(filter(str.isprintable, line))), QUOTE_CHARACTERS_MAX)
