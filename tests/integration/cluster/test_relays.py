"""Nodes that cannot dial each other are connected through a common peer, which cannot read or forge their messages."""

import asyncio

import msgspec
import pytest
import tomlkit

from p2p import limits
from p2p.addresses import announced_endpoint
from p2p.handshake import Side
from p2p.messages import Announce, Relayed, Transactions, TunnelStep, encode_message
from p2p.relays import _Route
from p2p.tunnel import Tunnel
from tests.integration.cluster.test_transport import HIGH, LOW, MIDDLE, make, quick
from tests.integration.cluster_kit import Feeder, get, is_final, running_cluster, statuses
from tests.kits.waiting import until, wait_until

__all__ = ["make", "quick"]


@pytest.fixture(autouse=True)
def short_delay(quick, monkeypatch):
    monkeypatch.setattr(limits, "TUNNEL_DELAY_MS", 20)


async def three(make):
    """Return a relay, and two nodes that can only dial out and have found each other."""
    relay = await make(MIDDLE)
    left, right = await make(LOW, peers=[relay.url]), await make(HIGH, peers=[relay.url])
    await until(lambda: are_paired(left, right))
    return relay, left, right


def are_paired(left, right):
    """Return whether both have kept the same tunnel, and no other is being opened."""
    routes = [{route.tunnel_id for route in end.transport._relays._tunnels} for end in (left, right)]
    is_connected = right.key_id in left.connected and left.key_id in right.connected
    return is_connected and len(routes[0]) == 1 and routes[0] == routes[1]


def intercept(relay, end, change, to=None):
    """Let ``change`` return the messages that the relay passes on instead of each step with data, or each to a peer.

    This applies to the present tunnel of ``end``. If both ends have dialled, the other tunnel may still be closing.
    """
    relays, (route,) = relay.transport._relays, end.transport._relays._tunnels
    send = relays._send

    def changed(peer, message):
        is_changed = message.step is TunnelStep.DATA and message.tunnel_id == route.tunnel_id and to in {None, peer}
        return all(send(peer, one) for one in (change(message) if is_changed else [message]))

    relays._send = changed


async def test_messages_arrive_in_order_and_the_relay_cannot_read_them(make):
    relay, left, right = await three(make)
    seen = []
    intercept(relay, left, lambda message: seen.append(message.data) or [message])
    # All are too large to overtake one another, and most are split.
    messages = [Transactions([b"call record %d" % number * (700 + number % 5 * 8_000)]) for number in range(20)]
    for message in messages:
        assert left.transport.send(HIGH.key_id, message)
    assert right.transport.send(LOW.key_id, messages[0])
    await until(lambda: len(right.messages) == len(messages) and left.messages)
    assert right.messages == [(LOW.key_id, message) for message in messages]
    assert left.messages == [(HIGH.key_id, messages[0])]
    assert relay.messages == []
    assert sum(map(len, seen)) > sum(len(message.raws[0]) for message in [*messages, messages[0]])
    assert not any(b"call record" in data for data in seen)


async def test_tunnel_refuses_to_send_once_its_relay_has_gone(make):
    relay, left, _ = await three(make)
    ((route, tunnel),) = left.transport._relays._tunnels.items()
    await relay.transport.stop()
    await until(lambda: not left.connected)
    with pytest.raises(ConnectionError, match="tunnel was closed"):
        await tunnel.send_bytes(b"late")
    with pytest.raises(ConnectionError, match="relay has disconnected"):
        await left.transport._relays._send_step(route, TunnelStep.DATA, b"late")


FORGED = Announce([b"\x66" * 32])


@pytest.mark.parametrize(
    ("change", "arrived"),
    [
        pytest.param(lambda m: [msgspec.structs.replace(m, data=encode_message(FORGED))], 0, id="forged"),
        pytest.param(lambda m: [msgspec.structs.replace(m, data=m.data[:-1])], 0, id="cut"),
        pytest.param(lambda m: [m, m], 1, id="repeated"),
    ],
)
async def test_a_relay_that_alters_messages_only_interrupts_the_tunnel(make, change, arrived):
    relay, left, right = await three(make)
    changes = [change]
    intercept(relay, left, lambda message: changes.pop()(message) if changes else [message], to=HIGH.key_id)
    before, message = len(right.events), Announce([bytes(32)])
    left.transport.send(HIGH.key_id, message)
    await until(lambda: len(right.events) > before and are_paired(left, right))
    assert "the relay altered" in right.events[before][2]
    assert right.messages == [(LOW.key_id, message)] * arrived
    assert right.faults == left.faults == []


