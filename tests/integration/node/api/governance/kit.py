"""A node whose two members both govern, and their commands."""

import asyncio
import json
from pathlib import Path
from typing import Any, NamedTuple

from msgspec.structs import replace
from typer.testing import CliRunner

from ledger.crypto import PrivateKey
from ledger.errors import LedgerError
from ledger.genesis import Genesis, GenesisMember, MemberKey
from ledgerd.base.runtime.keyfile import write_key
from ledgerd.cli.ledgerctl import app as ledgerctl
from tests.integration.api_node import KEY, STRANGER, make_genesis
from tests.integration.node.api.api_kit import SUBMIT, Api
from tests.kits.waiting import WAIT_S

OTHER = "carrier-b"


def governed_genesis(**parameters: Any) -> Genesis:
    genesis = make_genesis(3)
    other = GenesisMember(OTHER, 1, [MemberKey(STRANGER.public_key, 6)], None)
    return replace(genesis, members=[genesis.members[0], other], parameters=replace(genesis.parameters, **parameters))


class Done(NamedTuple):
    exit_code: int
    stdout: str
    output: str
    """Both streams, and the error."""


class Voter:
    """Runs ``ledgerctl`` for a member."""

    def __init__(self, api: Api, key_file: Path, key: PrivateKey) -> None:
        self.api = api
        self.key_file = key_file
        write_key(key_file, key)

    async def run(self, *arguments: object) -> Done:
        url = str(self.api.client.make_url("")).rstrip("/")
        command = [*map(str, arguments), "--node", url]
        done = await asyncio.to_thread(CliRunner().invoke, ledgerctl, command, env={"LEDGERCTL_TOKEN": SUBMIT})
        if not isinstance(done.exception, LedgerError | SystemExit | None):
            raise done.exception
        error = done.exception.sentence() if isinstance(done.exception, LedgerError) else ""
        return Done(done.exit_code, done.stdout, done.output + error)

    async def sign(self, *arguments: object) -> Done:
        return await self.run(*arguments, "--governance-key", self.key_file)

    async def propose(self, *arguments: str) -> str:
        """Return the ID of the new decision."""
        done = await self.sign(*arguments, "--after-days", "0", "--json")
        assert done.exit_code == 0, done.output
        return json.loads(done.stdout)["decision_id"]


def voters(api: Api, directory: Path) -> tuple[Voter, Voter]:
    return Voter(api, directory / "first.pem", KEY), Voter(api, directory / "second.pem", STRANGER)


async def adopt(voter: Voter, decision_id: str) -> str:
    """Give the last approval, and wait until the decision is final; return what the command printed."""
    node = voter.api.node
    before = node.state.protocol.decisions
    done = await voter.sign("approve", decision_id)
    assert done.exit_code == 0, done.output
    async with asyncio.timeout(WAIT_S):
        while node.engine.final.chain.state.protocol.decisions == before:
            await node.tick()
            await asyncio.sleep(0.05)
    return done.output
