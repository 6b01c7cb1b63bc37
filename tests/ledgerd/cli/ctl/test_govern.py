"""``ledgerctl`` signs governance transactions offline, and nodes accept each command's payload."""

import json
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from consensus.election import founding_state
from ledger.codec import decode
from ledger.crypto import PrivateKey
from ledger.errors import LedgerError
from ledger.genesis import VERSION_NEWEST, chain_id_of, genesis_from_json
from ledger.readable_json import to_readable
from ledger.rules.ruleset import RuleSet
from ledger.state.validation import CheckedTransaction, check_transaction
from ledger.transaction import LIFETIME_MS_MAX, Transaction
from ledgerd.base.runtime.keyfile import read_key
from ledgerd.cli import ledgerctl
from ledgerd.cli.ctl.govern import find_proposal, parse_key_id, proposal_status_lines
from ledgerd.governance.decision_text import describe_proposal
from ledgerd.governance.governance import TransactionProgress, TransactionSubmitter, not_final_error, submit_to_any
from ledgerd.remote import ApiFault, Client
from tests.kits.manual import commands_of, read_page

ROOT = Path(__file__).parents[4]
GENESIS = genesis_from_json((ROOT / "genesis.json").read_bytes())
STATE = founding_state(GENESIS)
KEY = ROOT / "scripts" / "devnet" / "alpha-govern.pem"
NODE = ROOT / "scripts" / "devnet" / "alpha-node.pem"
NEW = PrivateKey.from_seed(b"new").public_key.hex()
NEWER = PrivateKey.from_seed(b"newer").public_key.hex()
NEW_ID = PrivateKey.from_seed(b"new").key_id.hex()

Ctl = Callable[..., tuple[int, str, str]]


