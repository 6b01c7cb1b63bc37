"""RFC 6035 reports: as the RFC has them, as phones and browsers write them, and as nobody should."""

from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.cdr import AudioBand, Levels, MosKind, Observer, QualityMethod
from ledger.commitment import PRIVATE_TEXT_MAX
from ledger.errors import ConfigError, EncodingError, FieldError
from ledgerd.cdr.platforms.parsed_calls import (
    PartRole,
    ReportStage,
    SourcePart,
    SourceQualityReading,
    has_mos_or_inputs,
)
from ledgerd.cdr.platforms.quality.vq_report import make_vq_report

FIXTURES = Path(__file__).parents[3] / "fixtures" / "vq-reports"
RFC, PHONE, WEB, INTERVAL = (
    (FIXTURES / f"{name}.txt").read_bytes()
    for name in ("rfc6035-session", "desk-phone", "web-client-without-mos", "interval")
)
ADAPTER = make_vq_report({})


def parsed(report: bytes) -> SourcePart:
    return ADAPTER.parse(report)


def with_line(line: str) -> bytes:
    """Return a short report with one line more in its local metrics."""
    return f"VQSessionReport: CallTerm\r\nCallID: c\r\nLocalMetrics:\r\n{line}\r\nQualityEst:MOSCQ=4.0\r\n".encode()


def local(line: str) -> Any:
    """Return the quality that a short report with one line more has."""
    (quality,) = parsed(with_line(line)).qualities
    return quality


def test_rfc_example_report_is_parsed():
    """Every figure of the example lands where it belongs, the caller's and what it was told of the callee's."""
    part = parsed(RFC)
    assert (part.role, part.join, part.call) == (PartRole.QUALITY, ("call-id", "6dg37f1890463"), None)
    here, there = part.qualities
    assert (here.observer, here.samples, here.kind, here.band) == (Observer.CALLER, 1, MosKind.CQ, AudioBand.NARROWBAND)
    assert here.average == SourceQualityReading(4000, 200_000, 2000, 50_000, None)
    assert (here.method, here.r_milli, here.one_way_us) == (QualityMethod.RFC3611, 85_000, 200_000)
    assert (there.observer, there.average) == (Observer.CALLEE, SourceQualityReading(4200, 210_000, 4000, 2500, None))
    assert part.levels == Levels(
        signal_dbm0=-18,
        noise_dbm0=-50,
        rerl_db=55,
        burst_density=0,
        gap_density=5,
        burst_ms=0,
        gap_ms=500,
        jitter_buffer_ms=40,
        jitter_buffer_max_ms=80,
        end_system_delay_ms=140,
    )
    assert part.raw == RFC.decode()


def test_report_of_a_desk_phone():
    """Lines in another order, no spaces, 127 for what is not known, a gap longer than a record can hold."""
    part = parsed(PHONE)
    (quality,) = part.qualities
    assert part.join == ("call-id", "329662837@192.0.2.21")
    assert quality.observer is Observer.CALLEE
    assert quality.average == SourceQualityReading(3800, None, 0, 0, None)
    assert (quality.r_milli, quality.one_way_us) == (92_000, 88_000)
    assert part.levels == Levels(-21, -64, None, 2, 0, 60, 65_535, 40, 40, 177)


def test_report_without_mos_has_levels_but_no_quality():
    """A MOS of 0 is none; the buffer it did measure is kept."""
    part = parsed(WEB)
    assert part.qualities == ()
    assert part.levels == Levels(None, None, None, 0, 0, 0, 0, 12, 30, None)


def test_interval_report_is_no_report_of_the_call():
    """Its figures are of a stretch: without a number of reports they never win over those of the call."""
    (quality,) = parsed(INTERVAL).qualities
    assert (quality.samples, quality.observer, quality.average.mos_milli) == (None, Observer.UNKNOWN, 4100)


def test_levels_of_an_interval_report_are_ignored():
    """They stay in the raw record; a report of nothing else is kept all the same, since it was measured."""
    stretch = RFC.replace(b"VQSessionReport: CallTerm", b"VQIntervalReport")
    assert (parsed(RFC).levels is not None, parsed(stretch).levels) == (True, None)
    part = parsed(b"VQIntervalReport\nCallID:c\nSignal:SL=-20")
    assert (part.qualities, part.levels) == ((), None)


