"""Verifying that erased data is gone, including from restored copies and backups."""

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from ledger.commitment import PrivatePart, make_private_part, party_commitment
from ledger.errors import StoreDamaged
from ledgerd.cdr.mentions import MentionFinder
from ledgerd.records.vault.erasure_check import CommitmentAfterErasure
from ledgerd.records.vault.vault import RecordPosition, Vault, VaultEntry

SECRET = bytes(range(32))
NOVEMBER_MS = 1_795_231_128_494
ANNA, CLEO, BEN = "+442071838750", "+12025550123", "sip:ben@host.test"
TX_ID = b"t" * 32

only_rows = pytest.mark.parametrize("layout", ["rows"], indirect=True)


def part(number: int, caller: str) -> PrivatePart:
    """Return a private part."""
    return make_private_part({"caller": caller, "callee": BEN}, [bytes([number, i]) * 16 for i in range(7)])


def put(vault: Vault, number: int, caller: str) -> None:
    """Keep a record whose key is ``number``."""
    key = number.to_bytes(16)
    vault.store([VaultEntry(key, NOVEMBER_MS, b"c", part(number, caller))], [RecordPosition(key, TX_ID, number)])


def left(vault: Vault) -> list[tuple[int, int]]:
    """Return records and keys that are left in each month."""
    return [(one.records, one.keys) for one in vault.erasure_check.remaining_data()]


@pytest.fixture
def vault(tmp_path: Path, layout: str):
    """Return a vault with a call of Anna's and one of Cleo's, and a copy of it in ``backup``."""
    opened = Vault(tmp_path / "vault", SECRET)
    put(opened, 1, ANNA)
    put(opened, 2, CLEO)
    opened.close()
    shutil.copytree(tmp_path / "vault", tmp_path / "backup" / "monday")
    opened = Vault(tmp_path / "vault", SECRET)
    yield opened
    opened.close()


def test_nothing_remains_of_erased_data(vault):
    assert left(vault) == []
    vault.erasure.erase_party(ANNA, reason="asked to", now_ms=NOVEMBER_MS)
    assert left(vault) == [(0, 0)]
    # She calls again: that is a new call, with a new key.
    put(vault, 3, ANNA)
    assert left(vault) == [(0, 0)]
    vault.erasure.erase_month("2026-11", reason="over", now_ms=NOVEMBER_MS)
    put(vault, 4, CLEO)
    assert left(vault) == [(0, 0)]


def test_data_under_a_hold_is_not_reported_as_a_fault(vault):
    """The key of the month goes all the same: it would open a copy from before."""
    vault.erasure.holds.place(reason="dispute", who="billing", now_ms=NOVEMBER_MS, subjects=[ANNA])
    vault.erasure.erase_party(ANNA, reason="asked to", now_ms=NOVEMBER_MS)
    vault.erasure.erase_month("2026-11", reason="over", now_ms=NOVEMBER_MS)
    assert (left(vault), vault.erasure.has_data_of(ANNA)) == ([(0, 0)], False)
    assert [one.held for one in vault.erasure.logged_erasures()] == [1, 1]
    view = vault.private_view((1).to_bytes(16))
    assert view is not None
    assert view.fields["caller"].value == ANNA.encode()
    vault.erasure.holds.release(1, who="legal", now_ms=NOVEMBER_MS)
    assert left(vault) == [(0, 0)]
    assert [one.held for one in vault.erasure.logged_erasures()] == [0, 0]


def test_later_hold_keeps_a_record_after_the_first_hold_is_released(vault):
    key = (1).to_bytes(16)
    holds = vault.erasure.holds
    holds.place(reason="dispute", who="billing", now_ms=NOVEMBER_MS, records=[key])
    vault.erasure.erase_party(ANNA, reason="asked to", now_ms=NOVEMBER_MS)
    assert holds.place(reason="court", who="legal", now_ms=NOVEMBER_MS, subjects=[ANNA]).targets == 1
    holds.release(1, who="billing", now_ms=NOVEMBER_MS)
    assert holds.is_held(key)
    assert vault.private_part(key) == part(1, ANNA)
    holds.release(2, who="legal", now_ms=NOVEMBER_MS)
    assert sorted(vault.private_view(key).fields) == ["callee"]


