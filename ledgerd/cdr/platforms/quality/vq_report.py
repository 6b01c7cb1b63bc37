"""Adapter for voice quality reports of telephones (RFC 6035, ``application/vq-rtcpxr``).

A report has the quality heard by its sender (LocalMetrics), and often that heard by the other side (RemoteMetrics).
Devices write the lines in any order, folded, or all in one. The names of figures, such as ``NLR``, are the same in all.

Units: loss and densities in percent, times in milliseconds, levels in dBm0. A MOS of 0 means none, and 127 means
unavailable, as in RFC 3611. Video streams are ignored.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, Final
from zlib import crc32

from msgspec.structs import replace

from ledger.cdr import Levels, Observer
from ledger.errors import EncodingError, FieldError
from ledger.models.mos_scales import MOS_MILLI_MAX, R_MILLI_MAX
from ledger.util.time_units import HOUR_MS
from ledgerd.cdr.platforms.audio_bands import band_of, is_speech
from ledgerd.cdr.platforms.base import Adapter, DocumentKind, check_document_count
from ledgerd.cdr.platforms.fields import UNSET, Values, check_options, check_raw_size, parse_scaled_number
from ledgerd.cdr.platforms.parsed_calls import PartRole, ReportStage, SourcePart, SourceQuality
from ledgerd.cdr.platforms.quality.rtcp_xr import U8_MAX, U16_MAX, UNAVAILABLE, make_quality, make_signal_levels

REPORTS: Final = frozenset({"vqsessionreport", "vqintervalreport", "vqalertreport"})
"""The types of reports."""
CALL_TERM: Final = "callterm"
"""The suffix that marks a device's last report of a call."""

LINES: Final[Mapping[str, tuple[str, ...]]] = {
    "Timestamps": ("STOP",),
    "SessionDesc": ("PT", "PD", "SR"),
    "JitterBuffer": ("JBN", "JBM"),
    "PacketLoss": ("NLR",),
    "BurstGapLoss": ("BLD", "BD", "GLD", "GD"),
    "Delay": ("RTD", "ESD", "OWD", "SOWD", "IAJ"),
    "Signal": ("SL", "NL", "RERL"),
    "QualityEst": ("RLQ", "RCQ", "MOSLQ", "MOSCQ"),
}
"""The lines of a report with the figures that are read from each."""

_PLACES: Final = {name: f"{line}.{name}" for line, names in LINES.items() for name in names}
_IDS: Final = ("CallID", "Call-ID", "LocalID", "RemoteID", "OrigID", "FromID", "ToID", "DialogID")
_BLOCKS: Final = ("LocalMetrics", "RemoteMetrics", "Metrics")
_OTHERS: Final = ("LocalGroup", "RemoteGroup", "LocalAddr", "RemoteAddr", "LocalMAC", "RemoteMAC")
_KINDS: Final = ("VQSessionReport", "VQIntervalReport", "VQAlertReport")
_KNOWN: Final = frozenset(name.lower() for name in (*_KINDS, *_IDS, *_BLOCKS, *_OTHERS, *LINES))

_LINE_END: Final = re.compile(r"\r\n|\r|\n")
_LINE: Final = re.compile(r"([A-Za-z][A-Za-z0-9-]*)\s*([:=]?)\s*(.*)", re.ASCII | re.DOTALL)
_RUN_TOGETHER: Final = re.compile(
    rf"({'|'.join((*_KINDS, *_IDS, *_BLOCKS, *_OTHERS, *LINES))})(?=\s*[:=])", re.IGNORECASE
)
_PAIR: Final = re.compile(
    # Blanks may precede a value, unless another name follows them: in ``IP= PORT=5004``, ``IP`` has no value.
    r'([A-Za-z][A-Za-z0-9-]{0,31})\s*[=:](?:\s+(?![A-Za-z][A-Za-z0-9-]*\s*[=:]))?("[^"]*"|[^\s"]*)',
    re.ASCII,
)


@dataclass(slots=True)
class ReportLines:
    """The lines of a report, grouped by what they describe."""

    kind: str = ""
    """The type of the report in lower case; empty if no line has it."""
    is_end: bool = False
    """The report is the last one of the call."""
    names: dict[str, str] = field(default_factory=dict)
    """The lines that identify the call and its parties, such as ``callid`` and ``localid``."""
    local: dict[str, str] = field(default_factory=dict)
    """Values by name, ``PacketLoss.NLR``; if a value is repeated, the first one counts."""
    remote: dict[str, str] = field(default_factory=dict)
    device: dict[str, str] = field(default_factory=dict)
    """What identifies the report's sender: ``IP``, ``PORT`` and ``SSRC`` from LocalAddr, and ``MAC``."""


