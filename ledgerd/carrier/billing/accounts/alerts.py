"""Sends alerts to the log, a webhook and e-mail, for example if the calls of a day differ by more than a limit.

There is one alert for each day, partner and currency above the limit, and another one when the amount has doubled. Sent
alerts are stored, so a restart does not repeat them.

Source: docs/operate/settlement-service.md, "Alerts".
"""

import threading
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import msgspec

from ledger.errors import ConfigError
from ledger.storage.durable_files import is_present, replace_file
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.count_format import format_count
from ledgerd.base.runtime.failed_jobs import FailedJobs
from ledgerd.base.runtime.keyfile import read_small_file
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.billing.accounts.alert_texts import AlertDelivery
from ledgerd.carrier.billing.accounts.webhook_formats import FORMATS, detect_format
from ledgerd.carrier.billing.accounts.webhook_queue import OUTCOMES, WaitingAlert, WebhookQueue
from ledgerd.carrier.billing.legs.call_database import DatabaseReader
from ledgerd.carrier.billing.sums.overview import DailyDifference, read_daily_differences
from ledgerd.client.blocking_http import BlockingHttp
from ledgerd.client.errors import NoAnswer, WrongArgument
from ledgerd.client.node_requests import Request
from ledgerd.client.nodes import base_url
from ledgerd.client.tls import incomplete_certificate_hint

FILE_NAME: Final = "alerts.json"
ALERT_DAYS: Final = 7
"""Number of past days whose calls cause alerts."""
TIMEOUT_S: Final = 10.0
RESPONSE_BYTES_MAX: Final = 4_096
NOTES_MAX: Final = 1_000
"""Number of alerts in the history."""


class DifferenceAlert(msgspec.Struct, frozen=True):
    """The alert for a difference in money."""

    text: str
    member: str
    partner: str
    day: str
    amount: str
    currency: str
    calls: int
    limit: str


@dataclass(frozen=True, slots=True)
class Webhook:
    """The address to which alerts are posted. Its path is a secret."""

    server: str
    """The address without the path: ``https://HOST:PORT``."""
    path: str = field(repr=False)
    format: str = "json"
    """One of ``FORMATS``."""

    def post(self, fields: dict[str, Any], url: str) -> str:
        """Post an alert; return an empty text, or the reason why it failed. url: the page that it links to, if any."""
        body = msgspec.json.encode(FORMATS[self.format]((fields | {"url": url}) if url else fields))
        connection = BlockingHttp("", timeout_s=TIMEOUT_S)
        try:
            answer = connection.ask(self.server, Request(self.path, body, bytes_max=RESPONSE_BYTES_MAX))
        except NoAnswer as error:
            hint = incomplete_certificate_hint(error.reason, "SSL_CERT_FILE")
            return f"{error.reason}. {hint}" if hint else error.reason
        finally:
            connection.close()
        return "" if 200 <= answer.status < 300 else f"status {answer.status}"


def read_webhook(path: Path, form: str = "auto") -> Webhook:
    """Return the webhook whose address is in a file. Raises ConfigError.

    form: one of ``FORMATS``, or ``auto``. Errors do not contain the address, because it is secret.
    """
    text = read_small_file(path, "webhook URL").decode("utf-8", "replace").strip()
    is_plain = text.isascii() and text.isprintable() and " " not in text
    try:
        # urlsplit would make one address of two lines.
        parts = urlsplit(text if is_plain else "")
        server = base_url(f"{parts.scheme}://{parts.netloc}")
        target = Request((parts.path or "/") + (f"?{parts.query}" if parts.query else "")).path
    except ValueError, WrongArgument:
        expected = "a single line such as https://chat.example.net/hooks/..."
        raise ConfigError("invalid webhook URL", where=str(path), expected=expected) from None
    return Webhook(server, target, detect_format(parts.hostname or "", parts.path) if form == "auto" else form)


def differences_to_alert(
    sums: Sequence[DailyDifference], limit: Decimal, sent: Mapping[str, str]
) -> dict[str, DailyDifference]:
    """Return the differences for which an alert is due.

    An alert is due when the amount exceeds ``limit``, and again when it has doubled since the last alert.

    sent: the amount in the last alert, by day, partner and currency. The result has the same keys.
    """
    found = {}
    for total in sums:
        name = f"{total.day} {total.partner} {total.currency}"
        amount = Decimal(total.amount)
        if amount > limit and (name not in sent or amount >= 2 * Decimal(sent[name])):
            found[name] = total
    return found


