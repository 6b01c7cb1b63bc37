"""Keys and secrets are on disk, whole, or not at all."""

import os
import resource
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from ledger.errors import ConfigError
from ledgerd.base.runtime.keyfile import ReloadableFile, Token, edit_tokens, new_token, read_tokens, write_private


def test_failed_write_leaves_no_partial_key_file(tmp_path: Path) -> None:
    """It would stand in the way of the next try, and be read as a key."""
    path = tmp_path / "node.pem"
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (10, limits[1]))
    try:
        with pytest.raises(ConfigError, match="cannot write the file: File too large") as caught:
            write_private(path, bytes(100))
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert caught.value.where == str(path)
    write_private(path, bytes(100))
    assert path.read_bytes() == bytes(100)


def test_key_file_is_synced_to_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Power may fail when it has just been admitted to the chain."""
    synced: list[int] = []
    monkeypatch.setattr(os, "fsync", lambda handle: synced.append(os.fstat(handle).st_size))
    write_private(tmp_path / "node.pem", bytes(100))
    assert synced == [100]


def test_tokens_without_expiry_keep_the_format_of_earlier_releases(tmp_path: Path) -> None:
    path = tmp_path / "tokens.json"
    plain = b'[{"name": "a", "sha256": "%s", "roles": ["submit"]}]' % (b"0a" * 32)
    path.write_bytes(plain)
    assert read_tokens(path) == [Token("a", "0a" * 32, ["submit"])]
    with edit_tokens(path) as tokens:
        tokens.append(Token("b", "0b" * 32, ["private"]))
    assert "ends_ms" not in path.read_text()


def test_failed_write_leaves_the_tokens_unchanged(tmp_path: Path) -> None:
    path = tmp_path / "tokens.json"
    path.write_bytes(b"[]")
    with pytest.raises(KeyError), edit_tokens(path) as tokens:
        tokens.append(new_token("a", ["submit"])[1])
        raise KeyError
    assert path.read_bytes() == b"[]"


def test_concurrent_token_changes_both_apply(tmp_path: Path) -> None:
    path = tmp_path / "tokens.json"

    def add(number: int) -> None:
        with edit_tokens(path) as tokens:
            tokens.append(new_token(str(number), ["submit"])[1])

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(add, range(40)))
    assert sorted(int(token.name) for token in read_tokens(path)) == list(range(40))


def test_invalid_hash_error_does_not_quote_the_token(tmp_path: Path) -> None:
    """The error goes into a log."""
    path = tmp_path / "tokens.json"
    path.write_bytes(b'[{"name": "a", "sha256": "lt_secret", "roles": []}]')
    with pytest.raises(ConfigError, match="invalid token hash") as caught:
        read_tokens(path)
    assert "lt_secret" not in caught.value.sentence()


def test_a_file_in_use_is_read_again_when_it_changed(tmp_path: Path) -> None:
    path = tmp_path / "text"
    path.write_text("one")

    def read(file: Path) -> str:
        text = file.read_text()
        if text == "bad":
            raise ConfigError("bad")
        return text

    file = ReloadableFile(path, read)
    assert (file.refresh(), file.value) == (False, "one")
    for text in ("two", "bad", "six"):
        beside = tmp_path / "beside"
        beside.write_text(text)
        beside.replace(path)
        if text == "bad":
            with pytest.raises(ConfigError):
                file.refresh()
            assert (file.refresh(), file.value) == (False, "two")
        else:
            assert (file.refresh(), file.value) == (True, text)


def test_changed_file_is_reloaded_even_if_its_timestamp_is_unchanged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Many file systems note a time to a few milliseconds, some to a second or two."""
    path = tmp_path / "token"
    path.write_text("lt_one")
    file, status = ReloadableFile(path, Path.read_text), path.stat()
    monkeypatch.setattr(Path, "stat", lambda _path: status)
    path.write_text("lt_two")
    assert (file.refresh(), file.value) == (True, "lt_two")
    assert not file.refresh()


def test_pipe_is_read_only_once(tmp_path: Path) -> None:
    """As where a shell passes a token: ``--token-file <(command)``."""
    reader, writer = os.pipe()
    os.write(writer, b"lt_one")
    os.close(writer)
    file = ReloadableFile(Path(f"/dev/fd/{reader}"), Path.read_text)
    assert (file.refresh(), file.value) == (False, "lt_one")
    os.close(reader)
