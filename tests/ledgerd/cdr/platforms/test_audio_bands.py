"""Names, payload types and rates of codecs, as phones and gateways write them."""

import pytest

from ledger.cdr import AudioBand
from ledgerd.cdr.platforms.audio_bands import PAYLOAD_TYPES, band_of, is_speech


@pytest.mark.parametrize(
    ("codec", "payload_type", "rate_hz", "band"),
    [
        ("PCMA", 8, 8_000, AudioBand.NARROWBAND),
        ("G.711 A-Law", 8, None, AudioBand.NARROWBAND),
        ("", None, None, AudioBand.NARROWBAND),
        ("", 9, None, AudioBand.WIDEBAND),
        ("", 9, 8_000, AudioBand.WIDEBAND),
        ("G722", 9, 8_000, AudioBand.WIDEBAND),
        ("G.722", None, None, AudioBand.WIDEBAND),
        ("g.722-64k", None, None, AudioBand.WIDEBAND),
        ("audio/G722/8000", None, None, AudioBand.WIDEBAND),
        ("G.722.2", None, None, AudioBand.WIDEBAND),
        ("AMR-WB", 96, None, AudioBand.WIDEBAND),
        ("AMR", 96, 8_000, AudioBand.NARROWBAND),
        ("speex", 97, 16_000, AudioBand.WIDEBAND),
        ("", 6, None, AudioBand.WIDEBAND),
        ("G722.1C", 115, None, AudioBand.SUPER_WIDEBAND),
        ("audio/opus", 111, 32_000, AudioBand.SUPER_WIDEBAND),
        ("opus", 0, 0, AudioBand.FULLBAND),
        ("opus", 111, 48_000, AudioBand.FULLBAND),
        ("", 10, None, AudioBand.FULLBAND),
        ("x", 9, 11_025, AudioBand.NARROWBAND),
    ],
)
def test_band_is_derived_from_codec_name_before_payload_type(codec, payload_type, rate_hz, band):
    """A name counts before the payload type, which clients without one leave at 0."""
    assert band_of(codec, payload_type, rate_hz) is band


@pytest.mark.parametrize(
    ("codec", "payload_type", "rate_hz", "is_voice"),
    [
        ("", None, None, True),
        ("PCMU", 0, 8_000, True),
        ("opus", 96, 48_000, True),
        ("MPA", 14, 90_000, True),
        ("", 14, None, True),
        ("H264", 96, 90_000, False),
        ("VP8", 96, None, False),
        ("video/VP8/90000", 96, None, False),
        ("", 34, None, False),
        ("", 101, 90_000, False),
        ("T140", 98, 1_000, False),
    ],
)
def test_speech_codecs_are_distinguished_from_other_media(codec, payload_type, rate_hz, is_voice):
    assert is_speech(codec, payload_type, rate_hz) is is_voice


def test_static_payload_types_below_19_are_speech():
    """RFC 3551: audio up to 18, video from 25 on."""
    assert {number for number in PAYLOAD_TYPES if is_speech("", number)} == {*range(19)} - {1, 2}
