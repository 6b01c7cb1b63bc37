"""An erasure is all or nothing, wherever its process is killed or its disk fails.

The files are copied before each write, sync, rename, deletion and commit. Each copy is what a kill would leave.
"""

import errno
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from itertools import count
from pathlib import Path

import pytest

from ledger.errors import StoreError
from ledgerd.records.vault.segments import erasure, writer
from ledgerd.records.vault.vault import Vault
from tests.ledgerd.records.vault.old_rows.kit import store_rows
from tests.ledgerd.records.vault.segments.kit import PARTIES, decryptable, proven_fields, store
from tests.ledgerd.records.vault.vault_kit import DECEMBER_MS, SECRET, forget, key

pytestmark = pytest.mark.slow

FILE_OPERATIONS = ("pwrite", "ftruncate", "fsync", "replace", "unlink")


def erase_party(vault: Vault) -> None:
    forget(vault, PARTIES[0])


def erase_month(vault: Vault) -> None:
    vault.erasure.erase_month("2026-11", reason="expired", now_ms=DECEMBER_MS)


def release(vault: Vault) -> None:
    vault.erasure.holds.release(1, who="legal", now_ms=DECEMBER_MS)


WAYS = {"party": [erase_party], "month": [erase_month], "release": [erase_party, erase_month, release]}


@pytest.fixture(params=WAYS)
def prepared(request, tmp_path, monkeypatch) -> tuple[Path, dict[int, bytes], Callable[[Vault], None]]:
    """Return a vault with old rows, several segments and a hold, its commitments, and the operation to interrupt."""
    monkeypatch.setattr(writer, "SEGMENT_RECORDS", 4)
    monkeypatch.setattr(erasure, "BATCH_SEGMENTS", 2)
    monkeypatch.setattr(os, "fsync", lambda _: None)
    *earlier, operation = WAYS[request.param]
    with closing(Vault(tmp_path / "start", SECRET)) as vault:
        with monkeypatch.context() as patch:
            store_rows(patch)
            commitments = store(vault, [70, 72])
        commitments |= store(vault, range(9)) | store(vault, [14]) | store(vault, [21, 23], DECEMBER_MS)
        vault.erasure.holds.place(reason="dispute", who="billing", now_ms=DECEMBER_MS, records=[key(1), key(14)])
        for step in earlier:
            step(vault)
    return tmp_path / "start", commitments, operation


@contextmanager
def before_each_step(vault: Vault, hook: Callable[[], None], *, with_commits: bool) -> Iterator[None]:
    """Call ``hook`` before each change to a vault's files."""
    is_inside = False

    def run_hook() -> None:
        nonlocal is_inside
        if not is_inside:
            is_inside = True
            try:
                hook()
            finally:
                is_inside = False

    def hooked(function):
        def run(*arguments, **keywords):
            run_hook()
            return function(*arguments, **keywords)

        return run

    if with_commits:
        vault._db.set_trace_callback(lambda sql: run_hook() if sql.startswith(("BEGIN", "COMMIT", "PRAGMA")) else None)
    with pytest.MonkeyPatch.context() as patch:
        for name in FILE_OPERATIONS:
            patch.setattr(os, name, hooked(getattr(os, name)))
        yield
    vault._db.set_trace_callback(None)


def outcome(folder: Path, start: Path, commitments: dict[int, bytes]) -> list[object]:
    """Open a vault, which completes its erasures; return what it shows, and what its keys decrypt of an older copy."""
    with closing(Vault(folder, SECRET)) as vault:
        shown: list[object] = [proven_fields(vault, commitments), vault.erasure.logged_erasures()]
        assert not any(own.records or own.keys for own in vault.erasure_check.remaining_data())
        shown.append(vault._db.execute("SELECT month, sum(records) FROM erased GROUP BY month").fetchall())
        assert len(proven_fields(vault, store(vault, [99]))[99]) == 7
    return [*shown, [record.number for own in decryptable(start / "vault.sqlite", folder) for record in own.records]]


def test_a_kill_at_any_step_leaves_the_state_before_or_after(prepared, tmp_path):
    start, commitments, operation = prepared
    before, copies = outcome(shutil.copytree(start, tmp_path / "before"), start, commitments), list[Path]()
    with closing(Vault(shutil.copytree(start, tmp_path / "whole"), SECRET)) as vault:

        def copy() -> None:
            copies.append(shutil.copytree(vault.directory, tmp_path / f"killed-{len(copies)}"))

        with before_each_step(vault, copy, with_commits=True):
            operation(vault)
    after = outcome(vault.directory, start, commitments)
    assert after != before
    assert len(copies) > 10
    assert [outcome(folder, start, commitments) for folder in copies] == [before] * 2 + [after] * (len(copies) - 2)


def test_an_erasure_that_fails_at_any_step_is_completed_later(prepared, tmp_path):
    start, commitments, operation = prepared
    outcomes = []
    for failing in count():
        steps = count()

        def fail(steps: Iterator[int] = steps, failing: int = failing) -> None:
            if next(steps) == failing:
                raise OSError(errno.ENOSPC, "No space left on device")

        with closing(Vault(shutil.copytree(start, tmp_path / str(failing)), SECRET)) as vault:
            with before_each_step(vault, fail, with_commits=False), suppress(StoreError):
                operation(vault)
            assert len(proven_fields(vault, store(vault, [100], DECEMBER_MS + 40 * 86_400_000))[100]) == 7
        outcomes.append(outcome(vault.directory, start, commitments))
        if next(steps) <= failing:
            break
    assert failing >= 5
    assert outcomes == [outcomes[-1]] * len(outcomes)
