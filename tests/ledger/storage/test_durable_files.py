"""A file that is replaced has either the old contents or the new."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from ledger.storage.durable_files import replace_file


def test_replaced_file_has_the_new_contents_and_owner_only_permissions(tmp_path: Path) -> None:
    file = tmp_path / "keys"
    file.write_text("old")
    file.chmod(0o644)
    replace_file(file, [b"new", b" lines"])
    assert (file.read_bytes(), file.stat().st_mode & 0o777) == (b"new lines", 0o600)
    assert list(tmp_path.iterdir()) == [file]


def test_any_failure_keeps_the_old_contents(tmp_path: Path) -> None:
    def parts() -> Iterator[bytes]:
        yield b"new"
        raise KeyboardInterrupt

    file = tmp_path / "keys"
    file.write_text("old")
    with pytest.raises(KeyboardInterrupt):
        replace_file(file, parts())
    assert (file.read_text(), list(tmp_path.iterdir())) == ("old", [file])


def test_files_left_by_a_crash_do_not_block_a_write(tmp_path: Path) -> None:
    (tmp_path / "keys.new").symlink_to(tmp_path / "elsewhere")
    replace_file(tmp_path / "keys", b"new")
    assert [path.name for path in tmp_path.iterdir()] == ["keys"]
