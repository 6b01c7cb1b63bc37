"""A record has the worse of two phones' reports, and the figures of a CDR as they were written."""

import json
import struct
from itertools import permutations

import pytest

from ledgerd.cdr.joining import add_quality_reports
from ledgerd.cdr.platforms.kamailio.adapter import KamailioAdapter
from ledgerd.cdr.platforms.quality.rtcp_xr import read_metrics
from ledgerd.cdr.platforms.quality.vq_report import read_report
from ledgerd.governance.rule_translation import translate_rule
from ledgerd.governance.rule_words import rule_consequences
from ledgerd.records.builder import CarrierProfile, build_record

CDR = {"call_id": "c", "from_tag": "a", "sip_code": "200", "start_time": "1798000000", "end_time": "1798000060"}


def cdr(**fields):
    return KamailioAdapter().read_document(json.dumps(CDR | fields).encode())


def mean_of(call):
    return build_record(call, CarrierProfile(bytes(32)), [bytes(32)] * 7).record.quality.mean


def report(identity, mos, stop_s):
    lines = ["VQSessionReport", "CallID: c", identity, f"Timestamps:STOP={stop_s}", f"QualityEst:MOSCQ={mos}"]
    return read_report("\r\n".join(lines).encode())


def recorded_scores(reports):
    """Return the MOS of a call for each order in which its reports may arrive, together or one by one."""
    scores = set()
    for order in permutations(reports):
        call = cdr()
        for part in order:
            call = add_quality_reports(call, [part])
        scores |= {mean_of(call).mos_milli, mean_of(add_quality_reports(cdr(), order)).mos_milli}
    return scores


@pytest.mark.parametrize(
    "identity",
    [
        "LocalAddr:IP=192.0.2.{0} PORT=4000 SSRC=0",
        "LocalAddr: IP=192.0.2.1 PORT=400{0}",
        "LocalAddr:IP= SSRC={0}",
        "LocalMAC: 00:00:5e:00:53:0{0}",
        "LocalID: <sip:{0}@example.com>",
        "FromID: <sip:{0}@example.com>\r\nLocalID: <sip:{0}@example.com>",
    ],
)
def test_each_phones_last_report_counts_and_the_worse_one_is_recorded(identity):
    first, second = identity.format(1), identity.format(2)
    assert recorded_scores([report(first, 1.5, 30), report(first, 2.5, 60), report(second, 4.1, 61)]) == {2500}


def test_a_new_ssrc_is_not_another_phone():
    address = "LocalAddr:IP=192.0.2.1 PORT=4000 SSRC="
    assert recorded_scores([report(f"{address}1", 2.0, 30), report(f"{address}2", 3.9, 60)]) == {3900}


def test_of_reports_that_nothing_tells_apart_the_worse_one_is_recorded():
    assert recorded_scores([report("", 2.0, 60), report("", 4.1, 60)]) == {2000}


def test_blocks_about_two_streams_are_two_directions():
    def block(ssrc, mos, packets):
        data = struct.pack(">BBHI", 7, 0, 8, ssrc) + bytes(12) + bytes([127] * 7 + [mos]) + bytes(8)
        return read_metrics(json.dumps({"call-id": "c", "block": data.hex(), "packets_expected": packets}).encode())

    assert recorded_scores([block(1, 20, 2900), block(2, 41, 3000)]) == {2000}


@pytest.mark.parametrize(
    ("loss", "ppm"), [("7", 70_000), ("7.5", 75_000), (7.5, 75_000), ("0,25", 2_500), ("0.333333", 3_333)]
)
def test_figures_may_have_decimals(loss, ppm):
    call = cdr(mos_avg="3.5", loss_avg=loss, jitter_avg="4.25", rtt_avg="20000.6")
    mean = mean_of(call)
    assert (mean.loss_ppm, mean.jitter_us, mean.rtt_us, call.notes) == (ppm, 4_250, 20_001, ())


@pytest.mark.parametrize("loss", ["100.5", "-0.5", "7.5.1", "nan"])
def test_an_invalid_loss_is_left_out_with_a_note(loss):
    (note,) = cdr(mos_avg="3.5", loss_avg=loss).notes
    assert note.startswith("loss_avg")


@pytest.mark.parametrize(
    ("rule", "subject"),
    [
        ("not has(loss) or loss > 2%", "A loss"),
        ("jitter > 30ms", "Jitter"),
        ("delay > 1s", "A delay"),
        ("mos < 3.6", None),
    ],
)
def test_rules_are_explained_with_the_figures_that_may_be_unmeasured(rule, subject):
    sentences = rule_consequences(translate_rule(rule), "flag")
    expected = [f"{subject} that was not measured is recorded as 0."] if subject else []
    assert [sentence for sentence in sentences if "recorded as 0" in sentence] == expected
    assert ("So has(loss) does not show that it was measured." in sentences) == ("has(" in rule)
