"""A call goes to the partner that had its trunk at its setup, whenever its CDR arrives."""

import shlex
from datetime import timedelta, timezone

import pytest

from tests.integration.carrier.backoffice.trunks.transit_kit import NOON, PARTNERS, Transit, cdr, model, transit_carrier
from tests.integration.documented_commands import blocks_of
from tests.integration.service.whole_way_kit import RefusedError

CUSTOMER, SUPPLIER = "192.0.2.1", "192.0.2.2"
HOUR_S = 3_600


def at(seconds):
    """Return the time some seconds after noon, in a zone other than UTC."""
    return (NOON + timedelta(seconds=seconds)).astimezone(timezone(timedelta(hours=2))).isoformat()


def send(alpha, setups_s):
    """Send calls that are set up at some seconds after noon. Each lasts 100 seconds."""
    alpha.post_cdrs(
        cdr(round(after_s * 1_000) % 997, 100, after_s=after_s, src_ip=CUSTOMER, dst_ip=SUPPLIER)
        for after_s in setups_s
    )


def expected(setups_s, customers, suppliers):
    """Return the model's amounts. customers, suppliers: by the second from which each has the trunk."""

    def holder(history, after_s):
        return history[max(since_s for since_s in history if since_s <= after_s)]

    return model(Transit(holder(customers, after_s), holder(suppliers, after_s), 100) for after_s in setups_s)


def test_late_calls_go_to_the_partner_that_had_the_trunk(tmp_path):
    with transit_carrier(tmp_path) as alpha:
        alpha.command("trunks", "add", "beta", "beta-in", "--direction", "incoming", "--address", CUSTOMER)
        alpha.command("trunks", "add", "delta", SUPPLIER)
        alpha.wait_until_idle()
        send(alpha, early := [10, HOUR_S + 10, 2 * HOUR_S + 10])
        assert alpha.cents() == expected(early, {0: "beta"}, {0: "delta"})

        (block,) = (each for each in blocks_of("docs/operate/trunks.md") if each.section == "Transfer a trunk")
        *words, _ = shlex.split("".join(block.commands))[1:]
        assert "correction reroute" in alpha.command(*words, at(HOUR_S))
        alpha.request("POST", "/v1/trunk-transfers", {"trunk": SUPPLIER, "partner": "omega", "since": at(2 * HOUR_S)})
        customers, suppliers = {0: "beta", HOUR_S: "gamma"}, {0: "delta", 2 * HOUR_S: "omega"}
        alpha.restart()
        # Two of these are still in progress when a trunk changes hands.
        send(alpha, late := [300, HOUR_S - 0.001, HOUR_S, 2 * HOUR_S - 30, 2 * HOUR_S + 300])
        recorded, arrived = expected(early, {0: "beta"}, {0: "delta"}), expected(late, customers, suppliers)
        assert alpha.cents() == {partner: recorded[partner] + arrived[partner] for partner in PARTNERS}
        assert alpha.stopped() == set(PARTNERS)

        assert [alpha.apply_trunks(partner)["withdrawn"] for partner in PARTNERS] == [2, 0, 1, 0]
        send(alpha, calls := early + late)
        assert (alpha.cents(), alpha.stopped()) == (expected(calls, customers, suppliers), set())
        assert alpha.request("GET", "/v1/reconciliation")["unmatched_trunks"] == []

        # One time was wrong, and the other trunk was gamma's all along.
        alpha.command("trunks", "transfer", "omega", SUPPLIER, "--since", at(2 * HOUR_S + 60))
        undated = {"partner": "gamma", "direction": "incoming", "address": [CUSTOMER]}
        with pytest.raises(RefusedError, match="dates that do not overlap"):
            alpha.request("PUT", "/v1/declared-trunks/gamma", undated)
        alpha.command("trunks", "remove", "beta", "beta-in")
        alpha.request("PUT", "/v1/declared-trunks/gamma", undated)
        alpha.wait_until_idle()
        for partner in PARTNERS:
            alpha.apply_trunks(partner)
        assert alpha.cents() == expected(calls, {0: "gamma"}, {0: "delta", 2 * HOUR_S + 60: "omega"})
        assert alpha.stopped() == set()
