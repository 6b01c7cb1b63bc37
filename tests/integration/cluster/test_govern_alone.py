"""Governing a chain of one node with ``ledgerctl``: what the guide says to try, and what is said of mistakes."""

import json
import os
import shlex
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from harness.warm_start import run_program, start_speaking

from ledger.codec import decode
from ledger.crypto import PrivateKey
from ledger.transaction import Kind, Transaction
from ledgerd.remote import Client
from tests.integration.openapi_check import check_answer
from tests.kits.waiting import wait_until

ROOT = Path(__file__).parents[3]
GUIDE = (ROOT / "docs" / "operate" / "members.md").read_text()
pytestmark = pytest.mark.xdist_group("cluster")


@dataclass
class Chain:
    """A development chain that runs."""

    data: Path
    url: str
    token: str

    @property
    def govern(self) -> list[object]:
        """Return the options to sign with."""
        return ["--governance-key", self.data / "dev" / "govern.pem"]

    def run(self, *arguments: object, token: str | None = None) -> subprocess.CompletedProcess[str]:
        """Run ``ledgerctl``."""
        variables = {**os.environ, "COLUMNS": "200", "LEDGERCTL_URL": self.url}
        variables["LEDGERCTL_TOKEN"] = self.token if token is None else token
        return run_program("ledgerd.cli.ledgerctl", *arguments, environment=variables)

    def ctl(self, *arguments: object) -> Any:
        """Run ``ledgerctl`` and return what it says as JSON."""
        done = self.run(*arguments, "--json")
        assert (done.returncode, done.stderr) == (0, ""), f"{arguments}: {done.stdout}{done.stderr}"
        return json.loads(done.stdout)

    def refused(self, *arguments: object, **options: Any) -> str:
        """Run what is refused, and return what is said."""
        done = self.run(*arguments, **options)
        assert (done.returncode, done.stdout) == (1, "")
        assert done.stderr.startswith("error: ")
        return done.stderr


@pytest.fixture(scope="module")
def chain(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Chain]:
    """``ledgerd --dev``, as the guide has it."""
    data = tmp_path_factory.mktemp("dev") / "d"
    command = ["ledgerd.cli.ledgerd", "--dev", "--data", data, "--api", "127.0.0.1:0", "--listen", "127.0.0.1:0"]
    with (data.parent / "log").open("wb") as log, start_speaking(*command, log=log) as process:
        try:
            assert process.stdout is not None
            words = process.stdout.readline().split()
            made = Chain(data, words[1], words[3])
            wait_until("the node is ready", Client(made.url).is_ready, 30)
            yield made
        finally:
            process.terminate()


@pytest.fixture(scope="module")
def walked(chain: Chain) -> list[str]:
    """What the commands of "Try governing" said, one after another."""
    section = GUIDE.split("\n## Practise\n")[1].split("\n## ")[0]
    lines = [line.strip() for line in section.splitlines() if line.startswith("    ledgerctl ")]
    assert len(lines) == 9
    said = []
    for line in lines:
        done = chain.run(*shlex.split(line.replace("DIR", str(chain.data)), comments=True)[1:])
        assert (done.returncode, done.stderr) == (0, ""), f"{line}: {done.stdout}{done.stderr}"
        said.append(done.stdout)
    return said


def test_governance_guide_commands_print_the_expected_output(walked: list[str]) -> None:
    members, _, added, revoked, shown, proposed, delegated, proved, producers = walked
    assert "Total weight is 1; a proposal needs 1 to pass." in members
    assert "and may sign from height" in added
    assert "cannot sign after height" in revoked
    assert '"candidate_id": "dev"' in shown
    assert "Applied at height" in proposed
    assert "As of height" in delegated
    assert "which is final. Voting set changes verified since genesis: 0." in proved
    assert proved.split()[:2] == ["weight", "5"]
    assert "Voting set 0: dev." in producers


def test_a_dry_run_sends_nothing(chain: Chain, walked: list[str]) -> None:
    assert walked
    before = chain.ctl("members", "dev")["delegates"]
    shown = chain.ctl("delegate", "--none", "--dry-run", *chain.govern)
    assert (shown["kind"], shown["member_id"], shown["payload"]) == ("delegate", "dev", {"parts": []})
    assert chain.ctl("members", "dev")["delegates"] == before
    assert before["dev"] in {4, 5}  # as the guide left it, or as signed elsewhere


def test_transaction_signed_elsewhere_can_be_submitted(chain: Chain, walked: list[str], tmp_path: Path) -> None:
    assert walked
    out = tmp_path / "signed.tx"
    offline = ["--genesis", chain.data / "dev" / "genesis.json", "--member", "dev", "--node", "http://127.0.0.1:1"]
    done = chain.run("delegate", "dev=4", "--out", out, *offline, *chain.govern, "--json")
    assert (done.returncode, "cannot be checked offline" in done.stderr) == (0, True)
    told = json.loads(done.stdout)
    assert decode(out.read_bytes(), Transaction).envelope.kind is Kind.DELEGATE
    handed = chain.ctl("submit-transaction", out)
    assert (handed["tx_id"], handed["state"]) == (told["tx_id"], "final")
    assert chain.ctl("members", "dev")["delegates"] == {"dev": 4}
    # Once more does no harm.
    assert chain.ctl("submit-transaction", out)["height"] == handed["height"]
    shown = chain.ctl("show", "tx", told["tx_id"])
    assert (shown["records"], shown["payload"]) == ([], {"parts": [{"candidate_id": "dev", "weight": 4}]})
    assert '"candidate_id": "dev"' in chain.run("show", "tx", told["tx_id"]).stdout
    assert "already exists" in chain.refused("delegate", "dev=4", "--out", out, *offline, *chain.govern)


