"""A call's delay is the sum of its parts, and codec delays match G.114."""

import pytest

from ledger.errors import FieldError
from ledger.models import delay
from ledger.models.delay import DelayPart
from ledger.models.tables import CODECS


def test_total_delay_is_the_sum_of_its_parts():
    parts = [*delay.codec_delays("G729A", 20_000), delay.jitter_buffer_delay(40_000)]
    assert parts == [
        DelayPart("packetisation", 20_000),
        DelayPart("codec look-ahead", 5_000),
        DelayPart("codec processing", 10_000),
        DelayPart("jitter buffer", 40_000),
    ]
    assert delay.total_us(parts) == 75_000


def test_codec_delays_match_g114():
    # (N + 1) frames and the look-ahead: G.729 with two frames 35 ms, G.723.1 with one 67.5 ms.
    assert delay.total_us(delay.codec_delays("G729", 20_000)) == 35_000
    assert delay.total_us(delay.codec_delays("G723-6.3", 30_000)) == 67_500
    assert delay.total_us(delay.codec_delays("PCMU", 20_000)) == 20_125


def test_codec_without_delay_data_has_only_packetisation_delay():
    assert delay.codec_delays("opus", 20_000) == [DelayPart("packetisation", 20_000)]


def test_codecs_named_are_in_the_registry_and_their_packets_are_whole_frames():
    named = [codec for codec in CODECS.values() if codec.name in delay.LOOK_AHEAD_US]
    assert {codec.name for codec in named} == set(delay.LOOK_AHEAD_US)
    assert [codec.name for codec in named if codec.packet_us % delay.LOOK_AHEAD_US[codec.name][0]] == []


def test_negative_times_are_refused():
    with pytest.raises(FieldError):
        delay.codec_delays("PCMU", -1)
    with pytest.raises(FieldError):
        delay.jitter_buffer_delay(-1)