def send_difference_alerts(
    tables: DatabaseReader, member_id: str, limit: Decimal, alerts: AlertSender, time_ms: int
) -> None:
    """Send an alert for each recent day whose calls differ by more money than a limit. time_ms: the present time."""
    sums = read_daily_differences(tables, time_ms // DAY_MS - ALERT_DAYS)
    for name, one in differences_to_alert(sums, limit, alerts.sent).items():
        worth = f"{one.amount} {one.currency}".rstrip()
        calls = format_count(one.calls, "call")
        differ = "differs" if one.calls == 1 else "differ"
        text = f"{one.partner}: {calls} on {one.day} {differ} by {worth}. The limit is {limit}."
        alert = DifferenceAlert(
            text=text,
            member=member_id,
            partner=one.partner,
            day=one.day,
            amount=one.amount,
            currency=one.currency,
            calls=one.calls,
            limit=str(limit),
        )
        alerts.send("difference limit exceeded", alert, name, one.amount)


class AlertSender:
    """Logs alerts, adds them to the mail outbox, and posts them to the webhook in a separate thread.

    Attributes:
        sent: the alerts that were sent: a text for each, such as its amount, by a key that begins with a day.
        counts: how often an alert was ``sent``, ``failed`` after several attempts, or was ``dropped``.
    """

    def __init__(
        self,
        folder: Path,
        webhook: Webhook | None,
        delivery: AlertDelivery | None = None,
        failed_jobs: FailedJobs | None = None,
    ) -> None:
        """folder: where the alert history is stored. Raises ConfigError if it cannot be read."""
        self._log = get_log("ledger-settle")
        self._notes = AlertHistory(folder / FILE_NAME)
        self._delivery = delivery
        self.sent = self._notes.read()
        self.counts: Counter[str] = Counter(dict.fromkeys(OUTCOMES, 0))
        self._queue: WebhookQueue | None = None
        if webhook is not None:
            self._queue = WebhookQueue(
                folder, webhook, counts=self.counts, failed_jobs=failed_jobs or FailedJobs(), on_done=self._notes.add
            )
            self.sent |= {alert.key: alert.note for alert in self._queue.waiting}
            self._queue.start()

    def send(self, event: str, alert: msgspec.Struct, key: str, note: str) -> None:
        """Log an alert and deliver it. Raises StoreError if its e-mail cannot be stored, and then it is not sent.

        event: the log event. key, note: what the alert history stores, so that the alert is not sent again.
        """
        fields = msgspec.to_builtins(alert)
        url = ""
        if self._delivery is not None:
            self._delivery.send_mail(event, fields, f"{key} {note}")
            url = self._delivery.link(fields)
        self._log.warning(event, **{name: value for name, value in fields.items() if name != "event"})
        self.sent[key] = note
        if self._queue is None:
            self._notes.add(key, note)
        else:
            self._queue.add(WaitingAlert(key, note, fields, url))

    def close(self) -> None:
        """Stop posting. Alerts that were not sent are sent after a restart."""
        if self._queue is not None:
            self._queue.close()


class AlertHistory:
    """Stores in a file which alerts were sent: a note for each, by a key that begins with a day. Thread-safe."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lock = threading.Lock()

    def read(self) -> dict[str, str]:
        """Return all notes. Raises ConfigError."""
        if not is_present(self._path):
            return {}
        try:
            return msgspec.json.decode(read_small_file(self._path, "alert history"), type=dict[str, str])
        except msgspec.DecodeError:
            get_log("ledger-settle").warning("alert history is damaged, repeating recent alerts", file=str(self._path))
            self._path.unlink(missing_ok=True)
            return {}

    def add(self, key: str, note: str) -> None:
        """Add a note, and delete the notes of the earliest days if there are more than NOTES_MAX."""
        with self._lock:
            kept = dict(sorted({**self.read(), key: note}.items())[-NOTES_MAX:])
            try:
                replace_file(self._path, msgspec.json.encode(kept))
            except OSError as error:
                get_log("ledger-settle").warning("alert history: writing failed", reason=error.strerror)
