"""How a node supervises a call service in a separate process."""

import asyncio
import signal
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ledger.crypto import PrivateKey
from ledger.errors import ConfigError, FieldError, LedgerError
from ledger.storage.store import MemoryStore
from ledgerd.base.http.errors import ServiceDown
from ledgerd.call_verification.impairments import Impairment
from ledgerd.call_verification.registrations import NONCE_BYTES, Registration
from ledgerd.call_verification.service import node_view
from ledgerd.call_verification.service.call_messenger import PAUSE_S, CallMessenger
from ledgerd.call_verification.service.call_options import CallOptions
from ledgerd.call_verification.service.call_results import CallFigures
from ledgerd.call_verification.service.direct_connections import DirectConnection, DirectConnections
from ledgerd.call_verification.service.node_view import PAUSE_MS, STALE_MS, UNKNOWN_LAG_BLOCKS, NodeActions, NodeView
from ledgerd.call_verification.service.rpc import LocalObjects, RemoteObjects
from ledgerd.call_verification.service.user_registrations import UserRegistrations
from ledgerd.call_verification.service.user_subscriptions import SAME_NUMBER_MAX, UserSubscriptions
from ledgerd.node.api.calls.call_endpoints import CallEndpoints
from ledgerd.node.service import call_process, call_supervisor
from ledgerd.node.service.call_process import CallProcess
from ledgerd.node.service.call_supervisor import CallSupervisor
from ledgerd.node.service.node import Node
from ledgerd.node.simulator.sim_chain import SimChain
from ledgerd.setup.config.options import Address, NodeConfig
from p2p.call_messages import Reaches
from tests.kits.waiting import until

KEEP_ALIVE = ("GET", "/v1/calls/proxies/sip-1", b"", b"")


def make_node() -> Node:
    """Return a node without peers."""
    return Node(SimChain(4).genesis, MemoryStore(), key=PrivateKey.from_seed(b"node 0"))


@asynccontextmanager
async def supervised(folder: Path, port: int = 0) -> AsyncIterator[tuple[Node, CallSupervisor]]:
    """Yield a node and what runs its call service."""
    node = make_node()
    config = NodeConfig(data=folder, calls_api=Address("127.0.0.1", port), region="GB")
    supervisor = CallSupervisor(node.calls, node.chain_id, config)
    await supervisor.start()
    running = [asyncio.create_task(supervisor.run()), asyncio.create_task(node.calls.run())]
    try:
        yield node, supervisor
    finally:
        await supervisor.close()
        await running[0]
        running[1].cancel()


