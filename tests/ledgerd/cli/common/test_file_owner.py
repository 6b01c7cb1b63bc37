"""Running a command as root leaves the service able to use its files."""

import os
from pathlib import Path

import pytest
from typer.testing import CliRunner

from ledger.commitment import make_private_part
from ledgerd.agent.dead_letters.queue import DeadLetterQueue, dead_letter_event
from ledgerd.agent.spool.spool import Spool
from ledgerd.base.runtime.file_owner import keep_owner
from ledgerd.cdr.platforms.base import DocumentKind
from ledgerd.cli.ledgerctl import app
from ledgerd.cli.ledgerctl import app as settle
from ledgerd.records.vault.vault import Vault, VaultEntry

SERVICE = 42_424
"""A user that has no name, as systemd makes them."""
NUMBER = "+442071838750"
SECRET = bytes(range(32))

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can work for another user")


def give_all(directory: Path) -> None:
    for path in (directory, *directory.rglob("*")):
        os.chown(path, SERVICE, SERVICE)


def of_others(directory: Path) -> list[str]:
    """Return the names of what the service cannot open."""
    return [path.name for path in directory.rglob("*") if path.lstat().st_uid != SERVICE]


def test_spool_files_keep_their_owner_after_a_command_run_as_root(tmp_path: Path) -> None:
    """After the letter of a subscriber the agent did not start again: the month's keys were root's."""
    spool, secret = tmp_path / "spool", tmp_path / "secret"
    secret.write_text(SECRET.hex())
    Spool(spool).close()
    letters = DeadLetterQueue(spool)
    letters.add(
        [dead_letter_event(NUMBER.encode(), kind=DocumentKind.KAMAILIO, stage="intake", reason="because", time_ms=1)]
    )
    vault = Vault(spool / "vault", SECRET)
    private = make_private_part({"caller": NUMBER}, [bytes([i]) * 32 for i in range(7)])
    vault.store([VaultEntry(bytes(16), 1_795_231_128_494, bytes(32), private)])
    vault.close()
    give_all(spool)
    place = ["--vault", str(spool / "vault"), "--member-secret", str(secret)]
    done = CliRunner().invoke(app, ["vault", "shred", "--subject", NUMBER, "--reason", "a letter", *place])
    assert "1 dead letter deleted" in done.stdout
    assert of_others(spool) == []
    with keep_owner(spool):
        opened = Spool(spool, reserve_bytes=0)
        opened.append([(1, b"{}")], time_ms=1)
        opened.close()
    assert of_others(spool) == []


def test_settlement_key_files_keep_the_service_as_owner(tmp_path: Path) -> None:
    folder, secret = tmp_path / "ledger-settle", tmp_path / "secret"
    secret.write_text(SECRET.hex())
    folder.mkdir()
    give_all(folder)
    options = ["--submit-key", "none.pem", "--member-secret", str(secret), "--folder", str(folder)]
    done = CliRunner().invoke(settle, ["agreement", "forget", "--before", "2026-01-01", *options])
    assert (done.exit_code, (folder / "links").exists()) == (0, True), done.output
    assert of_others(folder) == []


def test_link_targets_keep_their_owner(tmp_path: Path) -> None:
    directory, secret, folder = tmp_path / "spool", tmp_path / "secret", tmp_path / "folder"
    directory.mkdir()
    folder.mkdir()
    secret.touch()
    (folder / "file").touch()
    give_all(directory)
    with keep_owner(directory):
        (directory / "hard").hardlink_to(secret)
        (directory / "soft").symlink_to(secret)
        (directory / "folder").symlink_to(folder)
    assert {path.stat().st_uid for path in (secret, folder, folder / "file")} == {0}
