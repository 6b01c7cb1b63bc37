"""Two carriers upgrade in turn while calls arrive, and settle before, between and after the upgrades."""

import json
import os
import re
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from decimal import Decimal

import pytest
from harness.earlier_releases import LATEST_RELEASE, RELEASES, python_of
from harness.warm_start import run_program, start_speaking

from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.installation.directory import Carrier
from ledgerd.carrier.installation.directory_format import FORMAT_FILE, FORMAT_VERSION, read_format
from ledgerd.carrier.upkeep.standby.link import read_primary_link
from ledgerd.rating.periods import format_day
from tests.integration.carrier.settling_kit import (
    ADDRESSES,
    PROGRAMS,
    SUBSCRIBERS,
    TODAY,
    TRUNKS,
    Call,
    Party,
    agree_on_balance,
    agree_on_rates,
    cents_from_alpha,
    owed_by_alpha,
)
from tests.integration.release_kit import warm_programs
from tests.kits.carrier_kit import CLOCK_VARIABLES, free_addresses
from tests.kits.schema_kit import check_schemas
from tests.kits.service_kit import Served
from tests.kits.unpacking import install_release, unpack_commit
from tests.kits.waiting import WAIT_S, wait_until

AGREED, SENT_BY_NEW, SENT_BY_OLD, DISPUTED, HELD, BUSY = range(TODAY - 7, TODAY - 1)
CURRENCIES = dict.fromkeys(("1.9.0", "1.8.0", "1.7.0", "1.6.0", "1.5.0", "1.4.0", "1.1.0"), "EUR") | {"1.2.0": "KWD"}
"""By the release to upgrade from. Only later releases can read a statement with the dinar's three decimals."""
MIXED_RELEASES = "1.9.0", "1.8.0", "1.7.0", "1.6.0"
"""The releases that can peer with this one. From the others, both carriers upgrade before they settle again."""
SETTLEMENT_COMMANDS = {"agreement": "agreement", "dispute": "dispute", "statement": "balance"}
"""Commands of ledgerctl, each with the name that releases before 1.9 have for it in ledger-settle."""
SPARE_TRUNK = "198.51.100.7"
EARLIER_MODULES = "ledgerd.cli.ledgerd", "ledgerd.cli.settle.settle", "duckdb"
CREATE_CARRIERS = """
import json, pathlib, sys
from tests.carrier_kit import make_carrier, make_chain
folder, (settings, trunks) = pathlib.Path(sys.argv[1]), json.loads(sys.argv[2])
make_chain(*(make_carrier(folder, name, **own) for name, own in settings.items()), partners=trunks)
"""


class UpgradingParty(Party):
    """A carrier that runs copies of ``programs``, those of an earlier release, until it upgrades."""

    def __init__(self, carrier, stack, programs, release):
        super().__init__(carrier, stack)
        self._has_former_commands = list(RELEASES).index(release) < list(RELEASES).index("1.9.0")
        self.programs = programs
        self._as_earlier = {"source": programs, "environment": {"LEDGERD_HOME": str(carrier.path), **CLOCK_VARIABLES}}

    def start(self):
        if self.programs is None:
            super().start()
        else:
            self.service = self._running.enter_context(self._serving())

    def upgrade(self):
        self.stop()
        self.programs = None
        self.start()

    def move_to(self, service):
        self.service = service
        self.carrier = service.carrier
        for environment in (self.environment, self._as_earlier["environment"]):
            environment["LEDGERD_HOME"] = str(self.carrier.path)

    def _run(self, program, arguments, stdin=""):
        if self.programs is None:
            return super()._run(program, arguments, stdin)
        if arguments[0] in SETTLEMENT_COMMANDS and self._has_former_commands:
            program, arguments = "ledger-settle", (SETTLEMENT_COMMANDS[arguments[0]], *arguments[1:])
        return run_program(PROGRAMS[program], *arguments, stdin=stdin, timeout=2 * WAIT_S, **self._as_earlier)

    def post_until_accepted(self, call):
        """Retry as a proxy does while the service is down."""

        def is_accepted():
            try:
                self.send([call])
            except OSError, AssertionError:
                return False
            return True

        retry = threading.Event()
        assert any(is_accepted() or retry.wait(0.2) for _ in range(int(5 * WAIT_S)))

    @contextmanager
    def _serving(self):
        log = self.carrier.path.with_suffix(".log")
        command = "ledgerd.cli.ledgerd", "serve"
        with log.open("ab") as errors, start_speaking(*command, log=errors, **self._as_earlier) as process:
            try:
                assert process.stdout.readline(), log.read_text()
                yield Served(self.carrier, process, log)
                process.terminate()
                assert process.wait(WAIT_S) == 0, log.read_text()[-3000:]
            finally:
                process.kill()


