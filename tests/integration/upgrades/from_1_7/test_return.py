"""Release 1.7.0 continues with what this one has stored, within the limits that the upgrade notes state."""

import json
import math
import shutil
import time
from contextlib import ExitStack
from decimal import Decimal

import pytest
from chaoslab.machines import Machine
from harness.earlier_releases import RELEASES
from harness.local_processes import stop_all
from harness.warm_start import run_program
from msgspec.structs import replace

from ledgerd.setup.cluster import make_cluster
from ledgerd.setup.founding import DEFAULT_PARAMETERS
from tests.integration.carrier.books.service.test_other_charges import CHECKS, Buyer
from tests.integration.carrier.statements.forgeries import unzip
from tests.integration.carrier.test_upgrade_in_turn import EARLIER_MODULES, Standby, UpgradingParty
from tests.integration.cluster.old_chain_kit import start, stop
from tests.integration.cluster_kit import Feeder, get, wall_ms
from tests.integration.legs.kit import CENTS_A_MINUTE, REAL_DAY, amounts_of, make_calls, upload
from tests.integration.release_kit import warm_programs, warm_release
from tests.integration.service.whole_way_kit import until, until_equal
from tests.integration.upgrades.upgrade_kit import EVE, EVE_CALLS, UpgradedCarrier
from tests.unpacking import install_release
from tests.waiting import WAIT_S

CALLS = make_calls(6, REAL_DAY)


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    return install_release(RELEASES["1.7.0"], tmp_path_factory.mktemp("release") / "program")


class UsersFeeder(Feeder):
    """Every second record is a user's own."""

    def __init__(self, cluster):
        super().__init__(cluster)
        self._records = (
            replace(record, call_commitment=b"user-rec" + index.to_bytes(8), energy=None) if index % 2 else record
            for index, record in enumerate(self._records)
        )


class ReturningCarrier(UpgradedCarrier, Buyer):
    """Follows the file ``cdrs``."""

    def follow_file(self):
        self.cdrs = self.inbox / "cdrs.jsonl"
        self.cdrs.touch()
        self.carrier.agent_config.write_text(
            f'[watch.pbx]\nsource = "kamailio"\nfollow = "{self.cdrs}"\nsettle_s = 0\n'
        )

    def append(self, calls):
        with self.cdrs.open("a") as file:
            file.writelines(json.dumps(call.cdr()) + "\n" for call in calls)

    def wait_for_amounts(self, calls):
        until_equal(lambda: time.sleep(0.5) or self.read_amounts(), amounts_of(calls))

    def dispute_rental(self):
        """Dispute an invoice's rental of 250.00, for which the books have a fee of 25.00."""
        # The supplier's account may get these calls after the later ones, and the invoice would be refused.
        review = f"/chains/gamma-own/v1/settlement/statements/gamma/{EVE}"
        until_equal(
            lambda: sum(Decimal(payment["amount"]) for payment in self.request("GET", review)["payments"]),
            amounts_of(EVE_CALLS)["gamma"],
        )
        self.enter("fee", "gamma", 25, "Trunk", EVE, creditor="partner")
        text = f"Invoice no. G-77\nBilling period: {EVE} to {EVE}\n"
        text += "Prefix,Description,Calls,Minutes,Rate,Amount EUR\n"
        for prefix, cents in CENTS_A_MINUTE["gamma"].items():
            if calls := [call for call in EVE_CALLS if ("+447" in call.called) == (prefix == "447")]:
                minutes = sum(math.ceil(call.talk_s / 60) for call in calls)
                text += f"{prefix},UK,{len(calls)},{minutes},{cents / 100},{minutes * cents / 100:.2f}\n"
        text += ",SIP trunk rental,,,,250.00\n"
        body = {"partner": "gamma", "kind": "invoice", "file": upload(text)}
        answers = []
        for _ in range(3):
            result = self.request("POST", CHECKS, body | {"answers": answers})
            questions = result["outcome"]["findings"]["questions"]
            answers += [question["answers"][-1]["id"] for question in questions]
            if result["check"]["disputed_charges"]:
                return result["check"]
        raise AssertionError(result)

    def list_gaps(self):
        return [item for item in self.request("GET", "/v1/reconciliation")["items"] if item["kind"] == "source_gap"]


