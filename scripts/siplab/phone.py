"""baresip as a caller: a phone that is not ours, with RTCP that is not ours."""

import asyncio
import shutil
import socket
from pathlib import Path

from siplab.places import LOOPBACK
from siplab.programs import Program

CALLER = "+442071838751"
TALK_S = 14.0
"""baresip sends RTCP every 5 s, and a MOS takes a round trip from both sides: two reports."""
KEY_INTERVAL_S = 0.24
QUIT_S = 60
"""Ends by itself after this, whatever happens to the lab."""

_CONFIG = """\
sip_listen {host}:{port}
net_interface {host}
audio_player aufile,/dev/null
audio_source ausine,440
ausrc_srate 48000
ausrc_channels 2
audio_alert aufile,/dev/null
module_path {modules}
module g711.so
module ausine.so
module aufile.so
module_app account.so
module_app menu.so
rtp_ports 32000-32700
"""


def is_installed() -> bool:
    """Whether Debian's baresip-core is here with the modules the lab loads."""
    return shutil.which("baresip") is not None and _modules() is not None


def _modules() -> Path | None:
    for folder in (Path("/usr/lib/baresip/modules"), *Path("/usr/lib").glob("*/baresip/modules")):
        if (folder / "ausine.so").exists():
            return folder
    return None


def base_config(host: str, port: int = 0) -> str:
    """Return the configuration of a baresip that sends a tone as G.711."""
    return _CONFIG.format(modules=_modules(), host=host, port=port)


async def start_baresip(
    folder: Path,
    proxy: tuple[str, int],
    callee: str,
    *,
    domain: str = "lab.test",
    host: str = LOOPBACK,
    console_port: int = 0,
) -> Program:
    """Start baresip; it calls ``callee`` at ``domain`` through ``proxy``, and sends a tone as G.711 A-law.

    host: its own address. console_port: if set, the port on loopback for ``press_keys``.
    """
    home = folder / "baresip"
    home.mkdir(exist_ok=True)
    console = f"cons_listen {LOOPBACK}:{console_port}\nmodule cons.so\n" if console_port else ""
    (home / "config").write_text(base_config(host) + console)
    account = f'<sip:{CALLER}@lab.test>;regint=0;outbound="sip:{proxy[0]}:{proxy[1]}";audio_codecs=PCMA/8000/1'
    (home / "accounts").write_text(account + "\n")
    (home / "contacts").touch()
    dial = f"/dial sip:{callee}@{domain}"
    return await Program.start("baresip", ["-f", str(home), "-e", dial, "-t", str(QUIT_S)], folder / "baresip.log")


async def press_keys(console_port: int, start_s: float, end_s: float) -> None:
    """Have baresip send key presses between two times, in seconds from now."""
    await asyncio.sleep(start_s)
    with socket.socket(type=socket.SOCK_DGRAM) as console:
        for key in range(int((end_s - start_s) / KEY_INTERVAL_S)):
            console.sendto(b"%d" % (key % 10), (LOOPBACK, console_port))
            await asyncio.sleep(KEY_INTERVAL_S)
