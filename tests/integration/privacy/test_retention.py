"""Running agents and nodes apply their retention policy, and a single wrong clock deletes nothing."""

from dataclasses import replace
from pathlib import Path

import pytest

from ledger.commitment import PrivatePart, make_private_part
from ledger.util.time_units import DAY_MS
from ledgerd.agent.dead_letters.queue import DeadLetterQueue, dead_letter_event
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.node.api.messages.messages_and_disputes import find_erasures
from ledgerd.node.programs.ledgerd import running_node
from ledgerd.node.service.vault_maintenance import delete_expired_months
from ledgerd.records.vault.key_files import month_of
from ledgerd.records.vault.retention import Retention
from ledgerd.records.vault.vault import Vault, VaultEntry
from ledgerd.setup.config.options import Address, NodeConfig
from ledgerd.setup.development import make_development_chain, newest_version_decision
from tests.integration.agent.agent_kit import FakeNode, agent_on, configure, serving
from tests.kits.waiting import until
from tests.ledgerd.agent.agent_kit import SECRET, World

DAYS = 90
OLD, HELD, NEW = (bytes([number]) * 16 for number in range(3))
AGE_DAYS = {OLD: 400, HELD: 400, NEW: 1}
START_MS = now_ms()
"""The ages count from this instant, so that the month of the old records does not change during a test."""


def part_of(number: int) -> PrivatePart:
    """Return a private part."""
    return make_private_part({"caller": f"+4477009001{number:02}"}, [bytes([i]) * 32 for i in range(7)])


def fill(directory: Path, secret: bytes = SECRET) -> None:
    """Make a vault with an old record, another under a hold, a new one, and a policy."""
    vault = Vault(directory, secret)
    entries = [VaultEntry(key, START_MS - days * DAY_MS, b"c" * 32, part_of(key[0])) for key, days in AGE_DAYS.items()]
    vault.store(entries)
    vault.erasure.set_retention(Retention(days=DAYS))
    vault.erasure.holds.place(reason="dispute", who="billing", now_ms=now_ms(), records=[HELD])
    vault.close()


def parts_in(directory: Path, secret: bytes = SECRET) -> dict[bytes, bool]:
    """Return which records still have their private part."""
    vault = Vault(directory, secret)
    kept = {key: vault.private_part(key) is not None for key in AGE_DAYS}
    vault.close()
    return kept


async def test_agent_erases_expired_months_and_dead_letters(tmp_path: Path) -> None:
    """Among the dead letters too."""
    fill(tmp_path / "spool" / "vault")
    times_ms = [START_MS - days * DAY_MS for days in (400, 1)]
    letters = DeadLetterQueue(tmp_path / "spool")
    letters.add(
        [dead_letter_event(b"%d" % at_ms, stage="intake", reason="x", time_ms=at_ms, kind=1) for at_ms in times_ms]
    )
    month = month_of(START_MS - 400 * DAY_MS)
    async with serving(FakeNode(World(tmp_path))) as url, agent_on(configure(tmp_path, url)) as (agent, _):
        await until(agent.vault.erasure.logged_erasures)
        (done,) = agent.vault.erasure.logged_erasures()
        assert (done.kind, done.what, done.records, done.held) == ("period", month, 1, 1)
        assert done.reason == f"retention: kept {DAYS} days after its month"
        await until(lambda: agent.dead_letter_count == 1)
    letters.refresh()
    assert [letter.time_ms for letter in letters] == times_ms[1:]
    letters.close()
    assert parts_in(tmp_path / "spool" / "vault") == {OLD: False, HELD: True, NEW: True}


async def test_node_erases_expired_months_and_reports_it_on_the_chain(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """And tells its chain, once that is at version 2."""
    chain = make_development_chain(NodeConfig(data=tmp_path / "data", dev=True), now_ms()).config
    assert chain.member_secret is not None
    secret = read_secret(chain.member_secret)
    fill(chain.data / "vault", secret)
    looked: list[int] = []

    def look(vault: Vault, *, chain_ms: int) -> None:
        delete_expired_months(vault, chain_ms=chain_ms)
        looked.append(chain_ms)

    monkeypatch.setattr("ledgerd.node.service.vault_maintenance.delete_expired_months", look)
    monkeypatch.setattr("ledgerd.node.service.vault_maintenance.REPORT_INTERVAL_S", 0.1)
    config = replace(chain, listen=Address("127.0.0.1", 0), api=Address("127.0.0.1", 0))
    async with running_node(config) as running:
        await until(lambda: looked)
        node, store = running.node, running.node.store
        await node.add_decisions(newest_version_decision(config.data, node.state, node.chain_id))
        await until(lambda: find_erasures(store, None, 2**63, 1)[0])
        (told,), _ = find_erasures(store, None, 2**63, 1)
        month = month_of(START_MS - 400 * DAY_MS)
        assert [(one["rule"], one["first_month"], one["records"]) for one in told.erased] == [
            (f"{DAYS} days", month, 100)
        ]
    assert abs(looked[0] - now_ms()) < DAY_MS
    assert parts_in(chain.data / "vault", secret) == {OLD: False, HELD: True, NEW: True}


def test_expiry_requires_both_local_time_and_chain_time(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    fill(tmp_path)
    vault = Vault(tmp_path, SECRET)
    long_ago = now_ms() - 380 * DAY_MS
    delete_expired_months(vault, chain_ms=long_ago)
    monkeypatch.setattr("ledgerd.node.service.vault_maintenance.now_ms", lambda: long_ago)
    delete_expired_months(vault, chain_ms=now_ms())
    assert vault.erasure.logged_erasures() == []
    monkeypatch.undo()
    delete_expired_months(vault, chain_ms=now_ms())
    assert len(vault.erasure.logged_erasures()) == 1
    vault.close()


@pytest.mark.parametrize("who", ["no node", "its own", "the node's", "the final block's"])
async def test_agent_expiry_requires_both_local_time_and_node_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, who: str
) -> None:
    """Without a node's time nothing is forgotten, nor where one of the three says that it is not over."""
    fill(tmp_path / "spool" / "vault")
    async with agent_on(configure(tmp_path)) as (agent, _):
        if who == "its own":
            monkeypatch.setattr("ledgerd.agent.chain_agent.now_ms", lambda: now_ms() - 380 * DAY_MS)
            monkeypatch.setattr("ledgerd.agent.spool_service.now_ms", lambda: now_ms() - 380 * DAY_MS)
        if who != "no node":
            agent._clock.set_to_node_time(now_ms() - 380 * DAY_MS if who == "the node's" else now_ms())
        agent._delivery.final_time_ms = now_ms() - 380 * DAY_MS if who == "the final block's" else now_ms()
        agent._delete_expired()
        assert agent.vault.erasure.logged_erasures() == []
        agent._clock.set_to_node_time(now_ms())
        agent._delivery.final_time_ms = now_ms()
        monkeypatch.undo()
        agent._delete_expired()
        assert len(agent.vault.erasure.logged_erasures()) == 1
