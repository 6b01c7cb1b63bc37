"""Sends RADIUS accounting requests with FreeRADIUS' client."""

import asyncio
import time
from datetime import UTC, datetime

SECRET = "testing123"
NOW_S = time.time()


async def radclient(
    port: int, attributes: str, secret: str = SECRET, *options: str, wait_s: int = 30
) -> tuple[int, str]:
    """Send one request as FreeRADIUS' client; return its exit status and what it says.

    wait_s: for the response; short where none is expected.
    """
    command = ("radclient", "-x", "-r", "1", "-t", str(wait_s), *options, f"127.0.0.1:{port}", "acct", secret)
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe, stderr=asyncio.subprocess.STDOUT)
    output, _ = await process.communicate(attributes.encode())
    return process.returncode or 0, output.decode()


def stop(call_id: str, **more: str) -> str:
    """Return the Stop of a Cisco gateway, for a call of 40 s that ended five seconds ago."""

    def clock(ago_s: int) -> str:
        return datetime.fromtimestamp(NOW_S - ago_s, UTC).strftime("%H:%M:%S.000 UTC %a %b %d %Y")

    found = {
        "Acct-Status-Type": "Stop",
        "Acct-Session-Id": f'"{call_id}-session"',
        "Calling-Station-Id": '"+442079460101"',
        "Called-Station-Id": '"+12125550142"',
        "Cisco-AVPair": f'"call-id={call_id}"',
        "h323-setup-time": f'"h323-setup-time=*{clock(50)}"',
        "h323-connect-time": f'"h323-connect-time={clock(45)}"',
        "h323-disconnect-time": f'"h323-disconnect-time={clock(5)}"',
        "h323-disconnect-cause": '"h323-disconnect-cause=10"',
        "h323-call-origin": '"h323-call-origin=answer"',
        "Acct-Session-Time": "40",
    }
    return ", ".join(
        f"{name} = {value}" for name, value in (found | {k.replace("_", "-"): v for k, v in more.items()}).items()
    )
