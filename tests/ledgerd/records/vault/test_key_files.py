"""Key files: each subject keeps its key, whatever is cached, indexed, erased or damaged."""

from pathlib import Path

import pytest

from ledger.errors import StoreDamaged
from ledgerd.records.vault import hash_index
from ledgerd.records.vault import key_files as vault_keys
from ledgerd.records.vault.index_runs import MARK_BYTES
from ledgerd.records.vault.key_files import KeyFile
from ledgerd.records.vault.key_lines import WRAPPED
from ledgerd.records.vault.vault_files import VaultFiles

SECRET = bytes(range(32))
MONTHS = [f"2026-{month:02}" for month in range(1, 13)]


@pytest.fixture(autouse=True)
def _index_small_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hash_index, "CLOSING_POSITIONS_MIN", 1)


def test_subjects_with_the_same_mark_keep_their_own_keys(tmp_path: Path) -> None:
    subjects = [bytes([number]) * 10 + b"s" * MARK_BYTES for number in range(1, 4)]
    file, keys = KeyFile(tmp_path, "2026-11", SECRET), dict[bytes, bytes]()
    for subject in subjects:
        keys |= file.ensure_keys({subject})
        file.close()
    again = KeyFile(tmp_path, "2026-11", SECRET)
    assert again.ensure_keys(set(subjects)) == keys
    assert len(set(keys.values())) == len(again) == 3


def test_months_that_are_closed_are_searched_by_their_index(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    subject, files = b"s" * 16, VaultFiles(tmp_path, SECRET, print)
    names = [(month, files.key_file(month).ensure_keys({subject})[subject][32:]) for month in MONTHS]
    files.close()
    assert sorted(path.name for path in tmp_path.glob("index-*")) == [f"index-{month}.1-1" for month in MONTHS]
    assert {path.stat().st_mode & 0o777 for path in tmp_path.glob("index-*")} == {0o600}
    monkeypatch.delattr(vault_keys, "chunks_in")
    files = VaultFiles(tmp_path, SECRET, print)
    assert files.key_names_of(subject) == names
    files.close()


def test_a_scan_finds_a_restored_key_that_the_index_lacks(tmp_path: Path) -> None:
    """The subject then gets a second key, and an erasure has to find both."""
    subject, file = b"s" * 16, KeyFile(tmp_path, "2026-11", SECRET)
    first = file.ensure_keys({subject})[subject][32:]
    file.close()
    backup = file.path.read_bytes()
    file.erase({first})
    file.path.write_bytes(backup)
    second = file.ensure_keys({subject})[subject][32:]
    assert file.scan_key_names([subject]) == [first, second]


def test_a_damaged_line_does_not_hide_other_subjects_from_a_scan(tmp_path: Path) -> None:
    file = KeyFile(tmp_path, "2026-11", SECRET)
    file.ensure_keys({b"s" * 16})
    name = file.ensure_keys({b"t" * 16})[b"t" * 16][32:]
    file.path.write_bytes(b"x" + file.path.read_bytes()[1:])
    again = KeyFile(tmp_path, "2026-11", SECRET)
    assert again.scan_key_names([b"t" * 16]) == [name]
    for _ in range(2):
        with pytest.raises(StoreDamaged):
            again.ensure_keys({b"s" * 16})


def test_existing_keys_are_read_again(tmp_path: Path) -> None:
    subjects = [bytes([number]) * 16 for number in range(1, 21)]
    file, there = KeyFile(tmp_path, "2026-11", SECRET), dict[bytes, bytes]()
    for start in range(0, 20, 2):
        there |= file.ensure_keys(set(subjects[start : start + 2]))
    assert len(set(there.values())) == len(file) == 20
    assert {one: file.ensure_keys({one})[one] for one in subjects[::-1]} == there
    assert KeyFile(tmp_path, "2026-11", SECRET).ensure_keys(set(subjects)) == there


def test_subject_gets_a_new_key_on_a_new_line_after_erasure(tmp_path: Path) -> None:
    one, two = b"1" * 16, b"2" * 16
    file = KeyFile(tmp_path, "2026-11", SECRET)
    keys, gone = file.ensure_keys({one, two}), set()
    for number in range(3):
        name = keys[one][32:]
        assert file.erase({name, *gone}) == 1
        gone.add(name)
        assert (len(file), file.key_name_of(one), file.key_of(name)) == (1, None, None)
        assert one.hex().encode() not in file.path.read_bytes()
        again = file.ensure_keys({one, two})
        assert again[two] == keys[two]
        assert again[one][:32] != keys[one][:32]
        assert len(file.path.read_bytes().splitlines()) == 3 + number
        keys = again
    assert KeyFile(tmp_path, "2026-11", SECRET).ensure_keys({one, two}) == keys
    file.close()
    assert file.has_keys()
    file.erase_all()
    assert (file.has_keys(), file.key_of(keys[two][32:]), list(tmp_path.glob("index-*"))) == (False, None, [])
    # Another one has the first line now: whoever had it before is not taken for that one.
    file.ensure_keys({two})
    assert [file.key_of(name) for name in (keys[two][32:], *gone)] == [None] * 4


def test_key_file_changed_or_removed_while_open_is_reported_as_damage(tmp_path: Path) -> None:
    subjects = [b"1" * 16, b"2" * 16]
    KeyFile(tmp_path, "2026-11", SECRET).ensure_keys(set(subjects))
    file = KeyFile(tmp_path, "2026-11", SECRET)
    assert len(file.key_names_of(subjects)) == 2
    lines = file.path.read_bytes().splitlines(keepends=True)
    file.path.write_bytes(lines[1] + lines[0])
    for subject in subjects:
        with pytest.raises(StoreDamaged, match="data subject's key is missing"):
            file.ensure_keys({subject})
    file.path.unlink()
    with pytest.raises(StoreDamaged, match="key file is missing"):
        file.key_of(bytes(8))


def test_key_moved_to_another_subject_cannot_be_decrypted(tmp_path: Path) -> None:
    file = KeyFile(tmp_path, "2026-11", SECRET)
    keys = file.ensure_keys({b"1" * 16})
    file.path.write_bytes(file.path.read_bytes().replace(b"31" * 16, b"32" * 16))
    with pytest.raises(StoreDamaged, match="cannot be decrypted"):
        file.key_of(keys[b"1" * 16][32:])


@pytest.mark.parametrize("wrong", [b'{"subject":"31","wrapped":""}', b'{"subject":"%s","wrapped":"00"}' % (b"31" * 16)])
def test_key_line_with_wrong_field_lengths_is_reported_as_damage(tmp_path: Path, wrong: bytes) -> None:
    vault_keys.key_file_path(tmp_path, "2026-11").write_bytes(wrong.ljust(WRAPPED.size) + b"\n")
    with pytest.raises(StoreDamaged, match="invalid line in key file"):
        len(KeyFile(tmp_path, "2026-11", SECRET))
