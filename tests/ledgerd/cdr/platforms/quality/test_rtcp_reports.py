"""RTCP sender and receiver reports, as packets and in Homer's format, and their limitations."""

import json
import struct
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from ledger.cdr import Observer, QualityMethod
from ledger.errors import FieldError
from ledgerd.cdr.joining import add_quality_reports
from ledgerd.cdr.platforms.fields import Fields
from ledgerd.cdr.platforms.parsed_calls import SourcePart
from ledgerd.cdr.platforms.quality.rtcp_reports import pack_report, read_reports
from ledgerd.cdr.platforms.quality.rtcp_xr import make_rtcp_xr
from ledgerd.records.builder import CarrierProfile, build_record
from tests.ledgerd.records.builder_kit import KEY, SALTS, recorded

ROOT = Path(__file__).parents[5]
CAPTURED: dict[str, Any] = json.loads((ROOT / "tests/ledgerd/fixtures/rtcp-reports.json").read_text())
"""Eight seconds of a call on a line with 60 to 70 ms each way, of which the callee lost every fiftieth packet."""


def parsed(**changes: object) -> SourcePart:
    return make_rtcp_xr({}).parse(json.dumps(CAPTURED | changes).encode())


def as_homer_has_it(packet: str) -> dict[str, Any]:
    """Return a report as rtpengine writes it: daemon/rtcp.c, ``homer_sr`` and ``homer_rr``."""
    data = bytes.fromhex(packet)
    ssrc, seconds, fraction, timestamp, packets, octets = struct.unpack_from("!IIIIII", data, 4)
    names = ("source_ssrc", "fraction_lost", "packets_lost", "highest_seq_no", "ia_jitter", "lsr", "dlsr")
    blocks = []
    if data[0] & 31:
        source, loss, *rest = struct.unpack_from("!IIIIII", data, 28)
        blocks.append(dict(zip(names, (source, loss >> 24, loss & 0xFFFFFF, *rest), strict=True)))
    sent = {"ntp_timestamp_sec": seconds, "ntp_timestamp_usec": fraction, "octets": octets}
    sent |= {"rtp_timestamp": timestamp, "packets": packets}
    return {"sender_information": sent, "ssrc": ssrc, "type": 200, "report_count": len(blocks), "report_blocks": blocks}


def test_captured_reports_yield_delay_jitter_and_loss_per_side() -> None:
    heard = {quality.observer: quality for quality in parsed().qualities}
    assert set(heard) == {Observer.CALLER, Observer.CALLEE}
    for quality in heard.values():
        assert 120_000 <= (quality.average.rtt_us or 0) <= 145_000
        assert 0 < (quality.average.jitter_us or 0) < 10_000
        assert quality.samples == 7
    assert heard[Observer.CALLER].average.loss_ppm == 0
    assert 17_000 <= (heard[Observer.CALLEE].average.loss_ppm or 0) <= 20_000


def test_homer_objects_yield_the_same_quality_as_raw_packets() -> None:
    objects = [as_homer_has_it(packet) for packet in CAPTURED["reports"]]
    assert parsed(reports=objects).qualities == parsed().qualities
    # Homer keeps them as text, and a relay may have sent each on.
    assert parsed(reports=[json.dumps(each) for each in objects * 2]).qualities == parsed().qualities


def test_sides_are_combined_without_a_caller_ssrc() -> None:
    (both,) = parsed(caller_ssrc=None).qualities
    assert both.observer is Observer.BOTH
    assert 8_000 <= (both.average.loss_ppm or 0) <= 10_000


def test_call_gets_a_mos_from_its_rtcp_reports() -> None:
    call = replace(recorded("answered"), call_id=CAPTURED["call-id"], codec="PCMA", qualities=())
    call = replace(call, end_ms=call.answer_ms + 60_000)
    record, _, warnings = build_record(add_quality_reports(call, [parsed()]), CarrierProfile(KEY), SALTS)
    assert record.quality is not None
    assert (warnings, record.quality.observer) == ([], Observer.CALLEE)
    assert record.quality.method in {QualityMethod.G107, QualityMethod.MEASURED}
    assert record.quality.mean.loss_ppm > 10_000
    assert 3_000 < record.quality.mean.mos_milli < 4_300


def test_reports_from_one_side_need_an_explicit_round_trip_delay() -> None:
    own = [packet for packet in CAPTURED["reports"] if int(packet[8:16], 16) == CAPTURED["caller_ssrc"]]
    with pytest.raises(FieldError, match="reports from both sides"):
        parsed(reports=own)
    (quality,) = parsed(reports=own, round_trip_delay=84).qualities
    assert (quality.observer, quality.average.rtt_us) == (Observer.CALLER, 84_000)


