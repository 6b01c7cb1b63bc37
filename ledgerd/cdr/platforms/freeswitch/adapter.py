"""Adapters for FreeSWITCH: read a CDR of mod_json_cdr or mod_xml_cdr.

A CDR describes one channel, which is one leg of a call with its own Call-ID. docs/connect/freeswitch.md lists the
variables.

FreeSWITCH measures the quality of the stream that it **receives**. In the caller's leg this is what the callee hears.
"""

import contextlib
import json
import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

import msgspec

from ledger.cdr import OCTETS_MAX, Leg, MosKind, Observer, QualityMethod
from ledger.commitment import PRIVATE_TEXT_MAX
from ledger.errors import EncodingError, FieldError, LedgerError
from ledgerd.cdr.numbers import ANONYMOUS, normalize_party
from ledgerd.cdr.platforms.added_fields import POST_DIAL_FIELD, parse_delay_ms, read_lrn
from ledgerd.cdr.platforms.base import COUNTER_MAX, TIME_MS_MAX, U32_MAX, Adapter, DocumentKind, split_json
from ledgerd.cdr.platforms.fields import Values, check_options, choose_option, decode_object, decode_utf8
from ledgerd.cdr.platforms.freeswitch.encodings import decode_post, decode_variables, parse_xml, repair_json
from ledgerd.cdr.platforms.freeswitch.hangup import failure_code, q850_of_channel, released_by
from ledgerd.cdr.platforms.ip_addresses import parse_ip_address
from ledgerd.cdr.platforms.leg_direction import OUTGOING, is_b_leg, leg_direction, reported_direction
from ledgerd.cdr.platforms.parsed_calls import Source, SourceCall, SourceQuality, SourceQualityReading
from ledgerd.cdr.platforms.questions import ALIVE_MS, MEDIA_TIMEOUT, TIMED_OUT, end_without_bye
from ledgerd.cdr.redundant_figures import compare_durations
from ledgerd.cdr.sip.messages import number_in

MEDIA_TYPES_OF_FORMS: Final = frozenset(
    {"application/x-www-form-urlencoded", "application/x-www-form-base64-encoded", "application/x-www-form-plaintext"}
)

LOST_CAUSES: Final = ("LOSE_RACE", "PICKED_OFF")
"""The hangup causes of a leg to a telephone that rang until another one answered, or picked up the call."""
_LOST_MARKS: Final = [cause.encode() for cause in LOST_CAUSES]
ANSWERED_ELSEWHERE: Final = "another phone in the ring group answered"

LEAD_PACKETS: Final = 10
"""The number of packets after which FreeSWITCH begins to compute the MOS. Until then, it reports the initial value,
4.50."""

CALLER_ID_VARIABLES: Final = (
    "origination_caller_id_number",
    "pre_transfer_caller_id_number",
    "original_caller_id_number",
)
"""The variables that keep an outgoing leg's caller ID. FreeSWITCH overwrites the one in the caller profile when the leg
enters the dialplan, is transferred, or is bridged to another call."""
PUBLIC_NUMBER_DIGITS_MIN: Final = 7
"""Shorter caller IDs are extensions."""

CLOCK_SET_MS: Final = 1000
"""The greatest correction by a time server during a call that is accepted, in milliseconds."""
TIMEOUTS: Final = (("media_timeout_audio", 1), ("media_timeout", 1), ("rtp_timeout_sec", 1000))
HOLD_TIMEOUTS: Final = (("media_hold_timeout_audio", 1), ("media_hold_timeout", 1), ("rtp_hold_timeout_sec", 1000))
"""With TIMEOUTS, the variables that end a silent call, by precedence, and their units in milliseconds."""
USUAL_PACKET_MS: Final = 20
MOS_UNTOUCHED_MILLI: Final = 4500
LONG_VALUE_CHARACTERS: Final = 256
"""Variables longer than this, mostly SDP, are left out if the CDR is too long for the private field ``raw``."""

