"""What release 1.3 left in the spool and the counts of the carrier's chain is converted at the first start."""

import subprocess
import time
from contextlib import contextmanager

from harness.earlier_releases import python_of

from ledgerd.agent.spool.spool import has_spool
from tests.integration.legs.kit import (
    ADDRESSES,
    CENTS_A_MINUTE,
    REAL_DAY,
    PresentCarrier,
    amounts_of,
    deck,
    make_calls,
)
from tests.integration.legs.test_dead_letters import FAR_S, as_outcomes, call_ending_in, letters_of
from tests.integration.service.whole_way_kit import until, until_equal
from tests.kits.unpacking import install_release
from tests.kits.waiting import WAIT_S
from tests.virtual.machine import virtual_machine

STALLING_RELEASE = """
import pathlib, sys
from ledgerd.agent.spool_processor import SpoolProcessor
from ledgerd.cli.ledgerd import main
flag, process = pathlib.Path(sys.argv.pop(1)), SpoolProcessor.process_batch
SpoolProcessor.process_batch = lambda processor: not flag.exists() and process(processor)
main()
"""
"""Leaves the calls in the spool of the carrier's chain once a file exists."""


@contextmanager
def serving_release(alpha, folder):
    python = python_of(install_release("68334170", folder / "release"))
    arguments = [folder / "stall", "serve", "--home", alpha.carrier.path, "--log-level", "error"]
    command = [python, "-P", "-c", STALLING_RELEASE, *arguments]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline()
            yield
        finally:
            process.terminate()
            process.communicate(timeout=WAIT_S)


def test_the_spool_and_the_counts_of_release_1_3_are_taken_over(tmp_path):
    alpha, calls = PresentCarrier(tmp_path, "alpha", None), make_calls(6, REAL_DAY)
    dropped, dropped_later, retried = future = [call_ending_in(serial, FAR_S) for serial in (11, 12, 13)]
    with serving_release(alpha, tmp_path):
        terms = {"first_day": time.strftime("%F", time.gmtime(calls[0].setup_s)), "cycle": "day"}
        for name, side in (("beta", "prices"), ("gamma", "their_prices")):
            partner = {"partner": name, side: deck(CENTS_A_MINUTE[name]), "trunks": [ADDRESSES[name]], "terms": terms}
            alpha.request("POST", "/v1/partners", partner)
        alpha.post_cdrs(call.cdr() for call in [*calls[:3], *future])
        until_equal(alpha.outcomes, as_outcomes({"in_account": calls[:3], "dead_letters": future}))
        alpha.run("dead", "drop", *letters_of(alpha, dropped))
    with serving_release(alpha, tmp_path / "restarted"):
        # A start removes dropped letters from the file, so that only the counts know of them.
        (tmp_path / "restarted" / "stall").touch()
        alpha.post_cdrs(call.cdr() for call in calls[2:])
        until(lambda: alpha.request("GET", "/v1/chains")["chains"][0]["backlog"] == 2 * len(calls[2:]))

    expected = {"in_account": calls, "duplicates": calls[2:3], "discarded": [dropped], "dead_letters": future[1:]}
    with virtual_machine(at_present=True) as alpha.machine:
        alpha.start()
        try:
            alpha.wait_until_idle()
            assert alpha.outcomes() == as_outcomes(expected)
            assert not has_spool(alpha.carrier.own_chain.spool)
            alpha.run("dead", "drop", *letters_of(alpha, dropped_later))
            alpha.restart(after_s=FAR_S)
            alpha.wait_until_idle()
            expected |= {"in_account": [*calls, retried], "discarded": future[:2], "dead_letters": []}
            assert alpha.outcomes() == as_outcomes(expected)
            assert alpha.close_day() == amounts_of(calls)
        finally:
            alpha.stop()