class Standby:
    """A carrier's second machine, which is set up with the release of the first."""

    def __init__(self, primary, stack):
        self.home = primary.carrier.path.with_name(f"{primary.name}-standby")
        self.log = self.home.with_suffix(".log")
        self._programs = primary.programs
        self._running = stack.enter_context(ExitStack())
        self.run("standby", "join", re.search(r"standby join (\S+)", primary.run("ledgerctl", "standby", "invite"))[1])
        self._start()

    def run(self, *arguments):
        done = run_program(PROGRAMS["ledgerctl"], *arguments, timeout=2 * WAIT_S, **self._launch_options())
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def upgrade(self):
        self.process.terminate()
        assert self.process.wait(WAIT_S) == 0, self.log.read_text()
        self._running.close()
        self._programs = None
        self._start()

    def wait_for_update(self):
        asked_ms = now_ms()
        wait_until(self.log.read_text, lambda: read_primary_link(self.home).copied_ms > asked_ms)

    def take_over(self, party):
        """Promote this machine, which then stands for the carrier."""
        assert "Nothing was lost" in self.run("standby", "promote")
        assert party.service.process.wait(WAIT_S) == 0
        assert self.process.stdout.readline(), self.log.read_text()
        party.move_to(Served(Carrier.open(self.home), self.process, self.log))

    def _start(self):
        errors = self._running.enter_context(self.log.open("ab"))
        process = start_speaking("ledgerd.cli.ledgerd", "serve", log=errors, **self._launch_options())
        self.process = self._running.enter_context(process)
        self._running.callback(process.kill)
        self.wait_for_update()

    def _launch_options(self):
        home = {"LEDGERD_HOME": str(self.home)}
        if self._programs is None:
            return {"environment": os.environ | home}
        return {"source": self._programs, "environment": CLOCK_VARIABLES | home}


@pytest.fixture(params=list(CURRENCIES))
def parties(request, tmp_path):
    """Alpha and beta with an agreement, in directories that an earlier release has created."""
    programs = install_release(RELEASES[request.param], tmp_path / "program")
    unpack_commit(RELEASES[request.param], programs, "tests/carrier_kit.py")
    settings = {}
    for name in ADDRESSES:
        listen, api, agent = free_addresses(3)
        addresses = {"endpoint": f"wss://{listen}", "listen": listen, "api": api, "agent_listen": agent}
        settings[name] = {**addresses, "settlement": {"wait": 1}}
    command = [python_of(programs), "-c", CREATE_CARRIERS, tmp_path, json.dumps([settings, TRUNKS])]
    subprocess.run(command, cwd=programs, env=CLOCK_VARIABLES, check=True)
    has_old_layout = (programs / "ledgerd" / "carrier_service").is_dir()
    service_module = "ledgerd.carrier_service.main" if has_old_layout else "ledgerd.carrier.app.main"
    with warm_programs(programs, service_module, *EARLIER_MODULES) as earlier, ExitStack() as stack:
        alpha, beta = (
            UpgradingParty(Carrier.open(tmp_path / name), stack, earlier, request.param) for name in ADDRESSES
        )
        for party in (alpha, beta):
            party.start()
        for party in (alpha, beta):
            party.wait_until_running(party.partner)
        beta.run("ledgerctl", "agreement", "mailbox")
        agree_on_rates(alpha, beta, AGREED, currency=CURRENCIES[request.param])
        yield alpha, beta


@contextmanager
def arriving_calls(parties):
    """Send both carriers a call twice a second; yield the list of these calls."""
    calls, stop = [], threading.Event()

    def send():
        while not stop.wait(0.5):
            calls.append(Call(BUSY, 1000 + len(calls), "beta" if len(calls) % 3 else "alpha"))
            for party in parties:
                party.post_until_accepted(calls[-1])

    with ThreadPoolExecutor(1) as pool:
        sending = pool.submit(send)
        try:
            yield calls
        finally:
            stop.set()
    sending.result()


def upgrade(*parties):
    """Upgrade some carriers, and only then wait for their chain, which may need all of them."""
    for party in parties:
        party.upgrade()
    for party in parties:
        party.wait_until_running(party.partner)


def wait_for_calls(parties, days, count):
    for party in parties:
        party.wait_for_calls(party.partner, days, count, count)


def wait_for_iso_decimals(party, days):
    """Statements have two decimals until both services have announced their support, some seconds after the upgrade."""

    def has_them():
        period = "..".join(map(format_day, days))
        draft = json.loads(party.run("ledgerctl", "statement", "review", party.partner, period, "--json"))
        (payment,) = draft["payments"]
        return payment["currency"] != "KWD" or len(payment["amount"].partition(".")[2]) == 3

    party.service.until(has_them)


def settle(sender, receiver, *days):
    """Return the hundredths that alpha pays. Dinars have two or three decimals: see ``wait_for_iso_decimals``."""
    payments = agree_on_balance(sender, receiver, days)["payments"]
    return sum(100 * Decimal(one["amount"]) * (1 if one["pays"] == "alpha" else -1) for one in payments)