def test_order_of_lines_does_not_matter():
    """Within each block lines may stand in any order, and names in any letters."""
    head, _, rest = RFC.decode().replace("\r\n  ", " ").partition("LocalMetrics:\r\n")
    here, _, there = rest.partition("RemoteMetrics:\r\n")
    mixed = "\n".join(
        [
            "LOCALMETRICS :",
            *(line.upper().replace(":", " : ", 1) for line in reversed(here.splitlines())),
            "remotemetrics:",
            *reversed(there.splitlines()),
            *reversed(head.splitlines()),
        ]
    )
    part, expected = parsed(mixed.encode()), parsed(RFC)
    assert (part.qualities, part.levels, part.join) == (expected.qualities, expected.levels, expected.join)


@pytest.mark.parametrize("name", ["Metrics:", "LocalMetrics:", "localmetrics", ""])
def test_names_of_the_local_block(name):
    text = f"VQAlertReport: Type=NLR Severity=Critical Dir=local\nCallID:c\n{name}\nQualityEst: MOSLQ = 3.5 RLQ=70\n"
    (quality,) = parsed(text.encode()).qualities
    assert (quality.average.mos_milli, quality.kind, quality.r_milli) == (3500, MosKind.LQ, 70_000)


@pytest.mark.parametrize(
    ("line", "figure", "expected"),
    [
        ("PacketLoss:NLR=0.42", "loss_ppm", 4200),
        ("PacketLoss:NLR=100.0", "loss_ppm", 1_000_000),
        ("PacketLoss:NLR=", "loss_ppm", None),
        ("PacketLoss:NLR=NaN", "loss_ppm", None),
        ("PacketLoss:NLR=-", "loss_ppm", None),
        ("PacketLoss:NLR=1.23456789", "loss_ppm", 12_346),
        ("Delay:RTD=0", "rtt_us", None),
        ("Delay:RTD=45.5", "rtt_us", 45_500),
        ("Delay:IAJ=0", "jitter_us", 0),
        ('Delay:X="RTD=1" IAJ=3', "jitter_us", 3000),
        ("Delay:IAJ=1 IAJ=2", "jitter_us", 1000),
        ("Delay:RTD= IAJ=3", "rtt_us", None),
        ("Delay:RTD= 20 IAJ=3", "rtt_us", 20_000),
        ("Delay:RTD=20ms IAJ=3", "rtt_us", 20_000),
        ('Delay:RTD="20" IAJ=3', "rtt_us", 20_000),
        ("Delay:IAJ=4294967295", "jitter_us", None),
        ("PacketLoss:NLR=0,25%", "loss_ppm", 2500),
        ("PacketLoss:\r\n NLR=\r\n 0.25", "loss_ppm", 2500),
        ("PacketLoss: JDR=0.1\r\nNLR=0.25", "loss_ppm", 2500),
        ("NLR: 0.25", "loss_ppm", 2500),
    ],
)
def test_report_values_are_converted_to_record_units(line, figure, expected):
    assert getattr(local(line).average, figure) == expected


@pytest.mark.parametrize(
    ("said", "density"), [("BLD=0", 0), ("BLD=0.1", 1), ("BLD=0.7", 2), ("BLD=100", 255), ("GLD=0.1", None)]
)
def test_small_burst_loss_density_is_not_rounded_to_zero(said, density):
    levels = parsed(with_line(f"BurstGapLoss:{said} GD=9")).levels
    assert levels is not None
    assert levels.burst_density == density


@pytest.mark.parametrize(
    ("said", "mos_milli", "kind"),
    [
        ("MOSCQ=4.1 MOSLQ=4.3", 4100, MosKind.CQ),
        ("MOSCQ=0 MOSLQ=4.3", 4300, MosKind.LQ),
        ("MOSCQ=12.7 MOSLQ=4.356", 4356, MosKind.LQ),
        ("MOSCQ=127 MOSLQ=5", 5000, MosKind.LQ),
        ("MOSCQ=41 MOSLQ=43", 4100, MosKind.CQ),
        ("MOSCQ=4,1", 4100, MosKind.CQ),
        ("MOSCQ=6.2 MOSLQ=4.3", 4300, MosKind.LQ),
        ("MOSLQ=4.3\r\nMOSCQ=4.10", 4100, MosKind.CQ),
    ],
)
def test_valid_moscq_is_preferred_over_moslq(said, mos_milli, kind):
    (quality,) = parsed(f"VQSessionReport\nCallID:c\nQualityEst:{said}".encode()).qualities
    assert (quality.average.mos_milli, quality.kind) == (mos_milli, kind)


