"""Segments are filled, merged and erased without leaving anything that an old copy or a guess could use."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random

import pytest

from ledger.commitment import PRIVATE_FIELDS, make_private_part
from ledger.errors import StoreDamaged
from ledgerd.cdr.mentions import MentionFinder
from ledgerd.records.vault import vault_files
from ledgerd.records.vault.segments import erasure, pieces, writer
from ledgerd.records.vault.vault import Vault, VaultEntry
from ledgerd.records.vault.vault_check import check_vault
from tests.ledgerd.records.vault.kit import damage
from tests.ledgerd.records.vault.segments.kit import (
    PARTIES,
    decryptable,
    decryptable_parties,
    make_entries,
    proven_fields,
    store,
    values_of,
)
from tests.ledgerd.records.vault.vault_kit import DECEMBER_MS, NOVEMBER_MS, SECRET, forget, key

ALL = set(PRIVATE_FIELDS)
ERASED = PARTIES[0]
"""The caller of records 0, 7, 14 and so on, and the callee of the next ones."""


@pytest.fixture
def vault(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Vault]:
    monkeypatch.setattr(writer, "SEGMENT_RECORDS", 20)
    monkeypatch.setattr(writer, "PIECES_MAX", 4)
    monkeypatch.setattr(erasure, "BATCH_SEGMENTS", 2)
    with closing(Vault(tmp_path / "vault", SECRET)) as opened:
        yield opened


def copy_of(vault: Vault, name: str) -> Path:
    with vault.freeze():
        return shutil.copytree(vault.directory, vault.directory.with_name(name))


def after_erasure(numbers) -> dict[int, set[str]]:
    return {number: {0: {"callee"}, 1: {"caller"}}.get(number % 7, ALL) for number in numbers}


def test_single_calls_are_merged_into_full_segments_of_one_month(vault):
    commitments = {}
    for number in range(90):
        commitments |= store(vault, [number], DECEMBER_MS if number % 2 else NOVEMBER_MS)
    query = """SELECT period, sum(p.records), count(*) FROM segment AS s JOIN piece AS p ON p.segment = s.number
        GROUP BY s.number"""
    segments = vault._db.execute(query).fetchall()
    assert segments[:4] == [("2026-11", 20, 1), ("2026-12", 20, 1)] * 2
    assert all(records == 5 and count <= writer.PIECES_MAX for _, records, count in segments[4:])
    assert [len(vault._files.key_file(month)) for month in ("2026-11", "2026-12")] == [3, 3]
    assert proven_fields(vault, commitments) == dict.fromkeys(range(90), ALL)
    assert vault.find([key(3)])[key(3)].content == vault.content_hash(b"kamailio/" + values_of(3)[-1])
    assert [record.record_key for record in vault.records_with_call_id(b"call-33")] == [key(33)]
    december = vault.calls_of(ERASED, ("2026-12", "2026-12"))
    assert [record.record_key for record in december] == [key(n) for n in range(1, 90, 2) if n % 7 < 2]


def test_records_that_a_search_found_are_provable_until_they_are_erased(vault):
    commitments = store(vault, range(50))
    forget(vault, PARTIES[1])
    before = proven_fields(vault, commitments)
    assert len(vault.calls_of(ERASED)) == 15
    assert proven_fields(vault, commitments) == before
    forget(vault, ERASED)
    assert [proven_fields(vault, commitments)[number] for number in (0, 1, 2)] == [{"callee"}, set(), {"caller"}]


def test_large_cdrs_fill_a_segment_sooner(vault, monkeypatch):
    monkeypatch.setattr(writer, "SEGMENT_BYTES", 10_000)
    part = make_private_part({"raw": "x" * 4_000}, [bytes(32)] * 7)
    vault.store([VaultEntry(key(number), NOVEMBER_MS, b"c", part) for number in range(7)])
    assert vault._db.execute("SELECT records FROM piece").fetchall() == [(3,), (3,), (1,)]


def test_no_earlier_copy_of_the_database_reveals_an_erased_party(vault):
    """Copies have pieces that were merged since, and records that were discarded."""
    commitments, copies = {}, []
    for first in range(0, 50, 5):
        commitments |= store(vault, range(first, first + 5))
        copies.append(copy_of(vault, f"copy-{first}"))
    store(vault, [70, 72], DECEMBER_MS)
    copies.append(copy_of(vault, "discarded"))
    with vault.transaction(discarded=[key(70)]):
        pass
    assert all(ERASED in decryptable_parties(copy / "vault.sqlite", vault.directory) for copy in copies)
    forget(vault, ERASED)
    for copy in copies:
        assert ERASED not in decryptable_parties(copy / "vault.sqlite", vault.directory)
        assert vault.erasure_check.count_erased_keys_in(copy)
    now = copy_of(vault, "now")
    assert decryptable_parties(now / "vault.sqlite", now) == set(PARTIES[1:])
    assert not vault.erasure_check.count_erased_keys_in(now)
    assert proven_fields(vault, commitments) == after_erasure(range(50))


def test_no_segment_can_derive_the_salts_of_an_erased_field(vault):
    """One batch is spread over three segments, of which only the first is rewritten."""
    numbers = [0, *(number for number in range(70) if number % 7 > 1)]
    store(vault, numbers)
    caller, callee, *rest = (field.salt for field in vault.private_part(key(0)).fields)
    forget(vault, ERASED)
    now = copy_of(vault, "now")
    records = [record for contents in decryptable(now / "vault.sqlite", now) for record in contents.records]
    seeds = {record.leaf[0]: record.leaf[1].bit_length() - 1 for record in records if record.leaf}
    derivable = b"".join(map(pieces.salts_of, pieces.leaves_below(list(seeds.items()))))
    derivable += b"".join(record.fields.salts for record in records)
    assert len(derivable) == len(numbers) * 7 * 32
    assert [salt in derivable for salt in (callee, caller, *rest)] == [True] + [False] * 6


def test_old_keys_and_pieces_are_in_no_file_after_an_erasure(vault):
    for first in range(0, 50, 5):
        store(vault, range(first, first + 5))
    lines = (vault.directory / "keys-2026-11.jsonl").read_bytes().splitlines()
    bodies = [body[:40] for (body,) in vault._db.execute("SELECT body FROM piece")]
    forget(vault, ERASED)
    written = b"".join(path.read_bytes() for path in vault.directory.iterdir())
    subject = vault.erasure.party_hash(ERASED)
    traces = [*(line[41:73] for line in lines), *bodies, subject, subject.hex().encode(), ERASED[1:].encode()]
    assert [trace for trace in traces if trace in written] == []


def test_the_database_alone_has_no_hash_of_a_party_or_document(vault):
    store(vault, range(30))
    written = (copy_of(vault, "copy") / "vault.sqlite").read_bytes()
    hashes = [*map(vault.erasure.party_hash, PARTIES), vault.find([key(1)])[key(1)].content]
    assert [own for own in hashes if own[:6] in written] == []
    marks = [vault.erasure.party_hash(party)[: pieces.MARK_BYTES] for party in PARTIES]
    stored = b"".join(parties for (parties,) in vault._db.execute("SELECT parties FROM piece"))
    assert sum(mark in stored for mark in marks) < 2


def test_the_length_of_a_piece_does_not_show_how_well_it_compresses(vault):
    entries, _ = make_entries(range(10))
    contents = pieces.Contents([pieces.SegmentRecord(n, e.fields, e.leaf) for n, e in enumerate(entries, 1)], [])
    names = vault._files.names
    lengths = {len(pieces.seal_piece(contents, SECRET, names, segment=1, first=1).body) for _ in range(9)}
    assert {(length - 28) % pieces.PADDING_BYTES for length in lengths} == {0}


def test_a_restored_database_shows_nothing_of_a_rewritten_segment(vault):
    store(vault, range(2))
    store(vault, [3], DECEMBER_MS)
    copy = copy_of(vault, "copy")
    forget(vault, ERASED)
    vault.close()
    shutil.copy(copy / "vault.sqlite", vault.directory)
    with closing(Vault(vault.directory, SECRET)) as restored:
        view = restored.private_view(key(0))
        assert (view.fields, set(view.erased.values()), restored.calls_of(ERASED)) == ({}, {None}, [])
        assert restored.erasure_check.find_mentions(MentionFinder(ERASED)).unreadable == 2
        assert restored.private_part(key(3)) is not None
        assert proven_fields(restored, store(restored, [4])) == {4: ALL}


def test_a_restored_key_is_reported_and_erased_again(vault):
    store(vault, range(2))
    path = vault.directory / "keys-2026-11.jsonl"
    before = path.read_bytes()
    forget(vault, ERASED)
    path.write_bytes(before + path.read_bytes()[len(before) :])
    assert [(own.records, own.keys) for own in vault.erasure_check.remaining_data()] == [(0, 1)]
    forget(vault, ERASED)
    assert [(own.records, own.keys) for own in vault.erasure_check.remaining_data()] == [(0, 0)]


def test_a_damaged_piece_stops_neither_recording_nor_an_erasure(vault):
    commitments = store(vault, range(3))
    store(vault, range(7, 10))
    commitments |= store(vault, range(14, 17))
    vault.close()
    damage(vault.directory, 7)
    with closing(Vault(vault.directory, SECRET)) as again:
        with pytest.raises(StoreDamaged, match="a segment of 2026-11"):
            again.calls_of(ERASED)
        for first in range(21, 60, 4):
            commitments |= store(again, range(first, first + 4))
        forget(again, ERASED)
        assert not again.erasure.has_data_of(ERASED)
        assert proven_fields(again, commitments) == after_erasure(commitments)
        assert sum(portion.damage is not None for portion in check_vault(again)) == 1


def test_a_damaged_segment_with_a_held_record_stops_the_erasure_that_would_lose_it(vault):
    store(vault, range(3))
    vault.erasure.holds.place(reason="dispute", who="billing", now_ms=DECEMBER_MS, records=[key(2)])
    vault._db.execute("UPDATE piece SET body = zeroblob(100)")
    keys = (vault.directory / "keys-2026-11.jsonl").read_bytes()
    with pytest.raises(StoreDamaged, match="on hold"):
        forget(vault, ERASED)
    assert (vault.directory / "keys-2026-11.jsonl").read_bytes() == keys


def test_damaged_marks_do_not_hide_a_party(vault):
    commitments = store(vault, range(3))
    vault._db.execute("UPDATE piece SET parties = zeroblob(40)")
    forget(vault, ERASED)
    assert proven_fields(vault, commitments) == after_erasure(range(3))


def test_damaged_positions_are_reported_and_not_used(vault):
    store(vault, range(100))
    (data,) = vault._db.execute("SELECT data FROM record_block WHERE number = 0").fetchone()
    vault._db.execute("UPDATE record_block SET data = ? WHERE number = 0", (data[:-1] + bytes([data[-1] ^ 1]),))
    with pytest.raises(StoreDamaged, match="database is damaged"):
        vault.find([key(1)])
    assert any(portion.damage for portion in check_vault(vault))
    assert vault.private_part(key(99)) is not None


def test_a_piece_cannot_take_the_place_of_another(vault):
    store(vault, [1])
    store(vault, [2])
    vault._db.execute("UPDATE piece SET body = (SELECT body FROM piece WHERE first = 1) WHERE first = 2")
    with pytest.raises(StoreDamaged, match=key(2).hex()):
        vault.private_part(key(2))


@pytest.mark.parametrize("kind", ["party", "month"])
def test_calls_are_stored_and_read_during_an_erasure(vault, monkeypatch, kind):
    commitments, late = store(vault, range(110)), {}
    vault.erasure.holds.place(reason="dispute", who="billing", now_ms=DECEMBER_MS, records=[key(7)])

    def use_vault(_seconds: float) -> None:
        late.update(store(vault, [702 + 7 * len(late)]))
        assert [portion.damage for portion in check_vault(vault) if portion.damage] == []

    with monkeypatch.context() as patch:
        patch.setattr(vault_files.time, "sleep", use_vault)
        if kind == "party":
            forget(vault, ERASED)
        else:
            assert vault.erasure.erase_month("2026-11", reason="expired", now_ms=DECEMBER_MS).records == 109
    expected = after_erasure(range(110)) if kind == "party" else {number: set() for number in range(110)}
    assert len(late) > 2
    assert proven_fields(vault, commitments | late) == expected | dict.fromkeys([7, *late], ALL)


def test_a_call_takes_little_more_than_its_compressed_fields(tmp_path):
    chance = Random(1)
    with closing(Vault(tmp_path, SECRET)) as vault:
        for first in range(0, 4_000, 400):
            store(vault, [number for number in range(first, first + 400) if chance.random() > 0.01])
        (size,) = vault._db.execute(
            "SELECT sum(length(parties) + length(call_ids) + length(body)) FROM piece"
        ).fetchone()
    assert size / 4_000 < 20
