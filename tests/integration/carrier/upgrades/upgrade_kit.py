"""Has an earlier release bill some calls, and checks that this one continues with the same books."""

import os
import shutil
import signal
import subprocess
import time
import urllib.request
from contextlib import contextmanager, suppress
from datetime import timedelta
from decimal import Decimal

from harness.earlier_releases import RELEASES, python_of
from harness.warm_start import start_speaking
from typer.testing import CliRunner

from ledgerd.cli.verify import verify
from tests.integration.carrier.billing.statements.forgeries import unzip
from tests.integration.legs.kit import (
    ADDRESSES,
    CENTS_A_MINUTE,
    REAL_DAY,
    PresentCarrier,
    amounts_of,
    deck,
    make_calls,
)
from tests.integration.service.whole_way_kit import until, until_equal
from tests.kits.unpacking import install_release
from tests.kits.waiting import WAIT_S
from tests.virtual.machine import virtual_machine

CALLS = make_calls(10, REAL_DAY)
EARLIER = CALLS[:7]
"""Those that the earlier release records. It gets the first one twice, and erases the called number of the second."""
ERASED = CALLS[1]
EVE = REAL_DAY - timedelta(1)
EVE_CALLS = [call._replace(serial=call.serial + 100, setup_s=call.setup_s - 86_400) for call in CALLS[2:5]]
OUTCOMES = {
    "in_account": (2 * len(EVE_CALLS + EARLIER), 2 * sum(call.talk_s for call in EVE_CALLS + EARLIER)),
    "duplicates": (2, 2 * EARLIER[0].talk_s),
}
"""The reconciliation counts each call for both partners."""
PAID = Decimal("0.10")
BETA = "/chains/beta-own/v1/settlement"
SERVE = "ledgerd.cli.ledgerd", "serve", "--home"
POLL_S = 0.003


class UpgradedCarrier(PresentCarrier):
    """``folder`` has the earlier release's directory in ``earlier``, its backup, and the statement that it issued."""

    def work_with_release(self, release):
        self.release, self.folder = release, self.carrier.path.parent
        python = python_of(install_release(RELEASES[release], self.folder / "release"))
        command = [python, "-P", "-m", *SERVE, self.carrier.path, "--log-level", "error"]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as process:
            try:
                assert process.stdout.readline()
                self._bill_and_erase()
                backup = "backup", self.folder / "earlier.backup", "--home", self.carrier.path
                command = [python, "-P", "-m", "ledgerd.cli.ledgerctl", *backup]
                # Up to 1.6, the copy that verifies a backup has no lock, so that of another test would delete it.
                own = os.environ | {"TMPDIR": str(self.folder)}
                done = subprocess.run(command, env=own, check=False, capture_output=True, text=True, timeout=WAIT_S)
                assert done.returncode == 0, done.stdout + done.stderr
            finally:
                process.terminate()
                process.communicate(timeout=WAIT_S)
        shutil.copytree(self.carrier.path, self.folder / "earlier")

    def _bill_and_erase(self):
        terms = {"first_day": str(EVE), "cycle": "day"}
        for name, side in (("beta", "prices"), ("gamma", "their_prices")):
            partner = {"partner": name, side: deck(CENTS_A_MINUTE[name]), "trunks": [ADDRESSES[name]], "terms": terms}
            self.request("POST", "/v1/partners", partner)
        self.post_cdrs(call.cdr() for call in [*EVE_CALLS, *EARLIER, EARLIER[0]])
        until(lambda: time.sleep(1) or self.read_amounts() == amounts_of(EARLIER))
        until(lambda: self.request("POST", f"{BETA}/balances", {"partner": "beta", "period": str(EVE), "step": "send"}))
        until(lambda: self.request("GET", "/v1/payments")["periods"])
        payment = {"partner": "beta", "period": str(EVE), "date": str(REAL_DAY), "reference": "1", "amount": str(PAID)}
        self.request("POST", "/v1/payments", payment)
        (self.folder / "earlier.zip").write_bytes(self.download_statement(EVE))
        erasure = self.request("POST", "/v1/erasure-requests", {"subject": ERASED.called, "reason": "letter"})
        assert erasure["report"]["erased"]
        until_equal(self.outcomes, OUTCOMES)

    def read_amounts(self):
        reviews = {
            name: self.request("GET", f"/chains/{name}-own/v1/settlement/statements/{name}/{REAL_DAY}")
            for name in ADDRESSES
        }
        return {name: sum(Decimal(each["amount"]) for each in review["payments"]) for name, review in reviews.items()}

    def download_statement(self, day):
        headers = {"Authorization": f"Bearer {self.carrier.read_admin_token()}"}
        request = urllib.request.Request(f"{self.carrier.api_url}{BETA}/statements/beta/{day}/proof", headers=headers)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=WAIT_S) as response:
            return response.read()

    def count_records(self, number):
        return len(self.request("POST", "/chains/beta-own/v1/records/find", {"number": number})["records"])

    def reset(self):
        """Put back the directory as the earlier release left it."""
        shutil.rmtree(self.carrier.path)
        shutil.copytree(self.folder / "earlier", self.carrier.path)

    @contextmanager
    def in_own_process(self):
        """Yield the process of the service, and kill it afterwards. Its log is beside the carrier's directory."""
        with self.log.open("ab") as errors, start_speaking(*SERVE, self.carrier.path, log=errors) as process:
            try:
                yield process
            finally:
                process.kill()

    @property
    def log(self):
        return self.carrier.path.with_suffix(".log")

    def kill_at_change_of(self, pattern):
        """Start the service, and kill it as soon as a file that matches a pattern appears or changes."""

        def read_state():
            with suppress(FileNotFoundError):
                return {path: path.stat().st_mtime_ns for path in self.carrier.path.glob(pattern)}

        before, deadline_s = read_state(), time.monotonic() + WAIT_S
        with self.in_own_process() as process:
            while (state := read_state()) in (before, {}):
                assert time.monotonic() < deadline_s, (state, self.log.read_text())
                time.sleep(POLL_S)
        assert process.returncode == -signal.SIGKILL, self.log.read_text()

    @contextmanager
    def on_virtual_time(self):
        with virtual_machine(at_present=True) as self.machine:
            try:
                yield
            finally:
                self.stop()

    def wait_until_upgraded(self):
        until_equal(lambda: [chain.name for chain in self.carrier.chains()], ["alpha-own"])
        self.wait_until_idle()

    def check_books(self):
        """Compare with the earlier release, resend all its CDRs with some new ones, and close the day."""
        assert self.read_amounts() == amounts_of(EARLIER)
        assert (outcomes := self.outcomes()) == OUTCOMES, outcomes
        (period,) = self.request("GET", "/v1/payments")["periods"]
        assert Decimal(period["outstanding"]) == amounts_of(EVE_CALLS)["beta"] - PAID
        earlier = unzip((self.folder / "earlier.zip").read_bytes())
        assert unzip(self.download_statement(EVE))["calls.csv"] == earlier["calls.csv"]

        self.deliver([*EVE_CALLS, *CALLS], "live")
        assert [self.count_records(call.called) for call in (ERASED, EARLIER[0], CALLS[-1])] == [0, 1, 1]
        assert self.close_day() == amounts_of(CALLS)
        (self.folder / "genesis.json").write_bytes(earlier["genesis.json"])
        (self.folder / "next.zip").write_bytes(self.download_statement(REAL_DAY))
        files = f"--genesis {self.folder}/genesis.json --earlier {self.folder}/earlier.zip"
        result = CliRunner().invoke(verify.app, f"statement {self.folder}/next.zip {files}")
        assert result.exit_code == 0, result.output
