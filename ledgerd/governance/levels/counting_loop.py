"""Generates the loop that counts encoded records for several levels and rules in one pass.

It decodes only the fields that it needs, and its conditions are the source that the chain's own rules run. SQL would
differ from those in missing fields and in the division of negative numbers.

Source: docs/spec/rules.md, "Service levels".
"""

from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple, get_args, get_type_hints

import msgspec

from ledger.cdr import StreamRecord
from ledger.rules.user_records import USER_RECORD_PREFIX
from ledger.rules.written_rule_compiler import FIELDS, RuleNode, field_names, parse_rule, python_source, tested_fields
from ledger.util.time_units import DAY_MS, MINUTE_MS
from ledgerd.governance.rule_translation import ANSWERED, QUANTITIES
from ledgerd.governance.service_level import Level, split_coverage

PERIOD_MS: Final = 5 * MINUTE_MS
"""Recent calls are also counted by the period in which they ended."""


class Conditions(NamedTuple):
    """What is counted: the covered calls, and the bad ones among them. A level's name and limit play no part."""

    covered: str
    bad: str

    @classmethod
    def of_level(cls, level: Level) -> Conditions:
        """Return the conditions of a level."""
        return cls(level.covered, level.bad)

    @classmethod
    def of_rule(cls, text: str) -> Conditions:
        """Return the conditions for a rule's share of the answered calls."""
        return cls(ANSWERED, text)


TRAFFIC: Final = Conditions("", "")
"""Stands for the ``TrafficCounts`` of all calls."""


class LevelCounts(NamedTuple):
    """The columns for a pair of conditions. Only the last three include users' own records."""

    covered: int = 0
    bad: int = 0
    unmeasured: int = 0
    """Not covered only because they lack measurements."""
    bad_outside: int = 0
    """Not among the calls that the level is about, but matching its condition for bad calls."""
    user_records: int = 0
    user_covered: int = 0
    user_bad: int = 0


class TrafficCounts(NamedTuple):
    """The columns for ``TRAFFIC``. Energy and CO2e include streaming sessions, and the figures of calls do not."""

    calls: int = 0
    answered: int = 0
    talk_ms: int = 0
    mos_calls: int = 0
    mos_milli: int = 0
    """The sum over ``mos_calls``."""
    sessions: int = 0
    energy_records: int = 0
    energy_mj: int = 0
    co2_ug: int = 0
    user_records: int = 0


RowKey = tuple[int, int, int]
"""The day of setup since 1970; the period of the end, or 0 unless it is recent; the MOS scale, or 0 without a MOS.

A scale has the decimal digits of method, band and kind.
"""
Listed = tuple[int, int, bytes, int]
"""The position of a pair of conditions, and a call's day, transaction ID and index."""
Loop = Callable[[Iterable[int], Iterable[bytes], bytes, int, dict[RowKey, list[int]], list[Listed]], None]
"""Takes the indexes and records of a transaction, its ID, and the time from which a call is recent. Adds to the rows,
which have the columns of each pair of conditions in turn, and to the list."""

_STREAM_VERSION: Final = 3
_ENERGY: Final = parse_rule(f"{QUANTITIES['energy'].expression} > 0").parts[0]
_ALWAYS_READ: Final = ("version", "call_commitment", "setup_ms", "end_ms", "energy.co2_ug")
_READ_FOR_TRAFFIC: Final = (
    "answer_ms",
    *(f"quality.{name}" for name in ("method", "band", "kind", "mean.mos_milli")),
    *field_names(_ENERGY),
)


def width_of(conditions: Conditions) -> int:
    """Return how many columns of a row belong to a pair of conditions."""
    return len((TrafficCounts if conditions == TRAFFIC else LevelCounts)._fields)


@lru_cache(maxsize=64)
def compile_loop(counted: tuple[Conditions, ...], listed_column: str, listed_max: int) -> Loop:
    """Return the loop for some valid conditions.

    It lists the first ``listed_max`` calls that each row counts in the column ``listed_column`` of ``LevelCounts``.
    """
    paths = [*_ALWAYS_READ]
    for conditions in counted:
        paths += _READ_FOR_TRAFFIC if conditions == TRAFFIC else _paths_of(conditions)
    places, loads = _load_lines(paths)
    user_lines: list[str] = []
    call_lines: list[str] = []
    width = 0
    for position, conditions in enumerate(counted):
        if conditions == TRAFFIC:
            source = _Source(places, TrafficCounts._fields, width)
            user_lines.append(source.add("user_records"))
            call_lines += source.traffic_lines()
        else:
            source = _Source(places, LevelCounts._fields, width, (listed_column, listed_max, position))
            user_lines += source.user_lines(conditions)
            call_lines += source.call_lines(conditions)
        width += width_of(conditions)
    scale = "0"
    if TRAFFIC in counted:
        quality = places["quality"]
        scale = f"0 if {quality} is None else 100 * {quality}.method + 10 * {quality}.band + {quality}.kind"
    end = places["end_ms"]
    body = [
        *loads,
        f"day = {places['setup_ms']} // {DAY_MS}",
        f"key = day, {end} // {PERIOD_MS} if {end} >= recent_ms else 0, {scale}",
        "row = rows.get(key)",
        f"if row is None: row = rows[key] = [0] * {width}",
        f"if {places['energy']} is None and {places['version']} == 1 and {places['call_commitment']}.startswith(USER):",
        *_indent([*user_lines, "continue"]),
        *call_lines,
    ]
    loop = ["for index, record in zip(indexes, map(decode, items)):", *_indent(body)]
    text = "\n".join(["def count(indexes, items, tx_id, recent_ms, rows, listed):", *_indent(loop)])
    decoder = msgspec.msgpack.Decoder(_partial_type(StreamRecord, set(paths), ""))
    scope: dict[str, Any] = {"__builtins__": {"zip": zip, "map": map}, "decode": decoder.decode}
    scope["USER"] = USER_RECORD_PREFIX
    exec(text, scope)  # noqa: S102 - generated from syntax trees, so no word of it is the members' own
    count: Loop = scope["count"]
    return count


