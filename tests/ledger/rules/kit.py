"""Samples and helpers that several test files share."""

from typing import Any

from ledger.rules.ruleset import RuleSet, default_rule_set_pin
from ledger.transaction import Transaction, make_transaction
from tests.ledger.ledger_samples import CHAIN_ID, NOW_MS, SUBMIT_KEY

RULES = RuleSet(default_rule_set_pin("lifecycle"), carbon_basis="lifecycle", version=2)


class InPythonAlone(RuleSet):
    """The same rules without their compiled copies."""

    view_checks = property(lambda _self: None, lambda _self, _checks: None)


IN_PYTHON = InPythonAlone(default_rule_set_pin("lifecycle"), carbon_basis="lifecycle", version=2)


def sign_items(items: list[bytes], **changes: Any) -> Transaction:
    """Return a transaction of encoded items by the sample's submit key."""
    fields = {"key": SUBMIT_KEY, "member_id": "alba", "created_ms": NOW_MS, "expires_ms": NOW_MS + 3_600_000}
    return make_transaction(items, **({"chain_id": CHAIN_ID} | fields | changes))
