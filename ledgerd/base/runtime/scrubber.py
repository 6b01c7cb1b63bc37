"""Reads all stored data again and again in the background and verifies the checksums, to find damage early.

Each round takes at most the configured period; a small store is read within seconds. After a restart, a round
continues. ``segment_repair`` repairs damaged transactions, ``block_archiver`` damaged archive
files.

Source: docs/operate/runbook.md, "The store is damaged".
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, ClassVar, Final, NamedTuple

from ledger.codec import Count, Wire, decode, encode
from ledger.errors import EncodingError, LedgerError, StoreDamaged, StoreError
from ledger.storage.segments import FROM_PEERS
from ledger.storage.store import KeySpace, VerifiedPortion
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.threads import run_in_thread

if TYPE_CHECKING:
    # An agent has a vault, and no store.
    from ledger.storage.leveldb import LevelStore

SCRUB_ROW: Final = KeySpace.META.value + b"scrub"
PERIOD_MS: Final = 30 * DAY_MS
"""Default period in which everything is read once."""
STEP_S: Final = 0.005
"""Time of one step, during which other threads may have to wait."""
PAUSE_RATIO_MAX: Final = 200
"""Seconds of pause for each second of reading, if there is enough time: uses 0.5 % of a core."""
PAUSE_RATIO_MIN: Final = 10
"""Seconds of pause for each second of reading if the round would otherwise exceed its period."""
PAUSE_S: Final = 10.0
"""Pause between two rounds."""
BUSY_CPU_SHARE: Final = 0.5
"""If this process uses more than this share of a core, scrubbing waits, unless the round is late."""
BUSY_S: Final = 1.0
"""How long scrubbing waits while the process is busy."""
SAVE_S: Final = 300.0
"""Interval at which the progress is saved."""
RECHECK_S: Final = 600.0
"""Interval at which damaged places are checked again."""
FOUND_MAX: Final = 32
"""Maximum of damaged places to remember."""

Check = Callable[[bytes], Iterator[VerifiedPortion]]
"""A function that reads and verifies one part of the data, such as the store, from a given position on."""


class DamagedPlace(Wire, frozen=True):
    """A damaged place in a part of the data, such as the store or the vault, identified by its beginning."""

    part: str
    place: bytes


class ScrubProgress(Wire, frozen=True):
    """The progress of a scrubber, as it is saved."""

    part: str
    """The part that is being read; empty between two rounds."""
    place: bytes
    read: Count
    """Bytes read in this round."""
    begun_ms: Count
    finished_ms: Count
    """End of the last complete round; 0 before the first."""
    found: list[DamagedPlace]


def pause_after(took_s: float, size: int, *, left_bytes: int, left_s: float, scrubbers: int = 1) -> float:
    """Return the seconds to pause after reading ``size`` bytes in ``took_s``, to finish the round in time.

    scrubbers: how many this process has; together they use no more than one would.
    """
    due_s = left_s * size / max(left_bytes, size, 1) - took_s
    return max(PAUSE_RATIO_MIN * took_s, min(PAUSE_RATIO_MAX * scrubbers * took_s, due_s))


def describe_damage(error: LedgerError) -> str:
    """Return an error as text for the log of a node, which repairs a damaged store with data from its peers."""
    if isinstance(error, StoreDamaged):
        error = StoreDamaged.from_error(error, hint=FROM_PEERS)
    return error.sentence()


@dataclass(frozen=True, slots=True)
class ScrubStatus:
    """Progress of the scrubber.

    Attributes:
        finished_ms: end of the last complete round, or None.
        done_percent: progress of the current round.
        found: a sentence for each damaged place.
    """

    finished_ms: int | None
    done_percent: int
    found: list[str]


class Scrubber:
    """Verifies all stored data of a node or an agent, round after round."""

    _running: ClassVar[set[Scrubber]] = set()
    """The scrubbers of this process: ``ledgerd serve`` has one for each chain."""

    def __init__(
        self,
        store: LevelStore | None,
        parts: Mapping[str, Check],
        *,
        progress: bytes | None,
        save_progress: Callable[[bytes], Awaitable[None]],
        size: Callable[[], int],
        period_ms: int = PERIOD_MS,
        clock: Callable[[], int] = now_ms,
    ) -> None:
        """parts: further data to verify, such as the vault, by the names that users see.

        progress: what ``save_progress`` saved last. size: returns the approximate size of all data in bytes. clock:
        returns the time in milliseconds.
        """
        self._store = store
        self._parts: dict[str, Check] = {"store": store.verify_checksums, **parts} if store is not None else {**parts}
        self._save_progress = save_progress
        self._size = size
        self._period_ms = period_ms
        self._clock = clock
        self._log = get_log("store")
        self._is_logged = False
        self._rechecked_s = self._saved_s = time.monotonic()
        row = _read_progress(progress)
        self._part = row.part
        self._place = row.place
        self._read = row.read
        self._begun_ms = row.begun_ms
        self._finished_ms = row.finished_ms
        self._found: dict[DamagedPlace, StoreDamaged | None] = dict.fromkeys(row.found)
        """Damaged places with their errors; None until they are checked again after a restart."""

    def status(self) -> ScrubStatus:
        """Return the end of the last round, the progress of the current one, and the damage found."""
        # The store itself knows which of its damage was repaired.
        of_store = [] if self._store is None else [*self._store.damaged_files.values(), self._store.damage]
        of_others = [error for place, error in self._found.items() if place.part != "store"]
        found = dict.fromkeys(
            [describe_damage(error) for error in of_store if error is not None]
            + [error.sentence() for error in of_others if error is not None]
        )
        return ScrubStatus(self._finished_ms or None, min(99, 100 * self._read // max(1, self._size())), [*found])

    def count_damaged_places(self, part: str) -> int:
        """Return the number of damaged places in a part, such as the vault."""
        return sum(place.part == part and error is not None for place, error in self._found.items())

    async def run(self) -> None:
        """Verify all data again and again, until cancelled."""
        self._running.add(self)
        try:
            await self.check_damaged_places()
            while True:
                await self.run_round()
                await asyncio.sleep(PAUSE_S)
        finally:
            self._running.discard(self)

    async def run_round(self) -> None:
        """Read and verify all data once, or the rest of an interrupted round."""
        names = [*self._parts]
        if self._part not in names:
            self._part = names[0]
            self._place = b""
            self._read = 0
            self._begun_ms = self._clock()
        is_whole = True
        for name in names[names.index(self._part) :]:
            if name != self._part:
                self._part = name
                self._place = b""
            try:
                await self._read_part()
            except LedgerError as error:
                is_whole = False
                self._log.warning("scrub failed", error=error.sentence())
            self._log_store_damage()
        self._part = ""
        if is_whole:
            self._finished_ms = self._clock()

    async def _read_part(self) -> None:
        portions = self._parts[self._part](self._place)
        while taken := await run_in_thread(lambda: _read_portions(portions)):
            for portion in taken.portions:
                if portion.damage is not None or portion.place != self._place:
                    await self._record_damage(DamagedPlace(self._part, self._place), portion.damage)
                self._place = portion.place
                self._read += portion.size
            self._log_store_damage()
            await self._run_due_tasks()
            await self._pause(taken.took_s, sum(portion.size for portion in taken.portions))

    async def _pause(self, took_s: float, size: int) -> None:
        """Pause between two steps, longer if the process is busy and there is time."""
        spent_s = (self._clock() - self._begun_ms) / 1000
        left_s = self._period_ms / 1000 - spent_s
        left_bytes = self._size() - self._read
        scrubbers = max(1, len(self._running))
        delay_s = pause_after(took_s, size, left_bytes=left_bytes, left_s=left_s, scrubbers=scrubbers)
        while True:
            cpu_s = time.process_time()
            began_s = time.monotonic()
            await asyncio.sleep(delay_s)
            is_busy = time.process_time() - cpu_s > BUSY_CPU_SHARE * (time.monotonic() - began_s)
            if not is_busy or not self._is_on_schedule():
                return
            delay_s = BUSY_S

    def _is_on_schedule(self) -> bool:
        """Return whether the round is on schedule."""
        return self._read * self._period_ms >= self._size() * (self._clock() - self._begun_ms)

    # -- damage ----------------------------------------------------------------------------------------------------

    async def _record_damage(self, place: DamagedPlace, damage: StoreDamaged | None) -> None:
        """Record the damage at a place; None: the place is intact again."""
        if damage is None:
            self._found.pop(place, None)
        elif self._found.get(place) is None and (place in self._found or len(self._found) < FOUND_MAX):
            self._found[place] = damage
            if place.part != "store":
                self._log.error("scrub found damage", of=place.part, error=damage.sentence())
            await self._save()

    def _log_store_damage(self) -> None:
        """Log damage of the store's database (LevelDB), but only once.

        ``segment_repair`` logs damaged segment files.
        """
        store = self._store
        if store is None or store.damage is None or self._is_logged:
            return
        damage = store.damage
        if damage not in store.damaged_files.values():
            self._log.error("store damaged", error=describe_damage(damage))
            self._is_logged = True

    async def check_damaged_places(self) -> None:
        """Check the damaged places again: they may have been repaired or restored."""
        for place in [*self._found]:
            # A part that does not exist any more, like an unused archive, has no damage.
            check = self._parts.get(place.part, lambda _start: iter(()))
            with suppress(LedgerError):
                await self._record_damage(place, await run_in_thread(partial(_damage_at, check, place.place)))
        self._log_store_damage()

    async def _run_due_tasks(self) -> None:
        if time.monotonic() >= self._rechecked_s + RECHECK_S:
            self._rechecked_s = time.monotonic()
            await self.check_damaged_places()
        if time.monotonic() >= self._saved_s + SAVE_S:
            await self._save()

    async def _save(self) -> None:
        self._saved_s = time.monotonic()
        row = ScrubProgress(self._part, self._place, self._read, self._begun_ms, self._finished_ms, [*self._found])
        # If this fails, some data is read twice after a restart.
        with suppress(StoreError):
            await self._save_progress(encode(row))


def _read_progress(saved: bytes | None) -> ScrubProgress:
    try:
        return decode(saved or b"", ScrubProgress)
    except EncodingError:
        return ScrubProgress("", b"", 0, 0, 0, [])


class _Step(NamedTuple):
    """The portions that were read in one step, and the time that it took."""

    portions: list[VerifiedPortion]
    took_s: float


def _read_portions(portions: Iterator[VerifiedPortion]) -> _Step | None:
    """Read portions for ``STEP_S``, or up to the next damage; return None if there are no more."""
    began_s = time.perf_counter()
    taken = []
    for portion in portions:
        taken.append(portion)
        took_s = time.perf_counter() - began_s
        if portion.damage is not None or took_s > STEP_S:
            return _Step(taken, took_s)
    return _Step(taken, time.perf_counter() - began_s) if taken else None


def _damage_at(check: Check, place: bytes) -> StoreDamaged | None:
    """Return the damage of the portion at ``place``; None if the portion is intact."""
    for portion in check(place):
        if portion.damage is not None or portion.place != place:
            return portion.damage
    return None
