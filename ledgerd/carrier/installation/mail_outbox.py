"""The file ``outbox.json``: keeps each e-mail until the server has accepted it for every recipient.

Source: docs/operate/alarms.md, "Delivery".
"""

import hashlib
import smtplib
import threading
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from ledger.errors import LedgerError, StoreDamaged
from ledger.storage.durable_files import read_json_file, store_file
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.failed_jobs import FailedJobs
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.installation.mail_server import (
    TIMEOUT_S,
    Letter,
    Mail,
    MailServer,
    PermanentMailError,
    Refusal,
    refusal_of,
)

RETRY_FIRST_S: Final = 5.0
RETRY_S_MAX: Final = 300.0
SENT_IDS_MAX: Final = 5_000
_ID_DIGITS: Final = 24


class OutboxState(msgspec.Struct, frozen=True):
    """The contents of the file."""

    waiting: list[Mail] = []
    accepted: dict[str, list[str]] = {}
    """By the id of a waiting message, the recipients who already have it."""
    sent: list[str] = []
    """The ids of the latest messages that were sent."""
    problem: str = ""
    """Why the last attempt failed."""


def read_outbox(path: Path) -> OutboxState:
    """Return the contents of an outbox. Raises StoreError."""
    damaged = StoreDamaged("the mail outbox is damaged", where=str(path))
    return read_json_file(path, OutboxState, damaged) or OutboxState()


