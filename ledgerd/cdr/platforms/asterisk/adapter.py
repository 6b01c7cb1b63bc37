"""Adapters for Asterisk: read a row of ``Master.csv``, or a CDR as a JSON object.

docs/connect/asterisk.md lists the columns. Their names follow from the number of cells in a row, unless the option
``columns`` names them. Times are local, in the zone given by the option ``timezone``. Asterisk reports a disposition
instead of a SIP response, and by default no Call-ID.

Quality figures come from Asterisk's statistics, if the dialplan writes them to a column. ``rxjitter`` and ``rxmes`` are
what the far end reported about the stream that it received. ``txjitter`` and ``txmes`` are what Asterisk measured
itself. In the names of mean, lowest and highest scores, such as ``avgrxmes``, rx and tx are swapped.
"""

import contextlib
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from datetime import tzinfo
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from ledger.cdr import AudioBand, Leg, Observer, QualityMethod
from ledger.errors import ConfigError, FieldError, LedgerError
from ledgerd.base.tables.cell_values import clean_cell, parse_identifier, parse_party
from ledgerd.base.tables.dates import DateOrder, ParsedTime
from ledgerd.base.tables.durations import parse_duration_ms
from ledgerd.cdr.platforms.added_fields import POST_DIAL_FIELD, parse_delay_ms, read_lrn
from ledgerd.cdr.platforms.asterisk.hangup import find_ending, parse_disposition
from ledgerd.cdr.platforms.asterisk_rows_of_call import (
    is_forwarded_outside,
    is_inner_local_channel,
    shared_caller_channel,
)
from ledgerd.cdr.platforms.audio_bands import band_of
from ledgerd.cdr.platforms.base import COUNTER_MAX, U32_MAX, Adapter, DocumentKind
from ledgerd.cdr.platforms.codec_names import rtp_encoding_name
from ledgerd.cdr.platforms.fields import (
    Values,
    check_options,
    check_raw_size,
    decode_object,
    decode_utf8,
    parse_pairs,
    parse_scaled_number,
)
from ledgerd.cdr.platforms.identifier_times import (
    CallStart,
    find_date_order,
    find_start,
    possible_later_times,
    start_time_in_identifier,
)
from ledgerd.cdr.platforms.leg_by_trunk import OPTION as TRUNKS
from ledgerd.cdr.platforms.leg_by_trunk import CarrierTrunks, parse_trunks
from ledgerd.cdr.platforms.local_times import CallTimes, choose_times, parse_time, parse_zone, refine_times
from ledgerd.cdr.platforms.parsed_calls import SourceCall, SourceQuality, SourceQualityReading, has_mos_or_inputs
from ledgerd.cdr.platforms.row_documents import read_row, split_json_lines
from ledgerd.cdr.platforms.table_format import ASTERISK, asterisk_table
from ledgerd.cdr.redundant_figures import compare_durations

NAME: Final = "asterisk"
JSON_NAME: Final = "asterisk-json"

COLUMNS: Final = ASTERISK.columns[: ASTERISK.columns.index("uniqueid")]
"""Columns of every row of Master.csv; ``uniqueid``, ``userfield`` and NEW_COLUMNS follow if cdr.conf enables them."""

NEW_COLUMNS: Final = ASTERISK.columns[-3:]
NEGATIVE_LOSS_MIN: Final = 1 << 23
"""Duplicates make RTCP's cumulative loss negative (RFC 3550, 6.4.1), and Asterisk prints its 24 bits without a sign."""

_PLAIN_NAMES: Final = frozenset(ASTERISK.columns)
COLUMNS_MAX: Final = 64

_CSV_OPTIONS: Final = frozenset({"timezone", "columns", "call_id_column", "quality_column", TRUNKS})
_JSON_OPTIONS: Final = _CSV_OPTIONS - {"columns"}

_OTHER_NAMES: Final[Mapping[str, str]] = {
    "source": "src", "destination": "dst", "destinationcontext": "dcontext", "callerid": "clid",
    "destinationchannel": "dstchannel", "lastapplication": "lastapp", "starttime": "start", "answertime": "answer",
    "calldate": "start", "endtime": "end", "billableseconds": "billsec",
}  # fmt: skip
"""Names of columns in cdr_beanstalkd and in the manager's event, with the name that Master.csv has for them."""

_UNIQUE_IDS: Final = ("uniqueid", "linkedid")

