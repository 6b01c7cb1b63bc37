"""Lookups by record key find every stored record, after any replacement, rollback or restore."""

import shutil
from hashlib import sha256

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ledger.errors import StoreFull
from ledgerd.records.vault import hash_index
from ledgerd.records.vault.vault import RecordPosition, Vault, VaultEntry, VaultRow
from ledgerd.records.vault.vault_check import check_vault
from ledgerd.records.vault.vault_files import PAGE_BYTES

SECRET = bytes(range(32))
NOVEMBER_MS = 1_795_231_128_494


def key(number: int) -> bytes:
    """Return a record key; some share their last bytes, which are all that the index has."""
    return sha256(b"%d" % number).digest()[:10] + bytes([number % 3 * 100, 0, 0, 0, 0, number % 2])


steps = st.lists(
    st.one_of(
        st.tuples(st.just("store"), st.lists(st.integers(0, 30), max_size=12)),
        st.tuples(st.just("place"), st.lists(st.integers(0, 30), max_size=3)),
        st.tuples(st.just("gone"), st.lists(st.integers(0, 30), max_size=3)),
        st.tuples(st.just("undone"), st.lists(st.integers(0, 30), max_size=12)),
        st.tuples(st.just("open"), st.just([])),
    ),
    max_size=25,
)


@pytest.mark.slow
@settings(deadline=None, max_examples=60)
@given(steps=steps, tail_records=st.sampled_from([1, 7, 40, 1_000]))
def test_vault_lookups_agree_with_a_dict(tmp_path_factory, steps, tail_records):
    """Against a dict, with tails from less than a commit to more than all of them."""
    folder = tmp_path_factory.mktemp("vault")
    known: dict[bytes, VaultRow] = {}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(hash_index, "TAIL_POSITIONS_MAX", tail_records)
        vault = Vault(folder, SECRET)
        for turn, (what, numbers) in enumerate(steps):
            keys = [key(number) for number in numbers]
            content = turn.to_bytes(32)
            if what == "store":
                vault.store([VaultEntry(one, NOVEMBER_MS, content, None) for one in keys])
                known |= dict.fromkeys(keys, VaultRow(content, None, 0))
            elif what == "place":
                vault.store([], [RecordPosition(one, content, turn) for one in keys])
                known |= {one: VaultRow(known[one].content, content, turn) for one in keys if one in known}
            elif what == "gone":
                with vault.transaction(discarded=keys):
                    pass
                known = {one: row for one, row in known.items() if one not in keys}
            elif what == "undone":
                with (
                    pytest.raises(KeyError),
                    vault.transaction([VaultEntry(k, NOVEMBER_MS, content, None) for k in keys]),
                ):
                    raise KeyError
            else:
                vault.close()
                vault = Vault(folder, SECRET)
            assert vault.find([key(number) for number in range(31)]) == known
        assert len(vault.records_after(0, 1_000)) == len(known)
        vault.close()


def test_commit_that_fails_on_a_full_disk_leaves_no_index_entries(tmp_path):
    vault = Vault(tmp_path, SECRET)
    (pages,) = vault._db.execute("PRAGMA page_count").fetchone()
    vault._db.execute(f"PRAGMA max_page_count = {pages}")
    with pytest.raises(StoreFull):
        vault.store([VaultEntry(key(number), NOVEMBER_MS, bytes(5_000), None) for number in range(20)])
    vault._db.execute("PRAGMA max_page_count = 100000")
    vault.store([VaultEntry(key(7), NOVEMBER_MS, b"c", None)])
    assert list(vault.find([key(number) for number in range(20)])) == [key(7)]
    vault.close()


@pytest.mark.parametrize("records", [10, 30, 50])
def test_an_index_of_another_database_is_rebuilt(tmp_path, monkeypatch, records):
    """As when only the database is restored from a backup, or from another machine."""
    monkeypatch.setattr(hash_index, "CLOSING_POSITIONS_MIN", 1)
    keys = [sha256(b"%d" % number).digest()[:16] for number in range(30 + records)]
    for name, own in (("vault", keys[:30]), ("other", keys[30:])):
        vault = Vault(tmp_path / name, SECRET)
        vault.store([VaultEntry(one, NOVEMBER_MS, b"c", None) for one in own])
        vault.close()
    shutil.copy(tmp_path / "other" / "vault.sqlite", tmp_path / "vault")
    again = Vault(tmp_path / "vault", SECRET)
    assert set(again.find(keys)) == set(keys[30:])
    again.close()


def test_index_rebuild_skips_only_the_records_on_a_damaged_page(tmp_path, layout):
    keys = [sha256(b"%d" % number).digest()[:16] for number in range(2_000)]
    vault = Vault(tmp_path, SECRET)
    vault.store(
        [VaultEntry(one, NOVEMBER_MS, bytes(32), None) for one in keys],
        [RecordPosition(one, b"t", 0) for one in keys],
    )
    vault.close()
    for index in tmp_path.glob("index-*"):
        index.unlink()
    data = bytearray((tmp_path / "vault.sqlite").read_bytes())
    page = data.index(keys[1_000]) // PAGE_BYTES * PAGE_BYTES
    intact = {one for one in keys if one not in data[page : page + PAGE_BYTES]}
    data[page : page + 100] = b"\xff" * 100
    (tmp_path / "vault.sqlite").write_bytes(data)
    again = Vault(tmp_path, SECRET)
    assert set(again.find(keys)) == intact
    assert any(portion.damage for portion in check_vault(again))
    again.store([VaultEntry(key(1), NOVEMBER_MS, b"c", None)])
    again.close()
