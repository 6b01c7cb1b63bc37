"""Parses mapping files, which define the column of a CDR for each field of a call.

docs/connect/mapping.md describes the format, which is TOML. Errors name the file and the key.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import tzinfo
from importlib.resources import files
from typing import Any, Final

from ledger.cdr import (
    OCTETS_MAX,
    AudioBand,
    ConferenceTopology,
    Leg,
    MosKind,
    Observer,
    QualityMethod,
    ReleasedBy,
    Service,
)
from ledger.errors import ConfigError
from ledger.models.quality_rating import method_name
from ledger.util.time_units import HOUR_MS
from ledgerd.base.runtime.toml_tables import TomlTables, parse_toml
from ledgerd.base.tables.cell_values import normalize_word
from ledgerd.base.tables.column_names import normalize_name
from ledgerd.base.tables.encodings import ENCODINGS
from ledgerd.cdr.platforms.base import COUNTER_MAX, U32_MAX
from ledgerd.cdr.platforms.local_times import parse_zone
from ledgerd.cdr.platforms.mapping.named_row import column_keys
from ledgerd.cdr.platforms.parsed_calls import CUMULATIVE, INCREMENTAL
from ledgerd.cdr.platforms.table_format import TableFormat

TEXTS: Final = (
    "call_id", "from_tag", "to_tag", "caller", "callee", "lrn", "source_address", "codec", "group", "variant",
    "other_leg",
)  # fmt: skip
INTEGERS: Final[Mapping[str, int]] = {
    "invite_cseq": U32_MAX, "sip_code": 699, "q850_cause": 127, "caller_packets": COUNTER_MAX,
    "caller_octets": OCTETS_MAX, "callee_packets": COUNTER_MAX, "callee_octets": OCTETS_MAX, "participants": 65_535,
    "part_number": 65_535,
}  # fmt: skip
"""The integer fields of a call, each with its greatest value."""
CHOICES: Final = {"released_by": ReleasedBy, "leg": Leg, "service": Service, "topology": ConferenceTopology}
METHODS: Final[Mapping[str, QualityMethod]] = {method_name(method): method for method in QualityMethod}
"""The methods of a MOS by the names that mappings use, such as ``g107.1`` and ``rtpengine-13``."""
TIMES: Final = ("setup", "answer", "end")
SPANS: Final = ("duration", "talk", "ringing")
"""The durations that a mapping may have: ``duration`` from setup to end, ``talk`` from answer to end, ``ringing`` from
setup to the answer or, without one, to the end."""
FLAGS: Final = ("answered", "has_more_parts", "last_attempt")
POST_DIAL: Final = "post_dial"
FIELDS: Final = (*TEXTS, *INTEGERS, *CHOICES, *TIMES, *SPANS, *FLAGS, POST_DIAL, "part_durations")
OUTGOING_FIELDS: Final = ("call_id", "caller", "callee", "sip_code", "q850_cause", POST_DIAL)
"""Fields that a row may have once more, for the side on which its call went on."""
_WORDS: Final[Mapping[str, tuple[str, ...]]] = {
    **{field: tuple(choice.name.lower() for choice in choices) for field, choices in CHOICES.items()},
    **dict.fromkeys(FLAGS, ("true", "false")),
    "part_durations": (INCREMENTAL, CUMULATIVE),
}
UNANSWERED_FIELDS: Final = ("sip_code", "q850_cause", "released_by")
"""Fields that may have another source for unanswered calls."""

CLOCKS: Final = {"epoch": (1000, 1), "epoch-ms": (1, 1), "epoch-us": (1, 1000)}
"""Time formats that count from 1970, each with the factor to milliseconds as a fraction."""
HOURS_MINUTES_SECONDS: Final = "h:m:s"
SPAN_UNITS: Final = {
    "s": (1000, 1), "ds": (100, 1), "cs": (10, 1), "ms": (1, 1), "us": (1, 1000), "ns": (1, 1_000_000),
    "min": (60_000, 1), HOURS_MINUTES_SECONDS: (1000, 1),
}  # fmt: skip
"""Units of durations, each with the factor to milliseconds as a fraction."""
DELAY_UNITS: Final = {"ms": (1000, 1), "us": (1, 1), "s": (1_000_000, 1)}
"""Units of delays, each with the factor to microseconds as a fraction."""
COLUMN_MAX: Final = 100
"""The greatest column number. A greater number is a SIP response."""
PERCENT: Final = "percent"
LOSS_UNITS: Final = {
    PERCENT: (10_000, 1), "ratio": (1_000_000, 1), "ppm": (1, 1), "n/256": (1_000_000, 256),
}  # fmt: skip
"""Units of packet loss, each with the factor to parts per million as a fraction."""
_MEASURE_UNITS: Final = {"rtt": DELAY_UNITS, "one_way": DELAY_UNITS, "jitter": DELAY_UNITS, "loss": LOSS_UNITS}
"""Units of quality figures, the default one first."""
COUNTERS: Final = ("samples", "packets_expected", "packets_lost", "packets_discarded", "loss_events")
MEASURES: Final = ("mos", "mos_min", "mos_max", "rtt", "one_way", "jitter", "loss", "r", *COUNTERS)

YES_AND_NO: Final = {
    **dict.fromkeys(("true", "1", "yes", "y", "t", "answered", "ja", "oui", "si"), "true"),
    **dict.fromkeys(("wahr", "vrai", "verdadero", "vero"), "true"),
    **dict.fromkeys(("false", "0", "no", "n", "f", "unanswered", "missed", "nein", "nee", "non"), "false"),
    **dict.fromkeys(("falsch", "faux", "falso"), "false"),
    # States of calls, by normalize_word, that are the same wherever they stand.
    **dict.fromkeys(("no answer", "noanswer", "not answered", "busy", "failed"), "false"),
    **dict.fromkeys(("cancelled", "canceled", "rejected", "declined"), "false"),
}
"""The words that ``answered`` understands without a ``map``. Spreadsheets save truth values in the user's language."""

