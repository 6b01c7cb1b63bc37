"""Real nodes whose members add trunks, post CDRs, and compare them."""

import re

from harness.interconnect_calls import NETWORKS, address_of, media_fields
from typer.testing import CliRunner

from ledger.errors import LedgerError
from ledger.util.time_units import DAY_MS, HOUR_MS, MINUTE_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.cli import ledgerctl
from ledgerd.governance.levels.tally import date_of
from tests.kits.waiting import wait_until

KAMAILIO = "/v1/ingest/kamailio"
START_MS = (now_ms() // HOUR_MS - 2) * HOUR_MS + 10 * MINUTE_MS
"""The calls of a test are within one past hour."""
DAY = date_of(START_MS // DAY_MS)


def ctl(node, *words, status=0):
    """Run ``ledgerctl`` in a node's directory, and return what it prints. A status of None accepts any."""
    result = CliRunner().invoke(ledgerctl.app, [*words, "--home", str(node.place.home)])
    assert status in (None, result.exit_code), (result.output, result.exception)
    return result.output + (result.exception.sentence() if isinstance(result.exception, LedgerError) else "")


def govern(node, *words):
    """Run a command of ``ledgerctl`` with a member's governance key, and return what it prints."""
    at_node = {"LEDGERCTL_URL": node.place.url, "LEDGERCTL_TOKEN": node.place.token}
    key = ["--governance-key", str(node.place.home / "govern.pem")]
    result = CliRunner().invoke(ledgerctl.app, [*words, *key], env=at_node)
    assert result.exit_code == 0, (result.output, result.exception)
    return result.output


def adopt_mos_level(proposer, *approvers):
    proposed = govern(proposer, "level", "propose", "good-calls", "mos < 3.6", "--max", "1%", "--after-days", "0")
    decision = re.search(r"ledgerctl approve (\w+)", proposed)[1]
    for node in approvers:
        wait_until("the proposal", lambda node=node: decision in str(node.client.get("/v1/governance")))
        govern(node, "approve", decision)
    wait_until("the level", lambda: proposer.client.get("/v1/governance")["levels"])


def wait_for_setup(*nodes):
    for node in nodes:
        wait_until(
            f"{node.name} to know its partners' trunks",
            lambda node=node: not any(node.client.get("/v1/pair-trunks")["advice"].values()),
        )


def add_trunks(one, other, *options):
    for node, partner in ((one, other), (other, one)):
        ctl(node, "trunks", "add", partner.name, NETWORKS[partner.name], *options)
    wait_for_setup(one, other)


def cdr(number, came_from="", went_to="", *, talk_s=60, **fields):
    setup_s = START_MS / 1000 + 20.123 * number
    return {
        "call_id": f"call-{number}",
        "from_tag": "1",
        "from": "sip:+442079460101@a.example",
        "to": f"sip:+49309018{number:02}@b.example",
        "src_ip": address_of(came_from),
        "dst_ip": address_of(went_to),
        "sip_code": "200",
        "setup_time": f"{setup_s:.3f}",
        "start_time": f"{setup_s + 1:.3f}",
        "end_time": f"{setup_s + 1 + talk_s:.3f}",
        **media_fields(1000 * talk_s),
        **fields,
    }


def post(node, cdrs, *observers):
    """Post CDRs, and wait until they are final at the node and at some others."""
    results = node.client.submit(cdrs, path=KAMAILIO)
    assert all(result.tx_id for result in results), results
    node.client.wait_for_all(results)
    height = node.client.get("/v1/head")["final"]["height"]
    for other in observers:
        wait_until("the block", lambda other=other: other.client.get("/v1/head")["final"]["height"] >= height)
    return results


def record_example_calls(alpha, beta):
    """Record a good call, a longer one, one with loss at beta's side, and one at each member alone."""
    loss = media_fields(60_000, loss_percent=10)
    post(alpha, [cdr(1, "", "beta"), cdr(2, "beta"), cdr(3, "", "beta", **loss), cdr(4, "", "beta"), cdr(9, "beta")])
    ours = [cdr(1, "alpha"), cdr(2, "", "alpha", talk_s=70), cdr(3, "alpha", **loss), cdr(6, "alpha", talk_s=9)]
    post(beta, [*ours, cdr(9, "", "alpha"), cdr(10)], alpha)


def counts_of(node, partner):
    (summary,) = node.client.pairs(partner, from_=DAY)["partners"]
    return {name: count for name, count in summary["counts"].items() if count and isinstance(count, int)}
