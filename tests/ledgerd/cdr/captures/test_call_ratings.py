"""The MOS of a captured or mirrored call is that of the impairments that were played into it."""

import random
import re
import struct
from collections.abc import Callable
from itertools import pairwise

import pytest

from ledger.cdr import Observer, ReleasedBy
from ledgerd.cdr.platforms.hep_cdrs import rate_call, read_call
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.quality.heard_audio import NO_ROUND_TRIP, AudioFault, find_audio_fault
from ledgerd.cdr.sip.timeline import pauses_audio
from tests.ledgerd.cdr.captures import impaired_calls as codecs
from tests.ledgerd.cdr.captures.capture_kit import capture_of, read_capture
from tests.ledgerd.cdr.captures.impaired_calls import CALLEE, CALLER, PROXY, Script, Way, mos_of, record_of
from tests.ledgerd.cdr.sip.flows import START_MS, Packet

CODECS = [value for value in vars(codecs).values() if isinstance(value, codecs.Codec)]
CLEAN = pytest.approx(4.41, abs=0.005)
SOURCES = pytest.mark.parametrize("read", [Script.captured, Script.mirrored], ids=["capture", "hep"])


def faults_of(call) -> list[str]:
    return [note for note in call.notes if note != NO_ROUND_TRIP]


@pytest.mark.parametrize("seed", range(27))
def test_captured_call_has_the_rating_of_its_script(seed: int) -> None:
    rng = random.Random(seed)

    def way() -> Way:
        outage = rng.choice([(0, 0), (0, 0), (3, 6), (2, 8), (14, 20)])
        return Way(rng.choice([0, 0.01, 0.05, 0.2]), outage, jump_at_s=rng.choice([None, 1]))

    hold, rtt_ms = rng.choice([(0, 0), (9, 12)]), rng.choice([0, 40, 600])
    script = Script(CODECS[seed % len(CODECS)], to_caller=way(), to_callee=way(), rtt_ms=rtt_ms)
    if not any(each.outage[1] for each in (script.to_caller, script.to_callee)):
        script = Script(script.codec, 20, script.to_caller, script.to_callee, hold, rtt_ms=rtt_ms)
    call = script.captured()
    assert mos_of(call) == pytest.approx(script.true_mos(), abs=0.06)
    has_outage = script.to_caller.outage[1] or script.to_callee.outage[1]
    assert find_audio_fault(record_of(call).quality) is (AudioFault.DEAD_AIR if has_outage else None)


@pytest.mark.parametrize("codec", [codecs.G711, codecs.G729, codecs.G722, codecs.AMR_WB_12])
@pytest.mark.parametrize("way", [Way(), Way(0.05), Way(0.2), Way(outage=(20, 90)), Way(outage=(30, 120))], ids=str)
def test_mirrored_call_has_the_rating_of_its_script(codec: codecs.Codec, way: Way) -> None:
    script = Script(codec, 120, to_callee=way, rtt_ms=400)
    quality = record_of(script.mirrored()).quality
    assert quality.mean.mos_milli / 1000 == pytest.approx(script.true_mos(), abs=0.06)
    assert find_audio_fault(quality) is (AudioFault.DEAD_AIR if way.outage[1] else None)


@pytest.mark.parametrize("codec", [codecs.G711, codecs.AMR_WB_12, codecs.OPUS])
def test_more_loss_delay_or_silence_never_raises_the_score(codec: codecs.Codec) -> None:
    series = (
        [Script(codec, 12, Way(loss, (4, 5))) for loss in (0, 0.01, 0.05, 0.3, 0.9)],
        [Script(codec, 12, Way(0.02), rtt_ms=rtt_ms) for rtt_ms in (20, 300, 900, 3900)],
        [Script(codec, 12, Way(0.02, (1, 1 + length))) for length in (0, 0.4, 1.9, 2.1, 8, 11)],
    )
    for scripts in series:
        scores = [mos_of(script.captured()) for script in scripts]
        assert all(better >= worse for better, worse in pairwise(scores)), scores
        assert scores[0] > scores[-1] + 1


