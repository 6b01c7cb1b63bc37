"""Streamed files have the format of those that are encrypted at once, and no damaged byte reaches a reader."""

import random
import tracemalloc
from hashlib import file_digest

import pytest

from ledger.errors import StoreDamaged
from ledgerd.carrier.billing.journal import encrypted_files
from ledgerd.carrier.billing.journal.own_journal import JournalEntry, OwnJournal


@pytest.fixture
def journal(tmp_path, monkeypatch):
    monkeypatch.setattr(encrypted_files, "PIECE_BYTES", 16)
    journal = OwnJournal(tmp_path, bytes(32))
    journal.create("beta")
    return journal


@pytest.mark.parametrize("size", [0, 1, 16, 17, 64])
def test_either_reader_opens_the_files_of_either_writer(journal, size):
    data = random.Random(size).randbytes(size)
    journal.write_file("whole", data)
    with journal.writing_file("streamed") as write:
        write(data[:5])
        write(data[5:])
    for name in "whole", "streamed":
        assert journal.open_file(name).read() == journal.read_file(name) == data


def test_damage_anywhere_is_found_before_the_first_byte_is_read(journal):
    journal.write_file("calls", bytes(50))
    journal.write_file("other", bytes(50))
    path = journal.path / "calls"
    intact = path.read_bytes()
    changed = [intact[:at] + bytes([byte ^ 1]) + intact[at + 1 :] for at, byte in enumerate(intact)]
    truncated = [intact[:size] for size in range(len(intact))]
    for contents in *changed, *truncated, intact + b"\0", (journal.path / "other").read_bytes():
        path.write_bytes(contents)
        with pytest.raises(StoreDamaged, match="calls"):
            journal.open_file("calls")


def test_a_file_that_changes_after_it_was_opened_is_not_read(journal):
    journal.write_file("calls", bytes(50))
    file = journal.open_file("calls")
    path = journal.path / "calls"
    path.write_bytes(path.read_bytes()[:28] + bytes(50))
    assert file.read(16) == bytes(16)
    with pytest.raises(StoreDamaged):
        file.read(1)


def test_a_file_is_written_named_in_a_step_and_read_without_being_held(journal, monkeypatch):
    monkeypatch.setattr(encrypted_files, "PIECE_BYTES", 2**16)
    tracemalloc.start()
    try:
        with journal.writing_file("moved-calls-0") as write:
            for _ in range(128):
                write(bytes(2**16))
        journal.append(JournalEntry(0))
        digest = file_digest(journal.open_file("moved-calls-0"), "sha256").hexdigest()
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert journal.entries()[0].digests == {"moved-calls-0": digest}
    assert peak < 2**21