_PLACE_KEYS: Final = ("column", "join", "constant", "map", "keep", "default", "null", "optional")
_SKIP_TESTS: Final = ("is", "except", "like", "inner_local")
_TOP_KEYS: Final = (
    "format", "header", "columns", "skip_lines", "ragged", "delimiter", "quoting", "encoding", "null", "decimal_comma",
    "thousands", "timezone", "time_step_ms", "call", "unanswered", "outgoing", "quality", "skip",
)  # fmt: skip
_NAME: Final = re.compile(r"[a-z0-9][a-z0-9-]{0,31}", re.ASCII)


@dataclass(frozen=True, slots=True)
class ColumnSource:
    """The columns that a value is read from, and how their words are translated."""

    name: str
    """The field and its columns, for error messages."""
    columns: tuple[str, ...]
    """Names of columns; in JSON also paths, ``a.b.0``. The first value that is not null is used, or all values if
    ``join`` is set."""
    join: str | None
    constant: str | None
    words: Mapping[str, str]
    """The translation of words, by ``normalize_word``."""
    keep: bool
    """Words without a translation are used unchanged."""
    default: str | None
    """The value for null, and for words without a translation."""
    null: frozenset[str]
    optional: bool
    """A file may lack these columns."""
    is_word: bool
    """The value is a state, a reason or a code, and therefore not private."""


@dataclass(frozen=True, slots=True)
class TimeSource:
    """The columns that a time is read from, with its format and time zone."""

    source: ColumnSource
    form: str
    """The format of the time: a key of CLOCKS, ``iso``, or a strptime format."""
    zone: tzinfo
    """The time zone of times that do not name one."""
    next_day: bool
    """The column has the date on which the call began. A time that seems earlier than the previous one is therefore on
    the next day."""
    epoch_in: ColumnSource | None
    """An identifier that contains the start of the call: see the module ``identifier_times``."""
    is_fallback: bool = False
    """The setup time is only read in rows without an end time."""


