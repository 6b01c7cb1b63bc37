"""Each supplied proxy configuration reports every outgoing attempt, whatever its routing does."""

import asyncio
import json
import re
import secrets
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from siplab.programs import free_udp_port, start_kamailio
from siplab.sink import Sink
from siplab.sip import Dialog, Endpoint, Message, new_branch, reply

from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.questions import LOST_CALL
from ledgerd.cdr.platforms.registry import Adapters
from tests.integration.opensips_kit import modules, opensips_in, release
from tests.integration.proxy_kit import CONFIG, NEEDS_PROGRAMS
from tests.kits.waiting import until

pytestmark = NEEDS_PROGRAMS

NUMBER = "33612345678"
DIALLED = f"sip:77{NUMBER}@lab.test"
SILENT = 0
"""Stands for a gateway that never responds."""
SILENT_S = 8
"""When the proxy gives up on a gateway. The others must respond by then, also on a busy machine."""


class Peer(Endpoint):
    """A customer or a supplier's gateway, which the test drives message by message."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0))
        self.received: list[Message] = []

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        self.received.append(Message.parse(data))
        super().datagram_received(data, addr)

    def handle_request(self, request: Message, _addr: tuple[str, int]) -> None:
        if request.method == "BYE":
            self.respond(request, 200)

    def respond(self, request: Message, code: int) -> None:
        response = reply(request, code, "Status", tag=str(self.port), contact=self.contact)
        response.headers += [("Reason", "Q.850;cause=34")] if code == 503 else []
        self.send(response)

    async def expect(self, dialog: Dialog, start: str) -> Message:
        def matches() -> list[Message]:
            own = (message for message in self.received if message.one("Call-ID") == dialog.call_id)
            return [message for message in own if re.match(start, message.start)]

        await until(matches)
        return matches()[0]


class Carrier:
    """A proxy that sends calls to one gateway with the prefix 9901, and then or at once to another with 9902."""

    def __init__(self, platform: str) -> None:
        self.platform = platform
        self.peers = self.customer, self.first, self.second = Peer(), Peer(), Peer()
        self.proxy: Any = None

    def add_routing(self, text: str) -> str:
        first = f'$rU = "9901{NUMBER}"; $du = "sip:127.0.0.1:" + "{self.first.port}";'
        second = f'$ru = "sip:9902{NUMBER}@127.0.0.1:{self.second.port}"; $du = $ru;'
        timeout = f"$T_fr_timeout = {SILENT_S};" if self.platform == "opensips" else f"t_set_fr(60000, {SILENT_S}000);"
        routing = f'if ($fU == "fork") {{ {second} append_branch(); setflag(9); }} {first} {timeout}'
        failover = f'{second} setflag(9); t_on_failure("CALL_FAILED"); t_relay(); exit;'
        failure_route = "\nfailure_route[CALL_FAILED] {"
        text = text.replace("    if (!t_relay()) {", f"{routing}\n    if (!t_relay()) {{", 1)
        text = text.replace(
            failure_route, f'{failure_route}\nif (t_check_status("503|408") && !isflagset(9)) {{ {failover} }}'
        )
        if self.platform != "opensips":
            return text
        if release() >= (3, 6):
            text = text.replace("append_branch()", "append_branch_old()")
        return text.replace("(9)", '("LAST")')

    def invite(self, caller: str = "+442079460001") -> Dialog:
        dialog = Dialog(secrets.token_hex(8), f"<sip:{caller}@lab.test>;tag=a", f"<{DIALLED}>", DIALLED, [])
        self.customer.send(self.customer.request("INVITE", dialog, new_branch()))
        return dialog

    async def await_outcome(self, dialog: Dialog, *, acknowledges: bool = True) -> int:
        final = await self.customer.expect(dialog, "SIP/2.0 [2-6]")
        if final.status == 200:
            dialog.remote, dialog.routes = final.one("To"), final.all("Record-Route")
            dialog.target = final.one("Contact").strip("<>")
            if acknowledges:
                self.customer.send(self.customer.request("ACK", dialog, new_branch()))
        return final.status

    async def documents(self, dialog: Dialog, count: int) -> list[dict[str, Any]]:
        """Wait for the documents of a call, without that of its BYE, and return them in the order of the gateways."""

        def own() -> list[dict[str, Any]]:
            documents = map(json.loads, self.proxy.documents())
            return [cdr for cdr in documents if dialog.call_id in cdr.values() and cdr.get("method") != "BYE"]

        await until(lambda: len(own()) >= count)
        return sorted(own(), key=lambda cdr: cdr.get("ruri", ""))

    def parse(self, cdr: dict[str, Any]) -> SourceCall:
        source = Adapters().by_name[self.platform].parse(json.dumps(cdr).encode())
        return source if isinstance(source, SourceCall) else source.call


class Kamailio:
    """Kamailio without a media relay, because the calls have no SDP."""

    def __init__(self, config: Path, client: Peer) -> None:
        self.port, self.sink = free_udp_port(), Sink("unset", lambda _cdr: None)
        self._config, self._client = config, client

    async def start(self) -> None:
        settings = {
            "LISTEN_ON": f"udp:127.0.0.1:{self.port}",
            "INGEST_URL": f'"{self.sink.url}"',
            "RTPENGINE_SOCK": f'"udp:127.0.0.1:{free_udp_port()}"',
            "RELAY_WAIT_MS": "10",
        }
        self.program = await start_kamailio(self._config.parent, self._config, settings)
        ping, branch = Dialog("ping", "<sip:lab.test>;tag=a", "<sip:lab.test>", "sip:lab.test", []), new_branch()
        await self._client.final(self._client.request("OPTIONS", ping, branch), branch)

    async def stop(self) -> None:
        await self.program.stop()

    def documents(self) -> list[str]:
        return [json.dumps(cdr) for cdr in self.sink.cdrs]


OPENSIPS = pytest.param("opensips", marks=pytest.mark.skipif(modules() is None, reason="OpenSIPS is not installed"))


@pytest.fixture(params=["kamailio", "kamailio-acc", OPENSIPS])
async def carrier(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Carrier]:
    carrier = Carrier(request.param)
    async with AsyncExitStack() as stack:
        for peer in carrier.peers:
            await peer.open()
            stack.callback(peer.close)
        if carrier.platform == "opensips":
            carrier.proxy = await stack.enter_async_context(opensips_in(tmp_path, change=carrier.add_routing))
            address = carrier.proxy.exchange.caller.proxy
        else:
            config = tmp_path / "own.cfg"
            config.write_text(carrier.add_routing(CONFIG.with_stem(carrier.platform).read_text()))
            carrier.proxy = Kamailio(config, carrier.customer)
            address = carrier.customer.proxy = ("127.0.0.1", carrier.proxy.port)
            carrier.proxy.sink.start()
            stack.push_async_callback(carrier.proxy.sink.stop)
            stack.push_async_callback(carrier.proxy.stop)
            await carrier.proxy.start()
        for peer in carrier.peers:
            peer.proxy = address
        yield carrier


async def check_attempts(carrier: Carrier, caller: str, codes: list[int], recorded: list[int], outcome: int) -> None:
    """Make a call to which the gateways respond with ``codes``. outcome: the index of the one in the call's own CDR."""
    dialog, gateways = carrier.invite(caller), (carrier.first, carrier.second)[: len(codes)]
    for gateway, code in zip(gateways, codes, strict=True):
        invite = await gateway.expect(dialog, "INVITE")
        if code != SILENT:
            gateway.respond(invite, 100)
            await asyncio.sleep(0.11)
            gateway.respond(invite, code)
    if await carrier.await_outcome(dialog) == 200:
        await carrier.customer.bye(dialog)

    cdrs = await carrier.documents(dialog, len(codes))
    calls = [carrier.parse(cdr) for cdr in cdrs]
    assert [call.sip_code for call in calls] == recorded
    assert len({call.invite_cseq for call in calls}) == len(calls)
    for index, (cdr, call, gateway) in enumerate(zip(cdrs, calls, gateways, strict=True)):
        assert (call.is_attempt, call.notes) == (index != outcome, ())
        assert (cdr["dialled"], cdr["dst_ip"], cdr["dst_port"]) == (DIALLED, gateway.host, str(gateway.port))
        assert cdr["ruri"].startswith(f"sip:{9901 + index}{NUMBER}@")
        assert cdr.get("src_port") == (None if call.is_attempt else str(carrier.customer.port))
        assert not cdr.get("pdd_ms") if codes[index] == SILENT else int(cdr["pdd_ms"]) >= 100
    if carrier.platform != "opensips" and caller == "serial" and SILENT not in codes:
        assert calls[outcome].caller_post_dial_ms >= sum(call.post_dial_ms for call in calls)
        assert [call.q850_cause for call in calls if call.is_attempt] == [34] * (len(codes) - 1)


