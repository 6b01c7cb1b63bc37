"""Mute of any length is good, and an outage is bad, however the phones report them."""

import struct
from collections.abc import Callable
from dataclasses import dataclass

import pytest

from tests.ledgerd.cdr.captures.impaired_calls import CALLEE, CALLER, Script, mos_of, record_of
from tests.ledgerd.cdr.sip.flows import Packet

SOURCES = pytest.mark.parametrize("read", [Script.captured, Script.mirrored], ids=["capture", "hep"])
PHASES = pytest.mark.parametrize("phase_s", [0.7, 2.9, 4.6])
CLEAN = pytest.approx(4.41, abs=0.005)
CALLER_SSRC = 7


@dataclass
class Phones(Script):
    """The callee's audio follows these fields. The caller's is perfect, and its reports say what arrived."""

    seconds: int = 45
    is_talking: Callable[[float], bool] = lambda _at_s: True
    cut_off: tuple[float, float] = (0, 0)
    """Neither the callee's RTP nor its RTCP arrives."""
    skipped: tuple[float, float] = (0, 0)
    """Its sequence numbers and its count advance, but no RTP arrives."""
    lost_one_in: int = 0
    new_source_s: float = 999
    phase_s: float = 2.9
    """When it first reports."""
    repeats_count: bool = False
    """It sends sender reports even while it is silent."""
    lists_old_sources: bool = False

    def rtp(self) -> list[Packet]:
        return [packet for packet in self._play() if packet.payload[1] < 200]

    def rtcp(self) -> list[Packet]:
        return [packet for packet in self._play() if packet.payload[1] >= 200]

    def _play(self):
        caller, callee = (party._replace(port=20_000) for party in (CALLER, CALLEE))
        sent = {8: 0, 9: 0}
        reported_sent = 0
        heard: dict[int, list[int]] = {}
        reported: dict[int, tuple[int, int]] = {}
        for tick in range(50 * self.seconds):
            at_s = tick / 50
            time_ms = self.at_ms(at_s)
            ssrc = 8 if at_s < self.new_source_s else 9
            is_connected = not self.cut_off[0] <= at_s < self.cut_off[1]
            yield Packet(time_ms, caller, callee, audio(tick + 1, tick, CALLER_SSRC))
            if self.is_talking(at_s):
                sent[ssrc] += 1
                is_lost = self.lost_one_in and sent[ssrc] % self.lost_one_in == 0
                if is_connected and not is_lost and not self.skipped[0] <= at_s < self.skipped[1]:
                    heard.setdefault(ssrc, []).append(sent[ssrc])
                    yield Packet(time_ms, callee, caller, audio(sent[ssrc], tick, ssrc))
            if tick % 250 == round(50 * self.phase_s):
                is_sender = self.repeats_count or sent[ssrc] != reported_sent
                reported_sent = sent[ssrc]
                block = struct.pack(">6I", CALLER_SSRC, 0, tick + 1, 0, 0, 0)
                if is_connected:
                    yield Packet(
                        time_ms, callee, caller, report(ssrc, tick, sent[ssrc] if is_sender else None, [block])
                    )
            if tick % 250 == 200:
                blocks = []
                for source, numbers in heard.items():
                    expected = numbers[-1] - numbers[0] + 1
                    lost = expected - len(numbers)
                    was_expected, was_lost = reported.get(source, (0, 0))
                    reported[source] = (expected, lost)
                    fraction = 256 * (lost - was_lost) // max(expected - was_expected, 1)
                    if expected > was_expected or self.lists_old_sources:
                        blocks.append(struct.pack(">6I", source, fraction << 24 | lost, numbers[-1], 0, 0, 0))
                yield Packet(time_ms, caller, callee, report(CALLER_SSRC, tick, tick + 1, blocks))


def audio(sequence: int, tick: int, ssrc: int) -> bytes:
    return struct.pack(">BBHII", 0x80, 8, sequence, 160 * tick, ssrc) + bytes(160)


def report(ssrc: int, tick: int, packets: int | None, blocks: list[bytes]) -> bytes:
    sender = b"" if packets is None else struct.pack(">QIII", (50_000 + tick << 32) // 50, 160 * tick, packets, 0)
    body = ssrc.to_bytes(4) + sender + b"".join(blocks)
    return struct.pack(">BBH", 0x80 | len(blocks), 200 if sender else 201, len(body) // 4) + body


@SOURCES
@PHASES
@pytest.mark.parametrize("repeats_count", [False, True])
@pytest.mark.parametrize("mute", [(8, 50), (25, 50), (43, 50), (6, 43), (6, 49), (0, 22)], ids=str)
def test_mute_of_any_length_is_good(read, phase_s: float, repeats_count: bool, mute: tuple[int, int]) -> None:
    phones = Phones(
        seconds=50, is_talking=lambda at_s: not mute[0] <= at_s < mute[1], phase_s=phase_s, repeats_count=repeats_count
    )
    assert mos_of(read(phones)) == CLEAN


@SOURCES
@PHASES
@pytest.mark.parametrize(
    "fault",
    [
        {"cut_off": (12, 32), "new_source_s": 32},
        {"cut_off": (0, 30)},
        {"cut_off": (15, 45)},
        {"skipped": (15, 45)},
        {"skipped": (12, 32)},
    ],
    ids=str,
)
def test_outage_is_bad(read, phase_s: float, fault: dict) -> None:
    assert mos_of(read(Phones(phase_s=phase_s, **fault))) < 2


@SOURCES
@PHASES
def test_new_source_after_a_mute_is_good(read, phase_s: float) -> None:
    assert mos_of(read(Phones(is_talking=lambda at_s: not 12 <= at_s < 32, new_source_s=32, phase_s=phase_s))) == CLEAN


@SOURCES
def test_sequence_numbers_that_advance_during_a_hold_are_no_loss(read) -> None:
    assert mos_of(read(Phones(hold=(12, 32), skipped=(12, 32)))) == CLEAN


@pytest.mark.parametrize("lists_old_sources", [False, True])
@pytest.mark.parametrize("new_source_s", [13, 20, 31])
def test_silence_suppression_and_a_new_source_do_not_dilute_loss(new_source_s: int, lists_old_sources: bool) -> None:
    phones = Phones(
        is_talking=lambda at_s: at_s % 9 < 2,
        lost_one_in=8,
        new_source_s=new_source_s,
        lists_old_sources=lists_old_sources,
    )
    assert record_of(phones.mirrored()).quality.mean.loss_ppm == pytest.approx(125_000, abs=10_000)