@pytest.fixture
def ctl(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Ctl:
    """Run ``ledgerctl``; return status and what it said."""

    def run(*arguments: object) -> tuple[int, str, str]:
        monkeypatch.setattr(sys, "argv", ["ledgerctl", *map(str, arguments)])
        monkeypatch.setenv("COLUMNS", "200")
        for name in ("LEDGERCTL_URL", "LEDGERCTL_KEY", "LEDGERCTL_TOKEN"):
            monkeypatch.delenv(name, raising=False)
        status: object = 0
        try:
            ledgerctl.main()
        except SystemExit as end:
            status = end.code or 0
        assert isinstance(status, int)
        return status, *capsys.readouterr()

    return run


def offline(key: Path = KEY) -> list[object]:
    """Return the options that name key and chain, for the development network of the project."""
    return ["--governance-key", key, "--genesis", ROOT / "genesis.json", "--member", "alpha"]


def check(raw: bytes) -> CheckedTransaction:
    """Check a transaction as every node does."""
    rules = RuleSet(GENESIS.rules, carbon_basis=GENESIS.parameters.carbon_basis, version=VERSION_NEWEST)
    return check_transaction(raw, chain_id=chain_id_of(GENESIS), key_of=STATE.keys.get, rules=rules)


COMMANDS: dict[str, tuple[list[object], str, dict[str, Any]]] = {
    "key add": (
        ["key", "add", NEW, "--role", "submit", "--role", "govern", "--role", "submit"],
        "key",
        {"changes": [{"operation": "add", "public_key": NEW, "roles": 6, "key_id": None}]},
    ),
    "key rotate": (
        ["key", "rotate", NEW_ID, NEWER],
        "key",
        {"changes": [{"operation": "rotate", "public_key": NEWER, "roles": 0, "key_id": NEW_ID}]},
    ),
    "key revoke by public key": (
        ["key", "revoke", NEW],
        "key",
        {"changes": [{"operation": "revoke", "public_key": None, "roles": 0, "key_id": NEW_ID}]},
    ),
    "stand": (
        ["candidate", "stand", "--node-key", NODE, "--endpoint", "wss://a.example:443", "--zone", "GB"],
        "candidate",
        {
            "candidate": {
                "key_id": STATE.candidates["alpha"].key_id.hex(),
                "endpoint": "wss://a.example:443",
                "grid_zone": "GB",
            }
        },
    ),
    "withdraw": (["candidate", "withdraw"], "candidate", {"candidate": None}),
    "delegate": (
        ["delegate", "beta=40", "alpha=60"],
        "delegate",
        {"parts": [{"candidate_id": "alpha", "weight": 60}, {"candidate_id": "beta", "weight": 40}]},
    ),
    "delegate nothing": (["delegate", "--none"], "delegate", {"parts": []}),
    "approve": (["approve", "ab" * 32], "approve", {"proposal_id": "ab" * 32}),
}


@pytest.mark.parametrize("name", COMMANDS)
def test_each_command_signs_the_expected_transaction(ctl: Ctl, tmp_path: Path, name: str) -> None:
    arguments, kind, payload = COMMANDS[name]
    status, said, _ = ctl(*arguments, *offline(), "--out", tmp_path / "tx", "--json")
    assert status == 0
    checked = check((tmp_path / "tx").read_bytes())
    assert json.loads(said)["tx_id"] == checked.tx_id.hex()
    assert (checked.envelope.kind.name.lower(), to_readable(checked.payload)) == (kind, payload)
    assert (checked.envelope.member_id, checked.envelope.key_id) == ("alpha", read_key(KEY, is_dev=True).key_id)
    assert checked.envelope.expires_ms - checked.envelope.created_ms == LIFETIME_MS_MAX


PROPOSALS: dict[str, tuple[list[object], dict[str, Any]]] = {
    "admit with one key": (
        ["admit", "epsilon", "--weight", "80", "--new-node-key", NEW],
        {
            "action": "admit",
            "member_id": "epsilon",
            "weight": 80,
            "keys": [{"public_key": NEW, "roles": 7}],
            "seats": 0,
        },
    ),
    "admit with two keys": (
        ["admit", "epsilon", "--weight", "80", "--new-node-key", NEW, "--new-governance-key", NEWER],
        {
            "action": "admit",
            "member_id": "epsilon",
            "weight": 80,
            "keys": [{"public_key": NEW, "roles": 3}, {"public_key": NEWER, "roles": 4}],
            "seats": 0,
        },
    ),
    "reweigh": (
        ["weight", "beta", "7"],
        {"action": "reweigh", "member_id": "beta", "weight": 7, "keys": [], "seats": 0},
    ),
    "remove": (["remove", "beta"], {"action": "remove", "member_id": "beta", "weight": 0, "keys": [], "seats": 0}),
    "readmit": (["readmit", "beta"], {"action": "readmit", "member_id": "beta", "weight": 0, "keys": [], "seats": 0}),
    "allowance": (
        ["allowance", "5000"],
        {"action": "allowance", "member_id": None, "weight": 5_000, "keys": [], "seats": 0},
    ),
    "allowance of one": (
        ["allowance", "60000", "beta"],
        {"action": "allowance", "member_id": "beta", "weight": 60_000, "keys": [], "seats": 0},
    ),
    "seats": (["seats", "7"], {"action": "seats", "member_id": None, "weight": 0, "keys": [], "seats": 7}),
}


@pytest.mark.parametrize("name", PROPOSALS)
def test_propose_signs_the_expected_proposal_and_expiry(ctl: Ctl, tmp_path: Path, name: str) -> None:
    arguments, proposal = PROPOSALS[name]
    assert ctl("propose", *arguments, "--days", "30", *offline(), "--out", tmp_path / "tx")[0] == 0
    checked = check((tmp_path / "tx").read_bytes())
    found = to_readable(checked.payload)
    lasts_ms = found.pop("expires_ms") - checked.envelope.created_ms
    assert found == proposal
    assert 29 * 86_400_000 < lasts_ms < 30 * 86_400_000
    assert describe_proposal(found)


@pytest.mark.parametrize(
    ("count", "said"),
    [
        (1, "With 1 seat the chain tolerates no failures\n"),
        (2, "With 2 seats the chain tolerates no failures\n"),
        (3, "With 3 seats the chain tolerates no failures\n"),
        (4, "With 4 seats the chain tolerates 1 failure\n"),
        (7, "With 7 seats the chain tolerates 2 failures\n"),
        (21, "With 21 seats the chain tolerates 6 failures\n"),
    ],
)
def test_seats_proposal_states_the_resulting_fault_tolerance(ctl: Ctl, count: int, said: str) -> None:
    status, shown, warned = ctl("propose", "seats", count, *offline(), "--dry-run", "--json")
    assert (status, json.loads(shown)["payload"]["seats"]) == (0, count)
    assert warned.startswith(said)


def test_a_dry_run_shows_what_would_be_signed(ctl: Ctl, tmp_path: Path) -> None:
    status, said, _ = ctl("delegate", "beta=40", *offline(), "--dry-run", "--json")
    shown = json.loads(said)
    assert (status, shown["member_id"], shown["payload"]) == (
        0,
        "alpha",
        {"parts": [{"candidate_id": "beta", "weight": 40}]},
    )
    assert shown["chain_id"] == chain_id_of(GENESIS).hex()
    status, said, _ = ctl("delegate", "beta=40", *offline(), "--dry-run")
    assert (status, '"candidate_id": "beta"' in said) == (0, True)
    assert list(tmp_path.iterdir()) == []


def test_a_file_is_never_written_over(ctl: Ctl, tmp_path: Path) -> None:
    (tmp_path / "tx").write_text("mine")
    status, said, error = ctl("delegate", "--none", *offline(), "--out", tmp_path / "tx")
    assert (status, said, "already exists" in error) == (1, "", True)
    assert (tmp_path / "tx").read_text() == "mine"


def test_valid_minutes_sets_the_transaction_lifetime(ctl: Ctl, tmp_path: Path) -> None:
    assert ctl("delegate", "--none", *offline(), "--out", tmp_path / "tx", "--valid-minutes", "5")[0] == 0
    envelope = decode((tmp_path / "tx").read_bytes(), Transaction).envelope
    assert envelope.expires_ms - envelope.created_ms == 300_000


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["delegate", "a=0"], "invalid delegation"),
        (["delegate", "a=1", "a=2"], "invalid delegation"),
        (["delegate", "A=1"], "parts[0].candidate_id"),
        (["key", "add", "02" + "ff" * 32, "--role", "node"], "invalid P-256 public key"),
        (["key", "add", NEW, "--role", "boss"], "unknown role"),
        (["candidate", "stand", "--node-key", NODE, "--zone", "Mars"], "grid_zone"),
        (["propose", "admit", "a_b", "--weight", "1", "--new-node-key", NEW], "member_id"),
        (
            ["propose", "admit", "eps", "--weight", "1", "--new-node-key", NEW, "--new-submit-key", "x"],
            "cannot read the public key",
        ),
    ],
)
def test_invalid_arguments_are_rejected_and_no_file_is_written(
    ctl: Ctl, tmp_path: Path, arguments: list[object], words: str
) -> None:
    status, said, error = ctl(*arguments, *offline(), "--out", tmp_path / "tx")
    assert (status, said, words in error) == (1, "", True), error
    assert list(tmp_path.iterdir()) == []


