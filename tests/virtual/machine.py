"""Virtual time and a network in memory, for whole services in the test's process.

Other programs cannot reach such a service: a test that starts them needs real time. A function that was imported by
name, as in ``from time import sleep``, stays real.
"""

from contextlib import contextmanager

import pytest
from harness.virtual_clock import VirtualClock
from harness.virtual_network import MemoryNetwork

from tests.virtual.dates import START
from tests.virtual.file_times import shift_file_times

DECK_BYTES_MAX = 10**7


class VirtualMachine:
    def __init__(self, start_s):
        self.clock = VirtualClock(start_s)
        self.network = MemoryNetwork()


@contextmanager
def virtual_machine(*, at_present=False):
    """Run this thread, and the threads that it starts, on a virtual machine. ``time.sleep`` advances its time.

    at_present: begin now instead of at ``START``, to continue with what a real program has written.
    """
    machine = VirtualMachine(None if at_present else int(START.timestamp()))
    with pytest.MonkeyPatch.context() as patch:
        if not at_present:
            shift_file_times(patch, machine.clock.wall_ns)
        machine.clock.install(patch)
        machine.network.install(patch)
        # A child process would protect the service's memory from a deck, and take a second to start.
        patch.setattr("ledgerd.base.runtime.limited_worker.SMALL_TEXT_BYTES", DECK_BYTES_MAX)
        # The review for a statement is limited in CPU time, which is not virtual.
        try:
            yield machine
        finally:
            machine.clock.stop()
