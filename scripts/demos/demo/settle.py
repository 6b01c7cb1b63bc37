"""The demonstration of settlement: two carriers agree on prices, and each finds which calls they have differently.

Only the programs and commands are used that two real carriers would use; each command is shown as it is typed.
"""

from __future__ import annotations

import argparse
import json
import os
import shlex
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import closing
from datetime import UTC, datetime, timedelta
from decimal import ROUND_HALF_UP, Decimal
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from typing import Any, Final

import msgspec
from harness.stage import Screen, held, start, until

from demos.demo.calls import (
    ADDRESSES,
    COUNTRIES,
    KINDS,
    NAMES,
    ONLY_BETA,
    PRICES,
    TWICE,
    Day,
    Kind,
    make_day,
    price_list,
)
from ledgerd.runtime.keyfile import write_private
from ledgerd.setup.cluster import ClusterAgent, ClusterNode, add_agent, make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from ledgerd.setup.local_processes import LocalAgent, LocalNode, LocalProcess, LocalSettlement

CALLS_MIN, CALLS_MAX, CALLS = 100, 10_000, 1_000
WAIT_S: Final = 5
"""How long a record waits for the other carrier's; a real one would give it minutes."""
COMMAND_S: Final = 60.0
COLUMNS: Final = "130"
CENT: Final = Decimal("0.01")
SIDES: Final = (("ours", "theirs"), ("theirs", "ours"))
MIRRORED: Final = {f"only-{side}": f"only-{other}" for side, other in SIDES}
"""What one side calls an outcome that has another name on the other side."""


class Carrier:
    """A carrier with its node, its agent, and what settles its calls.

    Attributes:
        processes: all that it runs, in the order in which they are started.
    """

    def __init__(
        self, screen: Screen, place: ClusterNode, agent: ClusterAgent, node_options: Sequence[str] = ()
    ) -> None:
        self.name, self.home, self.agent = place.member_id, place.home, agent
        self.node = LocalNode(place, ["--settle-folder", str(place.home / "settle"), *node_options])
        self.service = LocalAgent(agent)
        self.settling = LocalSettlement(place, agent, wait_s=WAIT_S)
        self.processes: list[LocalProcess] = [self.node, self.service, self.settling]
        self._screen = screen

    @property
    def environment(self) -> dict[str, str]:
        """What docs/settle/partners.md has a carrier set."""
        return {
            "LEDGER_SETTLE_KEY": str(self.home / "govern.pem"),
            "LEDGER_SETTLE_SUBMIT_KEY": str(self.home / "submit.pem"),
            "LEDGER_SETTLE_MEMBER_SECRET": str(self.home / "secret"),
            "LEDGER_SETTLE_FOLDER": str(self.home / "settle"),
            "LEDGERCTL_URL": self.node.place.url,
            "LEDGERCTL_TOKEN": self.node.place.token,
        }

    def settle(self, *arguments: object) -> str:
        """Run ``ledger-settle`` and return what it said; show both."""
        words = [str(word) for word in arguments]
        self._screen.say(f"{self.name}$ ledger-settle {self._shown(shlex.join(words))}")
        said = self._run("ledgerd.cli.settle.settle", *words)
        for line in filter(None, said.splitlines()):
            self._screen.say(f"  {self._shown(line)}")
        return said

    def _shown(self, text: str) -> str:
        """Return a text without the long name of this carrier's folder."""
        return text.replace(f"{self.home}/", "")

    def differences(self) -> list[dict[str, Any]]:
        """Return the calls that this carrier found to differ."""
        said = self._run("ledgerd.cli.settle.settle", "differences", "--last", "0", "--json")
        return [json.loads(line) for line in said.splitlines()]

    def review(self, partner: str, period: str) -> Any:
        """Return the statement of a period, with everything that stops this carrier from signing it."""
        return json.loads(self._run("ledgerd.cli.settle.settle", "balance", "review", partner, period, "--json"))

    def fetch_links(self, partner: str) -> None:
        """Look at what became of an offer: that also gets the one who made it the file for its agents."""
        self._run("ledgerd.cli.settle.settle", "agreement", "show", partner)

    def know_partner(self, name: str, address: str) -> None:
        """Tell the agent how calls with the other carrier are recognised, and who may ask it where they went."""
        config = self.agent.config
        links = f"links = {json.dumps(str(self.home / 'settle' / 'links'))}\n"
        partner = f'\n[partners.{name}]\naddress = "{address}"\ntrunk = "to-{name}"\n'
        config.write_text(f"{links}{config.read_text()}{partner}")
        tokens = self.agent.home / "ingest-tokens.json"
        token = self._run("ledgerd.cli.ledgerctl", "token", "new", "settle", "--role", "private", "--file", str(tokens))
        (self.home / "agent-token").write_text(token)

    def page(self) -> str:
        """Return the address of this carrier's first settlement page."""
        return f"{self.node.place.url}/#/settlement"

    def analyst_token(self) -> str:
        """Return a token for that page."""
        tokens = self.home / "tokens.json"
        return self._run(
            "ledgerd.cli.ledgerctl", "token", "new", "analyst", "--role", "settle", "--file", str(tokens)
        ).strip()

    def post(self, documents: Sequence[dict[str, str]]) -> None:
        """Hand CDRs to the agent, as a proxy does."""
        headers = {"Authorization": f"Bearer {self.agent.token}", "Content-Type": "application/json"}
        connection = HTTPConnection(self.agent.listen.host, self.agent.listen.port, timeout=COMMAND_S)
        with closing(connection):
            connection.request("POST", "/v1/ingest/kamailio", json.dumps(documents), headers)
            status = connection.getresponse().status
        held(f"{self.name}'s agent accepts all records (status {status})", status == HTTPStatus.ACCEPTED)

    def _run(self, module: str, *words: str) -> str:
        done = subprocess.run(
            [sys.executable, "-m", module, *words],
            env={**os.environ, **self.environment, "COLUMNS": COLUMNS},
            capture_output=True,
            text=True,
            check=False,
            timeout=COMMAND_S,
        )
        held(f"{self.name}: {' '.join(words)}: {done.stderr.strip()}", done.returncode == 0)
        return done.stdout