async def test_man_in_the_middle_relay_fails_the_handshake(make):
    """It opens a tunnel to each side and copies the frames, as a proxy that ends TLS would."""
    relay = await make(MIDDLE)
    left, right = [await make(key, peers=[relay.url], candidates=()) for key in (LOW, HIGH)]
    await until(lambda: len(relay.connected) == 2)
    ends = {}

    def end_of(peer, tunnel_id, side):
        async def send(step, data):
            relay.transport.send(peer, Relayed(bytes(20), tunnel_id, step, data))

        ends[peer] = Tunnel(side, send)
        return ends[peer]

    relay.transport._relays._pass_on = lambda message, sender: ends[sender].deliver(message.data)
    to_right = end_of(HIGH.key_id, bytes(16), Side.DIALLER)
    relays = left.transport._relays
    route = _Route(MIDDLE.key_id, bytes(20), bytes(16))
    to_left = end_of(LOW.key_id, bytes(16), Side.ACCEPTOR)
    relays._start(relays._run(route, relays._add_tunnel(route, Side.DIALLER)))
    await asyncio.gather(to_left.exchange_keys(), to_right.exchange_keys())

    async def copy(source, target):
        while True:
            await target.send_bytes(await source.receive_bytes())

    await asyncio.gather(copy(to_left, to_right), copy(to_right, to_left), return_exceptions=True)
    await until(lambda: left.refused and right.refused)
    assert "signature" in left.refused[0] + right.refused[0]
    assert left.connected == right.connected == [MIDDLE.key_id]


async def test_the_tunnel_comes_back_after_a_restart_of_the_relay_or_of_an_end(make):
    relay, left, right = await three(make)
    await relay.close()
    await until(lambda: left.connected == right.connected == [])
    relay = await make(MIDDLE, port=relay.port)
    await until(lambda: are_paired(left, right))
    await right.close()
    await until(lambda: left.connected == [MIDDLE.key_id])
    right = await make(HIGH, peers=[relay.url])
    await until(lambda: are_paired(left, right))


async def test_a_direct_connection_replaces_the_tunnel(make):
    _, left, right = await three(make)
    right.transport._dial(left.url)
    await until(lambda: not left.transport._relays._tunnels and not right.transport._relays._tunnels)
    assert HIGH.key_id in left.connected
    assert not left.transport._connections[HIGH.key_id].is_relayed


async def test_a_tunnel_that_is_not_read_is_closed_and_the_relay_stays_connected(make, monkeypatch):
    monkeypatch.setattr(limits, "TUNNEL_WAITING_BYTES_MAX", 200_000)
    relay, left, right = await three(make)
    right.gate, before = asyncio.Event(), len(left.events)
    for _ in range(8):
        left.transport.send(HIGH.key_id, Transactions([bytes(50_000)]))
    await until(lambda: any(tunnel.closed for tunnel in right.transport._relays._tunnels.values()))
    assert sum(tunnel.waiting_bytes for tunnel in right.transport._relays._tunnels.values()) < 210_000
    right.gate.set()
    await until(lambda: len(left.events) > before and are_paired(left, right))
    assert [event[0] for event in relay.events] == ["up", "up"]


@pytest.mark.parametrize(
    ("endpoint", "peer", "is_announced"),
    [
        ("ws://127.0.0.1:9090", "127.0.0.1", True),
        ("ws://127.0.0.1:9090", "wss://ledger.beta.example:9090", False),
        ("wss://0.0.0.0:9090", "192.0.2.7", False),
        ("wss://[::]:9090", "2001:db8::7", False),
        ("wss://192.0.2.1:9090", "192.0.2.7", True),
    ],
)
def test_an_address_that_a_peer_cannot_dial_is_not_announced(endpoint, peer, is_announced):
    assert announced_endpoint(endpoint, peer) == (endpoint if is_announced else "")


def test_three_nodes_that_can_only_dial_out_vote_and_seal(tmp_path):
    """With one of four stopped, every other vote is needed, also after a restart."""

    def close_ports(cluster):
        for place in cluster.nodes[1:]:
            config = tomlkit.parse(place.config.read_text())
            config.update(endpoint="none", peers=[f"ws://{cluster.nodes[0].listen}"])
            place.config.write_text(tomlkit.dumps(config))
        config = tomlkit.parse(cluster.nodes[0].config.read_text())
        config["peers"] = []
        cluster.nodes[0].config.write_text(tomlkit.dumps(config))

    with running_cluster(tmp_path / "net", asleep=1, prepare=close_ports) as (cluster, nodes):
        feeder, running = Feeder(cluster), nodes[:3]
        for restarted in (None, nodes[2]):
            if restarted is not None:
                restarted.kill()
                restarted.start()
                restarted.wait_ready()
            tx_id = feeder.send(nodes[1])
            for node in running:
                wait_until(f"final at {node.name}\n{statuses(running)}", lambda n=node, t=tx_id: is_final(n, t))
                wait_until("in step", lambda n=node: get(n, "/v1/status")["sync"]["state"] == "in-step")
