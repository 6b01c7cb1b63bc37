"""The log of the books keeps every acknowledged entry, and reveals every change."""

import errno
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack
from itertools import permutations
from unittest.mock import Mock

import pytest

from ledger.errors import StoreDamaged, StoreError
from ledgerd.carrier.installation.books_log import BooksLog, make_entry
from ledgerd.carrier.upgrades.from_1_3.json_books import convert_books, read_any_books
from tests.ledgerd.carrier.billing.books.kit import Books
from tests.ledgerd.carrier.billing.books.test_entries import RELEASED

WRITER = """
import pathlib, sys
from ledgerd.carrier.installation.books_log import BooksLog, make_entry
log = BooksLog(pathlib.Path(sys.argv[1]))
for number in range(2000):
    log.append(lambda _: [make_entry("activity", number, actor=sys.argv[2], time_ms=1)])
    print(number, flush=True)
"""


def add(home, *numbers):
    BooksLog(home).append(lambda _: [make_entry("activity", each, actor="ann", time_ms=1) for each in numbers])


def read(home, actor="ann"):
    return [entry.decode(int) for entry in BooksLog(home).read().entries if entry.actor == actor]


@pytest.mark.slow
def test_every_changed_byte_lost_end_and_other_order_is_detected(tmp_path):
    for number in range(3):
        add(tmp_path, number)
    log = BooksLog(tmp_path)
    text = log.read().text
    changed = {text[:at] + bytes([byte]) + text[at + 1 :] for at in range(len(text)) for byte in (0, text[at] ^ 1)}
    shortened = {text[:at] for at in range(len(text))}
    reordered = {
        b"".join(lines) for count in (1, 2, 3) for lines in permutations(text.splitlines(keepends=True), count)
    }
    for damaged in (changed | shortened | reordered) - {text}:
        log.path.write_bytes(damaged)
        with pytest.raises(StoreDamaged):
            log.verify()
        with pytest.raises(StoreDamaged):
            add(tmp_path, 9)
        assert log.path.read_bytes() == damaged
    log.path.write_bytes(text)
    assert len(log.verify().entries) == 3


def test_an_interrupted_commit_counts_completely_or_not_at_all(tmp_path):
    log, head = tmp_path / "books.log", tmp_path / "books.head"
    add(tmp_path, 1)
    before, head_before = log.read_bytes(), head.read_bytes()
    add(tmp_path, 2, 3)
    line = log.read_bytes().removeprefix(before)
    for written in (*(line[:size] for size in range(0, len(line), 16)), line[:-1], bytes(80) + line[80:], line):
        log.write_bytes(before + written)
        head.write_bytes(head_before)
        add(tmp_path, 4)
        assert read(tmp_path) == ([1, 2, 3, 4] if written == line else [1, 4])


def test_a_commit_that_fails_leaves_no_entry(tmp_path, monkeypatch):
    add(tmp_path, 1)
    monkeypatch.setattr(os, "fsync", Mock(side_effect=OSError(errno.ENOSPC, "full")))
    with pytest.raises(StoreError):
        add(tmp_path, 2)
    assert read(tmp_path) == [1]


@pytest.mark.slow
def test_writers_that_are_killed_lose_no_acknowledged_entry(tmp_path):
    with ExitStack() as stack:
        commands = {name: [sys.executable, "-c", WRITER, tmp_path, name] for name in ("ann", "bob", "cy")}
        writers = {
            name: stack.enter_context(subprocess.Popen(words, stdout=subprocess.PIPE))
            for name, words in commands.items()
        }
        for name, writer in writers.items():
            for number in range(20):
                assert int(writer.stdout.readline()) == number
            writer.kill()
            acknowledged = 20 + len(writer.stdout.readlines())
            assert read(tmp_path, name) in (list(range(acknowledged)), list(range(acknowledged + 1)))


def test_earlier_books_are_converted_once_and_never_ignored(tmp_path):
    shutil.copy(RELEASED / "books.json", tmp_path)
    earlier, file = read_any_books(tmp_path), tmp_path / "books.json"
    with pytest.raises(StoreDamaged, match="not been converted"):
        Books(tmp_path).read()
    convert_books(tmp_path)
    payment = Books(tmp_path).pay("2027-01", "1")
    converted = file.read_bytes()
    # A crash may come between the commit and the replacement of the file.
    for contents in (converted, (RELEASED / "books.json").read_bytes()):
        file.write_bytes(contents)
        books = Books(tmp_path).read()
        assert (books.periods, books.log) == (earlier.periods, (*earlier.log, payment))
        convert_books(tmp_path)
        assert (Books(tmp_path).read(), file.read_bytes()) == (books, converted)
    file.write_text('{"format": 2}')
    with pytest.raises(StoreDamaged, match="does not belong"):
        Books(tmp_path).read()
    file.write_bytes(converted)
    for name in ("books.log", "books.head"):
        (tmp_path / name).unlink()
    with pytest.raises(StoreDamaged, match="lacks the entries"):
        Books(tmp_path).read()
