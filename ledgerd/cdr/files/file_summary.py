"""What a watch knows about a file besides its documents, and to whom it reports that.

Source: docs/connect/import.md, "Sources".
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Literal, NamedTuple, Protocol

import msgspec

from ledgerd.cdr.platforms.base import Adapter
from ledgerd.cdr.platforms.parsed_calls import SourceCall

DoubtSubject = Literal[
    "short_numbers", "ringing", "charges", "zero_durations", "talk_time", "outcomes", "failovers", "both_legs",
    "uncertain_durations",
]  # fmt: skip
"""`failovers` is no longer reported, but the position of a followed export may have it."""
NoteSubject = Literal["talk_time", "uncompared", "waiting_charges"]
"""The durations were assumed to leave out ringing; some of the switch's own charges cannot be compared, or not yet."""


class ChargeFigures(msgspec.Struct, frozen=True, kw_only=True):
    """The switch's figures and ours for the compared calls of an account. A figure that the file lacks is 0."""

    partner: str
    currency: str
    calls: int
    switch_units: int
    """With `units`, the charges in 10^-4 of the currency."""
    units: int
    switch_seconds: int
    """With `seconds`, the billed durations."""
    seconds: int
    step: int = 1
    """One in so many of the file's calls was compared."""
    difference_units: int = 0
    """The sum of the differences between the charges, in either direction; 0 if it is unknown."""


class CallDoubt(msgspec.Struct, frozen=True, kw_only=True):
    """Calls that stop the closing of their periods, until a person has decided once for their source."""

    subject: DoubtSubject
    """`short_numbers`: they were skipped. `ringing`: their durations may include it. `charges`: the switch's own
    differ from ours. `zero_durations`: they have an answer time, but may have failed; each counts as a minute.
    `talk_time`: nothing shows whether their durations include ringing; `seconds` is an
    estimate of it. `outcomes`: they have a duration, but an unknown status or record type. `both_legs`: they are the
    outbound rows of calls that also have an inbound one, in a file without trunks. `uncertain_durations`: they are a
    platform's CDRs that an agent would ask about."""
    calls: int
    seconds: int
    from_ms: int
    """With `until_ms`, when they were set up."""
    until_ms: int
    figures: list[ChargeFigures] = []
    """For `charges`, those of the accounts that differ."""


class StatedRow(NamedTuple):
    """A call, with the switch's own figures for it by their fields."""

    call: SourceCall
    amounts: dict[str, str]
    """Decimal numbers, with the places that the switch wrote."""
    billed_s: dict[str, int]


class StatedSample(msgspec.Struct, frozen=True):
    """The calls of a file whose charges or billed durations are compared."""

    columns: dict[str, str]
    """The name of each field's column."""
    step: int
    """One answered call in this many is included."""
    rows: list[StatedRow] = []


class NumberRun(NamedTuple):
    """Consecutive record numbers, with the setup times of the first and the last."""

    first: int
    last: int
    first_ms: int
    last_ms: int
    lacking: int = 0
    """How many numbers between these are missing, if there are too many gaps to list."""


class RecordNumbers(msgspec.Struct, frozen=True, kw_only=True):
    """How the rows of an export are numbered."""

    column: str
    rows: int
    breaks: int
    """How many numbers lack their predecessor, apart from the first."""
    from_ms: int
    """With `until_ms`, when the calls were set up."""
    until_ms: int
    longest_ms: int
    """The duration of the longest call."""
    runs: list[NumberRun]


class FileSummary(msgspec.Struct, kw_only=True):
    """A file, or some further rows of a followed one."""

    export: int = 0
    """As ``export_number`` returns it for the rows; 0 if the file is no export."""
    calls: int = 0
    """In the whole export, answered or not."""
    skipped: int = 0
    """The rows that are neither stored nor dead letters."""
    unreadable: int = 0
    """The rows of an export that cannot be read as calls."""
    doubts: list[CallDoubt] = []
    stated: StatedSample | None = None
    numbers: RecordNumbers | None = None
    is_talk_time_assumed: bool = False
    is_continued: bool = False
    """The counts are only those of the rows that were added since the last summary."""

    def since(self, since_ms: int) -> FileSummary:
        """Return the summary without the doubts and charges that only concern earlier calls."""
        stated = self.stated
        if stated is not None:
            stated = msgspec.structs.replace(stated, rows=[row for row in stated.rows if row.call.end_ms >= since_ms])
        doubts = [doubt for doubt in self.doubts if doubt.until_ms > since_ms]
        return msgspec.structs.replace(self, doubts=doubts, stated=stated)

    def after(self, earlier: FileSummary) -> FileSummary:
        """Return what a file has gained since an earlier summary of it."""
        known = {doubt.subject: doubt for doubt in earlier.doubts}
        doubts = []
        for doubt in self.doubts:
            calls, seconds = (old.calls, old.seconds) if (old := known.get(doubt.subject)) else (0, 0)
            if doubt.calls > calls:
                added_s = max(doubt.seconds - seconds, 0)
                doubts.append(msgspec.structs.replace(doubt, calls=doubt.calls - calls, seconds=added_s))
        skipped = max(self.skipped - earlier.skipped, 0)
        unreadable = max(self.unreadable - earlier.unreadable, 0)
        return msgspec.structs.replace(self, skipped=skipped, unreadable=unreadable, doubts=doubts, is_continued=True)


class MovedFile(NamedTuple):
    """A file that a watch has moved to ``done/`` or ``failed/``, or has deleted."""

    name: str
    size: int
    modified_ms: int
    failed_path: Path | None
    """None unless it is in ``failed/``."""


class FileObserver(Protocol):
    """Accounts for the files of all watches. Methods block, and raise StoreError."""

    def note_read(self, adapter: Adapter, name: str, summary: FileSummary) -> None:
        """Account for a file whose documents are stored."""

    def note_empty(self, name: str) -> None:
        """Account for an export that has column names, but no calls."""

    def note_moved(self, watch: str, directory: Path, files: Sequence[MovedFile]) -> None:
        """Account for files that have left a watched directory. It may be told about a file again."""
