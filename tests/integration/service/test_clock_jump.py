"""A running service whose clock jumps far ahead loses nothing, and neither does one that joins again by a snapshot."""

import base64
import shutil
import time
from contextlib import closing, contextmanager
from datetime import timedelta

import pytest

from ledgerd.base.runtime.keyfile import read_secret
from ledgerd.carrier.installation.directory import Chain
from ledgerd.doctor.findings import Level
from ledgerd.doctor.service_findings import examine_service
from ledgerd.records.vault.retention import Retention
from ledgerd.records.vault.vault import Vault
from tests.integration.service.billing_model import NUMBERS, Call
from tests.integration.service.whole_way_kit import TwoServices, until, until_equal
from tests.virtual.dates import START

DECK = "prefix,destination,rate,increment,currency\n" + "".join(f"{n},World,0.60,1/1,EUR\n" for n in range(1, 10))
BETA, GAMMA, UNASSIGNED = "192.0.2.1", "192.0.2.2", "192.0.2.3"
DAY_S = 86_400
FIRST_DAY = START.date() - timedelta(5)
AGREED_DAY = START.date() - timedelta(3)
UPKEEP_S = 20
"""Replaces the intervals of the jobs that delete by age."""


@contextmanager
def clock_ahead(machine, days):
    machine.clock.wall_ns += days * DAY_S * 10**9
    try:
        yield
    finally:
        machine.clock.wall_ns -= days * DAY_S * 10**9


def call_beta(two, name, start_s):
    for one in two.both:
        one.post_cdrs([one.cdr(Call(name, "alpha", start_s, 60, NUMBERS[0]), BETA)])


def call(alpha, address, name, start_s):
    alpha.post_cdrs([alpha.cdr(Call(name, "alpha", start_s, 60, NUMBERS[0]), address)])


@pytest.fixture
def two(virtual_machine, tmp_path, monkeypatch):
    """Yield two carriers with an agreed statement of 0.60 EUR."""
    monkeypatch.setattr("ledgerd.carrier.mediation.router.router.UPKEEP_S", UPKEEP_S)
    monkeypatch.setattr("ledgerd.agent.chain_agent.RETAIN_S", UPKEEP_S)
    with TwoServices(tmp_path, monkeypatch) as two:
        for one in two.both:
            until(lambda one=one: one.set_trunks([{"field": "address", "value": BETA}]) or True)
        two.agree(DECK, first_day=str(FIRST_DAY))
        call_beta(two, "agreed", START.timestamp() - 3 * DAY_S)
        until_equal(two.alpha.total, 60)
        assert two.settle(two.beta, AGREED_DAY) == 60
        yield two


@pytest.fixture
def alpha(two):
    """Return alpha, which also has its own account with gamma, with a monthly fee and a call, and a held call."""
    alpha = two.alpha
    deck = {"name": "rates.csv", "data": base64.b64encode(DECK.encode()).decode()}
    terms = {"their_prices": deck, "terms": {"first_day": str(FIRST_DAY)}}
    alpha.request("POST", "/v1/partners", {"partner": "gamma", "trunks": [GAMMA], **terms})
    call(alpha, GAMMA, "own", START.timestamp() - 7_200)
    call(alpha, UNASSIGNED, "held", START.timestamp() - 3_600)
    until(lambda: alpha.outcomes().get("in_account") == (2, 120))
    return alpha


def own_chain_status(alpha):
    return alpha.request("GET", "/chains/gamma-own/v1/status")


def clock_problems(alpha):
    findings = examine_service(alpha.carrier, timeout_s=30)
    return [one for one in findings if (one.check, one.about, one.level) == ("clock", "service", Level.BAD)]