@pytest.mark.timeout(600)
def test_a_carrier_and_its_standby_return_and_upgrade_again(program, tmp_path):
    alpha = ReturningCarrier(tmp_path, "alpha", None)
    alpha.follow_file()
    with warm_programs(program, "ledgerd.carrier.app.main", *EARLIER_MODULES) as earlier, ExitStack() as stack:
        party = UpgradingParty(alpha.carrier, stack, earlier)
        party.programs = None
        party.start()
        standby = Standby(party, stack)
        alpha.add_partners(EVE)
        party.run("ledgerctl", "trunks", "add", "alpha", "far", "--address", "192.0.2.20", "--billed-elsewhere")
        alpha.append([*EVE_CALLS, *CALLS[:2]])
        alpha.wait_for_amounts(CALLS[:2])
        alpha.enter("fee", "beta", 5, "Port", REAL_DAY, creditor="us")
        until(lambda: alpha.send_statement("beta", EVE) is None)
        check = alpha.dispute_rental()
        assert alpha.in_doubt() == "225.00"
        erasure = party.run("ledgerctl", "erase", CALLS[0].called, "--reason", "letter", status=1)
        assert ("Erased for" in erasure, f"{alpha.cdrs} has the data" in erasure) == (True, True)

        # The file is lost during an outage, which leaves a gap.
        party.stop()
        alpha.cdrs.unlink()
        alpha.append(CALLS[2:4])
        party.start()
        until(alpha.list_gaps)
        alpha.wait_for_amounts(CALLS[:4])
        balances = {partner: alpha.balance(partner) for partner in ("beta", "gamma")}
        statement = alpha.download_statement(EVE)
        party.run("ledgerctl", "backup", tmp_path / "primary.backup")
        standby.wait_for_update()
        standby.run("backup", tmp_path / "standby.backup")

        party.stop()
        party.programs = earlier
        assert "billed_elsewhere" in party.run("ledgerctl", "backup", "--check", tmp_path / "primary.backup", status=1)
        with pytest.raises(AssertionError, match="unknown field `billed_elsewhere`"):
            party.start()
        trunks = alpha.carrier.trunks
        trunks.write_text(trunks.read_text().replace("billed_elsewhere = true\n", ""))
        party.start()
        assert alpha.request("GET", "/v1/chains")["version"] == "1.7.0"
        standby.change_release(earlier)
        alpha.append(CALLS[4:5])
        alpha.wait_for_amounts(CALLS[:5])
        assert {partner: alpha.balance(partner) for partner in balances} == balances
        assert unzip(alpha.download_statement(EVE))["calls.csv"] == unzip(statement)["calls.csv"]
        assert check["id"] in [kept["id"] for kept in alpha.request("GET", CHECKS)["checks"]]
        activity = [entry["text"] for entry in alpha.request("GET", "/v1/activity")["activity"]]
        assert "Saved the trunk far, billed elsewhere" in activity
        assert "G-77" in alpha.letter(check)
        assert (alpha.list_gaps(), alpha.in_doubt()) == ([], "0.00")
        party.run("ledgerctl", "doctor")
        party.run("ledgerctl", "backup", tmp_path / "earlier.backup")
        for name in ("primary", "standby"):
            party.run("ledgerctl", "restore", tmp_path / f"{name}.backup", tmp_path / f"restored-{name}")
            party.run("ledger-verify", "carrier", tmp_path / f"{name}.backup")

        standby.take_over(party)
        alpha.continue_in(standby.home)
        alpha.append(CALLS[5:])
        alpha.wait_for_amounts(CALLS)
        until_equal(alpha.close_day, amounts_of(CALLS))
        assert alpha.count_records(CALLS[0].called) == 0

        standby.process.terminate()
        assert standby.process.wait(WAIT_S) == 0
        party.programs = None
        party.start()
        until(alpha.list_gaps)
        until_equal(alpha.in_doubt, "225.00")
        party.stop()
        alpha.audit()


def test_a_node_returns_with_users_records_once_its_table_is_deleted(program, tmp_path):
    parameters = replace(DEFAULT_PARAMETERS, slot_ms=200)
    cluster = make_cluster(tmp_path / "net", ["alpha"], genesis_time_ms=wall_ms(), parameters=parameters)
    node = Machine(cluster.nodes[0])
    feeder = UsersFeeder(cluster)

    def count_found():
        return len((get(node, "/v1/records") or {"records": []})["records"])

    def verify_export(**release):
        words = "export", tmp_path / "calls.parquet", node.url, "--genesis", cluster.genesis_file
        return run_program("ledgerd.cli.verify.verify", *words, **release).returncode

    with warm_release(program) as earlier, warm_programs(program, "ledgerd.cli.verify.verify") as programs:
        try:
            start(node)
            assert feeder.send(node, 6)
            until_equal(count_found, 6)
            done = run_program("ledgerd.cli.ledgerctl", "export", tmp_path / "calls.parquet", "--node", node.url)
            assert done.returncode == 0, done.stderr
            stop(node)

            start(node, earlier)
            until_equal(count_found, 3)
            assert (verify_export(), verify_export(source=programs)) == (0, 1)
            stop(node)
            shutil.rmtree(node.place.data / "records")
            start(node, earlier)
            until_equal(count_found, 6)
        finally:
            statuses = stop_all([node])
    assert set(statuses.values()) == {0}
