"""Receiving Kamailio's and rtpengine's HEP packets over real sockets, from allowed senders only."""

import asyncio
import contextlib
import socket
import struct
import zlib
from collections.abc import AsyncIterator, Iterator, Sequence
from ipaddress import ip_network
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from structlog.testing import capture_logs

from ledger.cdr import Observer, ReleasedBy
from ledger.errors import EncodingError, LedgerError, StoreError
from ledgerd.agent.sources import hep_receiver, watches
from ledgerd.agent.sources.call_journal import CallJournal
from ledgerd.agent.sources.hep_packets import parse_packet, split_stream
from ledgerd.agent.sources.hep_receiver import HepReceiver, HepSettings, sample_calls
from ledgerd.cdr.platforms.base import Adapter, FoundDocument
from ledgerd.cdr.platforms.hep_cdrs import make_cdr
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.platforms.registry import Adapters
from ledgerd.cdr.sip.messages import Endpoint
from ledgerd.cdr.sip.tracker import CallTracker
from ledgerd.records.vault.vault import Vault
from ledgerd.setup.free_ports import free_ports
from tests.kits.waiting import until
from tests.ledgerd.cdr.sip.mirror_kit import DESK, PHONE, PROXY, START_MS, Mirror

FOLDER = Path(__file__).parents[2] / "fixtures" / "hep"
STREAM = (FOLDER / "kamailio-5.6.3.hep").read_bytes()
LOOPBACK = (ip_network("127.0.0.0/8"),)
ADAPTERS = Adapters().by_name
ODD = (
    b"\r\n",
    b"\r\n ",
    b";tag=",
    b"Call-ID: ",
    b'"',
    b"<",
    b"9" * 30,
    b"\xff\xfe",
    b"m=audio 99999 x 999",
    b"SIP/2.0 999 ",
)
"""What parsers stumble over."""


def packets() -> list[bytes]:
    found: list[bytes] = []
    assert split_stream(STREAM, found.append) == len(STREAM)
    return found


FEW = [parse_packet(packet) for packet in packets() if b"lab-24665696f343" in packet]
"""Those of one answered call."""


def chunk(kind: int, value: bytes, vendor: int = 0) -> bytes:
    return struct.pack(">HHH", vendor, kind, len(value) + 6) + value


class Store:
    """Takes CDRs as the spool does."""

    def __init__(self) -> None:
        self.calls: list[SourceCall] = []
        self.is_full = False

    async def keep(self, adapter: Adapter, found: Sequence[FoundDocument]) -> list[LedgerError | None]:
        if self.is_full:
            raise StoreError("the disk is nearly full", where="spool")
        self.calls += [call for one in found if isinstance(call := adapter.parse(one.document), SourceCall)]
        return [None] * len(found)


@pytest.fixture
def store() -> Store:
    return Store()


@pytest.fixture
def vault(tmp_path: Path) -> Iterator[Vault]:
    with contextlib.closing(Vault(tmp_path / "vault", bytes(32))) as opened:
        yield opened


@pytest.fixture
async def receiver(store: Store, tmp_path: Path, vault: Vault) -> AsyncIterator[HepReceiver]:
    settings = HepSettings("hep", "127.0.0.1", 0, LOOPBACK)
    opened = HepReceiver(settings, ADAPTERS["hep"], store.keep, CallJournal(tmp_path / "calls", vault))
    await opened.poll()
    yield opened
    await opened.close()


async def arrived(receiver: HepReceiver, count: int) -> None:
    """Return when so many packets have come in."""
    await until(
        lambda: receiver.packets.read + receiver.packets.refused + receiver.packets.invalid >= count,
        lambda: receiver.packets,
    )


def pass_time(receiver: HepReceiver, seconds: int) -> None:
    """Have the receiver believe that so much time has passed."""
    clock = receiver._clock_ms
    receiver._clock_ms = lambda: clock() + seconds * 1000


def send(receiver: HepReceiver, sent: Sequence[bytes]) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        for packet in sent:
            sender.sendto(packet, ("127.0.0.1", receiver.port))