@pytest.mark.parametrize(
    ("said", "band"),
    [
        ("PT=9", AudioBand.WIDEBAND),
        ("PT=9 PD=G.722 SR=8000", AudioBand.WIDEBAND),
        ("PT=0 PD=opus SR=0", AudioBand.FULLBAND),
        ("PT=8", AudioBand.NARROWBAND),
        ("PD=PCMA SR=8000", AudioBand.NARROWBAND),
        ("PD=G722 SR=8000", AudioBand.WIDEBAND),
        ("PD=AMR-WB SR=16000", AudioBand.WIDEBAND),
        ("PD=opus SR=48000", AudioBand.FULLBAND),
        ("PD=x SR=11025", AudioBand.NARROWBAND),
        ("PD=x", AudioBand.NARROWBAND),
    ],
)
def test_band_is_derived_from_the_session_description(said, band):
    assert local(f"SessionDesc:{said}").band is band


@pytest.mark.parametrize(
    ("origin", "observer"),
    [
        ("OrigID: <sip:a@x>", Observer.CALLER),
        ("OrigID: <sip:b@x>", Observer.CALLEE),
        ("OrigID: <sip:c@x>", Observer.UNKNOWN),
        ("FromID: <sip:B@x;tag=7>", Observer.CALLEE),
        ("OrigID: <sip:a@192.0.2.1:5060;transport=udp>", Observer.CALLER),
        ("", Observer.UNKNOWN),
    ],
)
def test_observer_is_derived_from_the_originator_id(origin, observer):
    text = f"VQSessionReport\nCallID:c\nLocalID: <sip:a@x>\nRemoteID: sip:b@x\n{origin}\nQualityEst:MOSCQ=4"
    (quality,) = parsed(text.encode()).qualities
    assert quality.observer is observer


def test_latin_1_display_name_is_accepted():
    """A display name in Latin-1 costs nothing."""
    part = parsed(RFC.replace(b"Alice <", "Müller <".encode("latin-1")))
    assert part.qualities[0].observer is Observer.CALLER
    assert "Müller" in part.raw


@pytest.mark.parametrize(
    ("report", "where"),
    [
        (b"CallID: c\nQualityEst:MOSCQ=4", "document"),
        (b"VQSessionReport\nQualityEst:MOSCQ=4", "CallID"),
        (b"VQSessionReport\nCallID:\nQualityEst:MOSCQ=4", "CallID"),
        (b"VQSessionReport\nCallID:c\n", "document"),
        (b"VQSessionReport\nCallID:c\nQualityEst:MOSCQ=0 MOSLQ=0", "document"),
        (b"VQSessionReport\nCallID: (null)\nLocalID: (null)\nQualityEst:MOSCQ=4", "CallID"),
        (b"VQSessionReport\nCallID:c\nQualityEst:MOSCQ=6 MOSLQ=x", "document"),
        (b"VQSessionReport\n" + b"x" * PRIVATE_TEXT_MAX, "document"),
    ],
)
def test_invalid_report_error_names_the_field(report, where):
    """The error names the value at fault."""
    with pytest.raises(FieldError) as caught:
        ADAPTER.validate_or_parse(report)
    assert caught.value.where == where


@pytest.mark.parametrize(
    ("line", "name", "expected"),
    [
        ("PacketLoss:NLR=100.01", "PacketLoss.NLR", "0 to 100 %"),
        ("PacketLoss:NLR=a", "PacketLoss.NLR", "0 to 100 %"),
        ("Delay:RTD=65536", "Delay.RTD", "0 to 65535 ms"),
        ("Delay:IAJ=20us", "Delay.IAJ", "0 to 65535 ms"),
        ("Signal:SL=-129", "Signal.SL", "-128 to 126"),
        ("BurstGapLoss:BD=3600001", "BurstGapLoss.BD", "0 to 3600000 ms"),
        ("QualityEst:RCQ=173", "QualityEst.RCQ", "0 to 100"),
        ("SessionDesc:PD=opus SR=48000\nQualityEst:RCQ=173", "QualityEst.RCQ", "0 to 148"),
    ],
)
def test_invalid_figure_is_noted_and_the_mos_is_kept(line, name, expected):
    """The note names it as the report does, and has nothing of the value."""
    part = parsed(with_line(line))
    assert (part.qualities[0].average.mos_milli, part.notes) == (
        4000,
        (f"LocalMetrics.{name} left out: expected {expected}",),
    )
    assert part.qualities[0].r_milli is None


