"""Records who did what, without telephone numbers.

Changes of trunks, rates and the books are in ``books.log``. Access and views of numbers are in ``activity.jsonl``.

Source: docs/operate/access.md, "Activity".
"""

import os
from collections.abc import Iterator
from contextlib import suppress
from contextvars import ContextVar
from typing import Final, Literal

import msgspec

from ledger.errors import StoreDamaged
from ledger.storage.durable_files import disk_errors
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.process.user_name import user_name
from ledgerd.carrier.installation.books_log import make_entry, open_books_log
from ledgerd.carrier.installation.directory import Carrier

Subject = Literal["rates", "trunks", "books", "numbers", "access"]
_SUBJECTS_OF_BOOKS: Final = ("rates", "trunks", "books")
ACTOR: Final = ContextVar("actor", default="")
"""The user whose request is being served; empty in a command."""


class Activity(msgspec.Struct, frozen=True, kw_only=True):
    """Something that a user did."""

    time_ms: int
    actor: str
    subject: Subject
    partner: str = ""
    text: str


def record_activity(carrier: Carrier, subject: Subject, text: str, partner: str = "") -> None:
    """Append what the present user has done, durably. Raises StoreError."""
    activity = Activity(time_ms=now_ms(), actor=present_actor(), subject=subject, partner=partner, text=text)
    if subject in _SUBJECTS_OF_BOOKS:
        entry = make_entry("activity", (subject, text), actor=activity.actor, time_ms=activity.time_ms, partner=partner)
        # The change has been made, so the other file records it while the log is damaged.
        with suppress(StoreDamaged):
            open_books_log(carrier.path).append(lambda _: [entry])
            return
    flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT
    with disk_errors(carrier.activity), os.fdopen(os.open(carrier.activity, flags, 0o600), "ab", 0) as file:
        # The line break comes first, so that a line which a crash has cut short does not spoil the next.
        file.write(b"\n" + msgspec.json.encode(activity))
        os.fsync(file.fileno())


def read_activity(carrier: Carrier) -> Iterator[Activity]:
    """Yield what was recorded. Raises StoreError."""
    for entry in open_books_log(carrier.path).read().entries:
        if entry.kind == "activity":
            subject, text = entry.decode(tuple[Subject, str])
            yield Activity(time_ms=entry.time_ms, actor=entry.actor, subject=subject, partner=entry.partner, text=text)
    with disk_errors(carrier.activity), suppress(FileNotFoundError), carrier.activity.open("rb") as file:
        for line in file:
            with suppress(msgspec.DecodeError, UnicodeDecodeError):
                yield msgspec.json.decode(line, type=Activity)


def present_actor() -> str:
    """Return the user whose request is being served, or who runs the command."""
    return ACTOR.get() or user_name()
