"""The emulated wide-area network with the kernel's TCP, and ``./scripts/chaos wan``."""

import socket
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
from harness.namespaces import entered
from harness.wan.links import Conditions
from harness.wan.network import open_network, unavailable_reason

SCRIPTS = Path(__file__).parents[3] / "scripts"
PORT = 9090
ROUND_TRIP_MS = 40
SILENCE_S = 0.5


@pytest.fixture
def namespaces():
    if reason := unavailable_reason():
        pytest.skip(reason)


@pytest.fixture
def network(namespaces):
    with open_network(Conditions.between(2, round_trip_ms=(ROUND_TRIP_MS, ROUND_TRIP_MS))) as opened:
        yield opened


@pytest.fixture
def connect(network):
    """A function that returns both ends of a new connection from the first host to the second."""
    near, far = network.hosts
    with ExitStack() as stack:
        with entered(far.namespace):
            server = stack.enter_context(socket.create_server((far.address, PORT)))

        def open_connection():
            with entered(near.namespace):
                client = stack.enter_context(socket.create_connection((far.address, PORT), timeout=30))
            return client, stack.enter_context(server.accept()[0])

        yield open_connection


def receive(connection, timeout_s=30):
    connection.settimeout(timeout_s)
    return connection.recv(100)


def test_connections_are_delayed_and_use_cubic(connect):
    began_s = time.monotonic()
    ends = connect()
    assert time.monotonic() - began_s >= ROUND_TRIP_MS / 1000
    assert [end.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 16).rstrip(b"\0") for end in ends] == [
        b"cubic"
    ] * 2


def test_forgotten_connection_is_silent_and_a_new_one_works(network, connect):
    client, server = connect()
    network.forget_connections([1])
    client.sendall(b"lost")
    new_client, new_server = connect()
    new_client.sendall(b"delivered")
    assert receive(new_server) == b"delivered"
    for end in (client, server):
        with pytest.raises(TimeoutError):
            receive(end, SILENCE_S)


def test_connection_survives_a_short_partition(network, connect):
    client, server = connect()
    network.apply(network.baseline.with_cut([0], [1]))
    client.sendall(b"late")
    with pytest.raises(TimeoutError):
        receive(server, SILENCE_S)
    network.apply(network.baseline)
    assert receive(server) == b"late"


def test_hosts_have_no_route_out(network):
    with entered(network.hosts[0].namespace):
        routes = Path("/proc/thread-self/net/route").read_text().splitlines()[1:]
    (route,) = (line.split() for line in routes)
    destination, mask = (socket.inet_ntoa(int(route[column], 16).to_bytes(4, sys.byteorder)) for column in (1, 7))
    assert f"{destination}/{mask}" == "198.18.0.0/255.255.255.0"


@pytest.mark.parametrize("command", ["chaoslab.wan", "benchmarks --child wan_good"])
def test_commands_are_skipped_without_the_right_to_create_namespaces(command):
    unprivileged = [] if unavailable_reason() else ["setpriv", "--bounding-set=-sys_admin", "--inh-caps=-sys_admin"]
    arguments = [*unprivileged, sys.executable, "-m", *command.split()]
    done = subprocess.run(arguments, cwd=SCRIPTS, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert "skipped: " in done.stderr.lower()
    assert "this requires root" in done.stderr


def test_network_outlasts_a_wave_of_faults(namespaces):
    arguments = [sys.executable, "-m", "chaoslab.wan", "--seed", "1", "--nodes", "4", "--minutes", "0.01"]
    done = subprocess.run(arguments, cwd=SCRIPTS, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.count("with every acknowledged record exactly once") == 4
    assert "ledger-verify, disk of delta: OK" in done.stdout
