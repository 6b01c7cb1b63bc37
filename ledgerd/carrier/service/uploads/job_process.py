"""Runs a job on files in a child process, which can be ended at any point and then returns all its memory."""

import asyncio
import os
import shutil
import socket
import sys
import tempfile
from collections.abc import AsyncGenerator, Callable, Iterable
from contextlib import closing
from pathlib import Path

import msgspec

from ledgerd.base.http.errors import ServiceDown
from ledgerd.base.runtime.process_channel import Channel, ChildProcess
from ledgerd.file_checks.verdict.progress import listen_to_progress


class Progress(msgspec.Struct, frozen=True, tag=True):
    """What a job is doing."""

    step: str
    percent: int | None = None
    """How much of this step is done; null if that is unknown."""


class _Result(msgspec.Struct, frozen=True, tag=True):
    value: msgspec.Raw


ShowProgress = Callable[[Progress], None]


async def run_in_process(module: str, folder: Path, job: object, show: ShowProgress) -> AsyncGenerator[msgspec.Raw]:
    """Yield the results of a module that calls ``serve_job``, in MessagePack. Raises ServiceDown if it stops early."""
    decode = msgspec.msgpack.Decoder(Progress | _Result | None).decode
    try:
        with closing(ChildProcess(module)) as process:
            process.send(os.fsencode(folder))
            await asyncio.to_thread(process.send, msgspec.json.encode(job))
            while (message := decode(bytes(await asyncio.to_thread(process.receive)))) is not None:
                if isinstance(message, Progress):
                    show(message)
                else:
                    yield message.value
    except EOFError, OSError:
        hint = "The server may not have enough memory; see its log"
        raise ServiceDown("the file reader stopped unexpectedly", hint=hint) from None


def serve_job[T](kind: type[T], run: Callable[[T], Iterable[object]]) -> None:
    """Run the service's job in its directory, and send what it yields. Delete the files if the service is gone."""
    channel = Channel(socket.socket(fileno=sys.stdin.fileno()))
    folder = os.fsdecode(bytes(channel.receive()))

    def send(message: Progress | _Result | None) -> None:
        channel.send(msgspec.msgpack.encode(message))

    try:
        job = msgspec.json.decode(channel.receive(), type=kind)
        os.chdir(folder)
        tempfile.tempdir = folder
        with listen_to_progress(lambda step: send(Progress(step))):
            for value in run(job):
                send(value if isinstance(value, Progress) else _Result(msgspec.Raw(msgspec.msgpack.encode(value))))
        send(None)
        channel.receive()
    except EOFError, ConnectionError:
        shutil.rmtree(folder, ignore_errors=True)