def parse_lines(text: str) -> ReportLines:
    """Parse the lines of a report, in any order."""
    report = ReportLines()
    figures = report.local
    far_names: dict[str, str] = {}
    far_device: dict[str, str] = {}
    for name, rest in _unfold_lines(text):
        lower = name.lower()
        if lower in REPORTS:
            report.kind = report.kind or lower
            report.is_end = report.is_end or CALL_TERM in rest.lower()
        elif lower in {"localmetrics", "metrics"}:
            figures = report.local
        elif lower == "remotemetrics":
            figures = report.remote
        elif lower in {"localaddr", "localmac"}:
            device = far_device if figures is report.remote else report.device
            device.update(_device_values(lower, rest))
        elif lower.endswith("id"):
            # The other side's metrics may repeat names as that side knows them: those of the report's sender count.
            value = rest.strip('"') if rest.count('"') == 2 and rest[0] == rest[-1] == '"' else rest
            if value and value not in UNSET:
                (far_names if figures is report.remote else report.names).setdefault(lower, value)
        elif not lower.startswith("x-"):
            pairs = f"{name}={rest}" if name.upper() in _PLACES else rest
            for key, value in _PAIR.findall(pairs):
                if key.upper() in _PLACES:
                    figures.setdefault(_PLACES[key.upper()], value.strip('"'))
    report.names = far_names | report.names
    report.device = far_device | report.device
    return report


def _device_values(name: str, text: str) -> dict[str, str]:
    """Return the values in the line ``localaddr`` or ``localmac``."""
    if name == "localmac":
        return {"MAC": text}
    return {key.upper(): value for key, value in _PAIR.findall(text)}


def _unfold_lines(text: str) -> list[tuple[str, str]]:
    """Return name and text of each line, joined with its continuation lines."""
    text = text.strip()
    if not _LINE_END.search(text):
        text = _RUN_TOGETHER.sub(r"\n\1", text)
    found: list[tuple[str, str]] = []
    for line in _LINE_END.split(text):
        match = _LINE.fullmatch(line.strip())
        is_known = match is not None and (match[1].lower() in _KNOWN or match[1].upper() in _PLACES)
        # An indented line continues the previous one, unless it begins with the name of a line.
        if match and (is_known or (match[2] and not line[0].isspace()) or not found):
            found.append((match[1], match[3]))
        elif found:
            name, rest = found[-1]
            found[-1] = (name, f"{rest} {line.strip()}".strip())
    return found


NAME: Final = "vq-report"
MEDIA_TYPES: Final = frozenset({"application/vq-rtcpxr", "text/plain"})

WHOLE: Final = "vqsessionreport"
"""The type of reports on the whole call. Reports of other types are about a part of it, except for the last one."""

BURST_MS_MAX: Final = HOUR_MS
"""The longest burst or gap in RFC 6035: an hour. Records limit it to 65,535 ms, as RFC 3611 does."""

_HEAD: Final = re.compile(rb"^[ \t]*VQ(?:Session|Interval|Alert)Report\b", re.IGNORECASE | re.MULTILINE)
_ADDRESS: Final = re.compile(r"<([^<>]*)>")


def make_vq_report(options: Mapping[str, Any]) -> Adapter:
    """Return the adapter for voice quality reports. Raises ConfigError if any option is set."""
    check_options(NAME, options)
    return Adapter(
        NAME,
        DocumentKind.VQ_REPORT,
        read_report,
        split_reports,
        media_types=MEDIA_TYPES,
        has_calls=False,
        is_sent_by_devices=True,
    )


def split_reports(body: bytes) -> tuple[list[bytes], bool]:
    """Return the report in a SIP PUBLISH, or the reports in a collector's file.

    Raises EncodingError if there are no reports, or too many.
    """
    if not body.strip():
        raise EncodingError("the body is empty", where="body", expected="a VQSessionReport", actual="nothing")
    heads = [head.start() for head in _HEAD.finditer(body)]
    if len(heads) < 2:
        return [body], False
    check_document_count(len(heads))
    return [body[start:end] for start, end in zip(heads, [*heads[1:], len(body)], strict=True)], True


