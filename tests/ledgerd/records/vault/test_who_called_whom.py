"""Tests every number of a range against every record, given the member secret, the vault and the chain.

Before an erasure, this finds all records of a number. Afterwards it finds only those of numbers that were not erased.
"""

from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from ledger.commitment import PRIVATE_FIELDS, make_private_part
from ledger.partner_references import (
    ReferencedCall,
    ReferenceSecret,
    compute_reference_tokens,
    make_references,
    move_secrets_forward,
    read_references,
)
from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.records.vault.key_lines import DERIVED, make_key_name
from ledgerd.records.vault.keyed_hashes import KeyedHashes
from ledgerd.records.vault.old_tables import party_index, party_index_merging
from ledgerd.records.vault.reference_secrets import read_reference_secrets, write_reference_secrets
from ledgerd.records.vault.vault import Vault, VaultEntry

SECRET = bytes(range(32))
NOVEMBER_MS = 1_795_231_128_494
NUMBERS = [f"+44207183{number:04}" for number in range(20)]
RECORDS = 300
ERASED = NUMBERS[:6]
CHANCE = Random(5)
CALLS = {
    number.to_bytes(16): (*CHANCE.sample(NUMBERS, 2), NOVEMBER_MS + number % 3 * 20 * DAY_MS)
    for number in range(RECORDS)
}
"""Caller, callee and time of each record."""


def document_of(record_key: bytes, caller: str, callee: str) -> str:
    """Return what a platform wrote of a call: whoever tests numbers may know all else of it."""
    return f'{{"call_id":"{record_key.hex()}","from":"{caller}","to":"{callee}"}}'


def expected(numbers: list[str]) -> dict[str, set[bytes]]:
    """Return the records of numbers."""
    return {number: {key for key, call in CALLS.items() if number in call[:2]} for number in numbers}