async def test_failovers_timeouts_and_forks_report_every_attempt(carrier: Carrier) -> None:
    cases = [
        ("serial", [200], [200], 0),
        ("serial", [486], [486], 0),
        ("serial", [503, 200], [503, 200], 1),
        ("serial", [503, 404], [503, 404], 1),
        ("serial", [SILENT, 200], [408, 200], 1),
        ("serial", [503, SILENT], [503, 408], 1),
        ("fork", [180, 200], [487, 200], 1),
        ("fork", [200, SILENT], [200, 487], 0),
        ("fork", [486, 500], [486, 500], 0),
        ("fork", [500, 486], [500, 486], 1),
    ]
    await asyncio.gather(*(check_attempts(carrier, *case) for case in cases))
    assert not any("lost_at_restart" in str(document) for document in carrier.proxy.documents())


@pytest.mark.parametrize("carrier", ["kamailio", OPENSIPS], indirect=True)
async def test_call_keeps_its_answer_time_and_supplier_without_an_ack_and_after_a_reinvite(carrier: Carrier) -> None:
    customer, supplier, dialog = carrier.customer, carrier.first, carrier.invite()
    supplier.respond(invite := await supplier.expect(dialog, "INVITE"), 180)
    await asyncio.sleep(1.1)
    answered_s = int(time.time())
    supplier.respond(invite, 200)
    await carrier.await_outcome(dialog, acknowledges=False)
    reverse = Dialog(dialog.call_id, dialog.remote, dialog.local, customer.contact.strip("<>"), dialog.routes)
    supplier.send(supplier.request("INVITE", reverse, new_branch()))
    customer.respond(await customer.expect(dialog, "INVITE"), 200)
    await supplier.expect(dialog, "SIP/2.0 200")
    await customer.bye(dialog)

    (cdr,) = await carrier.documents(dialog, 1)
    assert carrier.parse(cdr).answer_ms >= 1000 * answered_s
    assert (cdr["dst_port"], cdr["ruri"]) == (str(supplier.port), f"sip:9901{NUMBER}@lab.test")


@pytest.mark.parametrize("carrier", ["kamailio", OPENSIPS], indirect=True)
async def test_call_that_rings_during_a_restart_is_reported_once(carrier: Carrier) -> None:
    dialog = carrier.invite()
    carrier.first.respond(invite := await carrier.first.expect(dialog, "INVITE"), 180)
    await carrier.customer.expect(dialog, "SIP/2.0 180")
    await carrier.proxy.stop()
    await carrier.proxy.start()
    for _ in range(2):
        carrier.first.respond(invite, 200)
    await check_attempts(carrier, "serial", [200], [200], 0)

    (report,) = await carrier.documents(dialog, 1)
    assert (report["to"], report["dst_port"]) == (DIALLED, str(carrier.first.port))
    assert carrier.parse(report).question == LOST_CALL
