"""After each update, the copy equals the directory at one moment, and costs about as much as what has changed."""

import io
import os
import random
import shutil
import subprocess
import sys
from contextlib import closing
from random import Random

import pytest

from ledger.errors import PeerError
from ledger.storage.durable_files import replace_file
from ledgerd.carrier.upkeep.standby.changes import (
    BLOCK_BYTES,
    Commit,
    Receiver,
    Write,
    apply_changes,
    encode_frame,
    read_changes,
    take_inventory,
)
from ledgerd.carrier.upkeep.standby.file_changes import FileOpener
from ledgerd.carrier.upkeep.standby.large_databases import LargeDatabases
from ledgerd.carrier.upkeep.standby.snapshot import Update, stream_snapshot
from ledgerd.records.vault.vault import Vault
from ledgerd.records.vault.vault_files import PAGE_BYTES
from tests.ledgerd.records.vault.segments.kit import PARTIES, proven_fields, store
from tests.ledgerd.records.vault.vault_kit import SECRET, entry, forget, key, private_part

DATA = "chains/a/data"


class Pair:
    def __init__(self, folder):
        self.home, self.copy, self.vaults, self._state = folder / "home", folder / "copy", [], {}
        (self.home / DATA).mkdir(parents=True)
        self.copy.mkdir()
        self.opener, self.large = FileOpener(self.home), LargeDatabases(self.home)

    def frames(self):
        self._state = yield from stream_snapshot(self.opener, self.large, self.vaults, Update(self._state, Receiver()))
        yield encode_frame(Commit(1, 1))

    def apply(self, stream):
        apply_changes(read_changes(io.BytesIO(stream)), self.copy)

    def update(self):
        self.apply(b"".join(self.frames()))


@pytest.fixture
def pair(tmp_path):
    pair = Pair(tmp_path)
    with closing(pair.opener), closing(pair.large):
        yield pair


@pytest.fixture
def vault(pair):
    with closing(Vault(pair.home / DATA / "vault", SECRET)) as vault:
        pair.vaults.append(vault)
        yield vault


def change_at_random(path, draw):
    data = draw.randbytes(draw.choice([0, 1, BLOCK_BYTES, 2 * BLOCK_BYTES + 5]))
    step = draw.choice(["append", "append", "replace", "remove", "overwrite end", "folder"])
    if path.is_dir():
        shutil.rmtree(path)
    if step == "replace":
        replace_file(path, data + (path.read_bytes()[len(data) :] if path.exists() else b""))
    elif step in {"remove", "folder"}:
        path.unlink(missing_ok=True)
        if step == "folder":
            (path / "empty").mkdir(parents=True)
    else:
        with path.open("ab") as file:
            file.truncate(file.tell() if step == "append" else draw.randint(0, file.tell()))
            file.write(data)


@pytest.mark.parametrize("seed", range(3))
def test_copy_follows_any_changes_although_updates_are_interrupted(pair, seed):
    draw, names = random.Random(seed), ["Zürich (old).csv", "rates.sqlite", f"{DATA}/1.seg", f"{DATA}/2.seg"]
    for _ in range(30):
        for name in draw.choices(names, k=3):
            change_at_random(pair.home / name, draw)
        stream = b"".join(pair.frames())
        with pytest.raises(PeerError, match="incomplete"):
            pair.apply(stream[: draw.randrange(len(stream))])
        pair.apply(stream)
        assert take_inventory(pair.home) == take_inventory(pair.copy)


@pytest.mark.slow
def test_only_the_written_parts_of_vault_and_segment_are_read(pair, vault, monkeypatch):
    monkeypatch.setattr("ledgerd.records.vault.vault_files.CHECKPOINT_BYTES", 1 << 20)
    (segment := pair.home / DATA / "1.seg").write_bytes(bytes(100 * BLOCK_BYTES))
    pair.update()
    for first in range(0, 20_000, 2_000):
        callers = {number: Random(number).randbytes(200).hex() for number in range(first, first + 2_000)}
        vault.store([entry(vault, number, caller=caller) for number, caller in callers.items()])
    pair.update()
    vault.store([entry(vault, 20_000)])
    with segment.open("ab") as file:
        file.write(b"more")
    sizes, read = [], os.pread
    with monkeypatch.context() as patch:
        patch.setattr(os, "pread", lambda handle, size, offset: sizes.append(size) or read(handle, size, offset))
        pair.update()
    database = f"{DATA}/vault/vault.sqlite"
    assert sum(sizes) < (pair.home / database).stat().st_size / 4
    assert take_inventory(pair.home)[database] == take_inventory(pair.copy)[database]
    with closing(Vault(pair.copy / DATA / "vault", SECRET)) as copied:
        assert copied.private_part(key(20_000)) == private_part()


def test_only_the_written_pages_of_a_vault_are_sent(pair, vault):
    database = f"{DATA}/vault/vault.sqlite"
    store(vault, range(200))
    pair.update()
    for number in range(200, 205):
        store(vault, [number])
        stream = b"".join(pair.frames())
        pair.apply(stream)
        assert take_inventory(pair.home)[database] == take_inventory(pair.copy)[database]
        assert any(len(getattr(change, "data", b"")) == PAGE_BYTES for change in read_changes(io.BytesIO(stream)))


def test_an_erasure_removes_the_old_keys_and_segments_from_the_copy(pair, vault, monkeypatch):
    monkeypatch.setattr("ledgerd.records.vault.segments.writer.SEGMENT_RECORDS", 20)
    commitments, copy = store(vault, range(50)), pair.copy / DATA / "vault"
    pair.update()
    traces = [line[41:73] for line in (copy / "keys-2026-11.jsonl").read_bytes().splitlines()]
    traces += [body[:40] for (body,) in vault._db.execute("SELECT body FROM piece")]

    def count_traces():
        copied = b"".join(path.read_bytes() for path in copy.iterdir())
        return sum(trace in copied for trace in traces)

    assert count_traces() == 6
    forget(vault, PARTIES[0])
    pair.update()
    assert count_traces() == 0
    with closing(Vault(copy, SECRET)) as copied:
        assert copied.calls_of(PARTIES[0]) == []
        assert proven_fields(copied, commitments) == proven_fields(vault, commitments)


def test_books_and_chain_are_of_one_moment(pair, vault, monkeypatch):
    names, freeze, versions = ["books.json", f"{DATA}/head"], vault.freeze, [b"3", b"2", b"1"]

    def change_and_freeze():
        for name in names if versions else ():
            replace_file(pair.home / name, versions[-1])
        del versions[-1:]
        return freeze()

    monkeypatch.setattr(vault, "freeze", change_and_freeze)
    pair.update()
    assert [(pair.copy / name).read_bytes() for name in names] == [b"3", b"3"]


def test_vault_stays_locked_for_other_processes(pair, vault):
    pair.update()
    program = "import sqlite3, sys; sqlite3.connect(sys.argv[1], timeout=0).execute('SELECT * FROM vault')"
    command = [sys.executable, "-c", program, vault.directory / "vault.sqlite"]
    assert b"database is locked" in subprocess.run(command, capture_output=True, check=False).stderr


def test_unmounted_disk_is_an_error_and_not_a_deletion(pair):
    (pair.home / "chains/b").symlink_to(pair.home / "unmounted")
    with pytest.raises(FileNotFoundError):
        pair.update()


@pytest.mark.parametrize("name", ["../x", "/x", "a/../../x", "", "a\0"])
def test_names_outside_the_copy_are_refused(name):
    with pytest.raises(PeerError, match="invalid file name"):
        next(read_changes(io.BytesIO(encode_frame(Write(name, 0)))))
