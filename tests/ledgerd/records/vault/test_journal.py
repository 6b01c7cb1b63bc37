"""Commits are atomic in both journal modes: that for a backlog and that for single calls."""

import shutil
from contextlib import closing

import pytest

from ledgerd.records.vault import vault_files
from ledgerd.records.vault.vault import Vault
from tests.ledgerd.records.vault.vault_kit import SECRET, entry, key, private_part

FEW, MANY = 5, 40


@pytest.fixture(autouse=True)
def small(monkeypatch):
    monkeypatch.setattr(vault_files, "WRITE_AHEAD_RECORDS_MAX", FEW)
    monkeypatch.setattr(vault_files, "ROLLBACK_JOURNAL_RECORDS_MIN", MANY)


def kept(vault, count):
    return sum(vault.private_part(key(number)) == private_part() for number in range(count))


def test_committed_records_survive_a_crash_in_either_journal_mode(tmp_path):
    vault, count, journals = Vault(tmp_path / "vault", SECRET), 0, []
    for place, size in enumerate((FEW, MANY, FEW + 1, MANY, 1)):
        vault.store([entry(vault, number) for number in range(count, count + size)])
        count += size
        journals.append((tmp_path / "vault" / "vault.sqlite-wal").exists())
        # The files as they are while the vault is open.
        left = Vault(shutil.copytree(tmp_path / "vault", tmp_path / f"left-{place}"), SECRET)
        assert kept(left, count) == count
        left.close()
    vault.close()
    assert journals == [True, False, False, False, True]


def test_a_large_commit_that_fails_leaves_nothing(tmp_path):
    vault = Vault(tmp_path / "vault", SECRET)
    vault.store([entry(vault, 0)])
    many = [entry(vault, number) for number in range(MANY)]
    with pytest.raises(KeyError), vault.transaction(many):
        # What a power failure leaves is a journal that the next start rolls back.
        shutil.copytree(tmp_path / "vault", tmp_path / "left")
        raise KeyError
    for directory in ("vault", "left"):
        vault.close()
        vault = Vault(tmp_path / directory, SECRET)
        assert kept(vault, MANY) == 1
    vault.close()


def test_a_backup_succeeds_after_a_search_and_a_large_commit(tmp_path):
    """The search leaves a temporary table, and the commit leaves the rollback journal."""
    with closing(Vault(tmp_path / "vault", SECRET)) as vault:
        vault._files.fill_chosen_table([])
        vault.store([entry(vault, number) for number in range(MANY)])
        with vault.freeze():
            shutil.copytree(tmp_path / "vault", tmp_path / "copy")
    with closing(Vault(tmp_path / "copy", SECRET)) as copy:
        assert kept(copy, MANY) == MANY
