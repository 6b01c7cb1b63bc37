"""Generated calls through a real Kamailio and rtpengine are rated correctly by ledger.cfg, by HEP and from a capture.

Correct means the codec of the answer, a MOS of at least 3.6 with up to 1 % loss, and a lower one from 12 % on.
"""

import asyncio
import json
import re
import subprocess
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from ledger.models.quality_rating import method_name
from ledgerd.agent.sources.hep_options import parse_hep_settings
from ledgerd.agent.sources.hep_receiver import sample_calls
from ledgerd.cdr.platforms.base import FoundDocument
from ledgerd.cdr.platforms.kamailio.adapter import KamailioAdapter
from ledgerd.cdr.platforms.opensips import make_opensips
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cli.agent.cdr_trial import convert_call, convert_documents, convert_file
from ledgerd.cli.agent.check import trial_settings
from ledgerd.setup.config.options import load_agent_config
from tests.integration.opensips_kit import OpenSips, modules
from tests.integration.proxy_kit import NEEDS_PROGRAMS, Place
from tests.integration.sip.heard_calls_kit import (
    ONE_WAY_BEYOND_RELAY,
    find_faults,
    generate_calls,
    own_places,
    place_calls,
    records_by_call_id,
    relay_method,
    rtpengine_release,
    without_relay_limits,
)
from tests.kits import waiting

# isort: split
from siplab.calls import ask_rtpengine
from siplab.lab import ping_proxy, until
from siplab.programs import Program, free_udp_port, start_kamailio, start_rtpengine
from siplab.sink import Sink
from siplab.sip import Caller

pytestmark = [pytest.mark.system("kamailio", "rtpengine", "dumpcap", "baresip"), *NEEDS_PROGRAMS[1:]]

HEP_PAGE = Path(__file__).parents[3] / "docs/connect/hep.md"
PROXY = Path(__file__).with_name("plain_proxy.cfg")
ADAPTERS = Adapters().by_name


@asynccontextmanager
async def network(
    folder: Path, places: tuple[Place, Place], hep_port: int, relay_options: list[str]
) -> AsyncIterator[tuple[tuple[str, int], Sink]]:
    """Run a proxy that posts CDRs and mirrors its traffic, and capture the phones' packets to ``calls.pcapng``."""
    if subprocess.run(["dumpcap", "-i", "lo", "-L"], check=False, capture_output=True).returncode:  # noqa: ASYNC221
        pytest.skip("this user may not capture packets")
    async with AsyncExitStack() as stack:
        sink = Sink("token", lambda _cdr: None)
        sink.start()
        stack.push_async_callback(sink.stop)
        rtpengine, control = await start_rtpengine(folder, hep_port=hep_port, options=relay_options)
        stack.push_async_callback(rtpengine.stop)
        await until(lambda: ask_rtpengine(control, timeout_s=0.2), rtpengine, "rtpengine to answer")
        (mirror,) = re.findall(r'```\n(loadmodule "siptrace.*?)```', HEP_PAGE.read_text(), re.DOTALL)
        mirror = mirror.replace("10.0.0.5:9060", f"127.0.0.1:{hep_port}")
        (folder / "own.cfg").write_text(PROXY.read_text().replace("\ninclude_file", f"{mirror}\ninclude_file"))
        proxy = ("127.0.0.1", free_udp_port())
        settings = {
            "LISTEN_ON": f"udp:127.0.0.1:{proxy[1]}",
            "RTPENGINE_SOCK": f'"udp:127.0.0.1:{control}"',
            "LEDGER_INGEST_URL": f'"{sink.url}"',
            "LEDGER_INGEST_TOKEN": '"token"',
        }
        kamailio = await start_kamailio(folder, folder / "own.cfg", settings, private_mib=8)
        stack.push_async_callback(kamailio.stop)
        prober = Caller(proxy)
        await prober.open()
        stack.callback(prober.close)
        await ping_proxy(SimpleNamespace(caller=prober), kamailio)
        phones = f"udp and net {places[0].host.rpartition('.')[0]}.0/24"
        capture = ["-q", "-i", "lo", "-B", "32", "-f", phones, "-a", "duration:120", "-w", str(folder / "calls.pcapng")]
        dumpcap = await Program.start("dumpcap", capture, folder / "dumpcap.log")
        stack.push_async_callback(dumpcap.stop)
        await waiting.until(lambda: "File:" in dumpcap.output())
        yield proxy, sink


@pytest.mark.parametrize("seed", range(1, 7))
async def test_each_way_records_what_the_phones_heard(seed: int, tmp_path: Path) -> None:
    scripts = generate_calls(seed)
    places = own_places()
    relay_options = ["--ssrc-reporting=inline"] if rtpengine_release() >= (26, 0) and seed % 2 == 0 else []
    hep_port = free_udp_port()
    hep = parse_hep_settings("hep", {"hep": f"127.0.0.1:{hep_port}", "senders": ["127.0.0.1"]})
    mirroring = asyncio.create_task(sample_calls(hep, ADAPTERS["hep"], wait_s=120, calls_max=len(scripts)))
    async with network(tmp_path, places, hep_port, relay_options) as (proxy, sink):
        heard = await place_calls(proxy, places, scripts, tmp_path)
        await waiting.until(lambda: len(sink.cdrs) >= len(scripts))
        mirrored = await mirroring

    trial = trial_settings(load_agent_config({}, {}, None))
    method = relay_method()
    posted = [FoundDocument(json.dumps(cdr).encode()) for cdr in sink.cdrs]
    with (tmp_path / "calls.pcapng").open("rb") as capture:
        ways = {
            "ledger.cfg": records_by_call_id(convert_documents(KamailioAdapter(method), posted, trial)),
            "HEP": records_by_call_id(convert_call(1, call, trial) for call in mirrored.calls),
            "capture": records_by_call_id(convert_file(ADAPTERS["pcap"], capture.read, trial)),
        }
    faults = {way: find_faults(records, scripts, heard) for way, records in ways.items()}
    faults["ledger.cfg"] = without_relay_limits(faults["ledger.cfg"])
    # docs/connect/hep.md, "Limits of captures": a listener that receives nothing reports no loss.
    faults["capture"].pop(ONE_WAY_BEYOND_RELAY, None)
    assert faults == {"ledger.cfg": {}, "HEP": {}, "capture": {}}, json.dumps(faults)
    assert {record.quality.method for record in ways["ledger.cfg"].values() if record.quality} == {method}
    assert re.findall(r".*ERROR.*", (tmp_path / "kamailio.log").read_text()) == []


@pytest.mark.skipif(modules() is None, reason="OpenSIPS is not installed")
async def test_opensips_records_what_the_phones_heard(tmp_path: Path) -> None:
    scripts = generate_calls(2)
    proxy = OpenSips(tmp_path, (), PROXY.with_name("plain_opensips.cfg").read_text(), is_own=True)
    try:
        await proxy.open()
        heard = await place_calls(proxy.exchange.caller.proxy, own_places(), scripts, tmp_path)
        await waiting.until(lambda: len(proxy.documents()) >= len(scripts))
    finally:
        await proxy.close()
    adapter = make_opensips({"mos_method": method_name(relay_method())})
    trial = trial_settings(load_agent_config({}, {}, None))
    records = records_by_call_id(convert_documents(adapter, [FoundDocument(line) for line in proxy.documents()], trial))
    assert without_relay_limits(find_faults(records, scripts, heard)) == {}
    assert {record.quality.method for record in records.values() if record.quality} == {relay_method()}
    assert re.findall(r".*(?:ERROR|WARNING).*(?:ledger|json|do_assign|eval).*", proxy.program.output()) == []