class Guesser:
    """Has the secret and the files as they lie on the disk, and knows how the vault is made."""

    def __init__(self, folder: Path) -> None:
        self.names = KeyedHashes(SECRET)
        self.files = {path.name: path.read_bytes() for path in sorted(folder.iterdir())}
        self.everything = b"".join(self.files.values())

    def names_of(self, number: str) -> Iterator[bytes]:
        """Give what may stand for a number in a record: its keyed hash, and what lines with that hash are called."""
        subject = self.names.party_hash(number.encode())
        yield subject
        for data in self.files.values():
            at = data.find(subject.hex().encode())
            while at >= 0:
                begin = at - DERIVED.subject.start
                yield make_key_name(begin // DERIVED.size, DERIVED.prefix_in(data[begin:]))
                at = data.find(subject.hex().encode(), at + 1)

    def records_of(self, number: str) -> set[bytes]:
        """Return the keys of records next to which anything stands that is the number's."""
        found = set()
        for name in self.names_of(number):
            at = self.everything.find(name)
            while at >= 0:
                near = self.everything[max(0, at - 120) : at]
                found |= {key for key in CALLS if key in near}
                at = self.everything.find(name, at + 1)
        return found

    def documents_with(self, number: str) -> int:
        """Return how many documents are on the disk, or their keyed hashes, if the number was in them."""
        found = 0
        for key, (caller, callee, _) in CALLS.items():
            for pair in ((number, callee), (caller, number)):
                text = document_of(key, *pair).encode()
                found += self.names.content_hash(text) in self.everything or text in self.everything
        return found


@pytest.fixture
def vault(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, old_rows: None) -> Iterator[Vault]:
    """Return a vault with all calls as old rows, in spans and runs of its index."""
    monkeypatch.setattr(party_index, "SPAN_RECORDS", 90)
    monkeypatch.setattr(party_index_merging, "SPANS_PER_RUN", 2)
    opened = Vault(tmp_path / "vault", SECRET)
    entries = []
    for key, (caller, callee, setup_ms) in CALLS.items():
        document = document_of(key, caller, callee)
        values = {"caller": caller, "callee": callee, "call_id": key.hex(), "raw": document}
        part = make_private_part(values, [CHANCE.randbytes(32) for _ in PRIVATE_FIELDS])
        entries.append(VaultEntry(key, setup_ms, opened.content_hash(document.encode()), part))
    for first in range(0, RECORDS, 40):
        opened.store(entries[first : first + 40])
    yield opened
    opened.close()


@pytest.mark.slow
def test_erased_numbers_cannot_be_linked_to_records_by_guessing(vault: Vault) -> None:
    vault.close()
    before = Guesser(vault.directory)
    # A row names caller and callee behind its key, so whoever looks near a name may take a neighbour's key for it, too.
    assert all(records <= before.records_of(number) for number, records in expected(NUMBERS).items())
    again = Vault(vault.directory, SECRET)
    for number in ERASED:
        again.erasure.erase_party(number, reason="a letter", now_ms=NOVEMBER_MS)
    left = [number for number in NUMBERS if number not in ERASED]
    assert {number: {key for key, _ in again.records_of(number)} for number in left} == expected(left)
    # Who is left is found in the index, and nothing else is there: it would show which calls were of one person.
    again._files.truncate_write_ahead_log()
    tables = "SELECT entries FROM party_bucket UNION ALL SELECT entries FROM party_run_bucket"
    entries = sum(len(row) // 7 for (row,) in again._db.execute(tables))
    entries += sum(
        any(row[at : at + 4])
        for (row,) in again._db.execute("SELECT subjects FROM party")
        for at in range(0, len(row), 4)
    )
    assert entries == sum(map(len, expected(left).values()))
    again.close()
    after = Guesser(vault.directory)
    assert {number: after.records_of(number) for number in ERASED} == {number: set() for number in ERASED}
    assert [number for number in ERASED if after.documents_with(number) or number.encode() in after.everything] == []
    assert all(records <= after.records_of(number) for number, records in expected(left).items())


@pytest.mark.slow
def test_no_number_can_be_linked_to_a_record_of_an_erased_month(vault: Vault) -> None:
    for period in ("2026-11", "2026-12"):
        vault.erasure.erase_month(period, reason="over", now_ms=NOVEMBER_MS)
    vault.close()
    after = Guesser(vault.directory)
    assert [number for number in NUMBERS if after.records_of(number) or after.documents_with(number)] == []
    with_names = Vault(vault.directory, SECRET)
    query = "SELECT count(*) FROM record WHERE caller <> x'' OR callee <> x'' OR content <> x''"
    assert with_names._db.execute(query).fetchone() == (0,)
    with_names.close()


def test_on_chain_references_reveal_no_number_without_the_day_keys(tmp_path: Path) -> None:
    """The chain keeps the links for ever; whoever has the key of a day finds out which numbers were called on it."""
    today, path = NOVEMBER_MS // DAY_MS, tmp_path / "links"
    link = ReferenceSecret("bravo", 1, today - 3, None, bytes(32))
    times = {key: NOVEMBER_MS - number % 3 * DAY_MS for number, key in enumerate(list(CALLS)[:60])}
    chain = {}
    for key, setup_ms in times.items():
        tokens = compute_reference_tokens(
            link.key_of(setup_ms // DAY_MS), [ReferencedCall(setup_ms, key.hex(), CALLS[key][1])]
        )
        (chain[key],) = make_references(link.key_of(setup_ms // DAY_MS), [(key, setup_ms)], tokens)

    def called(number: str) -> set[bytes]:
        found = set()
        for kept in read_reference_secrets(path, SECRET):
            for key, setup_ms in times.items():
                if setup_ms // DAY_MS >= kept.day:
                    day_key = kept.key_of(setup_ms // DAY_MS)
                    (read,) = read_references(day_key, [(key, setup_ms)], [chain[key]])
                    (guess,) = compute_reference_tokens(
                        day_key, [ReferencedCall(setup_ms // MINUTE_MS * MINUTE_MS, "", number)]
                    )
                    found |= {key} if read is not None and read.number == guess.number else set()
        return found

    write_reference_secrets(path, SECRET, [link])
    assert {number: called(number) for number in NUMBERS} == {
        number: {key for key in times if CALLS[key][1] == number} for number in NUMBERS
    }
    write_reference_secrets(path, SECRET, move_secrets_forward([link], today + 1))
    assert [number for number in NUMBERS if called(number)] == []
