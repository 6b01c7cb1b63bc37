"""Adapters for Cisco CUCM: call detail records (CDR), and call management records (CMR) with quality figures.

Both are CSV files with a line of column names and a line of types. docs/connect/cucm.md describes the fields.

CDRs and CMRs of a call have the same global call id, and so do all CDRs of a transferred call or a conference. CUCM
uses the same ids again after 2^24 calls. To distinguish the calls, ``from_tag`` is made from the two legs and the times
of a call.

Source: Cisco, Call Reporting and Billing Administration Guide for Cisco Unified Communications Manager, release 15.
"""

from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from ledger.cdr import AudioBand, MosKind, Observer, QualityMethod, ReleasedBy, Service
from ledger.errors import ConfigError, FieldError
from ledgerd.base.tables.cell_values import clean_cell, parse_number, parse_party
from ledgerd.cdr.platforms.base import COUNTER_MAX, TIME_MS_MAX, U32_MAX, Adapter, DocumentKind
from ledgerd.cdr.platforms.cucm.codes import (
    ADDRESS_MAX,
    ADDRESS_MIN,
    CALL_SPLIT,
    CODEC_NAMES,
    decode_ipv4,
    q850_of_clearing_cause,
    sip_of_clearing_cause,
)
from ledgerd.cdr.platforms.fields import (
    DIGITS_MAX,
    Values,
    check_options,
    check_raw_size,
    choose_option,
    decode_object,
    decode_utf8,
    parse_pairs,
)
from ledgerd.cdr.platforms.hangup_causes import PARTY_CAUSES, sip_of_cause
from ledgerd.cdr.platforms.leg_by_trunk import OPTION as TRUNKS
from ledgerd.cdr.platforms.leg_by_trunk import CarrierTrunks, parse_trunks
from ledgerd.cdr.platforms.parsed_calls import (
    PartRole,
    SourceCall,
    SourcePart,
    SourceQuality,
    SourceQualityReading,
    has_mos_or_inputs,
)
from ledgerd.cdr.platforms.row_documents import check_width
from ledgerd.cdr.platforms.table_format import CUCM_CDR, CUCM_CMR

SECONDS_MAX: Final = TIME_MS_MAX // 1000


class _Cells(dict[str, object]):
    """Cells by their names in lower case, which ``in`` finds in any case."""

    def __contains__(self, name: object) -> bool:
        return dict.__contains__(self, str(name).lower())


class CucmRow(Values):
    """A row of a CUCM file. Names of columns may be in upper or lower case.

    Attributes:
        raw: its JSON text.
    """

    def __init__(self, document: bytes) -> None:
        row = decode_object(document)
        check_width(row)
        values: dict[str, object] = {}
        for name, value in row.items():
            if name.lower() in values:
                raise FieldError("duplicate column name", where=name)
            values[name.lower()] = value
        super().__init__(_Cells(values), [])
        self.raw = decode_utf8(document)
        check_raw_size(len(self.raw.encode()))

    def raw_text(self, name: str) -> str | None:
        """Return a field's text, regardless of the letter case of its name."""
        text = super().raw_text(name.lower())
        return text and clean_cell(text)

    def number(self, name: str, most: int = U32_MAX) -> int:
        """Return an integer field, 0 if it is empty. Raises FieldError if it is invalid or greater than ``most``."""
        text = self.exact_text(name) or "0"
        if len(text) <= DIGITS_MAX and text.isdecimal() and text.isascii() and int(text) <= most:
            return int(text)
        found = parse_number(text, thousands=",")
        whole, _, fraction = (found or "").partition(".")
        if not whole.isdecimal() or fraction.strip("0") or int(whole) > most:
            raise FieldError("invalid number", where=name, expected=f"0 to {most}", actual=text)
        return int(whole)

    def identifier(self, name: str) -> str:
        """Return a numeric identifier as text, empty for 0, which means none. Raises FieldError if it is no number."""
        number = self.number(name)
        return str(number) if number else ""

    def time_ms(self, name: str) -> int:
        """Return a time field, given in seconds since 1970, in milliseconds; 0 if it is not set. Raises FieldError."""
        return self.number(name, SECONDS_MAX) * 1000

    def check_type(self, wanted: int, kind: str) -> None:
        """Raise FieldError if the row is a CMR instead of a CDR, or the other way round."""
        value = self.number("cdrRecordType") or wanted
        if value != wanted:
            expected = f"{wanted}, {kind}"
            raise FieldError("wrong record type", where="cdrRecordType", expected=expected, actual=value)


