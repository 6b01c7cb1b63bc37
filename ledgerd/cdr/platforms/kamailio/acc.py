"""Adapter for Kamailio's transaction accounting: ``acc_json`` lines for each INVITE and BYE.

A proxy without the dialog module writes no CDRs, but these lines:

- an INVITE with 2xx begins a call, answered at ``time``;
- a BYE ends it, at ``time``;
- an INVITE that failed is a whole call. If its field ``setup_time`` is empty, it is a re-INVITE instead, and changes
  nothing.

docs/reference/cdr-fields.md describes the fields, and docs/connect/kamailio.md the configuration.
"""

from collections.abc import Mapping
from functools import partial
from typing import Any, Final

import msgspec

from ledger.cdr import ReleasedBy
from ledger.errors import FieldError
from ledgerd.cdr.platforms.added_fields import CALLER_POST_DIAL_FIELD, POST_DIAL_FIELD, parse_delay_ms, read_lrn
from ledgerd.cdr.platforms.base import U32_MAX, Adapter, DocumentKind, decimal_seconds_to_ms, decode_or_none
from ledgerd.cdr.platforms.fields import Fields, check_options, decode_fields
from ledgerd.cdr.platforms.hangup_causes import parse_reason_header, parse_sip_status, released_by_code
from ledgerd.cdr.platforms.kamailio.cdr_fields import RINGING_MS_MAX
from ledgerd.cdr.platforms.kamailio.tolerant import NOT_TEXT
from ledgerd.cdr.platforms.leg_by_trunk import parse_leg
from ledgerd.cdr.platforms.outgoing_attempts import ATTEMPT_FIELD, ATTEMPTS_MAX, as_attempt
from ledgerd.cdr.platforms.parsed_calls import PartRole, Source, SourceCall, SourcePart
from ledgerd.cdr.platforms.party_fields import CALLEE, CALLER, SENT_TO

NAME: Final = "kamailio-acc"
CHALLENGES: Final = frozenset({401, 407})
"""Responses that ask for a password. The device then repeats its request with one. So an INVITE with such a response
began no call, and a BYE with one ended none."""
OTHERS: Final = frozenset({
    "ACK", "CANCEL", "INFO", "MESSAGE", "NOTIFY", "OPTIONS", "PRACK", "PUBLISH", "REFER", "REGISTER", "SUBSCRIBE",
    "UPDATE",
})  # fmt: skip
"""Requests that neither begin nor end a call. The INVITE's own line shows the effect of a CANCEL."""


class _MethodAndStatus(msgspec.Struct):
    """The fields that show whether a line belongs to a call."""

    method: str = ""
    sip_code: str | int = ""


class KamailioAccAdapter(Adapter):
    """Reads ``acc_json`` lines; each is one transaction."""

    def __init__(self) -> None:
        super().__init__(NAME, DocumentKind.KAMAILIO_ACC, read_line)

    def skip_reason(self, document: bytes) -> str:
        """Return why a line is skipped; empty if it is not.

        Skipped are requests other than INVITE and BYE, and those that were refused because they had no password yet.
        """
        line = decode_or_none(document, _MethodAndStatus)
        if line is None:
            return ""
        if line.method in OTHERS:
            return f"{line.method} does not start or end a call"
        is_challenged = str(line.sip_code) in {str(code) for code in CHALLENGES}
        return (
            f"{line.method} will be repeated with credentials"
            if is_challenged and line.method in {"INVITE", "BYE"}
            else ""
        )

    def validate_or_parse(self, document: bytes) -> Source:
        """Return the call, or part of one, in a line.

        Raises FieldError if the line is invalid, or if the response only asked for a password (401 or 407).
        """
        source = self.parse(document)
        if isinstance(source, SourceCall) and source.sip_code in CHALLENGES:
            raise FieldError(
                "an authentication challenge does not start a call",
                where="sip_code",
                expected="a status other than 401 or 407",
            )
        return source


def make_kamailio_acc(options: Mapping[str, Any]) -> KamailioAccAdapter:
    """Return the adapter for transaction accounting. Raises ConfigError if any option is set."""
    check_options(NAME, options)
    return KamailioAccAdapter()


def read_line(document: bytes) -> Source:
    """Parse a line into a part of a call, or a failed call.

    Required are ``time``, ``method``, ``callid``, ``from_tag`` and ``sip_code``. Raises FieldError naming the field.
    """
    fields, raw = decode_fields(document)
    method = fields.required("method")
    code = int(parse_sip_status(fields.text("sip_code")) or fields.integer("sip_code", 699, 100) or 0) or None
    if code is None:
        raise FieldError("missing value", where="sip_code", expected="100 to 699", actual="none")
    if method == "INVITE":
        return _read_invite(fields, code, raw)
    if method == "BYE":
        return _read_bye(fields, code, raw)
    raise FieldError(
        "this request does not start or end a call", where="method", expected="INVITE or BYE", actual=method
    )


