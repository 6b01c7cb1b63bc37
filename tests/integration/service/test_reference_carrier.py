"""The whole way for a wholesale carrier: from its Kamailio's CDRs to statements, compared with an independent model.

For a long run, set LEDGERD_HISTORIES to a range of seeds, such as 1-200.
"""

import os
import threading
from datetime import timedelta
from decimal import Decimal
from functools import partial

import pytest
from harness.reference_carrier.installation import (
    add_partner,
    chain_path,
    declare_trunks,
    first_terms,
    read_balances,
)
from harness.reference_carrier.model import Model
from harness.reference_carrier.partners import REGION, Shape, make_partners
from harness.reference_carrier.traffic import CARRIER_ADDRESS, Traffic
from typer.testing import CliRunner

from ledgerd.base.runtime.program_version import program_version
from ledgerd.cli.verify import verify
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import TwoServices, until_equal
from tests.virtual.dates import START
from tests.virtual.real_resources import real_resources

TODAY = START.date()
FIRST_SEED, _, LAST_SEED = os.environ.get("LEDGERD_HISTORIES", "1").partition("-")


def check_accounts(alpha, partners, model):
    def read_counts(partner):
        figures = alpha.request("GET", f"{chain_path(partner)}/records/figures?carrier=alpha")["total"]
        return figures["records"], figures["answered"]

    for partner in partners:
        until_equal(partial(read_balances, alpha.request, partner), model.balances(partner))
        until_equal(partial(read_counts, partner), (model.attempts[partner], model.answered[partner]))
    until_equal(lambda: alpha.request("GET", "/v1/reconciliation")["items"], [])
    outcomes = alpha.outcomes()
    assert (outcomes.keys() - {"duplicates"}, outcomes["in_account"][0]) == ({"in_account"}, model.answered.total())


def test_partners_without_ledgerd_get_statements_that_equal_the_model(tmp_path):
    shape = Shape(today=TODAY, partners=2, days=4, prefixes=400, us_rows=60)
    partners = make_partners(shape)
    traffic, last_day = Traffic(shape, partners), TODAY - timedelta(3)
    calls = traffic.history(300)
    program_version()  # In a checkout, the first call asks git.
    with real_resources() as used, virtual_carrier(tmp_path) as alpha:
        for partner in partners:
            add_partner(alpha.request, shape, partner)
        alpha.post_cdrs(traffic.arrivals(calls))
        alpha.wait_until_idle()
        model = Model(calls)
        assert [read_balances(alpha.request, each) for each in partners] == list(map(model.balances, partners))
        alpha.restart()
        check_accounts(alpha, partners, model)
        for partner in partners:
            path, period = f"{chain_path(partner)}/settlement", f"{shape.first_day}..{last_day}"
            alpha.request("POST", f"{path}/balances", {"partner": partner.name, "period": period, "step": "send"})
            (payment,) = alpha.request("GET", f"{path}/statements/{partner.name}/{period}")["payments"]
            assert Decimal(payment["amount"]) == abs(model.balance(partner, shape.first_day, last_day)) > 0
            alpha.command("statement", "export", partner.name, period, file := tmp_path / f"{partner.name}.zip")
            assert CliRunner().invoke(verify.app, ["statement", str(file)]).exit_code == 0
    assert used == []
    assert {thread for thread, _ in alpha.machine.network.connections} == {threading.current_thread()}


@pytest.mark.parametrize("seed", range(int(FIRST_SEED), int(LAST_SEED or FIRST_SEED) + 1))
def test_every_account_equals_the_model(tmp_path, monkeypatch, virtual_machine, seed):
    shape = Shape(today=TODAY, seed=seed, partners=5, with_ledgerd=1, days=11, prefixes=2_000, us_rows=300)
    *without_ledgerd, joined = partners = make_partners(shape)
    traffic = Traffic(shape, partners)
    calls = traffic.history(3_000)
    two = TwoServices(tmp_path, monkeypatch, partner=joined.name)
    two.alpha.carrier.agent_config.write_text(f'region = "{REGION}"\n')
    with two:
        for partner in without_ledgerd:
            add_partner(two.alpha.request, shape, partner)
        # One side of these calls arrives before its trunks and agreement exist.
        two.alpha.post_cdrs(traffic.arrivals(calls[:1_000]))
        two.agree_on(first_terms(shape, joined))
        declare_trunks(two.alpha.request, joined)
        two.beta.set_trunks([{"field": "address", "value": CARRIER_ADDRESS}])
        two.alpha.post_cdrs(traffic.arrivals(calls[1_000:]))
        two.beta.post_cdrs(filter(None, (call.partners_cdr(joined) for call in calls)))
        check_accounts(two.alpha, partners, model := Model(calls))
        last_day = TODAY - timedelta(3)
        two.alpha.rebuild()
        check_accounts(two.alpha, partners, model)
        assert two.settle(two.alpha, f"{shape.first_day}..{last_day}") == -100 * model.balance(
            joined, shape.first_day, last_day
        )
    # The services connect only to each other.
    called = {port for thread, port in virtual_machine.network.connections if thread is not threading.current_thread()}
    assert called <= {int(one.carrier.settings.listen.rpartition(":")[2]) for one in two.both}