def test_the_second_node_is_tried_where_the_first_does_not_answer(chain: Chain, walked: list[str]) -> None:
    assert walked
    nodes = ["--node", "http://127.0.0.1:1", "--node", chain.url]
    assert chain.ctl("candidate", "stand", "--node-key", chain.data / "dev" / "node.pem", *nodes, *chain.govern)
    assert "no response from the node" in chain.refused("candidate", "withdraw", *nodes[:2], *chain.govern)


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["delegate", "nobody=1"], "unknown candidate"),
        (["delegate", "dev=1000"], "the delegated weight exceeds the member's weight"),
        (["delegate", "dev"], "invalid delegation"),
        (["delegate"], "either candidates or --none"),
        (["delegate", "dev=1", "--none"], "either candidates or --none"),
        (["approve", "ab"], "no such open proposal"),
        (["approve", "ab" * 32], "no such open proposal"),
        (["key", "revoke", "ab" * 20], "not an active key of this member"),
        (["key", "add", "{new}", "--role", "king"], "unknown role"),
        (["key", "add", "nowhere.pub", "--role", "node"], "cannot read the"),
        (["propose", "remove", "dev"], "the last member cannot be removed"),
        (["propose", "readmit", "dev"], "the member has not been ejected"),
        (["propose", "admit", "Upper", "--weight", "1", "--new-node-key", "{new}"], "member_id"),
        (["candidate", "stand", "--node-key", "{new}"], "not a node key of this member"),
        (["candidate", "stand", "--node-key", "{new}", "--endpoint", "http://x"], "endpoint"),
        (["delegate", "dev=1", "--wait", "soon"], "invalid status"),
    ],
)
def test_inapplicable_change_gets_a_readable_error(
    chain: Chain, walked: list[str], arguments: list[str], words: str
) -> None:
    assert walked
    new = PrivateKey.from_seed(b"unknown").public_key.hex()
    assert words in chain.refused(*(part.replace("{new}", new) for part in arguments), *chain.govern)


def test_the_wrong_key_is_named_before_anything_is_signed(chain: Chain, walked: list[str], tmp_path: Path) -> None:
    assert walked
    chain.run("keygen", tmp_path / "mine.pem")
    assert "the key is not registered on this chain" in chain.refused(
        "delegate", "dev=1", "--governance-key", tmp_path / "mine.pem"
    )
    submit = chain.data / "dev" / "submit.pem"
    assert "does not have the govern role" in chain.refused("delegate", "dev=1", "--governance-key", submit)
    assert "where: Authorization" in chain.refused("delegate", "dev=1", *chain.govern, token="")
    assert "cannot read the" in chain.refused("delegate", "dev=1", "--governance-key", tmp_path / "none.pem")


def test_listing_keys_of_an_unknown_member_fails(chain: Chain) -> None:
    assert "no such member" in chain.refused("key", "list", "nobody")


def test_prove_shows_presence_and_absence_and_rejects_invalid_proofs(chain: Chain, walked: list[str]) -> None:
    assert walked
    genesis = ["--genesis", chain.data / "dev" / "genesis.json"]
    assert chain.run("prove", "struck", "dev", *genesis).stdout.startswith("struck/dev does not exist.")
    delegates = chain.ctl("members", "dev")["delegates"]
    assert chain.ctl("prove", "delegation", "dev", "dev", *genesis)["value"] == delegates["dev"]
    other = ROOT / "genesis.json"
    assert "returned an invalid proof" in chain.refused("prove", "member", "dev", "--genesis", other)
    assert "invalid chain state key" in chain.refused("prove", "crown", *genesis)


def test_governance_responses_match_the_api_document(chain: Chain, walked: list[str]) -> None:
    assert walked
    client = Client(chain.url)
    key_id = client.get("/v1/keys")["keys"][0]["key_id"]
    for path in (
        "/v1/members",
        "/v1/members/dev",
        "/v1/keys",
        "/v1/energy/pops?pop=london=GB,1.3&pop=oslo=NO&server_mw=850",
        "/v1/keys?member_id=dev",
        "/v1/candidates",
        "/v1/proposals",
        "/v1/producers",
        "/v1/status",
        "/v1/state?key=member/dev",
        f"/v1/state?key=key/{key_id}",
        "/v1/state?key=member/nobody",
    ):
        check_answer("GET", path, 200, "application/json", client.get(path))


def test_governance_transaction_has_no_records_or_receipts(chain: Chain, walked: list[str]) -> None:
    assert walked
    blocks = [Client(chain.url).get(f"/v1/blocks/{height}") for height in range(1, 4)]
    tx_id = next(tx["tx_id"] for block in blocks for tx in block["transactions"])
    for command in (["show", "record"], ["receipt"]):
        assert "contains no records" in chain.refused(*command, f"{tx_id}/0")
