"""Stores the checks of a supplier's invoices and call files in a chain's settlement folder.

The list has only periods, amounts, invoice numbers, answers and token names. Findings and dispute packages may have
telephone numbers, so they are encrypted with the member secret.

Source: docs/settle/own-records.md, "Check a supplier's invoice".
"""

import io
import secrets
import threading
from collections.abc import Callable, Sequence
from datetime import date
from decimal import Decimal
from itertools import product
from operator import attrgetter
from pathlib import Path
from typing import Final, Literal
from zipfile import ZipFile

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ledger.errors import StoreDamaged
from ledger.storage.durable_files import disk_errors, read_if_present, read_json_file, sync_directory
from ledgerd.cdr.mentions import MentionFinder
from ledgerd.records.vault.key_files import derive_key
from ledgerd.records.vault.reference_secrets import replace_private_file

FileKind = Literal["invoice", "calls"]
CheckState = Literal["provisional", "disputed", "clear", "resolved", "superseded"]
FINDINGS: Final = "findings"
PACKAGE: Final = "package"
_NONCE_BYTES: Final = 12
_RESTORE_HINT: Final = "Restore the directory from a backup"
_CHANGING: Final = threading.Lock()


class BookedInvoice(msgspec.Struct, frozen=True):
    """A supplier's invoice in the books."""

    id: str
    number: str
    period: str
    total: str
    """Without tax."""
    is_additional: bool
    """Whether it is owed in full, beside the invoice that has replaced your own figure."""


class CheckSummary(msgspec.Struct, frozen=True, kw_only=True):
    """The result of checking a supplier's file. It has no telephone numbers."""

    id: str
    partner: str
    kind: FileKind
    file_digest: str
    """The SHA-256 of the file, which is not stored."""
    first_day: date
    last_day: date
    currency: str
    amount_theirs: str
    amount_ours: str
    difference: str
    """The supplier's amount less ours."""
    state: CheckState
    has_package: bool
    checked_by: str
    checked_ms: int
    resolved_by: str = ""
    resolved_ms: int | None = None
    is_erased: bool = False
    """Whether an erasure has deleted the findings and the dispute package."""
    is_booked: bool = False
    """Whether its invoice has been entered in the books since. Then only what is held back is in doubt."""
    period: str = ""
    """The name of its days, e.g. ``2027-01``. Empty if it was not stored."""
    net_total: str = ""
    """An invoice's calls and other charges, without tax and earlier balances. Empty if it is unknown."""
    disputed_charges: str = ""
    """By how much its other charges exceed the fees in the books, once a user has said that this was not agreed."""
    invoice_number: str = ""
    answers: tuple[str, ...] = ()
    """The `id` of each answer that was given. Once the invoice is accepted, a new check of its file has them too."""
    entered_period: str = ""
    """The days that the user gave for the file, if any."""
    other_invoices: tuple[BookedInvoice, ...] = ()
    """The invoices other than this one that the books have for its days."""

    @property
    def claim(self) -> str:
        """What is in doubt while it is disputed."""
        if not self.disputed_charges:
            return self.difference
        return str(max(Decimal(self.difference), Decimal(0)) + Decimal(self.disputed_charges))


def _replaces(new: CheckSummary, old: CheckSummary) -> bool:
    covers = new.first_day <= old.first_day and old.last_day <= new.last_day
    is_as_good = new.state != "provisional" and new.kind in {"invoice", old.kind}
    return new.partner == old.partner and (new.file_digest == old.file_digest or (covers and is_as_good))


def open_disputes(checks: Sequence[CheckSummary]) -> list[CheckSummary]:
    """Return the checks whose difference is in doubt. A call file does not count beside an invoice for its days."""
    invoices = [each for each in checks if each.kind == "invoice" and each.state in {"disputed", "resolved"}]

    def is_invoiced(check: CheckSummary) -> bool:
        return any(
            each.partner == check.partner and each.first_day <= check.last_day and check.first_day <= each.last_day
            for each in invoices
        )

    return [each for each in checks if each.state == "disputed" and (each.kind == "invoice" or not is_invoiced(each))]


