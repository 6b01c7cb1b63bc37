"""Worker processes that build records on the other cores while the agent commits earlier ones.

The agent starts them for a large backlog, and stops them when they have been idle for a while.
"""

from collections.abc import Sequence
from concurrent.futures import Future
from functools import cached_property

from ledgerd.agent.building.build_results import BuildResult
from ledgerd.agent.building.process_pool import ProcessPool
from ledgerd.agent.building.record_builder import BuilderCopy, RecordBuilder, RulesInForce
from ledgerd.agent.building.settings_copies import portable_adapters, serialize_settings
from ledgerd.agent.building.worker_process import BuildTask, decode_outcomes, encode_task
from ledgerd.agent.spool.frames import Frame


class WorkerPool(ProcessPool):
    """Worker processes that run a ``RecordBuilder``."""

    def __init__(self, maker: RecordBuilder, in_force: RulesInForce, count: int | None = None) -> None:
        """maker: is copied to each worker process. in_force: the chain's rules by which ``maker`` builds records."""
        super().__init__("ledgerd.agent.building.worker_process", lambda: serialize_settings(self.builder_copy), count)
        self._maker = maker
        self._in_force = in_force

    @cached_property
    def builder_copy(self) -> BuilderCopy:
        """The builder as a worker gets it."""
        settings = self._maker.settings
        portable = settings._replace(adapters=portable_adapters(settings.adapters))
        return BuilderCopy(self._maker.version, portable, self._in_force)

    def can_build(self, frames: Sequence[Frame]) -> bool:
        """Return whether the workers have the adapters for all of these documents."""
        return {frame.kind for frame in frames} <= self.builder_copy.settings.adapters.keys()

    def submit(self, frames: Sequence[Frame], now_ms: int) -> Future[list[BuildResult]]:
        """Have a worker run ``RecordBuilder.build_all``. Call it only if a worker is ready."""
        task = encode_task(BuildTask(now_ms, list(frames)))
        return self.run(task, decode_outcomes, lambda: self._maker.build_all(frames, now_ms))
