"""RFC 3611 VoIP metrics: single values, whole blocks, unavailable values and invalid blocks."""

import base64
import json
import struct
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from ledger.cdr import Levels, MosKind, Observer, QualityMethod, ReleasedBy
from ledger.errors import ConfigError, EncodingError, FieldError
from ledgerd.cdr.joining import add_quality_reports
from ledgerd.cdr.platforms.parsed_calls import SourceCall, SourcePart, SourceQualityReading
from ledgerd.cdr.platforms.quality.rtcp_xr import (
    BLOCK,
    BOUNDS,
    decode_block,
    fraction_ppm,
    jitter_us_of,
    make_rtcp_xr,
    mos_milli,
    r_milli,
    signed_packets_lost,
)
from tests.ledgerd.cdr.platforms.quality.kit import VALUES

ADAPTER = make_rtcp_xr({})
HEAD = bytes.fromhex("07000008 1a3b5c7d")
WIRE = HEAD + bytes.fromhex("0d05 8002 0078 2328 0055 003c ebc0 3710 527f 2928 b000 0028 0050 00c8")
"""The same values by hand, octet for octet, after the figure in RFC 3611, 4.7."""


def parsed(**members: object) -> SourcePart:
    """Return the report of an object with these members, of the call ``c``."""
    return ADAPTER.parse(json.dumps({"call-id": "c", **members}).encode())


def reading(**members: object) -> SourceQualityReading:
    """Return the mean of the only quality in a report."""
    (quality,) = parsed(mos_cq=40, **members).qualities
    return quality.average


def test_every_value_maps_to_a_quality_or_level_field():
    part = parsed(observer="callee", interarrival_jitter=80, **VALUES)
    (quality,) = part.qualities
    assert (quality.observer, quality.samples, quality.method) == (Observer.CALLEE, 1, QualityMethod.RFC3611)
    assert quality.average == SourceQualityReading(4000, 85_000, 10_000, 50_781, None)
    assert (quality.kind, quality.r_milli) == (MosKind.CQ, 82_000)
    assert part.levels == Levels(-21, -64, 55, 128, 2, 120, 9000, 40, 80, 60)
    assert (part.join, part.call) == (("call-id", "c"), None)


@pytest.mark.parametrize(
    ("value", "mos", "r"),
    [
        (0, None, 0),
        (9, None, 9_000),
        (10, 1_000, 10_000),
        (50, 5_000, 50_000),
        (51, None, 51_000),
        (100, None, 100_000),
        (101, None, None),
        (127, None, None),
    ],
)
def test_scores_out_of_range_are_unknown(value: int, mos: int | None, r: int | None):
    assert (mos_milli(value), r_milli(value)) == (mos, r)


def test_block_is_36_octets():
    assert (BLOCK.size, len(WIRE)) == (36, 36)


@pytest.mark.parametrize("text", [WIRE.hex(), WIRE.hex().upper(), base64.b64encode(WIRE).decode()])
def test_block_in_hex_and_base64(text):
    """The whole block says the same as its values one by one, and also names its stream."""
    assert decode_block(text) == VALUES
    block, values = parsed(block=text), parsed(**VALUES)
    assert block.qualities == tuple(replace(quality, reporter=0x1A3B5C7D) for quality in values.qualities)
    assert block.levels == values.levels


@given(st.tuples(*(st.integers(least, most) for least, most in BOUNDS.values())), st.integers(0, 255), st.booleans())
def test_every_block_is_read_back(values, reserved, as_hex):
    """Whatever the values, the block gives them back; the reserved octets mean nothing."""
    packed = struct.pack(">BBHI", 7, reserved, 8, 1) + struct.pack(
        ">BBBBHHHHbbBBBBBBBBHHH", *values[:17], reserved, *values[17:]
    )
    text = packed.hex() if as_hex else base64.b64encode(packed).decode()
    assert decode_block(text) == dict(zip(BOUNDS, values, strict=True))


@pytest.mark.parametrize(
    "block",
    [
        "",
        "zz",
        WIRE.hex()[2:],
        (b"\x06" + WIRE[1:]).hex(),
        (WIRE[:3] + b"\x09" + WIRE[4:]).hex(),
        "=" * 48,
        "\u0661" * 72,
    ],
)
def test_invalid_block_is_refused(block):
    with pytest.raises(FieldError) as caught:
        decode_block(block)
    assert caught.value.where == "block"


