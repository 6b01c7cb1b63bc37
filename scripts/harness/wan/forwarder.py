"""The process that carries packets between the hosts' tun devices, whose file descriptors are its arguments.

It answers each line of JSON on its standard input with one line, and ends when that input is closed. It is a process
rather than a thread so that the packets do not wait for whatever generates the load.
"""

import os
import select
import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import msgspec

from harness.wan.links import Conditions, Links

PACKET_BYTES_MAX: Final = 2048
BURST_PACKETS_MAX: Final = 256
"""Packets read from one device before the others have their turn."""


class Command(msgspec.Struct):
    """A change to the links. The answer is the number of bytes that each host has received."""

    conditions: Conditions | None = None
    forget_connections_of: Sequence[int] = ()


def forward(devices: Sequence[int], links: Links) -> None:
    """Carry packets until the standard input is closed."""
    hosts = {device: host for host, device in enumerate(devices)}
    poller = select.poll()
    for descriptor in (sys.stdin.fileno(), *devices):
        poller.register(descriptor, select.POLLIN)
    while True:
        due_s = links.next_due_s
        # poll rounds up to whole milliseconds, so one wake-up delivers several packets of a busy link.
        timeout_ms = None if due_s is None else max(0.0, 1000 * (due_s - time.monotonic()))
        for descriptor, _ in poller.poll(timeout_ms):
            if descriptor in hosts:
                _read_packets(descriptor, hosts[descriptor], links)
            elif line := sys.stdin.buffer.readline():
                _execute(msgspec.json.decode(line, type=Command), links)
            else:
                return
        for host, packet in links.take_due(time.monotonic()):
            os.write(devices[host], packet)


def _read_packets(device: int, host: int, links: Links) -> None:
    now_s = time.monotonic()
    with suppress(BlockingIOError):
        for _ in range(BURST_PACKETS_MAX):
            links.send(host, os.read(device, PACKET_BYTES_MAX), now_s)


def _execute(command: Command, links: Links) -> None:
    if command.conditions is not None:
        links.conditions = command.conditions
    for host in command.forget_connections_of:
        links.forget_connections(host)
    print(msgspec.json.encode(links.received_bytes).decode(), flush=True)


if __name__ == "__main__":
    _devices = [int(argument) for argument in sys.argv[1:]]
    forward(_devices, Links(Conditions.between(len(_devices)), seed=0))
