"""Stores the terms, corrections and closed periods of an account with a partner that does not run ledgerd.

A chain carries these only between two members, so they are files in the account's folder: one for each step, encrypted
with the member secret, and never changed. They are primary data.

Terms:

- A *step* (``JournalEntry``) is one change of the account. Its file is called by its number, as ``00000001``.
- A *rate step* is an upload or its undoing in the rate schedule, which is a database beside the steps. It *counts*,
  that is, it applies to calls, once a step's ``rate_steps`` includes it.
- A step *names* an upload or a file by storing its SHA-256, which makes a later change or loss evident. Each step also
  names the one before it, and the carrier's *log of the books* names every step.
- A rate step is *sealed* by a keyed hash in the schedule. That protects it until a step names it.

A change writes its upload or files first, then the step, and then the log's entry. A crash before the step leaves data
that does not count. A crash after it leaves a step that counts, and that the next start enters in the log.

Each check but the last changes no file:

- ``check_rates`` checks the rate steps, before the schedule is used.
- ``verify_with_log`` also reads all steps and the log again, to find the obstacles to a closing.
- ``verify`` reads all steps again, hashes the uploads, and looks for the named files. It does not verify the whole log.
- ``check_for_closing`` adds the uploads and files to ``verify_with_log``, and completes the log.

Tests: tests/ledgerd/carrier/billing/journal, and tests/integration/service/test_rate_changes.py.

Source: docs/operate/settlement-service.md, "What is stored".
"""

import io
import os
import re
import secrets
import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from typing import Final

import msgspec
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ledger.errors import StoreDamaged, StoreError
from ledger.state.statements import StatementDigest
from ledger.storage.durable_files import disk_errors, is_present
from ledgerd.backup.installation import SCHEDULE_FILE
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.billing.books.bills import Bill
from ledgerd.carrier.billing.journal import earlier_journals
from ledgerd.carrier.billing.journal.encrypted_files import (
    RESTORE_HINT,
    AuthenticatedFile,
    Write,
    encrypting,
    hash_contents,
    reading_errors,
)
from ledgerd.carrier.billing.journal.logged_steps import (
    LoggedStep,
    check_no_account_is_lost,
    count_matching,
    log_of_account,
    lost_step,
)
from ledgerd.carrier.billing.journal.own_steps import Closing, RecordedCorrection, RecordedShift, TermsVersion
from ledgerd.carrier.billing.link_keys import NONCE_BYTES, lock_directory
from ledgerd.carrier.installation.activity import present_actor
from ledgerd.carrier.installation.books_log import LogContents, LogEntry, make_entry
from ledgerd.carrier.installation.own_chains import JOURNAL_DIRECTORY, MOVED_FILE, PARTNER_FILE, Standing
from ledgerd.rating.schedule.database import damaged
from ledgerd.rating.schedule.store import ScheduleStore
from ledgerd.records.vault.key_files import derive_key
from ledgerd.records.vault.reference_secrets import replace_private_file

_UPLOAD: Final = "upload-"
TOTALS: Final = "prices-totals"
_CLOSED_FILES: Final = "statement", "calls", "rates", "records", "prices", TOTALS
_CALL_FILES: Final = re.compile(r"erased-calls-[0-9a-f]{16}|moved-calls-[0-9]+")


class Handover(msgspec.Struct, frozen=True):
    """When the account continues on a chain with the partner."""

    from_ms: int | None
    """Calls set up from then on are not in this account. None: an earlier handover is cancelled."""


class Listing(msgspec.Struct, frozen=True):
    """How a partner is listed."""

    title: str = ""
    """The name that people see; empty for the partner's short name."""
    standing: Standing = "active"


class Move(msgspec.Struct, frozen=True):
    """The account continues on the carrier's chain."""

    chain: str
    """The name of its former chain."""
    height: int
    """What the account adds to the heights of the carrier's chain, so that they follow those of the former one."""
    time_ms: int
    parts: list[tuple[int, int]]
    """The first and the last day in UTC of each file of its calls."""
    counts: list[tuple[int, str, str, str, int, int, int]]
    """Each a ``CallCount`` of the former chain's agent, or of its closed dead letters."""


