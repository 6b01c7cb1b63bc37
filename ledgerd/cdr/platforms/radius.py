"""Adapter for RADIUS accounting: the attributes of a request by name, as a JSON object.

Two kinds of devices send it:

- Gateways and session border controllers (Cisco, Oracle, Ribbon) describe the whole call in its Stop. Their Start only
  shows that a call began, so that a lost Stop is noticed.
- The proxies Kamailio and OpenSIPS send a Start for an INVITE that was answered and a Stop for its BYE, which are read
  like lines of ``kamailio-acc``, or one Stop for a whole dialog, which is read like an event of ``opensips``.

Source: RFC 2866, RFC 2869; docs/connect/radius.md.
"""

from collections.abc import Mapping
from functools import partial
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from ledger.cdr import Observer, QualityMethod, ReleasedBy
from ledger.errors import EncodingError, FieldError
from ledgerd.cdr.platforms.added_fields import POST_DIAL_FIELD, read_lrn
from ledgerd.cdr.platforms.base import Adapter, DocumentKind
from ledgerd.cdr.platforms.fields import Values, check_options, choose_option, decode_object, decode_utf8
from ledgerd.cdr.platforms.hangup_causes import released_by_code, sip_of_cause
from ledgerd.cdr.platforms.kamailio.acc import KamailioAccAdapter, read_line
from ledgerd.cdr.platforms.leg_direction import OUTGOING, leg_direction
from ledgerd.cdr.platforms.mapping.mapped_call import make_mapped_call
from ledgerd.cdr.platforms.mapping.mapping_file import CdrMapping, parse_mapping
from ledgerd.cdr.platforms.opensips import read_event
from ledgerd.cdr.platforms.parsed_calls import (
    PartRole,
    Source,
    SourceCall,
    SourcePart,
    SourceQuality,
    SourceQualityReading,
)
from ledgerd.cdr.platforms.row_documents import split_json_lines
from ledgerd.cdr.redundant_figures import TALK_DIFFERS, compare_durations

NAME: Final = "radius"
JOIN_WAIT_S: Final = 5
"""How many seconds a call waits for its Start request after the Stop. A Start that had to be sent again may arrive
later than the Stop."""

START: Final = "1"
STOP: Final = "2"
FAILED: Final = "15"
"""The Acct-Status-Type that Kamailio and OpenSIPS send for a failed INVITE."""
_STATUSES: Final = {"3": "an Interim-Update", "7": "Accounting-On", "8": "Accounting-Off"}
OF_A_CALL: Final = frozenset({START, STOP, FAILED})
FAILED_CSEQ: Final = 1 << 32
"""Added to the CSeq of an unanswered call, so that its record cannot take the place of a later attempt that is
answered, even if the device reports the two to different agents. A real CSeq is below this."""
_FRAMED: Final = "2"
"""The Service-Type of sessions that are not calls, such as those of a broadband line."""

_METHODS: Final = {"1": "INVITE", "2": "CANCEL", "4": "ACK", "8": "BYE", "256": "MESSAGE"}
"""The SIP methods by their numbers in requests from Kamailio and OpenSIPS, as far as they are used here."""
_PROXY_FIELDS: Final[Mapping[str, tuple[str, ...]]] = {
    "callid": ("Acct-Session-Id",),
    "from_tag": ("Sip-From-Tag",),
    "to_tag": ("Sip-To-Tag",),
    "sip_code": ("Sip-Response-Code",),
    "from": ("Calling-Station-Id",),
    "to": ("Called-Station-Id",),
    "ruri": ("Sip-Translated-Request-URI", "Sip-Req-URI"),
    "src_ip": ("Sip-Source-IP-Address",),
    "cseq": ("Sip-CSeq",),
    "setup_time": ("Sip-Call-Created",),
    "duration": ("Sip-Call-Duration",),
    "setuptime": ("Sip-Call-Setuptime",),
}
"""The fields of ``kamailio-acc`` and ``opensips``, with the attributes that have them. Sip-Call-MSDuration is not used,
because OpenSIPS computes it wrongly: it is a remainder, and not the call's duration."""