@pytest.mark.parametrize("loss", [0, 0.05])
def test_codecs_rank_as_in_g113(loss: float) -> None:
    narrowband = codecs.G711, codecs.G729, codecs.GSM
    for ranking in (narrowband, (codecs.AMR_WB_23, codecs.AMR_WB_12, codecs.AMR_WB_6)):
        scores = [mos_of(Script(codec, 10, Way(loss)).captured()) for codec in ranking]
        assert all(better > worse + 0.1 for better, worse in pairwise(scores)), scores


def test_rating_names_its_source_and_is_an_estimate_without_published_values() -> None:
    bases = [rate_call(Script(codec, 6).captured()).basis for codec in (codecs.G722, codecs.OPUS)]
    assert bases == [
        "calculated by G.107.1 (G.113 Tables IV.1 and IV.4), for the worse direction",
        "estimated by G.107.2 (the values of EVS at 24.4 kbit/s), for the worse direction",
    ]


@SOURCES
@pytest.mark.parametrize("side", [Observer.CALLER, Observer.CALLEE])
def test_one_way_audio_is_named(read, side: Observer) -> None:
    call = read(Script(rtt_ms=40, **{f"to_{side.name.lower()}": Way(outage=(0, 20))}))
    quality = record_of(call, version=2).quality
    assert (quality.mean.mos_milli, quality.observer, find_audio_fault(quality)) == (1000, side, AudioFault.ONE_WAY)
    assert call.notes[0].startswith(f"one-way audio: no audio reached the {side.name.lower()}")


def test_direction_that_was_not_captured_is_rated_by_the_listeners_reports() -> None:
    script = Script(rtt_ms=40)
    to_caller = [packet for packet in script.rtp() if packet.destination.address == CALLER.address]
    (call,), _ = read_capture(capture_of(script.sip, to_caller, script.rtcp()))
    assert (mos_of(call), faults_of(call)) == (CLEAN, [])


def test_loss_after_the_capture_point_is_taken_from_the_listeners_reports() -> None:
    clean, lossy = Script(seconds=60), Script(seconds=60, to_callee=Way(0.1), rtt_ms=40)
    (call,), _ = read_capture(capture_of(clean.sip, clean.rtp(), lossy.rtcp()))
    assert mos_of(call) == pytest.approx(lossy.true_mos(), abs=0.05)


@SOURCES
@pytest.mark.parametrize(
    "harmless",
    [
        {"hold": (5, 50)},
        {"hold": (5, 50), "hold_sdp": "a=inactive\r\n"},
        {"hold": (5, 60), "hold_sdp": "m=image 4000 udptl t38\r\n"},
        {"to_caller": Way(silence=(5, 30))},
        {"to_callee": Way(jump_at_s=1), "to_caller": Way(jump_at_s=31)},
    ],
    ids=["hold", "inactive", "fax", "comfort noise", "jumps"],
)
def test_expected_silence_and_sequence_jumps_cost_nothing(read, harmless: dict[str, object]) -> None:
    call = read(Script(codecs.G711, 60, rtt_ms=40, **harmless))
    assert (mos_of(call), faults_of(call)) == (CLEAN, [])


@pytest.mark.parametrize(
    ("pauses", "is_marked", "dead_s"),
    [([(5, 15)], True, 0), ([(2, 5), (7, 10), (12, 15)], False, 0), ([(5, 15)], False, 10), ([(5, 45)], True, 40)],
    ids=["marked", "again and again", "once", "too long"],
)
def test_pause_without_lost_packets_is_dead_air_unless_it_looks_like_silence_suppression(
    pauses: list[tuple[int, int]], is_marked: bool, dead_s: int
) -> None:
    script, sent = Script(seconds=50, to_caller=Way(outage=(0, 50))), []
    for tick in range(2_500):
        if not any(50 * begin <= tick < 50 * end for begin, end in pauses):
            marker = 0x80 * (is_marked and any(tick == 50 * end for _, end in pauses))
            payload = struct.pack(">BBHII", 0x80, marker | 8, len(sent), 160 * tick, 9) + bytes(160)
            ends = CALLEE._replace(port=20_000), CALLER._replace(port=20_000)
            sent.append(Packet(script.at_ms(tick / 50), *ends, payload))
    (call,), _ = read_capture(capture_of(script.sip, script.rtp(), sent))
    assert faults_of(call) == [f"dead air: no audio reached the caller for {dead_s} s"] * bool(dead_s)