def _paths_of(conditions: Conditions) -> list[str]:
    return [path for text in conditions for path in field_names(parse_rule(text))]


def _indent(lines: Iterable[str]) -> list[str]:
    return [f"    {line}" for line in lines]


def _load_lines(paths: Iterable[str]) -> tuple[dict[str, str], list[str]]:
    """Return the variable for each field and part of a record, and the lines that set them; None if it is missing."""
    places = {"": "record"}
    lines = []
    for path in paths:
        names = path.split(".")
        for depth, name in enumerate(names):
            outer = places[".".join(names[:depth])]
            inner = ".".join(names[: depth + 1])
            if inner in places:
                continue
            places[inner] = f"v{len(places)}"
            guard = f"None if {outer} is None else " if depth else ""
            if inner == "stream":
                guard = f"None if record.version != {_STREAM_VERSION} else "
            lines.append(f"{places[inner]} = {guard}{outer}.{name}")
    return places, lines


def _partial_type(kind: Any, paths: set[str], prefix: str) -> Any:
    """Return a type that decodes only some fields of a record of any version.

    The fields have their types, because an audit counts a block before it has checked it.
    """
    hints = get_type_hints(kind)
    fields: list[Any] = []
    for name in kind.__struct_fields__:
        path = prefix + name
        if path in paths:
            leaf = bytes if path not in FIELDS and hints[name] is bytes else int
            fields.append((name, (str if path in FIELDS and FIELDS[path].is_text else leaf) | None))
        elif any(other.startswith(f"{path}.") for other in paths):
            inner = _partial_type((get_args(hints[name]) or [hints[name]])[0], paths, f"{path}.")
            # In place of the stream, other versions have a partner reference or nothing.
            fields.append((name, inner | bytes | None, None) if path == "stream" else (name, inner | None))
        else:
            fields.append((name, msgspec.Raw))
    while fields[-1][1] is msgspec.Raw:
        fields.pop()
    return msgspec.defstruct(kind.__name__, fields, array_like=True, gc=False)


class _Source:
    """Writes the lines of the loop for one pair of conditions."""

    def __init__(
        self, places: dict[str, str], columns: Sequence[str], offset: int, listing: tuple[str, int, int] = ("", 0, 0)
    ) -> None:
        """offset: of the columns in a row. listing: the listed column, how many calls, and the pair's position."""
        self._places = places
        self._columns = columns
        self._offset = offset
        self._listing = listing

    def add(self, column: str, amount: str = "1") -> str:
        """Return the statement that adds to a column."""
        return f"{self._cell(column)} += {amount}"

    def call_lines(self, conditions: Conditions) -> list[str]:
        """Return the lines that count a carrier's record."""
        scope, measured = split_coverage(conditions.covered)
        bad = self._test(parse_rule(conditions.bad))
        lines = [*self._count("covered"), f"if {bad}:", *_indent(self._count("bad"))]
        if measured is not None:
            lines = [f"if {self._test(measured)}:", *_indent(lines), "else:", *_indent(self._count("unmeasured"))]
        in_scope = self._test(scope, whole=parse_rule(conditions.covered))
        return [f"if {in_scope}:", *_indent(lines), f"elif {bad}: {self.add('bad_outside')}"]

    def user_lines(self, conditions: Conditions) -> list[str]:
        """Return the lines that count a user's own record."""
        covered, bad = (self._test(parse_rule(text)) for text in conditions)
        return [
            self.add("user_records"),
            f"if {covered}:",
            *_indent([self.add("user_covered"), f"if {bad}: {self.add('user_bad')}"]),
        ]

    def traffic_lines(self) -> list[str]:
        """Return the lines that add a carrier's record to the ``TrafficCounts``."""
        places = self._places
        answer = places["answer_ms"]
        end = places["end_ms"]
        mos = places["quality.mean.mos_milli"]
        call = [
            self.add("calls"),
            f"if {answer}:",
            *_indent([self.add("answered"), f"if {answer} < {end}: {self.add('talk_ms', f'{end} - {answer}')}"]),
            f"if {mos} is not None:",
            *_indent([self.add("mos_calls"), self.add("mos_milli", mos)]),
        ]
        energy = [
            self.add("energy_records"),
            self.add("energy_mj", python_source(_ENERGY, places, set())),
            self.add("co2_ug", places["energy.co2_ug"]),
        ]
        return [
            f"if {places['version']} == {_STREAM_VERSION}: {self.add('sessions')}",
            "else:",
            *_indent(call),
            f"if {places['energy']} is not None:",
            *_indent(energy),
        ]

    def _cell(self, column: str) -> str:
        return f"row[{self._offset + self._columns.index(column)}]"

    def _count(self, column: str) -> list[str]:
        listed_column, listed_max, position = self._listing
        lines = [self.add(column)]
        if column == listed_column:
            lines.append(f"if {self._cell(column)} <= {listed_max}: listed.append(({position}, day, tx_id, index))")
        return lines

    def _test(self, part: RuleNode, whole: RuleNode | None = None) -> str:
        """Return the source of a condition, which is false if it lacks a field that ``whole`` does not test."""
        tested = tested_fields(whole or part)
        required = [path for path in field_names(part) if path not in tested and FIELDS[path].optional_parts]
        guards = "".join(f"{self._places[path]} is not None and " for path in required)
        return guards + python_source(part, self._places, tested)