@pytest.mark.slow
@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGSTOP])
async def test_it_is_restarted_if_it_ends_or_hangs(
    tmp_path: Path, how: signal.Signals, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(call_supervisor, "SILENT_UPDATES_MAX", 12)
    monkeypatch.setattr(call_supervisor, "STOP_S", 0.1)
    async with supervised(tmp_path) as (node, supervisor):
        calls, address = node.calls, supervisor.address
        reply = await calls.request(CallEndpoints.request, *KEEP_ALIVE)
        assert (reply.status, reply.body) == (200, b'{"name":"sip-1"}')
        assert (await calls.request(CallEndpoints.request, "GET", "/v1/calls/none", b"", b"")).status == 404
        with pytest.raises(FieldError, match="this carrier does not serve the number"):
            await calls.request(UserRegistrations.register, "442071838750", "sip:anna@192.0.2.7", 60_000)
        subscription = await calls.subscribe("442071838750", b"key", False)
        # One that nobody waits for any more.
        calls.service.notify(UserSubscriptions.subscribe, 0, "442071838750", b"key", False)
        calls.service.notify(UserSubscriptions.unsubscribe, 0)
        for _ in range(SAME_NUMBER_MAX - 1):
            await calls.subscribe("442071838750", b"key", False)
        process: Any = supervisor._process
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            # They are for the node, which still needs it.
            process.send_signal(number)
        assert (await calls.request(CallEndpoints.request, *KEEP_ALIVE)).status == 200
        monkeypatch.setattr("ledgerd.node.core.call_client.TIMEOUT_S", 1.0)
        process.send_signal(how)
        # The user's stream ends.
        assert [event async for event in subscription] == []
        with pytest.raises(ServiceDown):
            await calls.request(CallEndpoints.request, *KEEP_ALIVE)

        async def try_request():
            with suppress(LedgerError):
                return await calls.request(CallEndpoints.request, *KEEP_ALIVE)

        reply = await until(try_request, "the service answers again", pause_s=0.05)
        assert (reply.status, supervisor.address) == (200, address)


async def test_call_process_exits_if_its_service_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(call_process, "set_up_logs", lambda _level, _form: None)
    monkeypatch.setattr(CallMessenger, "tick", lambda _messenger: 1 // 0)
    ours, theirs = socket.socketpair()
    process = asyncio.create_task(CallProcess().run(theirs))
    ended = asyncio.Event()
    remote = RemoteObjects(LocalObjects(NodeActions(make_node().driver)), ended.set)
    await asyncio.get_running_loop().create_unix_connection(lambda: remote, sock=ours)
    config = NodeConfig(data=tmp_path, listen=Address("127.0.0.1", 0), calls_api=Address("127.0.0.1", 0))
    remote.notify(
        CallProcess.start, bytes(32), PrivateKey.from_seed(b"node 0").to_pem(), CallOptions.from_config(config), []
    )
    async with asyncio.timeout(60):
        with suppress(ServiceDown):  # the port may be open before the service fails
            await remote.request(CallProcess.serve, 0)
        assert await process == 0
        await ended.wait()
        with pytest.raises(ServiceDown):
            await remote.request(CallProcess.serve, 0)


@pytest.mark.slow
async def test_none_is_left_if_the_node_stops_during_a_restart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # On a busy machine, a process that has only begun takes longer to end.
    monkeypatch.setattr(call_supervisor, "STOP_S", 60.0)
    async with supervised(tmp_path) as (node, supervisor):
        first: Any = supervisor._process
        first.kill()
        await until(lambda: supervisor._process not in {None, first})
        second: Any = supervisor._process
    with pytest.raises(ServiceDown):
        await node.calls.request(CallEndpoints.request, *KEEP_ALIVE)
    assert (second.poll(), supervisor._process) == (0, None)


def test_new_log_options_are_forwarded_and_kept_for_a_restart(tmp_path: Path) -> None:
    node = make_node()
    supervisor = CallSupervisor(node.calls, node.chain_id, NodeConfig(data=tmp_path))
    said = list[Any]()
    node.calls.service = SimpleNamespace(notify=lambda method, *args: said.append((method, *args)))  # type: ignore[assignment]
    supervisor.set_log_options(NodeConfig(log_level="error"))
    assert said == [(CallProcess.set_log_options, "error", "auto")]
    assert (supervisor._options.log_level, supervisor._options.data) == ("error", tmp_path)


@pytest.mark.slow
async def test_a_port_that_is_taken_is_named(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(ConfigError, match=f"--calls-api 127.0.0.1:{port}: the port is in use"):
            async with supervised(tmp_path, port):
                pass


def test_a_peer_that_sends_too_much_is_not_read_for_a_moment() -> None:
    calls = make_node().calls
    calls.service = LocalObjects(SimpleNamespace(receive=lambda _peer_id, _frame: None))
    calls.service._by_class["CallService"] = SimpleNamespace(receive=lambda _peer_id, _frame: None)
    calls.actions.pause(b"loud")
    assert [calls.receive(peer_id, Reaches([])) for peer_id in (b"calm", b"loud", b"loud")] == [None, PAUSE_S, None]


def test_numbers_that_cannot_be_read_are_counted_in_both_processes() -> None:
    node = make_node()
    assert node.calls.numbers.digits("020 7183 8750") is None
    assert (node.status().unread_numbers, node.calls.figures.direct) == (1, 0)
    node.calls.actions.set_figures(CallFigures(direct=3, unread_numbers=4, impairments=(Impairment.SLOW,)))
    assert node.status().call_impairments == ("slow",)
    assert (node.status().unread_numbers, node.calls.figures.direct) == (5, 3)


def test_relayed_connections_are_not_prompt_while_the_node_is_paused(monkeypatch: pytest.MonkeyPatch) -> None:
    """The node would not pass on any; afterwards it first has to. Direct connections do not need it."""
    times = [1_000_000]
    monkeypatch.setattr(node_view, "steady_ms", lambda: times[0])
    view = NodeView(bytes(32), PrivateKey.from_seed(b"node 0"), LocalObjects())
    view.connections = DirectConnections(lambda _peer_id: None, lambda _message: None, lambda _peer_id, _message: None)
    view.connections.peer_up(b"near", "127.0.0.1")
    view.connections.assign_peer(DirectConnection(view.connections), b"near")
    view.update([], "alba", 3, b"")
    found = []
    after_ms = node_view.RECOVERY_MS
    for later_ms, is_updated in ((PAUSE_MS, False), (1, True), (after_ms, False), (STALE_MS - after_ms, False)):
        times[0] += later_ms
        if is_updated:
            view.update([], "alba", 4, b"")
        found.append((view.has_prompt_connection(b"far"), view.has_prompt_connection(b"near"), view.behind_blocks))
    assert found == [(True, True, 3), (False, True, 4), (True, True, 4), (False, True, 4)]
    times[0] += 1
    assert view.behind_blocks == UNKNOWN_LAG_BLOCKS


class Echo:
    """Returns or raises what it is given."""

    def __init__(self) -> None:
        self.notes: list[bytes] = []

    def note(self, data: bytes) -> None:
        """Take something that needs no answer."""
        self.notes.append(data)

    def note_twice(self, data: bytes, more: bytes = b"more") -> None:
        """Take something, and a second thing that callers may leave out."""
        self.notes += [data, more]

    async def back(self, one: Registration) -> Registration | None:
        """Return an argument."""
        return one

    def fail(self, where: str) -> int:
        """Raise an error."""
        raise FieldError("too long", where=where, expected="<= 200", hint="Shorten it")


@given(st.lists(st.binary(max_size=300), max_size=6), st.lists(st.integers(1, 200), min_size=1, max_size=20))
def test_calls_arrive_whole_however_they_are_cut(notes: list[bytes], cuts: list[int]) -> None:
    echo, wire = Echo(), bytearray()
    sender, receiver = RemoteObjects(LocalObjects(), print), RemoteObjects(LocalObjects(echo), print)
    sender.transport = SimpleNamespace(get_write_buffer_size=int, write=wire.extend)  # type: ignore[assignment]
    receiver.transport = sender.transport
    for one in notes:
        assert sender.notify(Echo.note, one)
    while wire:
        for cut in cuts:
            receiver.data_received(bytes(wire[:cut]))
            del wire[:cut]
    assert echo.notes == notes


def test_remote_calls_may_omit_arguments_with_defaults() -> None:
    echo, wire = Echo(), bytearray()
    sender, receiver = RemoteObjects(LocalObjects(), print), RemoteObjects(LocalObjects(echo), print)
    sender.transport = SimpleNamespace(get_write_buffer_size=int, write=wire.extend)  # type: ignore[assignment]
    receiver.transport = sender.transport
    assert sender.notify(Echo.note_twice, b"one")
    assert sender.notify(Echo.note_twice, b"two", b"three")
    receiver.data_received(bytes(wire))
    assert echo.notes == [b"one", b"more", b"two", b"three"]


async def test_remote_results_and_errors_arrive_unchanged() -> None:
    ours, theirs = socket.socketpair()
    one, other = RemoteObjects(LocalObjects(), print), RemoteObjects(LocalObjects(Echo()), print)
    for connection, end in ((one, ours), (other, theirs)):
        await asyncio.get_running_loop().create_unix_connection(lambda connection=connection: connection, sock=end)  # type: ignore[misc]
    registration = Registration(bytes(16), bytes(NONCE_BYTES + 17), 1, 2, None, None)
    assert await one.request(Echo.back, registration) == registration
    with pytest.raises(FieldError) as caught:
        await one.request(Echo.fail, "address")
    assert (caught.value.where, caught.value.hint) == ("address", "Shorten it")
    other.close()
    with pytest.raises(ServiceDown):
        await one.request(Echo.back, registration)
    one.close()
