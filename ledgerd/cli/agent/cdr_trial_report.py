"""Prints the result of a trial conversion: the first calls as a table, and each kind of problem once."""

import json
import shutil
import sys
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, Final

from rich.table import Table

from ledger.cdr import ReleasedBy, StreamRecord
from ledger.errors import EncodingError, LedgerError
from ledger.readable_json import to_readable
from ledgerd.base.tables.cell_values import mask_text
from ledgerd.cdr.platforms.hep_cdrs import UNCERTAIN
from ledgerd.cdr.platforms.masked_errors import mask_values
from ledgerd.cdr.platforms.quality.heard_audio import (
    LATE_AUDIO,
    NO_ROUND_TRIP,
    UNEQUAL,
    AudioFault,
    find_audio_fault,
)
from ledgerd.cdr.redundant_figures import ADVICE, DISAGREE, DisagreementWindow
from ledgerd.cli.agent.cdr_trial import NEEDS_ANSWER, ConvertedCall, FileNote, IncompleteCall, RefusedCdr, TrialResult
from ledgerd.cli.common.output import escape_unprintable, format_cell, print_line, print_table
from ledgerd.records.record_quality import LEFT_OUT_PREFIX

KINDS_SHOWN_MAX: Final = 25
"""Maximum number of different problems to print in each section."""
LINES_SHOWN_MAX: Final = 3
WIDE_COLUMNS: Final = 110
COLUMNS: Final = {
    "line": None, "begin (UTC)": 11, "caller": None, "callee": None, "rang": None, "talked": None, "ended": 10, "MOS": 8
}  # fmt: skip
"""The columns of the table, each with its greatest width in a narrow terminal, where a call takes two lines."""
VALUE_CHARACTERS_MAX: Final = 60
CARRIER_FIELDS: Final = ("version", "party_commitment", "call_commitment", "energy")
"""Fields of a record that do not come from the CDR."""
DOUBTS: Final = (DISAGREE, UNCERTAIN, NO_ROUND_TRIP, NEEDS_ANSWER)
"""The beginnings of notes about values that are recorded, but may be wrong."""
AUDIO_NOTES: Final = (*AudioFault, LATE_AUDIO, UNEQUAL)
"""The beginnings of notes about how a call sounded."""
REMARK_KINDS: Final = ("refused", "left out", "waiting", "repeated", "audio", "in doubt", "note", "MOS")
"""The kinds of remarks about CDRs, in the order of the report."""


@dataclass(slots=True)
class _RepeatedProblem:
    """A problem or warning that several CDRs have in common, with their line numbers."""

    text: str
    lines: list[int] = field(default_factory=list)
    """Line numbers of the first CDRs with this problem; ``count`` is the number of all."""
    count: int = 0

    def sentence(self) -> str:
        """Return the text with the line numbers of its CDRs."""
        lines = f"line {', '.join(f'{line:,}' for line in self.lines)}"
        more = f" and {self.count - len(self.lines):,} more" if self.count > len(self.lines) else ""
        return f"{lines}{more}: {self.text}"


