"""One table of calls gets the same, correct records from Kamailio and from OpenSIPS, with a real rtpengine."""

import asyncio
import json
import re
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

import pytest

from ledger.cdr import CallRecord
from ledger.models.quality_rating import method_name
from ledgerd.cdr.platforms.base import Adapter, FoundDocument
from ledgerd.cdr.platforms.kamailio.adapter import KamailioAdapter
from ledgerd.cdr.platforms.opensips import make_opensips
from ledgerd.cli.agent.cdr_trial import ConvertedCall, convert_documents
from ledgerd.cli.agent.check import trial_settings
from ledgerd.setup.config.options import load_agent_config
from tests.integration.opensips_kit import OpenSips, modules
from tests.integration.proxy_kit import NEEDS_PROGRAMS
from tests.integration.sip.heard_calls_kit import find_faults, own_places, place_calls, relay_method, rtpengine_release
from tests.kits import waiting

# isort: split
from siplab.calls import ask_rtpengine
from siplab.lab import ping_proxy, until
from siplab.programs import free_udp_port, start_kamailio, start_rtpengine
from siplab.scripted_audio import AudioScript, Span
from siplab.scripted_calls import CallScript, OtherGateway
from siplab.sink import Sink
from siplab.sip import Caller, Endpoint, Message, reply

pytestmark = NEEDS_PROGRAMS

DOCS = Path(__file__).parents[3] / "docs"
PROXIES = [
    "kamailio",
    pytest.param("opensips", marks=pytest.mark.skipif(modules() is None, reason="OpenSIPS is not installed")),
]
RELAY_PORTS = 600
USUAL = CallScript(talk_s=14)
ROUTINGS = {
    "one gateway": USUAL,
    "late offer": replace(USUAL, is_late_offer=True),
    "fork further on": replace(USUAL, is_forked=True),
    "failover": replace(USUAL, other_gateway=OtherGateway()),
    "failover without ringback": replace(USUAL, other_gateway=OtherGateway(ringback_s=0), is_ended_by_callee=True),
    "failover after long ringback": replace(USUAL, other_gateway=OtherGateway(ringback_s=7)),
    "failover with a late offer": replace(USUAL, other_gateway=OtherGateway(), is_late_offer=True),
    "parallel": replace(USUAL, other_gateway=OtherGateway(is_parallel=True)),
    "parallel, callee rings first": replace(USUAL, other_gateway=OtherGateway(is_parallel=True, callee_rings="before")),
    "parallel, callee rings last": replace(USUAL, other_gateway=OtherGateway(is_parallel=True, callee_rings="after")),
    "parallel, ringback lingers": replace(USUAL, other_gateway=OtherGateway(is_parallel=True, lingers_s=4)),
}
DEAF = AudioScript(loss_after_percent=20)
CALLS = {
    f"{routing}: {audio}": replace(script, **sides)
    for routing, script in ROUTINGS.items()
    for audio, sides in {
        "clean": {},
        "caller misses 20 %": {"caller": DEAF},
        "callee misses 20 %": {"callee": DEAF},
    }.items()
} | {
    "one gateway: silent callee": replace(USUAL, callee=AudioScript(outage=Span())),
    "failover: silent callee": replace(ROUTINGS["failover after long ringback"], callee=AudioScript(outage=Span())),
    "fork further on: silent callee": replace(ROUTINGS["fork further on"], callee=AudioScript(outage=Span())),
    "failover without ringback: silent callee": replace(
        ROUTINGS["failover without ringback"], callee=AudioScript(outage=Span())
    ),
    "failover: hold": replace(ROUTINGS["failover"], hold=Span(9, 11)),
}
SILENT_CALLERS = {
    "failover: silent caller": replace(ROUTINGS["failover"], caller=AudioScript(outage=Span())),
    "parallel: silent caller": replace(ROUTINGS["parallel, ringback lingers"], caller=AudioScript(outage=Span())),
}
"""Only for the supplied configurations. With others, neither side's packets are found, and so no codec either."""