_SHOWN: Final = re.compile(r"<(\+?[0-9]+)>", re.ASCII)
MES_MIN: Final = 20
MES_MAX: Final = 100
JITTER_US_MAX: Final = 10_000_000
"""The greatest jitter, ten seconds. A larger value is from an older Asterisk, which reports samples instead of
seconds."""


class AsteriskSettings(NamedTuple):
    """The format of an Asterisk's CDRs, from the agent's configuration."""

    zone: tzinfo
    """The time zone of Asterisk's clock."""
    columns: tuple[str, ...]
    """The names of the columns in order; empty: they follow from the number of cells."""
    call_id_column: str
    """The column to which the dialplan writes the SIP Call-ID."""
    quality_column: str
    """The column to which the dialplan writes the media statistics."""
    trunks: CarrierTrunks
    """Patterns of the channels to and from other carriers."""


def plain_name(name: str) -> str:
    """Return the name that Master.csv has for a field."""
    if name in _PLAIN_NAMES:
        return name
    lower = name.lower()
    return _OTHER_NAMES.get(lower, lower)


def make_asterisk(options: Mapping[str, Any]) -> Adapter:
    """Return the adapter for CSV files of Asterisk: Master.csv and cdr_custom. Raises ConfigError naming the option."""
    settings = _settings(options, NAME, _CSV_OPTIONS)
    table = replace(asterisk_table(settings.columns), is_no_call=partial(_is_inner_channel_row, settings.columns))
    read = partial(read_csv_row, settings)
    return Adapter(
        NAME,
        DocumentKind.ASTERISK_CSV,
        read,
        media_types=frozenset({"text/csv", "text/plain"}),
        table=table,
        depends_on_options=True,
    )


def make_asterisk_json(options: Mapping[str, Any]) -> Adapter:
    """Return the adapter for JSON CDRs of cdr_custom with ``format = json``, cdr_beanstalkd, or the manager's event.

    Raises ConfigError naming the option.
    """
    settings = _settings(options, JSON_NAME, _JSON_OPTIONS)
    return _JsonAdapter(
        JSON_NAME, DocumentKind.ASTERISK_JSON, partial(read_json, settings), split_json_lines, depends_on_options=True
    )


class _JsonAdapter(Adapter):
    """Reads JSON CDRs, and skips the second CDR of a call through a Local channel."""

    def skip_reason(self, document: bytes) -> str:
        """Return why a CDR is skipped: another CDR describes the same call. Empty if it is not skipped."""
        with contextlib.suppress(LedgerError):
            if b";2" in document and _is_inner_channel({plain_name(k): v for k, v in decode_object(document).items()}):
                return "internal leg of a Local channel"
        return ""


def _is_inner_channel_row(columns: Sequence[str], cells: object) -> bool:
    """Return whether a row of ``Master.csv`` is about the inner half of a Local channel."""
    row = cells if isinstance(cells, list) else []
    if ";2" not in "".join(row):
        return False
    with contextlib.suppress(FieldError):
        return _is_inner_channel(dict(zip(columns or asterisk_column_names(row), row, strict=False)))
    return False


def _is_inner_channel(fields: Mapping[str, Any]) -> bool:
    """Return whether a CDR is about the inner half of a Local channel, and no outside call."""
    names = (str(fields.get(name, "")) for name in ("channel", "uniqueid", "linkedid"))
    return is_inner_local_channel(*names) and not is_forwarded_outside(fields)


def read_csv_row(settings: AsteriskSettings, document: bytes) -> SourceCall:
    """Return the call of one row of Master.csv."""
    row, _ = read_row(document)
    # A spreadsheet ends every row with a comma; the sequence, which is the last of all columns, is never empty.
    known = len(settings.columns) or len(COLUMNS) + 2
    while len(row) > known and not row[-1].strip():
        row.pop()
    columns = settings.columns or asterisk_column_names(row)
    if len(row) != len(columns):
        expected = f"{len(columns)} columns, as configured"
        raise FieldError("wrong number of columns", where="cdr", expected=expected, actual=len(row))
    fields = dict(zip(columns, row, strict=True))
    # The raw record has column names, by which records.partners.partner_references finds partners and announcements.
    return _make_call(fields, msgspec.json.encode(fields).decode(), NAME, settings)


