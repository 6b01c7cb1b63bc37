"""Builds a call from a table row or JSON object, according to a mapping file.

Caller, callee, times, duration and result are required: if one cannot be read, the row is refused. Other invalid values
are left out with a note. No I/O. docs/connect/mapping.md describes the keys of a mapping, and how each value is read.
"""

from collections.abc import Callable, Mapping
from fnmatch import fnmatchcase
from typing import Final
from zlib import crc32

from ledger.cdr import AudioBand, ConferenceTopology, Leg, ReleasedBy, Service
from ledger.errors import FieldError
from ledgerd.base.tables.cell_values import normalize_word
from ledgerd.cdr.platforms.added_fields import POST_DIAL_FIELD, parse_delay_ms, read_lrn
from ledgerd.cdr.platforms.asterisk_rows_of_call import is_forwarded_outside, is_inner_local_channel
from ledgerd.cdr.platforms.audio_bands import band_of
from ledgerd.cdr.platforms.base import U32_MAX
from ledgerd.cdr.platforms.codec_names import rtp_encoding_name
from ledgerd.cdr.platforms.fields import NO_NUMBER, Values, is_placeholder
from ledgerd.cdr.platforms.ip_addresses import parse_ip_address
from ledgerd.cdr.platforms.mapping.column_formats import date_order_of
from ledgerd.cdr.platforms.mapping.mapped_times import find_times
from ledgerd.cdr.platforms.mapping.mapped_values import RowValues
from ledgerd.cdr.platforms.mapping.mapping_file import (
    COUNTERS,
    INTEGERS,
    CdrMapping,
    ColumnSource,
    QualitySource,
    QuantitySource,
    SkipRule,
)
from ledgerd.cdr.platforms.mapping.named_row import decode_exact
from ledgerd.cdr.platforms.outgoing_attempts import ATTEMPTS_MAX, as_attempt
from ledgerd.cdr.platforms.parsed_calls import (
    LEGS,
    PARTIAL,
    VARIANT,
    OutgoingSide,
    SourceCall,
    SourceQuality,
    SourceQualityReading,
    has_mos_or_inputs,
)
from ledgerd.cdr.platforms.questions import MEDIA_TIMEOUT, TIMED_OUT, end_without_bye

MOS_MILLI_MIN: Final = 1000
R_MILLI_MAX: Final = 148_000
POST_DIAL_MS_MAX: Final = 300_000

_UNSET_FIGURES: Final = frozenset(map(str, NO_NUMBER))


def make_mapped_call(mapping: CdrMapping, row: object, raw: str) -> SourceCall:
    """Return the call in a decoded row. raw: its JSON. Raises FieldError naming field and column."""
    notes: list[str] = []
    values = RowValues(decode_exact(raw) if mapping.is_json else row, mapping, notes)
    if mapping.is_json:
        _check_parties_present(mapping, values)
    times, step_ms = find_times(mapping, values, date_order_of(row))
    sources = dict(mapping.sources) if times.answer_ms else {**mapping.sources, **mapping.unanswered}

    def integer(name: str) -> int | None:
        return values.integer(sources[name], INTEGERS[name]) if name in sources else None

    def counter(name: str) -> int | None:
        source = sources.get(name)
        found = None if source is None else values.read_optional(source, lambda: values.integer(source, INTEGERS[name]))
        return None if found in NO_NUMBER else found

    call_id = values.identifier(sources["call_id"])
    from_tag = values.identifier(sources["from_tag"]) if "from_tag" in sources else ""
    if not call_id or (is_placeholder(call_id) and is_placeholder(from_tag)):
        expected = "a unique call identifier"
        raise FieldError("missing value", where=sources["call_id"].name, expected=expected, actual=call_id)
    codec = _codec(mapping, values)
    added = Values(row if isinstance(row, dict) else {}, notes)
    delay = mapping.post_dial.get("call")
    call = SourceCall(
        call_id=call_id,
        from_tag=from_tag,
        to_tag=values.identifier(sources["to_tag"]) if "to_tag" in sources else "",
        invite_cseq=integer("invite_cseq") or 0,
        caller=values.party(sources["caller"]) if "caller" in sources else "",
        callee=values.party(sources["callee"]) if "callee" in sources else "",
        source_address=_address(mapping, values),
        codec=codec,
        setup_ms=times.setup_ms,
        answer_ms=times.answer_ms,
        end_ms=times.end_ms,
        sip_code=(values.sip_code(sources["sip_code"]) if "sip_code" in sources else None) or 0,
        q850_cause=counter("q850_cause") or 0,
        released_by=_released_by(sources.get("released_by"), values),
        caller_packets=counter("caller_packets"),
        caller_octets=counter("caller_octets"),
        callee_packets=counter("callee_packets"),
        callee_octets=counter("callee_octets"),
        qualities=tuple(
            found for table in mapping.qualities if (found := _quality(table, values, band_of(codec))) is not None
        ),
        raw=raw,
        platform=mapping.name,
        leg=values.choice(sources.get("leg"), Leg),
        service=values.choice(sources.get("service"), Service),
        time_step_ms=step_ms,
        topology=_topology(sources.get("topology"), values),
        participants=counter("participants") or 0,
        group=_group(mapping, values),
        lrn=_lrn(sources["lrn"], values) if "lrn" in sources else read_lrn(added.names(), added.text),
        post_dial_ms=_post_dial_ms(delay, values) if delay else parse_delay_ms(added.raw_text(POST_DIAL_FIELD)),
        outgoing=_outgoing_side(mapping, values),
        notes=tuple(notes),
    )
    if call.answer_ms and added.raw_text("hangup_cause") == MEDIA_TIMEOUT:
        # FreeSWITCH's tables do not say how long it waited for a packet.
        call.end_ms, call.question = end_without_bye(call.answer_ms, call.end_ms, 0, added.text(TIMED_OUT.field))
    return _with_place_in_call(call, sources, values)


