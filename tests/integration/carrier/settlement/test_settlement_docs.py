"""The manual's settlement commands lead from two files to a balance that both carriers have signed."""

import json
import re
import shlex
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest
from harness.cluster_agents import add_agent
from harness.local_processes import LocalProcess, stop_all
from msgspec.structs import replace

from ledger.crypto import PrivateKey
from ledgerd.setup.cluster import make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from tests.integration.carrier.settlement.carrier_commands import Carrier
from tests.integration.carrier.settlement.settle_run_kit import Settling, post_calls
from tests.integration.cluster_kit import WarmNode, wall_ms
from tests.integration.documented_commands import SETTLEMENT_COMMAND
from tests.kits.manual import read_page
from tests.kits.waiting import wait_until
from tests.ledgerd.rating.days import DAY_MS, Call, write_calls, write_deck

pytestmark = [
    pytest.mark.xdist_group("carriers"),
    pytest.mark.timeout(600),
    pytest.mark.usefixtures("token_for_reading"),
]

PAGES = ("invoices", "partners", "disputes", "balances", "settlement-service", "rates")
# test_profile_options.py runs the command of this section, on the sample files.
TEXT = "\n".join(read_page(page).partition("\n## Supplier profiles\n")[0] for page in PAGES)
YESTERDAY_MS = wall_ms() // DAY_MS * DAY_MS - DAY_MS
DATE = datetime.fromtimestamp(YESTERDAY_MS / 1000, UTC).date().isoformat()
ARBITER = PrivateKey.from_seed(b"an arbiter")


def commands() -> list[list[str]]:
    """Return the commands that stand in blocks of their own, without what a shell does with their output."""
    blocks = re.findall(r"^ *```(\w*)\n(.*?)^ *```", TEXT, flags=re.MULTILINE | re.DOTALL)
    lines = [
        line.strip()
        for language, block in blocks
        if not language
        for line in block.splitlines()
        if re.match(rf" {{0,3}}({SETTLEMENT_COMMAND}|ledgerctl rates )", line)
    ]
    return [shlex.split(re.split(r" +[#>]", line)[0])[1:] for line in lines]


def some_calls() -> tuple[list[Call], list[Call]]:
    """Return a day of calls as both sides have it: of two, beta has missed the end."""
    ours = [
        Call(start, start + 5_000, start + 65_000 + 1_000 * number, f"44770090{number:04}", f"{number}@alpha.example")
        for number in range(40)
        for start in [YESTERDAY_MS + 3_600_000 + 900_000 * number]
    ]
    late = {7: 1_800_000, 21: 3_600_000}
    theirs = [
        Call(one.setup_ms, one.answer_ms, one.end_ms + late.get(number, 0), one.called, one.call_id)
        for number, one in enumerate(ours)
    ]
    return ours, theirs


class Reader:
    """Somebody who follows the page, with both carriers at hand."""

    def __init__(self, alpha: Carrier, beta: Carrier, folder: Path) -> None:
        self.alpha, self.beta, self.folder = alpha, beta, folder
        self.running: list[LocalProcess] = []
        self.known = {"2027-01-01": "2026-01-01", "2027-01": DATE}

    def type_in(self, words: list[str], carrier: Carrier | None = None) -> str:
        """Run a command as the one whom the page means, and return what it says."""
        if carrier is None:
            carrier = self.beta if "alpha" in words or "mailbox" in words else self.alpha
        done = carrier.settle(*(self.known.get(word, word) for word in words), folder=self.folder)
        assert done.returncode == 0, f"{words}: {done.stdout}{done.stderr}"
        return done.stdout

    def follow(self, words: list[str]) -> None:
        """Do what the page says with a command, and remember what it tells to type later."""
        match words[:2]:
            case ["run", _]:
                # The page shows it again with other options.
                if not self.running:
                    self.start_services()
            case ["differences", *_] if "--follow" in words:
                # It does not come to an end.
                pass
            case ["agreement", "propose"]:
                said = self.type_in([*words, "--arbiter", ARBITER.public_key.hex(), "--notice-days", "7"])
                self.known["c79746760f8c3461"] = said.split()[-1]
            case ["dispute", "open"]:
                self.known["dcf5228d"] = self.type_in(words).split()[1]
            case ["rates", "change"]:
                (self.folder / "new-prices.csv").write_text("prefix,rate\n4477,0.25\n")
                said = self.type_in(words)
                assert "increase" in said
                self.known["5c1e07a2"] = said.split()[2]
            case ["note", "debit"]:
                self.known["5c1f09aa"] = self.type_in(words).split()[-1]
            case ["correction", "reroute"]:
                agent = ["--agent", self.alpha.agent.url, "--agent-token-file", str(self.alpha.home / "agent-token")]
                done = self.alpha.settle(*(self.known.get(word, word) for word in words), *agent, folder=self.folder)
                assert "the current trunks do not change any call with beta" in done.stderr
            case ["dispute", "refer"]:
                self.type_in(["dispute", "reject", "dcf5228d", "--comment", "said by alpha's partner"], self.beta)
                self.type_in(words)
            case _:
                self.type_in(words)

    def start_services(self) -> None:
        """Start what runs beside the nodes, and have both record the calls."""
        self.type_in(["agreement", "show", "beta"])
        self.beta.agent.config.write_text(f'leg = "terminating"\n{self.beta.agent.config.read_text()}')
        sides = [Settling(self.alpha), Settling(self.beta)]
        self.running += [*sides, self.alpha.agent_for(self.beta), self.beta.agent_for(self.alpha)]
        for process in self.running:
            process.start()
        for process in self.running:
            process.wait_ready()
        for carrier, calls in zip((self.alpha, self.beta), some_calls(), strict=True):
            post_calls(carrier.agent, calls)
        for side in sides:
            wait_until("the differences", lambda side=side: side.outcomes() == {"differs": 2})


