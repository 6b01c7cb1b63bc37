"""What the reader of call exports adds to a row's document, and the call that this describes. No I/O.

The reader has these values already, and passes the call on with the document. Only a document that has lost its call,
such as a dead letter, is decoded.
"""

from functools import lru_cache
from hashlib import sha256
from operator import attrgetter
from typing import Final

import msgspec

from ledger.cdr import Leg, Observer, QualityMethod
from ledger.errors import FieldError
from ledger.models.quality_rating import PPM
from ledgerd.base.tables.cell_values import clean_cell, parse_identifier, parse_party
from ledgerd.cdr.platforms.base import TIME_MS_MAX
from ledgerd.cdr.platforms.fields import UNSET
from ledgerd.cdr.platforms.hangup_causes import SIP_OF_Q850
from ledgerd.cdr.platforms.ip_addresses import parse_ip_address
from ledgerd.cdr.platforms.local_times import choose_times
from ledgerd.cdr.platforms.outgoing_attempts import to_supplier_side
from ledgerd.cdr.platforms.parsed_calls import (
    PARTIAL,
    OutgoingSide,
    SourceCall,
    SourceQuality,
    SourceQualityReading,
)

EXPORT: Final = "export"
"""The preset for the rows of call exports that are read with a profile."""
EXPORT_PLATFORM: Final = f"{EXPORT}@UTC"
READING_FIELD: Final = "as_read"
DETAILS_FIELD: Final = "ledgerd_details"
"""Follows the ID of the export. Both depend on the rest of the file, and are left out of the content hash."""
INBOUND_LEG: Final = "terminating"
_NULL: Final = UNSET | {"NULL", r"\N"}
_FAILURE_MIN: Final = 300
_NO_SIDE: Final = OutgoingSide()
_INVALID_ADDRESS: Final = ("source_address (src_ip) left out: expected an IPv4 or IPv6 address",)


class RowReading(msgspec.Struct, gc=False, kw_only=True):
    """The times and numbers of a row. They are part of its record's content hash, so the fields must not change."""

    setup_ms: int
    answer_ms: int | None = None
    end_ms: int
    called: str = ""
    caller: str = ""
    call_id: str
    """``identity`` if the row has no Call-ID."""
    leg: str | None = None
    identity: str


class RowDetails(msgspec.Struct, gc=False, kw_only=True, omit_defaults=True):
    """What else was read from a row, or from the rest of its file. No field may be a JSON object."""

    time_step_ms: int = 1000
    stated_talk_ms: int = 0
    """From the duration column of a file that also has answer and end times."""
    sip_code: int = 0
    q850_cause: int = 0
    post_dial_ms: int | None = None
    mos_milli: int = 0
    loss_ppm: int | None = None
    packets_received: int = 0
    packets_lost: int | None = None
    delay_us: int = 0
    jitter_us: int | None = None
    lrn: str = ""
    outgoing_caller: str = ""
    outgoing_callee: str = ""
    outgoing_call_id: str = ""
    outgoing_sip_code: int = 0
    outgoing_q850_cause: int = 0
    outgoing_post_dial_ms: int | None = None
    outgoing_mos_milli: int = 0
    outgoing_loss_ppm: int | None = None
    outgoing_packets_received: int = 0
    outgoing_packets_lost: int | None = None
    outgoing_delay_us: int = 0
    outgoing_jitter_us: int | None = None
    has_guessed_prefix: bool = False
    """The called number lacks a tech prefix that the user did not name, so a trunk's number format overrides it."""
    is_attempt: bool = False
    is_repeat: bool = False
    is_identical: bool = False
    """An earlier row of the file has the same cells, and nothing shows that they are two calls."""
    may_be_part: bool = False
    part_number: int = 0
    has_more_parts: bool = False
    has_earlier_parts: bool = False
    part_durations: str = ""
    notes: tuple[str, ...] = ()
    earlier_reading: str = ""
    """The JSON of the row's ``RowReading`` in release 1.9, if that differs."""


class _RowDocument(msgspec.Struct, rename={"reading": READING_FIELD, "details": DETAILS_FIELD}):
    reading: RowReading
    details: RowDetails = msgspec.field(default_factory=RowDetails)
    src_ip: str = ""


_outgoing_details: Final = attrgetter(*(name for name in RowDetails.__struct_fields__ if name.startswith("outgoing_")))
_NO_OUTGOING_DETAILS: Final = _outgoing_details(RowDetails())
_decode: Final = msgspec.json.Decoder(_RowDocument).decode
_encode: Final = msgspec.json.Encoder().encode


def row_identity(*, setup_ms: int, end_ms: int, called: str, caller: str, occurrence: int) -> str:
    """Return the identity of a row. occurrence: its position among the similar rows of its file, from 1."""
    return f"row-{sha256(_encode((setup_ms, end_ms, called, caller, occurrence))).hexdigest()[:32]}"


def parse_export_row(raw: str) -> SourceCall:
    """Return the call in a row's document. Raises FieldError."""
    try:
        row = _decode(raw)
    except msgspec.ValidationError as error:
        raise FieldError("invalid row", where=READING_FIELD, expected="a row of a call export", actual=error) from None
    return make_export_call(row.reading, row.details, row.src_ip, raw)


def as_read_earlier(call: SourceCall) -> SourceCall | None:
    """Return the call that release 1.9 read from the same row of an export; None unless that is another."""
    if '"earlier_reading":"' not in call.raw:
        return None
    try:
        row = _decode(call.raw)
        # Only this member of the document differs, apart from the details, which no hash covers.
        member = f'"{READING_FIELD}":'
        raw = call.raw.replace(member + _encode(row.reading).decode(), member + row.details.earlier_reading, 1)
        return parse_export_row(raw)
    except msgspec.DecodeError, FieldError:
        return None


