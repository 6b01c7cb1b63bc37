"""Lookups by subject and month return exactly the matching records, even with damaged tables."""

import sqlite3
from contextlib import closing
from hashlib import sha256

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from ledger.commitment import make_private_part
from ledger.errors import StoreDamaged, StoreError
from ledgerd.records.vault import key_lines, vault_files
from ledgerd.records.vault.entries import EncodedEntry
from ledgerd.records.vault.old_tables import party_index, party_index_merging
from ledgerd.records.vault.vault import Vault, VaultEntry

SECRET = bytes(range(32))
MONTHS_MS = [1_795_231_128_494, 1_795_231_128_494 + 31 * 86_400_000]
"""2026-11-21 and 2026-12-22."""
CALLERS = [f"+44207183875{number}" for number in range(6)]

pytestmark = pytest.mark.usefixtures("old_rows")


def key(number: int) -> bytes:
    """Return a record key."""
    return sha256(b"%d" % number).digest()[:16]


def entry(vault: Vault, number: int, caller: int, callee: int, month: int) -> VaultEntry:
    """Return a record of two of CALLERS."""
    part = make_private_part({"caller": CALLERS[caller], "callee": CALLERS[callee]}, [bytes(32)] * 7)
    return VaultEntry(key(number), MONTHS_MS[month], vault.content_hash(b"c"), part)


calls = st.tuples(st.integers(0, 40), st.integers(0, 5), st.integers(0, 5), st.integers(0, 1))


@pytest.mark.slow
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], deadline=None, max_examples=60)
@given(
    commits=st.lists(st.lists(calls, max_size=10), max_size=12),
    span_records=st.sampled_from([1, 5, 12, 1_000]),
    bytes_at_once=st.sampled_from([100, 256]),
)
def test_records_are_found_by_number_and_month(tmp_path_factory, commits, span_records, bytes_at_once):
    """Against a dict, with spans from a commit's size to more than all of them, and runs of two, whole or not."""
    folder = tmp_path_factory.mktemp("vault")
    known: dict[bytes, tuple[int, int, int]] = {}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(party_index, "SPAN_RECORDS", span_records)
        patch.setattr(party_index_merging, "SPANS_PER_RUN", 2)
        patch.setattr(party_index_merging, "BUCKETS_PER_STEP", bytes_at_once)
        vault = Vault(folder, SECRET)
        for commit in commits:
            vault.store([entry(vault, *call) for call in commit])
            for number, *of in commit:
                known[key(number)] = (of[0], of[1], of[2])
        for _ in range(2):
            for who, caller in enumerate(CALLERS):
                found = [record_key for record_key, _ in vault.records_of(caller)]
                assert sorted(found) == sorted(one for one, of in known.items() if who in of[:2])
                of_month = [one.record_key for one in vault.calls_of(caller, ("2026-12", "2027-01"))]
                assert sorted(of_month) == sorted(one for one, of in known.items() if who in of[:2] and of[2])
            for month, period in enumerate(("2026-11", "2026-12")):
                vault._files.fill_chosen_table(period)
                query = "SELECT record_key FROM record WHERE number IN (SELECT number FROM chosen)"
                found = [record_key for (record_key,) in vault._db.execute(query)]
                assert sorted(found) == sorted(one for one, of in known.items() if of[2] == month)
            vault.close()
            vault = Vault(folder, SECRET)
        vault.close()


def test_record_without_a_private_part_takes_no_space(tmp_path, monkeypatch):
    monkeypatch.setattr(party_index, "SPAN_RECORDS", 100)
    vault = Vault(tmp_path, SECRET)
    vault.store([EncodedEntry(key(number), MONTHS_MS[0], b"c") for number in range(100)])
    assert vault._db.execute("SELECT count(*), sum(length(entries)) FROM party_bucket").fetchone() == (256, 0)
    vault.close()