@dataclass(frozen=True, slots=True)
class QuantitySource:
    """The columns that a quantity is read from, and the factor from its unit to that of the record."""

    source: ColumnSource
    numerator: int
    denominator: int
    unit: str = ""
    """The unit's name in the mapping."""
    is_span: bool = False
    """The quantity is a duration, whose text may show its own unit, as in ``0:05:36``."""
    parts: tuple[QuantitySource, ...] = ()
    """The quantities that have to be added to get this one; empty if it has a column of its own."""
    is_check_only: bool = False
    """The duration is compared with the times, and never used to calculate one."""

    @property
    def is_clock(self) -> bool:
        """Return whether the duration is written in hours, minutes and seconds."""
        return self.unit == HOURS_MINUTES_SECONDS


@dataclass(frozen=True, slots=True)
class QualitySource:
    """The columns with the voice quality that one side of the call heard (the observer)."""

    observer: Observer
    method: QualityMethod
    band: AudioBand | None
    """The audio band of the MOS; None: that of the codec."""
    kind: MosKind
    quantities: Mapping[str, QuantitySource]


@dataclass(frozen=True, slots=True)
class SkipRule:
    """A rule that excludes rows that are not calls."""

    source: ColumnSource
    words: frozenset[str]
    """The words to look for in a cell, as ``normalize_word`` returns them. An empty word matches an empty cell."""
    is_except: bool = False
    """The rule is reversed: it skips rows with any other word."""
    patterns: tuple[str, ...] = ()
    """Shell patterns, such as ``*_[0-9]*``, that are matched against the cell in addition to ``words``."""
    asterisk_ids: tuple[ColumnSource, ...] = ()
    """Asterisk's ``uniqueid`` and ``linkedid``, if the rule skips the inner half of a Local channel."""


@dataclass(frozen=True, slots=True)
class CdrMapping:
    """A parsed and validated mapping file."""

    name: str
    is_json: bool
    table: TableFormat
    """The format of the rows, as far as the mapping states it; not used for JSON."""
    decimal_comma: bool
    thousands: str
    """The thousands separator; empty if not known."""
    time_step_ms: int
    sources: Mapping[str, ColumnSource]
    """The sources of texts, integers, choices, and ``answered``, by field."""
    clocks: Mapping[str, TimeSource]
    durations: Mapping[str, QuantitySource]
    unanswered: Mapping[str, ColumnSource]
    qualities: tuple[QualitySource, ...]
    skip_rules: tuple[SkipRule, ...]
    outgoing: Mapping[str, ColumnSource]
    post_dial: Mapping[str, QuantitySource]
    """By table: ``call`` and ``outgoing``."""

    def all_sources(self) -> list[ColumnSource]:
        """Return the source of each field. Together, they name all columns that the mapping reads."""
        return [
            *self.sources.values(),
            *self.unanswered.values(),
            *self.outgoing.values(),
            *(delay.source for delay in self.post_dial.values()),
            *(clock.source for clock in self.clocks.values()),
            *(clock.epoch_in for clock in self.clocks.values() if clock.epoch_in is not None),
            *(span.source for span in self.durations.values()),
            *(quantity.source for quality in self.qualities for quantity in quality.quantities.values()),
            *(source for rule in self.skip_rules for source in (rule.source, *rule.asterisk_ids)),
        ]


def preset_names() -> list[str]:
    """Return the names of the presets, the mappings included in the program."""
    folder = files("ledgerd.cdr.platforms.mapping") / "builtin"
    return sorted(item.name.removesuffix(".toml") for item in folder.iterdir() if item.name.endswith(".toml"))


def preset_text(name: str) -> str:
    """Return the text of a preset: a mapping file included in the program. Raises ConfigError if there is none."""
    if name not in preset_names():
        raise ConfigError("unknown preset", where=name, expected=", ".join(preset_names()))
    return (files("ledgerd.cdr.platforms.mapping") / "builtin" / f"{name}.toml").read_text("utf-8")


def parse_mapping(name: str, text: str, where: str, timezone: str | None = None) -> CdrMapping:
    """Parse a mapping file.

    name: the last part of the ingest path. where: the file, for messages. timezone: overrides the one in the file.
    Raises ConfigError naming file, key, and the expected value.
    """
    if not _NAME.fullmatch(name):
        raise ConfigError("invalid name", where=where, expected="lower-case letters, digits and hyphens", actual=name)
    return _MappingParser(where, parse_toml(text, where), timezone).parse(name)