@pytest.mark.parametrize("is_tcp", [False, True], ids=["udp", "tcp"])
async def test_calls_match_the_cdrs_recorded_by_the_proxy(receiver: HepReceiver, store: Store, is_tcp: bool) -> None:
    if is_tcp:
        _, writer = await asyncio.open_connection("127.0.0.1", receiver.port)
        for start in range(0, len(STREAM), 1000):
            writer.write(STREAM[start : start + 1000])
            await writer.drain()
            await asyncio.sleep(0)
        writer.close()
    else:
        send(receiver, packets())
    await arrived(receiver, len(packets()))
    pass_time(receiver, 3)
    await receiver.poll()
    theirs = [
        ADAPTERS["kamailio"].parse(line) for line in (FOLDER / "kamailio-5.6.3-cdrs.jsonl").read_bytes().splitlines()
    ]
    assert len(store.calls) == len(theirs) == 3
    by_id = {call.call_id: call for call in store.calls}
    for call in theirs:
        assert isinstance(call, SourceCall)
        own = by_id[call.call_id]
        for name in ("from_tag", "invite_cseq", "caller", "callee", "request_uri", "sip_code", "released_by"):
            assert getattr(own, name) == getattr(call, name)
        for name in ("setup_ms", "answer_ms", "end_ms"):
            assert getattr(own, name) == pytest.approx(getattr(call, name), abs=20)
        for quality in own.qualities:
            figures = next(each.average for each in call.qualities if each.observer == quality.observer)
            assert quality.average.loss_ppm == pytest.approx(figures.loss_ppm, abs=20_000)
            assert quality.average.rtt_us == pytest.approx(figures.rtt_us, rel=0.2)
    assert sorted(len(call.qualities) for call in store.calls) == [0, 0, 2]


async def test_calls_through_asterisk_are_one_each(receiver: HepReceiver, store: Store) -> None:
    """Asterisk begins a dialog of its own to the callee. Of what the caller hears, every twentieth packet was lost."""
    sent: list[bytes] = []
    split_stream((FOLDER / "asterisk-22.10.hep").read_bytes(), sent.append)
    send(receiver, sent)
    await arrived(receiver, len(sent))
    pass_time(receiver, 3)
    await receiver.poll()
    answered, busy = sorted(store.calls, key=lambda call: call.sip_code)
    assert (busy.sip_code, busy.q850_cause, busy.released_by) == (486, 17, ReleasedBy.CALLEE)
    assert (answered.sip_code, answered.released_by) == (200, ReleasedBy.CALLEE)
    assert answered.end_ms - answered.answer_ms == pytest.approx(11_000, abs=100)
    assert answered.request_uri.startswith("sip:+12025550123@127.0.0.1:")
    lost = {quality.observer: quality.average.loss_ppm for quality in answered.qualities}
    assert lost == {Observer.CALLER: pytest.approx(50_000, abs=1000), Observer.CALLEE: 0}


async def test_only_allowed_senders_can_create_records(store: Store) -> None:
    settings = HepSettings("hep", "127.0.0.1", 0, (ip_network("192.0.2.0/24"),), b"secret")
    receiver = HepReceiver(settings, ADAPTERS["hep"], store.keep)
    await receiver.poll()
    own = packets()[0]
    with_key = [own + chunk(14, key) for key in (b"secret", b"guess")]
    send(receiver, [own, *with_key, b"GET / HTTP/1.1", b"HEP3\0\x0a\0\0\0"])
    await arrived(receiver, 5)
    counts = receiver.packets
    assert (counts.read, counts.refused, counts.invalid) == (1, 2, 2)
    assert receiver.refused == {"127.0.0.1": 2}
    await receiver.close()