KAMAILIO_FAILOVER = """if (t_check_status("503") && $avp(next) != $null) {
    $ru = $avp(next); $du = $ru; $avp(next) = $null; t_on_failure("CALL_FAILED"); t_relay(); exit; }"""
KAMAILIO_ROUTING = """if (is_present_hf("X-Next")) $avp(next) = $hdr(X-Next);
    if (is_present_hf("X-Also")) append_branch("$hdr(X-Also)");"""
OPENSIPS_FAILOVER = """if (t_check_status("503") && $avp(next) != NULL) {
    $ru = $avp(next); $avp(next) = NULL; t_on_failure("CALL_FAILED"); t_relay(); exit; }"""
OPENSIPS_ROUTING = """$avp(next) = $hdr(X-Next);
    if (is_present_hf("X-Also")) { append_msg_branch($hdr(X-Also)); }"""


def edited(text: str, edits: Mapping[str, str]) -> str:
    for old, new in edits.items():
        assert text.count(old) == 1, old
        text = text.replace(old, new)
    return text


def configuration(name: str, *, is_supplied: bool) -> str:
    """Return the supplied configuration with routing by headers. A user's own does not name branches to rtpengine."""
    text = (DOCS / name / f"{name}.cfg").read_text()
    if not is_supplied:
        text = re.sub(r" via-branch=\w+", " ", text)
    if name == "kamailio":
        failure = "failure_route[CALL_FAILED] {"
        edits = {
            "$avp(way) = DOWNSTREAM;": f"$avp(way) = $ru; {KAMAILIO_ROUTING}",
            failure: failure + KAMAILIO_FAILOVER,
        }
    else:
        edits = {
            '$du = "sip:127.0.0.1:5070";': OPENSIPS_ROUTING,
            "# EDIT: your failover logic.": f"{OPENSIPS_FAILOVER}\n#",
        }
    return edited(text, edits)


class Proxy(NamedTuple):
    address: tuple[str, int]
    documents: Callable[[], list[bytes]]
    adapter: Adapter
    log: Callable[[], str]

    def converted(self) -> list[ConvertedCall]:
        trial = trial_settings(load_agent_config({}, {}, None))
        results = convert_documents(self.adapter, [FoundDocument(line) for line in self.documents()], trial)
        return [result for result in results if isinstance(result, ConvertedCall)]

    def answered(self) -> dict[str, CallRecord]:
        return {call.private["call_id"]: call.record for call in self.converted() if call.record.answer_ms}


@asynccontextmanager
async def running(name: str, folder: Path, config: str) -> AsyncIterator[Proxy]:
    async with AsyncExitStack() as stack:
        if name == "opensips":
            opensips = OpenSips(folder, (), config, is_own=True)
            stack.push_async_callback(opensips.close)
            await opensips.open(RELAY_PORTS)
            adapter = make_opensips({"mos_method": method_name(relay_method())})
            yield Proxy(opensips.exchange.caller.proxy, opensips.documents, adapter, opensips.program.output)
            return
        sink = Sink("token", lambda _cdr: None)
        sink.start()
        stack.push_async_callback(sink.stop)
        rtpengine, control = await start_rtpengine(folder, ports=RELAY_PORTS)
        stack.push_async_callback(rtpengine.stop)
        await until(lambda: ask_rtpengine(control, timeout_s=0.2), rtpengine, "rtpengine to answer")
        address = ("127.0.0.1", free_udp_port())
        settings = {
            "LISTEN_ON": f"udp:127.0.0.1:{address[1]}",
            "RTPENGINE_SOCK": f'"udp:127.0.0.1:{control}"',
            "INGEST_URL": f'"{sink.url}"',
            "INGEST_TOKEN": '"token"',
        }
        (folder / "own.cfg").write_text(config)
        kamailio = await start_kamailio(folder, folder / "own.cfg", settings)
        stack.push_async_callback(kamailio.stop)
        prober = Caller(address)
        await prober.open()
        stack.callback(prober.close)
        await ping_proxy(SimpleNamespace(caller=prober), kamailio)
        yield Proxy(
            address,
            lambda: [json.dumps(cdr).encode() for cdr in sink.cdrs],
            KamailioAdapter(relay_method()),
            kamailio.output,
        )