MEDIA_TYPES: Final = frozenset({"text/csv", "text/plain"})
TIME_TOLERANCE_MS: Final = 1000
"""How far the times in a CDR may contradict each other: several processes write them, each in whole seconds."""

CDR_NAME: Final = "cucm-cdr"
CMR_NAME: Final = "cucm-cmr"
CMR_WAIT_S: Final = 180
"""How long to wait for CUCM's quality reports, which are in separate files, written a minute or two later."""
_EXPORTED_SIDES: Final = {"orig": Observer.CALLER, "dest": Observer.CALLEE}
"""What the columns of each side begin with."""
_CALL_ID: Final = ("globalCallID_callManagerId", "globalCallID_callId")


def make_cucm_cdr(options: Mapping[str, Any]) -> Adapter:
    """Return the adapter for CUCM's call detail records. Raises ConfigError.

    Options: ``cluster``, a name that replaces the cluster's own, and ``trunks``, the devices that connect to other
    carriers.
    """
    check_options(CDR_NAME, options, frozenset({"cluster", TRUNKS}))
    read = partial(read_cdr, _cluster_option(options, CDR_NAME), parse_trunks(options, CDR_NAME))
    return Adapter(
        CDR_NAME, DocumentKind.CUCM_CDR, read, media_types=MEDIA_TYPES, table=CUCM_CDR, depends_on_options=True
    )


def make_cucm_cmr(options: Mapping[str, Any]) -> Adapter:
    """Return the adapter for CUCM's quality reports (CMR). Raises ConfigError.

    Options: ``cluster``, a name that replaces the cluster's own, and ``latency``, what devices report under this name:
    ``one-way`` or ``round-trip``.
    """
    check_options(CMR_NAME, options, frozenset({"cluster", "latency"}))
    latency_ways = choose_option(CMR_NAME, options, "latency", {"one-way": 2, "round-trip": 1})
    read = partial(read_cmr, _cluster_option(options, CMR_NAME), latency_ways)
    return Adapter(CMR_NAME, DocumentKind.CUCM_CMR, read, media_types=MEDIA_TYPES, table=CUCM_CMR, has_calls=False)


def _cluster_option(options: Mapping[str, Any], adapter: str) -> str:
    """Return the name that replaces the cluster's own, empty if none is configured. Raises ConfigError."""
    cluster = options.get("cluster", "")
    if not isinstance(cluster, str) or (not cluster and "cluster" in options):
        where = f"sources.{adapter}.cluster"
        raise ConfigError("invalid cluster name", where=where, expected="a non-empty string", actual=cluster)
    return cluster


def _call_id(fields: CucmRow, cluster: str) -> str:
    """Return the global call id, which CDRs and CMRs share: ``StandAloneCluster/2/48553``."""
    manager, call = (fields.number(name) for name in _CALL_ID)
    if not call:
        raise FieldError("missing value", where=_CALL_ID[1], expected="a number greater than 0")
    return f"{cluster or fields.text('globalCallId_ClusterID')}/{manager}/{call}"


def _caller_leg(fields: CucmRow) -> str:
    """Return the identifier of the caller's leg. Raises FieldError if there is none."""
    fields.required("origLegCallIdentifier")
    return str(fields.number("origLegCallIdentifier"))


def read_cmr(cluster: str, latency_ways: int, document: bytes) -> SourcePart:
    """Parse a CMR: the quality report of a phone or gateway on one leg or, in an export, those of both legs.

    latency_ways: the round trip divided by the reported latency: 2 if devices report the one-way delay, else 1.
    """
    fields = CucmRow(document)
    fields.check_type(2, "a CMR")
    is_export = fields.contains_field("origLegCallIdentifier") and not fields.contains_field("callIdentifier")
    leg_column = "origLegCallIdentifier" if is_export else "callIdentifier"
    fields.required(leg_column)
    sides = _EXPORTED_SIDES if is_export else {"": Observer.UNKNOWN}
    qualities = (_quality(fields, latency_ways, prefix, observer) for prefix, observer in sides.items())
    return SourcePart(
        platform=CMR_NAME,
        join=("call-id", _call_id(fields, cluster)),
        role=PartRole.QUALITY,
        call=None,
        qualities=tuple(filter(None, qualities)),
        levels=None,
        raw=fields.raw,
        notes=tuple(fields.notes),
        of_leg=fields.identifier(leg_column),
        other_leg=fields.identifier("destLegIdentifier") if is_export else "",
    )


