"""Runs a node's call service, which verifies calls for SIP proxies, in a process of its own (option ``calls-api``).

A proxy waits 50 ms for an answer, and a node that accepts records may be busy for longer. Standard input is a socket to
the node, so this process always ends with the node.

Source: docs/adr/0040.
"""

import asyncio
import os
import socket
import ssl
import time
from contextlib import AsyncExitStack
from typing import Final

from ledgerd.base.http.certificates import read_certificate
from ledgerd.base.http.http_server import HttpServer
from ledgerd.base.http.server_tls import API_OPTION, ServerTls
from ledgerd.base.runtime.keyfile import ReloadableFile, key_from_process, read_tokens
from ledgerd.base.runtime.keys import passphrases
from ledgerd.base.runtime.listeners import listen_errors
from ledgerd.base.runtime.logs import run_in_background, set_up_logs
from ledgerd.base.runtime.python_process import run_main
from ledgerd.call_verification.messages import DirectPort
from ledgerd.call_verification.service.call_options import CallOptions
from ledgerd.call_verification.service.call_service import CallService
from ledgerd.call_verification.service.direct_connections import DirectConnections
from ledgerd.call_verification.service.rpc import LocalObjects, RemoteObjects
from ledgerd.node.api.calls.call_endpoints import CallEndpoints
from ledgerd.setup.config.options import Address
from ledgerd.setup.config.reloading import watch_file
from p2p.peer_scores import PeerId

SAMPLE_S: Final = 0.01
"""Interval at which the delay of this process is measured. Shorter delays do not matter to a proxy."""
OFFER_S: Final = 1.0
STOP_S: Final = 1.0
"""Time for open requests to end."""