def read_json(settings: AsteriskSettings, document: bytes) -> SourceCall:
    """Return the call of one JSON object."""
    found = {plain_name(name): value for name, value in decode_object(document).items()}
    return _make_call(found, decode_utf8(document), JSON_NAME, settings)


def _settings(options: Mapping[str, Any], source: str, known: frozenset[str]) -> AsteriskSettings:
    check_options(source, options, known)
    where = f"sources.{source}"
    columns = options.get("columns", [])
    is_list = isinstance(columns, Sequence) and not isinstance(columns, str)
    if not is_list or not all(isinstance(name, str) and name for name in columns) or len(columns) > COLUMNS_MAX:
        expected = f"a list of up to {COLUMNS_MAX} column names"
        raise ConfigError("invalid column list", where=f"{where}.columns", expected=expected, actual=columns)
    names = tuple(plain_name(name) for name in columns)
    if names and ("start" not in names or "end" not in names or len(set(names)) != len(names)):
        expected = "unique names, including start and end"
        raise ConfigError(
            "missing or duplicate column names", where=f"{where}.columns", expected=expected, actual=columns
        )
    chosen = {}
    for option, default in (("call_id_column", "sip_call_id"), ("quality_column", "quality")):
        name = options.get(option, default)
        if not isinstance(name, str) or not name or (names and option in options and plain_name(name) not in names):
            expected = "a column name"
            raise ConfigError("unknown column", where=f"{where}.{option}", expected=expected, actual=name)
        chosen[option] = plain_name(name)
    zone = parse_zone(options.get("timezone", "UTC"), f"{where}.timezone")
    return AsteriskSettings(zone, names, **chosen, trunks=parse_trunks(options, source))


def asterisk_column_names(row: Sequence[str]) -> tuple[str, ...]:
    """Return the column names of a row, which depend on its number of cells: 16 to 21.

    With 17 or 20 cells, the last one may be ``uniqueid`` or ``userfield``. A unique id consists of digits with one
    point, possibly after a system name.
    """
    more = len(row) - len(COLUMNS)
    if not 0 <= more <= 5:
        hint = "List the file's columns in the columns option of sources.asterisk"
        raise FieldError("invalid Master.csv row", where="cdr", expected="16 to 21 columns", actual=len(row), hint=hint)
    new = NEW_COLUMNS if more >= 3 else ()
    optional = more - len(new)
    if optional == 2:
        between: tuple[str, ...] = ("uniqueid", "userfield")
    elif optional == 1:
        last = row[len(COLUMNS)].rpartition("-")[2].partition(".")
        is_unique = last[0].isdigit() and last[2].isdigit()
        between = ("uniqueid",) if is_unique else ("userfield",)
    else:
        between = ()
    return COLUMNS + between + new


def _make_call(fields: Mapping[str, Any], raw: str, platform: str, settings: AsteriskSettings) -> SourceCall:
    check_raw_size(len(raw.encode("utf-8", "replace")))
    notes: list[str] = []
    values = Values(fields, notes)
    disposition = parse_disposition(values)
    leg = settings.trunks.leg(values.text("channel"), values.text("dstchannel"))
    if leg is Leg.TERMINATING and _has_answer_time(values):
        # The other carrier bills its caller from the first answer on, even if a menu answered and telephones still
        # ring.
        disposition = "ANSWERED"
    (setup_ms, answer_ms, end_ms), step_ms = _times(values, settings, disposition == "ANSWERED")
    ending = find_ending(values, disposition, is_answered=bool(answer_ms))
    codec = rtp_encoding_name(values.text("codec"))
    statistics = _MediaStatistics(values.text(settings.quality_column), notes, band_of(codec))
    return SourceCall(
        call_id=values.text(settings.call_id_column) or _channel_id(values),
        # Otherwise an identifier that distinguishes the rows of one call, such as those of a transfer.
        from_tag=values.text("sip_from_tag")
        or f"{values.exact_text('channel')}>{values.exact_text('dstchannel')}@{values.exact_text('start')}",
        to_tag=values.text("sip_to_tag"),
        invite_cseq=values.optional_number("sequence", U32_MAX) or 0,
        caller=parse_party(values.text("src"), "src") or _caller_id_number(values.text("clid")),
        callee=parse_party(values.text("dst"), "dst"),
        source_address=values.address("src_ip"),
        setup_ms=setup_ms,
        answer_ms=answer_ms,
        end_ms=end_ms,
        sip_code=ending.sip_code,
        q850_cause=ending.q850_cause,
        released_by=ending.released_by,
        codec=codec,
        caller_packets=statistics.optional_number("rxcount", COUNTER_MAX),
        callee_packets=statistics.optional_number("txcount", COUNTER_MAX),
        qualities=statistics.qualities(),
        raw=raw,
        platform=platform,
        leg=leg,
        time_step_ms=step_ms,
        lrn=read_lrn(values.names(), values.text),
        post_dial_ms=parse_delay_ms(values.raw_text(POST_DIAL_FIELD)),
        notes=tuple(notes),
        group=values.text("channel")
        if leg is Leg.TERMINATING
        else shared_caller_channel(values, is_answered=bool(answer_ms)),
    )