_UNIQUE_IDS: Final = ("Acme-Session-Ingress-CallId", "call-id", "h323-conf-id")
"""Attributes with a globally unique id of a gateway's call, the best first."""
_OWN_IDS: Final = ("Acct-Multi-Session-Id", "Acct-Session-Id")
"""Attributes with an id that is only unique at one gateway, and only until it restarts."""
_DEVICES: Final = ("NAS-Identifier", "NAS-IP-Address", "NAS-IPv6-Address")
_MAPPING: Final = """
time_step_ms = 1
[call]
call_id = "call_id"
from_tag = "begun"
caller = { column = ["Calling-Station-Id", "NET-Calling-Number"] }
callee = { column = ["Called-Station-Id", "NET-Called-Number"] }
source_address = { column = ["Acme-Ingress-Remote-Addr", "NET-Ingress-Remote-Addr", "h323-remote-address"] }
setup = { column = ["h323-setup-time", "NET-Setup-Time"], time = "iso" }
answer = { column = ["h323-connect-time", "NET-Connect-Time"], time = "iso" }
end = { column = ["h323-disconnect-time", "NET-Disconnect-Time", "Event-Timestamp"], time = "iso" }
duration = "length"
talk = "length"
sip_code = { constant = 200 }
"""
"""The mapping by which the Stop of a gateway is read. The adapter adds ``call_id``, ``begun`` and, for a device without
times, ``length``."""


class RadiusAdapter(Adapter):
    """Reads the attributes of accounting requests."""

    def __init__(self, mapping: CdrMapping, other_leg: str) -> None:
        """other_leg: which of the two legs of a gateway's call is not recorded, ``answer`` or ``originate``."""
        super().__init__(
            NAME, DocumentKind.RADIUS, partial(read_request, mapping), split_json_lines, depends_on_options=True
        )
        self._other_leg = other_leg

    def skip_reason(self, document: bytes) -> str:
        """Return why a request is skipped, such as one about the leg that is not recorded; empty if it is not."""
        try:
            request = _AccountingRequest(document)
        except EncodingError:
            return ""
        status = request.text("Acct-Status-Type")
        if status in _STATUSES:
            return f"{_STATUSES[status]} does not end a call"
        if (status.isdecimal() and status not in OF_A_CALL) or (request.is_of_proxy and not request.method):
            return "this request does not start or end a call"
        if request.is_of_proxy:
            return _ACC.skip_reason(request.to_json())
        if request.text("Acme-SIP-Status") in {"401", "407"} and request.text("Acct-Session-Time") in {"", "0"}:
            return "the INVITE will be repeated with credentials"
        if request.text("Service-Type") == _FRAMED:
            return "a data session is not a call"
        return "the other leg of a call" if request.text("h323-call-origin").lower() == self._other_leg else ""


_ACC: Final = KamailioAccAdapter()


def make_radius(options: Mapping[str, Any]) -> RadiusAdapter:
    """Return the adapter for RADIUS accounting requests. Raises ConfigError naming the option."""
    check_options(NAME, options, frozenset({"timezone", "call_origin"}))
    other_leg = choose_option(NAME, options, "call_origin", {"answer": "originate", "originate": "answer"})
    return RadiusAdapter(parse_mapping(NAME, _MAPPING, f"sources.{NAME}", options.get("timezone")), other_leg)


