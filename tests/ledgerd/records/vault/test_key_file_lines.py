"""A key file can be checked for damage without the member's secret."""

from contextlib import closing

import pytest

from ledger.errors import StoreDamaged
from ledgerd.records.vault.key_files import KeyFile, check_key_file_lines


@pytest.fixture
def key_file(tmp_path):
    with closing(KeyFile(tmp_path, "2027-01", bytes(32))) as keys:
        names = [keys.create_segment_key()[1] for _ in range(3)]
        assert keys.erase({names[1]}) == 1
        return keys.path


def test_an_erased_key_and_an_interrupted_write_are_no_damage(key_file):
    check_key_file_lines(key_file)
    key_file.write_bytes(key_file.read_bytes() + b'"7365')
    check_key_file_lines(key_file)


@pytest.mark.parametrize(("place", "garbage", "line"), [(30, b"\xa5" * 10, 1), (-20, bytes(20), 3)])
def test_an_overwritten_line_is_named(key_file, place, garbage, line):
    data = key_file.read_bytes()
    key_file.write_bytes(data[:place] + garbage + data[place:][len(garbage) :])
    with pytest.raises(StoreDamaged, match=f"line {line} of the key file"):
        check_key_file_lines(key_file)
