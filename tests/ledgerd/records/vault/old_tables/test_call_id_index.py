"""Records are found by Call-ID, including those stored before the index existed."""

import sqlite3
from contextlib import closing

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledgerd.records.vault.old_tables import call_id_index
from ledgerd.records.vault.old_tables.call_id_index import find_record_numbers
from ledgerd.records.vault.vault import Vault
from tests.ledgerd.records.vault.old_rows.kit import add_call_ids
from tests.ledgerd.records.vault.vault_kit import CALL_ID, SECRET, entry, key


@given(st.lists(st.lists(st.sampled_from([b"", b"\0\0\0\1", b"\0\0\1\0", b"\1\0\0\0", b"abcd"]), max_size=9)))
def test_marks_are_where_their_records_are(commits: list[list[bytes]]) -> None:
    """A row has room for four; some bytes of two marks together are another one."""
    with pytest.MonkeyPatch.context() as patch, closing(sqlite3.connect(":memory:")) as db:
        patch.setattr(call_id_index, "_ROW_RECORDS", 4)
        db.execute("CREATE TABLE vault (name TEXT PRIMARY KEY, value BLOB)")
        db.execute("CREATE TABLE record (number INTEGER PRIMARY KEY)")
        call_id_index.create_table(db)
        all_marks = [b""]
        for marks in commits:
            all_marks += marks
            add_call_ids(db, marks, len(all_marks) - 1)
        for mark in (b"\0\0\0\1", b"\0\0\1\0", b"\1\0\0\0", b"abcd"):
            expected = [number for number, one in enumerate(all_marks) if one == mark]
            assert list(find_record_numbers(db, mark)) == expected[::-1]


@pytest.mark.usefixtures("layout")
def test_a_call_is_found_by_its_call_id(tmp_path):
    vault = Vault(tmp_path / "vault", SECRET)
    vault.store([entry(vault, 1), entry(vault, 2)])
    found = vault.records_with_call_id(CALL_ID.encode())
    assert [(one.number, one.record_key) for one in found] == [(2, key(2)), (1, key(1))]
    assert vault.records_with_call_id(b"nobody's") == []
    vault.close()


@pytest.mark.usefixtures("old_rows")
def test_records_of_an_older_release_are_not_indexed_by_call_id(tmp_path):
    vault = Vault(tmp_path / "vault", SECRET)
    vault.store([entry(vault, 1)])
    vault._db.execute("DROP TABLE call_mark")
    vault.close()
    vault = Vault(tmp_path / "vault", SECRET)
    assert vault.records_with_call_id(CALL_ID.encode()) is None
    vault.store([entry(vault, 2)])
    assert [one.number for one in vault.records_with_call_id(CALL_ID.encode())] == [2]
    vault.close()
