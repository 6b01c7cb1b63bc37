"""However often CDRs are sent, and wherever their trunks have moved since, each call is billed once."""

import sqlite3
from contextlib import closing
from datetime import timedelta

import pytest

from tests.integration.service.billing_model import NUMBERS, Agreement, Call
from tests.integration.service.whole_way_kit import TwoServices, until, until_equal
from tests.virtual.dates import START

pytestmark = pytest.mark.usefixtures("virtual_machine")

NOON = START.replace(hour=12, minute=0, second=0, microsecond=0) - timedelta(3)
DAY = NOON.date()
TRUNK = "192.0.2.1"


@pytest.fixture
def pairs(tmp_path, monkeypatch):
    """Alpha with beta and gamma. A second costs a cent."""
    with TwoServices(tmp_path, monkeypatch) as two:
        other = two.with_partner("gamma")
        other.beta.start()
        try:
            for pair in (two, other):
                pair.agree(Agreement(DAY, "UTC", 1).deck, first_day=str(DAY))
            yield two, other
        finally:
            other.beta.stop()


def forget_deliveries(alpha):
    """Leave the router's vault as release 1.2.0 wrote it."""
    alpha.stop()
    with closing(sqlite3.connect(alpha.carrier.spool / "vault" / "vault.sqlite")) as db:
        db.executescript("DROP TABLE delivered_call; DELETE FROM routing WHERE name = 'remembered since'")
    alpha.start()


def test_repeats_are_duplicates_after_an_agreement_a_move_an_upgrade_and_a_closing(pairs):
    alpha, with_gamma = (pair.alpha for pair in pairs)

    def cdr(seconds, **fields):
        return alpha.cdr(Call(f"call-{seconds}", "alpha", NOON.timestamp(), seconds, NUMBERS[0]), TRUNK, **fields)

    alpha.set_trunks([{"field": "address", "value": TRUNK}])
    alpha.send([cdr(100), cdr(100, ahead_s=0.05)])
    until_equal(alpha.outcomes, {"in_account": (1, 100), "duplicates": (1, 100)})

    pairs[0].agree(Agreement(DAY, "UTC", 2).deck, first_day=str(DAY))
    alpha.send([cdr(100, from_tag="other")])
    until_equal(alpha.outcomes, {"in_account": (1, 100), "duplicates": (2, 200)})

    alpha.set_trunks([{"field": "address", "value": "198.51.100.1"}])
    with_gamma.set_trunks([{"field": "address", "value": TRUNK}])
    alpha.send([cdr(100), cdr(100, ahead_s=0.05), cdr(100, from_tag="other"), cdr(1)])
    until_equal(alpha.outcomes, {"in_account": (2, 101), "duplicates": (5, 500)})

    forget_deliveries(alpha)
    alpha.send([cdr(100), cdr(100, ahead_s=0.05), cdr(2)])
    until_equal(alpha.outcomes, {"in_account": (3, 103), "duplicates": (7, 700)})

    alpha.command("close", pairs[0].folder / "closing", "--yes", "--chain", "beta")
    alpha.send([cdr(100), cdr(4)])
    until(lambda: alpha.request("GET", "/v1/chains")["calls"], lambda calls: calls["repeated"] == 8)
    until_equal(with_gamma.total, 7)