def _with_place_in_call(call: SourceCall, sources: Mapping[str, ColumnSource], values: RowValues) -> SourceCall:
    """Return a call as a partial record or a failed attempt, if its row says that it is one."""
    if "has_more_parts" in sources and call.answer_ms:
        number = sources.get("part_number")
        call.part_number = (number and values.integer(number, INTEGERS["part_number"])) or 0
        call.has_more_parts = values.text(sources["has_more_parts"]) == "true"
        call.part_durations = values.text(sources["part_durations"]) if "part_durations" in sources else ""
        is_whole = number is not None and call.part_number <= 1 and not call.has_more_parts
        call.group = "" if is_whole else PARTIAL
    if "last_attempt" in sources and values.text(sources["last_attempt"]) == "false":
        # The rows of a failover may share their identity, and state no position.
        return as_attempt(call, 1 + crc32(call.raw.encode()) % ATTEMPTS_MAX)
    return call


def _lrn(source: ColumnSource, values: RowValues) -> str:
    return values.read_optional(source, lambda: values.party(source)) or ""


def _post_dial_ms(delay: QuantitySource | None, values: RowValues) -> int | None:
    if delay is None:
        return None
    return values.read_optional(delay.source, lambda: values.amount(delay, POST_DIAL_MS_MAX))


def _outgoing_side(mapping: CdrMapping, values: RowValues) -> OutgoingSide | None:
    """Return what ``[outgoing]`` describes. An invalid called number refuses the row, because it decides a price."""
    sources = mapping.outgoing
    if not sources and "outgoing" not in mapping.post_dial:
        return None

    def optional[T](name: str, read: Callable[[ColumnSource], T | None]) -> T | None:
        return values.read_optional(sources[name], lambda: read(sources[name])) if name in sources else None

    return OutgoingSide(
        caller=optional("caller", values.party) or "",
        callee=values.party(sources["callee"]) if "callee" in sources else "",
        call_id=optional("call_id", values.identifier) or "",
        sip_code=optional("sip_code", values.sip_code) or 0,
        q850_cause=optional("q850_cause", lambda source: values.integer(source, INTEGERS["q850_cause"])) or 0,
        post_dial_ms=_post_dial_ms(mapping.post_dial.get("outgoing"), values),
    )


def _check_parties_present(mapping: CdrMapping, values: RowValues) -> None:
    """Add a note if a JSON row lacks the caller or the callee. Raises FieldError if it lacks both.

    Programs may leave out an empty field, such as the number of a caller who withheld it, but never both.
    """
    sources = [mapping.sources[name] for name in ("caller", "callee") if name in mapping.sources]
    missing = [
        source
        for source in sources
        if not source.optional and source.default is None and not values.contains_column(source)
    ]
    if len(missing) == len(("caller", "callee")):
        names = " and ".join(source.name for source in missing)
        if values.is_in_damaged_text(missing[0]):
            raise FieldError(
                "the text that contains these fields is not valid JSON", where=names, expected="a complete object"
            )
        raise FieldError("missing JSON fields", where=names, expected="a caller or callee")
    values.notes += [f"{source.name} left out: missing JSON field" for source in missing]


def is_skipped(mapping: CdrMapping, row: object) -> bool:
    """Return whether a rule under ``[skip]`` excludes this decoded row."""
    values = RowValues(row, mapping, [])
    return any(_matches(rule, row, values) for rule in mapping.skip_rules)


