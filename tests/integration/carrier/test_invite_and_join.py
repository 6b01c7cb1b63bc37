"""``ledgerctl invite`` and ``join`` over TLS, and the commands for a shared chain in docs/start/join.md."""

import asyncio
import re
import shlex
import ssl
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from functools import partial

import aiohttp
import pytest
import typer
from aiohttp import web

from ledger.errors import LedgerError, PeerError
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.installation.invitations.code import parse_code
from ledgerd.carrier.installation.invitations.connection import InviterUnreachable
from ledgerd.carrier.installation.invitations.guest import Joiner
from ledgerd.carrier.installation.invitations.inviter import Inviter
from ledgerd.carrier.installation.invitations.messages import PATH
from ledgerd.carrier.installation.invitations.server import routes
from ledgerd.cli.carrier import pairing
from ledgerd.cli.common import command_groups
from ledgerd.cli.ledgerctl import app as ledger_settle
from ledgerd.cli.ledgerctl import app as ledgerctl
from ledgerd.doctor.service_findings import examine_service
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from tests.integration.documented_commands import blocks_of, logical_lines
from tests.kits.carrier_kit import make_carrier
from tests.kits.service_kit import serving
from tests.kits.waiting import WAIT_S, wait_until

PROGRAMS = {"ledgerctl": ledgerctl, "ledger-settle": ledger_settle}


class Terminal:
    """A command in a thread; it waits for ``answer`` at a question."""

    current = threading.local()

    def __init__(self, pool, carrier, command):
        self.text, self.reply, self.replied, self.is_interrupted = "", None, threading.Event(), False
        self.future = pool.submit(self._run, [*shlex.split(command), "--home", str(carrier.path)])

    def _run(self, arguments):
        Terminal.current.terminal = self
        typer.main.get_command(PROGRAMS[arguments[0]]).main(arguments[1:], standalone_mode=False)

    def read(self, pattern):
        def search():
            has_ended, match = self.future.done(), re.search(pattern, self.text)
            assert match or not has_ended, (self.future.exception(), self.text)
            return match

        return wait_until(lambda: self.text, search, WAIT_S, pause_max_s=0.02)[1]

    def fingerprint(self):
        return self.read(r"Fingerprint: ([\d ]{29})\n")

    def answer(self, reply):
        self.reply = reply
        self.replied.set()

    def interrupt(self):
        self.is_interrupted = True
        self.replied.set()

    def result(self):
        self.future.result(WAIT_S)
        return self.text


@pytest.fixture
def type_on(monkeypatch):
    """Return a function that starts a command for a carrier."""
    terminals = []

    def echo(text="", **_):
        Terminal.current.terminal.text += f"{text}\n"

    def confirm(*_, **__):
        Terminal.current.terminal.replied.wait()
        check_interrupt()
        return Terminal.current.terminal.reply

    def check_interrupt():
        if Terminal.current.terminal.is_interrupted:
            raise typer.Exit(130)

    def sleep(seconds, sleep=time.sleep):
        if hasattr(Terminal.current, "terminal"):
            check_interrupt()
        sleep(seconds)

    def start(carrier, command):
        terminals.append(Terminal(pool, carrier, command))
        return terminals[-1]

    # A command object of typer keeps the arguments of its latest run, so threads must not share one.
    monkeypatch.setattr(command_groups, "_load_command", command_groups._load_command.__wrapped__)
    monkeypatch.setattr(typer, "echo", echo)
    monkeypatch.setattr(typer, "confirm", confirm)
    monkeypatch.setattr(time, "sleep", sleep)
    monkeypatch.setattr(pairing, "POLL_INTERVAL_S", 0.1)
    with ThreadPoolExecutor(8) as pool:
        yield start
        for terminal in terminals:
            terminal.interrupt()


@pytest.fixture
async def alpha(tmp_path):
    """A carrier whose port for partners answers invitations only, and whose governance key is offline."""
    carrier = make_carrier(tmp_path, "alpha")
    carrier.govern_key.unlink()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(carrier.tls_certificate, carrier.tls_key)
    application = web.Application()
    application.add_routes(routes(carrier))
    runner = web.AppRunner(application)
    await runner.setup()
    host, port = carrier.settings.listen.split(":")
    await web.TCPSite(runner, host, int(port), ssl_context=context).start()
    yield carrier
    await runner.cleanup()


@pytest.fixture
def beta(tmp_path):
    carrier = make_carrier(tmp_path, "beta", dial_out=True)
    carrier.govern_key.unlink()
    return carrier


CODE = r"ledgerctl join (\w+)\n"


async def test_both_commands_continue_after_an_interruption_at_each_wait(alpha, beta, type_on):
    def again(terminal, carrier, command):
        terminal.interrupt()
        terminal.result()
        return type_on(carrier, command)

    def play():
        invite = "ledgerctl invite beta --trunk 203.0.113.0/24 --record-window-days 90"
        inviting = type_on(alpha, invite)
        code = inviting.read(CODE)
        inviting = again(inviting, alpha, invite)
        assert inviting.read(CODE) == code
        join = f"ledgerctl join {code[:50].upper()} {code[50:]}"
        joining = type_on(beta, join)
        fingerprint = joining.fingerprint()
        assert inviting.fingerprint() == fingerprint
        inviting, joining = again(inviting, alpha, invite), again(joining, beta, join)
        assert inviting.fingerprint() == joining.fingerprint() == fingerprint
        joining.answer(True)
        joining.read("(Waiting) for alpha to confirm")
        joining.interrupt()
        joining.result()
        assert alpha.chains() == beta.chains() == []
        inviting.answer(True)
        assert "requires the governance key" in inviting.result()
        assert "shared" not in type_on(beta, join).result() + joining.text
        assert "already have the chain beta" in type_on(alpha, invite).result()

    await asyncio.to_thread(play)
    genesis = alpha.chain("beta").read_genesis()
    assert (genesis, genesis.parameters.record_window_ms) == (beta.chain("alpha").read_genesis(), 90 * 86_400_000)
    assert alpha.trunks.read_text().count("203.0.113.0/24") == 1