@SOURCES
@pytest.mark.parametrize("keeps_reporting", [True, False])
def test_final_silence_is_dead_air_only_if_the_reports_stop_too(read, keeps_reporting: bool) -> None:
    class Stopping(Script):
        def frames(self, way: Way):
            return (frame for frame in super().frames(way) if way is not self.to_caller or frame[0] < 500)

        def rtcp(self) -> list[Packet]:
            def is_sent(packet: Packet) -> bool:
                return keeps_reporting or packet.source.address != CALLEE.address or packet.time_ms < self.at_ms(10)

            return list(filter(is_sent, super().rtcp()))

    quality = record_of(read(Stopping(seconds=35, to_caller=Way(), rtt_ms=40))).quality
    assert find_audio_fault(quality) is (None if keeps_reporting else AudioFault.DEAD_AIR)
    assert (quality.mean.mos_milli >= 3_600) == keeps_reporting


def test_audio_that_only_reaches_a_relay_is_one_way() -> None:
    script, relay = Script(), PROXY._replace(port=20_000)
    for number in (1, 2):
        # The relay puts its own address into the answer to the caller, and into the offer to the callee.
        payload = re.sub(rb"IP4 \S+", b"IP4 " + PROXY.host().encode(), script.sip[number].payload)
        script.sip[number] = script.sip[number]._replace(payload=payload)
    inbound = [packet._replace(destination=relay) for packet in script.rtp()]
    outbound = [packet._replace(source=relay) for packet in script.rtp()]
    (whole,), _ = read_capture(capture_of(script.sip, inbound, outbound))
    to_callee = [packet for packet in outbound if packet.destination.address == CALLEE.address]
    (broken,), _ = read_capture(capture_of(script.sip, inbound, to_callee))
    assert (mos_of(whole), whole.caller_packets, whole.callee_packets) == (CLEAN, 1_000, 1_000)
    assert faults_of(broken)[0].startswith("one-way audio: no audio reached the caller")


def test_refused_hold_does_not_excuse_dead_air() -> None:
    script = Script(to_caller=Way(outage=(5, 20)))
    script.exchange("2 INVITE", 4, (CALLER, PROXY), script.sdp(CALLER, "a=inactive\r\n"), status="488 No")
    assert faults_of(script.captured()) == ["dead air: no audio reached the caller for 15 s"]


def test_audio_that_moves_out_of_the_capture_is_not_dead_air() -> None:
    script = Script(seconds=200, to_caller=Way(outage=(8, 200)), to_callee=Way(outage=(8, 200)))
    script.exchange("2 INVITE", 8, (CALLER, PROXY), script.sdp(PROXY), script.sdp(CALLEE))
    call = script.captured()
    assert (mos_of(call), faults_of(call)) == (CLEAN, [])


@pytest.mark.parametrize(
    ("sdp", "is_paused"),
    [
        ("c=IN IP4 0.0.0.0\nm=audio 4 RTP/AVP 8\n", True),
        ("a=sendonly\nm=audio 4 RTP/AVP 8\n", True),
        ("m=audio 0 RTP/AVP 8\nm=image 4 udptl t38\n", True),
        ("a=sendonly\nm=audio 4 RTP/AVP 8\na=sendrecv\n", False),
        ("m=audio 4 RTP/AVP 8\nm=video 6 RTP/AVP 96\na=recvonly\n", False),
    ],
)
def test_only_the_audio_stream_decides_whether_a_call_is_on_hold(sdp: str, is_paused: bool) -> None:
    assert pauses_audio(f"v=0\n{sdp}".encode()) is is_paused