def read_cdr(cluster: str, trunks: CarrierTrunks, document: bytes) -> SourceCall:
    """Parse a CDR. trunks: devices that connect to other carriers."""
    fields = CucmRow(document)
    fields.check_type(1, "a CDR")
    setup_ms, answer_ms, end_ms = _times(fields)
    sip_code, q850_cause, released_by = _find_ending(fields, answered=bool(answer_ms))
    caller_leg = _caller_leg(fields)
    callee_leg = fields.identifier("destLegIdentifier")
    return SourceCall(
        call_id=_call_id(fields, cluster),
        from_tag=f"{caller_leg}-{callee_leg}-{setup_ms // 1000}-{end_ms // 1000}",
        to_tag=callee_leg,
        caller=_party(fields, "callingPartyNumber", "callingPartyNumber_uri"),
        callee=_party(
            fields,
            "finalCalledPartyNumber",
            "finalCalledPartyNumber_uri",
            "originalCalledPartyNumber",
            "originalCalledPartyNumber_uri",
        ),
        source_address=_address(fields),
        setup_ms=setup_ms,
        answer_ms=answer_ms,
        end_ms=end_ms,
        sip_code=sip_code,
        q850_cause=q850_cause,
        released_by=released_by,
        codec=_codec(fields),
        raw=fields.raw,
        platform=CDR_NAME,
        leg=trunks.leg(fields.text("origDeviceName"), fields.text("destDeviceName")),
        service=_service(fields),
        time_step_ms=1000,
        notes=tuple(fields.notes),
        legs=(caller_leg, callee_leg),
    )


def _party(fields: CucmRow, *names: str) -> str:
    """Return the caller or callee from the first field that has one."""
    return next((found for name in names if (found := parse_party(fields.text(name), name))), "")


def _times(fields: CucmRow) -> tuple[int, int, int]:
    """Return setup, answer (0: never) and end in milliseconds.

    Raises FieldError if these times contradict each other or the duration.
    """
    setup_ms, answer_ms, end_ms = (
        fields.time_ms(name) for name in ("dateTimeOrigination", "dateTimeConnect", "dateTimeDisconnect")
    )
    for name, time_ms in (("dateTimeOrigination", setup_ms), ("dateTimeDisconnect", end_ms)):
        if not time_ms:
            raise FieldError("missing value", where=name, expected="seconds since 1970")
    first_ms = answer_ms or end_ms
    if setup_ms > first_ms + TIME_TOLERANCE_MS:
        expected = f"at most {first_ms // 1000} s"
        raise FieldError(
            "this time is later than the answer or end of the call",
            where="dateTimeOrigination",
            expected=expected,
            actual=setup_ms // 1000,
        )
    if end_ms < answer_ms:
        expected = f"at least {answer_ms // 1000} s"
        raise FieldError(
            "this time is earlier than the answer time",
            where="dateTimeDisconnect",
            expected=expected,
            actual=end_ms // 1000,
        )
    duration_s = fields.optional_number("duration", U32_MAX) or 0
    if duration_s and not answer_ms:
        fields.notes.append("duration left out: the call was never connected")
    elif duration_s and abs(end_ms - answer_ms - duration_s * 1000) > TIME_TOLERANCE_MS:
        expected = f"{(end_ms - answer_ms) // 1000} s from connection to end"
        raise FieldError(
            "the duration does not match the connect and disconnect times",
            where="duration",
            expected=expected,
            actual=duration_s,
        )
    return min(setup_ms, first_ms), answer_ms, end_ms


def _cause(fields: CucmRow, name: str) -> int:
    """Return a clearing cause, 0 for none. Some releases write the 32-bit number with a sign."""
    return (fields.optional_number(name, U32_MAX, least=-(2**31)) or 0) % 2**32


