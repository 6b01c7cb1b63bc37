"""The model of wide-area links, and the faults that ``./scripts/chaos wan`` applies to it."""

import json
import socket
import struct
from itertools import permutations
from random import Random
from types import SimpleNamespace

import pytest
from chaoslab.judge import Logs
from chaoslab.wan_plan import Fault, Kind, conditions_at, draw_wave
from harness.wan.links import QUEUE_S, Conditions, Links

SYN = 0x02
ACK = 0x10
LATER_S = 1_000


def packet(receiver, *, size=1_250, protocol=socket.IPPROTO_UDP, ports=(1, 2), flags=0):
    ip_header = struct.pack("!B8xB6x4B", 0x45, protocol, 198, 18, 0, receiver + 1)
    return (ip_header + struct.pack("!HH9xB", *ports, flags)).ljust(size, b"\0")


def segment(receiver, ports, flags):
    return packet(receiver, protocol=socket.IPPROTO_TCP, ports=ports, flags=flags)


def arrives(links, sender, data):
    links.send(sender, data, 0)
    return bool(list(links.take_due(LATER_S)))


def test_round_trips_cover_their_range():
    delays = Conditions.between(7).delay_s
    round_trips = sorted(delays[a][b] + delays[b][a] for a in range(7) for b in range(a))
    assert round_trips == pytest.approx([0.080 + 0.0085 * step for step in range(21)])


def test_packet_takes_the_delay_and_its_time_on_both_links():
    links = Links(Conditions.between(2, round_trip_ms=(100, 100), mbit_per_s=1), seed=0)
    links.send(0, packet(1), 0)
    assert list(links.take_due(0.0699)) == []
    assert list(links.take_due(0.0701)) == [(1, packet(1))]
    assert links.received_bytes == [0, 1_250]


@pytest.mark.parametrize("narrow", [0, 1], ids=["uplink", "downlink"])
def test_narrow_link_carries_its_bandwidth_and_one_queue(narrow):
    links = Links(Conditions.between(2).with_limit(narrow, 2), seed=0)
    for millisecond in range(1_000):
        links.send(0, packet(1), millisecond / 1_000)
    assert len(list(links.take_due(LATER_S))) == pytest.approx(200 * (1 + QUEUE_S), abs=2)


def test_loss_has_its_rate():
    links = Links(Conditions.between(2, loss=0.02), seed=0)
    for millisecond in range(10_000):
        links.send(0, packet(1), millisecond / 1_000)
    assert len(list(links.take_due(LATER_S))) == pytest.approx(9_800, abs=50)


@pytest.mark.parametrize(("one_way", "cut"), [(True, {(0, 1)}), (False, {(0, 1), (1, 0)})])
def test_cut_affects_only_its_paths(one_way, cut):
    conditions = Conditions.between(3).with_cut([0], [1], one_way=one_way)
    paths = permutations(range(3), 2)
    assert {(a, b) for a, b in paths if not arrives(Links(conditions, seed=0), a, packet(b))} == cut


def test_only_the_connections_of_a_host_are_forgotten():
    links = Links(Conditions.between(3), seed=0)
    for receiver in (1, 2):
        assert arrives(links, 0, segment(receiver, (5, 9), SYN))
    links.forget_connections(1)
    assert not arrives(links, 0, segment(1, (5, 9), ACK))
    assert not arrives(links, 1, segment(0, (9, 5), SYN | ACK))
    assert arrives(links, 2, segment(0, (9, 5), ACK))
    assert arrives(links, 0, segment(1, (6, 9), SYN))
    assert arrives(links, 1, segment(0, (9, 6), SYN | ACK))


@pytest.mark.parametrize("data", [b"", b"\x60" + packet(1)[1:], packet(2), packet(-1), segment(1, (1, 2), SYN)[:30]])
def test_malformed_and_misaddressed_packets_are_dropped(data):
    assert not arrives(Links(Conditions.between(2), seed=0), 0, data)


@pytest.mark.parametrize("nodes", [4, 7])
def test_waves_have_every_kind_of_fault_and_leave_the_links_intact(nodes):
    baseline = Conditions.between(nodes)
    waves = [draw_wave(Random(seed), nodes) for seed in range(30)]
    assert waves[0] == draw_wave(Random(0), nodes)
    assert {fault.kind for wave in waves for fault in wave} == set(Kind)
    for wave in waves:
        assert conditions_at(baseline, wave, max(fault.end_s for fault in wave)) == Conditions.between(nodes)
        for fault in wave:
            changes_links = conditions_at(baseline, [fault], fault.start_s) != baseline
            assert changes_links == (fault.kind is not Kind.SILENT_LOSS)
            assert fault.kind is not Kind.PARTIAL or len({*fault.nodes, *fault.others}) < nodes


def test_worst_of_overlapping_faults_applies():
    wave = [Fault(Kind.OUTAGE, 0, 2, (0,), (1,)), Fault(Kind.LOSSY, 1, 3, (0,), (1,), amount=0.1)]
    losses = [conditions_at(Conditions.between(2), wave, now_s).loss[1][0] for now_s in range(4)]
    assert losses == [1, 1, 0.1, 0]


def test_ban_is_a_failure_unless_it_is_excused(tmp_path):
    node = SimpleNamespace(name="alpha", log=tmp_path / "log")
    node.log.write_text(json.dumps({"event": "peer banned"}) + "\n")
    assert Logs().look([node], excused=["peer banned"]) == []
    (problem,) = Logs().look([node])
    assert problem.startswith("alpha: an honest node was banned")