@pytest.mark.parametrize("replays", [False, True], ids=["own SSRCs", "one recording"])
def test_simultaneous_calls_on_one_port_keep_their_own_audio(replays: bool) -> None:
    scripts = [
        Script(seconds=6, start_ms=START_MS + 130 * number, name=str(number), ssrc=1 if replays else 1 + number)
        for number in range(12)
    ]
    scripts[4].to_callee = Way(0.2)
    calls, _ = read_capture(capture_of(*(script.sip + script.rtp() for script in scripts)))
    scores = [mos_of(call) for call in sorted(calls, key=lambda call: call.setup_ms)]
    assert scores == [pytest.approx(script.true_mos(), abs=0.03) for script in scripts]


@pytest.mark.parametrize("ssrc", [1, 2], ids=["same SSRC", "new SSRC"])
def test_call_that_takes_over_the_ports_at_once_keeps_its_own_audio(ssrc: int) -> None:
    first, second = Script(seconds=8), Script(seconds=12, start_ms=START_MS + 8_020, name="b", ssrc=ssrc)
    second.to_caller = Way(0.1)
    calls, _ = read_capture(capture_of(first.sip, first.rtp(), second.sip, second.rtp()))
    assert [mos_of(call) for call in calls] == [CLEAN, pytest.approx(second.true_mos(), abs=0.03)]
    assert [call.caller_packets for call in calls] == [400, 600]


@SOURCES
def test_call_that_a_timer_ended_is_marked_with_both_durations(read) -> None:
    call = read(Script(seconds=20, timeout_s=3_000, rtt_ms=40))
    record = record_of(call)
    assert call.notes == (
        "uncertain record: silent_media (the audio ended after 20 s, and the BYE came after 3,000 s)",
    )
    assert (round((record.end_ms - record.answer_ms) / 1000), record.q850_cause, mos_of(call)) == (20, 102, CLEAN)


def test_partys_bye_long_after_the_audio_keeps_its_time_and_is_marked() -> None:
    call = Script(seconds=300, to_caller=Way(outage=(6, 300)), to_callee=Way(outage=(6, 300))).captured()
    record = record_of(call)
    assert call.notes[-1].endswith("bye_after_silence (the audio ended after 6 s, and the BYE came after 300 s)")
    assert (record.end_ms - record.answer_ms, record.released_by) == (300_000, ReleasedBy.CALLER)
    assert find_audio_fault(record.quality) is AudioFault.DEAD_AIR


def test_cdr_that_the_previous_release_spooled_is_rated() -> None:
    cdr = Script(seconds=6).mirrored().raw[:-1] + ',"rtcp_a":"reports=1;packets=300;jitter_us=0;loss_ppm=50000"}'
    assert mos_of(read_call(cdr.encode())) == pytest.approx(3.92, abs=0.01)


def delayed(script: Script, delay_ms: Callable[[int], int]) -> SourceCall:
    """Return a call whose packets to the callee are delayed. delay_ms: by the time after the answer."""
    packets = [
        packet._replace(time_ms=packet.time_ms + delay_ms(packet.time_ms - script.at_ms(0)))
        if packet.destination.address == CALLEE.address
        else packet
        for packet in script.rtp()
    ]
    (call,), _ = read_capture(capture_of(script.sip, packets))
    return call


@pytest.mark.parametrize("stall_ms", [400, 1500, 3000])
def test_packets_that_are_too_late_to_be_played_count_as_discarded(stall_ms: int) -> None:
    def delay_ms(at_ms: int) -> int:
        return max(stall_ms - at_ms % 4000, 0) if at_ms >= 4000 else 0

    late = sum(delay_ms(at_ms) > 200 for at_ms in range(0, 20_000, 20))
    call = delayed(Script(), delay_ms)
    quality, weight = record_of(call).quality, late / 10 / codecs.G711.bpl
    r = 93.2 - 95 * weight / (weight + 1)
    assert quality.packets_discarded == pytest.approx(late, rel=0.12)
    assert quality.packets_lost == 0
    assert mos_of(call) == pytest.approx(1 + 0.035 * r + r * (r - 60) * (100 - r) * 7e-6, abs=0.1)
    assert faults_of(call)[0].startswith(f"late audio: {quality.packets_discarded} packets")


