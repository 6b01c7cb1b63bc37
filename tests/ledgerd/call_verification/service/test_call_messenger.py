"""What nodes tell each other of calls: real nodes, over loopback."""

import asyncio
import threading
from collections.abc import AsyncIterator
from itertools import permutations

import pytest

from ledger.errors import FieldError
from ledger.storage.store import KeySpace, MemoryStore, WriteBatch
from ledgerd.base.runtime.clock import now_ms
from tests.kits.waiting import until
from tests.ledgerd.node.core.call_kit import End, Start, announced, ends


@pytest.fixture
async def start() -> AsyncIterator[Start]:
    async with ends() as start:
        yield start


async def test_announcement_is_delivered_to_another_member(start: Start) -> None:
    one = await start(0)
    other = await start(1, one)
    await until(lambda: one.wire.is_reachable(other.member_id) and other.wire.is_reachable(one.member_id))
    message = announced()
    assert one.wire.send(other.member_id, message)
    await until(lambda: other.heard)
    assert other.heard == [(one.member_id, message)]
    assert not one.wire.send("nobody", message)


async def test_announcement_is_relayed_by_an_intermediate_peer(start: Start) -> None:
    between = await start(0)
    one, other = await start(1, between), await start(2, between)
    await until(lambda: one.wire.is_reachable(other.member_id))
    message = announced()
    assert one.wire.send(other.member_id, message)
    await until(lambda: other.heard)
    assert (between.heard, one.heard, other.heard) == ([], [], [(one.member_id, message)])


async def test_four_nodes_tell_each_other(start: Start) -> None:
    nodes: list[End] = []
    for number in range(4):
        nodes.append(await start(number, *nodes))
    await until(lambda: all(one.wire.is_reachable(other.member_id) for one, other in permutations(nodes, 2)))
    for one, other in permutations(nodes, 2):
        assert one.wire.send(other.member_id, announced())
    await until(lambda: all(len(node.heard) == 3 for node in nodes))
    for node in nodes:
        assert {member_id for member_id, _ in node.heard} == {n.member_id for n in nodes} - {node.member_id}


class StuckStore(MemoryStore):
    """A store whose writes take as long as the test wants."""

    def __init__(self) -> None:
        super().__init__()
        self.is_free, self.is_waited_for = threading.Event(), threading.Event()
        self.is_free.set()

    def write(self, batch: WriteBatch) -> None:
        """See ``Store.write``."""
        if not self.is_free.is_set():
            self.is_waited_for.set()
        assert self.is_free.wait(30)
        super().write(batch)


async def test_hung_disk_does_not_block_call_messages(start: Start) -> None:
    """Not at the node that has it, and from there to no other."""
    store = StuckStore()
    one = await start(0, store=store)
    other = await start(1, one)
    await until(lambda: one.wire.is_reachable(other.member_id) and other.wire.is_reachable(one.member_id))
    store.is_free.clear()
    try:
        writing = asyncio.create_task(one.node.write_rows([(KeySpace.META.value + b"row", b"")]))
        await until(store.is_waited_for.is_set)
        assert one.wire.send(other.member_id, announced())
        assert other.wire.send(one.member_id, announced())
        await until(lambda: one.heard and other.heard)
        assert not writing.done()
    finally:
        store.is_free.set()
    await writing


async def test_stopped_node_becomes_unreachable(start: Start) -> None:
    one = await start(0)
    other = await start(1, one)
    await until(lambda: other.wire.is_reachable(one.member_id))
    await one.node.stop()
    assert one.transport is not None
    await one.transport.stop()
    await until(lambda: not other.wire.send(one.member_id, announced()))
    assert not other.wire.is_reachable(one.member_id)


async def test_published_messages_reach_every_node_including_late_ones(start: Start) -> None:
    one = await start(0)
    other = await start(1, one)
    await until(lambda: one.transport.peers and other.transport.peers)
    assert one.wire.publish_notice(b"here", until_ms=now_ms() + 60_000)
    await until(lambda: other.published)
    late = await start(2, other)
    await until(lambda: late.published)
    assert one.published == other.published == late.published == [(one.member_id, b"here")]


async def test_notice_with_an_invalid_size_expiry_or_name_is_refused(start: Start) -> None:
    one = await start(0)
    for raw, until_ms, name in (
        (bytes(1_025), now_ms() + 1_000, None),
        (b"", now_ms() - 1, None),
        (b"", now_ms() + 3_700_000, None),
        (b"", now_ms() + 1_000, b"short"),
    ):
        with pytest.raises(FieldError):
            one.wire.publish_notice(raw, until_ms=until_ms, name=name)
