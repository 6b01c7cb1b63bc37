"""Several changes in one vote, votes that lapse, and admissions that are compared with a member file."""

import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from ledger.crypto import PrivateKey
from ledger.state_entries import RuleEffect
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime import clock
from ledgerd.node.api.governance.lapsed_votes import LAPSED_VOTES
from ledgerd.setup.member_file import MemberFile
from tests.integration.api_node import MEMBER, ApiNode
from tests.integration.node.api.api_kit import Api, serving
from tests.integration.node.api.governance.kit import adopt, governed_genesis, voters

POOR = ("rule", "propose", "poor", "mos < 3.6")
HEAVY = ("rule", "propose", "heavy", "energy > 1Wh")


@pytest.fixture
async def api(tmp_path: Path) -> AsyncIterator[Api]:
    async with serving(tmp_path, ApiNode(genesis=governed_genesis(epoch_slots=1_000))) as api:
        yield api


async def approvals(api: Api) -> dict[str, list[str]]:
    return {entry["decision_id"]: entry["wanted_by"] for entry in (await api.get("/v1/decisions"))[1]["decisions"]}


async def test_merged_changes_all_take_effect(api: Api, tmp_path: Path) -> None:
    """A second proposal is refused until it includes the first, whose approval it then replaces."""
    first, second = voters(api, tmp_path)
    poor = await first.propose(*POOR)
    for command in (HEAVY, ("upgrade", "propose", "--set", "heartbeat_slots=7")):
        refused = await second.sign(*command)
        assert (refused.exit_code, f"--with {poor[:16]}" in refused.output) == (1, True)
    both = await first.propose(*HEAVY, "--with", poor[:8])
    assert await approvals(api) == {poor: [], both: [MEMBER]}
    await second.sign("approve", poor)
    three = await first.propose("upgrade", "propose", "--set", "heartbeat_slots=7", "--with", both, "--with", poor)
    assert f"contains all changes of {poor[:16]}, so approving it withdraws" in await adopt(second, three)
    state = api.node.state
    assert [(rule.name, rule.verdict) for rule in state.written] == [
        ("heavy", RuleEffect.FLAG),
        ("poor", RuleEffect.FLAG),
    ]
    assert state.parameters.heartbeat_slots == 7
    assert (await api.get("/v1/proposals"))[1]["lapsed"] == []


async def test_member_with_two_approvals_can_merge_them(api: Api, tmp_path: Path) -> None:
    """Nodes keep only two decisions of a member, and a merge does not shorten the notice of either."""
    first, _ = voters(api, tmp_path)
    poor = json.loads((await first.sign(*POOR, "--json")).stdout)["decision_id"]
    heavy = await first.propose(*HEAVY, "--anyway")
    merged = await first.propose("rule", "propose", "long", "duration > 4h", "--with", poor, "--with", heavy)
    assert await approvals(api) == {poor: [], heavy: [], merged: [MEMBER]}
    decisions = {key.hex(): known.decision for key, known in api.node.decisions.known.items()}
    assert decisions[merged].first_epoch == decisions[poor].first_epoch > decisions[heavy].first_epoch


async def test_contradicting_decisions_cannot_be_merged(api: Api, tmp_path: Path) -> None:
    first, second = voters(api, tmp_path)
    strict = await first.propose(*POOR)
    lax = await second.propose("rule", "propose", "poor", "mos < 3", "--anyway")
    refused = await first.sign(*HEAVY, "--with", strict, "--with", lax)
    assert (refused.exit_code, "in different ways" in refused.output) == (1, True)


async def test_cancelled_decision_is_listed_with_its_cause(api: Api, tmp_path: Path) -> None:
    first, second = voters(api, tmp_path)
    poor = await first.propose(*POOR)
    heavy = await first.propose(*HEAVY, "--anyway")
    await api.get("/v1/proposals")
    assert f"would cancel decision {poor[:16]}" in await adopt(second, heavy)
    listed = (await first.run("proposals")).output
    assert f"lapsed decision {poor[:16]}\n  changes      rule poor" in listed
    assert f"another decision took effect in block {api.node.state.protocol.height}" in listed
    assert heavy[:16] not in listed


async def test_expired_votes_are_listed_with_what_they_lacked(
    api: Api, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, _ = voters(api, tmp_path)
    monkeypatch.setattr(clock, "now_ms", api.node.clock)
    monkeypatch.setattr("time.time_ns", lambda: api.node.now_ms * 1_000_000)
    await first.propose(*POOR)
    assert (await first.sign("propose", "seats", "2", "--wait", "stored", "--force")).exit_code == 0
    await api.node.tick(3)
    assert len((await api.get("/v1/governance"))[1]["votes"]) == 2
    api.node.now_ms += 31 * DAY_MS
    await api.node.tick(3)
    lapsed = api.client.app[LAPSED_VOTES].recent()
    assert sorted(vote.kind for vote in lapsed) == ["decision", "proposal"]
    assert all(vote.cause.startswith("it expired while waiting for carrier-b") for vote in lapsed)


async def test_admission_is_approved_only_if_it_equals_the_member_file(
    api: Api, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = voters(api, tmp_path)
    monkeypatch.setattr(clock, "now_ms", api.node.clock)
    monkeypatch.setattr("time.time_ns", lambda: api.node.now_ms * 1_000_000)
    node_key, submit_key, govern_key, forged_key = (PrivateKey.generate().public_key.hex() for _ in range(4))
    file = MemberFile("newcomer", node_key, submit_key, govern_key, "", "")
    path = tmp_path / "newcomer.member.json"
    path.write_bytes(file.to_json())
    proposed = await first.sign("propose", "admit", path, "--weight", 1, "--wait", "stored", "--json")
    await api.node.tick(3)
    approval = ("approve", json.loads(proposed.stdout)["tx_id"], "--member-file", path, "--wait", "stored")
    for wrong in (
        replace(file, member="other"),
        replace(file, governance_key=forged_key),
        replace(file, submit_key=govern_key, governance_key=submit_key),
    ):
        path.write_bytes(wrong.to_json())
        refused = await second.sign(*approval)
        assert (refused.exit_code, "Do not approve it" in refused.output) == (1, True)
    await api.node.tick(3)
    assert "newcomer" not in api.node.state.members
    path.write_bytes(file.to_json())
    assert file.fingerprint in (await second.sign(*approval)).output
    await api.node.tick(3)
    assert "newcomer" in api.node.state.members