async def faults_of_calls(name: str, folder: Path, *, is_supplied: bool) -> dict[str, str]:
    calls = CALLS | SILENT_CALLERS if is_supplied else CALLS
    async with running(name, folder, configuration(name, is_supplied=is_supplied)) as proxy:
        heard = await place_calls(proxy.address, own_places(), calls, folder)
        await waiting.until(lambda: len(proxy.answered()) == len(calls), proxy.log, pause_s=0.5)
        assert re.findall(r".*ERROR.*", proxy.log()) == []
        return find_faults(proxy.answered(), calls, heard)


@pytest.mark.parametrize("name", PROXIES)
async def test_supplied_configuration_rates_every_call(name: str, tmp_path: Path) -> None:
    """Whichever gateway answers, and whatever the others sent before, the MOS is that of what the phones heard."""
    faults = await faults_of_calls(name, tmp_path, is_supplied=True)
    # docs/reference/quality.md, "Failover and forks": rtpengine 12 confuses two gateways behind one branch.
    limit = () if rtpengine_release() < (11, 0) else ("fork further on",)
    assert {call: fault for call, fault in faults.items() if not (call.startswith(limit) and "no MOS" in fault)} == {}


@pytest.mark.parametrize("name", PROXIES)
async def test_own_configuration_never_gets_a_wrong_mos(name: str, tmp_path: Path) -> None:
    """If rtpengine confuses the gateways, a call may lack its MOS. Calls with one gateway's audio keep theirs."""
    faults = await faults_of_calls(name, tmp_path, is_supplied=False)
    has_one_source = ("one gateway", "late offer", "failover without ringback")
    unexpected = {
        call: fault for call, fault in faults.items() if call.startswith(has_one_source) or "no MOS" not in fault
    }
    assert unexpected == {}


class RefusingGateway(Endpoint):
    """Refuses each call with the status and the Q.850 cause in the last five digits of the called number."""

    def handle_request(self, request: Message, _addr: tuple[str, int]) -> None:
        if refusal := re.match(r"INVITE sip:\+\d+(\d{3})(\d\d)@", request.start):
            response = reply(request, int(refusal[1]), "Refused", tag=refusal[2])
            if int(refusal[2]):
                response.headers.append(("Reason", f'Q.850;cause={int(refusal[2])};text="a, \\"b\\""'))
            self.send(response)


@pytest.mark.parametrize("name", PROXIES)
async def test_each_refused_attempt_keeps_its_own_cause(name: str, tmp_path: Path) -> None:
    """The record of a refused call, and that of each attempt before a failover, has the cause from its gateway."""
    refusals = [[(503, 34)], [(486, 17)], [(404, 0)], [(503, 41), (486, 17)], [(503, 34), (404, 0)]]
    async with running(name, tmp_path, configuration(name, is_supplied=True)) as proxy, AsyncExitStack() as stack:
        caller = Caller(proxy.address)
        gateway = RefusingGateway(proxy.address)
        for phone in (caller, gateway):
            await phone.open()
            stack.callback(phone.close)

        async def dial(attempts: list[tuple[int, int]]) -> str:
            first, *others = (f"sip:+121255{code}{cause:02}@{gateway.host}:{gateway.port}" for code, cause in attempts)
            dialog, _ = await caller.invite("+442079460101", first, 9000, headers=[("X-Next", uri) for uri in others])
            return dialog.call_id

        call_ids = await asyncio.gather(*map(dial, refusals))
        await waiting.until(lambda: len(proxy.documents()) == sum(map(len, refusals)), proxy.log)
        sources = [proxy.adapter.parse(document) for document in proxy.documents()]
    recorded = [
        sorted((call.sip_code, call.q850_cause) for call in sources if call.call_id == call_id) for call_id in call_ids
    ]
    assert recorded == list(map(sorted, refusals))
