"""Applying the trunks changes all own accounts or none, whenever the service is killed.

After each commit of a move, the directory is copied while all threads wait, which is what ``kill -9`` would leave. A
service is then started on some of these copies, or with ``LEDGERD_KILLS=all`` on each.
"""

import math
import os
import shutil
import threading
import time
from decimal import Decimal

import pytest
from typer.testing import CliRunner

from ledger.errors import StoreError
from ledgerd.carrier.billing.corrections import open_reroutings
from ledgerd.carrier.billing.journal.own_journal import OwnJournal
from ledgerd.carrier.billing.legs.writer import LegWriter
from ledgerd.carrier.mediation.duplicates.delivered_calls import DeliveredCalls
from ledgerd.carrier.mediation.routed_calls.held_calls import HeldCalls
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.trunks.open_moves import OpenMoves
from ledgerd.cli import ledgerctl
from tests.integration.legs.kit import ADDRESSES, DAY, Carrier, deck, make_calls, upload
from tests.integration.service.virtual_kit import virtual_carrier
from tests.integration.service.whole_way_kit import until

IS_WIDER = bool(os.environ.get("LEDGERD_KILLS"))
COMMITS = (
    (open_reroutings, "replace_file"),
    (open_reroutings.OpenReroutings, "finish"),
    (OpenMoves, "save"),
    (DeliveredCalls, "withdraw"),
    (HeldCalls, "reroute"),
    (Router, "_commit"),
    (OwnJournal, "append"),
    (LegWriter, "add_batch"),
)
CALLS = make_calls(2)
CORRECTED_S = 1_000
SHIFT = "+30m"
OAK_CENTS, OAK_COSTS_CENTS = 5, 2


def worth(cents, seconds=(CORRECTED_S, CALLS[1].talk_s)):
    """Return the price of the calls. cents: a minute, to a fixed line and to a mobile."""
    rates = [cents["+447" in call.called] for call in CALLS]
    return Decimal(sum(rate * math.ceil(each / 60) for rate, each in zip(rates, seconds, strict=True))) / 100


RECORDED_S = tuple(call.talk_s for call in CALLS)
GAMMA = {"gamma": -worth((3, 12), RECORDED_S)}
WITH_BETA, WITH_OAK = {"beta": worth((6, 18))} | GAMMA, {"oak": worth((OAK_CENTS, OAK_CENTS))} | GAMMA


@pytest.fixture
def alpha(tmp_path, monkeypatch):
    monkeypatch.setattr("ledgerd.carrier.billing.corrections.rerouting.RELEASED_CALLS_MAX", 1)
    with virtual_carrier(tmp_path, kind=Carrier) as carrier:
        carrier.add_partners()
        rates = {"prices": deck({"44": OAK_CENTS}), "their_prices": deck({"44": OAK_COSTS_CENTS})}
        carrier.request("POST", "/v1/partners", {"partner": "oak", "terms": {"first_day": str(DAY)}} | rates)
        carrier.deliver(CALLS, "live")
        yield carrier


def give_trunk(alpha, name, partner):
    direction = "incoming" if name == "beta" else "outgoing"
    trunk = {"partner": partner, "direction": direction, "address": [ADDRESSES[name]], "number_format": "international"}
    alpha.request("PUT", f"/v1/declared-trunks/{name}", trunk)
    alpha.advance(3)


def read_owed(alpha):
    accounts = alpha.request("GET", "/chains/alpha-own/v1/settlement/accounts")["accounts"]
    return {
        account["partner"]: Decimal(payment["amount"]) * (-1 if payment["pays"] == "alpha" else 1)
        for account in accounts
        for period in account["periods"]
        for payment in period["payments"]
        if Decimal(payment["amount"])
    }