def _channel_id(values: Values) -> str:
    """Return Asterisk's own identifier of the call: its unique id, else its channel and start."""
    for name in _UNIQUE_IDS:
        if unique := parse_identifier(values.exact_text(name), name):
            return unique
    return f"{values.required('channel')}@{values.required('start')}"


def _caller_id_number(caller_id: str) -> str:
    """Return the number in the caller id ``"Anna" <+442079460101>``, which some trunks set instead of ``src``."""
    found = _SHOWN.search(caller_id)
    return found[1] if found else ""


def _times(values: Values, settings: AsteriskSettings, is_answered: bool) -> tuple[CallTimes, int]:
    """Return start, answer (0: never) and end of the call, and the precision of these times.

    If the clock only shows minutes, end and answer are calculated from the durations in seconds.
    """
    duration_ms = _duration_ms(values, "duration")
    talk_ms = _duration_ms(values, "billsec")
    id_ms = _time_in_unique_id(values)
    # A start on 11/11/2026 does not show the order of day and month, but an end on the next day does.
    order = find_date_order(values.exact_text("start"), id_ms) or find_date_order(values.exact_text("end"), id_ms)
    start = _read_time(values, "start", order)
    begun = _start_time(start, id_ms, values, settings)
    found = {"start": list(begun.setup_ms)}
    end = _read_time(values, "end", order)
    is_known = duration_ms is not None
    has_answer = _has_answer_time(values)
    answer = _read_time(values, "answer", order) if is_answered and has_answer else None
    if has_answer and not is_answered:
        values.notes.append("answer time left out: according to the disposition, the call was not answered")
    for name, written in (("answer", answer), ("end", end)):
        if written is not None:
            found[name], is_skipped = possible_later_times(
                begun, written.time, settings.zone, name, has_duration=is_known
            )
            _refuse_skipped_time(name, settings, is_skipped=is_skipped)
    spans = duration_ms, talk_ms if answer else None
    times, is_guess = choose_times(found["start"], found.get("answer", ()), found["end"], spans, 1, "end")
    if is_guess:
        values.notes.append("the local time is ambiguous because summer time ended: the first occurrence was used")
    step_ms = max(start.step_ms, end.step_ms, answer.step_ms if answer else 1)
    if is_answered and not answer:
        if talk_ms is None or talk_ms > times.end_ms - times.setup_ms:
            raise FieldError(
                "missing value", where="answer", expected="a time, or a billsec within the call duration", actual="none"
            )
        times = times._replace(answer_ms=times.end_ms - talk_ms)
        values.notes.append("the answered call has no answer time: it was calculated from the end time and talk time")
    times = refine_times(times, duration_ms, talk_ms, step_ms)
    values.notes.extend(compare_durations(times, talk_ms=talk_ms, duration_ms=duration_ms, step_ms=step_ms))
    return times, step_ms


def _has_answer_time(values: Values) -> bool:
    """Return whether the answer time is set. Databases write zeros for a call that was not answered."""
    return bool(values.text("answer").strip("0.:- T"))


def _read_time(values: Values, name: str, order: DateOrder) -> ParsedTime:
    return parse_time(clean_cell(values.required(name)), name, order)


def _time_in_unique_id(values: Values) -> int | None:
    """Return the start of the call by its unique id, in ms since 1970; None if the id has no time."""
    for name in _UNIQUE_IDS:
        time_ms = start_time_in_identifier(parse_identifier(values.exact_text(name), name))
        if time_ms is not None:
            return time_ms
    return None


