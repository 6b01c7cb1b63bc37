"""``*`` listens on IPv4 and IPv6, and other addresses keep their meaning."""

import asyncio
import errno
import socket

import pytest

from ledgerd.base.runtime.listeners import start_listening
from p2p.addresses import announced_endpoint


async def bound_addresses(host):
    server = await start_listening(asyncio.Protocol, host, 0, start_serving=False)
    addresses = sorted(listener.getsockname()[:2] for listener in server.sockets)
    server.close()
    assert len({port for _, port in addresses}) == 1
    return [address for address, _ in addresses]


@pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="this machine has no IPv6")
@pytest.mark.parametrize(("host", "bound"), [("*", ["0.0.0.0", "::"]), ("0.0.0.0", ["0.0.0.0"]), ("::", ["::"])])
async def test_host_selects_the_address_families(host, bound):
    assert await bound_addresses(host) == bound


async def test_all_interfaces_needs_no_ipv6(monkeypatch):
    class Ipv4Socket(socket.socket):
        def __init__(self, family=socket.AF_INET, *arguments, **options):
            if family == socket.AF_INET6:
                raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
            super().__init__(family, *arguments, **options)

    monkeypatch.setattr(socket, "socket", Ipv4Socket)
    assert await bound_addresses("*") == ["0.0.0.0"]


def test_all_interfaces_is_announced_only_on_this_machine():
    assert announced_endpoint("wss://*:9090", "192.0.2.7") == ""
    assert announced_endpoint("wss://*:9090", "127.0.0.1") == "wss://127.0.0.1:9090"
