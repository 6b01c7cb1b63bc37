"""A copy of a vault is consistent, even while records are being added."""

import shutil
from contextlib import ExitStack

import pytest

from ledger.errors import StoreError
from ledgerd.records.vault.vault import Vault
from tests.ledgerd.records.vault.vault_kit import SECRET, entry, key, private_part


@pytest.mark.slow
def test_copy_excludes_records_stored_after_the_freeze(tmp_path):
    vault, copy = Vault(tmp_path / "vault", SECRET), tmp_path / "copy"
    vault.store([entry(vault, number) for number in range(200)])
    copy.mkdir()
    with vault.freeze() as opened:
        for path in (tmp_path / "vault").glob("keys-*"):
            shutil.copy(path, copy)
        opened()
        vault.store([entry(vault, number, caller="+12025550123") for number in range(200, 4_000)])
        shutil.copy(tmp_path / "vault" / "vault.sqlite", copy)
    vault.close()
    again = Vault(copy, SECRET)
    assert [number for number in range(4_000) if again.private_part(key(number)) == private_part()] == list(range(200))
    assert again.find([key(number) for number in range(200, 4_000)]) == {}
    again.store([entry(again, 5_000)])
    again.close()


def test_a_vault_closed_meanwhile_fails_the_copy(tmp_path):
    """It wrote to its database as it closed."""
    vault = Vault(tmp_path / "vault", SECRET)
    with ExitStack() as copying:
        opened = copying.enter_context(vault.freeze())
        opened()
        vault.close()
        with pytest.raises(StoreError, match="closed"):
            copying.close()


def test_vault_stays_usable_after_a_failed_copy(tmp_path):
    vault = Vault(tmp_path / "vault", SECRET)
    with pytest.raises(OSError, match="no room"), vault.freeze():
        raise OSError("no room")
    vault.store([entry(vault, 1)])
    assert vault.private_part(key(1)) == private_part()
    vault.close()
