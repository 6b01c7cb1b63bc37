"""Opens a listening port, and closes it without abandoning the connections that it has just accepted."""

import asyncio
import errno
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

from ledger.errors import ConfigError
from p2p.addresses import ALL_INTERFACES

PRIVILEGED_PORT_ADVICE: Final = (
    "Only root may listen on a port below 1024. Listen on a higher one, such as 9090, and forward the port to it"
)
HANDOVER_TURNS: Final = 4
"""Turns of the event loop from ``accept`` to the transport, to ``connection_made``, and to the protocol's task."""


@contextmanager
def listen_errors(where: str, in_use_hint: str = "") -> Iterator[None]:
    """Turn an OSError into a ConfigError about listening; ``where``: the option and its address."""
    try:
        yield
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            hint = "Check whether this program is already running, or choose another port (0 picks a free one)"
            raise ConfigError("the port is in use", where=where, hint=in_use_hint or hint) from None
        hint = "Use one of this machine's addresses, or 0.0.0.0 for all of them"
        if error.errno == errno.EACCES:
            hint = f"{PRIVILEGED_PORT_ADVICE}. See docs/operate/service.md, Ports"
        raise ConfigError(f"cannot listen: {error.strerror}", where=where, hint=hint) from None


async def start_listening(
    make_protocol: Callable[[], asyncio.BaseProtocol], host: str, port: int, **options: Any
) -> asyncio.Server:
    """Listen on a TCP port, with the options of ``create_server``. Raises OSError.

    ``ALL_INTERFACES`` gets a socket for each of IPv4 and IPv6, as far as the system has them. A single socket for both
    would report IPv4 clients by IPv6 addresses, which no list of allowed senders contains.
    """
    loop = asyncio.get_running_loop()
    if host != ALL_INTERFACES:
        return await loop.create_server(make_protocol, host, port, **options)
    return await loop.create_server(make_protocol, "", port or _port_free_in_both_families(), **options)


def _port_free_in_both_families() -> int:
    """Return a free port, because each socket would choose a different one; 0 on a system without IPv6."""
    with suppress(OSError), socket.socket(socket.AF_INET6) as probe:
        probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        probe.bind(("::", 0))
        return int(probe.getsockname()[1])
    return 0


async def stop_listening(server: asyncio.Server) -> None:
    """Accept no more connections. Those already accepted reach their protocol, whose owner must close them.

    If ``Server.close`` is called between ``accept`` and the creation of the transport, asyncio neither serves nor
    closes the connection (CPython issue 109564), and the client waits until the garbage collector runs.
    """
    loop = asyncio.get_running_loop()
    try:
        for listener in server.sockets:
            loop.remove_reader(listener.fileno())
        for _ in range(HANDOVER_TURNS):
            await asyncio.sleep(0)
    finally:
        server.close()