class StoredChecks:
    """The checks of one chain. Any thread can use it. Its methods raise StoreError."""

    def __init__(self, settlement: Path) -> None:
        self._folder = settlement / "invoice-checks"
        self._list = self._folder / "checks.json"

    def read(self) -> list[CheckSummary]:
        """Return all checks, the earliest first."""
        damaged = StoreDamaged("the list of checks is damaged", where=str(self._list), hint=_RESTORE_HINT)
        return read_json_file(self._list, list[CheckSummary], damaged) or []

    def add(self, check: CheckSummary, parts: dict[str, bytes], secret: bytes) -> None:
        """Store a check with its ``FINDINGS`` and ``PACKAGE``, and mark those that it replaces."""
        with _CHANGING:
            earlier = [
                msgspec.structs.replace(old, state="superseded") if _replaces(check, old) else old
                for old in self.read()
            ]
            self._folder.mkdir(mode=0o700, exist_ok=True)
            # The list comes first, so that an erasure finds every file, even after a crash.
            replace_private_file(self._list, msgspec.json.encode([*earlier, check]))
            for part, data in parts.items():
                self._write_part(check, part, data, secret)

    def _write_part(self, check: CheckSummary, part: str, data: bytes, secret: bytes) -> None:
        name = f"{check.id}.{part}"
        nonce = secrets.token_bytes(_NONCE_BYTES)
        replace_private_file(self._folder / name, nonce + _cipher(secret).encrypt(nonce, data, name.encode()))

    def take_from(self, former: StoredChecks, *, former_secret: bytes, secret: bytes) -> None:
        """Move the checks of another chain here. Repeating this completes it after a crash."""
        with _CHANGING:
            if not (moved := former.read()):
                return
            checks = {check.id: check for check in [*moved, *self.read()]}
            with disk_errors(self._folder):
                self._folder.mkdir(mode=0o700, exist_ok=True)
                sync_directory(self._folder.parent)
                replace_private_file(
                    self._list, msgspec.json.encode(sorted(checks.values(), key=attrgetter("checked_ms")))
                )
                for check, part in product(moved, (FINDINGS, PACKAGE)):
                    if (data := former.read_part(check, part, former_secret)) is not None:
                        self._write_part(check, part, data, secret)
                        (former._folder / f"{check.id}.{part}").unlink()
                sync_directory(former._folder)
                former._list.unlink()

    def read_part(self, check: CheckSummary, part: str, secret: bytes) -> bytes | None:
        """Return the ``FINDINGS`` or the ``PACKAGE`` of a check; None if it has none."""
        path = self._folder / f"{check.id}.{part}"
        if (data := read_if_present(path)) is None:
            return None
        try:
            return _cipher(secret).decrypt(data[:_NONCE_BYTES], data[_NONCE_BYTES:], path.name.encode())
        except InvalidTag, ValueError:
            raise StoreDamaged("a file of a check is damaged", where=str(path), hint=_RESTORE_HINT) from None

    def resolve(self, check_id: str, actor: str, time_ms: int) -> None:
        """Record that a check's difference is no longer in dispute."""
        self._change(check_id, state="resolved", resolved_by=actor, resolved_ms=time_ms)

    def erase(self, finder: MentionFinder, read_secret: Callable[[], bytes], *, is_dry_run: bool) -> int:
        """Delete the findings and packages that mention a person; return the number of their checks."""
        found = [check for check in self.read() if self._mentions(check, finder, read_secret())]
        for check in () if is_dry_run else found:
            self._change(check.id, is_erased=True, has_package=False)
            with disk_errors(self._folder):
                for part in (FINDINGS, PACKAGE):
                    (self._folder / f"{check.id}.{part}").unlink(missing_ok=True)
                sync_directory(self._folder)
        return len(found)

    def _mentions(self, check: CheckSummary, finder: MentionFinder, secret: bytes) -> bool:
        if finder.find(self.read_part(check, FINDINGS, secret) or b""):
            return True
        if (package := self.read_part(check, PACKAGE, secret)) is None:
            return False
        # The letter and the workbook have only lines that are also in the findings.
        with ZipFile(io.BytesIO(package)) as archive:
            return bool(finder.find(archive.read("calls.csv")))

    def _change(self, check_id: str, **fields: object) -> None:
        with _CHANGING:
            checks = [msgspec.structs.replace(each, **fields) if each.id == check_id else each for each in self.read()]
            replace_private_file(self._list, msgspec.json.encode(checks))


def _cipher(secret: bytes) -> AESGCM:
    return AESGCM(derive_key(secret, "invoice-checks"))
