"""Two carriers' services that settle calls by commands. Every second of a call costs 0.01 EUR in both directions."""

import json
import os
import re
import time
from contextlib import ExitStack
from typing import NamedTuple

from harness.warm_start import run_program

from ledger.errors import StoreError
from ledger.util.time_units import DAY_MS, HOUR_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.service.account_api.database_socket import DatabaseRequest, request_database
from ledgerd.rating.periods import format_day
from tests.kits.service_kit import kamailio_cdr, serving
from tests.kits.waiting import WAIT_S, wait_until

ADDRESSES = {"alpha": "192.0.2.1", "beta": "192.0.2.2"}
TRUNKS = {"alpha": {"beta": {"address": ADDRESSES["beta"]}}, "beta": {"alpha": {"address": ADDRESSES["alpha"]}}}
PROGRAMS = {
    "ledgerctl": "ledgerd.cli.ledgerctl",
    "ledger-settle": "ledgerd.cli.settle.settle",
    "ledger-verify": "ledgerd.cli.verify.verify",
}
SUBSCRIBERS = "10.0.0.1"
POLL_S = 0.4
ON_THEIR_WAY = re.compile(r"error: [^;\n]* not yet in the account[^;\n]*\n +hint: Retry in a few minutes\n")
TODAY = now_ms() // DAY_MS


class Call(NamedTuple):
    """A call from the customer of ``sender``. Its duration also names it."""

    day: int
    seconds: int
    sender: str = "alpha"
    at_ms: int = 10 * HOUR_MS

    def cdr(self, carrier):
        start_ms = self.day * DAY_MS + self.at_ms
        ends = (SUBSCRIBERS, ADDRESSES[other(carrier)])
        source, target = ends if carrier == self.sender else reversed(ends)
        number = {"to": f"sip:+3314268{self.seconds:04d}@example.net"}
        end_ms = start_ms + 1000 * self.seconds
        return kamailio_cdr(f"call-{self.seconds}", source, target, talk_s=self.seconds, end_ms=end_ms, **number)


def other(name):
    return "beta" if name == "alpha" else "alpha"


def owed_by_alpha(calls):
    """Return in cents what alpha pays beta for some calls."""
    return sum(call.seconds if call.sender == "alpha" else -call.seconds for call in calls)


def cents_from_alpha(payments):
    return sum(int(one["amount"].replace(".", "")) * (1 if one["pays"] == "alpha" else -1) for one in payments)


class Party:
    """A carrier, with its service and its terminal."""

    def __init__(self, carrier, stack):
        self.carrier, self.name, self.partner = carrier, carrier.name, other(carrier.name)
        self.environment = {**os.environ, "LEDGERD_HOME": str(carrier.path)}
        self._running = stack.enter_context(ExitStack())

    def start(self):
        self.service = self._running.enter_context(serving(self.carrier))

    def stop(self, *, kill=False):
        if kill:
            self.service.process.kill()
            self.service.process.wait()
        self._running.close()

    def run(self, program, *arguments, status=0, stdin=""):
        """Run a command in the folder above the carrier's directory, and return what it printed."""
        done = self._run(program, arguments, stdin)
        assert done.returncode == status, done.stdout + done.stderr
        return done.stdout + done.stderr

    def sign_balance(self, step, *arguments):
        """Send or agree to a balance, and retry while that is refused only for calls that are on their way.

        The account may already have all calls, because their duplicates also count as on their way for a moment.
        """
        attempts = []

        def is_decided():
            attempts.append(done := self._run("ledgerctl", ("statement", step, *arguments)))
            return not ON_THEIR_WAY.fullmatch(done.stderr)

        wait_until(lambda: attempts[-1].stderr, is_decided, pause_max_s=POLL_S)
        assert attempts[-1].returncode == 0, attempts[-1].stdout + attempts[-1].stderr

    def _run(self, program, arguments, stdin=""):
        return run_program(
            PROGRAMS[program],
            *arguments,
            stdin=stdin,
            environment=self.environment,
            folder=self.carrier.path.parent,
            timeout=2 * WAIT_S,
        )

    def send(self, calls):
        self.service.post_cdrs([call.cdr(self.name) for call in calls])

    def wait_until_running(self, chain):
        self.service.until(lambda: self.service.chain(chain).get("sync") == "in-step")

    def wait_for_calls(self, chain, days, ours, theirs):
        """Wait until the settlement has this many priced calls of ours, and this many calls of the partner."""

        def has_them():
            # Each request costs the service a query.
            time.sleep(POLL_S)
            try:
                request = DatabaseRequest(partner=self.partner, days=days)
                found = request_database(self.carrier.chain(chain).settlement, request)
            except StoreError:
                return False
            seen = (
                sum(line.ours.calls - line.ours.unpriced for line in found.lines),
                sum(line.theirs.calls for line in found.lines),
            )
            return seen == (ours, theirs) and all(gap.kind != "waiting" for gap in found.gaps)

        self.service.until(has_them)


def agree_on_rates(alpha, beta, first_day, folder=None, currency="EUR"):
    rates = (folder or alpha.carrier.path.parent) / "rates.csv"
    rates.write_text(f"prefix,destination,rate,currency,increment\n33,France,0.60,{currency},1/1\n")
    prices = ("--prices", rates, "--their-prices", rates, "--from", format_day(first_day))
    offer = alpha.run("ledgerctl", "agreement", "propose", "beta", *prices)
    beta.run("ledgerctl", "agreement", "accept", "alpha", re.search(r"accept alpha (\w+)", offer)[1])


def agree_on_balance(sender, receiver, days, *accepted):
    """Settle some days; return the agreed balance."""
    period = "..".join(dict.fromkeys(map(format_day, days)))
    sender.sign_balance("send", receiver.name, period)
    receiver.sign_balance("agree", sender.name, period, *accepted)
    return json.loads(receiver.run("ledgerctl", "statement", "show", sender.name, period, "--json"))
