"""OpenSIPS on loopback with the configuration of docs/opensips, an rtpengine, and the lab's phones on both sides.

No release of Debian has OpenSIPS: tests that need it are skipped where it is not installed. OPENSIPS_MODULES names the
folder of its modules where that is not the packages' own.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path

from ledgerd.agent.discovery.dialog_store import create_dialog_store
from tests.kits import waiting

ROOT = Path(__file__).parents[2]
sys.path.insert(0, str(ROOT / "scripts"))

from siplab.calls import BUSY, Exchange, Outcome, Plan, ask_rtpengine, plans  # noqa: E402 - by the line above
from siplab.lab import ping_proxy, place_all, until  # noqa: E402
from siplab.programs import PORT_SPAN, Program, free_udp_port, program, start_rtpengine  # noqa: E402
from siplab.sip import Dialog, new_branch, reply, sdp  # noqa: E402

__all__ = [
    "BUSY",
    "Dialog",
    "OpenSips",
    "Plan",
    "ask_rtpengine",
    "modules",
    "new_branch",
    "opensips_in",
    "plans",
    "reply",
    "sdp",
]

CONFIG = ROOT / "docs" / "opensips" / "opensips.cfg"
INCLUDE = CONFIG.with_name("ledger.cfg").read_text()
WAIT_S = 20.0


def modules() -> Path | None:
    """Return the folder of OpenSIPS's modules, None where OpenSIPS is not installed."""
    if not shutil.which("opensips", path=os.environ.get("PATH", "") + ":/usr/sbin:/sbin"):
        return None
    packaged = Path("/usr/lib").glob("*/opensips/modules")
    places = (
        Path(os.environ.get("OPENSIPS_MODULES", "/nowhere")),
        *packaged,
        Path("/usr/local/lib/opensips/modules"),
        Path("/usr/local/lib64/opensips/modules"),
    )
    return next((place for place in places if (place / "event_flatstore.so").exists()), None)


def release() -> tuple[int, ...]:
    """Return the release series that is installed, as (3, 4)."""
    said = subprocess.run([program("opensips"), "-V"], capture_output=True, text=True, timeout=10, check=True).stdout
    found = re.search(r"opensips (\d+)\.(\d+)", said)
    assert found, said
    return tuple(map(int, found.groups()))


def edited(text: str, edits: Mapping[str, str]) -> str:
    """Return a configuration with each place to edit filled in; each is there once."""
    for pattern, value in edits.items():
        text, found = re.subn(pattern, value.replace("\\", r"\\"), text, flags=re.MULTILINE)
        assert found == 1, f"{found} times in the configuration: {pattern}"
    return text


class OpenSips:
    """The proxy, its rtpengine and two phones.

    Attributes:
        cdrs: the file that an agent would follow.
        settings: lines that come before those of the configuration.
        config: the configuration, with its places to edit.
        is_own: the configuration is a user's, which may lack some of these places.
    """

    def __init__(self, folder: Path, settings: Sequence[str], config: str, *, is_own: bool = False) -> None:
        self.is_own = is_own
        self.cdrs = folder / "cdrs.jsonl"
        self.fifo = folder / "fifo"
        self.store = folder / "dialogs.db"
        self.settings = list(settings)
        self.config = config
        self._folder = folder

    async def open(self, relay_ports: int = PORT_SPAN) -> None:
        """Start all of it."""
        self._rtpengine, self._control = await start_rtpengine(self._folder, ports=relay_ports)
        await until(lambda: ask_rtpengine(self._control, timeout_s=0.2), self._rtpengine, "rtpengine to answer")
        self._port = free_udp_port()
        self.exchange = Exchange(("127.0.0.1", self._port), self._control)
        await self.exchange.caller.open()
        await self.exchange.callee.open()
        await self.start()

    async def start(self) -> None:
        """Start OpenSIPS and wait until it answers."""
        edits = {
            r"^socket=.*$": f"socket=udp:127.0.0.1:{self._port}",
            r"^mpath=.*$": f'mpath="{modules()}/"',
            r'"rtpengine_sock", .*$': f'"rtpengine_sock", "udp:127.0.0.1:{self._control}")',
            r'"fifo_name", .*$': f'"fifo_name", "{self.fifo}")',
            r'\$du = "[^"]*";': f'$du = "sip:127.0.0.1:{self.exchange.callee.port}";',
            r'"flatstore:[^"]*"': f'"flatstore:{self.cdrs}"',
            r"sqlite:///var/lib/opensips/dialogs.db": f"sqlite://{self.store}",
        }
        if not self.store.exists():
            create_dialog_store(self.store, "opensips")
        if self.is_own:
            edits = {
                pattern: value for pattern, value in edits.items() if re.search(pattern, self.config, re.MULTILINE)
            }
        # What says that the log goes to standard error was renamed in 3.4.
        log = ["stderror_enabled=yes", "syslog_enabled=no"] if release() >= (3, 4) else ["log_stderror=yes"]
        config = self._folder / "opensips.cfg"
        (self._folder / "ledger.cfg").write_text(INCLUDE)
        config.write_text("\n".join([*log, *self.settings, edited(self.config, edits)]))
        arguments = ["-F", "-f", str(config), "-m", "64", "-M", "16", "-w", str(self._folder)]
        self.program = await Program.start("opensips", arguments, self._folder / "opensips.log")
        await ping_proxy(self.exchange, self.program)

    async def stop(self) -> None:
        """Stop OpenSIPS as systemd does."""
        await self.program.stop()

    async def close(self) -> None:
        """End all of it."""
        self.exchange.caller.close()
        self.exchange.callee.close()
        await self.stop()
        await self._rtpengine.stop()

    async def call(self, planned: list[Plan]) -> list[Outcome]:
        """Make calls, and return them when the last has its CDR in the file."""
        expected = len(self.documents()) + len(planned)
        outcomes = await place_all(self.exchange, planned, None)
        await waiting.until(lambda: len(self.documents()) >= expected, self.program.output, WAIT_S, pause_s=0.05)
        return outcomes

    def documents(self) -> list[bytes]:
        """Return the lines that are in the file and in what rotation has made of it, the oldest first."""
        # One name with this prefix may be the link to the dialog store.
        places = sorted(self.cdrs.parent.glob(f"{self.cdrs.name}*"), reverse=True)
        return [line for place in places if not place.is_symlink() for line in place.read_bytes().splitlines()]

    def call_ids(self) -> list[str]:
        """Return whose CDRs are there."""
        return [json.loads(line)["callid"] for line in self.documents()]


@asynccontextmanager
async def opensips_in(
    folder: Path, settings: Sequence[str] = (), change: Callable[[str], str] = str
) -> AsyncIterator[OpenSips]:
    """Give an OpenSIPS that runs, and end it. change: returns the configuration changed as a document says."""
    proxy = OpenSips(folder, settings, change(CONFIG.read_text()))
    try:
        await proxy.open()
        yield proxy
    finally:
        await proxy.close()
