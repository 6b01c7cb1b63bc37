"""Erases the private data of a party or a month, and applies dispute holds and the retention policy.

An erasure is logged first, and then carried out in steps that are durable and safe to repeat. After a crash it
continues when the vault is opened. It destroys every key with which the data was ever encrypted, so remains of the
database on disk or in a backup reveal nothing. The chain has only salted commitments, so it stays unchanged and valid.

Source: docs/operate/privacy.md, "Erase personal data".
"""

import sqlite3
import threading
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, Final

from ledger.errors import ConfigError, StoreFull
from ledger.state.erasures import REQUEST
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.typed_numbers import mask_telephone_numbers
from ledgerd.cdr.mentions import MentionFinder
from ledgerd.cdr.numbers import ANONYMOUS
from ledgerd.records.vault.dispute_holds import DisputeHolds
from ledgerd.records.vault.erasure_log import save_rule
from ledgerd.records.vault.key_files import end_of_month_ms, months_with_keys
from ledgerd.records.vault.old_rows.erasure import RowEraser
from ledgerd.records.vault.private_parts import BY_REQUEST, LoggedErasure
from ledgerd.records.vault.retention import (
    Retention,
    load_confirmed_time_ms,
    load_retention,
    save_confirmed_time_ms,
    save_final_bill_months,
    save_retention,
)
from ledgerd.records.vault.segments.erasure import SegmentEraser, Target
from ledgerd.records.vault.segments.reader import SegmentReader
from ledgerd.records.vault.segments.writer import SegmentWriter
from ledgerd.records.vault.vault_files import VaultFiles

REASON_CHARACTERS_MAX: Final = 200
"""Maximum length of the reason for an erasure."""

_SHREDDING: Final = """number, kind, what, reason, time_ms, state = 'done', records,
    (SELECT COUNT(*) FROM kept_back AS k WHERE k.shredding = shredding.number)
    + (SELECT COUNT(*) FROM due_erasure AS d WHERE d.shredding = shredding.number AND d.due_ms IS NULL)"""
_REQUESTED: Final = LoggedErasure(
    number=BY_REQUEST,
    kind="subject",
    what="",
    reason="requested by the caller or callee",
    time_ms=0,
    is_done=True,
    records=0,
    held=0,
)
"""Shown as the reason for erased fields if a caller or callee has requested the erasure. It is the same for all
requests, so that a record does not tell whose request it was."""