def _start_time(start: ParsedTime, id_ms: int | None, values: Values, settings: AsteriskSettings) -> CallStart:
    """Return the start of the call from the column ``start``, and its time zone.

    id_ms: the UTC time in the call's unique id, which shows the time zone. If this is not the configured zone, a note
    is added to ``values``.
    """
    begun = find_start(start.time, settings.zone, "start", id_ms, start.step_ms)
    _refuse_skipped_time("start", settings, is_skipped=begun.is_skipped)
    if begun.is_other:
        values.notes.append(begun.other_zone_note)
    return begun


def _refuse_skipped_time(name: str, settings: AsteriskSettings, *, is_skipped: bool) -> None:
    """Raise FieldError for a local time that the configured zone skipped when its clocks were changed."""
    if is_skipped:
        hint = "Set the timezone option to the platform's time zone"
        raise FieldError(
            "this local time does not exist because of a clock change",
            where=name,
            expected=f"a valid time in {settings.zone}",
            hint=hint,
        )


def _duration_ms(values: Values, name: str) -> int | None:
    """Return the duration in a column in milliseconds, None if the column is empty."""
    text = clean_cell(values.text(name))
    length_ms = parse_duration_ms(text, is_clock=False)
    return values.optional_number(name, U32_MAX * 1000, places=3, unit="s") if length_ms is None else length_ms


class _MediaStatistics(Values):
    """Asterisk's media statistics of one channel, ``key=value`` pairs."""

    def __init__(self, text: str, notes: list[str], band: AudioBand) -> None:
        figures = parse_pairs(text)
        if text and parse_scaled_number(text.strip(), 3) is not None:
            figures["rxmes"] = text.strip()
        super().__init__(figures, notes)
        self._band = band

    def mos_milli(self, name: str) -> int | None:
        """Return a Media Experience Score, 20 times a MOS, as MOS x 1000; None if it was not computed."""
        mes_milli = self.score_milli(name, MES_MIN, MES_MAX)
        return mes_milli and (mes_milli + 10) // 20

    def qualities(self) -> tuple[SourceQuality, ...]:
        """Return the quality that the caller heard, by the far end's reports, and that the callee heard."""
        if not self._values:
            return ()
        heard = (
            (Observer.CALLER, "rxmes", "tx", "rxjitter", "rlp", "txcount"),
            (Observer.CALLEE, "txmes", "rx", "txjitter", "lp", "rxcount"),
        )
        found = (self._quality(*names) for names in heard)
        return tuple(quality for quality in found if quality is not None)

    def _quality(
        self, observer: Observer, final_score: str, direction: str, jitter: str, lost: str, count: str
    ) -> SourceQuality | None:
        """Return the quality that ``observer`` heard; None if there is neither a MOS nor figures to calculate one.

        direction: ``rx`` or ``tx``, as in the names of the mean and extreme scores. The other arguments are the names
        of Asterisk's statistics with the final score, the jitter, and the lost and counted packets.
        """
        mean = self.mos_milli(f"avg{direction}mes") or self.mos_milli(final_score) or 0
        if observer is Observer.CALLER and self.optional_number(lost, U32_MAX):
            # Asterisk feeds the far end's cumulative loss into this score, so it falls as the call goes on.
            mean = 0
        average = SourceQualityReading(
            mos_milli=mean,
            rtt_us=self.optional_number("rtt", U32_MAX, places=6),
            jitter_us=self.optional_number(jitter, JITTER_US_MAX, places=6),
            loss_ppm=self._loss_ppm(lost, count, is_received=direction == "rx"),
        )
        if not has_mos_or_inputs(average):
            return None
        worst = self.mos_milli(f"min{direction}mes")
        best = self.mos_milli(f"max{direction}mes")
        return SourceQuality(
            observer=observer,
            samples=1,
            average=average,
            lowest=SourceQualityReading(worst) if worst and worst <= mean else None,
            highest=SourceQualityReading(best) if best and best >= mean > 0 else None,
            method=QualityMethod.MEASURED,
            band=self._band,
        )

    def _loss_ppm(self, lost_name: str, count_name: str, *, is_received: bool) -> int | None:
        """Return the packet loss of one direction in parts per million, None if unknown."""
        lost = self.optional_number(lost_name, U32_MAX)
        count = self.optional_number(count_name, COUNTER_MAX)
        if lost is None or count is None:
            return None
        if not is_received and lost >= NEGATIVE_LOSS_MIN:
            lost = 0
        expected = count + lost if is_received else count
        return min(1_000_000, (lost * 1_000_000 + expected // 2) // expected) if expected else None
