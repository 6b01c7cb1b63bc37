"""Runs all fraud detectors on a carrier's outgoing calls, and reports a continuing fraud only once.

Source: docs/operate/alarms.md, "Fraud in announced calls".
"""

from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import Any, Final

from ledger.util.caches import drop_oldest
from ledger.util.time_units import DAY_MS
from ledgerd.call_verification.fraud.baseline import WeekProfile
from ledgerd.call_verification.fraud.baseline_file import Baselines
from ledgerd.call_verification.fraud.countries import country_code_of
from ledgerd.call_verification.fraud.detector_types import FraudFinding, LRUTable, ObservedCall
from ledgerd.call_verification.fraud.false_answers import FalseAnswerDetector
from ledgerd.call_verification.fraud.irsf import IrsfDetector
from ledgerd.call_verification.fraud.robocalls import RobocallDetector
from ledgerd.call_verification.fraud.wangiri import WangiriDetector

OPEN_MAX: Final = 250_000
"""Calls that have not ended; if there are more, the oldest are removed."""
REPORTED_MAX: Final = 10_000


class FraudDetector:
    """Learns which calls are usual, and finds unusual ones. All times are those of the wall clock."""

    def __init__(self, home: str, *, began_ms: int, line_of: Callable[[str], str] = str) -> None:
        """home: country code of the carrier, ``44``. line_of: returns the hash of a customer's number for baselines."""
        self._home = home
        self._line_of = line_of
        self._open: OrderedDict[bytes, ObservedCall] = OrderedDict()
        self._reported: OrderedDict[tuple[str, str, str], int] = OrderedDict()
        self._began_ms = began_ms
        """When this process began to learn; restored baselines may have begun earlier."""
        self._make_detectors(WeekProfile(began_ms))

    def _make_detectors(self, week: WeekProfile) -> None:
        self._week = week
        self._irsf = IrsfDetector(week)
        self._wangiri = WangiriDetector(week)
        self._robocalls = RobocallDetector(week)
        self._false_answers = FalseAnswerDetector()

    def baselines(self) -> Baselines:
        """Return the baselines to be saved. Their entries are not copied, so later telephone calls change them."""
        return Baselines(self._home, self._week, [table.entries() for table in self._tables()])

    def restore(self, baselines: Baselines) -> None:
        """Use baselines that were saved before."""
        self._make_detectors(baselines.week)
        for table, entries in zip(self._tables(), baselines.tables, strict=True):
            table.restore(entries)
        self._drop_open_calls()

    def on_clock_set(self, by_ms: int, now_ms: int) -> None:
        """Adapt to a wall clock that was set forward by ``by_ms``, and forget the calls that have not ended."""
        self._drop_open_calls()
        self._reported.clear()
        if self._began_ms == self._week.began_ms:
            self._began_ms = self._week.began_ms = self._began_ms + by_ms
        self._week.began_ms = min(self._week.began_ms, now_ms)

    def _drop_open_calls(self) -> None:
        self._open.clear()
        for pair in self._irsf.pairs.entries().values():
            pair.open = 0

    def _tables(self) -> tuple[LRUTable[Any], ...]:
        """Return all tables in the order of ``ledgerd.call_verification.fraud.baseline_file.TABLES``."""
        return (self._irsf.pairs, self._wangiri.blocks, self._robocalls.lines, self._false_answers.countries)

    def has_call(self, call_handle: bytes) -> bool:
        """Return whether a call is known and has not ended."""
        return call_handle in self._open

    def on_call_started(self, call_handle: bytes, caller: str, callee: str, now_ms: int, call_id: str = "") -> None:
        """Add an outgoing call; ``call_handle`` is the id under which its answer and end are reported.

        caller, callee: digits of E.164.
        """
        if call_handle in self._open or not callee:
            return
        self._week.count_call(now_ms)
        country = country_code_of(callee)
        self._open[call_handle] = ObservedCall(
            call_id=call_id or call_handle.hex(),
            caller=caller,
            callee=callee,
            line=self._line_of(caller),
            country=country,
            is_abroad=country != self._home,
            begun_ms=now_ms,
        )
        drop_oldest(self._open, OPEN_MAX)

    def on_call_answered(self, call_handle: bytes, now_ms: int) -> list[FraudFinding]:
        """Process the answer of a call; return new findings."""
        call = self._open.get(call_handle)
        if call is None or call.answered_ms:
            return []
        call.answered_ms = now_ms
        return self._unreported(self._irsf.on_call_answered(call), now_ms)

    def on_call_ended(self, call_handle: bytes, now_ms: int) -> list[FraudFinding]:
        """Process the end of a call; return new findings."""
        call = self._open.pop(call_handle, None)
        if call is None:
            return []
        call.ended_ms = now_ms
        detectors = (self._irsf, self._wangiri, self._robocalls, self._false_answers)
        return self._unreported([finding for detector in detectors for finding in detector.on_call_ended(call)], now_ms)

    def _unreported(self, findings: Sequence[FraudFinding], now_ms: int) -> list[FraudFinding]:
        """Return the findings that are new: the same fraud was not found in the 24 hours before.

        Returns none while the baselines are being learned.
        """
        new: list[FraudFinding] = []
        for finding in findings:
            key = finding.kind, finding.caller, "" if finding.caller else finding.callees
            last_ms = self._reported.get(key, now_ms - DAY_MS)
            self._reported[key] = now_ms
            self._reported.move_to_end(key)
            drop_oldest(self._reported, REPORTED_MAX)
            if self._week.is_learned(now_ms) and now_ms >= last_ms + DAY_MS:
                new.append(finding)
        return new