def with_clock(clock_hz: int) -> list[dict[str, Any]]:
    """Return the captured reports with their timestamps and jitter converted to another clock rate than 8,000 Hz."""
    objects = [as_homer_has_it(packet) for packet in CAPTURED["reports"]]
    for each in objects:
        sent = each["sender_information"]
        sent["rtp_timestamp"] = sent["rtp_timestamp"] * clock_hz // 8_000 % 2**32
        for block in each["report_blocks"]:
            block["ia_jitter"] = block["ia_jitter"] * clock_hz // 8_000
    return objects


def test_clock_rate_is_inferred_and_video_streams_are_ignored() -> None:
    """Opus counts 48,000 units a second; what has the clock of video is no part of the voice."""
    assert parsed(reports=with_clock(48_000)).qualities == parsed().qualities
    with pytest.raises(FieldError, match="the report contains no measurements"):
        parsed(reports=with_clock(90_000))


@pytest.mark.parametrize("report", ["", "zz", "80c8", "81c9000700000001", 7, None, {"report_blocks": "none"}])
def test_invalid_report_is_named(report: object) -> None:
    with pytest.raises(FieldError, match="the report contains no measurements"):
        parsed(reports=[report])
    part = parsed(reports=[*CAPTURED["reports"], report])
    assert part.qualities == parsed().qualities
    assert "reports[14]" in "".join(part.notes)


def test_documented_example_yields_the_expected_figures() -> None:
    text = (ROOT / "docs" / "connect" / "voice-metrics.md").read_text().partition("\n### RFC 3550")[2]
    example = text.partition("```json\n")[2].partition("```")[0]
    heard = {quality.observer: quality.average for quality in make_rtcp_xr({}).parse(example.encode()).qualities}
    # Times are in 1/65,536 s.
    assert all(abs((mean.rtt_us or 0) - 100_000) <= 16 for mean in heard.values())
    # 5 of 355 packets, and jitters of 80 and 16 units of 125 us.
    assert (heard[Observer.CALLEE].loss_ppm, heard[Observer.CALLEE].jitter_us) == (14_085, 10_000)
    assert (heard[Observer.CALLER].loss_ppm, heard[Observer.CALLER].jitter_us) == (0, 2_000)


def test_packed_asterisk_report_has_the_timestamp_that_the_phone_echoes() -> None:
    """Asterisk 22.10 sent this report; the telephone's next one had 4270593553 as the last that it got (``lsr``)."""
    sent = {"ntp_timestamp_sec": "1798078476", "ntp_timestamp_usec": "86206", "rtp_timestamp": 0, "packets": 250}
    block = {"source_ssrc": 1347790850, "packets_lost": 0, "highest_seq_no": 20771, "lsr": "4270554346", "dlsr": 39190}
    packet = pack_report(json.dumps({"ssrc": 328734866, "sender_information": sent, "report_blocks": [block]}).encode())
    assert packet is not None
    version, kind, words, ssrc, ntp, _, packets, _ = struct.unpack_from(">BBHIQIII", packet)
    assert (version, kind, 4 * (words + 1), ssrc, packets) == (0x81, 200, len(packet), 328734866, 250)
    assert ntp >> 16 & 0xFFFFFFFF == 4270593553


@given(st.integers(-700, 100), st.sampled_from([16_000, 48_000]), st.randoms(use_true_random=True))
def test_figures_do_not_depend_on_when_the_time_in_reports_wraps(begin_s, clock_hz, chance) -> None:
    def reports_of(sender, hz, *, lost, jitter_ms):
        for count in range(1, 121):
            second = 61_200 * 65_536 + begin_s + 5 * count
            sent = struct.pack(">IQIII", sender, (second << 32) + 999_999, second * hz % 2**32, 250 * count, 0)
            block = struct.pack(">6I", sender ^ 1, lost * count, 250 * count, jitter_ms * hz // 1000, 0, 0)
            yield (struct.pack(">BBH", 0x81, 200, 12) + sent + block).hex()

    audio = [report for sender in (2, 3) for report in reports_of(sender, clock_hz, lost=0, jitter_ms=10)]
    video = [report for sender in (4, 5) for report in reports_of(sender, 90_000, lost=25, jitter_ms=50)]
    reports = audio + video
    chance.shuffle(reports)
    (heard,) = read_reports(Fields({"reports": reports}), Observer.BOTH)
    assert (heard.jitter_us, heard.loss_ppm) == (10_000, 0)