def test_a_year_ahead_and_back_loses_no_call_statement_or_key(virtual_machine, two, alpha):
    fee = {"partner": "gamma", "amount": "100", "currency": "EUR", "creditor": "partner", "reference": "Rental"}
    alpha.request("POST", "/v1/books/monthly-fees", fee | {"first_month": f"{START:%Y-%m}"})
    alpha.stop()
    for chain in alpha.carrier.chains():
        with closing(Vault(chain.data / "vault", read_secret(chain.member_secret))) as vault:
            vault.erasure.set_retention(Retention(days=30))
    alpha.start()
    until_equal(alpha.total, 60)

    def kept():
        keys = {path: path.read_bytes() for name in ("keys-*", "links") for path in alpha.carrier.path.rglob(name)}
        assert len(keys) >= 4
        return (
            keys,
            alpha.carrier.books.read_bytes(),
            alpha.account().agreed,
            alpha.request("GET", "/v1/chains")["calls"]["unassigned"],
        )

    before = kept()
    with clock_ahead(virtual_machine, 365):
        time.sleep(3)
        height = own_chain_status(alpha)["head"]["height"]
        call(alpha, GAMMA, "own meanwhile", START.timestamp() - 1_800)
        call_beta(two, "meanwhile", START.timestamp() - 1_200)
        time.sleep(2 * UPKEEP_S)
        status = own_chain_status(alpha)
        assert (status["head"]["height"], status["signing"]["state"]) == (height, "clock-off")
        (problem,) = clock_problems(alpha)
        assert "confirm-clock" in problem.todo
    call(alpha, GAMMA, "own afterwards", START.timestamp() - 900)
    call_beta(two, "afterwards", START.timestamp() - 600)
    until(lambda: alpha.outcomes().get("in_account") == (6, 360))
    until_equal(alpha.total, 180)
    assert kept() == before
    assert (own_chain_status(alpha)["signing"]["state"], clock_problems(alpha)) == ("clear", [])


def test_confirmed_step_is_followed_without_a_restart(virtual_machine, two, alpha):
    """The machines were suspended for ten days."""
    two.beta.stop()
    with clock_ahead(virtual_machine, 10):
        call(alpha, GAMMA, "after the step", time.time() - 100)
        time.sleep(20)
        assert own_chain_status(alpha)["signing"]["state"] == "clock-off"
        alpha.command("confirm-clock", START.date() + timedelta(10))
        until(lambda: alpha.outcomes().get("in_account") == (3, 180))
        assert abs(own_chain_status(alpha)["now_ms"] - 1000 * time.time()) < 1000
        assert clock_problems(alpha) == []


def test_service_with_an_agreement_backfills_after_a_snapshot(two):
    beta = two.beta
    chain = Chain(beta.carrier, "alpha")
    beta.stop()
    for path in chain.data.iterdir():
        if path.name != "vault":
            shutil.rmtree(path) if path.is_dir() else path.unlink()
    chain.settings_file.write_text(f'{chain.settings_file.read_text()}\n[node]\ninitial_sync = "snapshot"\n')
    beta.start()
    until(lambda: beta.request("GET", "/chains/alpha/v1/status")["first_height"] == 1)
    until(lambda: [balance["period"] for balance in beta.settlement("/balances")] == [str(AGREED_DAY)])


@pytest.mark.parametrize("restarts", [False, True])
def test_call_that_was_signed_a_day_ahead_is_final_soon_after_the_correction(virtual_machine, two, restarts):
    """The step is too small for the service to ignore. Both carriers share the clock here, so beta is stopped."""
    alpha = two.alpha
    two.beta.stop()
    with clock_ahead(virtual_machine, 1):
        call(alpha, BETA, "meanwhile", START.timestamp() - 600)
        until(lambda: alpha.request("GET", "/chains/beta/v1/status")["pool_records"])
        if restarts:
            alpha.stop()
    if restarts:
        alpha.start()
    two.beta.start()
    until_equal(alpha.outcomes, {"in_account": (2, 120)})
    until(lambda: not alpha.request("GET", "/chains/beta/v1/status")["pool_records"])