def test_gateway_report_with_nonstandard_lines_is_parsed():
    """``CallID=``, spaces behind the colons, and a line that begins in the middle of the one before."""
    part = parsed(
        b"VQSessionReport\r\nCallID=771@192.0.2.40\r\nLocalID: <sip:71@192.0.2.40>\r\n"
        b"RemoteID: <sip:72@192.0.2.41;user=phone>\r\nOrigID: <sip:72@192.0.2.41>\r\nLocalGroup: \r\nLocalMetrics: \r\n"
        b"Timestamps: START=2026-11-21T10:23:43Z STOP=2026-11-21T10:26:02Z\r\n"
        b"Delay: RTD=40 ESD=11 \r\nQualityEst: RLQ=84 MOSLQ=4.0 \r\nMOSCQ=3.90 \r\nRemoteMetrics: \r\n"
    )
    (quality,) = part.qualities
    assert (part.join, quality.observer, quality.kind) == (("call-id", "771@192.0.2.40"), Observer.CALLEE, MosKind.CQ)
    assert (quality.average.mos_milli, quality.average.rtt_us) == (3900, 40_000)


def test_ids_in_the_remote_block_do_not_swap_the_observers():
    """As its own view of the call they are the other way round, and may stand first."""
    here = "LocalMetrics:\nLocalID:<sip:a@x>\nRemoteID:<sip:b@x>\nOrigID:<sip:a@x>\nQualityEst:MOSCQ=4.0\n"
    there = "RemoteMetrics:\nLocalID:<sip:b@x>\nRemoteID:<sip:a@x>\nOrigID:<sip:a@x>\nQualityEst:MOSCQ=3.0\n"
    for text in (here + there, there + here):
        part = parsed(f"VQSessionReport\nCallID:c\n{text}".encode())
        assert [(each.observer, each.average.mos_milli, each.is_relayed) for each in part.qualities] == [
            (Observer.CALLER, 4000, False),
            (Observer.CALLEE, 3000, True),
        ]


@pytest.mark.parametrize("name", ["CallID", "callid", "CALLID", "Call-ID"])
@pytest.mark.parametrize("said", [": c@h", ":c@h", "=c@h", ' : "c@h" ', ":\r\n c@h", ": c@h JDR=0", "\t:\tc@h\t"])
def test_call_id_is_read_in_nonstandard_spellings(name, said):
    assert parsed(f"VQSessionReport\r\n{name}{said}\r\nQualityEst:MOSCQ=4".encode()).join == ("call-id", "c@h")


def test_figures_without_the_names_of_their_lines():
    """They are known by their own, and never part of the Call-ID before them."""
    (quality,) = parsed(b"VQSessionReport\nCallID: c\nJDR=0 NLR=0.5\nFD=20 PT=9\n  RTD=20\nMOSLQ=4.1").qualities
    assert (quality.average, quality.band) == (SourceQualityReading(4100, 20_000, None, 5000, None), AudioBand.WIDEBAND)


def test_call_id_of_the_dialog():
    """Where no line has the Call-ID alone; that of a PUBLISH around the report is another."""
    text = b"Call-ID: publish@h\nVQSessionReport\nCallID: (null)\nQualityEst:MOSCQ=4\nDialogID:c@h;to-tag=1;from-tag=2"
    assert parsed(text).join == ("call-id", "c@h")


@pytest.mark.parametrize(
    ("head", "stop", "samples", "stage"),
    [
        ("VQSessionReport: CallTerm", "2026-11-21T10:26:02Z", 1, ReportStage(True, 1_795_256_762_000)),
        ("VQSessionReport", "2026-11-21T10:26:02", 1, ReportStage(False, 1_795_256_762_000)),
        ("VQIntervalReport: CallTerm", "2026-11-21T11:26:02+01:00", 1, ReportStage(True, 1_795_256_762_000)),
        ("VQIntervalReport", "1795256762.5", None, ReportStage(False, 1_795_256_762_500)),
        ("VQAlertReport: Type=NLR Severity=Critical Dir=local", "0", None, ReportStage()),
        ("VQSessionReport", "0000-00-00T00:00:00Z", 1, ReportStage()),
        ("VQSessionReport", "0001-01-01", 1, ReportStage()),
        ("VQSessionReport", "soon", 1, ReportStage()),
    ],
)
def test_report_stage_is_derived_from_header_and_stop_time(head, stop, samples, stage):
    """The last report is named as such, whichever kind it is of; of others the later one counts."""
    part = parsed(f"{head}\nCallID:c\nTimestamps:START=0 STOP={stop}\nQualityEst:MOSCQ=4".encode())
    assert (part.qualities[0].samples, part.qualities[0].stage, part.stage) == (samples, stage, stage)


