"""Reads the CDRs in a spool, a snapshot or an unpacked backup, including processed ones, without changing any file.

They are searched for erased data. Opening them as a spool or vault would write to them.
"""

import sqlite3
from collections.abc import Container, Iterator
from pathlib import Path

import msgspec

from ledger.errors import StoreDamaged, StoreError
from ledger.storage.durable_files import disk_errors, is_present
from ledgerd.agent.building.channel_history import read_dialled_numbers
from ledgerd.agent.building.pending_documents import read_waiting_rows
from ledgerd.agent.dead_letters.queue import QueueEvent
from ledgerd.agent.sources.call_journal import find_journals
from ledgerd.agent.spool.frames import decode_frames, detach_slip
from ledgerd.base.runtime.copies.sqlite_copies import read_sqlite
from ledgerd.base.runtime.spool_files import SpoolPosition
from ledgerd.carrier.mediation.routed_calls.held_calls import held_documents_in
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.records.vault.vault import Vault

StoredDocument = tuple[int, bytes, int]
"""The kind, content and arrival time of a CDR. Kind and time are 0 for damaged data."""


class ForeignBackup(StoreDamaged):
    """A backup has vaults, but none with the secret of the vault whose erasures are verified."""


def documents_in_backup(folder: Path, vault: Vault) -> Iterator[StoredDocument]:
    """Yield every CDR below ``folder`` that deleting keys does not erase. Raises StoreError.

    vault: decrypts parts of incomplete calls and mirrored calls, for which only the member secret is needed.
    """
    for path in sorted(folder.rglob("*.seg")):
        if is_present(path.parent / "cursor"):
            yield from _documents_in_segment(path)
    for directory in sorted(folder.rglob("dead")):
        yield from documents_in_dead_letters(directory)
    for spool in sorted({path.parent for path in folder.rglob("calls-*")}):
        for journal in find_journals(spool, vault):
            yield from ((DocumentKind.HEP, *call) for call in journal.documents(include_ended=True))
    for path in own_databases_in(folder, vault):
        yield from _documents_in_database(path, vault)


def own_databases_in(folder: Path, vault: Vault) -> list[Path]:
    """Return the databases below ``folder`` that have the secret of ``vault``. Raises StoreError.

    A carrier has a vault and a secret for each chain. If no database has this secret, the backup is the wrong one.
    """
    found = sorted(folder.rglob("vault.sqlite"))
    own = []
    for path in found:
        try:
            own += [path] if vault.erasure_check.is_own(path) else []
        except sqlite3.Error:
            raise _unsearchable(path) from None
    if found and not own:
        raise ForeignBackup.from_error(_unsearchable(found[0]))
    return own


def documents_in_spool(spool: Path) -> Iterator[StoredDocument]:
    """Yield the CDRs in the files of a spool that is in use. Raises StoreError."""
    for path in sorted(spool.glob("*.seg")):
        try:
            yield from _documents_in_segment(path)
        except StoreError:
            if is_present(path):
                raise


def documents_in_dead_letters(directory: Path, skipped_ids: Container[str] = ()) -> Iterator[StoredDocument]:
    """Yield the documents in a directory of dead letters, including dropped ones and a crash's temporary file."""
    for path in sorted(directory.glob("letters.*")):
        for line in _read(path).splitlines():
            try:
                letter = msgspec.json.decode(line, type=QueueEvent)
                if letter.has_document and letter.id not in skipped_ids:
                    yield letter.kind, letter.data, letter.time_ms
            except msgspec.DecodeError, ValueError, RecursionError:
                yield 0, line, 0


def _documents_in_segment(path: Path) -> Iterator[StoredDocument]:
    data = _read(path)
    first = int(path.stem) if path.stem.isdecimal() else 0
    frames, end, _ = decode_frames(data, SpoolPosition(first, 0, first), len(data), len(data), 0)
    yield from ((frame.kind, frame.document, frame.time_ms) for frame in frames)
    if end.offset < len(data):
        yield 0, data[end.offset :], 0


def _documents_in_database(database: Path, vault: Vault) -> Iterator[StoredDocument]:
    """Yield the CDRs of incomplete and of held calls, and the numbers in Asterisk's remembered rows."""
    try:
        with read_sqlite(database) as db:
            for stored_kind, taken_ms, name, body in read_waiting_rows(db):
                kind, document, _ = detach_slip(stored_kind, vault.decrypt_with_member_secret(body, name))
                yield kind, document, taken_ms
            yield from held_documents_in(db, vault)
            yield from ((0, numbers, taken_ms) for _, numbers, taken_ms in read_dialled_numbers(db, vault))
    except sqlite3.Error, StoreDamaged:
        raise _unsearchable(database) from None


def _unsearchable(database: Path) -> StoreDamaged:
    return StoreDamaged("cannot search the vault: it is damaged or belongs to another member", where=str(database))


def _read(path: Path) -> bytes:
    with disk_errors(path):
        return path.read_bytes()