def _find_ending(fields: CucmRow, *, answered: bool) -> tuple[int, int, ReleasedBy]:
    """Return SIP code, Q.850 cause, and who ended the call: CUCM sets the cause only for the side that hung up."""
    caller_cause = _cause(fields, "origCause_value")
    callee_cause = _cause(fields, "destCause_value")
    value = callee_cause or caller_cause
    cause = q850_of_clearing_cause(value)
    if CALL_SPLIT in (caller_cause, callee_cause) or (value and cause not in PARTY_CAUSES):
        released_by = ReleasedBy.NETWORK
    elif caller_cause and not callee_cause:
        released_by = ReleasedBy.CALLER
    elif callee_cause and not caller_cause:
        released_by = ReleasedBy.CALLEE
    else:
        released_by = ReleasedBy.UNKNOWN
    if answered:
        return 200, cause, released_by
    # The caller gave up. The cause is 16, or missing if the telephone was only picked up and put down again.
    if not callee_cause and cause in (0, 16) and caller_cause != CALL_SPLIT:
        return 487, cause, ReleasedBy.CALLER
    return sip_of_clearing_cause(value) or (sip_of_cause(cause) if cause else 0), cause, released_by


def _address(fields: CucmRow) -> str:
    """Return the caller's address: the newer field as text, or the older one as a number."""
    return fields.address("origIpv4v6Addr") or decode_ipv4(
        fields.optional_number("origIpAddr", ADDRESS_MAX, least=ADDRESS_MIN) or 0
    )


def _codec(fields: CucmRow) -> str:
    """Return the codec sent by the caller, or else by the callee; with a note if they differ or it is unknown."""
    numbers = [fields.optional_number(f"{side}MediaCap_payloadCapability", U32_MAX) or 0 for side in ("orig", "dest")]
    names = [CODEC_NAMES.get(number, "") for number in numbers]
    for number, name in zip(numbers, names, strict=True):
        if number and not name:
            fields.notes.append(f"payload capability {number} has no RTP name: codec recorded as unknown")
    if all(names) and names[0] != names[1]:
        fields.notes.append(
            f"the caller sent {names[0]} and the callee sent {names[1]}: the caller's codec was recorded"
        )
    return names[0] or names[1]


def _service(fields: CucmRow) -> Service | None:
    """Return the kind of call: a conference, or a video call if both sides sent video; None for an ordinary call."""

    def are_set(*names: str) -> list[bool]:
        return [bool(fields.optional_number(name, U32_MAX)) for name in names]

    if any(are_set("origConversationID", "destConversationID")):
        return Service.CONFERENCE
    return Service.VIDEO if all(are_set("origVideoCap_Codec", "destVideoCap_Codec")) else None


def _quality(fields: CucmRow, latency_ways: int, prefix: str, observer: Observer) -> SourceQuality | None:
    """Return the quality measured by this leg's device; None if there is neither a MOS nor figures for one."""
    metrics = Values(parse_pairs(fields.text(f"{prefix}varVQMetrics")), fields.notes, "varVQMetrics ")

    def mos_milli(name: str) -> int | None:
        return metrics.score_milli(name, 1, 5)

    mean = mos_milli("MLQKav") or mos_milli("MLQK") or 0
    received = fields.optional_number(f"{prefix}numberPacketsReceived", U32_MAX) or 0
    # RFC 3550: duplicates make the loss negative.
    lost = max(0, fields.optional_number(f"{prefix}numberPacketsLost", U32_MAX, least=-U32_MAX) or 0)
    expected = received + lost
    latency_ms = fields.optional_number(f"{prefix}latency", U32_MAX // 2000) or 0
    jitter_ms = fields.optional_number(f"{prefix}jitter", U32_MAX // 1000)
    average = SourceQualityReading(
        mos_milli=mean,
        # Many phones send 0 if they did not measure the latency.
        rtt_us=latency_ms * latency_ways * 1000 or None,
        jitter_us=None if jitter_ms is None else jitter_ms * 1000,
        loss_ppm=lost * 1_000_000 // expected if expected else None,
    )
    if not has_mos_or_inputs(average):
        return None
    worst = mos_milli("MLQKmn")
    best = mos_milli("MLQKmx")
    return SourceQuality(
        observer=observer,
        samples=1,
        average=average,
        lowest=SourceQualityReading(worst) if worst and worst <= mean else None,
        highest=SourceQualityReading(best) if best and best >= mean else None,
        method=QualityMethod.MEASURED,
        band=AudioBand.NARROWBAND,
        kind=MosKind.LQ,
        packets_expected=min(expected, COUNTER_MAX),
        packets_lost=lost,
    )
