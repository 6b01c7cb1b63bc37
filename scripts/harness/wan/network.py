"""Hosts in network namespaces, and the control of the links between them. No packet can leave this network."""

import fcntl
import os
import shutil
import struct
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from harness.namespaces import TEST_NETWORK, create_namespace, entered, run_ip
from harness.wan.forwarder import Command
from harness.wan.links import Conditions

CONGESTION_CONTROL: Final = "cubic"
"""The usual default of Linux, whatever this machine's is. It is set on the route, because a namespace's own default
must be one of the machine's allowed algorithms. A route's algorithm replaces one that was selected before the
connection was established, so only a later ``setsockopt`` has an effect."""
_DEVICE: Final = "wan"
_TUNSETIFF: Final = 0x400454CA
_IFF_TUN: Final = 0x0001
_IFF_NO_PI: Final = 0x1000


@dataclass(frozen=True, slots=True)
class Host:
    """A machine on the network. namespace and device are file descriptors."""

    address: str
    namespace: int
    device: int


class Network:
    """The hosts and their links. Use it from one thread.

    Attributes:
        baseline: the conditions with which it was opened.
    """

    def __init__(self, hosts: Sequence[Host], forwarder: subprocess.Popen[bytes], baseline: Conditions) -> None:
        self.hosts = hosts
        self.baseline = baseline
        self._forwarder = forwarder
        self.apply(baseline)

    def apply(self, conditions: Conditions) -> None:
        """Change the links. Connections learn of it only through their packets."""
        self._ask(Command(conditions=conditions))

    def forget_connections(self, hosts: Sequence[int]) -> None:
        """Silently drop all further packets of these hosts' connections. New connections work."""
        self._ask(Command(forget_connections_of=hosts))

    def received_bytes(self) -> list[int]:
        """Return the size of the IP packets that each host has received so far."""
        return self._ask(Command())

    def _ask(self, command: Command) -> list[int]:
        assert self._forwarder.stdin is not None
        assert self._forwarder.stdout is not None
        self._forwarder.stdin.write(msgspec.json.encode(command) + b"\n")
        self._forwarder.stdin.flush()
        answer = self._forwarder.stdout.readline()
        if not answer:
            raise OSError("the packet forwarder has exited")
        return msgspec.json.decode(answer, type=list[int])


@contextmanager
def open_network(conditions: Conditions) -> Iterator[Network]:
    """Create a host for each in ``conditions``, and connect them. Raises OSError, SubprocessError."""
    with ExitStack() as stack:
        hosts = [_create_host(number, stack) for number in range(len(conditions.mbit_per_s))]
        devices = [host.device for host in hosts]
        forwarder = subprocess.Popen(
            [sys.executable, "-m", "harness.wan.forwarder", *map(str, devices)],
            cwd=Path(__file__).parents[2],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            pass_fds=devices,
            start_new_session=True,
        )
        stack.enter_context(forwarder)
        # A forked process may hold a copy of the pipe, in which case closing it would not end the forwarder.
        stack.callback(forwarder.kill)
        yield Network(hosts, forwarder, conditions)


def unavailable_reason() -> str:
    """Return why this process cannot run nodes in namespaces, or an empty string if it can."""
    needs = "this requires root, /dev/net/tun, iproute2 and setpriv"
    if shutil.which("setpriv") is None:
        return f"setpriv is not installed; {needs}"
    try:
        with ExitStack() as stack:
            _create_host(0, stack)
    except (OSError, subprocess.SubprocessError) as error:
        return f"cannot create a network namespace ({error}); {needs}"
    return ""


def _create_host(number: int, stack: ExitStack) -> Host:
    address = f"{TEST_NETWORK}.{number + 1}"
    namespace = create_namespace(stack)
    with entered(namespace):
        device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        stack.callback(os.close, device)
        fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", _DEVICE.encode(), _IFF_TUN | _IFF_NO_PI))
        run_ip(f"address add {address}/32 dev {_DEVICE}")
        # The device's own queue must not overflow while the forwarder waits for a core.
        run_ip(f"link set {_DEVICE} txqueuelen 4096 up")
        run_ip(f"route add {TEST_NETWORK}.0/24 dev {_DEVICE} congctl {CONGESTION_CONTROL}")
    return Host(address, namespace, device)