def test_key_name_with_leading_zero_bytes_is_indexed(tmp_path, monkeypatch):
    monkeypatch.setattr(party_index, "SPAN_RECORDS", 10)
    monkeypatch.setattr(key_lines.secrets, "token_bytes", bytes)
    vault = Vault(tmp_path, SECRET)
    vault.store([entry(vault, number, 0, 1, 0) for number in range(15)])
    ((_, name),) = vault._files.key_names_of(vault.erasure.party_hash(CALLERS[0]))
    assert name.startswith(bytes(4))
    assert len(vault.records_of(CALLERS[0])) == 15
    vault.close()


@pytest.fixture
def full(tmp_path, monkeypatch):
    """Return the folder of a closed vault of 3,000 records of CALLERS, with tables of some pages each."""
    monkeypatch.setattr(party_index, "SPAN_RECORDS", 500)
    monkeypatch.setattr(party_index_merging, "SPANS_PER_RUN", 2)
    monkeypatch.setattr(party_index_merging, "BUCKETS_PER_STEP", 256)
    vault = Vault(tmp_path, SECRET)
    for first in range(0, 3_000, 300):
        vault.store([entry(vault, number, number % 5, 5, 0) for number in range(first, first + 300)])
    vault.close()
    return tmp_path


def root_of(db: sqlite3.Connection, name: str) -> int:
    """Return where in the file the first page of a table begins."""
    (root,) = db.execute("SELECT rootpage FROM sqlite_master WHERE name = ?", (name,)).fetchone()
    (size,) = db.execute("PRAGMA page_size").fetchone()
    return int((root - 1) * size)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["party", "party_span", "party_bucket", "party_run", "party_run_bucket"])
def test_damaged_index_is_rebuilt(full, name):
    with closing(sqlite3.connect(full / "vault.sqlite")) as db, db:
        at = root_of(db, name)
    db.close()
    with (full / "vault.sqlite").open("r+b") as file:
        file.seek(at)
        file.write(b"\xff" * 100)
    told: list[str] = []
    for _ in range(2):
        vault = Vault(full, SECRET, told.append)
        assert len(vault.records_of(CALLERS[5])) == 3_000
        assert len(vault.records_of(CALLERS[1])) == 600
        assert len(vault.find([key(number) for number in range(3_000)])) == 3_000
        vault.store([entry(vault, 0, 0, 5, 0)])
        vault.close()
    assert [line.partition(":")[0] for line in told] == ["vault index is damaged"]


def test_invalid_query_is_not_reported_as_damage(full, monkeypatch):
    told: list[str] = []
    vault = Vault(full, SECRET, told.append)
    monkeypatch.setattr(vault_files, "fill_chosen_table", lambda db, *_: db.execute("SELECT 1 FROM parties"))
    with pytest.raises(StoreError, match="no such table"):
        vault.records_of(CALLERS[5])
    assert told == []
    vault.close()


@pytest.mark.parametrize("name", ["party_bucket", "party_run_bucket"])
def test_records_are_still_found_when_index_buckets_are_missing(full, name):
    with closing(sqlite3.connect(full / "vault.sqlite")) as db, db:
        assert db.execute(f"DELETE FROM {name}").rowcount
    db.close()
    vault = Vault(full, SECRET)
    assert len(vault.records_of(CALLERS[5])) == 3_000
    vault.close()


def test_where_records_are_damaged_too_nothing_is_dropped(full):
    with closing(sqlite3.connect(full / "vault.sqlite")) as db, db:
        at = root_of(db, "record")
        spans = db.execute("SELECT last FROM party_span").fetchall()
        db.execute("DELETE FROM party_bucket")
    db.close()
    with (full / "vault.sqlite").open("r+b") as file:
        file.seek(at)
        file.write(b"\xff" * 100)
    vault = Vault(full, SECRET)
    with pytest.raises(StoreDamaged, match="Restore the vault from a backup"):
        vault.records_of(CALLERS[5])
    assert vault._db.execute("SELECT last FROM party_span").fetchall() == spans != []
    vault.close()
