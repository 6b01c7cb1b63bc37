"""RADIUS accounting from real senders: FreeRADIUS' radclient, and Kamailio with acc_radius."""

import asyncio
import re
import shutil
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from textwrap import dedent
from types import SimpleNamespace
from typing import cast

import aiohttp
import pytest
from pyrad.packet import AcctPacket, StatusServer

from ledger.errors import StoreFull
from ledgerd.agent.agent import Agent
from ledgerd.agent.sources.radius_packets import read_dictionary
from ledgerd.setup.config.options import Address
from tests.integration.agent.agent_kit import FakeNode, configure, running_agent, serving
from tests.integration.agent.radius_kit import SECRET, radclient, stop
from tests.kits.waiting import until
from tests.ledgerd.agent.agent_kit import World

ROOT = Path(__file__).parents[3]
sys.path.insert(0, str(ROOT / "scripts"))

from siplab.calls import Exchange  # noqa: E402
from siplab.lab import ping_proxy  # noqa: E402
from siplab.programs import free_udp_port, missing_packages, start_kamailio  # noqa: E402 - by the line above
from siplab.sip import Callee, Caller, Message  # noqa: E402

ACC_RADIUS = next(Path("/usr/lib").glob("*/kamailio/modules/acc_radius.so"), None)
needs_radclient = pytest.mark.skipif(shutil.which("radclient") is None, reason="not installed: freeradius-utils")


@pytest.fixture(autouse=True)
def no_long_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ledgerd.agent.program.ledger_agent.STOP_S", 0.3)
    monkeypatch.setattr("ledgerd.agent.delivery.delivery.FIRST_POLL_DELAY_MS", 10)
    monkeypatch.setattr("ledgerd.agent.delivery.delivery.IDLE_S", 0.02)
    monkeypatch.setattr("ledgerd.agent.agent.SigningPace.due_ms", lambda _pace, now_ms: now_ms + 10)
    monkeypatch.setattr("ledgerd.cdr.platforms.radius.JOIN_WAIT_S", 1)


@asynccontextmanager
async def receiving(
    tmp_path: Path, clients: str = f"127.0.0.1 {SECRET}\n"
) -> AsyncIterator[tuple[Agent, FakeNode, int, str]]:
    """Run an agent with a port for accounting; yields it with its node, the port, and the agent's address."""
    (tmp_path / "clients").write_text(clients)
    port = free_udp_port()
    node = FakeNode(World(tmp_path / "unused"))
    more = {"radius": Address("127.0.0.1", port), "radius_clients": tmp_path / "clients"}
    async with serving(node) as url, running_agent(configure(tmp_path, url, **more)) as (agent, listen):
        # The agent opens the port in the background.
        await until(lambda: f":{port:04X} 00000000:0000 " in Path("/proc/net/udp").read_text(), "the port is open")
        yield agent, node, port, f"http://{listen}"


async def metrics(url: str) -> dict[str, float]:
    """Return what the agent counted at its port, by the reason or outcome."""
    async with aiohttp.ClientSession() as session, session.get(f"{url}/metrics") as response:
        text = await response.text()
    found = re.findall(
        r'^ledger_agent_watch_(?:packets|records)_total\{\w+="(\w+)",\w+="(\w+)"\} (.*)$', text, re.MULTILINE
    )
    return {name if name != "radius" else other: float(value) for name, other, value in found}


@pytest.mark.system
@needs_radclient
async def test_each_call_of_a_gateway_is_a_record_once(tmp_path: Path) -> None:
    """What is sent again is answered again and not kept; so is the other leg, and an update."""
    async with receiving(tmp_path) as (agent, node, port, url):
        for status in ("Start", "Interim-Update", "Stop"):
            sent, said = await radclient(port, stop("a@cisco", Acct_Status_Type=status))
            assert (sent, "Received Accounting-Response" in said) == (0, True), said
        again, _ = await radclient(port, stop("a@cisco") + ", Acct-Delay-Time = 3")
        other, _ = await radclient(port, stop("a@cisco", h323_call_origin='"h323-call-origin=originate"'))
        signed, _ = await radclient(port, "Message-Authenticator = 0x00, " + stop("c@cisco"))
        assert (again, other, signed, agent.intake.counters.spooled) == (0, 0, 0, 3)
        await until(lambda: agent.backlog == 0 and len(node.taken) == 2)
        wrong, _ = await radclient(port, stop("b@cisco"), "another secret", wait_s=1)
        counted = await metrics(url)
        assert (wrong, agent.dead_letter_count) == (1, 0)
    assert counted == {"spooled": 3, "dead": 0, "read": 6, "lost": 0, "refused": 0, "invalid": 1, "flooded": 0}