async def test_connection_without_the_key_ends(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    """It would keep others out."""
    monkeypatch.setattr(hep_receiver, "AUTH_TIMEOUT_S", 0.5)
    settings = HepSettings("hep", "127.0.0.1", 0, (ip_network("192.0.2.0/24"),), b"secret")
    receiver = HepReceiver(settings, ADAPTERS["hep"], store.keep)
    await receiver.poll()
    good = packets()[0]
    with_key = good[:4] + struct.pack(">H", len(good) + 12) + good[6:] + chunk(14, b"secret")
    ends = []
    for sent, wait_s in ((b"", 60), (good, 60), (with_key, 1)):
        reader, writer = await asyncio.open_connection("127.0.0.1", receiver.port)
        writer.write(sent)
        try:
            async with asyncio.timeout(wait_s):
                ends.append(await reader.read())
        except TimeoutError:
            ends.append(None)
        writer.close()
    assert ends == [b"", b"", None]
    await receiver.close()


@pytest.mark.parametrize("is_killed", [False, True], ids=["stopped", "killed"])
async def test_call_in_progress_outlives_a_restart(
    receiver: HepReceiver, store: Store, tmp_path: Path, vault: Vault, is_killed: bool
) -> None:
    """And those that have a CDR get no other."""
    sent = packets()
    bye = next(index for index, packet in enumerate(sent) if b"\r\nCSeq: 2 BYE" in packet or b"BYE sip" in packet)
    send(receiver, sent[:bye])
    await arrived(receiver, bye)
    pass_time(receiver, 3)
    await receiver.poll()
    assert sorted(call.sip_code for call in store.calls) == [486, 487]
    if not is_killed:
        await receiver.close()
    settings = HepSettings("hep", "127.0.0.1", 0, LOOPBACK)
    later = HepReceiver(settings, ADAPTERS["hep"], store.keep, CallJournal(tmp_path / "calls", vault))
    pass_time(later, 3)
    await later.poll()
    assert later.counters.waiting == 1
    send(later, sent)
    await arrived(later, len(sent))
    pass_time(later, 3)
    await later.poll()
    await later.close()
    assert [call.sip_code for call in store.calls][2:] == [200]
    assert store.calls[2].end_ms - store.calls[2].answer_ms > 5_000


@pytest.mark.parametrize(("legs", "calls"), [("all", 2), ("received", 1), ("sent", 1)])
async def test_only_the_leg_that_is_billed_is_recorded(store: Store, legs: str, calls: int) -> None:
    """A server calls somebody else than the caller did, so that nothing tells that both legs are of one call."""
    settings = HepSettings("hep", "127.0.0.1", 0, (*LOOPBACK, ip_network("192.0.2.20/32")), legs=legs)
    receiver = HepReceiver(settings, ADAPTERS["hep"], store.keep)
    await receiver.poll()
    assert receiver._calls is not None
    near = Mirror(receiver._calls, "near")
    near.send("INVITE sip:100@pbx.example", 0, (PHONE, PROXY))
    near.send("SIP/2.0 486 Busy Here", 1, (PROXY, PHONE), tags=("near", "x"))
    far = Mirror(receiver._calls, "far")
    far.send("INVITE sip:+12025550777@carrier.example", 2, (PROXY, DESK), To="<sip:+12025550777@carrier.example>")
    far.send("SIP/2.0 486 Busy Here", 3, (DESK, PROXY), tags=("near", "x"))
    receiver._clock_ms = lambda: START_MS + 10_000
    await receiver.poll()
    await receiver.close()
    assert len(store.calls) == calls
    assert legs == "all" or store.calls[0].call_id == {"received": "near", "sent": "far"}[legs]


async def test_full_disk_delays_the_cdrs(receiver: HepReceiver, store: Store) -> None:
    send(receiver, packets())
    await arrived(receiver, len(packets()))
    pass_time(receiver, 3)
    store.is_full = True
    with pytest.raises(StoreError):
        await receiver.poll()
    store.is_full = False
    await receiver.poll()
    assert len(store.calls) == 3


async def test_wrong_sender_clock_is_logged_once(receiver: HepReceiver) -> None:
    """The recorded calls are old by now."""
    with capture_logs() as said:
        send(receiver, packets()[:3])
        await arrived(receiver, 3)
    assert [(each["event"], each["sender"]) for each in said] == [("the sender's clock is wrong", "127.0.0.1")]
    assert said[0]["ahead_s"] < -60


async def test_datagrams_that_the_system_dropped_are_counted(receiver: HepReceiver) -> None:
    """More than its buffer holds, at a time when nobody reads."""
    send(receiver, [b"HEP3" + bytes(60_000)] * 1000)
    await receiver.poll()
    assert 0 < receiver.packets.lost < 1000


async def test_sample_shows_the_first_calls(monkeypatch: pytest.MonkeyPatch) -> None:
    """What a person who connects a server wants to see first."""
    (port,) = free_ports(1)
    monkeypatch.setattr(watches, "SAMPLE_S", 0.01)
    settings = HepSettings("hep", "127.0.0.1", port, LOOPBACK)
    sampling = asyncio.create_task(sample_calls(settings, ADAPTERS["hep"], wait_s=20, calls_max=2))
    await until(lambda: sampling.done() or f"0100007F:{port:04X} 00000000:0000" in Path("/proc/net/udp").read_text())
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        for packet in packets():
            sender.sendto(packet, ("127.0.0.1", port))
    sample = await sampling
    assert (sample.packets.read, len(sample.calls)) == (len(packets()), 2)


@pytest.mark.slow
@given(st.data())
def test_no_message_can_stop_the_receiver(data: st.DataObject) -> None:
    """Whoever calls chooses most of what is in a message; the calls that come of it can be read."""
    calls, adapter = CallTracker(), ADAPTERS["hep"]
    for packet in data.draw(st.lists(st.sampled_from(FEW), min_size=1, max_size=8)):
        text = bytearray(packet.payload)
        for _ in range(data.draw(st.integers(0, 4))):
            start = data.draw(st.integers(0, len(text)))
            text[start : start + data.draw(st.integers(0, 40))] = data.draw(
                st.binary(max_size=20) | st.sampled_from(ODD)
            )
        damaged = packet._replace(payload=bytes(text), is_stream=data.draw(st.booleans()))
        hep_receiver._add_packet(calls, damaged, "sender", packet.time_ms)
    for later_ms in (10_000, 10_001, 10**6, 10**6 + 1, 10**9, 10**9 + 1):
        for call in calls.pop_ended(FEW[0].time_ms + later_ms):
            adapter.parse(make_cdr(call))
    assert len(calls) == 0


def test_packet_of_opensips_with_chunks_of_its_own_and_compressed() -> None:
    """Chunks of a vendor have numbers like those of the specification."""
    body = b"OPTIONS sip:a SIP/2.0\r\n\r\n"
    chunks = chunk(1, b"\x02") + chunk(11, b"\x01") + chunk(3, b"\xc0\0\2\1") + chunk(7, b"\x13\xc4")
    chunks += chunk(15, b"other", vendor=3) + chunk(16, zlib.compress(body)) + chunk(17, b"id")
    packet = parse_packet(b"HEP3" + struct.pack(">H", 6 + len(chunks)) + chunks)
    assert (packet.payload, packet.source, packet.correlation) == (body, Endpoint(b"\xc0\0\2\1", 5060), b"id")
    assert packet.source.host() == "192.0.2.1"


CHUNKS = st.lists(st.tuples(st.integers(0, 20), st.binary(max_size=20)), max_size=6)


@given(CHUNKS, st.binary(max_size=40))
def test_any_packet_is_read_or_refused_with_an_encoding_error(chunks: list[tuple[int, bytes]], rest: bytes) -> None:
    """No other exception is raised: anybody can send a packet."""
    body = b"".join(chunk(kind, value) for kind, value in chunks)
    for data in (b"HEP3\0\0" + body, b"HEP3\0\0" + body + rest, b"\2" + rest, rest):
        with contextlib.suppress(EncodingError):
            parse_packet(data).source.host()


@given(CHUNKS, st.binary(max_size=40), st.data())
def test_truncated_or_foreign_packet_is_refused(
    chunks: list[tuple[int, bytes]], payload: bytes, data: st.DataObject
) -> None:
    unused = b"".join(chunk(100 + kind, value) for kind, value in chunks)
    last = chunk(15, payload)
    hep_3 = b"HEP3" + struct.pack(">H", 6 + len(unused) + len(last)) + unused + last
    hep_2 = struct.pack(">BBBBHH4s4s", 2, 16, 2, 17, 5060, 5070, b"\xc0\0\2\1", b"\xc0\0\2\2") + bytes(12) + payload
    assert parse_packet(hep_3).payload == parse_packet(hep_2).payload == payload
    refused = (
        hep_3[: -data.draw(st.integers(1, len(last) - 1))],
        hep_3 + struct.pack(">HHH", 0, 15, data.draw(st.integers(0, 5))),  # shorter than its own header
        hep_2[: data.draw(st.integers(0, 23))],  # before the end of its time
        bytes([data.draw(st.integers(3, 255))]) + hep_2[1:],  # another version
        hep_2[:2] + bytes([data.draw(st.integers(11, 255))]) + hep_2[3:],  # another address family
    )
    for packet in refused:
        with pytest.raises(EncodingError, match="invalid HEP packet"):
            parse_packet(packet)


def test_stream_of_hep_2_is_split_by_the_length_of_its_messages() -> None:
    message = b"INVITE sip:a SIP/2.0\r\nl: 4\r\n\r\nbody"
    header = struct.pack(">BBBBHH4s4s", 2, 16, 2, 17, 5060, 5070, b"\xc0\0\2\1", b"\xc0\0\2\2")
    one = header + struct.pack("<IIHxx", 1_798_000_000, 500_000, 7) + message
    found: list[bytes] = []
    assert split_stream(one + one + one[:40], found.append) == 2 * len(one)
    packet = parse_packet(found[1])
    assert (packet.payload, packet.time_ms) == (message, 1_798_000_000_500)
    assert packet.destination == Endpoint(b"\xc0\0\2\2", 5070)
    with pytest.raises(EncodingError):
        split_stream(b"GET / HTTP/1.1\r\n", found.append)


async def test_calls_in_a_journal_of_release_1_0_continue(store: Store, tmp_path: Path, vault: Vault) -> None:
    """A call that had ended, and one that was being written when the agent was killed, are left out."""
    path = tmp_path / "calls"
    path.write_bytes((FOLDER / "journal-1.0.0").read_bytes() + b'["cut off"')
    settings = HepSettings("hep", "127.0.0.1", 0, (ip_network("192.0.2.20/32"),))
    receiver = HepReceiver(settings, ADAPTERS["hep"], store.keep, CallJournal(path, vault))
    answer_ms = 1_795_408_001_000
    receiver._clock_ms = lambda: answer_ms + 60_000
    await receiver.poll()
    assert receiver.counters.waiting == 2
    bye_s = (answer_ms + 90_000 - START_MS) / 1000
    Mirror(receiver._calls, "call-0").send("BYE sip:b", bye_s, (PHONE, PROXY), tags=("near", "far"), cseq="2 BYE")
    pass_time(receiver, 40)
    await receiver.poll()
    await receiver.close()
    (call,) = store.calls
    assert (call.caller, call.answer_ms, call.end_ms) == ("sip:+442071838750@a.example", answer_ms, answer_ms + 90_000)
    assert (call.from_tag, call.released_by, call.notes) == ("near", ReleasedBy.CALLER, ())
    assert [leg.call_id for leg in CallJournal(path, vault).read().legs] == ["call-1"]


async def test_cdrs_that_wait_for_a_full_disk_outlive_a_restart(
    receiver: HepReceiver, store: Store, tmp_path: Path, vault: Vault
) -> None:
    send(receiver, packets())
    await arrived(receiver, len(packets()))
    pass_time(receiver, 3)
    store.is_full = True
    with pytest.raises(StoreError):
        await receiver.poll()
    await receiver.close()
    store.is_full = False
    journal = CallJournal(tmp_path / "calls", vault)
    later = HepReceiver(HepSettings("hep", "127.0.0.1", 0, LOOPBACK), ADAPTERS["hep"], store.keep, journal)
    await later.poll()
    assert (len(store.calls), journal.documents(include_ended=True)) == (3, [])
    await later.close()
