"""The socket in a node's data directory through which ``ledgerctl erase`` reaches the vault that the node has open.

It is no route of the API, because only the owner of the node's files may erase. The command sends a line of JSON, and
the node answers with the report, or closes the connection.

Source: docs/operate/privacy.md, "Erase personal data".
"""

import asyncio
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path
from typing import Final

from ledger.errors import LedgerError, StoreError
from ledger.storage.durable_files import store_error_of
from ledgerd.base.runtime.control_socket import listening, socket_address
from ledgerd.base.runtime.logs import get_log

ERASURE_SOCKET: Final = "erasure.sock"


@asynccontextmanager
async def serve_erasures(data: Path, erase: Callable[[bytes], Awaitable[bytes]]) -> AsyncIterator[None]:
    """Answer requests, one at a time, until the context ends. Logs a warning if the socket cannot be created."""
    erasing = asyncio.Lock()

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            try:
                request = await reader.readuntil()
                async with erasing:
                    writer.write(await erase(request))
                await writer.drain()
            except (LedgerError, OSError, EOFError) as error:
                # Its text might quote the person.
                get_log("vault").warning("erasure failed", error=type(error).__name__)

    async with AsyncExitStack() as stack:
        try:
            listener = stack.enter_context(listening(data, backlog=1, name=ERASURE_SOCKET))
        except OSError as error:
            get_log("vault").warning("erasure socket could not be created", where=str(data), reason=error.strerror)
        else:
            # The vault must stay open until an erasure that has begun is complete.
            stack.push_async_callback(erasing.acquire)
            # asyncio must not look up or delete the socket's address: it names a descriptor that is closed by now.
            server = await asyncio.start_unix_server(answer, sock=listener.dup(), cleanup_socket=False)
            stack.callback(server.close)
        yield


def request_erasure(data: Path, request: bytes) -> bytes | None:
    """Return the report of the node that runs in ``data``; None if none does. Raises StoreError."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
        try:
            with socket_address(data, ERASURE_SOCKET) as address:
                connection.connect(address)
            connection.sendall(request + b"\n")
            with connection.makefile("rb") as answer:
                report = answer.read()
        except FileNotFoundError, ConnectionRefusedError:
            return None
        except OSError as error:
            raise store_error_of(error, data / ERASURE_SOCKET) from error
    if not report:
        raise StoreError("the erasure was interrupted", where=str(data), hint="Check the node's log, and erase again")
    return report