class _AccountingRequest(Values):
    """The attributes of an accounting request."""

    def __init__(self, document: bytes) -> None:
        """Decode a document. Raises EncodingError."""
        self.raw = decode_utf8(document)
        self.attributes = decode_object(document)
        super().__init__(self.attributes, [])

    @property
    def is_of_proxy(self) -> bool:
        """Return whether a SIP proxy sent the request, and not a gateway."""
        return "Sip-Method" in self.attributes

    @property
    def method(self) -> str:
        """Return the SIP method, empty for one that neither begins nor ends a call."""
        method = self.text("Sip-Method")
        return _METHODS.get(method, method.upper() if method.isalpha() else "")

    def event_time(self) -> str:
        """Return the time of the event in seconds since 1970, by the sender's clock if it is known."""
        stamp, arrival, delay = (self.text(name) for name in ("Event-Timestamp", "Timestamp", "Acct-Delay-Time"))
        if stamp or not arrival.isdecimal():
            return stamp
        return str(int(arrival) - (int(delay) if delay.isdecimal() else 0))

    def to_json(self) -> bytes:
        """Return a proxy's request as JSON with the fields of ``kamailio-acc`` and ``opensips``."""
        fields = {name: self.text(*attributes) for name, attributes in _PROXY_FIELDS.items()}
        found = {name: value for name, value in fields.items() if value}
        added = {"lrn": read_lrn(self.names(), self.text), POST_DIAL_FIELD: self.text(POST_DIAL_FIELD)}
        return msgspec.json.encode({**found, **added, "method": self.method, "time": self.event_time()})


def read_request(mapping: CdrMapping, document: bytes) -> Source:
    """Parse the attributes of a request into a call, or a part of one. Raises EncodingError or FieldError."""
    request = _AccountingRequest(document)
    status = request.text("Acct-Status-Type")
    if status not in OF_A_CALL:
        raise FieldError(
            "this request does not start or end a call", where="Acct-Status-Type", expected="1, 2 or 15", actual=status
        )
    if request.is_of_proxy:
        return _mark_if_failed(_read_proxy(request, is_whole=status == STOP and request.method == "INVITE"))
    call_id, begun = _call_id_and_time(request)
    if status == START:
        # A gateway's Start contains nothing to record. It only waits for the Stop, whose call includes it.
        return SourcePart(
            platform=NAME,
            join=("call-id", call_id),
            role=PartRole.QUALITY,
            call=None,
            qualities=(),
            levels=None,
            raw="",
        )
    call = _read_gateway(mapping, request, {"call_id": call_id, "begun": begun})
    if not call.answer_ms and leg_direction(request.attributes) == OUTGOING:
        # The outgoing legs of a call share its identifier, but each counts against its own supplier.
        call = replace(call, from_tag=f"{call.from_tag};{request.text('Acct-Session-Id')}")
    return _mark_if_failed(call)


def _mark_if_failed(source: Source) -> Source:
    """Give an unanswered call an identity of its own, see FAILED_CSEQ."""
    if isinstance(source, SourceCall) and not source.answer_ms:
        return replace(source, invite_cseq=source.invite_cseq + FAILED_CSEQ)
    return source


def _call_id_and_time(request: _AccountingRequest) -> tuple[str, str]:
    """Return the id of a gateway's call, and the time that makes it unique; empty if the id itself is unique.

    Raises FieldError if the request has no id.
    """
    unique = request.text(*_UNIQUE_IDS)
    if unique:
        return unique, ""
    own = request.text(*_OWN_IDS)
    if not own:
        raise FieldError("missing value", where="Acct-Session-Id", expected="a call identifier", actual="none")
    begun = request.text("h323-setup-time", "NET-Setup-Time", "Event-Timestamp")
    # If only the time of arrival is known, a repeated request may be a second later, but nearly always in the same
    # hour.
    hour = int(request.event_time() or 0) // 3600 if not begun else 0
    return f"{request.text(*_DEVICES)}/{own}", begun or f"hour {hour}"


def _read_proxy(request: _AccountingRequest, *, is_whole: bool) -> Source:
    """Return the call, or part of one, that Kamailio or OpenSIPS reports.

    is_whole: the request describes a whole dialog, and not a single INVITE or BYE.
    """
    source = read_event(QualityMethod.RTPENGINE_10, request.to_json()) if is_whole else read_line(request.to_json())
    if isinstance(source, SourceCall):
        return replace(source, platform=NAME, raw=request.raw)
    call = source.call and replace(source.call, platform=NAME, raw=request.raw)
    return replace(source, platform=NAME, raw=request.raw, call=call)


