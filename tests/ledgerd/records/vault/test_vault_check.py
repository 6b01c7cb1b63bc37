"""A full vault check finds unreadable records before anyone requests them."""

from pathlib import Path

import pytest

from ledger.errors import StoreDamaged, StoreError
from ledgerd.records.vault.vault import Vault
from ledgerd.records.vault.vault_check import PORTION_RECORDS, check_vault
from tests.ledgerd.records.vault.kit import damage
from tests.ledgerd.records.vault.vault_kit import SECRET, entry, forget, key

COUNT = 3 * PORTION_RECORDS + 5


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A vault with the calls of one number forgotten."""
    vault = Vault(tmp_path / "vault", SECRET)
    entries = [entry(vault, number, caller=f"+1202555{number % 7:04d}") for number in range(1, COUNT + 1)]
    vault.store(entries[:-5])
    forget(vault, "+12025550003")
    for piece in (entries[-5:-3], entries[-3:-1], entries[-1:]):
        vault.store(piece)
    vault.close()
    return tmp_path / "vault"


def found(vault: Vault, place: bytes = b"") -> list[StoreDamaged]:
    return [portion.damage for portion in check_vault(vault, place) if portion.damage is not None]


def test_erased_data_is_not_reported_as_damage(directory: Path) -> None:
    vault = Vault(directory, SECRET)
    portions = list(check_vault(vault))
    assert [portion.damage for portion in portions] == [None] * 4
    assert min(portion.size for portion in portions) > 0
    assert list(check_vault(vault, portions[1].place)) == portions[2:]
    vault.close()


def test_a_record_of_every_damaged_piece_is_named(directory: Path) -> None:
    damage(directory, COUNT - 3, COUNT)
    vault = Vault(directory, SECRET)
    for number, error in zip((COUNT - 4, COUNT), found(vault), strict=True):
        assert key(number).hex() in error.what
    vault.close()


def test_missing_key_file_is_detected(directory: Path) -> None:
    """All private parts of a month are gone with it."""
    for path in directory.glob("keys-*"):
        path.unlink()
    vault = Vault(directory, SECRET)
    assert len(found(vault)) > 0
    vault.close()


def test_closing_the_vault_during_a_check_is_not_reported_as_damage(directory: Path) -> None:
    vault = Vault(directory, SECRET)
    portions = check_vault(vault)
    next(portions)
    vault.close()
    with pytest.raises(StoreError) as caught:
        list(portions)
    assert not isinstance(caught.value, StoreDamaged)