def make_export_call(reading: RowReading, details: RowDetails, address: str, raw: str) -> SourceCall:
    """Return the call of a row. address: where it came from, as written. Raises FieldError."""
    setup_ms = reading.setup_ms
    answer_ms = reading.answer_ms or 0
    end_ms = reading.end_ms
    if not 0 < setup_ms <= (answer_ms or setup_ms) <= end_ms <= TIME_MS_MAX:
        setup_ms, answer_ms, end_ms = _ordered_times(reading)
    # The difference of two times in whole seconds is less exact than the duration that the switch has measured.
    has_whole_seconds = answer_ms % 1000 == end_ms % 1000 == 0
    if (
        answer_ms
        and details.stated_talk_ms
        and has_whole_seconds
        and abs(end_ms - answer_ms - details.stated_talk_ms) <= 1000
    ):
        end_ms = answer_ms + details.stated_talk_ms
    source_address = _parse_address(address)
    call = SourceCall(
        call_id=parse_identifier(reading.call_id.strip(), "call_id") or reading.identity,
        from_tag=reading.identity,
        caller=_party(reading.caller, "caller"),
        callee=_party(reading.called, "callee"),
        source_address=source_address or "",
        setup_ms=setup_ms,
        answer_ms=answer_ms,
        end_ms=end_ms,
        sip_code=200 if answer_ms else _failure_code(details.sip_code, details.q850_cause),
        q850_cause=details.q850_cause,
        qualities=_incoming_quality(details) if answer_ms else (),
        raw=raw,
        platform=EXPORT_PLATFORM,
        leg=Leg.TERMINATING if reading.leg == INBOUND_LEG else None,
        time_step_ms=details.time_step_ms,
        notes=(*details.notes, *_INVALID_ADDRESS) if source_address is None else details.notes,
        group=PARTIAL if details.may_be_part else "",
        lrn=details.lrn,
        post_dial_ms=details.post_dial_ms,
        outgoing=_outgoing_side(details, is_answered=bool(answer_ms)),
        part_number=details.part_number,
        has_more_parts=details.has_more_parts,
        has_earlier_parts=details.has_earlier_parts,
        part_durations=details.part_durations,
        is_repeat=details.is_repeat,
    )
    # The row has an identity of its own already, under which it may have been recorded.
    return to_supplier_side(call) if details.is_attempt and not answer_ms else call


def _failure_code(sip_code: int, q850_cause: int) -> int:
    return sip_code if sip_code >= _FAILURE_MIN else SIP_OF_Q850.get(q850_cause, 0)


def _incoming_quality(row: RowDetails) -> tuple[SourceQuality, ...]:
    if not (row.mos_milli or row.delay_us):
        return ()
    loss_ppm = _loss_ppm(row.loss_ppm, row.packets_received, row.packets_lost)
    return _qualities(row.mos_milli, row.delay_us, row.jitter_us, loss_ppm)


def _outgoing_quality(row: RowDetails) -> tuple[SourceQuality, ...]:
    if not (row.outgoing_mos_milli or row.outgoing_delay_us):
        return ()
    loss_ppm = _loss_ppm(row.outgoing_loss_ppm, row.outgoing_packets_received, row.outgoing_packets_lost)
    return _qualities(row.outgoing_mos_milli, row.outgoing_delay_us, row.outgoing_jitter_us, loss_ppm)


def _loss_ppm(stated_ppm: int | None, received: int, lost: int | None) -> int | None:
    return PPM * lost // (received + lost) if stated_ppm is None and received and lost is not None else stated_ppm


def _qualities(mos_milli: int, delay_us: int, jitter_us: int | None, loss_ppm: int | None) -> tuple[SourceQuality, ...]:
    """Return the quality of a side. Without a MOS, the simplified formula gives one, because the codec is unknown."""
    method = QualityMethod.MEASURED if mos_milli else QualityMethod.SIMPLIFIED
    if not mos_milli and (jitter_us is None or loss_ppm is None):
        return ()
    reading = SourceQualityReading(mos_milli, jitter_us=jitter_us, loss_ppm=loss_ppm)
    return (SourceQuality(Observer.BOTH, 1, reading, method=method, one_way_us=delay_us or None),)


def _outgoing_side(details: RowDetails, *, is_answered: bool) -> OutgoingSide | None:
    if _outgoing_details(details) == _NO_OUTGOING_DETAILS:
        return None
    side = OutgoingSide(
        caller=_party(details.outgoing_caller, "outgoing caller"),
        callee=_party(details.outgoing_callee, "outgoing callee"),
        call_id=details.outgoing_call_id,
        sip_code=0 if is_answered else _failure_code(details.outgoing_sip_code, details.outgoing_q850_cause),
        q850_cause=details.outgoing_q850_cause,
        post_dial_ms=details.outgoing_post_dial_ms,
        qualities=_outgoing_quality(details) if is_answered else (),
    )
    return None if side == _NO_SIDE else side


def _ordered_times(reading: RowReading) -> tuple[int, int, int]:
    """Return times that are out of order only by rounding, corrected. Raises FieldError for any others."""
    times = [[time_ms] if time_ms else [] for time_ms in (reading.setup_ms, reading.answer_ms, reading.end_ms)]
    if not all(0 < time_ms <= TIME_MS_MAX for known in times for time_ms in known):
        raise FieldError("time out of range", where="setup, answer, end", expected="1970 to 2099")
    return choose_times(times[0], times[1], times[2], (None, None), 1000)[0]


def _party(text: str, field: str) -> str:
    return "" if not text or text in _NULL else parse_party(text, field)


@lru_cache(maxsize=4096)
def _parse_address(text: str) -> str | None:
    return "" if text in _NULL else parse_ip_address(clean_cell(text))