def test_unavailable_values_are_read_as_unknown():
    """127, a reserved MOS and a delay of 0 are nothing that was measured."""
    part = parsed(mos_cq=127, mos_lq=41, r_factor=127, signal_level=127, noise_level=-64, rerl=127, end_system_delay=0)
    (quality,) = part.qualities
    assert (quality.kind, quality.average.mos_milli, quality.r_milli) == (MosKind.LQ, 4100, None)
    assert quality.average == SourceQualityReading(4100, None, None, None, None)
    assert part.levels == Levels(None, -64, *[None] * 8)
    assert parsed(mos_lq=9, mos_cq=51, rerl=1).qualities == ()
    assert reading(round_trip_delay=0).rtt_us is None


@pytest.mark.parametrize(("rate", "ppm"), [(0, 0), (1, 3906), (13, 50_781), (128, 500_000), (255, 996_094)])
def test_loss_fraction_is_converted_to_ppm(rate, ppm):
    assert (fraction_ppm(rate), reading(loss_rate=rate).loss_ppm) == (ppm, ppm)


@pytest.mark.parametrize(
    ("value", "lost"), [(0, 0), (5, 5), (2**23 - 1, 2**23 - 1), (2**23, -(2**23)), (2**24 - 3, -3), (-3, -3)]
)
def test_cumulative_loss_has_a_sign(value, lost):
    assert signed_packets_lost(value) == lost


@pytest.mark.parametrize(("lost", "ppm"), [(3, 3000), (0, 0), (2**24 - 3, 0), (-3, 0), (1000, 1_000_000)])
def test_packet_counts_take_precedence_over_the_loss_rate(lost, ppm):
    """Duplicates can make the number lost negative: then nothing was lost."""
    assert reading(packets_lost=lost, packets_expected=1000, loss_rate=255).loss_ppm == ppm


@pytest.mark.parametrize(
    ("units", "clock_hz", "jitter_us"), [(80, 8000, 10_000), (1, 8000, 125), (1, 48_000, 21), (0, 90_000, 0)]
)
def test_jitter_is_in_units_of_the_clock(units, clock_hz, jitter_us):
    assert jitter_us_of(units, clock_hz) == jitter_us
    assert reading(interarrival_jitter=units, clock_rate=clock_hz).jitter_us == jitter_us


def test_jitter_beyond_a_record_is_unknown():
    """A broken clock gives such values; the rest of the report stands."""
    assert reading(interarrival_jitter=2**32 - 1).jitter_us is None


@pytest.mark.parametrize(("tag", "observer"), [("f", Observer.CALLER), ("t", Observer.CALLEE)])
@pytest.mark.parametrize("said", [True, False])
def test_reporter_known_by_its_tag(tag, observer, said):
    """The side is told by the call's tags, with or without being said."""
    call = SourceCall(platform="p", call_id="c", raw="{}", from_tag="f", to_tag="t", released_by=ReleasedBy.CALLER)
    side = {"observer": observer.name.lower()} if said else {}
    joined = add_quality_reports(call, [parsed(tag=tag, mos_cq=40, **side)])
    assert [quality.observer for quality in joined.qualities] == [observer]


def test_report_from_another_dialog_is_refused():
    call = SourceCall(platform="p", call_id="c", raw="{}", from_tag="f", to_tag="t")
    with pytest.raises(FieldError, match="another dialog"):
        add_quality_reports(call, [parsed(tag="x", mos_cq=40)])


@pytest.mark.parametrize(
    ("members", "where"),
    [
        ({"call-id": "", "mos_cq": 40}, "call-id"),
        ({"block": 7}, "block"),
        ({"call-id": ["c"], "mos_cq": 40}, "call-id"),
        ({}, "document"),
        ({"mos_cq": 127, "rerl": 127}, "document"),
    ],
)
def test_invalid_report_is_refused_with_the_field_name(members: dict[str, Any], where: str):
    """The error names the member at fault."""
    with pytest.raises(FieldError) as caught:
        parsed(**members)
    assert caught.value.where == where


