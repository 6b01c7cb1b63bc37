"""A worker process, which prepares calls for the router that started it."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from ledgerd.agent.building.process_pool import serve_tasks
from ledgerd.agent.building.settings_copies import deserialize_settings
from ledgerd.agent.routing.preparation import PreparationTask, Preparer


def start_preparing(plan: memoryview) -> Callable[[memoryview], bytes]:
    """Return the function that answers tasks, given a serialized ``WorkPlan``."""
    preparer, decode = Preparer(deserialize_settings(plan)), msgspec.msgpack.Decoder(PreparationTask).decode
    return lambda task: msgspec.msgpack.encode(preparer.prepare(decode(task)))


if __name__ == "__main__":
    serve_tasks(start_preparing)
