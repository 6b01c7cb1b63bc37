"""However calls were transported and captured, their records are the same; whatever is missing is reported."""

import random
import struct

import pytest

from ledger.cdr import Observer, QualityMethod
from ledger.errors import EncodingError
from ledgerd.cdr.captures.packets import PacketDecoder
from ledgerd.cdr.captures.rtp_streams import RtpStreams
from ledgerd.cdr.platforms.quality.heard_audio import NO_ROUND_TRIP
from ledgerd.records.builder import CarrierProfile, build_record
from tests.ledgerd.cdr.captures.capture_kit import (
    LINKS,
    audio,
    call_with_audio,
    capture_of,
    over_tcp,
    over_udp,
    read_capture,
    write_capture,
)
from tests.ledgerd.cdr.sip.flows import CUSTOMER, GATEWAYS, SCENARIOS, START_MS, STRANGER, Packet, generate

FLOWS = [generate(scenario, 1, START_MS + 7000 * number) for number, scenario in enumerate(SCENARIOS)]
PACKETS = sorted((packet for flow in FLOWS for packet in flow.packets), key=lambda packet: packet.time_ms)
TRUTHS = sorted(
    (truth.caller, truth.sip_code, truth.end_ms - truth.answer_ms) for flow in FLOWS for truth in flow.truths
)


def assert_true_calls(capture: bytes, read_bytes: int = 1 << 20) -> None:
    calls, problems = read_capture(capture, read_bytes)
    found = sorted(
        (each.caller[4:].partition("@")[0], each.sip_code, each.answer_ms and each.end_ms - each.answer_ms)
        for each in calls
    )
    assert [each[:2] for each in found] == [each[:2] for each in TRUTHS]
    assert all(abs(one[2] - truth[2]) <= 200 for one, truth in zip(found, TRUTHS, strict=True))
    assert [problem for problem in problems if "match no call" not in problem] == []


@pytest.mark.parametrize("link", LINKS)
@pytest.mark.parametrize("is_v6", [False, True], ids=["ipv4", "ipv6"])
def test_calls_are_reconstructed_from_every_link_type(link: str, is_v6: bool) -> None:
    rng = random.Random(link)
    fragmented = over_udp(PACKETS, is_v6=is_v6, mtu=8 * rng.randint(15, 30), rng=rng)
    assert_true_calls(write_capture(fragmented, link, is_pcapng=is_v6), read_bytes=rng.randint(1, 3000))


@pytest.mark.parametrize("seed", range(4))
def test_tcp_that_is_cut_repeated_and_reordered_gives_the_true_calls(seed: int) -> None:
    assert_true_calls(write_capture(over_tcp(PACKETS, random.Random(seed), is_v6=seed % 2 == 1)))


@pytest.mark.parametrize("link", LINKS)
def test_fast_path_decodes_the_same_as_dpkt(link: str) -> None:
    link_type, wrap = LINKS[link]
    decoder = PacketDecoder()
    for _, packet in over_udp([*PACKETS[:3], PACKETS[0]._replace(payload=b"\r\n")]):
        decoded = decoder.decode(0, link_type, wrap(packet))
        assert decoded == decoder.decode_fully(0, link_type, wrap(packet))
        assert decoded[2] == packet[28:]


def test_each_interface_and_section_has_its_own_link_and_clock() -> None:
    def block(order: str, kind: int, body: bytes) -> bytes:
        body += bytes(-len(body) % 4)
        return struct.pack(f"{order}II", kind, len(body) + 12) + body + struct.pack(f"{order}I", len(body) + 12)

    capture, packets = b"", list(over_udp(PACKETS))
    for order, half in (("<", packets[:100]), (">", packets[100:])):
        capture += block(order, 0x0A0D0D0A, struct.pack(f"{order}IHHq", 0x1A2B3C4D, 1, 0, -1))
        interfaces = [("ethernet", 9), ("cooked 2", 3)][:: 1 if order == "<" else -1]
        for link, digits in interfaces:
            capture += block(order, 1, struct.pack(f"{order}HxxIHHB7x", LINKS[link][0], 0, 9, 1, digits))
        for number, (time_ms, packet) in enumerate(half):
            link, digits = interfaces[number % 2]
            frame, ticks = LINKS[link][1](packet), time_ms * 10 ** (digits - 3)
            capture += block(
                order, 6, struct.pack(f"{order}5I", number % 2, *divmod(ticks, 2**32), len(frame), len(frame)) + frame
            )
    assert_true_calls(capture)


