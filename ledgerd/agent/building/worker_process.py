"""A worker process, which builds records for the agent that started it."""

from collections.abc import Callable
from typing import Final

import msgspec

from ledgerd.agent.building.build_results import BuildResult
from ledgerd.agent.building.process_pool import serve_tasks
from ledgerd.agent.building.record_builder import RecordBuilder
from ledgerd.agent.building.settings_copies import deserialize_settings
from ledgerd.agent.spool.frames import Frame


class BuildTask(msgspec.Struct, array_like=True, gc=False):
    """Documents from which a worker builds records."""

    now_ms: int
    frames: list[Frame]


encode_task: Final = msgspec.msgpack.Encoder().encode
decode_outcomes: Final = msgspec.msgpack.Decoder(list[BuildResult]).decode
_decode_task: Final = msgspec.msgpack.Decoder(BuildTask).decode


def start_building(settings: memoryview) -> Callable[[memoryview], bytes]:
    """Return the function that answers tasks, given a serialized ``BuilderCopy``."""
    maker: RecordBuilder = deserialize_settings(settings).make_builder()

    def build(data: memoryview) -> bytes:
        task = _decode_task(data)
        return encode_task(maker.build_all(task.frames, task.now_ms))

    return build


if __name__ == "__main__":
    serve_tasks(start_building)