def _matches(rule: SkipRule, row: object, values: RowValues) -> bool:
    def text(source: ColumnSource) -> str:
        return values.read_optional(source, lambda: values.text(source)) or ""

    cell = text(rule.source)
    if rule.asterisk_ids:
        is_inner = is_inner_local_channel(cell, *map(text, rule.asterisk_ids))
        return is_inner and not (isinstance(row, dict) and is_forwarded_outside(row))
    is_listed = normalize_word(cell) in rule.words or any(fnmatchcase(cell, pattern) for pattern in rule.patterns)
    return is_listed != rule.is_except


def _group(mapping: CdrMapping, values: RowValues) -> str:
    """Return ``SourceCall.group``: not empty if the platform may write other rows for the same call."""
    if "other_leg" in mapping.sources:
        leg = values.identifier(mapping.sources["other_leg"]) or values.identifier(mapping.sources["call_id"])
        return LEGS + leg
    if "variant" in mapping.sources:
        return VARIANT + values.text(mapping.sources["variant"])
    return values.identifier(mapping.sources["group"]) if "group" in mapping.sources else ""


def _released_by(source: ColumnSource | None, values: RowValues) -> ReleasedBy:
    """Return who ended the call. An unknown word is noted, and does not reject the row."""
    found = None if source is None else values.read_optional(source, lambda: values.choice(source, ReleasedBy))
    return found or ReleasedBy.UNKNOWN


def _topology(source: ColumnSource | None, values: RowValues) -> ConferenceTopology | None:
    """Return the topology of a conference. An unknown word is noted, and does not reject the row."""
    return None if source is None else values.read_optional(source, lambda: values.choice(source, ConferenceTopology))


def _codec(mapping: CdrMapping, values: RowValues) -> str:
    source = mapping.sources.get("codec")
    return rtp_encoding_name((source and values.read_optional(source, lambda: values.text(source))) or "")


def _address(mapping: CdrMapping, values: RowValues) -> str:
    """Return the IP address that a call came from, empty if there is none; an invalid one is noted."""
    source = mapping.sources.get("source_address")
    if source is None:
        return ""

    def read() -> str:
        text = values.text(source)
        address = parse_ip_address(text)
        if address is None:
            raise FieldError("invalid address", where=source.name, expected="an IPv4 or IPv6 address")
        return address

    return values.read_optional(source, read) or ""


def _quality(table: QualitySource, values: RowValues, band: AudioBand) -> SourceQuality | None:
    """Return the voice quality that one side of the call heard, from the columns in ``table``.

    band: the audio band of the call's codec. None if there is neither a MOS nor the round trip, jitter and loss to
    calculate one.
    """

    def amount(name: str, most: int, least: int = 0) -> int | None:
        quantity = table.quantities.get(name)
        if quantity is None:
            return None
        return values.read_optional(quantity.source, lambda: _quantity_in_bounds(quantity, values, least, most))

    mean = amount("mos", 5000, MOS_MILLI_MIN) or 0
    average = SourceQualityReading(mean, amount("rtt", U32_MAX), amount("jitter", U32_MAX), amount("loss", 1_000_000))
    if not has_mos_or_inputs(average):
        return None
    worst = amount("mos_min", 5000, MOS_MILLI_MIN)
    best = amount("mos_max", 5000, MOS_MILLI_MIN)
    counts = {name: amount(name, U32_MAX) for name in COUNTERS}
    return SourceQuality(
        observer=table.observer,
        samples=counts["samples"] if "samples" in table.quantities else 1,
        average=average,
        lowest=SourceQualityReading(worst) if worst and worst <= mean else None,
        highest=SourceQualityReading(best) if best and best >= mean else None,
        method=table.method,
        band=table.band or band,
        kind=table.kind,
        r_milli=amount("r", R_MILLI_MAX) or None,
        one_way_us=amount("one_way", U32_MAX),
        packets_expected=counts["packets_expected"] or 0,
        packets_lost=counts["packets_lost"] or 0,
        packets_discarded=counts["packets_discarded"] or 0,
        loss_events=counts["loss_events"] or 0,
    )


def _quantity_in_bounds(quantity: QuantitySource, values: RowValues, least: int, most: int) -> int | None:
    """Return a quantity, None if it is not set. Raises FieldError unless it is 0, or from ``least`` to ``most``."""
    if values.text(quantity.source) in _UNSET_FIGURES:
        return None
    found = values.amount(quantity, most)
    if found and found < least:
        expected = f"{least * quantity.denominator // quantity.numerator} or more, or 0 for none"
        raise FieldError("invalid number", where=quantity.source.name, expected=expected)
    return found
