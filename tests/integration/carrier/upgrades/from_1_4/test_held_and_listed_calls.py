"""The calls that the statistics of release 1.4 held or listed can still be decided."""

import sqlite3
import subprocess
import time
from contextlib import closing, contextmanager

from harness.earlier_releases import RELEASES, python_of

from ledgerd.carrier.mediation.routed_calls.table_list import TABLES
from ledgerd.carrier.upgrades.from_1_4.router_tables import DROPPED_TABLES
from tests.integration.legs.kit import ADDRESSES, CENTS_A_MINUTE, REAL_DAY, PresentCarrier, amounts_of, deck, make_calls
from tests.integration.service.whole_way_kit import until
from tests.kits.unpacking import install_release
from tests.kits.waiting import WAIT_S
from tests.virtual.machine import virtual_machine


@contextmanager
def serving_release(alpha, folder):
    python = python_of(install_release(RELEASES["1.4.0"], folder / "release"))
    command = [python, "-P", "-m", "ledgerd.cli.ledgerd", "serve", "--home", alpha.carrier.path, "--log-level", "error"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline()
            yield
        finally:
            process.terminate()
            process.communicate(timeout=WAIT_S)


def rejected_groups(alpha):
    return alpha.request("GET", "/v1/rejected-calls")["groups"]


def table_names(alpha):
    with closing(sqlite3.connect(alpha.carrier.spool / "vault" / "vault.sqlite")) as db:
        return {name for (name,) in db.execute("SELECT name FROM sqlite_master WHERE type = 'table'")}


def test_held_calls_are_recorded_and_listed_ones_dismissed(tmp_path):
    alpha = PresentCarrier(tmp_path, "alpha", None)
    calls = make_calls(6, REAL_DAY)
    second_lines = [call.cdr() | {"call_id": f"second-{call.serial}@example.com"} for call in calls]
    with serving_release(alpha, tmp_path):
        terms = {"first_day": str(REAL_DAY), "cycle": "day"}
        for name, side in (("beta", "prices"), ("gamma", "their_prices")):
            partner = {"partner": name, side: deck(CENTS_A_MINUTE[name]), "trunks": [ADDRESSES[name]], "terms": terms}
            alpha.request("POST", "/v1/partners", partner)
        # The first pair is recorded before the others make the release suspect two servers.
        alpha.post_cdrs([calls[0].cdr(), second_lines[0]])
        until(lambda: time.sleep(0.5) or alpha.request("GET", "/v1/chains")["calls"]["delivered"] == 2)
        alpha.post_cdrs([*(call.cdr() for call in calls[1:]), *second_lines[1:]])
        until(lambda: time.sleep(0.5) or len(rejected_groups(alpha)) == 2)
    assert set(DROPPED_TABLES) <= table_names(alpha)

    with virtual_machine(at_present=True) as alpha.machine:
        alpha.start()
        try:
            for group in rejected_groups(alpha):
                action = "dismiss" if group["recorded"] else "record"
                decision = {"action": action, "cause": group["cause"], "last_ms": group["last_ms"]}
                alpha.request("POST", "/v1/rejected-calls", decision)
            until(lambda: not rejected_groups(alpha))
            assert until(alpha.close_day) == amounts_of(calls + calls)
        finally:
            alpha.stop()
    names = table_names(alpha)
    assert names.isdisjoint(DROPPED_TABLES)
    assert names >= {table.name for table in TABLES}
