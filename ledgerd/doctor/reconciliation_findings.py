"""The findings about calls that a carrier's service received, and that have not reached an account.

Source: docs/operate/service.md, "Reconciliation".
"""

from collections.abc import Iterator

import msgspec

from ledger.errors import LedgerError
from ledgerd.carrier.billing.finding_kinds import Trait, has_trait
from ledgerd.carrier.installation.reconciliation import Reconciliation
from ledgerd.carrier.installation.service_status import ServiceStatus
from ledgerd.doctor.findings import DoctorFinding, bad, good, warn
from ledgerd.remote import Client


def examine_reconciliation(client: Client, status: ServiceStatus) -> list[DoctorFinding]:
    """Return the findings about a service's reconciliation."""
    try:
        found = msgspec.convert(client.get("/v1/reconciliation"), Reconciliation)
    except (LedgerError, msgspec.ValidationError) as error:
        return [warn("billing", "calls", f"cannot be reconciled: {error}", "Retry, and check the service log")]
    return list(findings_of_reconciliation(found, status))


def findings_of_reconciliation(found: Reconciliation, status: ServiceStatus) -> Iterator[DoctorFinding]:
    """Yield a finding for each open item and unmatched trunk, and one with the sum."""
    for item in found.items:
        # Held calls have a finding with their expiry, and calls that are on their way need none.
        is_on_its_way = item.kind == "waiting" and item.percent_done is None
        is_about_source = has_trait(item.kind, Trait.SEEN_BY_AGENT)
        if is_on_its_way or is_about_source or (item.kind == "no_agreement" and item.partner in status.waiting):
            continue
        worth = "" if item.worth is None else f", worth about {item.worth.amount} {item.worth.currency}"
        level = bad if has_trait(item.kind, Trait.FAULT) and item.size.calls > 0 else warn
        todo = f"{item.remedy}: {item.command}" if item.command else item.remedy
        yield level("billing", item.partner or "calls", item.text + worth, todo)
    for each in found.unmatched_trunks:
        todo = "Compare it with ledgerctl trunks list, and remove it if it is not in use"
        yield warn("billing", each.partner, f"no call has matched the trunk {each.trunk}", todo)
    terms = found.totals()
    if received := terms.pop("received"):
        parts = " + ".join(f"{size.calls:,} {name.replace('_', ' ')}" for name, size in terms.items() if size.calls)
        yield good("billing", "calls", f"{received} answered in the last 35 days = {parts}")