def _read_invite(fields: Fields, code: int, raw: str) -> Source:
    if code < 200:
        raise FieldError(
            "the SIP status is not a final response",
            where="sip_code",
            expected="200 to 699",
            actual=code,
            hint="Set early_media to 0",
        )
    answered = code < 300
    if not answered and "setup_time" in fields.names() and fields.raw_text("setup_time") == "":
        return _read_refused_reinvite(fields, raw)
    time_ms, step_ms = _time_and_precision(fields)
    call = SourceCall(
        platform=NAME,
        call_id=_call_id(fields),
        raw=raw,
        from_tag=fields.required("from_tag"),
        to_tag=_text(fields, "to_tag"),
        invite_cseq=fields.optional_number("cseq", U32_MAX) or 0,
        caller=_text(fields, "from") or CALLER.read(partial(_text, fields)),
        callee=_text(fields, "to") or CALLEE.read(partial(_text, fields)),
        source_address=_text(fields, "src_ip"),
        setup_ms=_setup_ms(fields, time_ms),
        answer_ms=time_ms if answered else 0,
        end_ms=0 if answered else time_ms,
        sip_code=code,
        q850_cause=0 if answered else parse_reason_header(_text(fields, "reason")),
        released_by=ReleasedBy.UNKNOWN if answered else released_by_code(code),
        time_step_ms=step_ms,
        request_uri=SENT_TO.read(partial(_text, fields)),
        leg=parse_leg(_text(fields, "leg")),
        lrn=read_lrn(fields.names(), fields.text),
        post_dial_ms=parse_delay_ms(fields.raw_text(POST_DIAL_FIELD)),
        caller_post_dial_ms=parse_delay_ms(fields.raw_text(CALLER_POST_DIAL_FIELD)),
        notes=tuple(fields.notes),
    )
    if not answered:
        return as_attempt(call, fields.optional_number(ATTEMPT_FIELD, ATTEMPTS_MAX))
    # With its flag ``cdr``, OpenSIPS logs one line when the call has ended.
    is_logged_cdr = {"setuptime", "setup_time"} <= set(fields.names())
    if is_logged_cdr and (talk_ms := fields.optional_number("ms_duration", U32_MAX)) is not None:
        return msgspec.structs.replace(call, end_ms=time_ms + talk_ms)
    return SourcePart(
        platform=NAME,
        join=("call-id", call.call_id),
        role=PartRole.BEGIN,
        call=call,
        qualities=(),
        levels=None,
        raw=raw,
    )


def _read_refused_reinvite(fields: Fields, raw: str) -> SourcePart:
    """Return the ``SourcePart`` for a rejected re-INVITE. It has no figures, so the call's record does not change."""
    call_id = _call_id(fields)
    from_tag = fields.required("from_tag")
    call = SourceCall(platform=NAME, call_id=call_id, raw=raw, from_tag=from_tag, to_tag=_text(fields, "to_tag"))
    return SourcePart(
        platform=NAME, join=("call-id", call_id), role=PartRole.QUALITY, call=call, qualities=(), levels=None, raw=raw
    )


def _call_id(fields: Fields) -> str:
    """Return the Call-ID: acc names it ``callid``, CDRs and most other programs ``call_id``."""
    return fields.required("call_id" if fields.raw_text("callid") == "" and fields.raw_text("call_id") else "callid")


def _setup_ms(fields: Fields, time_ms: int) -> int:
    """Return the time of the INVITE, or ``time_ms``, the time of its response, if that of the INVITE is unusable.

    The INVITE may seem to be later than its response if the proxy's clock was set back in between.
    """
    text = _text(fields, "setup_time")
    if not text:
        return time_ms
    try:
        setup_ms = decimal_seconds_to_ms(text, "setup_time")
    except FieldError as error:
        fields.note_left_out("setup_time", error.expected)
        return time_ms
    if setup_ms < time_ms - RINGING_MS_MAX:
        fields.note_left_out("setup_time", "a time less than a day before the answer")
        return time_ms
    return min(setup_ms, time_ms)


def _read_bye(fields: Fields, code: int, raw: str) -> SourcePart:
    """Return the end of a call with the tags of the BYE, whose sender counts as the caller until the parts are merged.

    URIs, address and CSeq of the BYE are not those of the call, and stay in ``raw``.
    """
    if code in CHALLENGES:
        raise FieldError(
            "an authentication challenge does not end a call",
            where="sip_code",
            expected="a status other than 401 or 407",
            actual=code,
            hint="Check failed_filter",
        )
    end_ms, step_ms = _time_and_precision(fields)
    call = SourceCall(
        platform=NAME,
        call_id=_call_id(fields),
        raw=raw,
        from_tag=fields.required("from_tag"),
        to_tag=_text(fields, "to_tag"),
        end_ms=end_ms,
        q850_cause=parse_reason_header(_text(fields, "reason")),
        released_by=ReleasedBy.CALLER,
        time_step_ms=step_ms,
        notes=tuple(fields.notes),
    )
    return SourcePart(
        platform=NAME, join=("call-id", call.call_id), role=PartRole.END, call=call, qualities=(), levels=None, raw=raw
    )


def _time_and_precision(fields: Fields) -> tuple[int, int]:
    """Return the line's time and its precision, both in milliseconds: 1000 if the value has no decimals, else 1."""
    value = fields.value("time")
    # repr returns the shortest text for a float, which keeps the microseconds of any time in this century.
    text = repr(value) if isinstance(value, float) else str(value)
    if isinstance(value, bool) or not isinstance(value, int | float | str) or value == "":
        found = "none" if value in (None, "") else type(value).__name__
        raise FieldError(
            "missing value", where="time", expected="seconds since 1970, with acc_time_mode 0, 1 or 2", actual=found
        )
    if ":" in text:
        expected = "seconds since 1970"
        hint = "Set acc_time_mode to 2, because formatted dates do not include a time zone"
        raise FieldError("unsupported time format", where="time", expected=expected, actual=text, hint=hint)
    return decimal_seconds_to_ms(text, "time"), 1 if "." in text else 1000


def _text(fields: Fields, name: str) -> str:
    """Return an optional text, empty if it is not set or was not UTF-8."""
    text = fields.text(name)
    if text == NOT_TEXT:
        fields.note_left_out(name, "UTF-8")
        return ""
    return text