class JournalEntry(msgspec.Struct, frozen=True, omit_defaults=True):
    """One step."""

    time_ms: int
    height: int = 0
    """The block from which it counts."""
    terms: list[TermsVersion] = []
    corrections: list[RecordedCorrection] = []
    shift: RecordedShift | None = None
    closing: Closing | None = None
    earlier_bills: dict[str, list[Bill]] = {}
    """By digest, the bills of closings that were stored without them."""
    payment_days: int | None = None
    handover: Handover | None = None
    rate_steps: int = 0
    """If not 0, how many steps of the rate schedule count from now on."""
    has_empty_schedule: bool = False
    """The account was added without rates."""
    move: Move | None = None
    listing: Listing | None = None
    actor: str = ""
    """Who took the step."""
    previous: str = ""
    """The hash of the step before it; empty in the first, and in those that are older than the log."""
    rates_sha256: str = ""
    """With ``rate_steps``, the hash of these steps."""
    digests: dict[str, str] | None = None
    """The SHA-256 of each upload and file that no earlier step names; None in a step without digests."""
    messages: list[bytes] = []
    """With ``closed``, what a step in the form of messages has instead of terms, corrections and closings."""
    closed: StatementDigest | None = None

    @property
    def next_height(self) -> int:
        """The lowest height of a later step, which must come after all the records that a closing has billed."""
        cut_off = 0 if self.closing is None else self.closing.details.height
        return max(self.height, cut_off + 1)

    def to_log(self, partner: str, number: int, digest: str) -> LogEntry:
        """Return the entry that names this step in the log of the books."""
        parts = {
            "terms": self.terms,
            "rates": self.rate_steps,
            "correction": self.corrections,
            "time shift": self.shift,
            "statement": earlier_journals.has_statement(self.messages),
            "closing": self.closing,
            "bills": self.earlier_bills,
            "handover": self.handover,
            "move": self.move,
            "settings": self.listing,
        }
        what = " and ".join(name for name, part in parts.items() if part) or "digests"
        step = LoggedStep(number, digest, what, statement=self.closing.digest.hex() if self.closing else "")
        return make_entry("step", step, actor=self.actor, time_ms=self.time_ms, partner=partner)


