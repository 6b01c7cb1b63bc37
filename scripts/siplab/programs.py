"""The programs of the lab: which are missing, on which ports they run, and that every one of them is ended."""

import asyncio
import contextlib
import os
import random
import shutil
import signal
import socket
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import cycle, islice
from pathlib import Path

from siplab.places import LOOPBACK
from siplab.sip import LabError

CONFIGS = Path(__file__).resolve().parents[2] / "docs" / "kamailio"
INCLUDED_FILES = ("ledger.cfg", "calls.cfg", "phone.cfg")
"""Taken from the directory of the configuration, or else from CONFIGS."""
MODULES = Path("/usr/lib/x86_64-linux-gnu/kamailio/modules")
NEEDED_PROGRAMS = {"kamailio": "kamailio", "rtpengine": "rtpengine-daemon"}
NEEDED_MODULES = {
    "acc_json.so": "kamailio-extra-modules",
    "http_client.so": "kamailio-utils-modules",
    "json.so": "kamailio-json-modules",
    "jansson.so": "kamailio-extra-modules",
    "db_sqlite.so": "kamailio-sqlite-modules",
}
"""What the files in docs/kamailio load beyond Debian's plain kamailio package, and the package of each."""

PHONE_MODULES = {"websocket.so": "kamailio-websocket-modules", "auth_ephemeral.so": "kamailio-autheph-modules"}
"""What docs/kamailio/phone.cfg loads besides."""

STOP_GRACE_S = 5.0
PRIVATE_MIB = 32
"""Enough for full batches of CDRs; see docs/connect/kamailio.md."""
PORT_SPAN = 200
"""RTP ports given to rtpengine: 4 a call."""
SINGLE_PORTS = range(5_100, 10_000)
RTP_PORTS = range(10_000, 32_000)
"""Both below what the kernel hands out by itself: a program binds its port some time after it was found."""
RESERVED_MAX = 32
"""How many of its latest ports and ranges a process keeps reserved."""
_reservations = deque[int]()
_running_groups: set[int] = set()
"""The process groups of the programs that were started and not stopped."""
_BEGIN = random.choice(SINGLE_PORTS)  # noqa: S311 - a port, not a secret
_SINGLE = cycle([*range(_BEGIN, SINGLE_PORTS.stop), *range(SINGLE_PORTS.start, _BEGIN)])


def missing_packages(modules: dict[str, str] = NEEDED_MODULES) -> list[str]:
    """Return the Debian packages that must be installed first, in order, each once.

    modules: of Kamailio, with the package of each.
    """
    path = os.environ.get("PATH", "") + ":/usr/sbin:/sbin"
    missing = [package for program, package in NEEDED_PROGRAMS.items() if not shutil.which(program, path=path)]
    if "kamailio" in missing:
        return sorted({*missing, *modules.values()})
    for folder in (MODULES, *Path("/usr/lib").glob("*/kamailio/modules")):
        if folder.is_dir():
            return sorted({*missing, *(p for m, p in modules.items() if not (folder / m).exists())})
    return sorted({*missing, *modules.values()})


def program(name: str) -> str:
    """Return the path of a program, also where /usr/sbin is not in PATH."""
    found = shutil.which(name, path=os.environ.get("PATH", "") + ":/usr/sbin:/sbin")
    if not found:
        raise LabError(f"{name} is not installed")
    return found


def free_udp_port() -> int:
    """Reserve and return a UDP port of loopback: all of SINGLE_PORTS in turn before one comes again."""
    for port in islice(_SINGLE, len(SINGLE_PORTS)):
        if _reserve(range(port, port + 1)):
            return port
    raise LabError("no free UDP port on 127.0.0.1")


def free_udp_range(count: int = PORT_SPAN) -> int:
    """Reserve some UDP ports in a row; return the first, which is even."""
    firsts = range(RTP_PORTS.start, RTP_PORTS.stop - count + 1, PORT_SPAN)
    for first in random.sample(firsts, len(firsts)):
        if _reserve(range(first, first + count)):
            return first
    raise LabError(f"no range of {count} free UDP ports on 127.0.0.1")


def _reserve(ports: range) -> bool:
    """Keep other labs from choosing some ports, unless these are in use or reserved; return whether that succeeded.

    Probing is not enough. rtpengine binds a port only while a call uses it, and does so with SO_REUSEADDR, so a second
    rtpengine would silently receive the packets of the first. The reservation is an abstract Unix socket.
    """
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX) as reservation:
        reservation.bind(f"\0sip-lab-ports-{ports.start}")
        for port in ports:
            with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
                probe.bind((LOOPBACK, port))
        _reservations.append(reservation.detach())
        if len(_reservations) > RESERVED_MAX:
            os.close(_reservations.popleft())
        return True
    return False


