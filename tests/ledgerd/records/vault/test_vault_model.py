"""A vault against a plain model of its calls, under random operations that are killed at random file operations.

A kill is simulated by copying the vault's files at that moment, and continuing with the copy.
"""

import os
import shutil
from collections.abc import Callable
from functools import partial
from pathlib import Path
from random import Random
from typing import NamedTuple

import pytest

from ledger.commitment import make_private_part
from ledgerd.records.vault import hash_index, index_runs
from ledgerd.records.vault.index_runs import MARK_BYTES
from ledgerd.records.vault.old_rows import erasure
from ledgerd.records.vault.segments import erasure as segment_erasure
from ledgerd.records.vault.segments import writer
from ledgerd.records.vault.vault import Vault, VaultEntry
from ledgerd.records.vault.vault_files import VaultFiles

SECRET = bytes(range(32))
MONTHS = {f"2026-{month:02}": 1_767_225_600_000 + (month * 31 - 20) * 86_400_000 for month in range(1, 7)}
"""More months than are open at once, each with a time in it."""
NUMBERS = [f"+44207183{number:04}" for number in range(25)]
KEYS = [Random(number).randbytes(16) for number in range(120)]


class Call(NamedTuple):
    """What the vault should show of a record; None for an erased party."""

    month: str
    caller: str | None
    callee: str | None


Model = dict[bytes, Call]


def choose_operation(vault: Vault, model: Model, random: Random) -> tuple[Callable[[], object], Model, str]:
    """Return a random operation, the model after it, and the party that it erases, if any."""
    action, party = random.choice(["store"] * 6 + ["party", "party", "month", "discard"]), random.choice(NUMBERS)
    month = random.choice(list(MONTHS))
    if action == "party":
        after = {key: Call(*(None if value == party else value for value in call)) for key, call in model.items()}
        return partial(vault.erasure.erase_party, party, reason="request", now_ms=0), after, party
    if action == "month":
        after = {key: Call(month, None, None) if call.month == month else call for key, call in model.items()}
        return partial(vault.erasure.erase_month, month, reason="expired", now_ms=0), after, ""
    keys = random.sample(KEYS, random.randint(1, 12))
    if action == "discard":

        def discard() -> None:
            with vault.transaction(discarded=keys):
                pass

        return discard, {key: call for key, call in model.items() if key not in keys}, ""
    new = {key: Call(random.choice([month, month, *MONTHS]), *random.choices(NUMBERS, k=2)) for key in keys}
    entries = [
        VaultEntry(key, MONTHS[month], b"c", make_private_part({"caller": caller, "callee": callee}, [bytes(32)] * 7))
        for key, (month, caller, callee) in new.items()
    ]
    return partial(vault.store, entries), model | new, ""


def read_model(vault: Vault) -> Model:
    """Return what the vault shows of every record."""
    months = {record.record_key: record.period for record in vault.records_before(None, len(KEYS) + 1)}
    assert vault.find(KEYS).keys() == months.keys()
    views = {key: vault.private_view(key) for key in months}
    assert all(None not in view.erased.values() for view in views.values())
    return {
        key: Call(
            months[key], *(view.fields[s].value.decode() if s in view.fields else None for s in ("caller", "callee"))
        )
        for key, view in views.items()
    }


def check_party(vault: Vault, model: Model, party: str) -> None:
    assert {key for key, _ in vault.records_of(party)} == {key for key, call in model.items() if party in call}
    months = [month for month, _ in vault._files.key_names_of(vault.erasure.party_hash(party), is_exact=True)]
    assert len(months) == len(set(months))


def run_and_copy(operation: Callable[[], object], directory: Path, copy: Path, step: int) -> None:
    """Run an operation, and copy the vault before its file operation with this number, if it has that many."""

    def counted(function):
        def run(*arguments, **keywords):
            nonlocal step
            step -= 1
            if step == -1:
                shutil.copytree(directory, copy)
            return function(*arguments, **keywords)

        return run

    with pytest.MonkeyPatch.context() as patch:
        for owner, name in ((os, "fsync"), (Path, "replace"), (Path, "unlink"), (VaultFiles, "transaction")):
            patch.setattr(owner, name, counted(getattr(owner, name)))
        operation()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
@pytest.mark.usefixtures("layout")
def test_a_killed_vault_shows_the_state_before_or_after_the_operation(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(hash_index, "TAIL_POSITIONS_MAX", 4)
    monkeypatch.setattr(hash_index, "CLOSING_POSITIONS_MIN", 3)
    monkeypatch.setattr(hash_index, "REBUILD_POSITIONS", 20)
    monkeypatch.setattr(hash_index, "MERGED_PER_ADDED", 2)
    monkeypatch.setattr(index_runs, "ENTRIES_PER_HOME_PAGE", 4)
    monkeypatch.setattr(index_runs, "CHUNK_PAGES", 1)
    monkeypatch.setattr(writer, "SEGMENT_RECORDS", 12)
    monkeypatch.setattr(writer, "PIECES_MAX", 3)
    monkeypatch.setattr(segment_erasure, "BATCH_SEGMENTS", 2)
    monkeypatch.setattr(erasure, "BATCH_RECORDS", 4)
    monkeypatch.setattr(os, "fsync", lambda _: None)
    random, notices, kills = Random(seed), [], 0
    vault, model = Vault(tmp_path / "start", SECRET), Model()
    for turn in range(70):
        operation, after, erased = choose_operation(vault, model, random)
        copy = tmp_path / str(turn)
        run_and_copy(operation, vault.directory, copy, random.randrange(60))
        if copy.exists():
            vault.close()
            vault, kills = Vault(copy, SECRET, notices.append), kills + 1
        shown = read_model(vault)
        assert shown == after or (copy.exists() and shown == model)
        if erased and shown != model:
            subject = vault.erasure.party_hash(erased)
            written = b"".join(path.read_bytes() for path in vault.directory.iterdir())
            assert subject[-MARK_BYTES:] not in written
            assert subject.hex().encode() not in written
        model = shown
        check_party(vault, model, erased or random.choice(NUMBERS))
    for party in NUMBERS:
        check_party(vault, model, party)
    vault.close()
    assert kills > 10
    assert notices == []
