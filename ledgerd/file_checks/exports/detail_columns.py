"""Reads what an export has besides times and numbers: causes, post-dial delay, MOS, LRN, and the outgoing side.

Source: docs/reference/exports.md, "Further columns".
"""

import re
from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from statistics import median
from typing import Any, Final, NamedTuple

from ledgerd.base.tables.cell_values import clean_cell
from ledgerd.base.tables.column_names import split_column_name
from ledgerd.base.tables.duration_columns import UNIT_MS, find_unit_in_name, is_no_value
from ledgerd.cdr.platforms.asterisk.hangup import SIP_AND_CAUSE
from ledgerd.cdr.platforms.freeswitch.hangup import CAUSES
from ledgerd.cdr.platforms.hangup_causes import parse_sip_status
from ledgerd.file_checks.calls.call_file import CallFile
from ledgerd.file_checks.calls.call_labels import SIP_CODES_BELOW_400
from ledgerd.file_checks.calls.column_contents import FITTING_SHARE, Column
from ledgerd.file_checks.calls.column_roles import have_same_numbers
from ledgerd.file_checks.calls.full_numbers import find_completed
from ledgerd.file_checks.calls.talk_sources import spans_ms
from ledgerd.file_checks.exports.quality_columns import (
    QUALITY_FIELDS,
    Parser,
    has_mos_scale,
    parse_loss,
    parse_mos,
    parse_scaled,
    positive_numbers,
)

POST_DIAL_MS_MAX: Final = 300_000
POST_DIAL_S_USUAL_MAX: Final = 30
POST_DIAL_MS_USUAL: Final = (1_000, 30_000)
"""Without a unit, these values would be implausible in seconds, hundredths of a second and microseconds."""
Q850_CAUSE_MAX: Final = 127
CELLS_REMEMBERED: Final = 4096

_INCOMING: Final = re.compile(
    r"\b(?:in|incoming|inbound|ingress|orig|original|origination|received|customer|a ?leg|leg ?a|dial+ed)\b"
)
_OUTGOING: Final = re.compile(
    r"\b(?:out|outgoing|outbound|egress|term|terminating|termination|sent|translated|vendor|supplier|b ?leg|leg ?b)\b"
)
_CALLED: Final = re.compile(
    r"\b(?:called|callee|dial+ed|dnis|dnid|cld|dst|dest|destination|translated|b (?:num|party)\w*)\b"
)
_CALLER: Final = re.compile(r"\b(?:caller|calling|ani|cli|clid|src|a (?:num|party)\w*)\b")
_NO_NUMBER: Final = re.compile(r"\b(?:lrn|rn|prefix|code|ip|name)\b")
_CALL_ID: Final = re.compile(r"\bcall ?id\b")
_RESULT: Final = re.compile(r"sip|response|status|code|cause|reason|result|disposition")
_Q850: Final = re.compile(r"q ?\.?(?:850|931)|is(?:dn|up)|cause")
_POST_DIAL: Final = re.compile(r"\bpdd|post ?dial")
_MOS: Final = re.compile(r"\bmos(?:cq|lq)?\b")
_LOSS: Final = re.compile(r"\bloss\b")
_PERCENT: Final = re.compile(r"%|percent|pct", re.IGNORECASE)
_NOT_THE_MEAN: Final = re.compile(r"\b(?:min|max|worst|best|minimum|maximum)\b")
_CAUSE_NUMBER: Final = re.compile(r"([0-9]{1,3})(?:\.0|[ :-]+\D*)?|\D*[(\[]([0-9]{1,3})[)\]]")
_FAILURE_CODES: Final = {word.replace(" ", ""): code for word, (code, _) in SIP_AND_CAUSE.items() if code >= 400}


class _Reader(NamedTuple):
    field: str
    place: int
    parse: Callable[[str], Any]


def prefer_incoming_side(file: CallFile) -> None:
    """Take the numbers and the Call-ID as they were received, if the file has them for both sides."""
    for field in {"called", "caller", "call_id"}.intersection(file.columns).difference(file.own.columns):
        incoming = [column for column in file.roles.candidates.get(field, ()) if _side_of(column) is _INCOMING]
        if incoming and _side_of(file.columns[field]) is _OUTGOING:
            file.columns[field] = incoming[0]


