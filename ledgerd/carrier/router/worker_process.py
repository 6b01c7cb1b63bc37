"""A worker process, which prepares calls for the router that started it."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Final

import msgspec

from ledgerd.carrier.router.preparation import PreparationTask, Preparer, WorkPlan
from ledgerd.intake.agent.building.process_pool import serve_tasks
from ledgerd.intake.agent.building.settings_copies import deserialize_settings

NICENESS: Final = 5
"""The service has more work for each call than its workers, so it goes first when they compete for a core."""


def start_preparing(settings: memoryview) -> Callable[[memoryview], bytes]:
    """Return the function that answers tasks, given a serialized ``WorkPlan``."""
    plan: WorkPlan = deserialize_settings(settings)
    preparer = Preparer(plan, None if plan.pricing is None else plan.pricing.local_pricer())
    decode = msgspec.msgpack.Decoder(PreparationTask).decode
    return lambda task: msgspec.msgpack.encode(preparer.prepare(decode(task)))


if __name__ == "__main__":
    os.nice(NICENESS)
    serve_tasks(start_preparing)
