"""Holds the checks that pages have open: each has a temporary directory and a process.

A process of its own can be cancelled at any point, and returns all its memory.
"""

import asyncio
import os
import re
import secrets
import shutil
import tempfile
import time
from collections.abc import AsyncIterable
from pathlib import Path
from typing import Final

import msgspec

from ledgerd.base.http.errors import ApiError, NotFound, Overloaded, TooLarge
from ledgerd.base.runtime.process_channel import ChildProcess
from ledgerd.file_checks.verdict.choices import Choices
from ledgerd.file_checks.web.messages import Outcome, Reply, Request, RunCheck

CHECKS_MAX: Final = 8
RUNNING_MAX: Final = 2
"""Further checks wait for their turn."""
FILES_MAX: Final = 100
NAME_BYTES_MAX: Final = 200
IDLE_MINUTES: Final = 3
"""A check is deleted after this long without a request, in case its page could not say that it was closed.

An open page sends a request every 30 seconds; in a background tab, browsers reduce that to one a minute.
"""
RUN_MINUTES_MAX: Final = 30
FILES_DIRECTORY: Final = "files"
PACKAGE_FILE: Final = "dispute.zip"
_STOPPED: Final = "The check stopped unexpectedly. The server may not have enough memory for these files."


class OpenCheck:
    """The files of one page, and the process that checks them.

    Attributes:
        step: what the check is doing; empty unless it is running.
        outcome: the latest ``Outcome`` as JSON.
        used_s: the time of the latest request, by the monotonic clock.
    """

    def __init__(self, bytes_max: int) -> None:
        """Create the directory and start the process. Raises OSError."""
        self.step = ""
        self.outcome = msgspec.Raw(b"null")
        self.used_s = time.monotonic()
        self.directory = Path(tempfile.mkdtemp(prefix="ledger-settle-web-"))
        self._files: dict[str, list[str]] = {}
        self._bytes_max = bytes_max
        self._bytes = 0
        self._turn = asyncio.Lock()
        self._run: asyncio.Task[None] | None = None
        try:
            (self.directory / FILES_DIRECTORY).mkdir()
            self._worker = ChildProcess("ledgerd.file_checks.web.worker")
            self._worker.send(os.fsencode(self.directory))
        except OSError:
            shutil.rmtree(self.directory, ignore_errors=True)
            raise

    @property
    def has_stopped(self) -> bool:
        """Return whether the process has ended."""
        return self._worker.process.poll() is not None

    async def add_file(self, role: str, name: str, size: int, chunks: AsyncIterable[bytes]) -> None:
        """Store an uploaded file of ``size`` bytes. Raises ApiError."""
        async with self._turn:
            taken = [name for names in self._files.values() for name in names]
            if len(taken) >= FILES_MAX:
                raise TooLarge(f"A check is limited to {FILES_MAX} files")
            if self._bytes + size > self._bytes_max:
                raise TooLarge(f"The files in a check must not exceed {self._bytes_max >> 20:,} MB in total")
            path = self.directory / FILES_DIRECTORY / choose_file_name(name, taken)
            try:
                with path.open("wb") as file:
                    async for chunk in chunks:
                        self.used_s = time.monotonic()
                        file.write(chunk)
            except OSError as error:
                path.unlink(missing_ok=True)
                raise ApiError(f"The server could not store {path.name}: {error.strerror}") from None
            self._bytes += size
            self._files.setdefault(role, []).append(path.name)

    def start(self, choices: Choices, running: asyncio.Semaphore) -> None:
        """Begin to check the files. Raises ApiError if a check is running, or if files are missing."""
        roles = self._files.keys()
        if not (roles >= {"invoice", "ours", "price"} or roles - {"price"} == {"ours", "theirs"}):
            raise ApiError("Add your calls, plus either the supplier's calls or an invoice and a rate deck")
        if self.step:
            raise ApiError("The check is still running")
        self.step = "Waiting for other checks to finish"
        self._run = asyncio.create_task(self._check(RunCheck(self._files, choices), running))

    async def _check(self, request: RunCheck, running: asyncio.Semaphore) -> None:
        try:
            async with running, asyncio.timeout(RUN_MINUTES_MAX * 60):
                self.step = "Reading the files"
                self.outcome = await self.ask(request)
        except TimeoutError:
            self._worker.process.kill()
            self._refuse(f"The check was stopped after {RUN_MINUTES_MAX} minutes. Try a shorter period.")
        except ApiError as error:
            self._refuse(error.what)
        finally:
            self.step = ""

    def _refuse(self, reason: str) -> None:
        self.outcome = msgspec.Raw(msgspec.json.encode(Outcome(refusal=reason)))

    async def ask(self, request: Request) -> msgspec.Raw:
        """Return the process's result for a request. Raises ApiError."""
        async with self._turn:
            reply = await asyncio.to_thread(self._exchange, request)
        if reply.refusal:
            raise ApiError(reply.refusal)
        return reply.result

    def _exchange(self, request: Request) -> Reply:
        try:
            self._worker.send(msgspec.json.encode(request))
            while (reply := msgspec.json.decode(bytes(self._worker.receive()), type=Reply)).step:
                self.step = reply.step
        except EOFError, OSError:
            return Reply(refusal=_STOPPED)
        return reply

    def close(self) -> None:
        """End the process and delete the files."""
        if self._run is not None:
            self._run.cancel()
        self._worker.close()
        shutil.rmtree(self.directory, ignore_errors=True)


class OpenChecks:
    """All open checks, by an id that only their page knows.

    Attributes:
        running: limits the checks that run at a time.
    """

    def __init__(self, bytes_max: int) -> None:
        """bytes_max: the limit for all files of one check."""
        self.bytes_max = bytes_max
        self.running = asyncio.Semaphore(RUNNING_MAX)
        self._checks: dict[str, OpenCheck] = {}

    def open(self) -> str:
        """Open a check and return its id. Raises Overloaded."""
        if len(self._checks) >= CHECKS_MAX:
            raise Overloaded(f"{CHECKS_MAX} checks are already open. Close another tab, or retry in a few minutes")
        check_id = secrets.token_urlsafe(24)
        try:
            self._checks[check_id] = OpenCheck(self.bytes_max)
        except OSError as error:
            raise Overloaded(f"The server could not start a check: {error.strerror}") from None
        return check_id

    def find(self, check_id: str) -> OpenCheck:
        """Return an open check. Raises NotFound."""
        if (check := self._checks.get(check_id)) is None:
            raise NotFound("The check has expired, and its files were deleted")
        check.used_s = time.monotonic()
        return check

    def close(self, check_id: str) -> None:
        """Delete a check if it is open."""
        if (check := self._checks.pop(check_id, None)) is not None:
            check.close()

    def close_unused(self, since_s: float) -> None:
        """Delete the checks without a request since a time on the monotonic clock."""
        for check_id in [key for key, check in self._checks.items() if check.used_s < since_s]:
            self.close(check_id)


def choose_file_name(name: str, taken: list[str]) -> str:
    """Return a name that is safe in a directory, differs from ``taken``, and still tells the user which file it is."""
    name = "".join(letter if letter.isprintable() else "_" for letter in re.split(r"[/\\]", name)[-1])
    name = name.lstrip(". ~-").encode()[-NAME_BYTES_MAX:].decode(errors="ignore") or "file"
    stem, dot, suffix = name.partition(".")
    names = (name if number == 1 else f"{stem} ({number}){dot}{suffix}" for number in range(1, len(taken) + 2))
    return next(name for name in names if name.casefold() not in map(str.casefold, taken))
