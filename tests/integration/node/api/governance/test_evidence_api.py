"""Evidence in each state, as the API returns it and ``ledgerctl evidence`` verifies it."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest
from msgspec import structs
from typer.testing import CliRunner

from consensus.votes import Checkpoint, Link, digest_of
from ledger.block import SealedHeader, Vote, block_id_of
from ledger.codec import encode
from ledger.readable_json import from_readable
from ledger.state.governance_payloads import Evidence
from ledger.transaction import Kind, make_transaction
from ledgerd.cli.ctl.evidence import explain_evidence
from ledgerd.cli.ledgerctl import app as ledgerctl
from tests.integration.api_node import KEY, MEMBER, NOW_MS, ApiNode, make_genesis
from tests.integration.node.api.api_kit import Api, serving


def votes_of(node: ApiNode, *links: Link) -> list[Vote]:
    """Return votes of the chain's only producer."""
    return [Vote(*k.source, *k.target, KEY.key_id, KEY.sign(digest_of(node.chain_id, k))) for k in links]


async def commit_fault(node: ApiNode, *, fault: str) -> None:
    """Let the producer sign what it must not."""
    here = Checkpoint(0, node.chain_id)
    if fault == "double-block":
        await node.tick(11)
        block = node.engine.head.block
        assert block is not None
        header = type(block.sealed.header)(
            **{n: getattr(block.sealed.header, n) for n in block.sealed.header.__struct_fields__}
            | {"tx_root": bytes(32)}
        )
        node.engine.check_header(SealedHeader(header, KEY.sign(block_id_of(header)), block.sealed.certificate))
        return
    links = [Link(here, Checkpoint(9, bytes([tag]) * 32)) for tag in (1, 2)]
    if fault == "surrounding-vote":
        links = [
            Link(Checkpoint(5, b"\x05" * 32), Checkpoint(6, b"\x06" * 32)),
            Link(here, Checkpoint(9, b"\x09" * 32)),
        ]
    for vote in votes_of(node, *links):
        node.engine.receive_vote(vote, now_ms=node.now_ms)


@pytest.fixture
async def api(tmp_path: Path) -> Any:
    # The only producer seals nothing for an epoch once somebody else seems to use its key.
    genesis = make_genesis()
    short = structs.replace(genesis, parameters=structs.replace(genesis.parameters, epoch_slots=20))
    async with serving(tmp_path, ApiNode(genesis=short)) as api:
        yield api


async def show(api: Api, *arguments: str) -> tuple[int, str]:
    """Run ``ledgerctl evidence`` against the node; return its status and what it printed."""
    url = str(api.client.make_url("")).rstrip("/")
    done = await asyncio.to_thread(CliRunner().invoke, ledgerctl, ["evidence", *arguments, "--url", url])
    return done.exit_code, done.output


async def test_evidence_list_is_empty_without_faults(api: Api) -> None:
    assert await api.get("/v1/evidence") == (200, {"chain_id": api.node.chain_id.hex(), "evidence": []})
    assert await show(api) == (0, "no evidence: no member has been ejected\n")
    assert await show(api, MEMBER) == (0, f"no evidence against {MEMBER}\n")


async def test_evidence_goes_from_kept_to_pending_included_and_final(api: Api) -> None:
    node = api.node
    await commit_fault(node, fault="double-vote")
    (kept,) = (await api.get("/v1/evidence"))[1]["evidence"]
    assert (kept["state"], kept["member_id"], kept["fault"], kept["height"]) == ("kept", MEMBER, "double-vote", 9)
    evidence = from_readable(kept["evidence"], Evidence)
    assert list(node.engine.faults.kept.values()) == [evidence]
    transaction = make_transaction(
        [encode(evidence)],
        key=KEY,
        member_id=MEMBER,
        chain_id=node.chain_id,
        created_ms=node.now_ms,
        expires_ms=NOW_MS + 600_000,
        kind=Kind.EVIDENCE,
    )
    (submitted,) = await node.submit_transactions([encode(transaction)])
    (pending,) = (await api.get("/v1/evidence"))[1]["evidence"]
    assert (pending["state"], pending["tx_id"], pending["accuser"]) == ("pending", submitted.tx_id.hex(), MEMBER)
    states = ["pending"]
    while states[-1] != "final" and node.now_ms < NOW_MS + 100_000:
        await node.tick()
        states.append((await api.get("/v1/evidence"))[1]["evidence"][0]["state"])
    assert list(dict.fromkeys(states)) == ["pending", "included", "final"]
    (final,) = (await api.get(f"/v1/evidence?member={MEMBER}"))[1]["evidence"]
    assert (final["block_height"], final["tx_id"], final["evidence"]) == (1, pending["tx_id"], kept["evidence"])
    assert (await api.get("/v1/evidence?member=carrier-b"))[1]["evidence"] == []
    status, text = await show(api)
    assert status == 0
    assert f"{MEMBER}: double-vote, final in block 1, submitted by {MEMBER}" in text


@pytest.mark.parametrize(
    ("fault", "columns", "sentence"),
    [
        ("double-vote", ("first vote", "second vote"), "voted twice for height 9"),
        ("surrounding-vote", ("first vote", "second vote"), "cast a vote for heights 0 to 9 that surrounds its own"),
        ("double-block", ("first block", "second block"), "sealed two blocks in slot"),
    ],
)
async def test_evidence_command_shows_both_messages_side_by_side(
    api: Api, fault: str, columns: tuple[str, str], sentence: str
) -> None:
    await commit_fault(api.node, fault=fault)
    status, text = await show(api)
    assert status == 0, text
    assert f"{MEMBER}: {fault}, found by this node, not submitted yet" in text
    (titles,) = [line for line in text.splitlines() if columns[0] in line]
    assert columns[1] in titles
    assert KEY.public_key.hex() in text
    assert f"Both signatures are valid for this key. {MEMBER} {sentence}" in text
    assert json.loads((await show(api, "--json"))[1]) == (await api.get("/v1/evidence"))[1]


@pytest.mark.parametrize("lie", ["signature", "height", "same twice", "other key"])
async def test_evidence_command_rejects_forged_evidence(api: Api, lie: str) -> None:
    """The command believes no node: it checks what it is shown."""
    node = api.node
    await commit_fault(node, fault="double-vote")
    ((key_id, evidence),) = node.engine.faults.kept.items()
    one, other = evidence.votes
    forged = {
        "signature": [one, Vote(other.s_height, other.s_id, other.t_height, other.t_id, other.key_id, one.signature)],
        "height": [one, Vote(other.s_height, other.s_id, 10, other.t_id, other.key_id, other.signature)],
        "same twice": [one, one],
        "other key": [one, Vote(other.s_height, other.s_id, other.t_height, other.t_id, bytes(20), other.signature)],
    }[lie]
    node.engine.faults.kept[key_id] = Evidence(evidence.public_key, sorted(forged, key=encode), [])
    status, text = await show(api)
    assert status == 1
    assert "error: " in text
    assert "Both signatures are valid" not in text


async def test_surrounding_vote_explanation_names_both_height_ranges() -> None:
    node = ApiNode()
    await commit_fault(node, fault="surrounding-vote")
    (evidence,) = node.engine.faults.kept.values()
    assert explain_evidence(evidence, "carrier-a").startswith(
        "carrier-a cast a vote for heights 0 to 9 that surrounds its own vote for heights 5 to 6;"
    )