class Settlement:
    """The steps, in order."""

    def __init__(self, options: argparse.Namespace, folder: Path, screen: Screen) -> None:
        self.options, self.folder, self.screen = options, folder, screen
        cluster = make_cluster(
            folder / "network",
            NAMES,
            genesis_time_ms=time.time_ns() // 1_000_000,
            parameters=msgspec.structs.replace(DEFAULT_PARAMETERS, slot_ms=500, epoch_slots=600),
            name="demo",
        )
        agents = [add_agent(cluster, place) for place in cluster.nodes]
        self.carriers = [Carrier(screen, *places) for places in zip(cluster.nodes, agents, strict=True)]
        self.nodes = [process for carrier in self.carriers for process in carrier.processes]
        midnight = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0) - timedelta(days=1)
        self.date = midnight.date().isoformat()
        self.day: Day = make_day(int(midnight.timestamp()) * 1000, options.calls)

    def run(self) -> None:
        self.begin()
        self.agree()
        self.call()
        self.compare()
        self.dispute()
        self.balance()
        if self.options.keep:
            self.keep()

    def begin(self) -> None:
        self.screen.title("Starting two carriers, each with its own node on the same ledger")
        self._start([carrier.node for carrier in self.carriers])
        for name, country in zip(NAMES, COUNTRIES, strict=True):
            self.screen.say(f"{name:<5} serves customers in {country}")

    def agree(self) -> None:
        self.screen.title("The carriers agree on their rates")
        ours, theirs = self.carriers
        decks = [ours.home / f"{name}.csv" for name in NAMES]
        for side, deck in enumerate(decks):
            deck.write_text(price_list(side))
            for _, destination, rate in PRICES[side]:
                self.screen.say(f"{NAMES[side]:<5} charges {rate} EUR per minute to {destination}")
        theirs.settle("agreement", "mailbox")
        lists = ("--prices", decks[0], "--their-prices", decks[1])
        offered = ours.settle("agreement", "propose", theirs.name, *lists, "--from", self.date)
        theirs.settle("agreement", "accept", ours.name, offered.split()[-1])
        ours.fetch_links(theirs.name)

    def call(self) -> None:
        alpha, beta = NAMES
        self.screen.title(f"Each carrier independently records the {self.options.calls:,} calls made on {self.date}")
        for side, carrier in enumerate(self.carriers):
            carrier.know_partner(NAMES[1 - side], ADDRESSES[1 - side])
        self._start([process for carrier in self.carriers for process in carrier.processes[1:]])
        self.screen.say(
            f"{alpha}'s customers made {self.day.handed[0]:,} calls to {COUNTRIES[1]}: {beta} charges {alpha}"
        )
        self.screen.say(
            f"{beta}'s customers made {self.day.handed[1]:,} calls to {COUNTRIES[0]}: {alpha} charges {beta}"
        )
        for carrier, documents in zip(self.carriers, self.day.documents, strict=True):
            carrier.post(documents)
            self.screen.say(f"{carrier.name}'s agent received {len(documents):,} records")

    def compare(self) -> None:
        self.screen.title("Each carrier finds the calls that differ, without exchanging any files")
        expected = Counter({(kind.outcome, kind.why): count for kind, count in self.day.kinds.items()})
        ours = self._found(self.carriers[0], expected)
        mirrored = Counter({(MIRRORED.get(one, one), why): count for (one, why), count in expected.items()})
        theirs = _turned(self._found(self.carriers[1], mirrored))
        heads = ("calls", "alpha, EUR", "beta, EUR", "difference")
        self.screen.say(f"{'':<33}{'{:>5}{:>11}{:>11}{:>12}'.format(*heads)}   example (alpha's / beta's duration)")
        for kind in KINDS:
            # Of a record that only beta has, only beta knows where the call went.
            rows = theirs if kind in {ONLY_BETA, TWICE} else ours
            self.screen.say(_line(kind, [row for row in rows if _kind_of(row) == (kind.outcome, kind.why)]))
        self.screen.say("to list these calls at any time, run: ledger-settle differences")

    def _found(self, carrier: Carrier, expected: Counter[tuple[str, str | None]]) -> list[dict[str, Any]]:
        """Return what a carrier finds, once that is all and nothing else."""
        rows: list[dict[str, Any]] = []

        def is_all() -> bool:
            rows[:] = carrier.differences()
            return Counter(map(_kind_of, rows)) == expected

        until(is_all, f"{carrier.name} to find {dict(expected)}")
        self.screen.say(f"{carrier.name} has found {len(rows)} calls that differ")
        return rows

    def dispute(self) -> None:
        self.screen.title("alpha disputes beta's statement")
        ours, theirs = self.carriers
        theirs.settle("balance", "send", ours.name, self.date)
        ours.settle("statement", theirs.name, self.date)
        words = "Your switch missed the end of these calls"
        opened = ours.settle("dispute", "open", theirs.name, self.date, "--reason", "duration", "--words", words)
        name = opened.split()[1]
        said = theirs.settle("dispute", "accept", name, "--words", "Confirmed in our traces")
        held(f"dispute {name} is settled", "Closed (accepted)" in said)

    def balance(self) -> None:
        self.screen.title("The carriers agree on the amount to pay")
        ours, theirs = self.carriers
        theirs.settle("balance", "send", ours.name, self.date)
        self.screen.say("alpha accepts the remaining differences, which are too small to dispute")
        review = ours.review(theirs.name, self.date)
        (difference,) = review["differences"]
        accepted = ("--accept-difference", difference["amount"], "--digest", review["digest"][:16])
        ours.settle("balance", "agree", theirs.name, self.date, *accepted)
        page = ours.home / "balance.pdf"
        ours.settle("balance", "show", theirs.name, self.date, "--pdf", page)
        held("the statement is available as a PDF", page.read_bytes().startswith(b"%PDF"))

    def keep(self) -> None:
        self.screen.title("Both carriers are still running (--keep)")
        for carrier in self.carriers:
            variables = carrier.home / "variables"
            lines = [f"export {name}={shlex.quote(value)}\n" for name, value in carrier.environment.items()]
            write_private(variables, "".join(lines).encode())
            self.screen.say(
                f"{carrier.name:<5} {carrier.node.place.url}  to run ledger-settle as {carrier.name}: . {variables}"
            )
            self.screen.say(f"      in a browser: {carrier.page()}  token: {carrier.analyst_token()}")
        pids = " ".join(str(one.process.pid) for one in self.nodes if one.process)
        self.screen.say(f"to stop them, run: kill {pids}; then remove {self.folder}")

    def _start(self, processes: Sequence[LocalProcess]) -> None:
        for process in processes:
            start(process)
        for process in processes:
            process.wait_ready()