def test_without_a_node_the_member_must_be_named(ctl: Ctl, tmp_path: Path) -> None:
    options = ["--governance-key", KEY, "--genesis", ROOT / "genesis.json", "--out", tmp_path / "tx"]
    assert "required when signing without a node\n  where: --member" in ctl("delegate", "--none", *options)[2]


def test_invalid_or_missing_transaction_file_is_rejected(ctl: Ctl, tmp_path: Path) -> None:
    (tmp_path / "tx").write_bytes(b"\x93\x01\x02\x03")
    assert ctl("submit-transaction", tmp_path / "tx")[0] == 1
    assert "cannot be read" in ctl("submit-transaction", tmp_path / "none")[2]


def test_unreachable_node_is_reported(ctl: Ctl) -> None:
    status, said, error = ctl("delegate", "--none", "--governance-key", KEY, "--node", "http://127.0.0.1:1")
    assert (status, said, "no response from the node" in error) == (1, "", True)


class FakeClient(Client):
    """Answers what it is told to."""

    def __init__(self, answers: dict[str, Any], *, status: int = 0) -> None:
        super().__init__("http://127.0.0.1:1")
        self.answers = answers
        self.status = status
        self.asked: list[str] = []

    def get(self, path: str) -> Any:
        """See ``Client.get``."""
        self.asked.append(path)
        if self.status:
            raise ApiFault("no", status=self.status)
        return self.answers[path]

    def submit_transaction(self, raw: bytes) -> dict[str, Any]:
        """See ``Client.submit_transaction``."""
        self.asked.append(f"submit {len(raw)}")
        if self.status:
            raise ApiFault("no", status=self.status)
        return {"outcome": "stored"}


