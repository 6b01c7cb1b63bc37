"""The possible results of building a record from a document: the record, or the document postponed or rejected."""

from collections.abc import Sequence
from typing import Final

import msgspec

from ledgerd.cdr.channels.kept_names import without_kept_channels
from ledgerd.cdr.numbers import is_national_number
from ledgerd.cdr.platforms.amended_rows import without_amendment
from ledgerd.cdr.platforms.questions import without_answer
from ledgerd.cdr.rows.export_ids import without_export_id
from ledgerd.records.builder import CarrierProfile
from ledgerd.records.partners.pair_linker import without_kept_ends
from ledgerd.records.vault.entries import EncodedEntry

UNREAD_NUMBER: Final = "a number is in national format, but no region is set"
"""The warning for a record with a national number of an unknown country. A search finds such a record only by the
number as the platform wrote it."""


class RejectedDocument(msgspec.Struct, array_like=True, tag=1, gc=False):
    """A document that cannot become a record, and the reason."""

    reason: str


class PostponedDocument(msgspec.Struct, array_like=True, tag=2, gc=False):
    """A document that has to wait for others of its call, or until the call's end time has passed."""

    call: bytes
    """The key that all documents of the call share, not hashed."""
    role: int
    due_ms: int
    """The time at which the document is checked again."""


class BuiltRecord(msgspec.Struct, array_like=True, tag=3, gc=False):
    """A record ready to be signed, with its private part for the vault."""

    data: bytes
    """The record's canonical encoding."""
    entry: EncodedEntry
    warning: str
    """The first problem with the call's data, such as a value that was left out, with the reason; empty if none."""
    flags: list[str]
    refusal: str = ""
    """Says that the call is too old, or an identical row; empty if it can be recorded. The document of such a call
    becomes a dead letter, unless the ledger already has the record."""
    onward: BuiltRecord | None = None
    """The second record of a transit call, for the partner that it went to."""
    leg: bytes = b""
    """Its priced leg, if a worker has made one; see ``worker_pricing``."""
    warnings: tuple[str, ...] = ()
    """One sentence for each value that was left out, for a sender that waits."""
    earlier: BuiltRecord | None = None
    """The record that release 1.9 made of the same row, if it read other times. It is only ever looked up."""
    keys_with_other_legs: tuple[bytes, ...] = ()
    """The keys that an amended row may have had before, when its channels gave it another leg."""


class PreparedRecord(msgspec.Struct, array_like=True, gc=False):
    """A record that a worker has built before the call was routed, and what it assumed."""

    builder_version: bytes
    built_ms: int
    record: BuiltRecord


class SkippedAttempt(msgspec.Struct, array_like=True, tag=4, gc=False):
    """A failed attempt that went to no partner, or a repeated row. A record would count as a further call."""


BuildResult = RejectedDocument | PostponedDocument | BuiltRecord | SkippedAttempt


def national_number_warning(private: Sequence[bytes], profile: CarrierProfile) -> str:
    """Return a warning if caller or callee is a national number of an unknown country, else an empty text.

    private: the private fields, the caller first and then the callee.
    """
    caller = private[0]
    callee = private[1]
    if profile.region or caller[:1] == b"+" == callee[:1]:
        return ""
    return UNREAD_NUMBER if is_national_number(caller) or is_national_number(callee) else ""


def content_hash_input(platform: str, raw: str) -> str:
    """Return the platform and the raw document as one text, by which a document is recognized if it is sent again.

    The vault stores a keyed hash of this text as ``content``.
    """
    as_written = without_answer(without_export_id(without_amendment(raw)))
    return f"{platform}/{without_kept_channels(without_kept_ends(as_written))}"
