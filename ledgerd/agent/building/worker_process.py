"""A worker process, which builds records for the agent that started it.

Standard input is a socket. The agent first sends the record builder (``serialize_builder``), and the worker answers
READY. Then it answers each ``BuildTask`` with build results. When the agent ends, the socket closes, and the worker
ends too.
"""

from __future__ import annotations

import copyreg
import gc
import io
import os
import pickle
import socket
import sys
from collections.abc import Mapping
from types import MappingProxyType
from typing import IO, Any, Final

import msgspec

from ledgerd.agent.building.build_results import BuildResult
from ledgerd.agent.building.record_builder import RecordBuilder, RulesInForce, compile_chain_rules
from ledgerd.agent.spool.frames import Frame
from ledgerd.runtime.process_channel import Channel

READY: Final = b""
"""The worker's answer to the first message: it is ready for tasks."""
GC_OBJECTS: Final = 50_000
"""How many new objects start Python's garbage collector. It can run rarely: building creates no reference cycles."""


class BuildTask(msgspec.Struct, array_like=True, gc=False):
    """Documents from which a worker builds records."""

    now_ms: int
    frames: list[Frame]


encode_task: Final = msgspec.msgpack.Encoder().encode
decode_outcomes: Final = msgspec.msgpack.Decoder(list[BuildResult]).decode
_decode_task: Final = msgspec.msgpack.Decoder(BuildTask).decode


class _Pickler(pickle.Pickler):
    """A pickler that also supports the read-only mappings in adapter settings."""

    def __init__(self, file: IO[bytes]) -> None:
        super().__init__(file)
        self.dispatch_table = {
            **copyreg.dispatch_table,
            MappingProxyType: lambda found: (_restore_read_only, (dict(found),)),
        }


def _restore_read_only(found: dict[Any, Any]) -> Mapping[Any, Any]:
    return MappingProxyType(found)


def serialize_builder(maker: RecordBuilder, in_force: RulesInForce) -> tuple[bytes, frozenset[int]]:
    """Serialize a record builder and its rules for a worker process; the bytes contain the member's secret.

    Also returns for which kinds of documents the worker will have an adapter: some adapters cannot be serialized.
    """
    # The adapters are sent, and not their options, because a mapping file may have changed since the agent read it. If
    # an adapter cannot be sent, the agent builds its documents itself.
    adapters = {kind: adapter for kind, adapter in maker.settings.adapters.items() if _try_pickle(adapter) is not None}
    packed = _try_pickle((maker.settings._replace(adapters=adapters), in_force))
    assert packed is not None
    return packed, frozenset(adapters)


def _try_pickle(value: object) -> bytes | None:
    output = io.BytesIO()
    try:
        _Pickler(output).dump(value)
    except (pickle.PicklingError, AttributeError, TypeError):
        return None
    return output.getvalue()


def deserialize_builder(data: bytes | memoryview) -> RecordBuilder:
    """Return the record builder that ``serialize_builder`` serialized.

    Never use it for data from anywhere else: such data could run any code.
    """
    settings, in_force = pickle.loads(data)  # noqa: S301 - of the process that started this one
    return RecordBuilder(chain=compile_chain_rules(in_force), **settings._asdict())


def serve(agent: Channel) -> None:
    """Answer the agent's tasks until the connection ends, then raise EOFError or OSError."""
    maker = deserialize_builder(agent.receive())
    agent.send(READY)
    while True:
        task = _decode_task(agent.receive())
        agent.send(encode_task(maker.build_all(task.frames, task.now_ms)))


def main() -> None:
    """Run the worker until its agent closes the connection."""
    gc.freeze()
    gc.set_threshold(GC_OBJECTS)
    status = 0
    try:
        serve(Channel(socket.socket(fileno=os.dup(0))))
    except (EOFError, OSError):
        pass
    except Exception as error:  # noqa: BLE001 - a traceback might quote a document; this line is what to report
        print(f"ledger-agent: worker failed: {type(error).__name__}", file=sys.stderr, flush=True)  # noqa: T201
        status = 1
    os._exit(status)


if __name__ == "__main__":
    main()