@only_rows
def test_restored_erased_key_is_detected(vault, tmp_path):
    vault.erasure.erase_party(ANNA, reason="asked to", now_ms=NOVEMBER_MS)
    vault.close()
    shutil.copy(tmp_path / "backup" / "monday" / "keys-2026-11.jsonl", tmp_path / "vault")
    again = Vault(tmp_path / "vault", SECRET)
    assert left(again) == [(0, 1)]
    again.erasure.erase_party(ANNA, reason="asked to, and restored since", now_ms=NOVEMBER_MS)
    assert left(again) == [(0, 0)]
    again.erasure.erase_month("2026-11", reason="over", now_ms=NOVEMBER_MS)
    again.close()
    shutil.copy(tmp_path / "backup" / "monday" / "keys-2026-11.jsonl", tmp_path / "vault")
    again = Vault(tmp_path / "vault", SECRET)
    assert left(again) == [(0, 3)]
    again.close()


@only_rows
def test_restored_erased_fields_are_detected(vault):
    (body,) = vault._db.execute("SELECT caller_body FROM record WHERE number = 1").fetchone()
    vault.erasure.erase_month("2026-11", reason="over", now_ms=NOVEMBER_MS)
    vault._db.execute("UPDATE record SET caller_body = ? WHERE number = 1", (body,))
    assert left(vault) == [(1, 0)]


def test_backup_that_can_decrypt_erased_data_is_named(vault, tmp_path, layout):
    inspection, copy = vault.erasure_check, tmp_path / "backup" / "monday" / "keys-2026-11.jsonl"
    assert inspection.count_erased_keys_in(tmp_path / "backup") == {}
    vault.erasure.erase_party(ANNA, reason="asked to", now_ms=NOVEMBER_MS)
    assert inspection.count_erased_keys_in(tmp_path / "backup") == {copy: 1}
    # A key that she has got since is another one.
    put(vault, 3, ANNA)
    assert inspection.count_erased_keys_in(tmp_path / "backup") == {copy: 1}
    vault.erasure.erase_month("2026-11", reason="over", now_ms=NOVEMBER_MS)
    assert inspection.count_erased_keys_in(tmp_path / "backup") == {copy: 3 if layout == "rows" else 1}
    assert inspection.count_erased_keys_in(tmp_path / "vault") == {}
    copy.write_text("no line of keys\n")
    with pytest.raises(StoreDamaged, match="monday"):
        inspection.count_erased_keys_in(tmp_path / "backup")


def test_keys_of_another_vault_in_a_backup_are_not_erased_ones(vault, tmp_path):
    other = Vault(tmp_path / "backup" / "other", SECRET[::-1])
    put(other, 1, CLEO)
    other.close()
    assert vault.erasure_check.count_erased_keys_in(tmp_path / "backup") == {}


def test_record_that_mentions_a_party_is_erased_when_its_hold_ends(vault, tmp_path, layout):
    key, finder = (3).to_bytes(16), MentionFinder(ANNA)
    fields = {"caller": "trunk", "callee": BEN, "raw": f'{{"rpid": "<sip:{ANNA}@host.test>"}}'}
    vault.store([VaultEntry(key, NOVEMBER_MS, b"d", make_private_part(fields, [bytes([i]) * 32 for i in range(7)]))])
    with vault.read_connection() as db, closing(sqlite3.connect(tmp_path / "copy")) as copy:
        db.backup(copy)
    search = vault.erasure_check.find_mentions(finder)
    assert (search.spellings, search.other_records) == ({ANNA}, [3])
    hold = vault.erasure.holds.place(reason="dispute", who="legal", now_ms=NOVEMBER_MS, records=[key])
    done = vault.erasure.erase_party(ANNA, reason="asked to", now_ms=NOVEMBER_MS, mentions=search.other_records)
    assert (done.records, done.held, vault.erasure_check.count_erased_mentions_in(tmp_path / "copy")) == (1, 1, 0)
    vault.erasure.holds.release(hold.number, who="legal", now_ms=NOVEMBER_MS)
    assert set(vault.private_view(key).fields) == {"caller", "callee"}
    assert vault.erasure_check.find_mentions(finder).found == []
    # The copy of a segment is useless without its old key.
    assert vault.erasure_check.count_erased_mentions_in(tmp_path / "copy") == (layout == "rows")


def test_remaining_data_matches_the_commitments(vault):
    vault.erasure.erase_party(ANNA, reason="asked to", now_ms=NOVEMBER_MS)
    assert list(vault.erasure_check.commitments(10)) == [
        CommitmentAfterErasure(TX_ID, 1, party_commitment(part(1, ANNA)))
    ]
    vault.erasure.erase_party(BEN, reason="asked to", now_ms=NOVEMBER_MS)
    expected = {(1, party_commitment(part(1, ANNA))), (2, party_commitment(part(2, CLEO)))}
    assert {(one.index, one.root) for one in vault.erasure_check.commitments(10)} == expected
    assert len(list(vault.erasure_check.commitments(1))) == 1