class VaultEraser:
    """Erases private data in one vault; see ``Vault.erasure``. Calls block, and share the vault's lock.

    Attributes:
        holds: places and releases dispute holds.
    """

    def __init__(self, files: VaultFiles, reader: SegmentReader, writer: SegmentWriter) -> None:
        self._files = files
        self._segments = SegmentEraser(files, reader, writer)
        self._rows = RowEraser(files)
        self._retaining = threading.Lock()
        self.holds = DisputeHolds(files, reader, self._complete_erasures)

    def party_hash(self, party: str) -> bytes:
        """Return this vault's 16-byte keyed hash of a caller or callee, as normalized by ``cdr.numbers``."""
        return self._files.names.party_hash(encode_party(party))

    def has_data_of(self, party: str, *, is_exact: bool = True) -> bool:
        """Return whether the vault has any data about a caller or callee.

        is_exact: for old rows, read the whole key files instead of their indexes, as erasures do.
        """
        with self._files.lock, self._files.converted_errors():
            return any(self._segments.targets_of_party(encode_party(party))) or bool(
                self._files.key_names_of(self.party_hash(party), is_exact=is_exact)
            )

    # -- erasing -----------------------------------------------------------------------------------------------------

    def erase_party(self, party: str, *, reason: str, now_ms: int, mentions: Sequence[int] = ()) -> LoggedErasure:
        """Erase a caller or callee from all present records, durably; return what was done.

        The other party of each record stays and can still be proven. Call-ID, tags, addresses and the raw document are
        erased, because they can identify both parties. Records under a hold are erased when the hold is released. Later
        calls are not affected. Raises ConfigError for an empty party or an invalid reason, StoreError.

        mentions: the numbers of records that contain the party elsewhere. They keep only their caller and callee.
        """
        check_request(party, reason)
        return self._log_erasure("subject", "", reason, now_ms, party=party, mentions=mentions)

    def erase_month(self, period: str, *, reason: str, now_ms: int, rule: str = REQUEST) -> LoggedErasure:
        """Erase the private parts of all calls of a month, except for records under a hold; return the log entry.

        period: the month, such as ``2026-11``.
        rule: the reason to report to the chain, see ``ledger.state.erasures.Rule``. Durable on return. Raises
        ConfigError, StoreError.
        """
        end_of_month_ms(period)
        return self._log_erasure("period", period, reason, now_ms, rule)

    def preview_erasure(self, *, party: str = "", period: str = "", mentions: Sequence[int] = ()) -> tuple[int, int]:
        """Return how many records would be erased now, and how many more only after the release of a hold."""
        with self._files.lock, self._files.converted_errors():
            count, held = self._rows.count(self.party_hash(party) if party else None, period, mentions)
            in_segments = (
                self._segments.count_month(period) if period else self._segments.count(self._targets(party, mentions))
            )
        return count + in_segments[0] - held - in_segments[1], held + in_segments[1]

    def finish_interrupted(self) -> None:
        """Finish erasures that a crash interrupted. Raises StoreError."""
        with self._files.erasure_lock, self._files.lock, self._files.converted_errors():
            if self._has_unfinished_erasures():
                self._complete_erasures()

    def logged_erasures(self) -> list[LoggedErasure]:
        """Return all erasures in the log, the oldest first. Waits for an erasure in progress."""
        with self._files.erasure_lock, self._files.lock, self._files.converted_errors():
            rows = self._files.db.execute(f"SELECT {_SHREDDING} FROM shredding ORDER BY number")  # noqa: S608 - names only
            return [_logged_erasure(row) for row in rows]

    def erasures_by_number(self, numbers: Iterable[int | None]) -> dict[int | None, LoggedErasure]:
        """Return erasures by their numbers. Needs the vault's lock."""
        query = f"SELECT {_SHREDDING} FROM shredding WHERE number = ?"  # noqa: S608 - names only
        rows = [self._files.db.execute(query, (number,)).fetchone() for number in numbers if number is not None]
        return {BY_REQUEST: _REQUESTED} | {row[0]: _logged_erasure(row) for row in rows if row is not None}

    # -- retention ---------------------------------------------------------------------------------------------------

    @property
    def retention(self) -> Retention | None:
        """Return the retention policy; None: private parts are kept without limit."""
        with self._files.lock, self._files.converted_errors():
            return load_retention(self._files.db)

    def set_retention(self, retention: Retention | None) -> None:
        """Set the retention policy, durably. Raises StoreError."""
        with self._files.lock, self._files.converted_errors(), self._files.transaction() as db:
            save_retention(db, retention)

    def mark_bills_final(self, periods: Sequence[str]) -> None:
        """Mark the bills of months as final, durably: a retention policy may wait for that.

        Raises ConfigError for an invalid month, StoreError.
        """
        for period in periods:
            end_of_month_ms(period)
        with self._files.lock, self._files.converted_errors(), self._files.transaction() as db:
            save_final_bill_months(db, periods)

    @property
    def confirmed_time_ms(self) -> int | None:
        """The latest time from ``note_confirmed_time``, to within a day; None if there is none."""
        with self._files.lock, self._files.converted_errors():
            return load_confirmed_time_ms(self._files.db)

    def note_confirmed_time(self, time_ms: int) -> None:
        """Keep a time that is known to have come, for commands that cannot ask the chain. Raises StoreError."""
        if time_ms - (self.confirmed_time_ms or 0) < DAY_MS:
            return
        # At worst, such a command asks for the date.
        with suppress(StoreFull), self._files.lock, self._files.converted_errors(), self._files.transaction() as db:
            save_confirmed_time_ms(db, time_ms)

    def expired_months(self, now_ms: int) -> list[str]:
        """Return the months that are past their retention period and not erased yet, the oldest first."""
        retention = self.retention
        if retention is None:
            return []
        with self._files.lock:
            periods = [
                period for period in months_with_keys(self._files.directory) if retention.has_expired(period, now_ms)
            ]
            return [period for period in periods if self._has_keys(period)]

    def apply_retention(self, now_ms: int) -> list[LoggedErasure]:
        """Erase the months that are past their retention period, except for held records; return what was done."""
        # One thread at a time: a node and the agent in its process keep to the policy of one vault.
        with self._retaining:
            retention = self.retention
            if retention is None:
                return []
            reason = f"retention: kept {retention.describe('its')}"
            rule = retention.rule
            return [
                self.erase_month(period, reason=reason, now_ms=now_ms, rule=rule)
                for period in self.expired_months(now_ms)
            ]

    # -- inside ------------------------------------------------------------------------------------------------------

    def _has_keys(self, period: str) -> bool:
        with self._files.key_file_to_read(period) as file:
            return file.has_keys()

    def _has_unfinished_erasures(self) -> bool:
        """Return whether ``_complete_erasures`` may have work to do, without reading whole key files as it does."""
        is_asked = self._files.db.execute("SELECT 1 FROM shredding WHERE state = 'asked'").fetchone() is not None
        return is_asked or self._segments.has_work() or self._rows.has_released()

    def _targets(self, party: str, mentions: Sequence[int]) -> list[Target]:
        own = list(self._segments.targets_of_party(encode_party(party))) if party else []
        return own + self._segments.targets_of_mentions(mentions)

    def _log_erasure(
        self,
        kind: str,
        month: str,
        reason: str,
        now_ms: int,
        rule: str = REQUEST,
        *,
        party: str = "",
        mentions: Sequence[int] = (),
    ) -> LoggedErasure:
        check_reason(reason)
        with self._files.erasure_lock, self._files.lock, self._files.converted_errors():
            names = self._files.key_names_of(self.party_hash(party), is_exact=True) if party else []
            targets = self._targets(party, mentions)
            with self._files.transaction() as db:
                # A crash before this leaves nothing; after it the erasure is completed in any case.
                number = db.execute(
                    """INSERT INTO shredding (kind, what, reason, time_ms, up_to, state)
                    VALUES (?, ?, ?, ?, 0, 'asked')""",
                    (kind, month, mask_telephone_numbers(reason), now_ms),
                ).lastrowid
                assert number is not None
                save_rule(db, number, rule)
                _mask_stored_reasons(db)
                self._segments.plan(number, now_ms, targets)
                self._rows.plan(number, names, mentions)
            self._complete_erasures()
            return self.erasures_by_number([number])[number]

    def _complete_erasures(self) -> None:
        """Carry out all erasures that are not complete, also those that a released hold had delayed.

        Needs both locks.
        """
        db = self._files.db
        query = "SELECT number, kind, what, time_ms FROM shredding WHERE state = 'asked' ORDER BY number"
        self._segments.erase_due()
        for number, kind, month, time_ms in db.execute(query).fetchall():
            # Nothing may be stored from here until the keys are erased, because it might be encrypted with them.
            if kind == "period":
                self._segments.detach_month(number, month, time_ms)
            self._rows.complete(number, kind, month, time_ms)
            if kind == "period":
                self._segments.delete_month(number, month, time_ms)
            self._segments.destroy_old_keys()
            with self._files.transaction():
                db.execute("UPDATE shredding SET state = 'done' WHERE number = ?", (number,))
        self._rows.erase_released()
        if self._segments.has_work():
            self._segments.destroy_old_keys()
        self._files.truncate_write_ahead_log()


