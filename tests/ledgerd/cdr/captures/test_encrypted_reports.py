"""RTCP reports that nobody decrypted say nothing about a call's quality."""

import random
import struct

import pytest

from ledgerd.cdr.sip.receptions import is_noise
from tests.ledgerd.cdr.captures.impaired_calls import CALLER, Script, Way, mos_of, record_of


def encrypt(script, seed, is_chosen=lambda _packet: True):
    """Replace all but the first eight bytes of the chosen reports, as SRTCP does."""
    rng = random.Random(seed)
    reports = [
        packet._replace(payload=packet.payload[:8] + rng.randbytes(len(packet.payload) - 8))
        if is_chosen(packet)
        else packet
        for packet in script.rtcp()
    ]
    script.rtcp = lambda: reports
    return script


@pytest.mark.parametrize("seconds", [6, 11, 60])
@pytest.mark.parametrize("way", [Way(), Way(outage=(0, 11))], ids=["prompt audio", "late audio"])
def test_mirrored_noise_gives_no_mos(seconds, way):
    if way.outage[1] >= seconds:
        seconds += 15
    for seed in range(5):
        call = encrypt(Script(seconds=seconds, to_caller=way, rtt_ms=40), seed).mirrored()
        assert (record_of(call).quality, call.end_ms - call.answer_ms) == (None, 1000 * seconds)


def test_the_readable_side_is_still_rated():
    script = Script(seconds=60, to_callee=Way(0.1), rtt_ms=40)
    expected = script.true_mos()
    encrypt(script, 1, lambda packet: packet.source.address == CALLER.address)
    assert mos_of(script.mirrored()) == pytest.approx(expected, abs=0.1)


def test_captured_noise_does_not_change_the_mos():
    script = Script(to_callee=Way(0.05), rtt_ms=40)
    assert mos_of(encrypt(script, 1).captured()) == pytest.approx(script.true_mos(), abs=0.06)


def test_random_blocks_are_noise():
    rng = random.Random(1)
    assert all(is_noise(b"\x81\xc9\0\7" + rng.randbytes(28), 8) for _ in range(5_000))


@pytest.mark.parametrize("place", range(6))
@pytest.mark.parametrize("value", [0x7F7FFFFF, 0xFFFFFFFF])
def test_one_absurd_figure_is_not_noise(place, value):
    block = [7, 12, 70_000, 80, 1 << 30, 65_536]
    block[place] = value
    assert not is_noise(b"\x81\xc9\0\7" + struct.pack(">7I", 1, *block), 8)