class MailOutbox:
    """Stores messages, and sends them in a thread of its own. Thread-safe.

    A message that was refused permanently is not tried again until the next start.
    """

    def __init__(self, path: Path, server: MailServer) -> None:
        """Start sending. Raises StoreError."""
        self._path = path
        self._server = server
        self.failed_jobs = FailedJobs()
        self._log = get_log("service")
        try:
            self._state = read_outbox(path)
        except StoreDamaged:
            self._log.warning("mail: outbox is damaged", file=str(path.replace(path.with_suffix(".damaged"))))
            self._state = OutboxState()
        self._refusals: dict[str, str] = {}
        self._deferrals: dict[str, str] = {}
        self._hurried = threading.Event()
        """Ends the pause before a retry."""
        self._lock = threading.Lock()
        self._woken = threading.Event()
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, name="mail", daemon=True)
        self._thread.start()

    @property
    def failure(self) -> str:
        """The latest permanent refusal of a waiting message."""
        return next(reversed(list(self._refusals.values())), "")

    def add(self, key: str, subject: str, body: str, letter: Letter | None = None) -> None:
        """Store a message durably, unless one with this key was added before. Raises StoreError.

        A letter replaces one that is still waiting, and goes to those who do not have that.
        """
        mail = Mail(_id_of(key), now_ms(), subject, body, letter)
        with self._lock:
            state = self._state
            is_waiting = self.find_waiting(key) is not None
            if mail.id not in state.sent and (letter is not None or not is_waiting):
                state = replace(state, waiting=[*(other for other in state.waiting if other.id != mail.id), mail])
                self._write(state)
                self._state = state
                self._refusals.pop(mail.id, None)
                if self._deferrals.pop(mail.id, None):
                    self._hurried.set()
        self._woken.set()

    def find_waiting(self, key: str) -> Mail | None:
        """Return a message if it has yet to reach any of its recipients."""
        mail_id = _id_of(key)
        return next((mail for mail in self._state.waiting if mail.id == mail_id), None)

    def refusal_of(self, key: str) -> str:
        """Return why a message was refused permanently; empty if it was not."""
        return self._refusals.get(_id_of(key), "")

    def deferral_of(self, key: str) -> str:
        """Return why the last attempt to send a message failed, if it will be retried."""
        return self._deferrals.get(_id_of(key), "")

    def close(self) -> None:
        """Stop, after waiting for the message that is being sent."""
        self._stopped.set()
        self._hurried.set()
        self._woken.set()
        self._thread.join(TIMEOUT_S)

    def _run(self) -> None:
        pause_s = RETRY_FIRST_S
        while True:
            self._woken.clear()
            self._hurried.clear()
            if self._stopped.is_set():
                return
            if problem := self._send_waiting():
                self._log.warning("mail: sending failed", reason=problem, again_s=pause_s)
                self._hurried.wait(pause_s)
                pause_s = min(2 * pause_s, RETRY_S_MAX)
            else:
                pause_s = RETRY_FIRST_S
                self._woken.wait()

    def _send_waiting(self) -> str:
        """Try to send the waiting messages; return the first problem that a retry may solve."""
        waiting = [mail for mail in self._state.waiting if mail.id not in self._refusals]
        if not waiting:
            return ""
        refusals = dict[str, list[Refusal]]()
        refused = dict[str, Refusal]()
        try:
            with self._server.connect() as connection:
                for mail in waiting:
                    if self._stopped.is_set():
                        break
                    if mail not in self._state.waiting:
                        continue
                    try:
                        refused |= self._send(connection, mail, refused)
                        lacking = self._find_lacking(mail)
                        refusals[mail.id] = [refusal for address, refusal in refused.items() if address in lacking]
                    except smtplib.SMTPDataError as error:
                        # A filter that rejects one message must not hold up the others.
                        text, is_permanent = refusal_of(error)
                        refusals[mail.id] = [
                            Refusal(f"the message “{mail.subject}” was rejected: {text}", is_permanent)
                        ]
        except LedgerError as error:
            refusal = Refusal(error.sentence(), isinstance(error, PermanentMailError))
            refusals = {mail.id: refusals.get(mail.id, [refusal]) for mail in waiting}
        with self._lock:
            # A letter that was replaced meanwhile has other recipients.
            unsent = {mail.id: refusals.get(mail.id, []) for mail in waiting if mail in self._state.waiting}
            self._deferrals = {name: one.text for name, own in unsent.items() for one in own if not one.is_permanent}
            for name, own in unsent.items():
                if own and name not in self._deferrals:
                    self._refusals[name] = own[0].text
                    self._log.error("mail: sending failed", reason=self.failure)
            temporary = next(iter(self._deferrals.values()), "")
            problem = temporary or self.failure
            # A round that was cut short does not show that the problem is gone.
            if problem != self._state.problem and (problem or not self._stopped.is_set()):
                self._update(replace(self._state, problem=problem))
        return temporary

    def _find_lacking(self, mail: Mail) -> list[str]:
        accepted = self._state.accepted.get(mail.id, [])
        return [address for address in self._server.recipients_of(mail) if address not in accepted]

    def _send(self, connection: smtplib.SMTP, mail: Mail, skipped: dict[str, Refusal]) -> dict[str, Refusal]:
        """Send a message to the recipients who lack it, except ``skipped``; return those who were refused."""
        everyone = self._server.recipients_of(mail)
        accepted = self._state.accepted.get(mail.id, [])
        recipients = [address for address in self._find_lacking(mail) if address not in skipped]
        refused = self._server.send(connection, mail, recipients) if recipients else {}
        added = [address for address in recipients if address not in refused]
        with self._lock:
            state = self._state
            if {*accepted, *added} >= set(everyone) and mail in state.waiting:
                waiting = [other for other in state.waiting if other.id != mail.id]
                others = {name: addresses for name, addresses in state.accepted.items() if name != mail.id}
                self._update(OutboxState(waiting, others, [*state.sent, mail.id][-SENT_IDS_MAX:], state.problem))
            elif added:
                self._update(replace(state, accepted=state.accepted | {mail.id: accepted + added}))
        return refused

    def _update(self, state: OutboxState) -> None:
        # What was sent counts as sent even if the disk is full.
        self._state = state
        with self.failed_jobs.attempt(
            "saving the mail outbox", LedgerError, self._log.warning, "mail: writing the outbox failed"
        ):
            self._write(state)

    def _write(self, state: OutboxState) -> None:
        store_file(self._path, msgspec.json.encode(state))


def _id_of(key: str) -> str:
    return hashlib.sha256(key.encode()).hexdigest()[:_ID_DIGITS]