_SERVICE: Final = re.compile(r"(?:nobody@)?(?:urn:)?(service:sos(?:\.[\w.-]+)?)", re.ASCII | re.IGNORECASE)
"""Matches an emergency service URN, ``urn:service:sos``, also as mod_sofia writes it: as a host and port without a
user."""


class Channel(msgspec.Struct, frozen=True, gc=False):
    """The contents of a CDR, which describes one channel (one leg of a call), in JSON or XML."""

    variables: Values
    profile: Values
    """The caller profile, with caller and callee as the dialplan set them."""
    times: Values
    """The times in the latest caller profile, in microseconds."""
    received: Values
    """Packet counters and quality figures of the received RTP stream."""
    sent: Values
    is_inbound: bool
    """FreeSWITCH received the INVITE of this leg, so the caller is at its other end."""
    has_originator: bool
    """Another channel created this one, or picked it up."""
    raw: str


class FreeswitchAdapter(Adapter):
    """Reads CDRs of FreeSWITCH, and skips those of telephones that rang until another one answered."""

    def skip_reason(self, document: bytes) -> str:
        """Return why a CDR is skipped: its telephone rang until another one answered. Empty for all other CDRs."""
        if any(map(document.__contains__, _LOST_MARKS)):
            with contextlib.suppress(LedgerError):
                source = self.read(document)
                if isinstance(source, SourceCall) and ANSWERED_ELSEWHERE in source.notes:
                    return ANSWERED_ELSEWHERE
        return ""

    def validate_or_parse(self, document: bytes) -> Source:
        """Return the call in a CDR. Raises FieldError if the CDR is invalid, or skipped by ``skip_reason``."""
        if why := self.skip_reason(document):
            raise FieldError(why, where="hangup_cause", expected=f"neither {' nor '.join(LOST_CAUSES)}")
        return self.parse(document)


def make_freeswitch(options: Mapping[str, Any]) -> Adapter:
    """Return the adapter for CDRs of mod_json_cdr. Raises ConfigError naming the option."""
    read = partial(_read_cdr, "freeswitch", _channel_of_json, _is_leg_from_channel(options, "freeswitch"))
    media_types = MEDIA_TYPES_OF_FORMS | {"application/json"}
    return FreeswitchAdapter("freeswitch", DocumentKind.FREESWITCH_JSON, read, _split_json, media_types=media_types)


def make_freeswitch_xml(options: Mapping[str, Any]) -> Adapter:
    """Return the adapter for CDRs of mod_xml_cdr. Raises ConfigError naming the option."""
    read = partial(_read_cdr, "freeswitch-xml", _channel_of_xml, _is_leg_from_channel(options, "freeswitch-xml"))
    media_types = MEDIA_TYPES_OF_FORMS | {"text/xml", "application/xml"}
    return FreeswitchAdapter("freeswitch-xml", DocumentKind.FREESWITCH_XML, read, _split_xml, media_types=media_types)


def _split_json(body: bytes) -> tuple[list[bytes], bool]:
    return split_json(repair_json(decode_post(body, b"{[")).encode("utf-8", "replace"))


def _split_xml(body: bytes) -> tuple[list[bytes], bool]:
    return [decode_post(body, b"<").encode("utf-8", "replace")], False


def _is_leg_from_channel(options: Mapping[str, Any], source: str) -> bool:
    """Return the option ``leg``: True if the channel determines the leg of a call, False if the carrier's profile does.

    Raises ConfigError for an invalid or unknown option.
    """
    check_options(source, options, frozenset({"leg"}))
    return choose_option(source, options, "leg", {"channel": True, "profile": False})


def _channel_of_json(document: bytes, notes: list[str]) -> Channel:
    cdr = decode_object(document)
    if isinstance(variables := cdr.get("variables"), dict):
        cdr["variables"] = decode_variables(variables)
    return _make_channel(cdr, "callStats", document, notes)


def _channel_of_xml(document: bytes, notes: list[str]) -> Channel:
    cdr, is_broken_off = parse_xml(document)
    if is_broken_off:
        notes.append("content after <variables> left out: invalid XML")
    return _make_channel(cdr, "call-stats", document, notes)