@pytest.mark.system
@needs_radclient
async def test_unknown_client_or_full_disk_gets_no_response(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with receiving(tmp_path, "192.0.2.0/24 secret\n") as (agent, _, port, url):
        stranger, _ = await radclient(port, stop("a@cisco"), wait_s=1)
        counted = await metrics(url)
        assert (stranger, counted["refused"] > 0, agent.intake.counters.spooled) == (1, True, 0)
    monkeypatch.setattr("ledgerd.agent.sources.watches.RETRY_S", 0.1)
    async with receiving(tmp_path) as (agent, node, port, _):
        with monkeypatch.context() as full:
            full.setattr(agent.intake._writer, "append", refuse)
            silent, _ = await radclient(port, stop("a@cisco"), wait_s=1)
        sent, _ = await radclient(port, stop("a@cisco"))
        await until(lambda: agent.backlog == 0 and len(node.taken) == 1)
    assert (silent, sent) == (1, 0)


async def test_keep_alives_are_answered_and_not_stored(tmp_path: Path) -> None:
    request = AcctPacket(code=StatusServer, secret=SECRET.encode(), dict=read_dictionary())
    async with receiving(tmp_path) as (agent, _, port, _):
        with socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as device:
            device.connect(("127.0.0.1", port))
            device.send(request.RequestPacket())
            reply = await asyncio.wait_for(asyncio.get_running_loop().sock_recv(device, 4096), 20)
        assert request.VerifyReply(request.CreateReply(packet=reply), reply)
        assert (agent.intake.counters.spooled, agent.dead_letter_count) == (0, 0)


ECHO_ON_WILDCARD = """
import asyncio, socket, sys
from ledgerd.agent.sources.replying_port import ReplyingPort
async def main():
    port = await ReplyingPort.open(sys.argv[1], 0, lambda datagram: port.reply(datagram, datagram.data))
    device = socket.socket(type=socket.SOCK_DGRAM)
    device.bind(("127.0.0.1", 0))
    device.sendto(b"x", ("127.0.0.9", port.address[1]))
    print((await asyncio.to_thread(device.recvfrom, 9))[1][0])
asyncio.run(main())
"""


@pytest.mark.parametrize("host", ["0.0.0.0", "::"])
def test_reply_is_sent_from_the_address_that_received_the_request(host: str) -> None:
    """By its routes, the kernel would answer 127.0.0.1 from 127.0.0.1."""
    isolated = ["unshare", "-rn", "sh", "-c", 'ip link set lo up && exec "$@"', "-"]
    if not shutil.which("unshare") or subprocess.run([*isolated, "true"], check=False, capture_output=True).returncode:
        pytest.skip("cannot create a network namespace")
    command = [*isolated, sys.executable, "-c", ECHO_ON_WILDCARD, host]
    assert subprocess.run(command, check=True, capture_output=True, text=True, timeout=60).stdout == "127.0.0.9\n"


async def refuse(*_: object) -> None:
    raise StoreFull("the disk is nearly full")


async def decide(invite: Message) -> tuple[int, str, int]:
    """Answer, unless the number called is a busy one."""
    return (486, "Busy Here", 0) if "486@" in invite.start else (200, "OK", 9)


@pytest.mark.system
@pytest.mark.skipif(ACC_RADIUS is None or bool(missing_packages()), reason="not installed: kamailio-radius-modules")
async def test_documented_kamailio_radius_config_produces_one_record_per_call(tmp_path: Path) -> None:
    """By the lines of docs/connect/radius.md, an answered call and a busy one are a record each."""
    files = re.findall(
        r"^ *```(\S+)\n(.*?)^ *```$", (ROOT / "docs" / "connect" / "radius.md").read_text(), re.MULTILINE | re.DOTALL
    )
    lines, client, dictionary = (
        next(dedent(text) for kind, text in files if kind == name) for name in ("kamailio", "conf", "dictionary")
    )
    text = (ROOT / "docs" / "kamailio" / "kamailio-acc.cfg").read_text().replace('loadmodule "acc_json.so"\n', "")
    text = re.sub(r'modparam\("acc_json".*\n', "", text).replace(
        "\n# ----- requests", f"\n{lines}\n# ----- requests", 1
    )
    (tmp_path / "radius.cfg").write_text(text.replace("/etc/kamailio/", f"{tmp_path}/"))
    (tmp_path / "dictionary.calls").write_text(dictionary)
    (tmp_path / "radius-secret").write_text(f"127.0.0.1 {SECRET}\n")
    async with receiving(tmp_path) as (agent, node, port, _):
        (tmp_path / "radius.conf").write_text(
            client.replace("/etc/kamailio/", f"{tmp_path}/").replace(":1813", f":{port}")
        )
        proxy = ("127.0.0.1", free_udp_port())
        near, far = Caller(proxy), Callee(proxy, decide)
        await near.open()
        await far.open()
        settings = {"LISTEN_ON": f"udp:127.0.0.1:{proxy[1]}", "DOWNSTREAM": f'"sip:127.0.0.1:{far.port}"'}
        kamailio = await start_kamailio(tmp_path, tmp_path / "radius.cfg", settings)
        try:
            await ping_proxy(cast("Exchange", SimpleNamespace(caller=near)), kamailio)
            dialog, answer = await near.invite("+442079460101", "+12125550142", 9)
            await near.bye(dialog)
            _, busy = await near.invite("+442079460101", "486", 9)
            await until(lambda: agent.backlog == 0 and len(node.taken) == 2)
        finally:
            await kamailio.stop()
            near.close()
            far.close()
    assert (answer.status, busy.status, agent.dead_letter_count) == (200, 486, 0)
