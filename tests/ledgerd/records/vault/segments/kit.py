"""Calls for a vault, and a reader of its files that tries every key on every piece."""

import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from pathlib import Path

from ledger.commitment import check_field
from ledgerd.records.vault.entries import EncodedEntry, encode_new_entries
from ledgerd.records.vault.key_files import KeyFile
from ledgerd.records.vault.keyed_hashes import KeyedHashes
from ledgerd.records.vault.private_parts import UnreadableBody
from ledgerd.records.vault.segments.pieces import Contents, open_piece
from ledgerd.records.vault.vault import Vault
from tests.ledgerd.records.vault.vault_kit import NOVEMBER_MS, SECRET, key

PARTIES = [f"+44207183875{number}" for number in range(7)]


def values_of(number: int) -> list[bytes]:
    """Return the private fields of a record. Its caller is ``PARTIES[number % 7]``, and its callee the one before."""
    caller, callee = PARTIES[number % 7].encode(), PARTIES[number % 7 - 1].encode()
    return [caller, callee, b"call-%d" % number, b"a", b"", b"192.0.2.1", b"%d: %b to %b" % (number, caller, callee)]


def make_entries(numbers: Iterable[int], setup_ms: int = NOVEMBER_MS) -> tuple[list[EncodedEntry], dict[int, bytes]]:
    """Return the entries of one batch, and the commitment of each by its number."""
    numbers = list(numbers)
    entries, commitments = encode_new_entries(
        KeyedHashes(SECRET),
        values=list(map(values_of, numbers)),
        record_keys=list(map(key, numbers)),
        setups_ms=[setup_ms] * len(numbers),
        documents=[b"kamailio/" + values_of(number)[-1] for number in numbers],
        routes=[""] * len(numbers),
    )
    return entries, dict(zip(numbers, commitments, strict=True))


def store(vault: Vault, numbers: Iterable[int], setup_ms: int = NOVEMBER_MS) -> dict[int, bytes]:
    """Store one batch, and return its commitments."""
    entries, commitments = make_entries(numbers, setup_ms)
    vault.store(entries)
    return commitments


def proven_fields(vault: Vault, commitments: dict[int, bytes]) -> dict[int, set[str]]:
    """Return the names of each record's remaining fields, after checking their proofs."""
    views = {number: vault.private_view(key(number)) for number in commitments}
    for number, view in views.items():
        assert None not in view.erased.values()
        for name in view.fields:
            check_field(*view.prove(name), commitments[number])
    return {number: set(view.fields) for number, view in views.items()}


def decryptable(database: Path, key_folder: Path) -> Iterator[Contents]:
    """Yield each piece of a closed database that any key in a folder decrypts."""
    files = [KeyFile(key_folder, path.name[5:-6], SECRET) for path in key_folder.glob("keys-*.jsonl")]
    keys = [own for file in files for own in file.keys_of(list(file.names()))]
    with closing(sqlite3.connect(database)) as db:
        pieces = db.execute("SELECT segment, first, body FROM piece").fetchall()
    for segment, first, body in pieces:
        for own in keys:
            with suppress(UnreadableBody):
                yield open_piece(body, own, segment=segment, first=first)


def decryptable_parties(database: Path, key_folder: Path) -> set[str]:
    """Return all PARTIES that occur in any field of the result of ``decryptable``."""
    records = [record for contents in decryptable(database, key_folder) for record in contents.records]
    text = b" ".join(value for record in records for value in record.fields.values)
    return {party for party in PARTIES if party.encode() in text}