def _make_channel(cdr: Mapping[str, Any], statistics: str, document: bytes, notes: list[str]) -> Channel:
    """Return the channel of a decoded CDR. statistics: the name of the field with the media statistics."""
    variables = cdr.get("variables")
    if not isinstance(variables, dict):
        raise FieldError("missing value", where="variables", expected="an object", actual=type(variables).__name__)
    flows = cdr.get("callflow")
    # The first call flow is the latest: its times are those of the whole call.
    flow = _dict_or_empty(flows[0] if isinstance(flows, list) and flows else flows)
    profile = _dict_or_empty(flow.get("caller_profile"))
    audio = _dict_or_empty(_dict_or_empty(cdr.get(statistics)).get("audio"))
    direction = reported_direction(cdr)
    if not direction:
        notes.append("direction left out: expected inbound or outbound")
    return Channel(
        variables=Values(variables, notes, "variables."),
        profile=Values(profile, notes, "callflow.caller_profile."),
        times=Values(_dict_or_empty(flow.get("times")), notes, "callflow.times."),
        received=Values(_dict_or_empty(audio.get("inbound")), notes, f"{statistics}.audio.inbound."),
        sent=Values(_dict_or_empty(audio.get("outbound")), notes, f"{statistics}.audio.outbound."),
        is_inbound=(direction or leg_direction(cdr)) != OUTGOING,
        has_originator=is_b_leg(cdr),
        raw=_shorten_document(decode_utf8(document), variables, notes),
    )


def _dict_or_empty(value: object) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def _shorten_document(text: str, variables: Mapping[str, object], notes: list[str]) -> str:
    """Return the document's text, or only its short variables if the record cannot hold all of it."""
    if 4 * len(text) <= PRIVATE_TEXT_MAX or len(text.encode("utf-8", "replace")) <= PRIVATE_TEXT_MAX:
        return text
    notes.append("the document is too long to store in full: the raw record contains only its short variables")
    decoded = {name: variables.get(name) for name in variables}
    short = {name: value for name, value in decoded.items() if len(str(value)) <= LONG_VALUE_CHARACTERS}
    raw = json.dumps({"variables": short}, sort_keys=True, separators=(",", ":"))
    if len(raw) > PRIVATE_TEXT_MAX:
        expected = f"variables of at most {PRIVATE_TEXT_MAX} bytes"
        raise EncodingError("the CDR is too long", where="cdr", expected=expected, actual=len(raw))
    return raw


def _read_cdr(
    platform: str, channel_of: Callable[[bytes, list[str]], Channel], is_leg_known: bool, document: bytes
) -> SourceCall:
    """Parse a CDR into a call.

    is_leg_known: if True, ``_which_leg`` determines the record's leg; otherwise the carrier's profile does.
    """
    notes: list[str] = []
    channel = channel_of(document, notes)
    variables = channel.variables
    setup_ms, answer_ms, end_ms = _times(channel)
    question = ""
    if answer_ms and variables.text("hangup_cause") == MEDIA_TIMEOUT:
        end_ms, question = _end_of_silent_call(channel, answer_ms, end_ms)
    if not answer_ms and variables.text("hangup_cause") in LOST_CAUSES:
        notes.append(ANSWERED_ELSEWHERE)
    sip_code = 200 if answer_ms else failure_code(variables)
    received = _counters(channel, "in")
    sent = _counters(channel, "out")
    of_caller, of_callee = (received, sent) if channel.is_inbound else (sent, received)
    quality = _quality(channel)
    to_uri = variables.text("sip_to_uri")
    number = channel.profile.text("destination_number")
    request_uri = variables.text("sip_req_uri")
    return SourceCall(
        call_id=variables.required("sip_call_id", "uuid"),
        from_tag=variables.text("sip_from_tag"),
        to_tag=variables.text("sip_to_tag"),
        invite_cseq=variables.optional_number("sip_cseq", U32_MAX) or 0,
        caller=_incoming_caller(channel) if channel.is_inbound else _outgoing_caller(channel),
        callee=_party(to_uri, number),
        source_address=_far_address(channel),
        setup_ms=setup_ms,
        answer_ms=answer_ms,
        end_ms=end_ms,
        sip_code=sip_code,
        q850_cause=q850_of_channel(variables, sip_code),
        released_by=released_by(variables, sip_code, is_inbound=channel.is_inbound),
        codec=_codec(variables),
        caller_packets=of_caller[0],
        caller_octets=of_caller[1],
        callee_packets=of_callee[0],
        callee_octets=of_callee[1],
        qualities=() if quality is None else (quality,),
        raw=channel.raw,
        platform=platform,
        leg=_which_leg(channel) if is_leg_known else None,
        notes=tuple(notes),
        request_uri=_service_urn(request_uri, to_uri, number) or _party(request_uri, ""),
        lrn=read_lrn(variables.names(), variables.text) or _routing_parameter(variables),
        post_dial_ms=_post_dial_ms(variables),
        question=question,
    )


