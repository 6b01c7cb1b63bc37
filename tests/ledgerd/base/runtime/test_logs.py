"""Every line on standard error is one log event, including those from libraries."""

import asyncio
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from ledgerd.base.runtime.logs import run_in_background

PROGRAM = """
import logging
from ledgerd.base.runtime.logs import get_log, set_up_logs
set_up_logs({level!r}, "json")
get_log("part").info("an event", number=1)
logging.getLogger("aiohttp.server").info("not worth a line")
try:
    1 / 0
except ZeroDivisionError:
    logging.getLogger("aiohttp.server").exception("Error handling %s", "request")
"""


def lines(level: str) -> list[dict]:
    """Return what a program that logs at ``level`` says."""
    command = [sys.executable, "-c", PROGRAM.format(level=level)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
    return [json.loads(line) for line in done.stderr.splitlines()]


def test_library_log_message_becomes_one_event_with_its_traceback() -> None:
    own, library = lines("info")
    assert (own["event"], own["part"], own["number"], own["level"]) == ("an event", "part", 1, "info")
    assert (library["event"], library["part"], library["logger"]) == ("library warning", "library", "aiohttp.server")
    assert (library["message"], library["level"]) == ("Error handling request", "error")
    assert "ZeroDivisionError" in library["exception"]


@pytest.mark.slow
def test_unwritable_log_does_not_stop_the_program() -> None:
    """A full disk, or a pipe whose reader has ended, must not stop the node."""
    reader, pipe = os.pipe()
    os.close(reader)
    command = [sys.executable, "-c", PROGRAM.format(level="info") + "print('goes on')"]
    with os.fdopen(pipe, "wb") as nobody, Path("/dev/full").open("wb") as full:
        for log in (nobody, full):
            done = subprocess.run(command, stdout=subprocess.PIPE, stderr=log, timeout=60, check=False)
            assert (done.returncode, done.stdout) == (0, b"goes on\n")


NOT_HTTP = """
import asyncio, socket
from aiohttp import web
from ledgerd.base.runtime.logs import get_log, set_up_logs
set_up_logs({level!r}, "json")
async def serve():
    runner = web.AppRunner(web.Application(), access_log=None)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    reader, writer = await asyncio.open_connection(*runner.addresses[0])
    writer.write(b"GET / HTTP/1.1\\r\\nno header at all\\r\\n\\r\\n")
    print((await reader.readline()).decode())
    writer.close()
    await runner.cleanup()
    get_log("test").info("done")
asyncio.run(serve())
"""


@pytest.mark.parametrize(("level", "events"), [("info", ["done"]), ("debug", ["not HTTP", "done"])])
def test_non_http_traffic_does_not_flood_the_log(level: str, events: list[str]) -> None:
    command = [sys.executable, "-c", NOT_HTTP.format(level=level)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
    assert done.stdout.startswith("HTTP/1.0 400")
    assert [json.loads(line)["event"] for line in done.stderr.splitlines()] == events


PRIVATE = """
import asyncio, sys, tempfile
from ledger.errors import FieldError, StoreError
from ledgerd.base.runtime.logs import get_log, set_up_logs
set_up_logs("info", {form!r})
log = get_log("part")
number = "+442071838750"
def first():
    {{}}[number]
def wrapped():
    try:
        first()
    except KeyError as error:
        raise FieldError("not a number", where="from", actual=number) from error
def disk():
    raise StoreError("no room", where="the spool") from OSError(28, "No space left", number)
for work in (first, wrapped, disk):
    try:
        work()
    except Exception as error:
        log.error("failed", exc_info=error)
async def lost():
    asyncio.get_running_loop().create_future().set_exception(ValueError(number))
asyncio.run(lost())
async def task():
    async def inside(argument):
        raise ValueError(argument)
    held = asyncio.create_task(inside(number))
    await asyncio.sleep(0)
    await asyncio.sleep(0)
asyncio.run(task())
import threading
thread = threading.Thread(target=first)
thread.start()
thread.join()
class Leaving:
    def __del__(self):
        raise ValueError(number)
Leaving()
raise LookupError(number)
"""


@pytest.mark.parametrize("form", ["json", "text"])
def test_exception_messages_are_not_logged(form: str) -> None:
    """The type and place of an error are logged, and its text only if it is about the program itself."""
    command = [sys.executable, "-c", PRIVATE.format(form=form)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (done.returncode, done.stdout) == (1, "")
    said = done.stderr
    assert "2071838750" not in said
    for word in (
        "KeyError",
        "ledger.errors.FieldError",
        "no room",
        "No space left",
        "ValueError",
        "in first",
        "a thread ended",
        "lost",
        "LookupError",
    ):
        assert word in said


async def test_background_task_failure_is_logged_at_once() -> None:
    """Nothing awaits such a task, so its error would otherwise appear only when the program ends."""

    async def fail() -> None:
        raise LookupError("+442071838750")

    with capture_logs() as logs:
        cancelled = run_in_background(asyncio.sleep(60))
        await asyncio.wait([run_in_background(fail())])
        cancelled.cancel()
        await asyncio.wait([cancelled])
    assert [(line["part"], line["event"]) for line in logs] == [("python", "a task ended")]


FULL = """
from ledgerd.base.runtime.logs import get_log, set_up_logs
set_up_logs("info", {form!r})
for number in range(1_000):
    get_log("driver").error("disk full, waiting for free space", number=number)
print("goes on", flush=True)
"""


@pytest.mark.parametrize("form", ["json", "text"])
def test_logging_to_a_full_disk_does_not_stop_the_program(form: str) -> None:
    """Logging that the disk is full must not end a program that waits for room."""
    command = [sys.executable, "-c", FULL.format(form=form)]
    with Path("/dev/full").open("w") as full:
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=full, text=True, timeout=60, check=False)
    assert done.stdout == "goes on\n"


def test_log_level_applies_to_own_and_library_events() -> None:
    assert [line["event"] for line in lines("error")] == ["library warning"]
