"""An HTTP server in a process that may open few files, as a shell or a container starts it."""

import asyncio
import sys
from contextlib import suppress
from subprocess import PIPE

from tests.kits.project_files import ROOT

FILES = 160
SERVER = f"""
import asyncio, resource, sys
resource.setrlimit(resource.RLIMIT_NOFILE, ({FILES}, {FILES}))
from ledgerd.base.http.http_server import HttpServer
from tests.ledgerd.base.http.echo import Echo

async def main():
    server = HttpServer(Echo())
    print(await server.start("127.0.0.1", 0), flush=True)
    await asyncio.to_thread(sys.stdin.read)

asyncio.run(main())
"""


async def test_server_recovers_from_more_connections_than_the_file_limit() -> None:
    """Each further connection logged a traceback, and nobody got through for ten seconds after all were closed."""
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", SERVER, cwd=ROOT, stdin=PIPE, stdout=PIPE, stderr=PIPE
    )
    assert process.stdout is not None
    port = int(await process.stdout.readline())

    async def connect(request: bytes) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(request)
        return reader, writer

    others = await asyncio.gather(*(connect(b"POST / HT") for _ in range(FILES + 20)))
    for _, writer in others:
        writer.close()
    answer = b""
    async with asyncio.timeout(5):
        # The server may still have to notice that the others are gone, and then closes this one at once.
        while not answer:
            reader, writer = await connect(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\nhi")
            with suppress(ConnectionError):
                answer = await reader.read(1_000)
            writer.close()
    assert answer.startswith(b"HTTP/1.1 200")
    assert answer.endswith(b"hi")
    _, errors = await process.communicate(b"")
    assert errors == b""
