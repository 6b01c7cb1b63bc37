"""A port that closes leaves no client waiting, however recently the client connected."""

import asyncio
import contextlib
import gc
import socket

import pytest
from aiohttp import web

from ledgerd.node.programs.ledgerd import serve_app
from ledgerd.setup.config.options import Address


@pytest.fixture
def without_garbage_collection():
    gc.disable()
    yield
    gc.enable()


@pytest.mark.parametrize("turns", range(6))
async def test_connection_is_closed_with_its_port(turns, without_garbage_collection):
    stack = contextlib.AsyncExitStack()
    address = await serve_app(stack, web.Application(), Address("127.0.0.1", 0), "--api")
    with socket.create_connection((address.host, address.port)) as client:
        for _ in range(turns):
            await asyncio.sleep(0)
        await stack.aclose()
        client.settimeout(5)
        with contextlib.suppress(ConnectionResetError):
            assert await asyncio.to_thread(client.recv, 1) == b""
