"""Watches the carrier's outgoing calls for fraud, and saves what it has learned.

It never lets a call wait for the disk, and delays it by a millisecond at most.

Source: docs/operate/alarms.md, "Fraud in announced calls".
"""

import asyncio
import time
from collections.abc import Callable, Iterator, Sequence
from hashlib import blake2b
from pathlib import Path
from threading import Lock
from typing import Final

import msgspec

from ledger.errors import EncodingError
from ledger.storage.durable_files import replacing_file
from ledger.util.time_units import HOUR_MS
from ledgerd.base.runtime.clock import now_ms, steady_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.call_verification.alarms import Alarm
from ledgerd.call_verification.fraud.baseline_file import decode_baselines, encode_baselines
from ledgerd.call_verification.fraud.countries import region_country_code
from ledgerd.call_verification.fraud.detector_types import FraudFinding
from ledgerd.call_verification.fraud.fraud_detector import FraudDetector

FILE: Final = "usual-calls"
"""Name of the file in the node's data directory."""
SAVE_S: Final = 3_600.0
PAUSE_S: Final = 0.002
"""Pause between writing two parts of the file, so that calls are processed meanwhile."""
LINE_BYTES: Final = 12
CLOCK_SET_MS: Final = HOUR_MS
"""If the wall clock is changed by less than this, baselines (what is usual) are not adapted."""
EVENT_BATCH_SIZE: Final = 100
"""Events that are processed together, in half a millisecond: one by one they take twice as long, because the
processor's caches are filled for each."""
_BEGUN, _ANSWERED, _ENDED = range(3)


class _Event(msgspec.Struct, gc=False):
    """The beginning, answer or end of a call."""

    at_ms: int
    """Time of the event by the monotonic clock."""
    call_handle: bytes
    kind: int
    caller: str = ""
    callee: str = ""
    call_id: str = ""


class FraudMonitor:
    """Collects the beginning, answer and end of calls, and passes them to the fraud detector, many at a time.

    Its methods may be called from several threads.
    """

    def __init__(self, secret: bytes, region: str, raise_alarm: Callable[[Alarm], object]) -> None:
        """secret: of this node alone, for keyed hashes of callers. region: of the carrier, ``GB``."""
        self._raise_alarm = raise_alarm
        self._home = region_country_code(region)
        self._lock = Lock()
        self._writing = Lock()
        self._events: list[_Event] = []
        self._begun: set[bytes] = set()
        """Handles of the calls whose beginning is in ``_events``, but whose end is not."""
        self._ended: set[bytes] = set()
        """Handles of the calls whose end is in ``_events``."""
        self._log = get_log("fraud")

        def line_of(caller: str) -> str:
            return blake2b(caller.encode(), digest_size=LINE_BYTES, key=secret[:64]).hexdigest()

        self._offset_ms = now_ms() - steady_ms()
        self._detector = FraudDetector(self._home, began_ms=now_ms(), line_of=line_of)

    def on_call_started(self, call_handle: bytes, caller: str, callee: str, call_id: str) -> None:
        """Record the start of an outgoing call; numbers are digits of E.164."""
        self._add(_Event(steady_ms(), call_handle, _BEGUN, caller, callee, call_id))

    def on_call_answered(self, call_handle: bytes) -> bool:
        """Record that a call was answered; return False if it is unknown."""
        return self._add(_Event(steady_ms(), call_handle, _ANSWERED))

    def on_call_ended(self, call_handle: bytes) -> bool:
        """Record that a call has ended; return False if it is unknown."""
        return self._add(_Event(steady_ms(), call_handle, _ENDED))

    def _add(self, event: _Event) -> bool:
        """Add an event; return False if its call is unknown or has ended."""
        call_handle = event.call_handle
        with self._lock:
            is_known = call_handle in self._begun or (
                call_handle not in self._ended and self._detector.has_call(call_handle)
            )
            if event.kind == _BEGUN:
                self._begun.add(call_handle)
            elif not is_known:
                return False
            elif event.kind == _ENDED:
                self._begun.discard(call_handle)
                self._ended.add(call_handle)
            self._events.append(event)
        if len(self._events) >= EVENT_BATCH_SIZE:
            self.process_events()
        return is_known

    def process_events(self) -> None:
        """Process all events that have been added, and raise alarms."""
        if not self._events:
            return
        findings: list[FraudFinding] = []
        with self._lock:
            events = self._events
            self._events = []
            self._begun.clear()
            self._ended.clear()
            offset_ms = self._update_clock_offset_ms()
            for event in events:
                time_ms = event.at_ms + offset_ms
                if event.kind == _BEGUN:
                    self._detector.on_call_started(
                        event.call_handle, event.caller, event.callee, time_ms, event.call_id
                    )
                elif event.kind == _ANSWERED:
                    findings += self._detector.on_call_answered(event.call_handle, time_ms)
                else:
                    findings += self._detector.on_call_ended(event.call_handle, time_ms)
        self._report(findings)

    def _update_clock_offset_ms(self) -> int:
        """Return the difference between wall clock and monotonic clock; tell the detector if the wall clock was set.

        A machine may start with the year 1970, and get the time a minute later.
        """
        by_ms = now_ms() - steady_ms() - self._offset_ms
        if abs(by_ms) >= CLOCK_SET_MS:
            self._offset_ms += by_ms
            self._detector.on_clock_set(by_ms, now_ms())
        return self._offset_ms

    def _report(self, findings: Sequence[FraudFinding]) -> None:
        for found in findings:
            why = found.why
            self._log.warning(found.kind, why=why, numbers=found.callees)
            alarm = Alarm(found.kind, now_ms(), why=why, caller=found.caller, callee=found.callees, calls=found.calls)
            self._raise_alarm(alarm)

    # -- on disk -------------------------------------------------------------------------------------------------------

    def load(self, directory: Path) -> None:
        """Load the saved baselines, from which the detector knows what is usual; without a file, it learns again."""
        try:
            baselines = decode_baselines((directory / FILE).read_bytes(), self._home)
        except FileNotFoundError:
            return
        except (EncodingError, OSError) as error:
            reason = error.sentence() if isinstance(error, EncodingError) else str(error)
            self._log.warning("baselines: reading failed, learning again", reason=reason)
            return
        with self._lock:
            self._detector.restore(baselines)

    async def keep_saving(self, directory: Path) -> None:
        """Save the baselines every hour, and once more when cancelled."""
        try:
            while True:
                await asyncio.sleep(SAVE_S)
                await asyncio.to_thread(self._save, directory / FILE, PAUSE_S)
        finally:
            await asyncio.to_thread(self._save, directory / FILE, 0)

    def _save(self, path: Path, pause_s: float) -> None:
        with self._writing:
            self.process_events()
            with self._lock:
                parts = encode_baselines(self._detector.baselines())
            try:
                with replacing_file(path) as file:
                    while part := self._next_part(parts):
                        file.write(part)
                        time.sleep(pause_s)
            except OSError as error:
                self._log.warning("baselines: writing failed, trying again in an hour", reason=str(error))

    def _next_part(self, parts: Iterator[bytes]) -> bytes:
        with self._lock:
            return next(parts, b"")