@pytest.mark.parametrize(
    ("members", "name", "expected"),
    [
        ({"observer": "both"}, "observer", "caller or callee"),
        ({"tag": ["x"]}, "tag", "text"),
        ({"loss_rate": 256}, "loss_rate", "0 to 255"),
        ({"signal_level": 256}, "signal_level", "-128 to 255"),
        ({"mos_lq": 6.1}, "mos_lq", "1 to 5"),
        ({"samples": 0}, "samples", "1 to 4294967295"),
        ({"clock_rate": 0}, "clock_rate", "1000 to 192000"),
        ({"packets_lost": 11, "packets_expected": 10}, "packets_lost", "at most 10"),
        ({"round_trip_delay": {"ms": 20}}, "round_trip_delay", "0 to 65535"),
    ],
)
def test_invalid_value_is_left_out_and_the_others_are_kept(members: dict[str, Any], name: str, expected: str):
    part = parsed(mos_cq=40, **members)
    assert (part.qualities[0].average.mos_milli, part.notes) == (4000, (f"{name} left out: expected {expected}",))


def test_values_beside_the_block_are_left_out():
    part = parsed(block=WIRE.hex(), mos_cq=12)
    assert part.qualities[0].average.mos_milli == 4000
    assert part.notes == ("mos_cq left out: expected either block or individual values, not both",)


@pytest.mark.parametrize("mos", [4.1, "4.1", "41", 41])
def test_mos_is_accepted_as_a_decimal_or_in_tenths(mos: object):
    assert parsed(mos_cq=mos).qualities[0].average.mos_milli == 4100


@pytest.mark.parametrize(("level", "dbm0"), [(-21, -21), (235, -21), (-1, -1), (126, 126), (127, None)])
def test_signal_level_is_accepted_signed_or_unsigned(level: int, dbm0: int | None):
    levels = parsed(mos_cq=40, signal_level=level, rerl=50).levels
    assert levels is not None
    assert levels.signal_dbm0 == dbm0


def test_later_block_supersedes_the_earlier_one():
    """Its figures are of all of the call so far, whichever are better."""
    call = SourceCall(platform="p", call_id="c", raw="{}")
    blocks = [parsed(mos_cq=43, packets_expected=500), parsed(mos_cq=31, packets_expected=4500)]
    for some in (blocks, blocks[::-1]):
        assert [quality.average.mos_milli for quality in add_quality_reports(call, some).qualities] == [3100]


def test_adapter_refuses_any_option():
    assert make_rtcp_xr({}).name == "rtcp-xr"
    with pytest.raises(ConfigError):
        make_rtcp_xr({"x": 1})


NAMES = st.sampled_from(
    [*BOUNDS, "block", "call-id", "observer", "tag", "packets_lost", "packets_expected", "clock_rate"]
)
ANYTHING = st.none() | st.booleans() | st.integers(-300, 70_000) | st.integers() | st.floats() | st.text(max_size=4)


@given(st.dictionaries(NAMES, ANYTHING, max_size=4))
def test_damaged_report_never_crashes(changes):
    """Real values with a few spoilt are read or refused; what is read is within bounds."""
    try:
        part = parsed(**{**VALUES, **changes})
    except EncodingError:
        return
    assert all(1000 <= quality.average.mos_milli <= 5000 for quality in part.qualities)


@given(st.binary(max_size=100))
def test_arbitrary_bytes_are_refused(body):
    with pytest.raises(EncodingError):
        ADAPTER.validate_or_parse(body)


@pytest.mark.parametrize("name", ["call-id", "call_id", "callid"])
def test_call_id_is_accepted_under_each_of_its_names(name):
    """Who hands a block on puts the member there, and is used to one name or another."""
    assert ADAPTER.parse(json.dumps({name: "c", "mos_lq": 41}).encode()).join == ("call-id", "c")


def test_mos_is_derived_from_the_r_factor_if_missing():
    (quality,) = parsed(r_factor=80, mos_cq=127, mos_lq=127).qualities
    assert (quality.r_milli, quality.average.mos_milli) == (80_000, 4024)
