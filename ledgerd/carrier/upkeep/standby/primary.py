"""Serves the standby's requests on the primary's TLS port.

Source: docs/operate/availability.md.
"""

import asyncio
import hmac
from collections.abc import Callable, Generator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from hashlib import sha256
from itertools import islice
from pathlib import Path
from typing import Final

import msgspec
from aiohttp import hdrs, web
from msgspec.structs import replace

from ledger.errors import LedgerError
from ledger.storage.durable_files import locked
from ledgerd.backup.books_gap import open_books_gap, read_books_gap
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.carrier.installation.invitations.code import SECRET_BYTES
from ledgerd.carrier.upkeep.standby.changes import KEEP_ALIVE, Abort, Commit, encode_frame
from ledgerd.carrier.upkeep.standby.file_changes import CopiedFile, Copy, FileOpener
from ledgerd.carrier.upkeep.standby.large_databases import LargeDatabases
from ledgerd.carrier.upkeep.standby.link import PATH, StandbyLink, StandbyRequest, read_standby_link, write_link
from ledgerd.carrier.upkeep.standby.snapshot import Update, oldest_database_ms, stream_snapshot
from ledgerd.records.vault.vault import Vault

KEEP_ALIVE_S: Final = 5.0
SEND_TIMEOUT_S: Final = 30.0
"""A standby that stops reading must not keep the vaults frozen."""
REQUEST_TIMEOUT_S: Final = 600.0
REQUEST_BYTES_MAX: Final = 1 << 30
"""Enough for the inventory of 4 TB."""
BATCH_FRAMES: Final = 16