class DetailColumns:
    """The columns for the fields of ``RowDetails``.

    Attributes:
        columns: by the field of a profile, such as ``post_dial``.
        notes: on the columns that are left out.
    """

    def __init__(self, file: CallFile) -> None:
        """Take the columns that are declared, and find the others by their names and contents."""
        self._file = file
        self._readers = list[_Reader]()
        self.notes = list[str]()
        self.columns: dict[str, Column] = {}
        self._declared = {field: file.roles.named(field)[0] for field in file.own.columns}
        # A switch's profile declares all that can be read.
        undeclared = [] if file.switch else [c for c in file.sample.columns if not self._is_declared_detail(c)]
        self._names = {column: split_column_name(column.name) for column in undeclared}
        statuses = [column for column in self._named(_RESULT) if _has_sip_codes(column)]
        if (status := file.columns.get("status")) is not None and _has_sip_codes(status):
            statuses.insert(0, status)
        self._add_both_sides("sip_code", "sip_code", statuses, lambda _: _parse_response)
        causes = [
            c for c in self._named(_Q850) if c not in statuses and c.mostly(lambda x: _parse_cause(x) is not None)
        ]
        self._add_both_sides("q850_cause", "q850_cause", causes, lambda _: _parse_cause)
        if not self.columns and not file.switch:
            self._add_disposition()
        self._add_both_sides("post_dial", "post_dial_ms", self._named(_POST_DIAL), self._post_dial_parser)
        self._add_quality()
        self._add("lrn", "lrn", file.columns.get("lrn"), _parse_text)
        self._add_outgoing_side()
        self._add_stated_duration()

    def read(self, cells: Sequence[str | None]) -> dict[str, Any]:
        """Return the details that a row has, by field."""
        return {
            field: value
            for field, place, parse in self._readers
            if (cell := cells[place]) and (value := parse(cell.strip())) is not None
        }

    def _is_declared_detail(self, column: Column) -> bool:
        return any(column is own for field, own in self._declared.items() if field not in {"status", "cause"})

    def _named(self, words: re.Pattern[str]) -> list[Column]:
        return [column for column, name in self._names.items() if words.search(name)]

    def _add(self, field: str, detail: str, column: Column | None, parse: Callable[[str], Any] | None) -> None:
        """field: as in a profile. detail: as in ``RowDetails``."""
        if column is not None and parse is not None:
            place = self._file.sample.columns.index(column)
            self.columns[field] = column
            self._readers.append(_Reader(detail, place, lru_cache(CELLS_REMEMBERED)(parse)))

    def _add_both_sides(
        self, field: str, detail: str, columns: Sequence[Column], parser_for: Callable[[Column], Parser | None]
    ) -> None:
        own = self._declared.get(field) or next((c for c in columns if _side_of(c) is not _OUTGOING), None)
        outgoing = self._declared.get(f"outgoing_{field}") or next(
            (c for c in columns if _side_of(c) is _OUTGOING), None
        )
        # A single column describes the whole call.
        for side, column in zip(("", "outgoing_"), filter(None, (own, outgoing)), strict=False):
            self._add(field if column is own else f"outgoing_{field}", side + detail, column, parser_for(column))

    def _add_disposition(self) -> None:
        """Take the response of a failed call from a word such as BUSY, as for Asterisk's own CDRs."""
        worded = (column for column in self._named(_RESULT) if any(map(_parse_disposition, column.values)))
        self._add("sip_code", "sip_code", next(worded, None), _parse_response)

    def _add_quality(self) -> None:
        means = {column for column, name in self._names.items() if not _NOT_THE_MEAN.search(name)}
        detected = {
            "mos": [column for column in self._named(_MOS) if column in means],
            "loss": [column for column in self._named(_LOSS) if column in means and _PERCENT.search(column.name)],
        }
        for field, (detail, parse) in QUALITY_FIELDS.items():
            self._add_both_sides(field, detail, detected.get(field, ()), partial(self._quality_parser, field, parse))

    def _quality_parser(self, field: str, parse_declared: Parser, column: Column) -> Parser | None:
        if column in self._declared.values():
            return parse_declared
        if field == "mos" and not has_mos_scale(column):
            self.notes.append(f"{column.name} left out: expected a MOS from 1 to 5")
            return None
        return parse_mos if field == "mos" else parse_loss

    def _add_outgoing_side(self) -> None:
        chosen = self._file.columns
        others = [c for c in self._names if _side_of(c) is _OUTGOING and c not in chosen.values()]
        numbers = [c for c in others if c.long_number_share > 1 / 2 and not _NO_NUMBER.search(self._names[c])]
        callers = [column for column in numbers if _CALLER.search(self._names[column])]
        called = [
            column
            for column in numbers
            if column not in callers
            and (_CALLED.search(self._names[column]) or have_same_numbers(column, chosen["called"]))
            and not self._is_short_form(column)
        ]
        call_ids = [column for column in others if _CALL_ID.search(self._names[column])]
        for field, detail, columns in (
            ("outgoing_called", "outgoing_callee", called),
            ("outgoing_caller", "outgoing_caller", callers),
            ("outgoing_call_id", "outgoing_call_id", call_ids),
        ):
            self._add(field, detail, self._declared.get(field) or next(iter(columns), None), _parse_text)

    def _is_short_form(self, column: Column) -> bool:
        """Return whether a column only repeats the called number without its country code, and is no other side."""
        called = self._file.columns["called"]
        # A "terminating number" is also simply the called one.
        may_be_same_side = _side_of(called) is _OUTGOING or "terminating" in self._names[column]
        return may_be_same_side and bool(find_completed(column, called))

    def _add_stated_duration(self) -> None:
        """Read the duration column too, if the calls last from their answer to their end, and it agrees with that."""
        used, *others = self._file.talk_sources
        if used.column is not None or used.begun != "answer":
            return
        spans = spans_ms(self._file.roles)
        for source in others:
            pairs = [(span, talk or 0) for span, talk in zip(spans, source.durations_ms, strict=True) if span]
            agreeing = sum(abs(talk - span) <= 1000 for span, talk in pairs)
            if source.format is not None and pairs and agreeing >= FITTING_SHARE * len(pairs):
                self._add("talk", "stated_talk_ms", source.column, source.format.read)
                return

    def _post_dial_parser(self, column: Column) -> Parser | None:
        unit = self._file.own.post_dial_unit or find_unit_in_name(column.name) or _evident_delay_unit(column)
        if unit in UNIT_MS:
            return partial(parse_scaled, factor=UNIT_MS[unit], bounds=(1, POST_DIAL_MS_MAX))
        if positive_numbers(column):
            self.notes.append(f"{column.name} left out: expected its unit in the column name, e.g. PDD (ms)")
        return None


