"""No two servers of test networks get the same port, whichever processes choose them."""

import socket
import subprocess
import sys
from itertools import chain, cycle

import pytest

from ledger.errors import ConfigError
from ledgerd.setup import free_ports as module
from ledgerd.setup.free_ports import HOST, free_ports, reserve_port


def test_ports_are_distinct_and_below_the_ephemeral_range():
    ports = [*free_ports(20), *free_ports(20)]
    assert len(set(ports)) == 40
    assert all(1_024 <= port < 32_768 for port in ports)


@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
def test_a_port_in_use_is_not_free(monkeypatch, kind):
    with socket.socket(socket.AF_INET, kind) as server:
        server.bind((HOST, 0))
        taken = server.getsockname()[1]
        monkeypatch.setattr(module, "_PORTS", chain([taken], module._PORTS))
        assert free_ports(1) != [taken]
        monkeypatch.setattr(module, "_PORTS", cycle([taken]))
        monkeypatch.setattr(module, "FREE_PORTS", range(taken, taken + 1))
        with pytest.raises(ConfigError, match="not enough free ports"):
            free_ports(1)


def test_chosen_port_cannot_be_reserved_by_another_process():
    (port,) = free_ports(1)
    assert not reserve_port(port)
    code = f"from ledgerd.setup.free_ports import reserve_port; print(reserve_port({port}))"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "False\n"
    socket.create_server((HOST, port)).close()