@pytest.mark.parametrize("said", ["PT=96 PD=H264 SR=90000", "PT=34", "PT=101 SR=90000", "PD=VP8"])
def test_video_report_has_no_quality_or_levels(said):
    """The report joins its call, where it is kept, and has no figures."""
    part = parsed(RFC.replace(b"PT=18 PD=G729 SR=8000", said.encode()))
    assert (part.join[1], part.qualities, part.levels) == ("6dg37f1890463", (), None)


def test_report_without_line_ends():
    """``curl --data @report.txt`` takes them out."""
    part, expected = parsed(PHONE.replace(b"\r", b"").replace(b"\n", b"")), parsed(PHONE)
    assert (part.join, part.qualities, part.levels) == (expected.join, expected.qualities, expected.levels)


def test_single_report_is_not_split_and_a_blank_body_is_rejected():
    assert ADAPTER.split(RFC) == ([RFC], False)
    assert ADAPTER.split(b"\r\n" + RFC) == ([b"\r\n" + RFC], False)
    with pytest.raises(EncodingError):
        ADAPTER.split(b" \r\n")


def test_file_of_several_reports():
    """Each begins with the line that says what it is."""
    documents, is_array = ADAPTER.split(RFC + b"\r\n" + PHONE + INTERVAL[INTERVAL.index(b"VQ") :])
    assert (len(documents), is_array) == (3, True)
    assert [parsed(document).join[1] for document in documents[:2]] == ["6dg37f1890463", "329662837@192.0.2.21"]


def test_any_option_is_rejected():
    assert make_vq_report({}).name == "vq-report"
    with pytest.raises(ConfigError):
        make_vq_report({"x": 1})


LINES = RFC.decode().splitlines() + PHONE.decode().splitlines()
VALUES = st.sampled_from(["", "0", "127", "-5", "4.1", "1e9", "99999999999", "NaN", '"', "=", "\u0661"])


@given(st.lists(st.sampled_from(LINES), max_size=25), st.lists(st.tuples(st.integers(0, 80), VALUES), max_size=3))
def test_shuffled_and_damaged_reports_never_crash(lines, changes):
    """Real lines in any order and number, with some values spoilt, are read or refused."""
    text = "\r\n".join(lines)
    for index, value in changes:
        before, _, after = text.partition("=" if index % 2 else f"={index % 10}")
        text = f"{before}={value} {after}"
    try:
        part = parsed(text.encode())
    except EncodingError:
        return
    means = [quality.average for quality in part.qualities]
    assert all(has_mos_or_inputs(mean) and (mean.mos_milli == 0 or 1000 <= mean.mos_milli <= 5000) for mean in means)


@given(st.binary(max_size=200))
def test_arbitrary_bytes_are_refused(body):
    with pytest.raises(EncodingError):
        parsed(b"VQSessionReport\nX:" + body)


def test_moslq_is_used_when_moscq_exceeds_the_scale_of_the_band():
    """The other one stands."""
    quality = local("QualityEst:MOSLQ=4.2 MOSCQ=4.9")
    assert (quality.kind, quality.average.mos_milli) == (MosKind.LQ, 4200)


def test_mos_is_derived_from_the_r_factor_when_missing():
    """Some devices have no MOS: the one that belongs to R by G.107 says the same."""
    report = b"VQSessionReport: CallTerm\r\nCallID: c\r\nLocalMetrics:\r\nQualityEst:RLQ=93 RCQ=80\r\n"
    (quality,) = parsed(report).qualities
    assert (quality.kind, quality.r_milli, quality.average.mos_milli) == (MosKind.CQ, 80_000, 4024)
    (quality,) = parsed(report.replace(b" RCQ=80", b" MOSCQ=127")).qualities
    assert (quality.kind, quality.r_milli, quality.average.mos_milli) == (MosKind.LQ, 93_000, 4405)
