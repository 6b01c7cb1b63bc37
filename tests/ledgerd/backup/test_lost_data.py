"""A backup never hides that data is missing, and neither does an agent that starts with less than it had."""

import io
import os
import shutil
from contextlib import closing

import pytest

from ledger.errors import FieldError, StoreDamaged
from ledgerd.agent.agent import Agent
from ledgerd.agent.chain_agent import AgentSettings
from ledgerd.backup.backup import write_backup
from ledgerd.backup.files_to_copy import BackupParts, freeze_parts
from ledgerd.base.runtime.spool_gap import read_gap
from ledgerd.records.builder import CarrierProfile
from ledgerd.records.vault.vault import Vault
from tests.ledgerd.agent.agent_kit import GENESIS, KEY, MEMBER, SECRET, World, cdr, opened, record_key, spooled


def build(spool, *numbers):
    with opened(World(spool)) as parts:
        spooled(parts.spool, *(cdr(number, to=f"sip:+33142685{number:03}@x") for number in numbers))
        parts.builder.process_batch()


def test_a_truncated_key_file_fails_backups_and_is_not_reported_as_an_erasure(tmp_path):
    build(tmp_path, 1)
    build(tmp_path, 2, 3, 4)
    (keys,) = (tmp_path / "vault").glob("keys-*")
    whole = keys.read_bytes()
    os.truncate(keys, len(whole) // 2)
    (damage,) = write_backup(tmp_path, io.BytesIO(), with_chain=True, now_ms=1)
    assert keys.name in str(damage)
    with closing(Vault(tmp_path / "vault", SECRET)) as vault, pytest.raises(FieldError, match="key is missing"):
        vault.private_view(record_key("call-4")).prove("callee")
    with pytest.raises(StoreDamaged, match=keys.name):
        build(tmp_path, 5)
    keys.write_bytes(whole)
    build(tmp_path, 6)
    assert write_backup(tmp_path, io.BytesIO(), with_chain=True, now_ms=1) == []
    with closing(Vault(tmp_path / "vault", SECRET)) as vault:
        assert all(vault.private_part(record_key(f"call-{number}")) for number in range(1, 7))


def test_a_read_position_in_a_backup_is_not_ahead_of_the_spool(tmp_path):
    position = tmp_path / "watch" / "log.json"
    position.parent.mkdir()
    position.write_text("1")
    with freeze_parts(BackupParts("agent", tmp_path, spool=tmp_path), with_chain=True) as frozen:
        position.write_text("2")
        (file,) = frozen.files.short_lived
        assert (file.name, (tmp_path / file.path).read_text()) == ("spool/watch/log.json", "1")
    assert list(tmp_path.iterdir()) == [position.parent]


@pytest.mark.parametrize(
    ("loss", "is_gap"), [("older vault", True), ("no vault", True), ("id", False), ("cursor", False)]
)
async def test_an_outdated_vault_opens_a_task_to_resend(tmp_path, loss, is_gap):
    spool = tmp_path / "spool"
    build(spool, 1)
    shutil.copytree(spool / "vault", tmp_path / "older")
    build(spool, 2)
    if is_gap:
        shutil.rmtree(spool / "vault")
    else:
        (spool / loss).unlink()
    if loss == "older vault":
        (tmp_path / "older").rename(spool / "vault")
    await Agent(
        AgentSettings(spool, ("http://a",), GENESIS, MEMBER, KEY, CarrierProfile(SECRET), spool / "vault")
    ).stop()
    gap = read_gap(spool)
    assert (gap and gap.lost_file) == (str(spool / "vault/vault.sqlite") if is_gap else None)