def test_the_page_leads_from_two_files_to_a_signed_balance(reader: Reader) -> None:
    followed = commands()
    # The shift comes last, because it has all calls billed again.
    (shift,) = (words for words in followed if words[:2] == ["correction", "shift"])
    for words in followed:
        if words is not shift:
            reader.follow(words)
    assert {words[0] for words in followed} >= {
        "compare",
        "agreement",
        "run",
        "statement",
        "dispute",
        "arbiter",
        "account",
        "correction",
        "note",
        "rates",
        "transit",
    }
    assert ["account", "beta", "2027-01"] in followed
    balance = json.loads(reader.type_in(["statement", "show", "beta", "2027-01", "--json"]))
    assert (balance["pays"], balance["to"]) == ("alpha", "beta")
    assert [each["to"] for each in balance["credited"]] == ["beta"]
    account = json.loads(reader.type_in(["account", "alpha", "--json"]))
    assert [(line["causes"], line["charged_by"]) for line in account["adjustments"]] == [(["note"], "alpha")]
    assert [(one["made_by"], len(one["records"])) for one in account["corrections"]] == [("alpha", 1)]
    assert (reader.folder / "balance.pdf").read_bytes().startswith(b"%PDF")
    reader.type_in(shift)
    wait_until("the shift", lambda: "1 h earlier (applied)" in reader.type_in(["correction", "list", "alpha"]))


@pytest.fixture(name="reader")
def _reader(tmp_path: Path) -> Iterator[Reader]:
    parameters = replace(DEFAULT_PARAMETERS, slot_ms=250)
    network = tmp_path / "network"
    cluster = make_cluster(network, ("alpha", "beta"), genesis_time_ms=wall_ms(), parameters=parameters)
    agents = [add_agent(cluster, place) for place in cluster.nodes]
    nodes = [WarmNode(place, ()) for place in cluster.nodes]
    folder = tmp_path / "desk"
    folder.mkdir()
    for name in ("deck", "our-prices", "their-prices"):
        write_deck(folder / f"{name}.csv")
    for name, calls in zip(("ours", "theirs"), some_calls(), strict=True):
        write_calls(folder / f"{name}.csv", calls)
    (folder / "corrected.csv").write_text("call_id,seconds\n3@alpha.example,20\n")
    (folder / "genesis.json").write_bytes((network / "genesis.json").read_bytes())
    (folder / "arbiter.pem").write_bytes(ARBITER.to_pem())
    (folder / "arbiter.pem").chmod(0o600)
    try:
        for node in nodes:
            node.start()
        for node in nodes:
            node.wait_ready()
        carriers = [Carrier(*each) for each in zip(nodes, agents, strict=True)]
        reader = Reader(carriers[0], carriers[1], folder)
        try:
            yield reader
        finally:
            stop_all(reader.running)
    finally:
        stop_all(nodes)
