"""Finds the calls that were erased before they reached an account. They stop the closing of their periods.

It also finds the erased calls whose copies may no longer be recognised.

Source: docs/operate/privacy.md, "Erase personal data".
"""

from __future__ import annotations

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.installation.reconciliation import Size, UnrecognisedCalls
from ledgerd.carrier.reconciliation.call_flow import CallFlow
from ledgerd.carrier.reconciliation.findings import Finding
from ledgerd.carrier.router.router import Router
from ledgerd.intake.agent.call_counts import ERASED, ERASED_LETTER, ERASED_UNDATED, read_counts_since
from ledgerd.rating.periods import format_day


def find_erased(flow: CallFlow, window_ms: int, router: Router) -> list[Finding]:
    """Return the erased calls that may be of the days of ``flow``. Blocks; raises StoreError.

    window_ms: the longest time after its end for which a chain accepts a call.
    """
    counts = read_counts_since(router.vault, flow.days[0], (ERASED, ERASED_LETTER, ERASED_UNDATED))
    counts += [count for count in flow.counts_of_chains if count.outcome == ERASED_LETTER]
    return [
        Finding(
            kind="erased",
            partner=count.partner,
            from_ms=count.day * DAY_MS - (window_ms + DAY_MS if count.outcome == ERASED_UNDATED else 0),
            until_ms=(count.day + 1) * DAY_MS,
            size=Size(count.calls, count.seconds),
        )
        for count in counts
    ]


def find_unrecognised(partner: str, router: Router) -> list[UnrecognisedCalls] | None:
    """Return the erased calls without a fingerprint; None while they are being found. Blocks; raises StoreError.

    partner: empty for all.
    """
    vaults = router.earlier.vaults
    if vaults.unread:
        return None
    return [
        UnrecognisedCalls(
            partner=count.partner,
            size=Size(count.calls, count.seconds),
            first_day=format_day(count.first_setup_ms // DAY_MS),
            last_day=format_day(count.last_setup_ms // DAY_MS),
        )
        for count in vaults.erased.count()
        if partner in {"", count.partner}
    ]