class OwnJournal:
    """The steps of one account. Any thread can use it, and so can several processes."""

    def __init__(self, folder: Path, member_secret: bytes) -> None:
        """folder: the account's folder."""
        self.path = folder / JOURNAL_DIRECTORY
        self._key = derive_key(member_secret, "own-records")
        self._cipher = AESGCM(self._key)
        self._log = log_of_account(folder)
        self.partner = folder.name
        self.rates = ScheduleStore(self.path / SCHEDULE_FILE, derive_key(member_secret, "rate-steps"))
        self._steps: tuple[list[JournalEntry], list[str]] = [], []
        """The steps that have been read, and their hashes."""
        self._unreadable_file = ""
        self._lock = threading.RLock()
        self._is_locked = False

    def create(self, partner: str) -> None:
        """Create an empty journal."""
        self.path.mkdir(mode=0o700, parents=True)
        replace_private_file(self.path / PARTNER_FILE, f"{partner}\n".encode())

    @contextmanager
    def changing(self) -> Iterator[None]:
        """Keep all other writers waiting. It may be nested."""
        with self._lock:
            if self._is_locked:
                yield
                return
            with lock_directory(self.path):
                if is_present(self.path / MOVED_FILE):
                    raise StoreError("the account has just moved to the carrier's chain", hint="Retry in a few seconds")
                self._is_locked = True
                try:
                    yield
                finally:
                    self._is_locked = False

    def entries(self) -> list[JournalEntry]:
        """Return all steps, the earliest first. Raises StoreError, also if one is missing."""
        if name := self._unreadable_file:
            self.read_file(name)
            self._unreadable_file = ""
        return self._read_steps()[0]

    def read_required_file(self, name: str) -> bytes:
        """Like ``read_file``, but if that fails, so does the whole account until the file is restored."""
        try:
            return self.read_file(name)
        except StoreError:
            self._unreadable_file = name
            raise

    def append(self, entry: JournalEntry) -> None:
        """Add a step durably. Raises LedgerError."""
        with self.changing():
            entries, hashes = self._read_steps()
            try:
                digests = self._hash_new_uploads(entry) | self._hash_new_files([*entries, entry])
            except StoreDamaged:
                if entry.rate_steps:
                    raise
                # Rates without digests are named once they have been restored.
                digests = None
            linked = msgspec.structs.replace(
                entry,
                actor=entry.actor or present_actor(),
                previous=hashes[-1] if hashes else "",
                rates_sha256=self.rates.hash_steps(entry.rate_steps) if entry.rate_steps else "",
                digests=digests,
            )
            # The step counts from here on. After a crash, the service enters it in the log when it starts.
            self.write_file(f"{len(hashes) + 1:08}", msgspec.msgpack.encode(linked))
            self.enter_in_log()

    def name_earlier_data(self) -> None:
        """Add a step with the digests of what is stored without them, if there is none. Raises LedgerError."""
        if self.entries() and not self._has_digests:
            # Raises for a damaged schedule, so that no step is added in vain.
            self.rates.hash_uploads(())
            self.name_new_files()

    def name_new_files(self) -> None:
        """Add a step that has only digests. Raises LedgerError."""
        with self.changing():
            self.append(JournalEntry(now_ms(), self.next_height()))

    @property
    def _has_digests(self) -> bool:
        return any(entry.digests is not None for entry in self.entries()[-1:])

    @property
    def _digests(self) -> dict[str, str]:
        return {name: digest for entry in self.entries() for name, digest in (entry.digests or {}).items()}

    def _hash_new_uploads(self, entry: JournalEntry) -> dict[str, str]:
        counted = self.rate_steps
        hashes = dict[int, str]()
        if self._has_digests and entry.rate_steps:
            sealed = self.rates.read_sealed(counted)[: entry.rate_steps - counted]
            hashes = {number: digest for number, digest in sealed if digest}
        elif not self._has_digests and (count := entry.rate_steps or counted):
            numbers = {step.number for step in self.rates.read().steps[:count]}
            named = self._digests
            hashes = self.rates.hash_uploads([number for number in numbers if f"{_UPLOAD}{number}" not in named])
        return {f"{_UPLOAD}{number}": digest for number, digest in sorted(hashes.items())}

    def _hash_new_files(self, entries: list[JournalEntry]) -> dict[str, str]:
        closed = {f"{kind}-{each.closing.digest.hex()}" for each in entries if each.closing for kind in _CLOSED_FILES}
        digests = {}
        for name in sorted(self._list_files() - self._digests.keys()):
            if name in closed or _CALL_FILES.fullmatch(name):
                # A damaged file is named once it has been restored.
                with suppress(StoreDamaged):
                    digests[name] = hash_contents(self.path / name, self._key)
        return digests

    def _list_files(self) -> set[str]:
        with disk_errors(self.path):
            return set(os.listdir(self.path))  # noqa: PTH208

    def enter_in_log(self) -> None:
        """Enter the steps that the log of the books lacks. A failure is reported by ``check_for_closing``."""
        with suppress(StoreError):
            self._enter_in_log()

    def verify(self) -> None:
        """Read all steps again. Raises StoreError unless they and the rates are those that were entered."""
        self._read_checked([], [])
        self.check_rates()
        self._check_digests()
        # ``find_incomplete_statements`` authenticates the other files of statements.
        for name in self._digests:
            if name.startswith(TOTALS) or _CALL_FILES.fullmatch(name):
                self.read_file(name)

    def _check_digests(self) -> None:
        """Raise StoreError unless the uploads are as the steps name them, and the files exist. These are encrypted."""
        digests = self._digests
        uploads = {
            int(name.removeprefix(_UPLOAD)): digests.pop(name) for name in [*digests] if name.startswith(_UPLOAD)
        }
        if missing := digests.keys() - self._list_files():
            self.read_file(min(missing))
        stored = self.rates.hash_uploads(uploads) if uploads else {}
        if changed := [number for number in uploads if stored[number] != uploads[number]]:
            what = f"the rates of upload {min(changed)} for {self.partner} were changed outside ledgerd"
            hint = f"Restore the account's {SCHEDULE_FILE} from a backup with all its uploads, or else its directory"
            raise StoreDamaged(what, where=str(self.rates.path), hint=hint)

    def check_rates(self) -> None:
        """Raise StoreError unless the rate schedule begins with the uploads that count, and any others are sealed."""
        latest = next((entry for entry in reversed(self.entries()) if entry.rates_sha256), None)
        if latest is not None and self.rates.hash_steps(latest.rate_steps) != latest.rates_sha256:
            raise damaged(self.rates.path)
        if self._has_digests and self.has_schedule:
            self.rates.read_sealed(self.rate_steps)

    def check_for_closing(self) -> None:
        """Raise StoreError unless the log of the books is intact, and has exactly the steps of this account."""
        self.verify_with_log()
        self._check_digests()
        self._enter_in_log()

    def verify_with_log(self) -> None:
        """Raise StoreError unless the log of the books and this account are intact. This changes no file."""
        if self._log is not None:
            check_no_account_is_lost(self._log.verify(), settlement=self.path.parents[2])
        self._read_checked([], [])
        self.check_rates()

    def find_lost_steps(self) -> list[LogEntry]:
        """Return the steps in the log from the first that the account lacks. Raises StoreError if a file is damaged."""
        logged = self._logged_steps()
        _, hashes = self._read_files([], []) if is_present(self.path.parent) else ([], [])
        return logged[count_matching(logged, hashes) :]

    def _logged_steps(self) -> list[LogEntry]:
        return [] if self._log is None else self._log.read().steps.get(self.partner, [])

    def _enter_in_log(self) -> None:
        entries, hashes = self._read_steps()

        def missing(contents: LogContents) -> list[LogEntry]:
            indexes = range(len(contents.steps.get(self.partner, [])), len(entries))
            return [entries[index].to_log(self.partner, index + 1, hashes[index]) for index in indexes]

        if self._log is not None and len(self._logged_steps()) < len(entries):
            self._log.append(missing)

    def _read_steps(self) -> tuple[list[JournalEntry], list[str]]:
        entries, hashes = self._steps
        # The service asks this of hundreds of accounts every second.
        if not entries or os.access(f"{self.path}/{len(entries) + 1:08}", os.F_OK):
            self._steps = entries, hashes = self._read_checked(entries, hashes)
        return entries, hashes

    def _read_checked(self, entries: list[JournalEntry], hashes: list[str]) -> tuple[list[JournalEntry], list[str]]:
        logged = []
        # A damaged log stops closings and payments, but not the pricing of calls. It is read before the files it names.
        with suppress(StoreDamaged):
            logged = self._logged_steps()
        entries, hashes = self._read_files(entries, hashes)
        matching = count_matching(logged, hashes)
        has_foreign_step = bool(logged) and not all(entry.previous for entry in entries[len(logged) :])
        if matching < len(logged) or has_foreign_step:
            raise lost_step(self.partner, matching + 1, self.path / f"{matching + 1:08}")
        return entries, hashes

    def _read_files(self, entries: list[JournalEntry], hashes: list[str]) -> tuple[list[JournalEntry], list[str]]:
        """Return the given steps and hashes, followed by those of all later files."""
        count = max((int(name) for name in self._list_files() if name.isdecimal()), default=0)
        entries = list(entries)
        hashes = list(hashes)
        for number in range(len(entries) + 1, count + 1):
            data = self.read_file(name := f"{number:08}")
            entry = msgspec.msgpack.decode(data, type=JournalEntry)
            if entry.previous and [entry.previous] != hashes[-1:]:
                what = "a step of the account does not follow the previous one"
                raise StoreDamaged(what, where=str(self.path / name), hint=RESTORE_HINT)
            is_earlier = entry.messages or entry.closed
            entries.append(self._convert_earlier(entry, entries) if is_earlier else entry)
            hashes.append(sha256(data).hexdigest())
        return entries, hashes

    def _convert_earlier(self, entry: JournalEntry, before: list[JournalEntry]) -> JournalEntry:
        """Return a step in the form of messages with the fields that steps have now. Raises StoreDamaged."""
        number = len(before) + 1
        if entry.closed is None:
            messages = earlier_journals.without_decks(entry.messages)
            return msgspec.structs.replace(
                entry,
                messages=messages,
                terms=[each.version for each in earlier_journals.read_terms(messages)],
                corrections=earlier_journals.read_corrections(number, messages),
                actor=entry.actor or earlier_journals.read_actor(messages),
            )
        latest_first = ((each.height, each.messages) for each in reversed(before))
        if (stated := earlier_journals.find_closing(entry.closed.digest, latest_first)) is None:
            what = "a step of the account closes a period whose statement is missing"
            raise StoreDamaged(what, where=str(self.path / f"{number:08}"), hint=RESTORE_HINT)
        height, closing = stated
        return msgspec.structs.replace(entry, height=height, closing=closing)

    @property
    def terms(self) -> list[TermsVersion]:
        """All versions of the terms, in the order in which they were recorded."""
        return [version for entry in self.entries() for version in entry.terms]

    @property
    def closings(self) -> list[Closing]:
        """The statements, in the order in which they closed their periods."""
        return [entry.closing for entry in self.entries() if entry.closing]

    @property
    def handover_ms(self) -> int | None:
        """From when calls belong on a chain with the partner; None if that has not been arranged."""
        return next((each.handover.from_ms for each in reversed(self.entries()) if each.handover), None)

    @property
    def listing(self) -> Listing:
        """How the partner is listed now."""
        return next((each.listing for each in reversed(self.entries()) if each.listing), Listing())

    @property
    def has_closed_period(self) -> bool:
        """Whether anything has been billed."""
        return any(entry.closing for entry in self.entries())

    @property
    def payment_days(self) -> int | None:
        """The number of days within which a statement is to be paid."""
        return next((each.payment_days for each in reversed(self.entries()) if each.payment_days is not None), None)

    @property
    def rate_steps(self) -> int:
        """How many steps of the rate schedule count."""
        return next((each.rate_steps for each in reversed(self.entries()) if each.rate_steps), 0)

    @property
    def has_schedule(self) -> bool:
        """False while the rates are only in the steps, as decks."""
        return any(each.rate_steps or each.has_empty_schedule for each in self.entries())

    @property
    def move(self) -> Move | None:
        """How the account came to the carrier's chain; None if it began where it is."""
        return next((each.move for each in self.entries() if each.move), None)

    def account_height(self, chain_height: int) -> int:
        """Return the height by which the account orders a block of its present chain."""
        return chain_height + (move.height if (move := self.move) else 0)

    def next_height(self, final_height: int = 0) -> int:
        """Return the height of a new step. No block has it, but it must come after all that statements have covered."""
        return max([self.account_height(final_height), *(entry.next_height for entry in self.entries())])

    def write_file(self, name: str, data: bytes) -> None:
        """Store a small encrypted file. Raises LedgerError."""
        nonce = secrets.token_bytes(NONCE_BYTES)
        replace_private_file(self.path / name, nonce + self._cipher.encrypt(nonce, data, name.encode()))

    def read_file(self, name: str) -> bytes:
        """Return the contents of a small encrypted file. Raises StoreError."""
        path = self.path / name
        with reading_errors(path):
            data = memoryview(path.read_bytes())
            return self._cipher.decrypt(data[:NONCE_BYTES], data[NONCE_BYTES:], name.encode())

    def writing_file(self, name: str) -> AbstractContextManager[Write]:
        """Store an encrypted file of any size, with what the block writes. Raises StoreError."""
        return encrypting(self.path / name, self._key)

    def open_file(self, name: str) -> io.BufferedReader:
        """Authenticate an encrypted file of any size, and open its contents. Raises StoreError, and so does reading."""
        return io.BufferedReader(AuthenticatedFile(self.path / name, self._key))

    def remove_unfinished_files(self) -> None:
        """Delete the files that a crash interrupted during a closing. Call it while ``changing``. Raises StoreError."""
        with disk_errors(self.path):
            for name in self._list_files():
                if name.endswith(".new") and name.rpartition("-")[0] in _CLOSED_FILES:
                    (self.path / name).unlink()

    def read_entry(self, number: int) -> JournalEntry:
        """Return a step as it is stored, with any rate decks in it. Raises StoreError."""
        return msgspec.msgpack.decode(self.read_file(f"{number:08}"), type=JournalEntry)
