"""SIPp calls through a Kamailio that only mirrors its traffic produce the correct final records."""

import asyncio
import contextlib
import json
import re
import socket
from contextlib import AsyncExitStack
from pathlib import Path
from typing import NamedTuple

import pytest

from ledger.cdr import CallRecord, ReleasedBy
from ledger.codec import decode, decode_each
from ledger.transaction import Transaction
from ledgerd.cdr.sip import timers
from ledgerd.setup.config.options import Address
from ledgerd.setup.free_ports import free_ports
from tests.integration.agent.agent_kit import FakeNode, agent_on, configure, serving
from tests.integration.opensips_kit import Program, free_udp_port
from tests.kits.waiting import until
from tests.ledgerd.agent.agent_kit import World

pytestmark = [pytest.mark.system("kamailio", "sipp"), pytest.mark.xdist_group("sip-lab")]

MANUAL = Path(__file__).parents[3] / "docs" / "connect" / "hep.md"
CALLER, CALLED, ELSEWHERE = "+442071838750", "+12025550123", "+12025550777"
LOST_S = 8
"""Instead of a day without a sign of life."""
PAUSE_MS = 700
"""How long a call rings before it is cancelled, or lasts before its BYE."""

PROXY = """
debug=1
log_stderror=yes
# Two workers could relay a 200 before its 180, at which SIPp gives up.
children=1
listen=udp:127.0.0.1:{proxy}
mpath="/usr/lib/x86_64-linux-gnu/kamailio/modules:/usr/lib/aarch64-linux-gnu/kamailio/modules"
loadmodule "tm.so"
loadmodule "corex.so"
loadmodule "sl.so"
loadmodule "rr.so"
loadmodule "pv.so"
loadmodule "siputils.so"
loadmodule "textops.so"
{mirror}
request_route {{
    if (has_totag()) {{
        loose_route();
        t_relay();
        exit;
    }}
    if (is_method("OPTIONS")) {{
        sl_send_reply("200", "OK");
        exit;
    }}
    if (is_method("CANCEL")) {{
        t_relay();
        exit;
    }}
    record_route();
    if ($(hdr(X-Way){{s.select,1,+}}) != "") {{
        append_branch("sip:{elsewhere}@127.0.0.1:$(hdr(X-Way){{s.select,1,+}})");
    }}
    $du = "sip:127.0.0.1:" + $(hdr(X-Way){{s.select,0,+}});
    t_on_failure("FORWARD");
    t_relay();
}}
failure_route[FORWARD] {{
    if (t_check_status("302")) {{
        $ru = "sip:{elsewhere}@127.0.0.1:{answers}";
        $du = $null;
        append_hf("Diversion: <$tu>;reason=unconditional\\r\\n");
        t_relay();
    }}
}}
"""
"""Sends a call to the ports in X-Way, and one that is redirected elsewhere."""

HEADERS = """Via: SIP/2.0/[transport] [local_ip]:[local_port];branch=z9hG4bK-[pid]-[call_number]-{transaction}
From: <sip:{caller}@a.example>;tag=[pid]-[call_number]
To: <sip:{called}@b.example>{tag}
Call-ID: [call_id]
CSeq: {cseq}
Contact: <sip:a@[local_ip]:[local_port]>
Max-Forwards: 70
{more}Content-Length: 0
"""


def request(start: str, cseq: str, more: str = "", tag: str = "[peer_tag_param]") -> str:
    """Send a request. Without ``next_url``, it belongs to the transaction of the INVITE."""
    transaction = cseq.replace(" ", "") if "next_url" in start else "first"
    text = HEADERS.format(caller=CALLER, called=CALLED, cseq=cseq, more=more, tag=tag, transaction=transaction)
    again = "" if "ACK" in cseq else ' retrans="500"'
    return f"<send{again}><![CDATA[\n{start} SIP/2.0\n{text}\n]]></send>"


def note(what: str) -> str:
    """Have SIPp write down when something happened."""
    return f'<nop><action><log message="{what} [clock_tick]"/></action></nop>'


def place(way: str, *, pause_ms: int, final: int, cancels: bool = False, hangs_up: bool = True) -> str:
    """Return the scenario of a caller."""
    steps = [note("setup"), request(f"INVITE sip:{CALLED}@b.example", "1 INVITE", f"X-Way: {way}\n", "")]
    steps += ['<recv response="100" optional="true"/>', '<recv response="180" optional="true"/>']
    if cancels:
        steps[-1] = '<recv response="180"/>'
        steps += [f'<pause milliseconds="{pause_ms}"/>', request(f"CANCEL sip:{CALLED}@b.example", "1 CANCEL", tag="")]
        steps += ['<recv response="200"/>']
    steps += [f'<recv response="{final}" rrs="true"/>', note("answer" if final == 200 else "end")]
    if final != 200:
        return scenario(*steps, request(f"ACK sip:{CALLED}@b.example", "1 ACK"), note("done"))
    steps += [request("ACK [next_url]", "1 ACK", "[routes]\n"), f'<pause milliseconds="{pause_ms}"/>']
    if hangs_up:
        steps += [note("end"), request("BYE [next_url]", "2 BYE", "[routes]\n"), '<recv response="200"/>']
    return scenario(*steps, note("done"))


