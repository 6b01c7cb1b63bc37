"""Reloads the configuration on SIGHUP, and files such as tokens as soon as they change.

Source: docs/reference/configuration.md, "Change options without a restart".
"""

import asyncio
import signal
import sys
from collections.abc import Callable
from dataclasses import fields
from typing import Final

from ledger.errors import ConfigError
from ledgerd.base.runtime.failed_jobs import FailedJobs
from ledgerd.base.runtime.keyfile import ReloadableFile
from ledgerd.base.runtime.logs import get_log, set_up_logs
from ledgerd.setup.config.options import AgentConfig, NodeConfig

CHECK_INTERVAL_S: Final = 1.0
"""Time between two checks whether a file has changed."""


class ConfigReloader[C: (NodeConfig, AgentConfig)]:
    """Reads the configuration again on SIGHUP, and applies the options that can change while a program runs."""

    def __init__(self, config: C, reread: Callable[[], C] | None) -> None:
        """config: the present configuration. reread: reads it again; None if it cannot change."""
        self._config: C = config
        self._reread: Callable[[], C] = reread or (lambda: config)
        self._had_terminal = sys.stderr.isatty()

    def reload_on_sighup(self, stop: Callable[[], None], apply: Callable[[C], None] = lambda _config: None) -> None:
        """Reload the configuration on each SIGHUP from now on.

        apply: applies the reloadable options of the new configuration; a log message says which other changes need a
        restart. stop: called instead of ``apply`` if SIGHUP came because the program's terminal was closed.
        """

        def on_hangup() -> None:
            if self._had_terminal and not sys.stderr.isatty():
                stop()
            else:
                self._reload(apply)

        asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, on_hangup)

    def _reload(self, apply: Callable[[C], None]) -> None:
        try:
            fresh = self._reread()
            apply(fresh)
        except ConfigError as error:
            get_log("reload").error("configuration reload failed", error=error.sentence())
            return
        set_up_logs(fresh.log_level, fresh.log_format)
        fixed = [each.name for each in fields(fresh) if not each.metadata["reloadable"]]
        waiting = [name for name in fixed if getattr(fresh, name) != getattr(self._config, name)]
        log = get_log("reload")
        if waiting:
            log.warning("configuration reloaded, some options need a restart", options=", ".join(waiting))
        else:
            log.info("configuration reloaded")


async def watch_file[T](
    file: ReloadableFile[T], name: str, failed_jobs: FailedJobs, apply: Callable[[T], None] = lambda _value: None
) -> None:
    """Read a file again whenever it changes, and pass its contents to ``apply``. name: its name in the log."""
    log = get_log("tokens")
    job = f"reloading the {name}"
    while True:
        await asyncio.sleep(CHECK_INTERVAL_S)
        # An invalid file raises its error only once, so a turn without an error is not yet a success.
        try:
            if await asyncio.to_thread(file.refresh):
                apply(file.value)
                failed_jobs.clear(job)
                log.info("file reloaded", what=name, file=str(file.path))
        except ConfigError as error:
            log.warning("file reload failed, keeping previous contents", what=name, error=error.sentence())
            failed_jobs.fail(job, error)
