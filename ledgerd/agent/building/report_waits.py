"""Decides which complete calls meet other documents before they are recorded, and learns which platforms have reports.

A record cannot be changed, so a call must wait for its quality reports. But most platforms have none, and their calls
should be recorded at once. A platform's calls therefore wait only while reports have lately matched some of them.

Source: docs/connect/voice-metrics.md, "Waiting for reports".
"""

import sqlite3
from collections import OrderedDict, deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final

from ledger.codec import encode
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.agent.building.call_assembly import AssembledCall, JoinTimeouts
from ledgerd.agent.building.pending_documents import DocumentRole, NewDocument, PendingDocuments
from ledgerd.agent.spool.frames import Frame
from ledgerd.cdr.platforms.asterisk_rows_of_call import ADAPTER_NAMES as ASTERISK
from ledgerd.cdr.platforms.parsed_calls import SourceCall, merge_key

WAIT_MS: Final = 30_000
"""How long a call waits if its platform has reports. Phones and relays send theirs within seconds of the end."""
LATELY_MS: Final = 7 * DAY_MS
"""For so long after a report has matched, which bridges a weekend without calls."""
SAVE_INTERVAL_MS: Final = HOUR_MS
RECENT_CALLS_MAX: Final = 1_000
"""So many calls that did not wait are kept in memory, in order to recognise their late reports."""


def key_of(call: SourceCall) -> bytes:
    """Return ``NewDocument.call`` for a call."""
    return encode(list(merge_key(call)))


class ReportWaits:
    """One agent's or router's waits. Any thread may use ``times``, ``note_recorded`` and ``with_waiting_reports``."""

    def __init__(self, waiting: PendingDocuments, times: JoinTimeouts, parse: Callable[[Frame], object]) -> None:
        """times: as configured. Raises StoreError."""
        self._waiting = waiting
        self._configured = times
        self._parse = parse
        with waiting.vault.read_connection() as db:
            self._saved_ms: dict[str, int] = dict(db.execute("SELECT platform, matched_ms FROM reported_platform"))
        self._matched_ms: Mapping[str, int] = dict(self._saved_ms)
        self._unparsed = deque[Frame](maxlen=RECENT_CALLS_MAX)
        self._platform_by_key = OrderedDict[bytes, str]()

    def times(self, now_ms: int) -> JoinTimeouts:
        """Return the configured timeouts, with the wait of each other platform whose reports have lately matched."""
        learned = {name: WAIT_MS for name, time_ms in self._matched_ms.items() if now_ms - time_ms < LATELY_MS}
        configured = self._configured
        return replace(configured, wait_ms=learned | dict(configured.wait_ms)) if learned else configured

    def may_postpone(self, new: Sequence[NewDocument], now_ms: int) -> bool:
        """Return whether ``postpone`` may find anything, so that the calls are worth parsing."""
        return bool(new or self._waiting.count) or self.times(now_ms) is not self._configured

    def postpone(
        self,
        calls: Mapping[int, tuple[Frame, SourceCall]],
        new: Sequence[NewDocument],
        now_ms: int,
        cut_off: Frame | None = None,
    ) -> dict[int, NewDocument]:
        """Return those complete calls that have to be joined with other documents first, by their index.

        new: the documents of the same batch that are going to wait. cut_off: a routed call whose reports may be in
        the next batch. Raises StoreError.
        """
        times = self.times(now_ms)
        documents = {
            index: NewDocument(
                call=key_of(call),
                role=DocumentRole.WHOLE,
                kind=frame.kind,
                taken_ms=frame.time_ms,
                due_ms=frame.time_ms + (int(frame is cut_off) if frame.slip else times.call_wait_ms(call)),
                document=frame.document,
                slip=frame.slip,
            )
            for index, (frame, call) in calls.items()
        }
        undecided = [document for document in documents.values() if document.due_ms == document.taken_ms]
        roles = self._waiting.roles_of_calls([(document.call, document.slip) for document in undecided], new)

        def is_awaited(index: int, document: NewDocument) -> bool:
            waiting = roles.get((document.call, document.slip), ())
            # Asterisk's failed attempts wait for the row of the answered one.
            return DocumentRole.QUALITY in waiting or (bool(waiting) and calls[index][1].platform in ASTERISK)

        return {
            index: document
            for index, document in documents.items()
            if document.due_ms > document.taken_ms or is_awaited(index, document)
        }

    def with_waiting_reports(self, frames: Mapping[int, Frame]) -> set[int]:
        """Return the indexes of the calls for which a report is waiting. Raises StoreError."""
        calls = {index: self._parse(frame) for index, frame in frames.items()}
        keys = {index: (key_of(call), b"") for index, call in calls.items() if isinstance(call, SourceCall)}
        roles = self._waiting.roles_of_calls(list(keys.values()))
        return {index for index, key in keys.items() if DocumentRole.QUALITY in roles[key]}

    def note_recorded(self, frames: Iterable[Frame]) -> None:
        """Note the documents of calls that are recorded without waiting. They are parsed only if a report arrives."""
        self._unparsed.extend(frame for frame in frames if not frame.slip)

    def note_new(self, new: Sequence[NewDocument], now_ms: int) -> None:
        """Learn from the reports among new documents that came too late for their calls."""
        reports = [document.call for document in new if document.role is DocumentRole.QUALITY and not document.slip]
        while reports and self._unparsed:
            frame = self._unparsed.popleft()
            if isinstance(call := self._parse(frame), SourceCall):
                self._platform_by_key[key_of(call)] = call.platform
                if len(self._platform_by_key) > RECENT_CALLS_MAX:
                    self._platform_by_key.popitem(last=False)
        self._note_matches({self._platform_by_key[key] for key in reports if key in self._platform_by_key}, now_ms)

    def note_assembled(self, calls: Sequence[AssembledCall], now_ms: int) -> None:
        """Learn from the calls that were joined with reports. A router has done the waiting for a routed one."""
        reported = (
            joined.call.platform
            for joined in calls
            if any(part.role is DocumentRole.QUALITY and not part.slip for part in joined.parts)
        )
        self._note_matches(set(reported), now_ms)

    def save(self, db: sqlite3.Connection) -> None:
        """Store what was learned, in the open transaction of ``db``. If that fails, a later match stores it."""
        for platform, time_ms in self._matched_ms.items():
            if time_ms - self._saved_ms.get(platform, 0) >= SAVE_INTERVAL_MS:
                db.execute("REPLACE INTO reported_platform VALUES (?, ?)", (platform, time_ms))
                self._saved_ms[platform] = time_ms

    def _note_matches(self, platforms: Collection[str], now_ms: int) -> None:
        if platforms:
            # The mapping is replaced, because other threads may be reading it.
            self._matched_ms = {**self._matched_ms, **dict.fromkeys(platforms, now_ms)}