def respond(*steps: str | int) -> str:
    """Return the scenario of a telephone: codes that it answers with, and requests that it waits for."""
    same = "{via}\n[last_From:]\n[last_To:];tag=[pid]-[call_number]\n[last_Call-ID:]\nCSeq: 1 {method}\n"
    rest = "Contact: <sip:b@[local_ip]:[local_port]>\nContent-Length: 0\n"
    remember = '<action><ereg regexp="(Via: .*)From: " search_in="msg" assign_to="all,via"/></action>'
    made, method = list[str](), ""
    for step in steps:
        if isinstance(step, str):
            method = step
            made.append(f'<recv request="{step}">{remember if step == "INVITE" else ""}</recv>')
        else:
            # The 487 belongs to the INVITE, although the CANCEL came last.
            is_late = step == 487
            own = same.format(via="[$via]" if is_late else "[last_Via:]", method="INVITE" if is_late else method)
            made.append(f"<send><![CDATA[\nSIP/2.0 {step} X\n{own}{rest}\n]]></send>")
    return scenario(*made, '<Reference variables="all,via"/>')


def scenario(*steps: str) -> str:
    """Return a file for SIPp."""
    return '<?xml version="1.0" encoding="UTF-8"?>\n<scenario name="call">\n' + "\n".join(steps) + "\n</scenario>\n"


PHONES = {
    "answers": None,
    "busy": respond("INVITE", 486, "ACK"),
    "moved": respond("INVITE", 302, "ACK"),
    "rings": respond("INVITE", 180, "CANCEL", 200, 487, "ACK"),
}
"""The first is SIPp's own."""


class Expected(NamedTuple):
    """What the record of a call says."""

    sip_code: int
    released_by: ReleasedBy
    callee: str = CALLED
    q850_cause: int = 0


CALLS = {
    "answered": (("answers",), {"final": 200}, Expected(200, ReleasedBy.CALLER)),
    "busy": (("busy",), {"final": 486}, Expected(486, ReleasedBy.CALLEE)),
    "cancelled": (("rings",), {"final": 487, "cancels": True}, Expected(487, ReleasedBy.CALLER)),
    "forwarded": (("moved",), {"final": 200}, Expected(200, ReleasedBy.CALLER, ELSEWHERE)),
    "forked": (("rings", "answers"), {"final": 200}, Expected(200, ReleasedBy.CALLER, ELSEWHERE)),
    "without bye": (("answers",), {"final": 200, "hangs_up": False}, Expected(200, ReleasedBy.NETWORK, CALLED, 102)),
}


