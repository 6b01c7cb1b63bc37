"""Real calls through Kamailio and rtpengine lose audio on one path each. Traffic blames the partner of that path."""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import pytest
from siplab.calls import CALLER, Exchange, ask_rtpengine
from siplab.lab import ping_proxy
from siplab.lab import until as until_answering
from siplab.media import MediaSession
from siplab.places import Place
from siplab.programs import free_udp_port, start_kamailio, start_rtpengine
from siplab.sink import Sink
from siplab.sip import Callee, Caller, Message, sdp_port

from ledgerd.setup.free_ports import free_ports
from tests.integration.proxy_kit import CONFIG, NEEDS_PROGRAMS
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import Service, speed_up, until
from tests.kits import waiting

pytestmark = NEEDS_PROGRAMS

CUSTOMER, SUPPLIER = Place("127.0.0.2"), Place("127.0.0.3")
TALK_S = 10
LOSE_EVERY = 7
GOOD, BAD = 4.0, 3.6
DELAY_MS_MAX = 75
"""Round trip and twice the jitter, as rtpengine's formula adds them. A line with so little is still good."""
MIRROR = re.findall(r'```\n(loadmodule "siptrace.*?)```', (CONFIG.parents[1] / "connect/hep.md").read_text(), re.DOTALL)


class LossyPath(NamedTuple):
    prefix: str
    side: str = ""
    """The partner that loses audio; empty for none."""
    is_towards_relay: bool = False


PATHS = {
    "From customer": LossyPath("4420", "customer", is_towards_relay=True),
    "To customer": LossyPath("4421", "customer"),
    "From supplier": LossyPath("4422", "supplier", is_towards_relay=True),
    "To supplier": LossyPath("4423", "supplier"),
    "No loss": LossyPath("4424"),
}
"""By the name of the destination that is called over it."""


class Lab(Exchange):
    def __init__(self, proxy: tuple[str, int], control_port: int) -> None:
        super().__init__(proxy, control_port)
        self.caller, self.callee = Caller(proxy, CUSTOMER), Callee(proxy, self._answer, SUPPLIER)

    async def _open_at(self, place: Place) -> MediaSession:
        for port in range(40_000, 60_000, 2):
            try:
                return await MediaSession.open(port, place=place)
            except OSError:
                continue
        raise AssertionError("no free ports")

    async def _answer(self, invite: Message) -> tuple[int, str, int]:
        session = self._media[invite.one("Call-ID")] = await self._open_at(SUPPLIER)
        return 200, "OK", session.port

    async def call_over(self, path: LossyPath) -> None:
        async with AsyncExitStack() as stack:
            stack.push_async_callback((near := await self._open_at(CUSTOMER)).stop)
            dialog, answer = await self.caller.invite(CALLER, f"+{path.prefix}79460123", near.port)
            stack.push_async_callback((far := self._media.pop(dialog.call_id)).stop)
            if (lossy := {"customer": near, "supplier": far}.get(path.side)) and path.is_towards_relay:
                lossy.lose_every = LOSE_EVERY
            elif lossy:
                lossy.heard.drop_every = LOSE_EVERY
            near.start(sdp_port(answer.body), with_rtcp=True)
            far.start(sdp_port(self.callee.invites[dialog.call_id].body), with_rtcp=True)
            await asyncio.sleep(TALK_S)
            await self._both_measured(dialog.call_id)
            # If this process stalls, the relay measures a delay, which only further reports average out.
            # After a timeout, the figures decide.
            with suppress(AssertionError):
                await waiting.until(lambda: self._has_little_delay(dialog.call_id), seconds=150, pause_s=1)
            await self.caller.bye(dialog)

    async def _has_little_delay(self, call_id: str) -> bool:
        answer = await asyncio.to_thread(ask_rtpengine, self._control_port, call_id, waiting.WAIT_S)
        means = [source["average MOS"] for source in answer["SSRC"].values()]
        return all(mean["round-trip time"] / 1000 + 2 * mean["jitter"] <= DELAY_MS_MAX for mean in means)