def _routing_parameter(variables: Values) -> str:
    """Return ``rn`` from the parameters of the Request-URI, which FreeSWITCH may keep apart from it."""
    for parameter in (variables.raw_text("sip_req_params") or "").split(";"):
        if parameter.startswith("rn="):
            return parameter.removeprefix("rn=")
    return ""


def _post_dial_ms(variables: Values) -> int | None:
    """Return the time until ringing or early media. FreeSWITCH writes 0 for a response that never came."""
    if (stated_ms := parse_delay_ms(variables.raw_text(POST_DIAL_FIELD))) is not None:
        return stated_ms
    ringing_ms = parse_delay_ms(variables.raw_text("progressmsec"))
    media_ms = parse_delay_ms(variables.raw_text("progress_mediamsec"))
    return min(ringing_ms, media_ms) if ringing_ms and media_ms else ringing_ms or media_ms or None


def _service_urn(*asked_for: str) -> str:
    """Return the service URN that was called, such as ``urn:service:sos``; empty for an ordinary callee."""
    for text in asked_for:
        found = _SERVICE.fullmatch(text) if "sos" in text.lower() else None
        if found:
            return f"urn:{found[1]}"
    return ""


def _outgoing_caller(channel: Channel) -> str:
    """Return the caller of an outgoing leg: the caller ID that FreeSWITCH sent.

    A gateway has its own user name in ``From`` unless ``caller-id-in-from`` is set, and sends the caller ID in another
    header. The user name may itself be a number, so a gateway's ``From`` counts only if the caller ID is not public.
    """
    variables = channel.variables
    profile = channel.profile
    number = variables.text(*CALLER_ID_VARIABLES) or profile.text("caller_id_number")
    if number == profile.text("destination_number"):
        number = profile.text("ani") or number
    shown = _party(variables.text("sip_from_uri"), number)
    shown_number = normalize_party(shown)
    if not number.strip("0") or shown_number == normalize_party(number):
        return shown
    is_public = sum(map(str.isdigit, number)) >= PUBLIC_NUMBER_DIGITS_MIN
    is_replaced = is_public and bool(variables.text("sip_gateway_name"))
    return shown if shown_number.startswith("+") and not is_replaced else number


def _incoming_caller(channel: Channel) -> str:
    """Return the caller of an incoming leg: ``P-Asserted-Identity`` if there is one, else ``From``.

    ``P-Asserted-Identity`` is ignored if a telephone sent it. A telephone is recognized by the user name with which it
    authenticated. The caller is then ``From``, or this user name if the number is withheld or the name is itself an
    international number. Another carrier's gateway has its user name in ``From``, and the number in
    ``Remote-Party-ID``.
    """
    variables = channel.variables
    shown = _party(variables.text("sip_from_uri"), channel.profile.text("caller_id_number"))
    user = variables.text("sip_auth_username")
    realm = variables.text("sip_auth_realm")
    if user and realm:
        account = f"sip:{user}@{realm}"
        return account if normalize_party(shown) == ANONYMOUS or normalize_party(account)[:1] == "+" else shown
    if not number_in(shown) and (claimed := variables.text("sip_Remote-Party-ID")):
        uri = claimed.rpartition("<")[2].partition(">")[0]
        shown = uri if number_in(uri).strip("0") else shown
    asserted = variables.text("sip_P-Asserted-Identity")
    return (_party(asserted, "") if "@" in asserted and "<" not in asserted else asserted) or shown