def copy_at_each_commit(alpha, partner, expected):
    """Apply the trunks to a partner, and return the copies with the names of their last commits."""
    copies, folder = [], alpha.carrier.path.with_name("copies")

    def with_copy(commit):
        def run(*args, **options):
            result = commit(*args, **options)
            # Time passes only once all other threads wait.
            time.sleep(0.001)
            copy = shutil.copytree(alpha.carrier.path, folder / f"{len(copies)}-{threading.get_ident()}")
            copies.append((commit.__name__, copy))
            return result

        return run

    with pytest.MonkeyPatch.context() as patch:
        for owner, name in COMMITS:
            patch.setattr(owner, name, with_copy(getattr(owner, name)))
        alpha.correct(partner, "reroute")
        assert read_owed(alpha) == expected
    return copies


def check_after_each_kill(alpha, copies, expected):
    """The decision is the first commit, so the first answer of each service must have the whole move."""
    names = [name for name, _ in copies]
    assert names[0] == "replace_file"
    assert {"save", "append", "finish"} <= set(names)
    for name, copy in copies if IS_WIDER else [copies[names.index(name)] for name in ("reroute", "finish")]:
        print("Killed after", name, copy.name)
        alpha.stop()
        shutil.rmtree(alpha.carrier.path)
        copy.rename(alpha.carrier.path)
        alpha.start()
        assert until(lambda: read_owed(alpha)) == expected
        alpha.wait_until_idle()
        assert read_owed(alpha) == expected
        assert alpha.request("GET", "/v1/reconciliation")["items"] == []
        if IS_WIDER:
            alpha.audit()
    alpha.rebuild_database()
    assert read_owed(alpha) == expected
    alpha.audit()


def correct_and_shift(alpha):
    alpha.correct("beta", "correct", file=upload(f"call_id,seconds\ncall-0@example.com,{CORRECTED_S}\n"))
    alpha.advance(3)
    alpha.correct("beta", "shift", shift=SHIFT)
    give_trunk(alpha, "beta", "oak")


def test_corrected_calls_move_to_another_account(alpha):
    correct_and_shift(alpha)
    check_after_each_kill(alpha, copy_at_each_commit(alpha, "beta", WITH_OAK), WITH_OAK)


@pytest.mark.skipif(not IS_WIDER, reason="LEDGERD_KILLS is not set")
@pytest.mark.parametrize("applied_to", ["beta", "oak"])
def test_calls_move_back(alpha, applied_to):
    correct_and_shift(alpha)
    alpha.correct("beta", "reroute")
    assert read_owed(alpha) == WITH_OAK
    give_trunk(alpha, "beta", "beta")
    check_after_each_kill(alpha, copy_at_each_commit(alpha, applied_to, WITH_BETA), WITH_BETA)


@pytest.mark.skipif(not IS_WIDER, reason="LEDGERD_KILLS is not set")
def test_a_customer_becomes_the_supplier(alpha):
    give_trunk(alpha, "beta", "oak")
    alpha.correct("beta", "reroute")
    until(lambda: "oak" in read_owed(alpha))
    give_trunk(alpha, "beta", "beta")
    give_trunk(alpha, "gamma", "oak")
    alpha.correct("gamma", "reroute")
    alpha.wait_until_idle()
    expected = {"beta": worth((6, 18), RECORDED_S), "oak": -worth((OAK_COSTS_CENTS,) * 2, RECORDED_S)}
    check_after_each_kill(alpha, copy_at_each_commit(alpha, "oak", expected), expected)


def test_a_reassignment_that_fails_between_two_accounts_is_completed(alpha):
    def append_only_to_beta(journal, entry, append=OwnJournal.append):
        if journal.path.parent.name != "beta":
            raise StoreError("interrupted")
        append(journal, entry)

    give_trunk(alpha, "beta", "oak")
    words = f"correction reassign oak {DAY} --from beta --reason Trunk --chain oak-own --home {alpha.carrier.path}"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(OwnJournal, "append", append_only_to_beta)
        assert "interrupted" in str(CliRunner().invoke(ledgerctl.app, words).exception)
        assert [item["kind"] for item in alpha.request("GET", "/v1/reconciliation")["items"]] == ["waiting"]
    expected = {"oak": worth((OAK_CENTS, OAK_CENTS), RECORDED_S)} | GAMMA
    until(lambda: read_owed(alpha), lambda owed: owed == expected)
