"""Asks a carrier's service from when an agreement should apply. A standalone node has no such service.

Source: docs/operate/service.md, "Reconciliation".
"""

import msgspec

from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.carrier.settlement.messages.settlement_client import SettlementClient


def oldest_held_ms(settlement: SettlementClient, partner: str) -> int | None:
    """Return when the oldest call began that waits for an agreement with a partner; None if none does, or one exists.

    Without such a call, it is the oldest on an unassigned trunk, which may turn out to be the partner's. If an account
    based on our records alone has the partner's calls so far, it is a time on the first day that this account leaves.
    """
    entry = settlement.agreement_with(partner)
    if entry is not None and entry.last_day is None:
        return None
    items = settlement.read_open_items(partner)
    if entry is None and not settlement.is_standalone and (free_ms := _after_own_account(settlement, partner)):
        return free_ms
    for kind in ("no_agreement", "unassigned") if entry is None else ("no_agreement",):
        if times_ms := [item.first_ms for item in items if item.kind == kind]:
            return min(times_ms)
    return None


def _after_own_account(settlement: SettlementClient, partner: str) -> int | None:
    body = msgspec.json.encode({"partner": partner, "from_ms": None})
    state = settlement.signer.clients[0].post("/v1/reconciliation/handover", body, content_type="application/json")
    return (state["from_ms"] or now_ms() + DAY_MS) if state.get("has_own_account") else None
