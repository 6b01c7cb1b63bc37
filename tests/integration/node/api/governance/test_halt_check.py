"""The commands refuse a change that would halt the chain. They ask a real node, whose peers the test chooses."""

import asyncio
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from aiohttp.test_utils import TestServer
from typer.testing import CliRunner

from ledger.crypto import PrivateKey
from ledger.genesis import genesis_from_json
from ledger.state_entries import Proposal, ProposalAction, ProposalEntry
from ledger.storage.store import MemoryStore
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.cli.ledgerctl import app
from ledgerd.node.api.app import make_app
from ledgerd.node.api.context import ApiParts
from ledgerd.node.core.election_forecast import members_up
from ledgerd.node.service.node import Node
from ledgerd.setup.founding import member_keys
from p2p.handshake import UNKNOWN_KEY, AuthenticatedPeer
from tests.integration.api_node import OnePeer

ROOT = Path(__file__).parents[5]
KEYS = ROOT / "scripts" / "devnet"
GOVERN = ["--governance-key", KEYS / "alpha-govern.pem"]
PROPOSAL_ID = "ab" * 32
PASSED = "a token is required"
"""The test has no token, so this is how a command ends that went on to submit its change."""


def make_node(*connected):
    genesis = genesis_from_json((ROOT / "genesis.json").read_bytes())
    node = Node(genesis, MemoryStore(), key=read_key(KEYS / "alpha-node.pem", is_dev=True))
    transport = OnePeer()
    transport.peers = [AuthenticatedPeer(node.state.candidates[name].key_id, name, "") for name in connected]
    node.driver.attach(transport)
    return node


def change_state(node, changes):
    object.__setattr__(node.engine.head.chain, "state", node.state.changed(changes))


@pytest.fixture(autouse=True)
def _own_genesis_position():
    """Nodes share the position of genesis, which these tests change."""
    from consensus.epochs import _genesis_position

    _genesis_position.cache_clear()
    yield
    _genesis_position.cache_clear()


@asynccontextmanager
async def commands(node):
    async with TestServer(make_app(node, ApiParts())) as server:

        async def run(*words):
            words = [*map(str, words), "--node", str(server.make_url(""))]
            result = await asyncio.to_thread(CliRunner().invoke, app, words)
            return f"{result.output}{result.exception or ''}"

        yield run


def open_proposal(node, action, member, weight=0, keys=()):
    proposal = Proposal(action, member, weight, list(keys), 0, 2**42)
    change_state(node, {("proposal", bytes.fromhex(PROPOSAL_ID)): ProposalEntry("beta", proposal, ["beta"])})


@pytest.mark.parametrize(
    "words",
    [
        ["candidate", "withdraw"],
        ["propose", "remove", "gamma"],
        ["propose", "seats", "3"],
        ["upgrade", "propose", "--set", "producers=3"],
        ["approve", PROPOSAL_ID],
    ],
    ids=lambda words: "-".join(words)[:20],
)
async def test_change_is_refused_only_while_a_producer_is_down(words):
    node = make_node("beta", "gamma", "delta")
    open_proposal(node, ProposalAction.REMOVE, "gamma")
    async with commands(node) as run:
        output = await run(*words, *GOVERN)
        assert (PASSED in output, "tolerates no failures" in output, "halt" in output) == (True, True, False)
        del node.driver.transport.peers[0]
        output = await run(*words, *GOVERN)
        assert (PASSED in output, "would halt" in output, "beta is down" in output) == (False, True, True)
        assert PASSED in await run(*words, *GOVERN, "--force")


async def test_absent_producer_can_be_removed_and_a_stolen_key_revoked():
    async with commands(make_node("beta", "gamma")) as run:
        output = await run("propose", "remove", "delta", *GOVERN)
        assert (PASSED in output, "halt" in output) == (True, False)
        output = await run("key", "revoke", KEYS / "alpha-node.pem", *GOVERN)
        assert (PASSED in output, "Warning: this change would halt" in output) == (True, True)


async def test_offline_signing_warns_and_submitting_refuses(tmp_path):
    offline = ["--genesis", ROOT / "genesis.json", "--member", "alpha", "--out", tmp_path / "tx"]
    async with commands(make_node("beta", "gamma")) as run:
        assert "Warning: this change can halt" in await run("candidate", "withdraw", *GOVERN, *offline)
        output = await run("submit-transaction", tmp_path / "tx")
        assert (PASSED in output, "delta is down" in output) == (False, True)
        assert PASSED in await run("submit-transaction", tmp_path / "tx", "--force")


async def test_adopted_change_is_reported_and_can_be_undone():
    node = make_node("beta", "gamma")
    assert node.status().election_waits_for == ()
    change_state(node, {("candidate", "alpha"): None})
    assert node.status().election_waits_for == ("delta",)
    async with commands(node) as run:
        assert PASSED in await run("candidate", "stand", "--node-key", KEYS / "alpha-node.pem", *GOVERN)
        assert PASSED in await run("delegate", "beta=1", *GOVERN), "this does not change the voting set"
    node.driver.transport.peers.clear()
    assert node.status().election_waits_for == (), "a node that is cut off cannot tell"


async def test_approver_sees_the_keys_of_a_newcomer():
    keys = [PrivateKey.from_seed(bytes([number])).public_key for number in range(3)]
    node = make_node()
    open_proposal(node, ProposalAction.ADMIT, "epsilon", 80, member_keys(*keys))
    async with commands(node) as run:
        for output in (await run("proposals"), await run("approve", PROPOSAL_ID[:8], *GOVERN)):
            for role, key in zip(("node", "submit", "governance"), keys, strict=True):
                assert f"{role} key {key.hex()}" in output


def test_connected_producer_that_has_stopped_voting_is_down():
    last_votes = {"alpha": 10, "beta": 7, "gamma": 6, "delta": None, "absent": 10}
    assert members_up(["alpha", "beta", "gamma", "delta", "new"], last_votes) == {"alpha", "beta", "delta", "new"}


@pytest.mark.parametrize(
    ("seconds", "is_refused"),
    [((0,), False), ((0, 1, 3), False), ((0, 3600), False), ((0, 4, 8, 12), True)],
)
def test_refusals_of_the_node_key_count_only_if_they_go_on_and_no_peer_accepts_it(monkeypatch, seconds, is_refused):
    node = make_node("beta")
    for second in seconds:
        monkeypatch.setattr("ledgerd.node.core.node_keys.steady_ms", lambda second=second: 1000 * (second + 1))
        node.identity.note_failed_dial(f"the other side closed the connection: {UNKNOWN_KEY}")
    assert not node.status().is_key_refused
    node.driver.transport.peers.clear()
    assert node.status().is_key_refused == is_refused
