"""Both carriers derive the same settlement secret, and then delete the keys it was derived from."""

from pathlib import Path

import msgspec
import pytest

from ledger.errors import ConfigError, StoreDamaged
from ledger.state_entries import AgreementEntry, DisputeRules, OverdueOutcome
from ledgerd.carrier.settlement.messages.key_store import KeyStore
from tests.ledger.ledger_samples import CHAIN_ID

SECRETS = {"alba": bytes(range(32)), "bora": bytes(32)}


def opened(folder: Path, member: str) -> KeyStore:
    (folder / member).mkdir(exist_ok=True)
    return KeyStore(folder / member, SECRETS[member])


def agreed(folder: Path) -> AgreementEntry:
    """Return what the chain has once bora took the first of two offers by alba."""
    alba, bora = opened(folder, "alba"), opened(folder, "bora")
    key, _ = alba.create_agreement_key("bora"), alba.create_agreement_key("bora")
    keys = [key.public_key, bora.create_agreement_key("alba").public_key]
    return AgreementEntry(1, 20_000, None, bytes(32), keys, DisputeRules(30, OverdueOutcome.DROPPED, None))


def test_both_members_derive_the_same_secret_only_once(tmp_path: Path) -> None:
    entry = agreed(tmp_path)
    found = []
    for own, other in (("alba", "bora"), ("bora", "alba")):
        # Another process than the one that made the keys.
        assert opened(tmp_path, own).update_reference_keys(own, other, entry, CHAIN_ID)
        book = opened(tmp_path, own)
        assert not book.update_reference_keys(own, other, entry, CHAIN_ID)
        (link,) = book.read_reference_keys()
        assert (link.member_id, link.number, link.day, link.last_day) == (other, 1, 20_000, None)
        found.append(link.secret)
        # With the keys gone, forgotten days stay forgotten.
        book.write_reference_keys([])
        assert not book.update_reference_keys(own, other, entry, CHAIN_ID)
        assert book.read_reference_keys() == []
    assert found[0] == found[1]


def test_last_day_of_an_agreement_is_stored_with_its_key(tmp_path: Path) -> None:
    entry, book = agreed(tmp_path), opened(tmp_path, "alba")
    book.update_reference_keys("alba", "bora", entry, CHAIN_ID)
    assert book.update_reference_keys("alba", "bora", msgspec.structs.replace(entry, last_day=20_100), CHAIN_ID)
    assert [link.last_day for link in book.read_reference_keys()] == [20_100]


def test_an_agreement_of_keys_that_are_elsewhere_changes_nothing(tmp_path: Path) -> None:
    entry = agreed(tmp_path)
    (tmp_path / "alba" / "keys").unlink()
    assert not opened(tmp_path, "alba").update_reference_keys("alba", "bora", entry, CHAIN_ID)
    assert opened(tmp_path, "alba").read_reference_keys() == []


def test_key_file_is_private_and_opens_only_with_its_members_secret(tmp_path: Path) -> None:
    box = opened(tmp_path, "alba").create_mailbox_key()
    path = tmp_path / "alba" / "keys"
    assert [key.public_key for key in opened(tmp_path, "alba").mailboxes] == [box.public_key]
    assert (path.stat().st_mode & 0o777, b"PRIVATE" in path.read_bytes()) == (0o600, False)
    with pytest.raises(ConfigError, match="cannot be decrypted with this member secret"):
        KeyStore(tmp_path / "alba", SECRETS["bora"])
    path.write_bytes(b"short")
    with pytest.raises((ConfigError, StoreDamaged)):
        opened(tmp_path, "alba")
