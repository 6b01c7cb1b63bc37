"""A carrier's whole service on a virtual machine: in this process, with its usual intervals, without sockets or sleeps.

Time passes only while the test waits: in ``advance``, ``until``, or for a response. It begins at ``START``. Child
processes, which read imported files and spreadsheets, are real and see the real time.

``LEDGERD_AUDIT=all`` audits each carrier at the end of its test. Those that a test leaves damaged then fail.
"""

import os
import time
from contextlib import contextmanager

from tests.integration.service.whole_way_kit import Service, until
from tests.kits.waiting import WAIT_S
from tests.virtual.machine import virtual_machine

QUIET_S = 12
"""Longer than any stage delays a commit."""


class VirtualCarrier(Service):
    """``request`` calls any route, ``command`` runs ledgerctl, and ``post_cdrs`` posts to the agent's port."""

    def __init__(self, folder, name, machine):
        super().__init__(folder, name)
        self.machine = machine

    def import_file(self, text, name="calls.csv", **body):
        """Upload and import a call file; return the report. body: such as ``choices={"timezone": "UTC"}``."""
        return self.run_job(self.upload(text, name), "import", **body)

    def advance(self, seconds):
        """Let time pass, with everything that the service does meanwhile. For hours, use ``restart``."""
        time.sleep(seconds)

    def wait_until_idle(self):
        """Advance until every call has gone as far as it can."""
        before = None
        for _ in range(int(WAIT_S / QUIET_S)):
            self.advance(QUIET_S)
            status, days = self.request("GET", "/v1/chains"), self.request("GET", "/v1/reconciliation")["days"]
            is_busy = any(chain["backlog"] or chain["state"] == "starting" for chain in status["chains"])
            if not is_busy and before == (status["calls"], days):
                return
            before = status["calls"], days
        raise AssertionError(f"the service is still busy: {status}")

    def restart(self, after_s=0):
        """Stop the service, and start it again up to seven days later."""
        self.stop()
        self.machine.clock.jump(after_s)
        self.start()
        # A chain is shown as running before its settlement is. Time passes only once both have done what they can.
        self.advance(0.1)
        until(lambda: all(chain["state"] != "starting" for chain in self.request("GET", "/v1/chains")["chains"]))


@contextmanager
def virtual_carrier(folder, *, agent_config="", kind=VirtualCarrier, at_present=False):
    """Yield the running carrier alpha, without partners. agent_config: the text of agent.toml. kind: a subclass."""
    with virtual_machine(at_present=at_present) as machine:
        carrier = kind(folder, "alpha", machine)
        carrier.carrier.agent_config.write_text(agent_config)
        carrier.start()
        try:
            yield carrier
            if os.environ.get("LEDGERD_AUDIT"):
                carrier.audit()
        finally:
            carrier.stop()