class Program:
    """A child in its own session, its output in a file; ``stop`` ends it and whatever it forked."""

    def __init__(self, name: str, process: asyncio.subprocess.Process, log: Path) -> None:
        self.name = name
        self.process = process
        self.log = log

    @classmethod
    async def start(cls, name: str, arguments: list[str], log: Path) -> Program:
        """Start ``name`` with its output going to ``log``."""
        with log.open("wb") as output:
            process = await asyncio.create_subprocess_exec(
                program(name),
                *arguments,
                stdin=asyncio.subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                # Its own process group: a Ctrl-C reaches the lab alone, which then ends its children in order.
                start_new_session=True,
            )
        _running_groups.add(process.pid)
        return cls(name, process, log)

    def output(self) -> str:
        """Return what it has written so far."""
        return self.log.read_text("utf-8", "replace")

    def check_alive(self) -> None:
        """Raise LabError with the last lines of its output if it has ended."""
        if self.process.returncode is not None:
            tail = "\n".join(self.output().splitlines()[-12:])
            raise LabError(f"{self.name} exited with status {self.process.returncode}:\n{tail}")

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Let it stand still while the context is open. Raises LabError if it has ended."""
        self.check_alive()
        os.killpg(self.process.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.killpg(self.process.pid, signal.SIGCONT)

    async def stop(self) -> None:
        """Ask it to end, wait, and insist; its whole process group is gone afterwards."""
        for number in (signal.SIGTERM, signal.SIGKILL):
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, number)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(STOP_GRACE_S):
                    await self.process.wait()
        _running_groups.discard(self.process.pid)


def kill_running_programs() -> None:
    """Kill every program that was not stopped. This needs no event loop, so it works after one was interrupted."""
    while _running_groups:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(_running_groups.pop(), signal.SIGKILL)


async def start_rtpengine(
    folder: Path,
    host: str = LOOPBACK,
    silence_s: int = 60,
    delete_delay_s: int = 0,
    *,
    hep_port: int = 0,
    options: Sequence[str] = (),
    ports: int = PORT_SPAN,
) -> tuple[Program, int]:
    """Start rtpengine in user space; return it and its control port.

    host: the address that receives media. silence_s: rtpengine ends a call after so many seconds without packets.
    delete_delay_s: it keeps an ended call this long; its own default is 30, but the lab has few ports.
    hep_port: if set, copies of RTCP reports go to this port on loopback. options: further arguments.
    ports: how many it has for media.
    """
    control, media = free_udp_port(), free_udp_range(ports)
    arguments = ["--foreground", "--log-stderr", "--log-level=5", "--table=-1", f"--interface={host}"]
    arguments += [f"--listen-ng=127.0.0.1:{control}", f"--pidfile={folder}/rtpengine.pid"]
    arguments += [f"--port-min={media}", f"--port-max={media + ports - 1}"]
    arguments += ["--config-file=none", "--num-threads=2", f"--delete-delay={delete_delay_s}", f"--timeout={silence_s}"]
    arguments += [f"--homer={LOOPBACK}:{hep_port}"] if hep_port else []
    started = await Program.start("rtpengine", [*arguments, *options], folder / "rtpengine.log")
    return started, control


async def start_kamailio(
    folder: Path, config: Path, settings: dict[str, str], *, private_mib: int = PRIVATE_MIB
) -> Program:
    """Start Kamailio on a copy of ``config`` with ``settings`` as its kamailio-local.cfg.

    private_mib: memory that each of its processes has for itself.
    """
    local = folder / "kamailio-local.cfg"
    local.touch(mode=0o600)
    # This machine may be busy with other things.
    settings = {"RELAY_WAIT_MS": "5000"} | settings
    store = folder / "dialogs.db"
    if not store.exists():
        # Imported late, because benchmarks import this module beside earlier releases too.
        from ledgerd.agent.discovery.dialog_store import create_dialog_store

        create_dialog_store(store, "kamailio")
    settings = {"DIALOG_DB": f'"sqlite://{store}"', "UNSENT_FILE": f'"{folder / "unsent.jsonl"}"'} | settings
    local.write_text("".join(f"#!define {name} {value}\n" for name, value in settings.items()))
    try:
        shutil.copyfile(config, folder / "kamailio.cfg")
        for name in INCLUDED_FILES:
            own = config.with_name(name)
            included = own if own.exists() else CONFIGS / name
            (folder / name).write_bytes(included.read_bytes())
    except OSError as error:
        raise LabError(f"{config} cannot be read: {error.strerror}") from None
    arguments = ["-DD", "-E", "-f", str(folder / "kamailio.cfg"), "-m", "64", "-M", str(private_mib)]
    arguments += ["-Y", str(folder), "-P", str(folder / "kamailio.pid")]
    return await Program.start("kamailio", arguments, folder / "kamailio.log")