class Network:
    """A Kamailio and some telephones."""

    def __init__(self, folder: Path, stack: AsyncExitStack) -> None:
        self._folder, self._stack = folder, stack
        self._ports = {name: free_udp_port() for name in (*PHONES, "proxy")}

    async def open(self, mirror: int) -> None:
        """Start all of it. mirror: where the traffic is mirrored to."""
        for name, steps in PHONES.items():
            await self._sipp(name, "-sn uas" if steps is None else steps, "-p", str(self._ports[name]))
        named = re.findall(r"```\n(loadmodule \"siptrace.*?)```", MANUAL.read_text(), flags=re.DOTALL)
        text = PROXY.format(
            mirror=named[0].replace("10.0.0.5:9060", f"127.0.0.1:{mirror}"), elsewhere=ELSEWHERE, **self._ports
        )
        config = self._folder / "kamailio.cfg"
        config.write_text(text)
        options = ["-DD", "-E", "-f", str(config), "-Y", str(self._folder), "-m", "64", "-M", "8"]
        kamailio = await Program.start("kamailio", options, self._folder / "kamailio.log")
        self._stack.push_async_callback(kamailio.stop)
        await until(lambda: kamailio.check_alive() or self._is_ready())

    def _is_ready(self) -> bool:
        """Return whether the proxy answers."""
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            probe.settimeout(0.2)
            probe.connect(("127.0.0.1", self._ports["proxy"]))
            via = f"SIP/2.0/UDP 127.0.0.1:{probe.getsockname()[1]};branch=z9hG4bK-ping"
            headers = f"Via: {via}\r\nFrom: <sip:a>;tag=a\r\nTo: <sip:b>\r\nCall-ID: ping\r\nCSeq: 1 OPTIONS\r\n\r\n"
            with contextlib.suppress(OSError):
                probe.send(f"OPTIONS sip:b SIP/2.0\r\n{headers}".encode())
                return bool(probe.recv(2000))
        return False

    async def _sipp(self, name: str, steps: str, *options: str) -> Program:
        if steps.startswith("<"):
            file = self._folder / f"{name}.xml"
            file.write_text(steps)
            steps = f"-sf {file}"
        log = self._folder / f"{name}.log"
        own = ["-i", "127.0.0.1", "-nostdin", "-trace_logs", "-log_file", str(log), *steps.split(), *options]
        started = await Program.start("sipp", own, self._folder / f"{name}.out")
        self._stack.push_async_callback(started.stop)
        return started

    async def call(self, name: str) -> dict[str, int]:
        """Place a call; return when SIPp did what, in milliseconds."""
        ways, how, _ = CALLS[name]
        way = "+".join(str(self._ports[phone]) for phone in ways)
        file = name.replace(" ", "-") + "-call"
        port = ["-p", str(free_udp_port()), "-m", "1", f"127.0.0.1:{self._ports['proxy']}"]
        caller = await self._sipp(file, place(way, pause_ms=PAUSE_MS, **how), *port)
        async with asyncio.timeout(20):
            assert await caller.process.wait() == 0, caller.output()
        log = (self._folder / f"{file}.log").read_text()
        return {what: int(tick) for what, tick in re.findall(r"(\w+) (\d+)", log)}


async def test_final_records_match_the_sipp_calls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(timers, "LOST_MS", LOST_S * 1000)
    monkeypatch.setattr(timers, "CHECK_MS", 1000)
    monkeypatch.setattr(timers, "LINGER_MS", 500)
    world, (port,) = World(tmp_path), free_ports(1)
    async with AsyncExitStack() as stack:
        url = await stack.enter_async_context(serving(FakeNode(world)))
        config = configure(tmp_path, url, hep=Address("127.0.0.1", port))
        agent, reader = await stack.enter_async_context(agent_on(config))
        network = Network(tmp_path, stack)
        await network.open(port)
        done = {name: await network.call(name) for name in CALLS}
        await until(lambda: len(world.counted) == len(CALLS) and agent.backlog == 0)
        assert agent.dead_letter_count == 0
        headers = {"Authorization": "Bearer lt_reader"}
        asked = {"url": f"{reader._url}/v1/records/find", "json": {"number": CALLER}, "headers": headers}
        async with reader._session.post(**asked) as answer:
            found = [call["private"] for call in (await answer.json())["calls"]]
        async with reader._session.get(f"{reader._url}/healthz") as answer:
            counts = (await answer.json())["watches"]["hep"]["sip"]
        async with reader._session.get(f"{reader._url}/metrics") as answer:
            metrics = await answer.text()
    assert (counts["unmatched"], counts["guessed_ends"], counts["uncertain"], counts["twins"]) == (0, 1, 1, 0)
    assert 'ledger_agent_watch_sip_doubts_total{kind="guessed_ends",watch="hep"} 1.0' in metrics
    assert f'ledger_agent_watch_sip_messages_total{{outcome="in_calls",watch="hep"}} {counts["in_calls"]}.0' in metrics
    callees = {json.loads(call["raw"]["value"])["setup_time"]: call["callee"]["value"] for call in found}
    assert [callees[time] for time in sorted(callees)] == [expected.callee for _, _, expected in CALLS.values()]
    records = [
        record
        for tx_id in world.final
        for record in decode_each(decode(world.raws[tx_id], Transaction).items, CallRecord)
    ]
    for record, (name, ticks) in zip(sorted(records, key=lambda one: one.setup_ms), done.items(), strict=True):
        _, how, expected = CALLS[name]
        assert (record.sip_code, record.released_by, record.q850_cause) == expected[:2] + expected[3:], name
        since = record.answer_ms or record.setup_ms
        # SIPp and the proxy see a message at different times. Together, these delays are all but the call's pause.
        paused_ms = PAUSE_MS if how["final"] == 200 or "cancels" in how else 0
        error_ms = max(100, ticks["done"] - ticks["setup"] - paused_ms)
        rang_ms = ticks.get("answer", ticks["setup"]) - ticks["setup"]
        assert since - record.setup_ms == pytest.approx(rang_ms, abs=error_ms), name
        talked_ms = ticks["end"] - ticks.get("answer", ticks["setup"]) if "end" in ticks else 0
        assert record.end_ms - since == pytest.approx(talked_ms, abs=error_ms), name
