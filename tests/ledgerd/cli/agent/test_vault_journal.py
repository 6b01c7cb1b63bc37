"""Erasure and the journal of mirrored calls in progress."""

import json
from contextlib import closing
from pathlib import Path

import pytest

from ledgerd.agent.sources.call_journal import find_journals
from ledgerd.agent.spool.spool import Spool
from ledgerd.records.vault.vault import Vault
from tests.ledgerd.cli.agent.vault_commands import ANNA, SECRET, Commands, bytes_in

JOURNAL = (Path(__file__).parents[2] / "fixtures" / "hep" / "journal-1.0.0").read_bytes()
"""Written by release 1.0.0 before it was killed: Anna and ``OTHER`` are in a call, and ``ENDED`` has hung up."""
OTHER, ENDED = "+442079460101", "+442079460102"


@pytest.fixture
def commands(tmp_path: Path) -> Commands:
    Spool(tmp_path, reserve_bytes=0).close()
    (tmp_path / "calls-hep").write_bytes(JOURNAL)
    return Commands(tmp_path)


def calls_in_progress(commands: Commands) -> int:
    with closing(Vault(commands.folder, SECRET)) as vault:
        return sum(len(journal.documents()) for journal in find_journals(commands.folder.parent, vault))


@pytest.mark.parametrize("subject", [ANNA, OTHER], ids=["with records", "without records"])
def test_call_in_progress_is_encrypted_reported_and_not_lost(commands: Commands, tmp_path: Path, subject: str) -> None:
    assert subject.encode() in bytes_in(tmp_path)
    shred = ("shred", "--subject", subject, "--reason", "request 9")
    assert "1 mirrored call still in progress" in commands.said(*shred, "--dry-run")
    assert (tmp_path / "calls-hep").read_bytes() == JOURNAL
    assert json.loads(commands.said(*shred, "--json"))["mirrored_calls"] == 1
    assert subject[-7:].encode() not in bytes_in(tmp_path)
    assert calls_in_progress(commands) == 2
    result = commands.run("verify", "--subject", subject)
    assert result.exit_code == 1
    assert "LEFT mirrored calls: 1 call" in result.stdout


def test_ended_call_of_a_killed_agent_is_found_and_deleted(commands: Commands, tmp_path: Path) -> None:
    assert "LEFT mirrored calls: 1 call" in commands.run("verify", "--subject", ENDED).stdout
    commands.run("shred", "--subject", ENDED, "--reason", "request 9")
    assert ENDED[-7:].encode() not in bytes_in(tmp_path)
    assert "ok   mirrored calls" in commands.said("verify", "--subject", ENDED)
    assert calls_in_progress(commands) == 2
