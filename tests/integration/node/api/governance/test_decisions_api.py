"""Decisions through the API and ``ledgerctl upgrade``: propose, try, show and withdraw."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from typer.testing import CliRunner

from ledger.codec import encode
from ledger.readable_json import to_readable
from ledger.state.decision import Decision, KeySignature
from ledgerd.base.runtime.keyfile import write_key
from ledgerd.cli.ledgerctl import app as ledgerctl
from ledgerd.node.api.governance import endpoints, rule_shares
from p2p.messages import DecisionConsents, Decisions
from tests.integration.api_node import KEY, MEMBER
from tests.integration.node.api.api_kit import AUTH, Api, serving
from tests.ledgerd.audit.chains import make_record


@pytest.fixture
async def api(tmp_path: Path) -> Any:
    async with serving(tmp_path) as api:
        yield api


class Member:
    """Runs ``ledgerctl`` against the node."""

    def __init__(self, api: Api, folder: Path) -> None:
        self.url = str(api.client.make_url("")).rstrip("/")
        self.key = folder / "govern.pem"
        write_key(self.key, KEY)

    async def run(self, *arguments: str, is_signing: bool = False) -> tuple[int, str]:
        """Return exit status and output."""
        token = AUTH["Authorization"].removeprefix("Bearer ")
        command = [*arguments, "--node", self.url, "--token", token]
        command += ["--governance-key", str(self.key)] if is_signing else []
        done = await asyncio.to_thread(CliRunner().invoke, ledgerctl, command)
        return done.exit_code, done.output


async def test_decision_can_be_proposed_listed_and_withdrawn(api: Api, tmp_path: Path) -> None:
    member = Member(api, tmp_path)
    assert "No open decisions" in (await member.run("upgrade", "status"))[1]
    status, said = await member.run("upgrade", "propose", "--set", "heartbeat_slots=60", "--json", is_signing=True)
    assert status == 0, said
    decision_id = json.loads(said)["decision_id"]
    _, found = await api.get("/v1/decisions")
    (one,) = found["decisions"]
    assert (one["decision_id"], one["wanted_by"], one["waits_for"]) == (decision_id, [MEMBER], "consents")
    assert one["decision"]["parameters"]["heartbeat_slots"] == 60
    assert (one["able"], one["not_able"]) == ([MEMBER], [])
    status, said = await member.run("upgrade", "status")
    assert f"approved by   {MEMBER}: weight 1 of 2, 2 needed" in said
    assert (await member.run("upgrade", "withdraw", decision_id[:8], is_signing=True))[0] == 0
    _, found = await api.get("/v1/decisions")
    assert [one["wanted_by"] for one in found["decisions"]] == [[]]
    status, said = await member.run("approve", "ffff", is_signing=True)
    assert status == 1


async def test_approve_warns_about_nodes_that_may_not_support_the_decision(
    api: Api, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A node of an earlier release did not stop: it banned its peers, and went on alone."""
    member = Member(api, tmp_path)
    said = await member.run("upgrade", "propose", "--set", "heartbeat_slots=60", "--json", is_signing=True)
    decision_id = json.loads(said[1])["decision_id"]
    assert "Warning" not in (await member.run("approve", decision_id[:8], is_signing=True))[1]
    monkeypatch.setattr(api.node.engine.rule_changes, "supporters", lambda _decision: [])
    said = (await member.run("approve", decision_id[:8], is_signing=True))[1]
    assert f"Warning: these members' nodes may not support this decision: {MEMBER}" in said
    assert "or are not connected" in said


async def test_forged_or_malformed_consents_are_refused(api: Api) -> None:
    forged = DecisionConsents(Decision(1, 2, None, None, 0, 9), [KeySignature(KEY.key_id, bytes(64))], [], 0)
    headers = {**AUTH, "Content-Type": "application/msgpack"}
    for body, wanted in ((encode(Decisions([forged])), 422), (b"\x90", 400)):
        async with api.client.post("/v1/decisions", data=body, headers=headers) as response:
            status, problem = await api.answer("post", "/v1/decisions", response)
        assert status == wanted, problem


async def test_upgrade_try_counts_recent_records_that_new_rules_would_refuse(api: Api, tmp_path: Path) -> None:
    """The carbon of these records is of another basis than the new rules take."""
    for call in (1, 2, 4):
        record = make_record(call, end_ms=api.node.now_ms - 5_000)
        assert (await api.post("/v1/records", {"record": to_readable(record)}))[0] == 201
        await api.node.tick()
    await api.node.tick(3)
    member = Member(api, tmp_path)
    other = ("--rules", "newest", "--set", "carbon_basis=direct", "--json")
    decision_id = json.loads((await member.run("upgrade", "propose", *other, is_signing=True))[1])["decision_id"]
    status, said = await member.run("upgrade", "try", decision_id[:10], "--json")
    found = json.loads(said)
    assert (status, found["records"], found["refused"]) == (1, 3, 3)
    assert {one["member_id"] for one in found["list"]} == {MEMBER}
    assert "3 records since height" in (await member.run("upgrade", "try", decision_id))[1]