def read_report(document: bytes) -> SourcePart:
    """Parse a voice quality report.

    Required are the line with the report's type, ``CallID``, and at least one measured value. Raises FieldError naming
    the value.
    """
    check_raw_size(len(document), where="document")
    text = _decode_body(document)
    report = parse_lines(text)
    if not report.kind:
        expected = "VQSessionReport, VQIntervalReport or VQAlertReport"
        raise FieldError("invalid voice quality report", where="document", expected=expected)
    join = ("call-id", _call_id(report.names))
    notes: list[str] = []
    local = _VoiceMetrics(report.local, notes, "LocalMetrics.")
    remote = _VoiceMetrics(report.remote, notes, "RemoteMetrics.")
    # A report on a part of the call must not replace one on the whole call. So it gets no number of reports, which
    # makes its figures the last choice, and its levels are left out.
    is_whole = report.kind == WHOLE or report.is_end
    stage = ReportStage(report.is_end, local.stop_ms() or remote.stop_ms())
    if not (local.is_speech() and remote.is_speech()):
        return SourcePart(
            platform=NAME, join=join, role=PartRole.QUALITY, call=None, qualities=(), levels=None, raw=text, stage=stage
        )
    here, there = _observers(report.names)
    samples = 1 if is_whole else None
    found = (_quality(local, here, samples, stage), _quality(remote, there, samples, stage, is_relayed=True))
    qualities = tuple(replace(quality, reporter=_reporter(report)) for quality in found if quality is not None)
    if here is Observer.UNKNOWN:
        # If the two sides cannot be distinguished, only what the report's sender heard itself is used.
        qualities = qualities[:1]
    levels = _levels(local) or _levels(remote)
    if not qualities and levels is None:
        raise FieldError(
            "the report contains no measurements",
            where="document",
            expected="a MOS, an R factor or another supported metric",
        )
    levels = levels if is_whole else None
    return SourcePart(
        platform=NAME,
        join=join,
        role=PartRole.QUALITY,
        call=None,
        qualities=qualities,
        levels=levels,
        raw=text,
        stage=stage,
        notes=tuple(notes),
    )


def _decode_body(document: bytes) -> str:
    """Decode a report as UTF-8; if that fails, because of a user's name for example, as Latin-1."""
    try:
        return document.decode()
    except UnicodeDecodeError:
        return document.decode("latin-1")


def _call_id(names: Mapping[str, str]) -> str:
    """Return the Call-ID, if necessary from ``DialogID``, which also contains the tags."""
    words = (names.get("callid") or names.get("dialogid", "").partition(";")[0] or names.get("call-id", "")).split()
    if not words:
        raise FieldError("missing value", where="CallID", expected="the Call-ID of the call", actual="none")
    return words[0]


def _observers(names: Mapping[str, str]) -> tuple[Observer, Observer]:
    """Return the observers of the local and of the remote metrics: caller or callee; UNKNOWN if unclear.

    The caller's host may be written as a domain in one place and as an address in another; then the name or number is
    compared.
    """
    caller = _uri_of(names.get("origid") or names.get("fromid") or "")
    local = _uri_of(names.get("localid", ""))
    remote = _uri_of(names.get("remoteid", ""))
    if caller not in {local, remote}:
        caller, local, remote = (uri.partition("@")[0] for uri in (caller, local, remote))
    if caller and caller == local != remote:
        return Observer.CALLER, Observer.CALLEE
    if caller and caller == remote != local:
        return Observer.CALLEE, Observer.CALLER
    return Observer.UNKNOWN, Observer.UNKNOWN


def _reporter(report: ReportLines) -> int:
    """Return a number for the device that sent a report; 0 if nothing identifies it.

    Many telephones send no ``LocalID``, or each names itself in ``FromID``, so the observer does not tell them apart.
    The SSRC comes last, because it may change during a call.
    """
    device = report.device
    address = f"{device.get('IP', '')} {device.get('PORT', '')}".strip()
    name = address or device.get("MAC") or _uri_of(report.names.get("localid", "")) or device.get("SSRC", "")
    return crc32(name.lower().encode())


def _uri_of(name: str) -> str:
    """Return the URI in ``Alice <sip:alice@example.org;user=phone>`` without parameters, in lower case."""
    found = _ADDRESS.search(name)
    return (found[1] if found else name).partition(";")[0].strip().lower()


