"""Listing, expiring and revoking tokens, which are shown only once."""

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from ledger.errors import ConfigError
from ledgerd.base.runtime import keyfile
from ledgerd.base.runtime.keyfile import read_tokens

LATER = (datetime.now(UTC) + timedelta(days=400)).strftime("%Y-%m-%d")


@pytest.fixture
def file(ctl, tmp_path: Path) -> Path:
    """Return a file with two tokens."""
    path = tmp_path / "tokens.json"
    ctl("token", "new", "kamailio-1", "--role", "submit", "--file", path)
    ctl("token", "new", "billing", "--role", "private", "--until", LATER, "--file", path)
    return path


def test_list_shows_name_roles_and_expiry_of_each_token(ctl, file: Path) -> None:
    assert [line.split() for line in ctl("token", "list", "--file", file).out.splitlines()] == [
        ["name", "roles", "ends"],
        ["kamailio-1", "submit", "never"],
        ["billing", "private", LATER, "00:00:00", "UTC"],
    ]
    listed = json.loads(ctl("token", "list", "--file", file, "--json").out)["tokens"]
    assert [(one["name"], one["roles"], one["has_ended"]) for one in listed] == [
        ("kamailio-1", ["submit"], False),
        ("billing", ["private"], False),
    ]
    assert listed[0]["ends_ms"] is None
    assert not any(token.sha256 in json.dumps(listed) for token in read_tokens(file))


def test_token_expiry_can_be_set_and_removed(ctl, file: Path) -> None:
    assert ctl("token", "expire", "kamailio-1", f"{LATER}T12:00", "--file", file).out == (
        f"kamailio-1 expires {LATER} 12:00:00 UTC\n"
    )
    assert read_tokens(file)[0].ends_ms - read_tokens(file)[1].ends_ms == 12 * 3_600_000
    assert ctl("token", "expire", "kamailio-1", "never", "--file", file).out == "kamailio-1 never expires\n"
    assert read_tokens(file)[0].ends_ms == 0


def test_a_token_that_is_revoked_is_gone(ctl, file: Path) -> None:
    assert ctl("token", "revoke", "kamailio-1", "--file", file).out == "kamailio-1 is revoked\n"
    assert [token.name for token in read_tokens(file)] == ["billing"]
    ctl("token", "revoke", "billing", "--file", file)
    assert ctl("token", "list", "--file", file).out == "no tokens: all requests that need one are refused\n"


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["revoke", "biling"], "error: no such token\n  where: FILE: biling\n  expected: billing\n"),
        (["expire", "billing", "soon"], "error: invalid time\n  where: WHEN\n  expected: 2027-"),
        (
            ["expire", "billing", "2020-01-01"],
            "error: the time is in the past\n  where: WHEN\n  found: 2020-01-01\n  hint: To",
        ),
        (["new", "x", "--role", "cdr", "--until", "2020-01-01"], "error: the time is in the past\n  where: --until\n"),
    ],
)
def test_refused_command_changes_nothing(ctl, file: Path, arguments: list[str], message: str) -> None:
    before = file.read_bytes()
    run = ctl("token", *arguments, "--file", file)
    assert (run.status, run.err[: len(message)]) == (1, message.replace("FILE", str(file))[: len(message)])
    assert file.read_bytes() == before


def test_a_file_never_grows_beyond_what_a_node_reads(ctl, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """At some 5,700 tokens it did: nobody got in any more, and the node did not start."""
    monkeypatch.setattr(keyfile, "FILE_BYTES_MAX", 1_000)
    path = tmp_path / "tokens.json"
    for number in range(9):
        before = path.read_bytes() if path.exists() else b""
        run = ctl("token", "new", f"system-{number}", "--role", "submit", "--file", path)
        if run.status:
            break
    assert run.status == 1
    assert run.err.startswith("error: too many tokens for one file\n")
    assert f"hint: List the tokens with ledgerctl token list --file {path}" in run.err
    assert (path.read_bytes(), len(read_tokens(path, bytes_max=1_000))) == (before, number)
    ctl("token", "revoke", "system-0", "--file", path)
    assert ctl("token", "new", "another", "--role", "submit", "--file", path).status == 0


def test_oversized_file_of_an_earlier_release_can_be_repaired(ctl, file: Path) -> None:
    file.write_bytes(file.read_bytes() + b" " * keyfile.FILE_BYTES_MAX)
    with pytest.raises(ConfigError, match="the tokens file is too large") as caught:
        read_tokens(file)
    assert "ledgerctl token revoke NAME" in caught.value.hint
    assert "billing" in ctl("token", "list", "--file", file).out
    assert ctl("token", "revoke", "kamailio-1", "--file", file).status == 0
    assert [token.name for token in read_tokens(file)] == ["billing"]