def _read_gateway(mapping: CdrMapping, request: _AccountingRequest, identity: Mapping[str, str]) -> SourceCall:
    """Return the call that a gateway reports in its Stop request."""
    row = {name: str(value) for name, value in request.attributes.items() if not isinstance(value, list | dict)}
    row |= {**identity, "Event-Timestamp": request.event_time()}
    talk = request.text("Acct-Session-Time")
    end = request.text("h323-disconnect-time", "NET-Disconnect-Time")
    if not end:
        # Other devices do not send the end: the session ended at the time of the event, and lasted for the session
        # time.
        row["length"] = talk
    elif talk in {"", "0"} and request.text("h323-connect-time", "NET-Connect-Time") == end:
        # This is how a gateway reports an unanswered call.
        row = {name: value for name, value in row.items() if name not in {"h323-connect-time", "NET-Connect-Time"}}
    try:
        call = make_mapped_call(mapping, row, request.raw)
    except FieldError as error:
        if error.what.startswith("unexpected time zone "):
            hint = f"Set timezone in [sources.{NAME}] to the gateway's time zone"
            raise FieldError(error.what, where=error.where, expected=error.expected, hint=hint) from None
        raise
    if not (call.caller or call.callee):
        raise FieldError(
            "the request does not describe a call",
            where="Calling-Station-Id",
            expected="a caller or callee",
            actual="neither",
        )
    cause = _q850_cause(request)
    sip_code = request.text("Acme-SIP-Status")
    code = int(sip_code) if sip_code.isdecimal() and 100 <= int(sip_code) <= 699 else 0
    if not call.answer_ms and not code and cause:
        # Cause 16, normal clearing, without an answer means that the caller hung up.
        code = 487 if cause == 16 else sip_of_cause(cause)
    is_by_network = request.text("Acme-Disconnect-Initiator") == "3"
    released = ReleasedBy.NETWORK if is_by_network else ReleasedBy.UNKNOWN
    # Some devices count the session time from the setup, so it may equal either duration.
    stated_ms = int(talk) * 1000 if talk.isdecimal() and len(talk) <= 10 else None
    differences = compare_durations(
        (call.setup_ms, call.answer_ms, call.end_ms), talk_ms=stated_ms, duration_ms=stated_ms
    )
    return replace(
        call,
        platform=NAME,
        sip_code=200 if call.answer_ms else code,
        q850_cause=cause,
        released_by=released if call.answer_ms or is_by_network else released_by_code(code),
        qualities=_qualities(request) if call.answer_ms else (),
        notes=(*call.notes, TALK_DIFFERS) if len(differences) == 2 else call.notes,
    )


def _q850_cause(request: _AccountingRequest) -> int:
    """Return the Q.850 cause, 0 if unknown. Cisco writes it in hexadecimal; Oracle writes codes of its own."""
    text = request.text("h323-disconnect-cause")
    if "Acme-Session-Ingress-CallId" in request.attributes:
        return 0
    try:
        cause = int(text, 16)
    except ValueError:
        return 0
    return cause if 0 < cause <= 127 else 0


def _qualities(request: _AccountingRequest) -> tuple[SourceQuality, ...]:
    """Return one quality with the mean of the MOS on both sides of an Oracle SBC; none if it sent no MOS.

    The SBC sends a MOS without its decimal point, such as 43 or 430 for 4.3. The value is unambiguous, because a MOS is
    at most 5.
    """
    found = []
    for name in ("Acme-Calling-MOS", "Acme-Called-MOS"):
        text = request.text(name)
        milli = int(text) * 1000 if text.isdecimal() and len(text) <= 4 else 0
        while milli > 5000:
            milli //= 10
        if milli >= 1000:
            found.append(milli)
    if not found:
        return ()
    average = SourceQualityReading(sum(found) // len(found))
    return (SourceQuality(Observer.BOTH, 1, average, method=QualityMethod.MEASURED),)