class Primary:
    """The primary's side of the link, from before its service starts until after it has stopped.

    Attributes:
        open_vaults: returns the vaults of the service; None while that is not running.
        large_databases: compares the settlement databases that would delay an update.
        on_retired: is called to stop the service.
        is_confirmed: whether the standby has shown, since this process started, that it has not taken over.
        is_retired: whether the standby has asked this process to stop its service.
        is_released: whether the standby that took over needs nothing more.
    """

    def __init__(self, home: Path, on_retired: Callable[[], None]) -> None:
        self.open_vaults: Callable[[], Sequence[Vault]] | None = None
        self.on_retired = on_retired
        self.is_confirmed = self.is_retired = self.is_released = False
        self.route = web.post(PATH, self._handle)
        self.large_databases = LargeDatabases(home)
        self._home = home
        self._opener = FileOpener(home)
        self._copies: dict[int, Copy] = {}
        """By sequence number, the copy that the standby has, and the one that was sent after it."""
        self._turn = asyncio.Lock()
        # A copy holds locks between its steps, so these run in one thread.
        self._thread = ThreadPoolExecutor(1, "standby")

    def close(self) -> None:
        """Release the thread and the files, after the service has stopped."""
        self._thread.shutdown()
        self.large_databases.close()
        self._opener.close()

    def may_serve(self) -> bool:
        """Return whether the standby is certainly not using this carrier's keys. Raises StoreError."""
        link = read_standby_link(self._home)
        self.is_retired = link is not None and link.is_retired
        return link is None or not link.sequence or (self.is_confirmed and not self.is_retired)

    def _authenticate(self, credential: bytes) -> StandbyLink:
        """Return the link, bound to the sender of a request. Raises HTTPForbidden."""
        link = read_standby_link(self._home)
        digest = sha256(credential).digest()
        if link is not None:
            has_code = hmac.compare_digest(link.code_hash, sha256(credential[:SECRET_BYTES]).digest())
            is_first_use = has_code and not link.credential_hash and now_ms() < link.expires_ms
            if is_first_use or hmac.compare_digest(link.credential_hash, digest):
                return replace(link, credential_hash=digest)
        raise web.HTTPForbidden

    async def _handle(self, http: web.Request) -> web.StreamResponse:
        try:
            credential = bytes.fromhex(http.headers.get(hdrs.AUTHORIZATION, "").removeprefix("Bearer "))
            self._authenticate(credential)
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                body = await http.content.readexactly(min(http.content_length or 0, REQUEST_BYTES_MAX))
            request = msgspec.msgpack.decode(body, type=StandbyRequest)
            link = await asyncio.to_thread(self._record, credential, request)
        except ValueError, msgspec.DecodeError, TimeoutError, EOFError, ConnectionError, web.RequestPayloadError:
            raise web.HTTPBadRequest from None
        except (LedgerError, OSError) as error:
            get_log("standby").warning("standby was not updated", reason=str(error))
            raise web.HTTPInternalServerError from None
        self.is_retired = link.is_retired
        if link.is_retired and self.open_vaults is not None:
            self.on_retired()
            raise web.HTTPServiceUnavailable
        if request.step != "copy":
            self.is_released = request.step == "exit"
            return web.Response()
        if link.is_outdated:
            raise web.HTTPConflict
        self.is_confirmed = True
        if self.open_vaults is None and not link.is_retired:
            raise web.HTTPServiceUnavailable
        async with self._turn:
            is_complete = not request.sequence or link.is_retired
            update = Update(self._copy_of(request), request.receiver, is_complete)
            return await self._send(http, self._frames(credential, update, self._vaults()))

    def _vaults(self) -> Sequence[Vault]:
        return () if self.open_vaults is None else self.open_vaults()

    def _record(self, credential: bytes, request: StandbyRequest) -> StandbyLink:
        """Store what a request says about the standby, before it is answered."""
        with locked(self._home):
            link = self._authenticate(credential)
            is_outdated = request.sequence > link.sequence
            if is_outdated and not link.is_outdated and read_books_gap(self._home) is None:
                # The directory was put back by other means than a restore, such as a disk snapshot.
                open_books_gap(self._home, link.copied_ms, now_ms())
            link = replace(
                link,
                copied_ms=request.copied_ms,
                database_ms=request.database_ms,
                # The clock may have been set back since.
                erased_ms=min(link.erased_ms, now_ms()),
                erased_database_ms=min(link.erased_database_ms, now_ms()),
                is_outdated=is_outdated,
                is_retired=link.is_retired or request.step != "copy",
                is_released=link.is_released or request.step == "exit",
            )
            write_link(self._home, link)
        return link

    def _copy_of(self, request: StandbyRequest) -> Copy:
        """Return what the standby has. Raises HTTPPreconditionRequired if it must send its inventory."""
        if request.inventory is not None:
            copy = {name: CopiedFile(digests) for name, digests in request.inventory.items()}
        elif request.sequence and request.sequence in self._copies:
            copy = self._copies[request.sequence]
        else:
            raise web.HTTPPreconditionRequired
        self._copies = {request.sequence: copy}
        return copy

    def _frames(self, credential: bytes, update: Update, vaults: Sequence[Vault]) -> Generator[bytes]:
        copied_ms = now_ms()
        try:
            after = yield from stream_snapshot(self._opener, self.large_databases, vaults, update)
            with locked(self._home):
                link = self._authenticate(credential)
                write_link(self._home, link := replace(link, sequence=link.sequence + 1))
        except (LedgerError, OSError, UnicodeError, web.HTTPForbidden) as error:
            reason = error.sentence() if isinstance(error, LedgerError) else str(error)
            get_log("standby").warning("standby was not updated", reason=reason)
            yield encode_frame(Abort(reason))
        else:
            self._copies[link.sequence] = after
            commit = Commit(
                sequence=link.sequence,
                copied_ms=copied_ms,
                database_ms=oldest_database_ms(after, copied_ms),
                is_retired=link.is_retired,
                unfinished=self.large_databases.unfinished(),
            )
            yield encode_frame(commit)

    async def _send(self, http: web.Request, frames: Generator[bytes]) -> web.StreamResponse:
        response = web.StreamResponse()
        loop = asyncio.get_running_loop()
        try:
            with suppress(ConnectionError, TimeoutError):
                await response.prepare(http)
                while True:
                    batch = loop.run_in_executor(self._thread, _next_batch, frames)
                    while not (await asyncio.wait([batch], timeout=KEEP_ALIVE_S))[0]:
                        await _write(response, KEEP_ALIVE)
                    if not batch.result():
                        break
                    await _write(response, b"".join(batch.result()) or KEEP_ALIVE)
        finally:
            self._thread.submit(frames.close)
        return response


async def _write(response: web.StreamResponse, data: bytes) -> None:
    async with asyncio.timeout(SEND_TIMEOUT_S):
        await response.write(data)


def _next_batch(frames: Iterator[bytes]) -> list[bytes]:
    return list(islice(frames, BATCH_FRAMES))