class CallProcess:
    """Runs the call service in this process; the node starts and configures it by calling these methods.

    Attributes:
        node: the connection to the node. Over it, each process calls methods of objects in the other.
    """

    def __init__(self) -> None:
        self.node = RemoteObjects(LocalObjects(self), self._end)
        self._ended = asyncio.Event()
        self._stack = AsyncExitStack()
        self._service: CallService | None = None
        self._options: CallOptions | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    async def run(self, ours: socket.socket) -> int:
        """Execute the commands that the node sends over a socket, until the node or the call service ends; return 0."""
        await asyncio.get_running_loop().create_unix_connection(lambda: self.node, sock=ours)
        async with self._stack:
            await self._ended.wait()
        self.node.close()
        return 0

    def _end(self) -> None:
        self._ended.set()

    def start(self, chain_id: bytes, key: bytes, options: CallOptions, known_passphrases: list[bytes]) -> None:
        """Create the call service, which then receives updates from the node. ``serve`` opens it to proxies.

        key: the node key, from ``key_for_process``. known_passphrases: those of the STIR key and the TLS key.
        """
        passphrases.remember(*known_passphrases)
        passphrases.stop_prompting()
        self.set_log_options(options.log_level, options.log_format)
        self._options = options
        service = self._service = CallService(chain_id, key_from_process(key), self.node)
        messenger = service.messenger
        service.view.connections = DirectConnections(
            messenger.make_connection_proof, messenger.verify_connection_proof, messenger.receive
        )
        messenger.on_direct = self._connect
        self.node.own = service.objects
        service.objects.add(self)

    def set_log_options(self, level: str, form: str) -> None:
        """Use another level and format for logs."""
        set_up_logs(level, form)

    async def serve(self, port: int) -> int:
        """Serve proxies and other nodes' call services; return the port for proxies. Raises ConfigError.

        port: the port that an earlier process used for proxies; 0 if this is the first.
        """
        service = self._service
        options = self._options
        assert service is not None
        assert options is not None
        assert options.calls_api is not None
        connections = service.view.connections
        assert connections is not None
        running = run_in_background(service.run())
        # Without it, the process ends, and the node starts another one.
        running.add_done_callback(lambda _task: self._end())
        self._stack.callback(running.cancel)
        await service.set_up(self._stack, options)
        tokens = ReloadableFile(options.tokens, read_tokens) if options.tokens else None
        endpoints = CallEndpoints.of_service(service, tokens.value if tokens is not None else [])
        service.objects.add(endpoints)
        if tokens is not None:
            self._stack.callback(
                run_in_background(
                    watch_file(tokens, "tokens of proxies", service.failed_jobs, endpoints.set_tokens)
                ).cancel
            )
        server = CallServer(endpoints)
        listen = Address(options.calls_api.host, port or options.calls_api.port)
        with listen_errors(f"--calls-api {listen}"):
            port = await server.start(listen.host, listen.port, self._open_tls(service, options))
        self._stack.push_async_callback(server.close, STOP_S)
        listen = options.calls_listen or Address(options.listen.host, 0)
        self._stack.callback(connections.close)
        with listen_errors(f"--calls-listen {listen}"):
            offer = DirectPort(await connections.listen(listen.host, listen.port))
        self._stack.callback(run_in_background(self._send_port_to_nodes(service, connections, offer)).cancel)
        return port

    def _open_tls(self, service: CallService, options: CallOptions) -> ssl.SSLContext | None:
        """Return the context for ``calls_api``, which follows the certificate's file. Raises ConfigError."""
        key = options.api_tls_key
        if not options.calls_api_has_tls or options.api_tls_certificate is None or key is None:
            return None
        file = ReloadableFile(options.api_tls_certificate, lambda path: read_certificate(path, key))
        tls = ServerTls(API_OPTION, file.value)
        watching = watch_file(file, "certificate of calls_api", service.failed_jobs, tls.renew)
        self._stack.callback(run_in_background(watching).cancel)
        return tls.context

    async def _send_port_to_nodes(
        self, service: CallService, connections: DirectConnections, offer: DirectPort
    ) -> None:
        """Tell other nodes the port for direct connections between call services, until they have connected."""
        while True:
            for peer_id in connections.take_due_offers(time.monotonic()):
                service.messenger.send_to_node(peer_id, offer)
            await asyncio.sleep(OFFER_S)

    def _connect(self, peer_id: PeerId, port: int) -> None:
        assert self._service is not None
        assert self._service.view.connections is not None
        task = run_in_background(self._service.view.connections.connect(peer_id, port))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)


class CallServer(HttpServer):
    """The HTTP server for proxies, which also reports connections and delays to ``ProxyMonitor``."""

    def __init__(self, endpoints: CallEndpoints) -> None:
        super().__init__(endpoints, endpoints.proxies.add_refused_connection)
        self._endpoints = endpoints
        self._sampling: asyncio.Task[None] | None = None

    async def start(self, host: str, port: int, tls: ssl.SSLContext | None = None) -> int:
        """Listen for proxies, and start measuring delays; return the port."""
        port = await super().start(host, port, tls)
        if self.listener is not None:
            self._endpoints.proxies.set_listening_sockets(self.listener.sockets)
        self._sampling = run_in_background(self._measure_event_loop_delay())
        return port

    async def close(self, timeout_s: float) -> None:
        """Stop measuring delays, finish open requests within ``timeout_s``, and close all connections."""
        if self._sampling is not None:
            self._sampling.cancel()
        await super().close(timeout_s)

    async def _measure_event_loop_delay(self) -> None:
        """Measure how late the event loop of this process runs, until cancelled."""
        while True:
            due_s = time.monotonic() + SAMPLE_S
            await asyncio.sleep(SAMPLE_S)
            self._endpoints.add_timer_lateness(max(0.0, time.monotonic() - due_s))


def main() -> None:
    """Run the call service for the node that has started this process, until that node ends."""
    run_main(CallProcess().run(socket.socket(fileno=os.dup(0))))
    os._exit(0)


if __name__ == "__main__":
    main()