def test_missing_capture_data_is_reported() -> None:
    sip, _, _ = call_with_audio()
    fragments = list(over_udp(sip[-1:], mtu=64))
    cut_short = [(time_ms, packet[:128]) for time_ms, packet in over_udp(sip[-2:])]
    (call,), problems = read_capture(write_capture([*over_udp(sip[:-2]), *cut_short, *fragments[:-1]])[:-3])
    assert "uncertain record: no_bye" in call.notes
    wanted = ("snapshot length", "missing IP fragments", "uncertain", "ends in the middle")
    assert [word in problem for word, problem in zip(wanted, problems, strict=True)] == [True] * 4


def test_a_tcp_segment_that_was_not_captured_loses_only_its_message() -> None:
    sip, _, _ = call_with_audio()
    segments = [each for each in over_tcp(sip, random.Random(1)) if each[0] != sip[-3].time_ms]
    (call,), problems = read_capture(write_capture(segments))
    assert (sip[-3].payload[:3], round((call.end_ms - call.answer_ms) / 1000)) == (b"ACK", 10)
    assert "gaps in TCP streams: 1" in problems


@pytest.mark.parametrize(
    ("capture", "error"),
    [
        (capture_of(call_with_audio()[1][:9]), "contains no SIP messages"),
        (capture_of(PACKETS[:1]) + b"\xff" * 16, "damaged: invalid length"),
        (capture_of(PACKETS[:1])[:20] + b"\x7f\0\0\0" + capture_of(PACKETS[:1])[24:], "unsupported link type 127"),
    ],
    ids=["audio alone", "damaged", "radio"],
)
def test_a_capture_that_cannot_be_used_is_refused_with_the_cause(capture: bytes, error: str) -> None:
    with pytest.raises(EncodingError, match=error):
        read_capture(capture)


@pytest.mark.parametrize("seed", range(20))
def test_loss_is_counted_as_a_set_of_sequence_numbers_would(seed: int) -> None:
    rng = random.Random(seed)
    sent = [n for n in range(1, 400) if rng.random() > 0.3 for _ in range(rng.choice([1, 1, 2]))]
    streams, ends = RtpStreams(), ((b"", 1), (b"", 2))
    for place, n in enumerate([0, *sorted(sent, key=lambda n: n + rng.randrange(20))]):
        streams.add(*ends, struct.pack(">BBHII", 0x80, 8, (65_400 + n) % 2**16, 160 * n, 3), 172, 25_000 * place)
    slices = streams.sent_to(ends[1])[0].slices
    counts = [sum(getattr(part, name) for part in slices) for name in ("received", "lost", "loss_events")]
    arrived = {0, *sent}
    gaps = sum(n + 1 not in arrived for n in arrived) - 1
    assert counts == [len(arrived), max(sent) + 1 - len(arrived), gaps]


def test_a_capture_alone_gives_a_record_with_loss_jitter_and_a_mos() -> None:
    """Packets to the caller are late by 0 and 8 ms in turn, which is a jitter of 8 ms; every 20th is lost."""
    sip, to_caller, to_callee = call_with_audio()
    uneven = audio(GATEWAYS[0], CUSTOMER, to_caller[0].time_ms, 500, lambda n: 8 * (n % 2))
    lossy = [packet for n, packet in enumerate(uneven) if n % 20 != 10]
    records = []
    for heard in (to_caller, lossy + lossy):
        (call,), problems = read_capture(capture_of(sip, heard, to_callee))
        built = build_record(call, CarrierProfile(bytes(32)), [bytes(32)] * 7)
        assert (problems, built.warnings[-1]) == ([], NO_ROUND_TRIP)
        records.append(built.record)
    clean, bad = (record.quality for record in records)
    assert (bad.method, bad.observer, bad.packets_expected, bad.packets_lost) == (
        QualityMethod.MEASURED,
        Observer.CALLER,
        500,
        25,
    )
    assert (records[1].packets_sent, records[1].packets_received, records[1].octets_received) == (500, 475, 475 * 160)
    assert (clean.mean.jitter_us, 7000 < bad.mean.jitter_us <= 8000) == (0, True)
    assert (bad.mean.mos_milli, clean.mean.mos_milli) == (3923, 4409)


