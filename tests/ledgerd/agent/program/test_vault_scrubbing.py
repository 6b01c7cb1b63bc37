"""An agent scrubs its vault, and remembers the damage across restarts."""

from pathlib import Path
from types import SimpleNamespace

from ledgerd.agent.program.ledger_agent import _make_vault_scrubber
from ledgerd.backup.files_to_copy import SCRUB_PROGRESS_FILE, spool_files
from ledgerd.records.vault.vault import Vault
from tests.ledgerd.records.vault.kit import damage
from tests.ledgerd.records.vault.vault_kit import SECRET, entry


async def test_vault_damage_is_found_and_remembered_after_a_restart(tmp_path: Path) -> None:
    vault = Vault(tmp_path / "vault", SECRET)
    for first in (1, 21, 41):
        vault.store([entry(vault, number) for number in range(first, first + 20)])
    vault.close()
    damage(tmp_path / "vault", 3, 44)
    for is_first in (True, False):
        vault = Vault(tmp_path / "vault", SECRET)
        agent = SimpleNamespace(vault=vault, vault_damaged=int)
        scrubber = _make_vault_scrubber(agent, tmp_path)
        assert agent.vault_damaged() == 0
        await (scrubber.run_round() if is_first else scrubber.check_damaged_places())
        assert agent.vault_damaged() == 2
        vault.close()
    assert (tmp_path / SCRUB_PROGRESS_FILE).is_file()
    assert spool_files(tmp_path) == [], "a backup is read from its beginning"