@pytest.mark.parametrize(("status", "is_tried_elsewhere"), [(0, True), (503, True), (401, True), (422, False)])
def test_another_node_is_tried_unless_the_transaction_is_at_fault(status: int, is_tried_elsewhere: bool) -> None:
    first, second = FakeClient({}, status=status or 500), FakeClient({})
    if is_tried_elsewhere:
        assert submit_to_any([first, second], b"x") is second
    else:
        with pytest.raises(ApiFault):
            submit_to_any([first, second], b"x")
        assert second.asked == []
    with pytest.raises(LedgerError):
        submit_to_any([], b"x")


def test_a_proposal_is_found_by_its_beginning() -> None:
    ids = ["ab" * 32, "ac" * 32]
    client = FakeClient({"/v1/proposals": {"proposals": [{"proposal_id": one} for one in ids]}})
    signer = TransactionSubmitter([client], PrivateKey.from_seed(b"x"))
    assert find_proposal(signer, "ab") == bytes.fromhex(ids[0])
    assert find_proposal(signer, "ff" * 32) == b"\xff" * 32
    for text, words in (("a", "ambiguous proposal id"), ("x", "no such open proposal"), ("", "no such open proposal")):
        with pytest.raises(LedgerError, match=words):
            find_proposal(signer, text)


def test_open_proposal_status_shows_the_missing_approvals() -> None:
    entry = {
        "proposal_id": "ab" * 32,
        "proposal": {"expires_ms": 1_795_250_000_000},
        "approvals": ["alpha", "beta"],
        "weight": 200,
        "weight_needed": 267,
    }
    members = [{"member_id": name, "weight": 100} for name in ("alpha", "beta", "gamma", "delta")]
    answers = {"/v1/proposals": {"proposals": [entry]}, "/v1/members": {"members": members}}
    signer = TransactionSubmitter([FakeClient(answers)], PrivateKey.from_seed(b"x"))
    first, missing, second = proposal_status_lines(signer, "ab" * 32, 5)
    assert missing == (
        "Waiting for approval from members with a combined weight of at least 67 among delta (100), gamma (100)"
    )
    assert "alpha, beta, with a total weight of 200 (267 needed)" in first
    assert second.endswith(f"ledgerctl approve {'ab' * 32}")


def test_applied_proposal_status_shows_height_and_next_election() -> None:
    answers = {"/v1/proposals": {"proposals": []}, "/v1/producers": {"next_epoch_ms": 3_600_000, "next_epoch_slot": 9}}
    first, second = proposal_status_lines(
        TransactionSubmitter([FakeClient(answers)], PrivateKey.from_seed(b"x")), "ab" * 32, 7
    )
    assert first == "Applied at height 7"
    assert second.startswith("Changes to weights or seats take effect at the next election, in the first block from")


def test_not_final_error_distinguishes_expiry_from_timeout() -> None:
    assert "the transaction expired" in not_final_error(TransactionProgress("expired", None), "ab", "then").what
    error = not_final_error(TransactionProgress("stored", None), "ab", "then")
    assert (error.what, error.actual) == ("timed out waiting for finality", "stored")


def test_keys_by_id_or_by_file() -> None:
    assert parse_key_id(NEW_ID).hex() == parse_key_id(NEW).hex() == NEW_ID
    assert parse_key_id(str(NODE)) == STATE.candidates["alpha"].key_id


def test_guide_shows_the_key_candidate_and_admission_commands() -> None:
    shown = {" ".join(words[1:3]) for words in commands_of("".join(read_page(page) for page in ("keys", "members")))}
    wanted = {"key add", "key rotate", "key revoke", "candidate stand", "candidate withdraw", "propose admit"}
    assert wanted - shown == set()