class TrialReport:
    """Collects the results of a trial conversion, and prints them."""

    def __init__(self, rows: int, *, is_masked: bool) -> None:
        """Show the first ``rows`` calls. is_masked: mask numbers and names."""
        self._rows = rows
        self._is_masked = is_masked
        self._first: list[ConvertedCall] = []
        self._calls = 0
        self._file_notes: list[str] = []
        self._seen: dict[tuple[bytes, int, bool], int] = {}
        self._figures = DisagreementWindow(size=None)
        self._kinds: dict[str, dict[str, _RepeatedProblem]] = {sort: {} for sort in REMARK_KINDS}

    @property
    def is_successful(self) -> bool:
        """Return whether there are calls, and no CDR was refused."""
        return bool(self._calls or self._kinds["waiting"]) and not self._kinds["refused"]

    @property
    def is_empty(self) -> bool:
        """Return whether the file had no CDRs."""
        return not self._calls and not any(self._kinds.values()) and not self._file_notes

    @property
    def doubt(self) -> str:
        """Return a warning if the times and durations of most answered calls disagree, else an empty text."""
        figures = self._figures
        if not figures.is_in_doubt:
            return ""
        return f"{DISAGREE} in {figures.disagreeing:,} of {figures.calls:,} answered calls. {ADVICE}"

    def add_result(self, result: TrialResult) -> None:
        """Add the result for the next CDR."""
        if isinstance(result, ConvertedCall):
            self._add_call(result)
        elif isinstance(result, FileNote):
            self._file_notes.append(result.text)
        elif isinstance(result, RefusedCdr):
            error = result.error
            kind = f"{error.where}: {error.what} ({error.expected})" if result.value else error.sentence()
            self._add_remark("refused", result.line, self._describe_refusal(result), kind)
        else:
            self._add_remark("waiting" if isinstance(result, IncompleteCall) else "left out", result.line, result.why)

    def _add_call(self, call: ConvertedCall) -> None:
        self._calls += 1
        if len(self._first) < self._rows:
            self._first.append(call)
        if call.record.answer_ms:
            self._figures.add(call.notes)
        for note in call.notes:
            if not (call.rating and note.startswith(LEFT_OUT_PREFIX)):
                self._add_remark(_kind_of(note), call.line, note)
        if call.rating:
            self._add_remark("MOS", call.line, call.rating)
        # An answered call is recorded even if a failed attempt has the same identity.
        identity = call.record.call_commitment, int(call.record.leg), bool(call.record.answer_ms)
        first = self._seen.setdefault(identity, call.line)
        if first != call.line:
            self._add_remark("repeated", call.line, "duplicate of an earlier call; the ledger counts it only once")

    def _add_remark(self, sort: str, line: int, text: str, key: str = "") -> None:
        kind = self._kinds[sort].setdefault(key or text, _RepeatedProblem(text))
        kind.count += 1
        if len(kind.lines) < LINES_SHOWN_MAX:
            kind.lines.append(line)

    def _describe_refusal(self, refused: RefusedCdr) -> str:
        """Return why a CDR was refused, with the wrong value unless values are masked."""
        error = refused.error
        if self._is_masked or not refused.value:
            return _mask_error(error).sentence()
        found = f'"{refused.value[:VALUE_CHARACTERS_MAX]}"'
        return LedgerError.from_error(error, actual=found).sentence()

    def print_report(self, source: str) -> None:
        """Print the report. source: the platform's name."""
        print_line(f"read as {source}")
        if self._first:
            print_line("")
            print_table(self._calls_table())
        if self._calls > len(self._first):
            print_line(f"and {self._calls - len(self._first):,} more" if self._first else "")
        if any(self._kinds.values()) or self._file_notes:
            print_line("")
        for text in self._file_notes:
            print_line(f"capture: {text}")
        for sort, kinds in self._kinds.items():
            for kind in list(kinds.values())[:KINDS_SHOWN_MAX]:
                print_line(escape_unprintable(f"{sort}: {kind.sentence()}"))
            if len(kinds) > KINDS_SHOWN_MAX:
                print_line(f"{sort}: and {len(kinds) - KINDS_SHOWN_MAX:,} more reasons")
        print_line("")
        if self.doubt:
            print_line(f"warning: {self.doubt}")
        print_line(self.summary())

    def summary(self) -> str:
        """Return the last line: the number of CDRs with each result."""
        counts = {sort: sum(kind.count for kind in self._kinds[sort].values()) for sort in REMARK_KINDS}
        rows = self._calls + counts["refused"] + counts["left out"] + counts["waiting"]
        parts = [f"{self._calls - counts['repeated']:,} calls", f"{counts['refused']:,} refused"]
        parts += [f"{counts[sort]:,} {sort}" for sort in ("left out", "waiting", "repeated") if counts[sort]]
        return f"{rows:,} rows: {', '.join(parts)}"

    def _calls_table(self) -> Table:
        """Return the first calls as a table."""
        from rich.table import Table

        table = Table(box=None, pad_edge=False, padding=(0, 1, 0, 0))
        for title, narrow_width in COLUMNS.items():
            table.add_column(
                title,
                justify="right" if title == "line" else "left",
                overflow="fold",
                max_width=narrow_width if _is_narrow() else None,
            )
        for call in self._first:
            table.add_row(*(format_cell(cell) for cell in self._call_cells(call)))
        return table

    def _call_cells(self, call: ConvertedCall) -> list[str]:
        record = call.record
        parties = [call.private["caller"], call.private["callee"]]
        stream = record.stream if isinstance(record, StreamRecord) else None
        unanswered = "never began" if stream else f"SIP {record.sip_code or 'unknown'}"
        ended = "answered" if record.answer_ms else unanswered
        if record.released_by is not ReleasedBy.UNKNOWN:
            ended += f", by {record.released_by.name.lower()}"
        rang_ms = (record.answer_ms or record.end_ms) - record.setup_ms
        rated = stream.quality if stream else record.quality and record.quality.mean
        return [
            f"{call.line:,}",
            _format_utc(record.setup_ms - record.setup_ms % 1000 * _is_narrow()),
            *(mask_text(party) if self._is_masked else party for party in parties),
            _format_duration(rang_ms - rang_ms % 100 * _is_narrow()),
            _format_duration(record.end_ms - record.answer_ms) if record.answer_ms else "-",
            ended,
            f"{rated.mos_milli / 1000:.2f}{_mos_label(call)}" if rated else "-",
        ]