def test_inviter_is_warned_that_its_service_is_down(tmp_path, type_on):
    inviting = type_on(make_carrier(tmp_path, "alpha"), "ledgerctl invite beta")
    assert inviting.read(r"Warning: (.*)\n").endswith("Partners cannot join until you start it with ledgerd serve.")


@pytest.mark.parametrize("who", ["inviter", "guest", "--cancel"])
async def test_either_side_can_refuse_and_the_other_is_informed(alpha, beta, type_on, who):
    def play():
        inviting = type_on(alpha, "ledgerctl invite beta")
        joining = type_on(beta, f"ledgerctl join {inviting.read(CODE)}")
        assert inviting.fingerprint() == joining.fingerprint()
        if who == "--cancel":
            type_on(alpha, "ledgerctl invite beta --cancel").result()
        inviting.answer(who != "inviter")
        joining.answer(who != "guest")
        for terminal in (inviting, joining):
            with pytest.raises(LedgerError, match=r"not confirmed|declined or cancelled"):
                terminal.result()
        assert type_on(alpha, "ledgerctl invite beta").read(CODE) != inviting.read(CODE)

    await asyncio.to_thread(play)
    assert alpha.chains() == beta.chains() == []


async def test_the_secret_is_sent_only_to_the_pinned_key(alpha, beta):
    inviter = Inviter(alpha)
    invitation = inviter.invite_to_new_chain(["beta"], expires_ms=now_ms() + 3_600_000, parameters=DEFAULT_PARAMETERS)
    code = parse_code(inviter.code_of(invitation, invitation.guests[0]).to_text())
    with pytest.raises(PeerError, match="TLS key does not match"):
        await asyncio.to_thread(Joiner(beta, replace(code, pin=bytes(16))).poll)
    with pytest.raises(InviterUnreachable, match="ledgerd serve"):
        await asyncio.to_thread(Joiner(beta, replace(code, endpoint=f"wss://{beta.settings.listen}")).poll)
    async with aiohttp.ClientSession() as session:
        for body in (b"", b"\x94\xc1", bytes(2000)):
            async with session.post(f"https://{alpha.settings.listen}{PATH}", data=body, ssl=False) as response:
                assert response.status == 400
    assert inviter.refresh(invitation).guests[0].identity is None


def test_documented_commands_create_a_shared_chain_and_admit_a_member(tmp_path, type_on):
    blocks = [block for block in blocks_of("docs/start/join.md") if block.section == "Share a chain"]
    found, admit = (logical_lines(block.commands)[1] for block in blocks)
    carriers = {
        name: make_carrier(tmp_path, name, dial_out=name != "alpha")
        for name in ("alpha", "beta", "gamma", "delta", "epsilon")
    }

    def invite(command, names):
        inviting = type_on(carriers["alpha"], command)
        codes = {name: inviting.read(rf"to {name}\. .*\s+{CODE}") for name in names}
        terminals = [inviting, *(type_on(carriers[name], f"ledgerctl join {codes[name]}") for name in names)]
        assert len({terminal.fingerprint() for terminal in terminals}) == 1
        for name, terminal in zip(names, terminals[1:], strict=True):
            assert pairing.SHARED_CHAIN_NOTICE in terminal.text
            assert carriers[name].chains() == []
        for terminal in terminals:
            terminal.answer(True)
        return [terminal.result() for terminal in terminals]

    with ExitStack() as stack:
        services = {name: stack.enter_context(serving(carrier)) for name, carrier in carriers.items()}
        assert all("settlement-1 is running" in text for text in invite(found, ["beta", "gamma", "delta"]))
        for name in ("alpha", "beta"):
            examine = partial(examine_service, carriers[name], timeout_s=WAIT_S)
            services[name].until(lambda examine=examine: "the chain stops if alpha does" in str(examine()))
        proposed, joined = invite(admit, ["epsilon"])
        assert "Other members: alpha, beta, delta, gamma" in joined
        assert "Warning" not in proposed
        assert "no fault tolerance left" not in services["alpha"].log.read_text()
        proposal = re.search(r"ledgerctl approve (\w+)", proposed)[1]
        services["gamma"].until(lambda: services["gamma"].get("/chains/settlement-1/v1/proposals")["proposals"])
        epsilon = services["epsilon"]
        services["alpha"].until(lambda: services["alpha"].log.read_text().count("no member has this node key"))
        epsilon.until(lambda: epsilon.chain("settlement-1").get("sync") == "joining")
        findings = examine_service(carriers["epsilon"], timeout_s=WAIT_S)
        assert [each.what for each in findings if each.about.startswith("chain")] == ["waiting for admission"]
        type_on(carriers["gamma"], f"ledgerctl approve {proposal}").result()
        assert "Applied at height" in type_on(carriers["beta"], f"ledgerctl approve {proposal}").result()
        epsilon.until(lambda: epsilon.request("GET", "/chains/settlement-1/v1/members/epsilon")[0] == 200)
        assert "mailbox is open" in type_on(carriers["epsilon"], joined.splitlines()[-1]).result()
        log = epsilon.log.read_text()
        assert log.count("waiting for admission") == 1
        assert not re.search("no member has this node key|submit key", log), log