def _kind_of(row: dict[str, Any]) -> tuple[str, str | None]:
    return row["outcome"], row["why"]


def _turned(rows: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return what one carrier has found as the other sees it."""
    sides = {f"{name}_{side}": f"{name}_{other}" for name in ("price", "seconds") for side, other in SIDES}
    return [
        {
            **row,
            **{name: row[other] for name, other in sides.items()},
            "outcome": MIRRORED.get(row["outcome"], row["outcome"]),
        }
        for row in rows
    ]


def _line(kind: Kind, rows: Sequence[dict[str, Any]]) -> str:
    """Return how many calls differ in one way, what they cost by either side's records, and one of them."""
    ours, theirs = (
        sum((Decimal(row[name] or 0) for row in rows), Decimal(0)).quantize(CENT, ROUND_HALF_UP)
        for name in ("price_ours", "price_theirs")
    )
    money = f"{ours:>11}{theirs:>11}{theirs - ours:>+12}"
    if kind is TWICE:
        money = f"{'counted once':>34}"
    return f"{kind.text:<33}{len(rows):>5}{money}   {_example(rows[0])}"


def _example(row: dict[str, Any]) -> str:
    """Return a call as a person would name it."""
    seconds = [row[name] for name in ("seconds_ours", "seconds_theirs")]
    talk = " / ".join("-" if each is None else f"{each:,} s" for each in seconds)
    return f"{row['start'][11:16]} {row['destination']}: {talk}"