def encode_party(party: str) -> bytes:
    """Return a caller or callee as its private field has it."""
    return party.encode("utf-8", "surrogateescape")


def check_request(party: str, reason: str) -> None:
    """Raise ConfigError unless a caller or callee can be erased with this reason."""
    if party in {"", ANONYMOUS}:
        raise ConfigError("a subject is required", where="subject", expected="a phone number or URI")
    if party.lstrip("+") in reason or MentionFinder(party).find(reason.encode("utf-8", "surrogateescape")):
        raise ConfigError(
            "must not contain the number or URI being erased",
            where="reason",
            hint="Remove it, because the reason is kept in the vault log",
        )
    check_reason(reason)


def check_reason(text: str) -> None:
    """Raise ConfigError unless the reason for an erasure is a single line that fits into the log."""
    if not text or not text.isprintable() or len(text) > REASON_CHARACTERS_MAX:
        expected = f"1 to {REASON_CHARACTERS_MAX} printable characters"
        raise ConfigError("invalid value", where="reason", expected=expected)


def _logged_erasure(row: Sequence[Any] | sqlite3.Row) -> LoggedErasure:
    number, kind, what, reason, time_ms, is_done, records, held = row
    return LoggedErasure(
        number=number,
        kind=kind,
        what=what,
        reason=reason,
        time_ms=time_ms,
        is_done=bool(is_done),
        records=records,
        held=held,
    )


def _mask_stored_reasons(db: sqlite3.Connection) -> None:
    """Mask the numbers in the reasons of holds and erasures, which releases up to 1.9 stored as they were typed."""
    for query, update in (
        ("SELECT reason, number FROM hold", "UPDATE hold SET reason = ? WHERE number = ?"),
        ("SELECT reason, number FROM shredding", "UPDATE shredding SET reason = ? WHERE number = ?"),
    ):
        for reason, number in db.execute(query).fetchall():
            if (masked := mask_telephone_numbers(reason)) != reason:
                db.execute(update, (masked, number))
