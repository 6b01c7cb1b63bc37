"""Searching a running agent by number or Call-ID returns calls with their state on the chain."""

import asyncio
import json
from dataclasses import replace

from typer.testing import CliRunner, Result

from ledger.errors import LedgerError
from ledgerd.base.runtime.clock import now_ms
from ledgerd.cli import ledgerctl
from ledgerd.node.api.records import agent_vault_search
from ledgerd.node.programs.ledgerd import running_node
from ledgerd.setup.config.options import Address, NodeConfig
from ledgerd.setup.development import make_development_chain
from tests.integration.agent.agent_kit import TOKEN, agent_on, cdr, configure
from tests.kits.waiting import until

HERE = Address("127.0.0.1", 0)
NUMBER = "+442071838750"


async def test_a_running_agent_finds_its_calls(tmp_path, monkeypatch):
    """Pages of two, and three calls looked through at once, so that a search has several steps."""
    monkeypatch.setattr(agent_vault_search, "RESPONSE_CALLS_MAX", 2)
    monkeypatch.setattr(agent_vault_search, "CALLS_MAX", 3)
    made = make_development_chain(NodeConfig(dev=True, data=tmp_path / "node", api=HERE, listen=HERE), now_ms())
    async with running_node(made.config) as running:
        url = f"http://{running.api}"
        config = replace(
            configure(tmp_path, url),
            genesis=made.config.genesis,
            submit_key=made.config.submit_key,
            member_secret=made.config.member_secret,
        )
        (tmp_path / "token").write_text(made.token)
        async with agent_on(config) as (agent, proxy):
            others = [cdr(number, **{"from": "sip:+442071838799@example.net"}) for number in range(5, 8)]
            begun = [f"{now_ms() // 1000 - after}.000" for after in (40, 90, 50, 80, 60)]
            await proxy.post([*(cdr(number, start_time=start) for number, start in enumerate(begun)), *others])
            await until(lambda: agent.delivery_counters.final == 8 and agent.backlog == 0)

            async def run(*arguments: str, token: str = "lt_reader") -> Result:
                asked = ["--agent", proxy._url, "--url", url, "--token", token]
                return await asyncio.to_thread(CliRunner().invoke, ledgerctl.app, ["records", *arguments, *asked])

            found = json.loads((await run("--number", "+44 20 7183 8750", "--json")).stdout)["records"]
            assert sorted(one["private"]["call_id"]["value"] for one in found) == [f"call-{n}" for n in range(5)]
            assert {one["promise"]["state"] for one in found} == {"final"}
            setups = [one["record"]["setup_ms"] for one in found]
            assert setups == sorted(setups, reverse=True)
            receipt = tmp_path / "receipt.json"
            done = await run("--number", NUMBER, "--call-id", "call-3", "--receipt", str(receipt))
            assert (done.exit_code, len(done.stdout.splitlines()), receipt.exists()) == (0, 2, True)
            later = await run("--number", NUMBER, "--from", str(now_ms() + 60_000))
            assert later.stdout == "no matching calls by this carrier are on the ledger\n"
            for call_id in ("call-7", "call-0"):
                (one,) = json.loads((await run("--call-id", call_id, "--json")).stdout)["records"]
                assert one["private"]["call_id"]["value"] == call_id
            none = await run("--call-id", "call-9")
            assert none.stdout == "no matching calls by this carrier are on the ledger\n"
            for arguments, token, said in (
                (["--number", NUMBER], TOKEN, "the token does not have the required role"),
                (["--number", NUMBER], "lt_unknown", "invalid token"),
                (["--call-id", " "], "lt_reader", "must be a non-empty string"),
            ):
                refused = (await run(*arguments, token=token)).exception
                assert isinstance(refused, LedgerError)
                assert refused.what == said