@pytest.mark.timeout(600)
def test_held_calls_a_dispute_and_balances_survive_upgrades_under_load(parties, request):
    alpha, beta = parties
    release = request.node.callspec.params["parties"]
    calls = {
        day: [Call(day, 100 + 10 * index), Call(day, 11 + index, "beta")]
        for index, day in enumerate(range(AGREED, BUSY))
    }
    overcharged, *_ = calls[DISPUTED]
    for party in parties:
        cdrs = {call: call.cdr(party.name) for of_day in calls.values() for call in of_day}
        for call in calls[HELD]:
            cdrs[call]["dst_ip" if call.sender == party.name else "src_ip"] = SPARE_TRUNK
        if party is beta:
            cdr, extra_s = cdrs[overcharged], 600
            cdr |= {name: f"{float(cdr[name]) + extra_s:.3f}" for name in ("end_time", "duration")}
        party.service.post_cdrs(list(cdrs.values()))
    wait_for_calls(parties, (AGREED, HELD), 8)
    agreed = agree_on_balance(alpha, beta, [AGREED])
    beta.run("ledgerctl", "statement", "send", "alpha", format_day(DISPUTED))
    claim = alpha.run("ledgerctl", "dispute", "open", "beta", format_day(DISPUTED), "--reason", "duration").split()[1]

    with arriving_calls(parties) as calls[BUSY]:
        upgrade(*([alpha] if release in MIXED_RELEASES else parties))
        wait_for_calls(parties, (AGREED, HELD), 8)
        assert settle(alpha, beta, SENT_BY_NEW) == owed_by_alpha(calls[SENT_BY_NEW])
        assert settle(beta, alpha, SENT_BY_OLD) == owed_by_alpha(calls[SENT_BY_OLD])
        if release in MIXED_RELEASES:
            upgrade(beta)

    for party in parties:
        party.run("ledgerctl", "trunks", "add", party.partner, SPARE_TRUNK)
        # An earlier release may stop after passing on a call, but before noting it. Its CDR then waits for this trunk.
        party.run("ledgerctl", "trunks", "add", party.name, SUBSCRIBERS)
    wait_for_calls(parties, (AGREED, BUSY), sum(map(len, calls.values())))
    beta.run("ledgerctl", "dispute", "accept", claim)
    wait_for_iso_decimals(beta, (DISPUTED, BUSY))
    (payment,) = agree_on_balance(beta, alpha, (DISPUTED, BUSY))["payments"]
    units_per_cent = 10 if payment["currency"] == "KWD" else 1
    assert cents_from_alpha([payment]) == units_per_cent * owed_by_alpha(calls[DISPUTED] + calls[HELD] + calls[BUSY])
    for party in parties:
        kept = json.loads(party.run("ledgerctl", "statement", "show", party.partner, format_day(AGREED), "--json"))
        assert (kept["digest"], kept["payments"]) == (agreed["digest"], agreed["payments"])
        assert cents_from_alpha(kept["payments"]) == owed_by_alpha(calls[AGREED])
        assert json.loads(party.run("ledgerctl", "account", party.partner, "--json"))["adjustments"] == []
    alpha.stop()
    assert check_schemas(alpha.carrier.path, release) >= {"vault", "calls-shared", "call-keys", "catalogue"}


@pytest.mark.timeout(600)
@pytest.mark.parametrize("parties", ["1.8.0"], indirect=True)
def test_a_standby_follows_an_earlier_primary_and_converts_when_it_is_promoted(parties):
    alpha, beta = parties
    calls = [Call(AGREED, 100), Call(AGREED, 11, "beta")]
    with ExitStack() as stack:
        standby = Standby(alpha, stack)
        standby.upgrade()
        for party in parties:
            party.send(calls)
        wait_for_calls(parties, (AGREED, AGREED), len(calls))
        standby.wait_for_update()
        assert not list(standby.home.rglob(FORMAT_FILE))

        standby.take_over(alpha)
        alpha.programs = None
        assert read_format(standby.home) == FORMAT_VERSION
        alpha.wait_until_running(alpha.partner)
        wait_for_calls(parties, (AGREED, AGREED), len(calls))
        assert settle(alpha, beta, AGREED) == owed_by_alpha(calls)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("parties", [LATEST_RELEASE], indirect=True)
def test_carriers_with_standbys_upgrade_and_fail_over(parties):
    """A standby follows through the upgrades, and takes over with every call and each signed balance."""
    alpha, beta = parties
    settled = [Call(AGREED, 100), Call(AGREED, 11, "beta")]
    with ExitStack() as stack:
        standbys = {party: Standby(party, stack) for party in parties}
        for party in parties:
            party.send(settled)
        with arriving_calls(parties) as calls:
            for party, standby in standbys.items():
                standby.upgrade()
                standby.wait_for_update()
                upgrade(party)
                standby.wait_for_update()
            wait_for_calls(parties, (AGREED, AGREED), len(settled))
            agreed = agree_on_balance(alpha, beta, [AGREED])
            assert cents_from_alpha(agreed["payments"]) == owed_by_alpha(settled)

            for party, standby in standbys.items():
                standby.take_over(party)

        wait_for_calls(parties, (BUSY, BUSY), len(calls))
        assert settle(beta, alpha, BUSY) == owed_by_alpha(calls)
        for party in parties:
            kept = party.run("ledgerctl", "statement", "show", party.partner, format_day(AGREED), "--json")
            assert json.loads(kept)["digest"] == agreed["digest"]
            assert party.service.get(f"/chains/{party.partner}/v1/evidence")["evidence"] == []
