"""baresip as a softphone that a test answers and hangs up."""

import asyncio
import json
from contextlib import asynccontextmanager

from tests.kits.waiting import until

from siplab.phone import base_config  # isort: skip - see proxy_kit
from siplab.programs import Program, free_udp_port  # isort: skip

HOST = "127.0.0.1"
QUIT_S = 1_800


class Softphone:
    """Its `address` is host and port. `has_call` is true from the INVITE until the call's end."""

    def __init__(self, address, writer):
        self.address = address
        self.has_call = False
        self._writer = writer

    def command(self, name):
        message = json.dumps({"command": name}).encode()
        self._writer.write(b"%d:%s," % (len(message), message))

    async def read_events(self, reader):
        while True:
            size = int((await reader.readuntil(b":"))[:-1])
            kind = json.loads((await reader.readexactly(size + 1))[:-1]).get("type")
            self.has_call = {"CALL_INCOMING": True, "CALL_CLOSED": False}.get(kind, self.has_call)


@asynccontextmanager
async def running_softphone(home, users):
    """Run baresip with an account for each user name."""
    # baresip also listens on the port after its own, for TLS.
    control, port, _ = sorted(free_udp_port() for _ in range(3))
    home.mkdir()
    (home / "config").write_text(
        base_config(HOST, port) + f"ctrl_tcp_listen {HOST}:{control}\nmodule_app ctrl_tcp.so\n"
    )
    (home / "accounts").write_text("".join(f"<sip:{user}@{HOST}>;regint=0\n" for user in users))
    program = await Program.start("baresip", ["-f", str(home), "-t", str(QUIT_S)], home / "baresip.log")
    try:
        await until(lambda: "baresip is ready" in program.output())
        reader, writer = await asyncio.open_connection(HOST, control)
        phone = Softphone(f"{HOST}:{port}", writer)
        reading = asyncio.create_task(phone.read_events(reader))
        try:
            yield phone
        finally:
            reading.cancel()
            writer.close()
    finally:
        await program.stop()
