"""Finds the most calls that a change of the trunks may concern, among those that are known only by their daily counts.

They are on a chain that is stopped or closed, or were dropped from the database. If the counts were lost
too, their number is unknown.

Source: docs/operate/trunks.md, "Correct earlier calls".
"""

from collections.abc import Collection, Iterator, Mapping, Sequence

from ledger.util.time_units import DAY_MS
from ledgerd.agent.call_counts import DELIVERED, CallCount
from ledgerd.carrier.backoffice.trunks.moves.erased_calls import is_removal
from ledgerd.carrier.backoffice.trunks.moves.recorded_sides import read_dropped
from ledgerd.carrier.billing.findings import Finding
from ledgerd.carrier.installation.reconciliation import ItemKind, Size
from ledgerd.carrier.mediation.routed_calls.table import KEEP_MS
from ledgerd.carrier.mediation.router.trunk_changes import TrunkChange
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.service.chain_runner import ChainRunner


def find_unread(
    service: CarrierService,
    runners: Mapping[str, ChainRunner],
    changes: Sequence[TrunkChange],
    stopped: Collection[str],
) -> Iterator[tuple[TrunkChange, Finding]]:
    """Yield the calls for each partner that may have or lack them, with their latest change. Blocks; raises StoreError.

    runners: the chains that run. stopped: the names of those that will run again.
    """
    starts_ms = [change.from_ms for change in changes if change.takeovers or change.alterations]
    if not starts_ms:
        return
    router = service.router
    first_day = min(starts_ms) // DAY_MS
    closed = set(service.closed)
    unread = [count for runner in runners.values() for count in read_dropped(runner, first_day)]
    if not (unread or stopped or closed):
        return
    delivered = router.store.past_counts.read(first_day, DELIVERED)
    carrier = router.table.carrier
    busy_days = {(count.partner, count.day) for count in (*delivered, *unread)}
    unread += [count for count in delivered if count.chain in stopped or count.chain in closed]
    # A removal is only a notice, so it must not take the place of an earlier change that stops the closing.
    removals_first = sorted(changes, key=is_removal, reverse=True)
    for count in (count for count in unread if count.calls > 0):
        is_stopped = count.chain in stopped
        latest = dict[str, TrunkChange]()
        for change in removals_first:
            latest |= dict.fromkeys(_find_takers(change, count, carrier, is_stopped=is_stopped), change)
            if not is_stopped and _may_alter(change, count, carrier, busy_days):
                latest[count.partner] = change
        span = (count.day * DAY_MS, (count.day + 1) * DAY_MS)
        size = Size(count.calls, count.seconds)
        for partner, change in latest.items():
            kind: ItemKind = "waiting" if is_stopped else "uncomparable"
            yield change, Finding(kind, partner, *span, size, stops_closing=not is_removal(change))


def find_uncounted(service: CarrierService, changes: Sequence[TrunkChange]) -> Iterator[tuple[TrunkChange, Finding]]:
    """Yield one call for all that a partner may have or lack, among those that have neither a record nor a count."""
    lost_ms = service.router.store.past_counts.complete_since_ms
    carrier = service.router.table.carrier
    closed = {partner for chain in dict(service.closed).values() for partner in chain.partners}
    for change in changes if lost_ms else ():
        spans: list[tuple[ItemKind, str, int]] = [
            ("unstored" if each.former_partner == carrier else "uncomparable", each.partner, each.from_ms)
            for each in change.takeovers
            if each.is_likely and each.former_partner in {carrier, *closed}
        ]
        spans += [("uncomparable", each.partner, each.from_ms) for each in change.alterations if each.partner in closed]
        for kind, partner, from_ms in set(spans):
            # Until the change, so that the next statement waits if the earlier periods are closed.
            if (first_ms := max(from_ms, change.time_ms - KEEP_MS)) < lost_ms:
                calls = Finding(kind, partner, first_ms, change.time_ms, Size(1), wording="uncounted")
                yield change, calls._replace(stops_closing=not is_removal(change))


def _find_takers(change: TrunkChange, count: CallCount, carrier: str, *, is_stopped: bool) -> Iterator[str]:
    """Yield the partners that may get a side of some calls."""
    for each in change.takeovers:
        is_possible = (is_stopped or each.is_likely) and each.former_partner in {count.partner, carrier}
        if is_possible and count.may_be_within(each.from_ms, each.until_ms):
            yield each.partner


def _may_alter(change: TrunkChange, count: CallCount, carrier: str, busy_days: Collection[tuple[str, int]]) -> bool:
    """Return whether some calls may be wrong in their account. busy_days: the days with calls, by partner."""
    return any(
        each.partner == count.partner
        or (each.alters_numbers and (each.partner == carrier or (each.partner, count.day) in busy_days))
        for each in change.alterations
        if count.may_be_within(each.from_ms, each.until_ms)
    )
