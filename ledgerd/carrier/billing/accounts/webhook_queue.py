"""Keeps alerts in a file until the webhook has accepted them, and posts them in a thread of its own.

Chat services respond with 400 both to an alert that they cannot show and at an address that is turned off. A status
therefore never proves that an alert is at fault. It is given up only if it is refused again directly after a later
alert was accepted.

Source: docs/operate/settlement-service.md, "Alerts".
"""

import threading
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, Protocol

import msgspec

from ledger.errors import StoreDamaged, StoreError
from ledger.storage.durable_files import read_json_file, store_file
from ledgerd.base.runtime.failed_jobs import FailedJobs
from ledgerd.base.runtime.logs import get_log

FILE_NAME: Final = "alerts-waiting.json"
JOB: Final = "posting alerts to the webhook"
QUEUE_MAX: Final = 1_000
"""Number of alerts that can wait; further ones are only logged until the next start."""
RETRY_PAUSES_S: Final = (1.0, 5.0, 25.0, 125.0)
"""Pauses after consecutive failures. The last one repeats, and only then does a failure count in the metrics."""
INVALID_ALERT: Final = frozenset({"status 400", "status 413", "status 422"})
"""The reasons that may be about the alert itself."""
OUTCOMES: Final = ("sent", "failed", "dropped")


class WaitingAlert(msgspec.Struct, frozen=True, eq=False):
    """An alert without its format, which may be another after a restart."""

    key: str
    note: str
    fields: dict[str, Any]
    url: str


class Receiver(Protocol):
    """What the queue needs of a webhook."""

    @property
    def server(self) -> str:
        """The address without its secret path."""

    def post(self, fields: dict[str, Any], url: str) -> str:
        """Post an alert; return an empty text, or the reason why it failed."""


class WebhookQueue:
    """The alerts that wait for a webhook. Thread-safe.

    Attributes:
        waiting: the oldest first. It is replaced, and never changed.
    """

    def __init__(
        self,
        folder: Path,
        webhook: Receiver,
        *,
        counts: Counter[str],
        failed_jobs: FailedJobs,
        on_done: Callable[[str, str], None],
    ) -> None:
        """counts: by ``OUTCOMES``. on_done: gets the key and note of an alert that was accepted or given up."""
        self._path = folder / FILE_NAME
        self._webhook = webhook
        self._counts = counts
        self._failed_jobs = failed_jobs
        self._on_done = on_done
        self._log = get_log("ledger-settle")
        self._lock = threading.Lock()
        self._woken = threading.Event()
        self._stopped = threading.Event()
        self._reasons: dict[WaitingAlert, str] = {}
        """Why the last attempt of an alert failed. The one that has waited longest for a retry is first."""
        self._overtaken: list[WaitingAlert] = []
        """The alerts that were refused before the last post, which was of a later alert and was accepted."""
        self.waiting = self._read()

    def start(self) -> None:
        """Begin posting."""
        threading.Thread(target=self._post_all, name="alerts", daemon=True).start()

    def add(self, alert: WaitingAlert) -> None:
        """Store an alert, and have it posted at once."""
        with self._lock:
            if len(self.waiting) < QUEUE_MAX:
                self._store([*self.waiting, alert])
            else:
                self._note_dropped(alert, "too many alerts are waiting")
        self._woken.set()

    def close(self) -> None:
        """Stop posting. The waiting alerts are posted after a restart."""
        with self._lock:
            self._stopped.set()
        self._woken.set()

    def _post_all(self) -> None:
        failures = 0
        while not self._stopped.is_set():
            self._woken.clear()
            if (alert := self._choose(is_failing=failures > 0)) is None:
                self._woken.wait()
            elif reason := self._post(alert):
                failures += 1
                pause_s = RETRY_PAUSES_S[min(failures, len(RETRY_PAUSES_S)) - 1]
                if failures > len(RETRY_PAUSES_S):
                    self._counts["failed"] += 1
                # Never with the address: its path is the secret.
                self._log.warning("webhook: alert rejected", host=self._webhook.server, reason=reason, again_s=pause_s)
                self._failed_jobs.fail(JOB, reason)
                # A new alert may be urgent, so it ends the pause.
                if all(other in self._reasons for other in self.waiting):
                    self._woken.wait(pause_s)
            else:
                failures = 0

    def _choose(self, *, is_failing: bool) -> WaitingAlert | None:
        """Return the oldest alert while the webhook works. Otherwise they take turns, so that none blocks the rest."""
        if not is_failing:
            return next(iter(self.waiting), None)
        untried = (alert for alert in self.waiting if alert not in self._reasons)
        return next(untried, None) or next(iter(self._reasons), None)

    def _post(self, alert: WaitingAlert) -> str:
        """Post an alert once; return why it has to wait, or an empty text."""
        reason = self._webhook.post(alert.fields, alert.url)
        is_at_fault = reason in INVALID_ALERT and alert in self._overtaken
        self._overtaken = []
        self._reasons.pop(alert, None)
        if is_at_fault:
            self._note_dropped(alert, reason)
        elif reason:
            self._reasons[alert] = reason
            return reason
        else:
            self._counts["sent"] += 1
            earlier = self.waiting[: self.waiting.index(alert)]
            self._overtaken = [other for other in earlier if self._reasons.get(other) in INVALID_ALERT]
        self._failed_jobs.clear(JOB)
        with self._lock:
            # After a stop, the file may belong to the next queue.
            if not self._stopped.is_set():
                self._store([other for other in self.waiting if other is not alert])
        self._on_done(alert.key, alert.note)
        return ""

    def _note_dropped(self, alert: WaitingAlert, reason: str) -> None:
        self._counts["dropped"] += 1
        self._log.warning("webhook: alert dropped", alert=alert.key, reason=reason)

    def _read(self) -> list[WaitingAlert]:
        with suppress(StoreError):
            return read_json_file(self._path, list[WaitingAlert], StoreDamaged("invalid JSON")) or []
        self._log.warning("alert history is damaged, repeating recent alerts", file=str(self._path))
        return []

    def _store(self, waiting: list[WaitingAlert]) -> None:
        # If the disk is full, the alerts are still posted.
        self.waiting = waiting
        try:
            if waiting:
                store_file(self._path, msgspec.json.encode(waiting))
            else:
                self._path.unlink(missing_ok=True)
        except (StoreError, OSError) as error:
            self._log.warning("alert history: writing failed", reason=str(error))