def test_audio_is_found_behind_nat_and_counts_once_on_two_hops() -> None:
    sip, to_caller, to_callee = call_with_audio()
    behind_nat = [packet._replace(destination=STRANGER) for packet in to_caller]
    for captured in (behind_nat, behind_nat + to_caller):
        (call,), _ = read_capture(capture_of(sip, captured, to_callee))
        assert (call.caller_packets, call.callee_packets) == (500, 500)


@pytest.mark.parametrize("unlatched", [1, 5, 6, 25, 26, 60, 120])
def test_audio_goes_on_when_the_relay_learns_the_address_behind_nat(unlatched: int) -> None:
    sip, to_caller, to_callee = call_with_audio()
    latched = [packet._replace(destination=STRANGER) for packet in to_caller[unlatched:]]
    from_nat = [packet._replace(source=STRANGER) for packet in to_callee]
    (call,), _ = read_capture(capture_of(sip, to_caller[:unlatched], latched, from_nat))
    assert call.callee_packets >= 499
    assert min(quality.average.mos_milli for quality in call.qualities) > 4_300


def test_key_presses_that_the_relay_forwards_late_are_not_loss() -> None:
    sip, to_caller, to_callee = call_with_audio()

    def numbered(packet: Packet, place: int) -> Packet:
        return packet._replace(payload=packet.payload[:2] + (1_000 + place).to_bytes(2) + packet.payload[4:])

    # Three packets end a key press between two of audio, and arrive 100 ms later.
    speech = [numbered(packet, place + 3 * min(place // 50, 9)) for place, packet in enumerate(to_callee)]
    keys = [
        numbered(late._replace(payload=b"\x80\x65" + late.payload[2:12] + bytes(4)), 53 * press - 3 + repeat)
        for press in range(1, 10)
        for late in [to_callee[50 * press + 5]]
        for repeat in range(3)
    ]
    (call,), _ = read_capture(capture_of(sip, to_caller, speech, keys))
    assert call.caller_packets == 500
    assert [quality.packets_lost for quality in call.qualities] == [0] * len(call.qualities) != []


def test_audio_is_found_if_one_side_is_behind_nat_and_the_other_sends_from_another_port() -> None:
    sip, to_caller, to_callee = call_with_audio()
    to_caller = [packet._replace(source=packet.source._replace(port=9), destination=STRANGER) for packet in to_caller]
    (call,), _ = read_capture(capture_of(sip, to_caller, [packet._replace(source=STRANGER) for packet in to_callee]))
    assert (call.caller_packets, call.callee_packets) == (500, 500)


def test_calls_that_reuse_a_port_keep_their_own_audio() -> None:
    calls, _ = read_capture(capture_of(*call_with_audio(), *call_with_audio(START_MS + 10_500, 6)))
    assert [call.caller_packets for call in calls] == [500, 300]


def test_a_call_without_a_bye_lasts_as_long_as_its_audio() -> None:
    sip, *both_ways = call_with_audio()
    (call,), _ = read_capture(capture_of(sip[:-2], *both_ways))
    assert (call.end_ms - call.answer_ms, "uncertain record: no_bye" in call.notes) == (9980, True)


def test_a_call_without_a_bye_ends_with_audio_that_began_late() -> None:
    sip = call_with_audio()[0][:-2]
    begin_ms = sip[-1].time_ms + 22_000
    (call,), _ = read_capture(capture_of(sip, audio(GATEWAYS[0], CUSTOMER, begin_ms, 501)))
    assert call.end_ms == begin_ms + 10_000


def test_failed_attempts_get_cdrs_besides_their_calls() -> None:
    calls, attempts = (read_capture(capture_of(PACKETS), attempts=wanted)[0] for wanted in (False, True))
    assert set() < {attempt.call_id for attempt in attempts} < {call.call_id for call in calls}
