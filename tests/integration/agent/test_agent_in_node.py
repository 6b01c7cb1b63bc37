"""``ledgerd --agent-spool``: the same agent in the node's process, killed and started again."""

import json
import signal
import urllib.request
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from harness.warm_start import start_speaking
from typer.testing import CliRunner

from ledger.errors import ConfigError
from ledgerd.agent.dead_letters.queue import DeadLetterQueue
from ledgerd.base.runtime.clock import now_ms
from ledgerd.cli.ledgerctl import app as ledgerctl
from ledgerd.node.programs.ledgerd import running_node
from ledgerd.setup.config.options import Address, NodeConfig
from ledgerd.setup.development import make_development_chain
from tests.kits.waiting import wait_until

ROOT = Path(__file__).parents[3]
WAIT_S = 90.0


def cdr(number: int) -> dict[str, str]:
    end_s = now_ms() // 1000
    return {
        "call_id": f"call-{number}@host.test",
        "from_tag": "f",
        "from": "sip:+442071838750@host.test",
        "start_time": f"{end_s - 20}.5",
        "end_time": f"{end_s - 10}.25",
        "sip_code": "200",
    }


class Ledgerd:
    """``ledgerd --dev`` with an agent; its two addresses and the token stand on standard output."""

    def __init__(self, directory: Path) -> None:
        options = [
            *("--dev", "--data", str(directory / "data"), "--agent-spool", str(directory / "spool")),
            *("--listen", "127.0.0.1:0", "--api", "127.0.0.1:0", "--agent-listen", "127.0.0.1:0"),
            *("--log-level", "error"),
        ]
        self.process = start_speaking("ledgerd.cli.ledgerd", *options)
        assert self.process.stdout is not None
        first, second = (self.process.stdout.readline().split() for _ in range(2))
        self.api, self.token, self.agent = first[1], first[3], second[1]

    def end(self, number: int) -> int:
        self.process.send_signal(number)
        status = self.process.wait(WAIT_S)
        assert self.process.stdout is not None
        self.process.stdout.close()
        return status

    def post(self, documents: list[dict[str, str]]) -> int:
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        request = urllib.request.Request(
            f"{self.agent}/v1/ingest/kamailio", json.dumps(documents).encode(), headers=headers
        )
        with urllib.request.urlopen(request, timeout=WAIT_S) as answer:
            return int(answer.status)

    def get(self, url: str) -> Any:
        with urllib.request.urlopen(url, timeout=WAIT_S) as answer:
            return json.load(answer)

    @property
    def backlog(self) -> int:
        return int(self.get(f"{self.agent}/healthz")["backlog"])


def test_accepted_records_are_final_exactly_once_despite_kills(tmp_path: Path) -> None:
    documents = [cdr(number) for number in range(300)]
    ledgerd = Ledgerd(tmp_path)
    try:
        assert ledgerd.post(documents[:200]) == 202
        ledgerd.end(signal.SIGKILL)
        ledgerd = Ledgerd(tmp_path)
        # The proxy had no answer to some, as far as it knows.
        assert ledgerd.post(documents[150:]) == 202
        wait_until("everything is final", lambda: ledgerd.backlog == 0)
        blocks = ledgerd.get(f"{ledgerd.api}/v1/head")["final"]["height"]
        counted = [
            len(ledgerd.get(f"{ledgerd.api}/v1/transactions/{transaction['tx_id']}")["records"])
            - len(transaction["void"])
            for height in range(1, blocks + 1)
            for transaction in ledgerd.get(f"{ledgerd.api}/v1/blocks/{height}")["transactions"]
        ]
        assert sum(counted) == 300
        assert ledgerd.end(signal.SIGTERM) == 0
    finally:
        ledgerd.process.kill()
        ledgerd.process.wait()


def test_agent_applies_a_newly_adopted_rule(tmp_path: Path) -> None:
    ledgerd = Ledgerd(tmp_path)
    try:
        assert ledgerd.post([{**cdr(1), "sip_code": "486"}]) == 202
        wait_until("it is final", lambda: ledgerd.backlog == 0)
        options = ["--governance-key", str(tmp_path / "data" / "dev" / "govern.pem"), "--after-days", "0"]
        options += ["--node", ledgerd.api, "--token", ledgerd.token]
        done = CliRunner().invoke(ledgerctl, ["rule", "propose", "no-busy", "sip_code == 486", "--refuse", *options])
        assert done.exit_code == 0, done.output
        wait_until("the rule is in force", lambda: ledgerd.get(f"{ledgerd.api}/v1/decisions")["written"])
        assert ledgerd.post([{**cdr(2), "sip_code": "486"}, cdr(3)]) == 202
        # Both may have been signed before the agent heard of it: then they are made anew, and the second is good.
        wait_until("one is refused", lambda: ledgerd.get(f"{ledgerd.agent}/healthz")["dead_letters"] == 1)
        wait_until("the other is final", lambda: ledgerd.backlog == 0)
        assert ledgerd.end(signal.SIGTERM) == 0
        (letter,) = DeadLetterQueue(tmp_path / "spool")
        assert (letter.stage, letter.reason.partition(":")[0]) == ("building", "record.sip_code")
    finally:
        ledgerd.process.kill()
        ledgerd.process.wait()


async def test_embedded_agent_requires_a_submit_key_secret_and_tokens(tmp_path: Path) -> None:
    here = Address("127.0.0.1", 0)
    config = NodeConfig(
        dev=True, data=tmp_path / "data", api=here, listen=here, agent_spool=tmp_path / "spool", agent_listen=here
    )
    made = make_development_chain(config, now_ms()).config
    without = {"submit-key": replace(made, submit_key=None), "member-secret": replace(made, member_secret=None)}
    for missing, config in {**without, "tokens": replace(made, tokens=None)}.items():
        with pytest.raises(ConfigError, match=f"--{missing}"):
            await running_node(config).__aenter__()