def _party(uri: str, number: str) -> str:
    """Return the party's SIP URI, completed with ``sip:``, or the number if the channel is not SIP."""
    if not uri:
        return number
    return uri if uri.lower().startswith(("sip:", "sips:", "tel:")) else f"sip:{uri}"


def _which_leg(channel: Channel) -> Leg | None:
    """Return ORIGINATING for an incoming leg, TERMINATING for a B leg, None for a call begun by FreeSWITCH itself."""
    if channel.is_inbound:
        return Leg.ORIGINATING
    return Leg.TERMINATING if channel.has_originator else None


def _far_address(channel: Channel) -> str:
    """Return the IP address at the other end of a leg; empty if it is unknown.

    A new channel inherits ``network_addr`` from the caller's channel, and keeps it until it receives a SIP response. A
    loopback channel never does.
    """
    variables = channel.variables
    if address := variables.text("sip_network_ip"):
        return address
    if variables.text("channel_name").startswith("loopback/"):
        return ""
    if channel.is_inbound:
        return channel.profile.text("network_addr")
    return parse_ip_address(variables.text("sip_req_uri").rpartition("@")[2].partition(";")[0]) or ""


def _time_ms(channel: Channel, variable: str, profile_time: str) -> int:
    """Return a time in milliseconds from the variables or the channel's profile, 0 if it is not set."""
    most = TIME_MS_MAX * 1000
    found = channel.variables.integer(variable, most)
    if found is None:
        found = channel.times.integer(profile_time, most)
    if found is None:
        # A script that passes on only some variables may have chosen those with seconds.
        return 1000 * (channel.variables.optional_number(variable.replace("uepoch", "epoch"), TIME_MS_MAX // 1000) or 0)
    return (found or channel.times.optional_number(profile_time, most) or 0) // 1000


def _times(channel: Channel) -> tuple[int, int, int]:
    """Return setup, answer and end in milliseconds; the answer is 0 if there was none."""
    setup_ms = _time_ms(channel, "start_uepoch", "created_time")
    answer_ms = _time_ms(channel, "answer_uepoch", "answered_time")
    end_ms = _time_ms(channel, "end_uepoch", "hangup_time")
    for name, time_ms in (("start_uepoch", setup_ms), ("end_uepoch", end_ms)):
        if not time_ms:
            where = channel.variables.path(name)
            raise FieldError("missing value", where=where, expected="microseconds since 1970", actual="none")
    if not answer_ms:
        talk_ms = channel.variables.optional_number("billmsec", TIME_MS_MAX)
        answer_ms = end_ms - talk_ms if talk_ms else 0
    if answer_ms and setup_ms - CLOCK_SET_MS <= answer_ms < setup_ms:
        channel.variables.notes.append(
            "the clock was set back during ringing: the answer time was used as the start time"
        )
        setup_ms = answer_ms
    elif (billed := channel.variables.text("billsec")).isdecimal() and len(billed) <= 10:
        channel.variables.notes.extend(compare_durations((setup_ms, answer_ms, end_ms), talk_ms=int(billed) * 1000))
    if not setup_ms <= (answer_ms or setup_ms) <= end_ms:
        actual = f"start {setup_ms}, answer {answer_ms}, end {end_ms} ms"
        where = channel.variables.path("end_uepoch")
        raise FieldError("times are out of order", where=where, expected="start, then answer, then end", actual=actual)
    return setup_ms, answer_ms, end_ms


def _end_of_silent_call(channel: Channel, answer_ms: int, end_ms: int) -> tuple[int, str]:
    """Return the end of a call whose media stopped without a BYE, and the name of its open question, if it has one.

    FreeSWITCH waited for a time that is in the CDR only if a variable set it, rather than the SIP profile.
    """
    variables = channel.variables
    # The call lasted at least as long as the audio that it received. Early media is counted too.
    packets = _media_statistic(channel, "in", "media_packet_count", COUNTER_MAX) or 0
    packet_ms = variables.optional_number("rtp_use_codec_ptime", 1000) or USUAL_PACKET_MS
    media_ms = _time_ms(channel, "progress_media_uepoch", "progress_media_time") or answer_ms
    last_seen_ms = min(media_ms, answer_ms) + packets * packet_ms
    # Which time-out applies on hold depends on who held the call, so the packets decide.
    for timeouts in (HOLD_TIMEOUTS, TIMEOUTS) if _ended_on_hold(variables) else (TIMEOUTS,):
        waits_ms = ((variables.optional_number(name, TIME_MS_MAX) or 0) * unit_ms for name, unit_ms in timeouts)
        wait_ms = next(filter(None, waits_ms), 0)
        if wait_ms and end_ms - wait_ms >= last_seen_ms - ALIVE_MS:
            return max(answer_ms, end_ms - wait_ms), ""
    return end_without_bye(answer_ms, end_ms, last_seen_ms, variables.text(TIMED_OUT.field))


def _ended_on_hold(variables: Values) -> bool:
    """Return whether the last of a call's holds, which are listed as ``{{ON,OFF},...}``, lasted until its end."""
    last = re.search(r",(\d{1,19})\}+$", variables.text("hold_events"))
    return (
        last is not None and not 0 < int(last[1]) < (variables.optional_number("end_uepoch", COUNTER_MAX) or 0) - 10**6
    )


def _codec(variables: Values) -> str:
    """Return the codec's RTP name, also if FreeSWITCH only passed the media through (``PROXY``)."""
    for variable in ("read_codec", "write_codec", "rtp_use_codec_name"):
        if (name := variables.text(variable)) and not name.upper().startswith("PROXY"):
            return name
    return ""


def _media_statistic(channel: Channel, direction: str, name: str, most: int, places: int = 0) -> int | None:
    """Return a media statistic of one direction, from the variables or from the separate statistics object."""
    found = channel.variables.optional_number(f"rtp_audio_{direction}_{name}", most, places=places)
    if found is None:
        found = (channel.received if direction == "in" else channel.sent).optional_number(name, most, places=places)
    return found


def _counters(channel: Channel, direction: str) -> tuple[int | None, int | None]:
    """Return packets and payload octets of one direction, None if unknown."""
    packets = _media_statistic(channel, direction, "media_packet_count", COUNTER_MAX)
    octets = _media_statistic(channel, direction, "media_bytes", OCTETS_MAX)
    if packets is None or octets is None:
        return packets, None
    return packets, channel.variables.rtp_payload_octets(f"rtp_audio_{direction}_media_bytes", octets, packets)


def _quality(channel: Channel) -> SourceQuality | None:
    """Return FreeSWITCH's rating of the packets it received, None if there were too few."""
    mos_milli = _media_statistic(channel, "in", "mos", 5000, 3)
    packets = _media_statistic(channel, "in", "packet_count", COUNTER_MAX)
    if not mos_milli or (packets is not None and packets <= LEAD_PACKETS):
        return None
    if packets is None and mos_milli == MOS_UNTOUCHED_MILLI:
        return None
    # The variable is rounded to whole percent, and so is the figure in XML.
    rounded_ppm = channel.variables.optional_number("rtp_audio_in_jitter_loss_rate", 10**12, places=6)
    loss_ppm = channel.received.optional_number("jitter_loss_rate", 10**12, places=6)
    if not loss_ppm and rounded_ppm is not None:
        loss_ppm = rounded_ppm
    return SourceQuality(
        # What comes from the caller is what the callee hears, and the other way round.
        observer=Observer.CALLEE if channel.is_inbound else Observer.CALLER,
        samples=1,
        average=SourceQualityReading(
            mos_milli=mos_milli, loss_ppm=None if loss_ppm is None else min(loss_ppm, 1_000_000)
        ),
        method=QualityMethod.FREESWITCH,
        kind=MosKind.LQ,
        r_milli=_media_statistic(channel, "in", "quality_percentage", 100_000, 3),
    )
