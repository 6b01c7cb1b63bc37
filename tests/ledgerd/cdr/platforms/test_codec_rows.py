"""Rows of codecs by the names that platforms, vendors and payload types give them."""

import pytest

from ledger.models.tables import CODECS
from ledgerd.cdr.platforms.codec_names import find_codecs


@pytest.mark.parametrize(
    ("names", "expected"),
    [
        (("PCMU", "pcmu/8000", "PCMU/8000/1", "0", "ulaw", "G.711", "g711ulaw", "G.711 \u00b5-law", "G.711u"), "PCMU"),
        (("PCMA", "PCMA/8000", "8", "8/8000", "alaw", "G711A", "G.711 A-law", "g711Alaw64k"), "PCMA"),
        (("G722", "G722/8000", "9", "G.722", "g.722-64k"), "G722"),
        (("G.722.2", "AMR-WB", "AMR-WB/16000"), "AMR-WB"),
        (("G729", "18", "G.729"), "G729"),
        (("G729A", "G.729A", "G.729AB"), "G729A"),
        (("G.723.1", "G723", "4"), "G723-6.3"),
        (("G726", "G.726-32", "g726-32/8000"), "G726-32"),
        (("opus/48000/2", "Opus"), "opus"),
        (("GSM", "3", "gsm"), "GSM"),
    ],
)
def test_codec_is_found_by_any_of_its_aliases(names, expected):
    assert {name: [codec.name for codec in find_codecs(name)][:1] for name in names} == {
        name: [expected] for name in names
    }


@pytest.mark.parametrize("name", ["", "96", "101", "G.722.1", "telephone-event", "CN", "L16", "7", "G.711x"])
def test_unknown_codec_is_not_mistaken_for_a_known_one(name):
    """G.722.1 is not G.722, and a number from 96 on means what its own call says."""
    assert list(find_codecs(name)) == []


def test_every_codec_of_the_registry_is_found_by_its_own_name():
    assert {find_codecs(codec.name)[0].name for codec in CODECS.values()} == {codec.name for codec in CODECS.values()}


def test_the_usual_packet_time_comes_first():
    """And of rows that differ in loss concealment only, the one with it, as for a capture."""
    assert [(codec.packet_us, codec.concealment) for codec in find_codecs("PCMA")][:2] == [
        (20_000, "plc"),
        (10_000, "plc"),
    ]
    assert [codec.name for codec in find_codecs("G723")] == ["G723-6.3", "G723-5.3"]