def _usual_words(field: str) -> Mapping[str, str]:
    """Return the words that a field understands without a ``map``."""
    if field == "answered":
        return YES_AND_NO
    plain = {word: YES_AND_NO[word] for word in ("true", "1", "yes", "y", "t", "false", "0", "no", "n", "f")}
    return plain if field in FLAGS else {}


class _MappingParser(TomlTables):
    """Parses one mapping file."""

    def __init__(self, where: str, table: dict[str, Any], timezone: str | None) -> None:
        super().__init__(where)
        self._table = table
        self.check_keys(table, _TOP_KEYS, "")
        self._null = frozenset(self.texts(table.get("null", [""]), "null")) | {""}
        self._zone = self._time_zone(timezone or table.get("timezone", "UTC"), "timezone")

    def parse(self, name: str) -> CdrMapping:
        """Return the parsed mapping under this name. Raises ConfigError."""
        table = self._table
        call = self._subtable("call", FIELDS)
        is_json = self.choice(table, "format", ("csv", "json"), "csv", "format") == "json"
        columns = tuple(self.texts(table.get("columns", []), "columns"))
        header = self.flag(table, "header", default=not columns)
        if len(column_keys(columns)) != len(columns):
            raise self.error("columns", "duplicate column name", expected="unique names")
        single = [field for field in call if field not in {*TIMES, *SPANS, POST_DIAL}]
        sources = {field: self._source(field, call[field], f"call.{field}") for field in single}
        unanswered = self._subtable("unanswered", UNANSWERED_FIELDS)
        outgoing = self._subtable("outgoing", OUTGOING_FIELDS)
        table_format = TableFormat(
            has_names=header,
            columns=columns,
            rows_left_out=self.number(table, "skip_lines", 0, 0, 100),
            is_ragged=self.flag(table, "ragged", default=not header and not columns),
            delimiter=self._delimiter(),
            has_quotes=self.flag(table, "quoting", default=True),
            encoding=self.choice(table, "encoding", ENCODINGS, "utf-8", "encoding"),
        )
        mapping = CdrMapping(
            name=name,
            is_json=is_json,
            table=table_format,
            decimal_comma=self.flag(table, "decimal_comma", default=False),
            thousands=self.choice(table, "thousands", ("", ",", ".", "'", " "), "", "thousands"),
            time_step_ms=self.number(table, "time_step_ms", 1000, 1, HOUR_MS),
            sources=sources,
            clocks={field: self._time_source(field, call[field]) for field in TIMES if field in call},
            durations={field: self._duration_source(field, call[field]) for field in SPANS if field in call},
            unanswered={field: self._source(field, unanswered[field], f"unanswered.{field}") for field in unanswered},
            qualities=self._quality_sources(),
            skip_rules=self._skip_rules(),
            outgoing={
                field: self._source(field, value, f"outgoing.{field}")
                for field, value in outgoing.items()
                if field != POST_DIAL
            },
            post_dial={
                side: self._post_dial_source(fields[POST_DIAL], f"{side}.{POST_DIAL}")
                for side, fields in (("call", call), ("outgoing", outgoing))
                if POST_DIAL in fields
            },
        )
        self._check_complete(mapping)
        self._check_parts(sources)
        return mapping

    def _check_complete(self, mapping: CdrMapping) -> None:
        """Raise ConfigError if a mapping lacks required fields, or names a column that does not exist."""
        if "call_id" not in mapping.sources:
            raise self.error("call.call_id", "missing option", expected="the column that identifies the call")
        if {"group", "variant"} <= mapping.sources.keys():
            raise self.error("call", "group and variant are mutually exclusive", expected="one of them")
        times = set(mapping.clocks)
        durations = {name for name, span in mapping.durations.items() if not span.is_check_only}
        known = times | durations | ({"duration"} if {"ringing", "talk"} <= durations else set())
        has_end = "end" in times or {"setup", "duration"} <= known or {"answer", "talk"} <= known
        has_setup = "setup" in times or "answer" in times or {"end", "duration"} <= known
        if not has_end or not has_setup:
            expected = "setup and end; either can be derived from duration, or from talk and answer"
            raise self.error("call", "the mapping does not define the call's times", expected=expected)
        names = mapping.table.columns
        if mapping.table.has_names or mapping.is_json or not names:
            return
        keys = column_keys(names)
        for source in mapping.all_sources():
            for column in source.columns:
                if normalize_name(column) not in keys:
                    raise self.error(source.name, "unknown column", expected=", ".join(names), actual=column)

    def _check_parts(self, sources: Mapping[str, ColumnSource]) -> None:
        """Raise ConfigError if the fields for partial records are incomplete, or cannot be used with others."""
        if "has_more_parts" not in sources and sources.keys() & {"part_number", "part_durations"}:
            raise self.error("call.has_more_parts", "missing option", expected="the column that marks partial records")
        if "has_more_parts" in sources and sources.keys() & {"group", "variant"}:
            raise self.error("call", "has_more_parts cannot be used with group or variant", expected="one of them")
        if "part_durations" in sources and sources["part_durations"].constant is None:
            expected = f'{{ constant = "{INCREMENTAL}" }} or {{ constant = "{CUMULATIVE}" }}'
            raise self.error("call.part_durations", "must be a constant", expected=expected)

    def _post_dial_source(self, value: Any, key: str) -> QuantitySource:
        if not isinstance(value, dict) or "unit" not in value:
            raise self.error(key, "a unit is required", expected='e.g. { column = "pdd", unit = "ms" }')
        return self._quantity_source(POST_DIAL, value, key, SPAN_UNITS, "ms")

    def _source(self, field: str, value: Any, key: str, more: tuple[str, ...] = ()) -> ColumnSource:
        """Return the source of a field, given as a column's name or number, or as a TOML table with options."""
        if field == "sip_code" and isinstance(value, int) and value >= COLUMN_MAX:
            raise self.error(
                key, "this looks like a SIP status, not a column number", expected=f"{{ constant = {value} }}"
            )
        table = {"column": value} if isinstance(value, str | int) and not isinstance(value, bool) else value
        if not isinstance(table, dict):
            raise self.error(
                key, "invalid source", expected="a column, or a table with column or constant", actual=value
            )
        self.check_keys(table, (*_PLACE_KEYS, *more), key)
        if ("column" in table) == ("constant" in table):
            raise self.error(key, "exactly one of column and constant is required")
        raw_columns = table.get("column", [])
        raw_columns = raw_columns if isinstance(raw_columns, list) else [raw_columns]
        columns = tuple(str(column) for column in self.texts(raw_columns, f"{key}.column"))
        if "column" in table and not all(columns):
            raise self.error(f"{key}.column", "the column name is empty", expected="a column name or number")
        if "join" in table and not isinstance(table["join"], str):
            raise self.error(f"{key}.join", "must be a string", actual=table["join"])
        words = table.get("map", _usual_words(field) if "column" in table else {})
        if not isinstance(words, Mapping) or ("map" in table and not words):
            raise self.error(f"{key}.map", "must be a table", expected="{ word = value }", actual=words)
        source = ColumnSource(
            name=f"{field} ({', '.join(columns)})" if columns else field,
            columns=columns,
            join=table.get("join"),
            constant=self.scalar(table, "constant", key),
            words={
                normalize_word(str(word)): self.text(meaning, f"{key}.map.{word}") for word, meaning in words.items()
            },
            keep=self.flag(table, "keep", default=not words, key=key),
            default=self.scalar(table, "default", key),
            null=self._null | frozenset(self.texts(table.get("null", []), f"{key}.null")),
            optional=self.flag(table, "optional", default=False, key=key),
            is_word=field in _WORDS or field in ("sip_code", "q850_cause"),
        )
        self._check_values(field, source, key)
        return source

    def _check_values(self, field: str, source: ColumnSource, key: str) -> None:
        """Raise ConfigError if a constant, default or translation is no valid value of the field."""
        for value in (source.constant, source.default, *source.words.values()):
            if value is None or (field == "leg" and not value):
                continue
            if field in _WORDS:
                if value not in _WORDS[field]:
                    raise self.error(key, "invalid value", expected=", ".join(_WORDS[field]), actual=value)
            elif field in INTEGERS and not (value.isascii() and value.isdecimal() and int(value) <= INTEGERS[field]):
                raise self.error(key, "invalid number", expected=f"0 to {INTEGERS[field]}", actual=value)

    def _time_source(self, field: str, value: Any) -> TimeSource:
        key = f"call.{field}"
        if not isinstance(value, dict) or not isinstance(value.get("time"), str):
            expected = 'a table with column and time: "epoch", "epoch-ms", "epoch-us", "iso", or "%Y-%m-%d %H:%M:%S"'
            raise self.error(key, "a time format is required", expected=expected, actual=value)
        source = self._source(field, value, key, ("time", "timezone", "next_day", "epoch_in", "fallback"))
        form = value["time"]
        if form not in CLOCKS and form != "iso" and "%" not in form:
            expected = "epoch, epoch-ms, epoch-us, iso, or a format with %"
            raise self.error(f"{key}.time", "invalid time format", expected=expected, actual=form)
        next_day = self.flag(value, "next_day", default=False, key=key)
        if next_day and field == "setup":
            raise self.error(
                f"{key}.next_day", "next_day cannot be used for the setup time", expected="next_day on answer or end"
            )
        zone = self._time_zone(value["timezone"], f"{key}.timezone") if "timezone" in value else self._zone
        epoch_in = None
        if "epoch_in" in value:
            if field != "setup":
                raise self.error(
                    f"{key}.epoch_in", "epoch_in applies only to the setup time", expected="epoch_in on setup"
                )
            epoch_in = self._source("epoch_in", {"column": value["epoch_in"], "optional": True}, f"{key}.epoch_in")
        is_fallback = self.flag(value, "fallback", default=False, key=key)
        if is_fallback and field != "setup":
            raise self.error(f"{key}.fallback", "fallback applies only to the setup time", expected="fallback on setup")
        return TimeSource(source, form, zone, next_day, epoch_in, is_fallback=is_fallback)

    def _duration_source(self, field: str, value: Any) -> QuantitySource:
        key = f"call.{field}"
        table = value if isinstance(value, dict) else {}
        is_sum = self.flag(table, "sum", default=False, key=key)
        is_check_only = self.flag(table, "check_only", default=False, key=key)
        if is_check_only and field != "talk":
            raise self.error(
                f"{key}.check_only", "check_only applies only to the talk time", expected="check_only on talk"
            )
        value = {name: each for name, each in table.items() if name not in {"sum", "check_only"}} if table else value
        span = self._quantity_source(field, value, key, SPAN_UNITS, "s")
        span = replace(span, is_span=True, is_check_only=is_check_only)
        if not is_sum:
            return span
        if len(span.source.columns) < 2 or span.source.join is not None:
            raise self.error(
                f"{key}.sum", "sum requires at least two columns", expected="a list of columns, without join"
            )
        columns = (replace(span.source, columns=(column,)) for column in span.source.columns)
        return replace(span, parts=tuple(replace(span, source=source) for source in columns))

    def _quantity_source(
        self, field: str, value: Any, key: str, units: Mapping[str, tuple[int, int]], default: str
    ) -> QuantitySource:
        source = self._source(field, value, key, ("unit",))
        table = value if isinstance(value, dict) else {}
        unit = self.choice(table, "unit", tuple(units), default, f"{key}.unit")
        return QuantitySource(source, *units[unit], unit)

    def _quality_sources(self) -> tuple[QualitySource, ...]:
        tables = self._table.get("quality", [])
        if not isinstance(tables, list):
            raise self.error(
                "quality", "must be an array of tables", expected="[[quality]] with double brackets", actual=tables
            )
        found = tuple(self._quality_source(table, f"quality.{index}") for index, table in enumerate(tables, 1))
        observers = [quality.observer for quality in found]
        if len(set(observers)) != len(observers):
            raise self.error("quality", "duplicate observer", expected="one table per observer")
        return found

    def _quality_source(self, table: dict[str, Any], key: str) -> QualitySource:
        self.check_keys(table, ("observer", "method", "band", "kind", *MEASURES), key)
        if "mos" not in table and not table.keys() >= {"rtt", "jitter", "loss"}:
            raise self.error(
                f"{key}.mos", "missing option", expected="the column with the MOS, or rtt, jitter and loss"
            )
        quantities: dict[str, QuantitySource] = {}
        for name in MEASURES:
            if name not in table:
                continue
            value = table[name]
            where = f"{key}.{name}"
            if units := _MEASURE_UNITS.get(name):
                quantities[name] = self._quantity_source(name, value, where, units, next(iter(units)))
            elif name in COUNTERS:
                quantities[name] = QuantitySource(self._source(name, value, where), 1, 1)
            else:
                quantities[name] = self._score_source(name, value, where)
        return QualitySource(
            observer=Observer[self._enum_name(table, "observer", Observer, "both", key)],
            method=METHODS[self.choice(table, "method", tuple(METHODS), "measured", f"{key}.method")],
            band=AudioBand[self._enum_name(table, "band", AudioBand, "", key)] if "band" in table else None,
            kind=MosKind[self._enum_name(table, "kind", MosKind, "cq", key)],
            quantities=quantities,
        )

    def _score_source(self, name: str, value: Any, key: str) -> QuantitySource:
        """Return the source of a MOS or R factor in thousandths; its option ``scale`` is 20 for a scale of 0 to 100."""
        source = self._source(name, value, key, ("scale",))
        scale = value.get("scale", 1) if isinstance(value, dict) else 1
        if not isinstance(scale, int) or isinstance(scale, bool) or not 1 <= scale <= 1000:
            raise self.error(
                f"{key}.scale", "invalid scale", expected="1 to 1000, e.g. 20 for scores of 0 to 100", actual=scale
            )
        return QuantitySource(source, 1000, scale)

    def _enum_name(self, table: dict[str, Any], name: str, choices: Any, default: str, key: str) -> str:
        known = tuple(choice.name.lower() for choice in choices)
        return self.choice(table, name, known, default, f"{key}.{name}").upper()

    def _subtable(self, name: str, fields: tuple[str, ...]) -> dict[str, Any]:
        table = self._table.get(name, {})
        if not isinstance(table, dict):
            raise self.error(name, "must be a table", expected=f"[{name}]", actual=table)
        self.check_keys(table, fields, name)
        return table

    def _delimiter(self) -> str:
        value = self._table.get("delimiter", ",")
        if not isinstance(value, str) or len(value) != 1 or not value.isascii() or value in '"\r\n':
            raise self.error("delimiter", "invalid delimiter", expected="one ASCII character", actual=value)
        return value

    def _time_zone(self, value: Any, key: str) -> tzinfo:
        return parse_zone(value, f"{self._where}: {key}")

    def _skip_rules(self) -> tuple[SkipRule, ...]:
        table = self._table.get("skip", {})
        if not isinstance(table, dict):
            raise self.error("skip", "must be a table", expected="[skip]", actual=table)
        return tuple(self._skip_rule(column, value, f"skip.{column}") for column, value in table.items())

    def _skip_rule(self, column: str, value: Any, key: str) -> SkipRule:
        """Parse the skip rule of a column: a word, a list of words, or a table with one of _SKIP_TESTS."""
        table = value if isinstance(value, dict) else {"is": value}
        self.check_keys(table, (*_SKIP_TESTS, "optional"), key)
        tests = [test for test in _SKIP_TESTS if test in table]
        if len(tests) != 1:
            raise self.error(key, "exactly one skip condition is required", expected=", ".join(_SKIP_TESTS))
        (test,) = tests
        words = self.texts(table[test] if isinstance(table[test], list) else [table[test]], key)
        source = self._source("skip", {"column": column, "optional": table.get("optional", False)}, key)
        if test == "like":
            return SkipRule(source, frozenset(), patterns=tuple(words))
        if test == "inner_local":
            if len(words) != 2:
                raise self.error(f"{key}.{test}", "two columns are required", expected='["uniqueid", "linkedid"]')
            ids = tuple(self._source("skip", {"column": name, "optional": True}, key) for name in words)
            return SkipRule(source, frozenset(), asterisk_ids=ids)
        return SkipRule(source, frozenset(map(normalize_word, words)), is_except=test == "except")
