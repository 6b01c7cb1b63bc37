"""Fax and announced silence are not dead air, whatever SIP says about them."""

import random
import struct

import pytest

from ledgerd.cdr.platforms.quality.heard_audio import AudioFault, find_audio_fault
from tests.ledgerd.cdr.captures.capture_kit import capture_of, read_capture
from tests.ledgerd.cdr.captures.impaired_calls import (
    CALLEE,
    CALLER,
    G711,
    G729,
    OPUS,
    PROXY,
    Script,
    mos_of,
    record_of,
)
from tests.ledgerd.cdr.sip.flows import Packet

WAYS = ((CALLER, CALLEE), (CALLEE, CALLER))
SID = G729._replace(octets=2)
KEY = G711._replace(payload_type=101, octets=4)
DYNAMIC_G729 = G729._replace(payload_type=98)


def rtp(script, way, *parts):
    """Return one direction's packets. parts: begin, end and codec; sequence numbers continue between them."""
    ends = [party._replace(port=20_000) for party in way]
    ticks = [(tick, codec) for begin, end, codec in parts for tick in range(round(50 * begin), round(50 * end))]
    packets = []
    for sequence, (tick, codec) in enumerate(ticks):
        timestamp = tick * int(codec.rtpmap.split("/")[1]) // 50
        header = struct.pack(">BBHII", 0x80, codec.payload_type, sequence, timestamp, way[0].address[3])
        packets.append(Packet(script.at_ms(tick / 50), *ends, header + bytes(codec.octets)))
    return packets


def t38(script, way, begin, end, *, port=20_000, octets=6):
    ends = [party._replace(port=port) for party in way]
    length = bytes([octets]) if octets < 128 else struct.pack(">H", 0x8000 | octets)
    return [
        Packet(script.at_ms(begin + number / 5), *ends, struct.pack(">H", number) + length + bytes(octets + 2))
        for number in range(5 * (end - begin))
    ]


def audio(script, *parts):
    return [packet for way in WAYS for packet in rtp(script, way, *parts)]


def captured(script, *packets):
    (call,), _ = read_capture(capture_of(script.sip, *packets))
    return call


def fault_of(call):
    return find_audio_fault(record_of(call).quality)


@pytest.mark.parametrize("way", WAYS, ids=["from the caller", "from the callee"])
@pytest.mark.parametrize("octets", [6, 200])
@pytest.mark.parametrize("resumes_s", [40, 31], ids=["until the end", "then audio"])
def test_fax_on_the_audio_ports_is_not_rated(way, octets, resumes_s):
    script = Script(seconds=40)
    call = captured(script, audio(script, (0, 6, G711), (resumes_s, 40, G711)), t38(script, way, 7, 30, octets=octets))
    assert (mos_of(call), fault_of(call)) == (pytest.approx(4.41, abs=0.01), None)


@pytest.mark.parametrize(("offered_port", "fault"), [(30_000, None), (30_002, AudioFault.DEAD_AIR)])
def test_fax_on_other_ports_counts_only_if_the_call_offered_them(offered_port, fault):
    script = Script(seconds=30)
    offer, answer = (script.sdp(party) + f"m=image {offered_port} udptl t38\r\n" for party in (CALLER, CALLEE))
    script.exchange("2 INVITE", 6, (CALLER, PROXY), offer, answer)
    assert fault_of(captured(script, audio(script, (0, 6, G711)), t38(script, WAYS[0], 7, 29, port=30_000))) is fault


@pytest.mark.parametrize(
    "parts", [[(0, 6, G711), (16, 20, G711)], [(0, 20, G711), (31, 33, G711)]], ids=["before", "after"]
)
def test_dead_air_beside_a_fax_still_counts(parts):
    script = Script(seconds=45 if parts[1][0] > 30 else 31)
    assert fault_of(captured(script, audio(script, *parts), t38(script, WAYS[0], 20, 30))) is AudioFault.DEAD_AIR


def test_other_traffic_and_other_calls_faxes_do_not_excuse_dead_air():
    script = Script(seconds=30)
    rng = random.Random(1)
    fax = t38(script, WAYS[0], 7, 29)
    noise = [packet._replace(payload=b"\1" + rng.randbytes(40)) for packet in fax]
    keep_alives = [packet._replace(payload=fax[0].payload) for packet in fax]
    for others in (noise, keep_alives, t38(script, WAYS[0], -60, -10), t38(script, WAYS[0], 31, 50)):
        assert fault_of(captured(script, audio(script, (0, 6, G711)), others)) is AudioFault.DEAD_AIR


def test_fax_call_without_a_bye_ends_with_the_fax():
    script = Script(seconds=40)
    script.sip = [packet for packet in script.sip if b"BYE" not in packet.payload]
    call = captured(script, audio(script, (0, 6, G711)), t38(script, WAYS[0], 7, 30))
    assert (round((call.end_ms - call.answer_ms) / 1000), fault_of(call)) == (30, None)


@pytest.mark.parametrize(
    ("parts", "fault"),
    [
        ([(0, 2, G729), (2, 2.02, SID), (6, 7, G729), (7, 30, G711)], None),
        ([(0, 2, G729), (2, 2.02, SID), (7, 30, G711)], None),
        ([(0, 2, G729), (2, 2.02, SID), (2.1, 2.2, KEY), (3, 3.1, KEY), (7, 30, G711)], None),
        ([(0, 20, G711), (20, 22, G729), (22, 22.02, SID)], None),
        ([(0, 20, OPUS), (20, 22, G729), (22, 22.02, SID), (27, 30, G729)], None),
        ([(0, 2, DYNAMIC_G729), (2, 2.02, DYNAMIC_G729._replace(octets=2)), (7, 30, G711)], None),
        ([(0, 2, G729), (6, 7, G729), (7, 30, G711)], AudioFault.DEAD_AIR),
        ([(0, 2, G729), (2, 2.02, SID), (3, 20, G711), (24, 30, G711)], AudioFault.DEAD_AIR),
    ],
)
def test_a_pause_is_judged_by_the_codec_before_it(parts, fault):
    script = Script(DYNAMIC_G729, seconds=30)
    script.exchange("2 INVITE", 0.5, (CALLER, PROXY), *(Script(OPUS).sdp(party) for party in (CALLER, CALLEE)))
    assert fault_of(captured(script, audio(script, *parts))) is fault
