"""A carrier as others see it: a Kamailio with its rtpengine, and the phones of its customers behind it."""

import asyncio
import secrets
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from siplab.calls import ask_rtpengine
from siplab.lab import CONFIG, ping_proxy, until
from siplab.media import MediaSession
from siplab.places import Place
from siplab.programs import Program, free_udp_port, start_kamailio, start_rtpengine
from siplab.sip import Callee, Caller, LabError, Message, sdp_address

MEDIA_PORTS = range(40_000, 60_000, 2)
SILENT_PORT = 9
"""Nobody listens there, and nobody sends."""
ROUTING = "    $avp(way) = DOWNSTREAM;\n"
"""The place to edit in docs/kamailio/kamailio.cfg."""
LISTEN = "listen=LISTEN_ON\n"
LAST_MODULE = 'loadmodule "http_client.so"\n'
DISPATCHER = """loadmodule "ctl.so"
loadmodule "dispatcher.so"
modparam("ctl", "binrpc", "udp:127.0.0.1:{control}")
modparam("dispatcher", "list_file", "{folder}/dispatcher.list")
"""


@dataclass(frozen=True)
class Heard:
    """What became of a call."""

    call_id: str
    status: int
    setup_s: float
    """From the INVITE to the final answer."""


class Border:
    """The proxy, rtpengine and phones of one carrier.

    Attributes:
        address: of the proxy.
        points: further ports at which the proxy takes calls.
        invites: the calls that reached its customers, by Call-ID.
    """

    def __init__(self, place: Place, folder: Path, *, has_voice: bool = True, points: int = 0) -> None:
        """Choose ports. ``open`` starts the programs.

        folder: for configuration and logs. has_voice: whether the phones send media. points: how many further ports the
        proxy has.
        """
        self.place, self._folder, self._has_voice = place, folder, has_voice
        self.address = place.host, free_udp_port()
        self.points = [free_udp_port() for _ in range(points)]
        self._control = free_udp_port()
        """The port for kamcmd. In some folders the path of a Unix socket would be too long."""
        self.caller = Caller(self.address, place)
        self.callee = Callee(self.address, self._answer, place)
        self.invites = self.callee.invites
        self._media: list[MediaSession] = []
        self._programs: list[Program] = []

    async def open(self, settings: Mapping[str, str], routing: str) -> None:
        """Start the programs and phones.

        settings: for kamailio-local.cfg. routing: lines that set $avp(way); CUSTOMERS is where their phones are.
        """
        self._folder.mkdir(exist_ok=True)
        await self.caller.open()
        await self.callee.open()
        with self.place.inside():
            rtpengine, control = await start_rtpengine(self._folder, self.place.host)
        self._programs.append(rtpengine)
        await until(lambda: self._ping(control), rtpengine, "rtpengine to answer")
        edited = self._folder / "edited"
        edited.mkdir()
        text = CONFIG.read_text()
        listen = "".join(f"listen=udp:{self.place.host}:{port}\n" for port in self.points)
        dispatcher = DISPATCHER.format(folder=self._folder, control=self._control)
        for known, changed in (
            (ROUTING, routing),
            (LISTEN, LISTEN + listen),
            (LAST_MODULE, LAST_MODULE + dispatcher),
        ):
            if text.count(known) != 1:
                raise LabError(f"{CONFIG} no longer has the line {known.strip()}")
            text = text.replace(known, changed)
        (edited / CONFIG.name).write_text(text)
        self.dispatch([])
        own = {
            "LISTEN_ON": f"udp:{self.place.host}:{self.address[1]}",
            "CUSTOMERS": f'"sip:{self.place.host}:{self.callee.port}"',
            "RTPENGINE_SOCK": f'"udp:127.0.0.1:{control}"',
        }
        with self.place.inside():
            kamailio = await start_kamailio(self._folder, edited / CONFIG.name, {**own, **settings})
        self._programs.append(kamailio)
        await ping_proxy(self, kamailio)

    def _ping(self, control: int) -> None:
        with self.place.inside():
            ask_rtpengine(control, timeout_s=0.2)

    def dispatch(self, destinations: Sequence[str]) -> None:
        """Write the destinations into the proxy's dispatcher.list, the best one first."""
        rows = [f"1 {uri} 0 {len(destinations) - place}\n" for place, uri in enumerate(destinations)]
        (self._folder / "dispatcher.list").write_text("".join(rows))

    def reload_dispatcher(self) -> None:
        """Have the proxy read its dispatcher.list again, as docs/connect/calls.md does."""
        command = ["kamcmd", "-s", f"udp:127.0.0.1:{self._control}", "dispatcher.reload"]
        with self.place.inside():
            done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode:
            raise LabError(f"kamcmd: {done.stdout}{done.stderr}")

    def log(self) -> str:
        """Return what Kamailio has written."""
        return self._programs[-1].output()

    @property
    def pids(self) -> list[int]:
        """Return the process ids of the proxy and rtpengine."""
        return [program.process.pid for program in self._programs]

    async def close(self, *, keeps_running: bool = False) -> None:
        """End the programs and phones; with ``keeps_running`` only the phones."""
        for session in self._media:
            await session.stop()
        if self.caller.port:
            self.caller.close()
        if self.callee.port:
            self.callee.close()
        for program in reversed([] if keeps_running else self._programs):
            await program.stop()

    async def call(
        self, caller: str, callee: str, *, talk_s: float = 0.0, headers: Sequence[tuple[str, str]] = ()
    ) -> Heard:
        """Have a customer call somebody and hang up after ``talk_s``; headers: added to the INVITE."""
        near = await self._open_media() if self._has_voice else None
        began = asyncio.get_running_loop().time()
        dialog, answer = await self.caller.invite(caller, callee, near.port if near else SILENT_PORT, headers=headers)
        setup_s = asyncio.get_running_loop().time() - began
        if answer.status == 200:
            if near:
                host, port = sdp_address(answer.body)
                near.start(port, with_rtcp=True, host=host)
            await asyncio.sleep(talk_s)
            await self.caller.bye(dialog)
        return Heard(dialog.call_id, answer.status, setup_s)

    async def _answer(self, invite: Message) -> tuple[int, str, int]:
        if not self._has_voice:
            return 200, "OK", SILENT_PORT
        session = await self._open_media()
        host, port = sdp_address(invite.body)
        session.start(port, with_rtcp=True, host=host)
        return 200, "OK", session.port

    async def _open_media(self) -> MediaSession:
        for _ in range(50):
            try:
                session = await MediaSession.open(secrets.choice(MEDIA_PORTS), place=self.place)
            except OSError:
                continue
            self._media.append(session)
            return session
        raise LabError("no free pair of UDP ports for RTP and RTCP")
