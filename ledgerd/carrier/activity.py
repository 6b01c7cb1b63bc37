"""The file ``activity.jsonl``: who changed trunks or access, and who saw telephone numbers. It has no numbers itself.

Source: docs/operate/access.md, "Activity".
"""

from __future__ import annotations

import getpass
import os
from collections.abc import Iterator
from contextlib import suppress
from contextvars import ContextVar
from typing import Final, Literal

import msgspec

from ledger.storage.durable_files import store_error_of
from ledgerd.carrier.directory import Carrier
from ledgerd.runtime.clock import now_ms

Subject = Literal["rates", "trunks", "books", "numbers", "access"]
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
    activity = Activity(
        time_ms=now_ms(), actor=ACTOR.get() or _login_name(), subject=subject, partner=partner, text=text
    )
    try:
        with os.fdopen(os.open(carrier.activity, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600), "ab", 0) as file:
            # The line break comes first, so that a line which a crash has cut short does not spoil the next.
            file.write(b"\n" + msgspec.json.encode(activity))
            os.fsync(file.fileno())
    except OSError as error:
        raise store_error_of(error, carrier.activity) from None


def read_activity(carrier: Carrier) -> Iterator[Activity]:
    """Yield the file's complete lines. Raises StoreError."""
    try:
        with suppress(FileNotFoundError), carrier.activity.open("rb") as file:
            for line in file:
                with suppress(msgspec.DecodeError, UnicodeDecodeError):
                    yield msgspec.json.decode(line, type=Activity)
    except OSError as error:
        raise store_error_of(error, carrier.activity) from None


def _login_name() -> str:
    try:
        return getpass.getuser()
    except (KeyError, OSError):
        return f"user {os.getuid()}"
