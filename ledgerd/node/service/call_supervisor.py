"""Starts the process with a node's call service, and restarts it if it ends or hangs.

A new process knows nothing about earlier calls. So for a minute, it tells no other carrier that a call is forged.

Source: docs/adr/0040.
"""

import asyncio
import subprocess
from typing import Final

import msgspec

from ledger.errors import ConfigError, LedgerError
from ledgerd.base.http.errors import ServiceDown
from ledgerd.base.runtime.keyfile import key_for_process
from ledgerd.base.runtime.keys.passphrases import known_passphrases
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.process_channel import start_with_socket
from ledgerd.base.runtime.tasks import wait_for_event
from ledgerd.call_verification.service.call_options import CallOptions
from ledgerd.call_verification.service.call_service import CallService
from ledgerd.call_verification.service.rpc import LocalObjects, RemoteObjects
from ledgerd.node.core.call_client import UPDATE_S, CallClient
from ledgerd.node.service.call_process import CallProcess
from ledgerd.setup.config.options import Address, NodeConfig

START_S: Final = 60.0
STOP_S: Final = 5.0
RESTART_S: Final = 1.0
SILENT_UPDATES_MAX: Final = 120
"""If the process sends no report during so many updates from the node, it counts as hanging.

Updates are counted, not seconds, because the node itself may have been paused.
"""


class CallSupervisor:
    """Starts and restarts the process that runs a node's call service; the node reaches the service by ``client``."""

    def __init__(self, client: CallClient, chain_id: bytes, config: NodeConfig) -> None:
        self._client = client
        self._chain_id = chain_id
        self._options = CallOptions.from_config(config)
        self._port = 0
        self._process: subprocess.Popen[bytes] | None = None
        self._remote: RemoteObjects | None = None
        self._ended = asyncio.Event()
        self._is_closed = False
        self._log = get_log("calls")

    @property
    def address(self) -> Address:
        """Return the address at which proxies reach the call service."""
        assert self._options.calls_api is not None
        return Address(self._options.calls_api.host, self._port)

    async def start(self) -> None:
        """Start the process. Raises ConfigError if it cannot serve proxies."""
        self._ended.clear()
        remote = self._remote = RemoteObjects(LocalObjects(self._client.actions), self._ended.set)
        try:
            self._process, ours = start_with_socket("ledgerd.node.service.call_process")
            await asyncio.get_running_loop().create_unix_connection(lambda: remote, sock=ours)
            if self._is_closed:
                remote.close()
            remote.notify(
                CallProcess.start,
                self._chain_id,
                key_for_process(self._client.node_key),
                self._options,
                known_passphrases(),
            )
            self._client.connect(remote)
            async with asyncio.timeout(START_S):
                self._port = await remote.request(CallProcess.serve, self._port)
        except BaseException as error:
            await self._stop()
            if isinstance(error, (TimeoutError, ServiceDown)):
                raise ConfigError("the call service process failed to start", where="--calls-api") from None
            raise

    async def run(self) -> None:
        """Restart the process if it ends or hangs, until cancelled or closed."""
        while not self._is_closed:
            await wait_for_event(self._ended, UPDATE_S)
            has_missed = self._remote is not None and self._remote.has_dropped
            is_hanging = has_missed or self._client.actions.silent_updates > SILENT_UPDATES_MAX
            if not self._is_closed and (self._ended.is_set() or is_hanging):
                self._log.error(
                    "process for calls has ended, restarting"
                    if not is_hanging
                    else "process for calls hangs, restarting"
                )
                await self._restart()

    async def _restart(self) -> None:
        await self._stop()
        await asyncio.sleep(RESTART_S)
        if self._is_closed:
            return
        try:
            await self.start()
        except (LedgerError, OSError) as error:
            if not self._is_closed:
                self._log.error("process for calls: start failed", reason=str(error))
            self._ended.set()

    async def close(self) -> None:
        """Stop the process. Until it ends, it no longer tells other carriers that calls are forged.

        Proxies can no longer announce their calls to the process, so genuine calls would look forged to it.
        """
        self._is_closed = True
        self._client.service.notify(CallService.stop_forgery_reports)
        self._ended.set()
        await self._stop()

    async def _stop(self) -> None:
        process = self._process
        self._process = None
        if self._remote is not None:
            self._remote.close()
        if process is None:
            return
        try:
            await asyncio.to_thread(process.wait, STOP_S)
        except subprocess.TimeoutExpired:
            process.kill()
            await asyncio.to_thread(process.wait)

    def set_log_options(self, config: NodeConfig) -> None:
        """Use the log options of another configuration, also after a restart."""
        self._options = msgspec.structs.replace(self._options, log_level=config.log_level, log_format=config.log_format)
        self._client.service.notify(CallProcess.set_log_options, config.log_level, config.log_format)