def _side_of(column: Column) -> re.Pattern[str] | None:
    name = split_column_name(column.name)
    return next((side for side in (_OUTGOING, _INCOMING) if side.search(name)), None)


def _has_sip_codes(column: Column) -> bool:
    """Return whether a column has SIP responses. Dial codes and Q.850 causes may have three digits too."""
    codes = {_parse_sip_code(cell) for cell in column.values} - {None}
    are_final = all(code in SIP_CODES_BELOW_400 or (code or 0) >= 400 for code in codes)
    is_named = re.search("sip|response|status|cause|reason|release|disconnect|hang", column.name, re.IGNORECASE)
    coded = [cell for cell in column.filled if cell != "0"]
    return are_final and (200 in codes or bool(is_named)) and column.mostly(_parse_sip_code, coded)


def _evident_delay_unit(column: Column) -> str:
    """Return the only unit in which a column has plausible delays; empty if there is none."""
    if not (delays := positive_numbers(column)):
        return ""
    if POST_DIAL_MS_USUAL[0] <= median(delays) <= POST_DIAL_MS_USUAL[1]:
        return "milliseconds"
    has_fractions = any(delay % 1 for delay in delays)
    return "seconds" if has_fractions and median(delays) <= POST_DIAL_S_USUAL_MAX else ""


def _parse_sip_code(text: str) -> int | None:
    status = parse_sip_status(text.removesuffix(".0").removeprefix("SIP,"))
    return int(status) if status else None


def _parse_response(text: str) -> int | None:
    return _parse_sip_code(text) or _parse_disposition(text)


def _parse_disposition(text: str) -> int | None:
    return _FAILURE_CODES.get(re.sub(r"[ _-]", "", text.upper()))


def _parse_cause(text: str) -> int | None:
    number = _CAUSE_NUMBER.fullmatch(text)
    cause = int(number[1] or number[2]) if number else CAUSES.get(text.upper().replace(" ", "_"))
    return cause if cause is not None and cause <= Q850_CAUSE_MAX else None


def _parse_text(text: str) -> str | None:
    return None if is_no_value(text) else clean_cell(text)
