"""Stores which calls users have accepted or refused, and sends these decisions to all nodes of their carrier.

Source: docs/spec/protocol.md, "Calls".
"""

import asyncio
from collections.abc import Callable
from hashlib import blake2b
from pathlib import Path
from typing import Final

import msgspec

from ledger.storage.durable_files import replace_file
from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.call_verification.announcements import RINGING_MS
from ledgerd.call_verification.messages import CallDecision, UserDecision
from ledgerd.call_verification.sent_calls import ANSWERED_CALL_TTL_MS
from ledgerd.call_verification.ttl_cache import TTLCache

FILE: Final = "refused-calls"
"""Name of the file in the node's data directory."""
SCREENING_MS: Final = 20
"""How long a program that screens calls may take."""
UNDECIDED_MS: Final = 30_000
"""How long a ringing call may be refused: proxies ask again for so long."""
CALLS_MAX: Final = 20_000
HASH_BYTES: Final = 16


class Refusal(msgspec.Struct, array_like=True, gc=False):
    """A call that a user has refused."""

    callee_hash: bytes
    until_ms: int
    """When the entry expires, by the wall clock."""


def _hash_callee(announcement_id: bytes, callee: str) -> bytes:
    return blake2b(callee.encode(), digest_size=HASH_BYTES, key=announcement_id).digest()


class UserDecisions:
    """Users' decisions to accept or refuse calls, by the id under which a call was announced in advance.

    Attributes:
        send: sends a message to the carrier's other nodes.
    """

    def __init__(self) -> None:
        self.send: Callable[[UserDecision], object] = lambda _message: None
        self._notified: TTLCache[int] = TTLCache(CALLS_MAX)
        """Calls of which users were notified at other nodes, and until when a program may decide."""
        self._undecided: TTLCache[int] = TTLCache(CALLS_MAX)
        """Calls of which users were notified, and until when they may refuse them."""
        self._refused: TTLCache[Refusal] = TTLCache(CALLS_MAX)
        self._path: Path | None = None
        self._saving: asyncio.Task[None] | None = None
        self._is_saved = True

    def add(self, announcement_id: bytes, callee: str, decision: CallDecision) -> None:
        """Store a decision that a user has made at this node, and send it to the carrier's other nodes."""
        message = UserDecision(announcement_id, callee, decision)
        if decision is CallDecision.REFUSED:
            self.receive(message)
        else:
            self._update_undecided(message)
        self.send(message)

    def receive(self, message: UserDecision) -> None:
        """Store a decision that a user has made at another node of this carrier."""
        one = message.announcement_id
        time_ms = steady_ms()
        self._notified.expire(time_ms)
        self._refused.expire(time_ms)
        self._update_undecided(message)
        is_screening = message.answer is CallDecision.ASKED
        self._notified.put(one, time_ms + SCREENING_MS if is_screening else 0, time_ms + ANSWERED_CALL_TTL_MS)
        if message.answer is CallDecision.REFUSED:
            refusal = Refusal(_hash_callee(one, message.callee), now_ms() + RINGING_MS)
            self._refused.put(one, refusal, time_ms + RINGING_MS)
            self._save_soon()

    def _update_undecided(self, message: UserDecision) -> None:
        time_ms = steady_ms()
        self._undecided.expire(time_ms)
        if message.answer in {CallDecision.ASKED, CallDecision.TOLD}:
            self._undecided.put(message.announcement_id, time_ms + UNDECIDED_MS, time_ms + UNDECIDED_MS)
        else:
            self._undecided.pop(message.announcement_id)

    def on_call_answered(self, announcement_id: bytes) -> None:
        """Record that a call was answered, and so cannot be refused any more."""
        self._undecided.pop(announcement_id)

    def may_refuse(self, announcement_id: bytes) -> bool:
        """Return whether a user may still refuse a ringing call."""
        return steady_ms() < (self._undecided.get(announcement_id) or 0)

    def is_deciding(self, announcement_id: bytes) -> bool:
        """Return whether a screening program that is subscribed at another node may still decide about a call."""
        return steady_ms() < (self._notified.get(announcement_id) or 0)

    def is_notified_elsewhere(self, announcement_id: bytes) -> bool:
        """Return whether another node of this carrier has notified a user of a call.

        That node then needs reports on the call, to notify the user of its arrival and end.
        """
        return self._notified.get(announcement_id) is not None

    def is_refused(self, announcement_id: bytes, callee: str | None) -> bool:
        """Return whether the user of the called number has refused a call."""
        refusal = self._refused.get(announcement_id)
        return (
            refusal is not None and callee is not None and refusal.callee_hash == _hash_callee(announcement_id, callee)
        )

    # -- on disk -------------------------------------------------------------------------------------------------------

    async def load(self, directory: Path) -> None:
        """Load the refused calls from the last run, and save them from now on."""
        self._path = directory / FILE
        try:
            refusals = msgspec.msgpack.decode(await asyncio.to_thread(self._path.read_bytes), type=dict[bytes, Refusal])
        except FileNotFoundError:
            return
        except (msgspec.DecodeError, OSError) as error:
            get_log("calls").warning("refused calls: reading failed, they may ring", reason=str(error))
            return
        for one, refusal in refusals.items():
            left_ms = min(refusal.until_ms - now_ms(), RINGING_MS)
            if left_ms > 0:
                self._refused.put(one, refusal, steady_ms() + left_ms)

    def _save_soon(self) -> None:
        """Save the refused calls in the background."""
        self._is_saved = False
        if self._path is not None and (self._saving is None or self._saving.done()):
            self._saving = asyncio.get_running_loop().create_task(self._save(self._path))

    async def _save(self, path: Path) -> None:
        while not self._is_saved:
            self._is_saved = True
            self._refused.expire(steady_ms())
            refusals = self._refused.items()
            try:
                await asyncio.to_thread(replace_file, path, msgspec.msgpack.encode(refusals))
            except OSError as error:
                get_log("calls").warning(
                    "refused calls: writing failed, they may ring after a restart", reason=str(error)
                )
                return
            if refusals:
                # The file shows who refused a call to anybody who guesses the number, so expired entries are removed.
                asyncio.get_running_loop().call_later(RINGING_MS / 1000, self._save_soon)
