"""Codecs by their many names."""

import pytest

from ledger.cdr import AudioBand
from ledgerd.cdr.platforms.audio_bands import band_of
from ledgerd.cdr.platforms.codec_names import rtp_encoding_name


@pytest.mark.parametrize(
    ("name", "codec", "band"),
    [
        ("9", "G722", AudioBand.WIDEBAND),
        ("G.722", "G722", AudioBand.WIDEBAND),
        ("g722/8000", "G722", AudioBand.WIDEBAND),
        ("AMR-WB", "AMR-WB", AudioBand.WIDEBAND),
        ("opus/48000/2", "opus", AudioBand.FULLBAND),
        ("8", "PCMA", AudioBand.NARROWBAND),
        ("G.711 u-law", "PCMU", AudioBand.NARROWBAND),
        ("slin", "slin", AudioBand.NARROWBAND),
        ("slin16", "slin16", AudioBand.WIDEBAND),
        ("SILK", "SILK", AudioBand.WIDEBAND),
        ("EVS", "EVS", AudioBand.FULLBAND),
        ("5", "DVI4", AudioBand.NARROWBAND),
        ("", "", AudioBand.NARROWBAND),
        ("-", "", AudioBand.NARROWBAND),
        ("G.722.1", "G7221", AudioBand.WIDEBAND),
    ],
)
def test_codec_name_maps_to_its_rtp_encoding_and_band(name, codec, band):
    assert (rtp_encoding_name(name), band_of(codec)) == (codec, band)