async def test_a_written_rule_tried_and_proposed(api: Api, tmp_path: Path) -> None:
    for call in (1, 2):
        record = make_record(call, end_ms=api.node.now_ms - 5_000)
        assert (await api.post("/v1/records", {"record": to_readable(record)}))[0] == 201
    await api.node.tick(4)
    member = Member(api, tmp_path)
    for rule, refused in ((f"end_ms > {api.node.now_ms}", 0), ("end_ms > setup_ms", 2)):
        status, said = await member.run("rule", "try", rule, "--flag", "--json")
        assert (status, json.loads(said)["refused"]) == (int(refused > 0), refused), said
    said = (await member.run("rule", "try", 'service == "voice" and end_ms > setup_ms', "--refuse"))[1]
    assert "2 would have been refused" in said
    assert f"2  of 2 from {MEMBER}" in said
    assert f"/0 {MEMBER}: service voice, end_ms " in said
    status, said = await member.run("rule", "propose", "any-call", "end_ms > setup_ms", "--flag", is_signing=True)
    assert status == 0, said
    said = (await member.run("upgrade", "status"))[1]
    assert "any-call" in said
    assert "end_ms > setup_ms" in said
    assert (await member.run("rule", "drop", "any-call", is_signing=True))[0] == 1


async def test_proposals_lists_decisions_and_approve_takes_their_ids(api: Api, tmp_path: Path) -> None:
    member = Member(api, tmp_path)
    status, said = await member.run("rule", "propose", "no-mos", "not has(mos)", "--flag", is_signing=True)
    assert status == 0, said
    assert "on the chain: not has(quality.mean.mos_milli)" in said
    assert "raises the protocol version to 5" in said
    (entry,) = (await api.get("/v1/proposals"))[1]["decisions"]
    prefix = entry["decision_id"][:8]
    (vote,) = (await api.get("/v1/governance"))[1]["votes"]
    assert (vote["vote_id"], vote["approved_by"]) == (entry["decision_id"], [MEMBER])
    listed = await asyncio.to_thread(CliRunner().invoke, ledgerctl, ["proposals", "--url", member.url])
    assert f"decision {prefix}" in listed.output
    assert "A call is flagged if its MOS is missing." in listed.output
    status, said = await member.run("approve", prefix, "--dry-run", is_signing=True)
    assert (status, "rule no-mos" in said, "approves" in said) == (0, True, False)
    assert (await member.run("approve", prefix, "--out", str(tmp_path / "tx"), is_signing=True))[0] == 1
    for typed in (prefix.upper(), entry["decision_id"]):
        assert f"{MEMBER} approves decision {prefix}" in (await member.run("approve", typed, is_signing=True))[1]


async def test_approve_signs_no_other_decision_than_the_one_with_the_id(
    api: Api, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = Member(api, tmp_path)
    said = await member.run("upgrade", "propose", "--set", "heartbeat_slots=60", "--json", is_signing=True)
    monkeypatch.setattr(endpoints, "encode", lambda decision: encode(replace(decision, version=4)))
    status, output = await member.run("approve", json.loads(said[1])["decision_id"], is_signing=True)
    assert (status, "approves" in output) == (1, False)


@pytest.mark.parametrize(("matches_max", "records_max"), [(100, 100_000), (2, 100_000), (3, 1)])
async def test_listed_calls_are_those_that_a_share_counts(
    api: Api, monkeypatch: pytest.MonkeyPatch, matches_max: int, records_max: int
) -> None:
    """However the list is divided, it has each matching call once, and no user's record."""
    expected = []
    for first in (0, 15, 30):
        records = [make_record(call, end_ms=api.node.now_ms - 5_000) for call in range(first, first + 15)]
        records[0] = replace(records[0], call_commitment=b"user-rec" + first.to_bytes(8), energy=None)
        expected += [record.call_commitment.hex() for record in records[1:] if record.quality]
        assert (await api.post("/v1/records", [{"record": to_readable(record)} for record in records]))[0] == 201
        await api.node.tick()
    await api.node.tick(3)
    shares = (await api.get("/v1/governance/shares?rule=has(mos)"))[1]["shares"]
    sums = [sum(share[name] for share in shares) for name in ("matched", "answered", "user_records", "user_matched")]
    assert sums == [12, 42, 3, 3]
    monkeypatch.setattr(rule_shares, "MATCHES_PER_REQUEST", matches_max)
    monkeypatch.setattr(rule_shares, "RECORDS_PER_REQUEST", records_max)
    path = f"/v1/governance/matches?rule=has(mos)&member={MEMBER}"
    parts = [(await api.get(path))[1]]
    while parts[-1]["next_from"] is not None:
        parts.append((await api.get(f"{path}&from={parts[-1]['next_from']}&skip={parts[-1]['next_skip']}"))[1])
    assert [call["record"]["call_commitment"] for part in parts for call in part["calls"]] == expected
    assert (await api.get(f"{path}&month=2001-01"))[1]["calls"] == []
    assert (await api.get(f"{path}x"))[1]["calls"] == []


async def test_shares_are_counted_in_parts_that_add_up(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    for call in range(6):
        record = make_record(call, end_ms=api.node.now_ms - 5_000)
        assert (await api.post("/v1/records", {"record": to_readable(record)}))[0] == 201
        await api.node.tick()
    await api.node.tick(3)
    monkeypatch.setattr(rule_shares, "RECORDS_PER_REQUEST", 2)
    parts = [(await api.get("/v1/governance/shares?rule=has(mos)"))[1]]
    while parts[-1]["to_height"] < parts[-1]["final_height"]:
        parts.append((await api.get(f"/v1/governance/shares?rule=has(mos)&from={parts[-1]['to_height'] + 1}"))[1])
    shares = [share for part in parts for share in part["shares"]]
    assert len(shares) >= 3
    assert (sum(share["matched"] for share in shares), sum(share["answered"] for share in shares)) == (2, 6)
    status, problem = await api.get("/v1/governance/shares?rule=mos")
    assert (status, problem["field"]) == (400, "rule")
