"""The end of the settlement demonstration: an auditor checks alpha's export, and finds a price that was changed."""

import json
from decimal import Decimal
from typing import Final

import duckdb
from harness.stage import Screen, held

from demos.demo import month
from demos.demo.carriers import ServedCarrier

CHANGE: Final = Decimal("0.01")
_CTL: Final = "ledgerctl", "ledgerd.cli.ledgerctl"
_VERIFY: Final = "ledger-verify", "ledgerd.cli.verify.verify"


def show_audit(carrier: ServedCarrier, screen: Screen, transit: month.Transit) -> None:
    """Export a running carrier, and audit the export before and after a change."""
    backup, export, report = (carrier.home.with_name(name) for name in ("alpha.backup", "export", "report.json"))
    screen.title("An auditor checks alpha's chains, prices, statements and books, without keys or telephone numbers")
    carrier.run_shown(*_CTL, "backup", backup)
    carrier.run_shown(*_CTL, "audit-export", export, "--backup", backup)
    carrier.run_shown(*_VERIFY, "carrier", export, "--json", report)
    balances = {each["partner"]: Decimal(each["balance"]) for each in json.loads(report.read_bytes())["balances"]}
    owed = transit.closed(transit.customer) - month.PART_PAYMENT
    held(f"the audit finds that gamma owes {owed} EUR", balances[transit.customer.name] == owed)

    screen.title(f"The price of one call is raised by {CHANGE} EUR in the exported database")
    with duckdb.connect(export / "chains/alpha-own/settlement/calls.duckdb") as database:
        ((tx_id, index),) = database.execute("SELECT tx, index FROM leg ORDER BY price DESC LIMIT 1").fetchall()
        database.execute("UPDATE leg SET price = price + ? WHERE tx = ? AND index = ?", [CHANGE, tx_id, index])
    said = carrier.run_shown(*_VERIFY, "carrier", export, status=1)
    held("the audit names the call", f"record {tx_id}/{index}: the price does not follow from the rates" in said)