def _kind_of(note: str) -> str:
    """Return the kind of remark for a note about a call that is recorded."""
    return "audio" if note.startswith(AUDIO_NOTES) else "in doubt" if note.startswith(DOUBTS) else "note"


def _mos_label(call: ConvertedCall) -> str:
    fault = find_audio_fault(call.record.quality)
    if fault is not None:
        return " one-way" if fault is AudioFault.ONE_WAY else " dead air"
    return " estimate" if call.rating.startswith("estimated") else ""


def _is_narrow() -> bool:
    """Return whether the terminal is too narrow for one line per call."""
    return sys.stdout.isatty() and shutil.get_terminal_size().columns < WIDE_COLUMNS


def result_to_json(result: TrialResult, *, is_masked: bool = False) -> str:
    """Return a result as a line of JSON. is_masked: mask numbers and names."""
    if isinstance(result, FileNote):
        return json.dumps({"capture": result.text})
    document: dict[str, Any] = {"line": result.line}
    if isinstance(result, ConvertedCall):
        record = to_readable(result.record)
        private = {name: value for name, value in result.private.items() if name != "raw"}
        private = {name: mask_text(value) for name, value in private.items()} if is_masked else private
        document["record"] = {name: value for name, value in record.items() if name not in CARRIER_FIELDS} | private
        document["notes"] = list(result.notes)
        document["rating"] = result.rating
    elif isinstance(result, RefusedCdr):
        error = _mask_error(result.error) if is_masked else result.error
        found = error.actual if is_masked else result.value or error.actual
        facts = {"field": error.where, "expected": error.expected, "found": found}
        document["refused"] = {"what": error.what, **{name: value for name, value in facts.items() if value}}
    else:
        document["waiting" if isinstance(result, IncompleteCall) else "left_out"] = result.why
    return json.dumps(document, ensure_ascii=False)


def _mask_error(error: LedgerError) -> LedgerError:
    return mask_values(error) if isinstance(error, EncodingError) else error


def _format_utc(time_ms: int) -> str:
    moment = datetime.fromtimestamp(time_ms // 1000, UTC).strftime("%Y-%m-%d %H:%M:%S")
    return f"{moment}.{time_ms % 1000:03}" if time_ms % 1000 else moment


def _format_duration(span_ms: int) -> str:
    """Return a duration as ``1:05``, with hours only if there are any; below a minute in seconds."""
    seconds, rest_ms = divmod(span_ms, 1000)
    if seconds < 60:
        return f"{seconds}.{rest_ms:03}".rstrip("0").rstrip(".") + " s"
    minutes, seconds = divmod(seconds, 60)
    return f"{minutes // 60}:{minutes % 60:02}:{seconds:02}" if minutes >= 60 else f"{minutes}:{seconds:02}"