class _VoiceMetrics(Values):
    """The quality metrics that a report has for one side of the call."""

    def figure(self, name: str, most: int, *, least: int = 0, places: int = 0, unit: str = "") -> int | None:
        """Return a figure like ``optional_number``, but ``least`` and ``most`` are its bounds before scaling."""
        return self.optional_number(name, most * 10**places, least=least * 10**places, places=places, unit=unit)

    def octet_figure(self, name: str, most: int, *, least: int = 0, places: int = 0) -> int | None:
        """Return a figure that RFC 3611 has in one octet, None for 127, which means unavailable."""
        is_unavailable = parse_scaled_number(self.text(name), 0) == UNAVAILABLE
        return None if is_unavailable else self.figure(name, most, least=least, places=places)

    def mos_milli(self, name: str) -> int | None:
        """Return a MOS; None for 0 and for 127. Whole numbers from 10 to 50 are ten times a MOS, as in RFC 3611."""
        text = self.text(name)
        if parse_scaled_number(text, 3) == 0 or parse_scaled_number(text, 1) in {UNAVAILABLE, UNAVAILABLE * 10}:
            return None
        tenfold = parse_scaled_number(text, 0) or 0
        if text.isdigit() and 10 <= tenfold <= 50:
            return tenfold * 100
        return self.figure(name, 5, least=1, places=3)

    def delay_us(self, name: str) -> int | None:
        """Return a delay, given in milliseconds, in microseconds; None for 0, which means not measured."""
        return self.figure(name, U16_MAX, places=3, unit="ms") or None

    def density(self, name: str, least: int = 0) -> int | None:
        """Return the density of bursts or gaps (RFC 3611), given in percent, as n/256, rounded half up.

        least: the minimum result for a value above 0, because a density of 0 would mean no bursts at all.
        """
        value = self.figure(name, 100, places=3, unit="%")
        return min(U8_MAX, max(least, (value * 256 + 50_000) // 100_000)) if value else value

    def burst_or_gap_ms(self, name: str) -> int | None:
        """Return the mean duration of bursts or gaps in milliseconds, but at most what a record's field can hold."""
        value = self.figure(name, BURST_MS_MAX, unit="ms")
        return None if value is None else min(value, U16_MAX)

    def stop_ms(self) -> int:
        """Return when the measurement ended, in milliseconds by the device's clock; 0 if the report does not say so."""
        text = self.text("Timestamps.STOP")
        try:
            stop = datetime.fromisoformat(text)
        except ValueError:
            return (parse_scaled_number(text, 3) or 0) if text[:1].isdigit() else 0
        # A time without a zone is only compared with other reports of the same device, so any zone will do.
        return max(0, int((stop if stop.tzinfo else stop.replace(tzinfo=UTC)).timestamp() * 1000))

    def codec(self) -> tuple[str, int | None, int | None]:
        """Return codec name, payload type and sample rate of the stream."""
        texts = self.text("SessionDesc.PT"), self.text("SessionDesc.SR")
        payload_type, rate_hz = (parse_scaled_number(text, 0) if text else None for text in texts)
        return self.text("SessionDesc.PD"), payload_type, rate_hz

    def is_speech(self) -> bool:
        """Return whether the stream is audio; True if unknown."""
        return is_speech(*self.codec())


def _quality(
    metrics: _VoiceMetrics, observer: Observer, samples: int | None, stage: ReportStage, *, is_relayed: bool = False
) -> SourceQuality | None:
    band = band_of(*metrics.codec())
    # An R factor above the maximum of its audio band is on another, unknown scale, and is left out.
    r_max = R_MILLI_MAX[band] // 1000
    mos_cq = metrics.mos_milli("QualityEst.MOSCQ")
    mos_lq = metrics.mos_milli("QualityEst.MOSLQ")
    if mos_cq and mos_lq and mos_lq <= MOS_MILLI_MAX[band] < mos_cq:
        mos_cq = None
    return make_quality(
        observer,
        samples=samples,
        mos_cq_milli=mos_cq,
        mos_lq_milli=mos_lq,
        r_cq_milli=metrics.octet_figure("QualityEst.RCQ", r_max, places=3) or None,
        r_lq_milli=metrics.octet_figure("QualityEst.RLQ", r_max, places=3) or None,
        rtt_us=metrics.delay_us("Delay.RTD"),
        jitter_us=metrics.figure("Delay.IAJ", U16_MAX, places=3, unit="ms"),
        loss_ppm=metrics.figure("PacketLoss.NLR", 100, places=4, unit="%"),
        one_way_us=metrics.delay_us("Delay.OWD") or metrics.delay_us("Delay.SOWD"),
        band=band,
        stage=stage,
        is_relayed=is_relayed,
    )


def _levels(metrics: _VoiceMetrics) -> Levels | None:
    return make_signal_levels(
        signal_dbm0=metrics.octet_figure("Signal.SL", 126, least=-128),
        noise_dbm0=metrics.octet_figure("Signal.NL", 126, least=-128),
        rerl_db=metrics.octet_figure("Signal.RERL", U8_MAX),
        burst_density=metrics.density("BurstGapLoss.BLD", least=1),
        gap_density=metrics.density("BurstGapLoss.GLD"),
        burst_ms=metrics.burst_or_gap_ms("BurstGapLoss.BD"),
        gap_ms=metrics.burst_or_gap_ms("BurstGapLoss.GD"),
        jitter_buffer_ms=metrics.figure("JitterBuffer.JBN", U16_MAX, unit="ms"),
        jitter_buffer_max_ms=metrics.figure("JitterBuffer.JBM", U16_MAX, unit="ms"),
        end_system_delay_ms=metrics.figure("Delay.ESD", U16_MAX, unit="ms") or None,
    )