@asynccontextmanager
async def running_lab(folder: Path, sink: Sink, hep_port: int) -> AsyncIterator[Lab]:
    """Run a proxy that both posts its CDRs and mirrors its traffic."""
    async with AsyncExitStack() as stack:
        sink.start()
        stack.push_async_callback(sink.stop)
        rtpengine, control = await start_rtpengine(folder, hep_port=hep_port)
        stack.push_async_callback(rtpengine.stop)
        await until_answering(lambda: ask_rtpengine(control, timeout_s=0.2), rtpengine, "rtpengine to answer")
        lab = Lab(("127.0.0.1", port := free_udp_port()), control)
        for phone in (lab.caller, lab.callee):
            await phone.open()
            stack.callback(phone.close)
        mirror, config = MIRROR[0].replace("10.0.0.5:9060", f"127.0.0.1:{hep_port}"), folder / "own.cfg"
        config.write_text(CONFIG.read_text().replace("\nrequest_route {", f"\n{mirror}\nrequest_route {{"))
        settings = {
            "LISTEN_ON": f"udp:127.0.0.1:{port}",
            "DOWNSTREAM": f'"sip:{SUPPLIER.host}:{lab.callee.port}"',
            "RTPENGINE_SOCK": f'"udp:127.0.0.1:{control}"',
            "INGEST_URL": f'"{sink.url}"',
            "INGEST_TOKEN": '"token"',
        }
        kamailio = await start_kamailio(folder, config, settings)
        stack.push_async_callback(kamailio.stop)
        await ping_proxy(lab, kamailio)
        yield lab


async def place_calls(folder: Path, hep_port: int) -> list[dict[str, str]]:
    """Make a call over each path, and return their CDRs."""
    sink = Sink("token", lambda _cdr: None)
    async with running_lab(folder, sink, hep_port) as lab:
        await asyncio.gather(*map(lab.call_over, PATHS.values()))
        await waiting.until(lambda: len(sink.cdrs) == len(PATHS))
    return sink.cdrs


def add_partners(carrier: Service, folder: Path) -> None:
    rows = "".join(f"{path.prefix},{name},0.1,1/1,EUR\n" for name, path in PATHS.items())
    (deck := folder / "rates.csv").write_text("prefix,destination,rate,increment,currency\n" + rows)
    carrier.command("partner", "add", "beta", "--trunk", CUSTOMER.host, "--prices", deck)
    carrier.command("partner", "add", "gamma", "--trunk", SUPPLIER.host, "--their-prices", deck)


def read_figures(carrier: Service, side: str) -> dict[str, dict]:
    """Return by path the figures in a view of one side, or of whole calls."""
    path = f"/v1/traffic?by=destination{',' if side else ''}{side}"
    report = until(lambda: carrier.request("GET", path), lambda report: report["total"]["calls_without_margin"] == 0
                   and report["total"]["answered"] == len(PATHS))  # fmt: skip
    assert report["mos_side"] == side
    return {group["key"]["destination"]: group for group in report["groups"]}


def check_mos(figures: dict, *, is_bad: bool) -> None:
    (mos,) = figures["mos"]
    assert mos["mean"] < BAD if is_bad else mos["mean"] >= GOOD, figures
    assert mos["bad_percent"] == 100 * is_bad


def check_whole_calls(carrier: Service) -> None:
    """The page and both records of each call have its worse direction."""
    figures = read_figures(carrier, "")
    for name, path in PATHS.items():
        check_mos(figures[name], is_bad=bool(path.side))
    for call in carrier.request("GET", "/v1/traffic/calls")["calls"]:
        for side in ("customer", "supplier"):
            record = carrier.request("GET", "/chains/{chain}/v1/records/{record}".format(**call[side]))["record"]
            assert (record["quality"]["mean"]["mos_milli"] / 1000, record["leg"]) == (call["mos"], "transit")


def test_loss_on_each_path_by_hep_and_by_cdr(tmp_path: Path) -> None:
    (hep_port,) = free_ports(1)
    for name in ("hep", "cdr"):
        (tmp_path / name).mkdir()
    with pytest.MonkeyPatch.context() as patch:
        speed_up(patch)
        mirrored = Service(tmp_path / "hep", "alpha")
        mirrored.carrier.agent_config.write_text(f'hep = "127.0.0.1:{hep_port}"\nhep_senders = ["127.0.0.1"]\n')
        mirrored.start()
        try:
            add_partners(mirrored, tmp_path)
            cdrs = asyncio.run(place_calls(tmp_path, hep_port))
            check_whole_calls(mirrored)
            # Mirrored reports cover a whole direction, so they do not show the side of a loss, and Traffic says so.
            for side in ("customer", "supplier"):
                for name, figures in read_figures(mirrored, side).items():
                    check_mos(figures, is_bad=bool(PATHS[name].side))
                    assert figures["whole_call_percent"] == 100 * bool(PATHS[name].side), (side, name)
        finally:
            mirrored.stop()

    with virtual_carrier(tmp_path / "cdr", at_present=True) as posted:
        add_partners(posted, tmp_path)
        posted.post_cdrs(cdrs)
        check_whole_calls(posted)
        for side in ("customer", "supplier"):
            for name, figures in read_figures(posted, side).items():
                check_mos(figures, is_bad=PATHS[name].side == side)
                assert figures["whole_call_percent"] == 0, (side, name, cdrs)