@pytest.mark.parametrize(
    "delay_ms",
    [
        lambda at_ms: 400 * (at_ms > 5000),
        lambda at_ms: 190 * (at_ms > 5000) + at_ms % 60 // 2,
        lambda at_ms: at_ms % 140,
        lambda at_ms: at_ms // 80,
    ],
    ids=["longer route", "longer route with jitter", "jitter", "drift"],
)
def test_delay_that_a_jitter_buffer_adapts_to_discards_nothing(delay_ms: Callable[[int], int]) -> None:
    call = delayed(Script(), delay_ms)
    assert (record_of(call).quality.packets_discarded, faults_of(call)) == (0, [])


@pytest.mark.parametrize(("usual", "last"), [(codecs.G729, codecs.G711), (codecs.G711, codecs.G729)])
def test_call_is_rated_by_the_codec_that_it_used_longest(usual: codecs.Codec, last: codecs.Codec) -> None:
    script = Script(usual)
    packets = [
        early if early.time_ms < script.at_ms(18) else late
        for early, late in zip(script.rtp(), Script(last).rtp(), strict=True)
    ]
    (call,), _ = read_capture(capture_of(script.sip, packets))
    assert call.qualities[0].average.mos_milli / 1000 == pytest.approx(script.true_mos(), abs=0.02)


@pytest.mark.parametrize("used", [codecs.AMR_WB_6, codecs.EVS_24, codecs.OPUS])
def test_payload_type_names_the_codec_if_the_answer_lists_several(used: codecs.Codec) -> None:
    class Listing(Script):
        def sdp(self, party, more=""):
            listed = (codecs.AMR_WB_6, codecs.EVS_24, codecs.OPUS)
            names = "".join(f"a=rtpmap:{each.payload_type} {each.rtpmap}\r\n" for each in listed)
            return super().sdp(party, f"m=audio 20000 RTP/AVP 104 110 111\r\n{names}{more}")

    script = Listing(used, 6)
    assert mos_of(script.captured()) == pytest.approx(script.true_mos(), abs=0.02)


@pytest.mark.parametrize("side", [CALLER, CALLEE], ids=["caller", "callee"])
def test_call_with_two_codecs_is_rated_by_the_worse(side) -> None:
    worse = Script(codecs.G729, 6)
    packets = [
        one if one.destination.address == side.address else other
        for one, other in zip(worse.rtp(), Script(seconds=6).rtp(), strict=True)
    ]
    (call,), _ = read_capture(capture_of(worse.sip, packets))
    assert call.qualities[0].average.mos_milli / 1000 == pytest.approx(worse.true_mos(), abs=0.02)


def test_key_presses_alongside_the_audio_do_not_hide_the_codec() -> None:
    script, packets = Script(seconds=10), []
    for tick, audio in enumerate(script.rtp()[:500]):
        event = b"\x80\x65" + audio.payload[2:12] + bytes(4)
        for number, payload in enumerate((audio.payload, event), 2 * tick):
            packets.append(audio._replace(payload=payload[:2] + number.to_bytes(2) + payload[4:]))
    (call,), _ = read_capture(capture_of(script.sip, packets, script.rtp()[500:]))
    assert (mos_of(call), record_of(call).codec) == (CLEAN, record_of(script.captured()).codec)


@pytest.mark.parametrize("talk_s", [0, 1, 3, 7, 9])
@pytest.mark.parametrize(("speech", "silence"), [(80, 18), (80, 30), (52, 20), (26, 9)])
def test_opus_is_rated_by_its_speech_however_long_a_side_listens(talk_s: int, speech: int, silence: int) -> None:
    chance = random.Random(talk_s)

    def octets_at(at_s: float) -> int:
        return round((speech if at_s % 10 < talk_s else silence) * chance.uniform(0.7, 1))

    listener = Script(codecs.OPUS, 40, to_caller=Way(octets_at=octets_at))
    talker = Script(codecs.OPUS._replace(octets=speech if talk_s else 80), 40)
    assert mos_of(listener.captured()) == mos_of(talker.captured())
