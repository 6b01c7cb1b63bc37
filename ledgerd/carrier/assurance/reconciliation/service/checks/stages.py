"""Checks the calls that the service has received: whether each has reached the right account.

Source: docs/operate/service.md, "Reconciliation".
"""

import asyncio
from collections.abc import AsyncIterator, Iterator

from ledger.util.time_units import DAY_MS
from ledgerd.agent.call_counts import (
    ERASED,
    ERASED_LETTER,
    ERASED_UNDATED,
    read_counts_since,
)
from ledgerd.base.runtime.spool_gap import read_gap
from ledgerd.carrier.assurance.reconciliation.call_flow import (
    find_expired,
    find_missing_sides,
    find_moving,
)
from ledgerd.carrier.assurance.reconciliation.service.checks.facts import Facts
from ledgerd.carrier.backoffice.trunks.moves.comparison import Period
from ledgerd.carrier.backoffice.trunks.moves.completion import find_unexpected
from ledgerd.carrier.backoffice.trunks.moves.resumption import find_unfinished
from ledgerd.carrier.backoffice.trunks.moves.trunk_check import find_misrouted
from ledgerd.carrier.billing.findings import Finding
from ledgerd.carrier.installation.reconciliation import ItemKind, Size
from ledgerd.carrier.mediation.routed_calls.table import KEEP_MS
from ledgerd.carrier.mediation.router.dead_calls import calls_of
from ledgerd.carrier.mediation.router.step_size import READ_DOCUMENTS
from ledgerd.carrier.mediation.router.unjoined_calls import earliest_ms
from ledgerd.cdr.platforms.parsed_calls import PARTIAL, SourceCall


def find_unjoined_calls(facts: Facts) -> Iterator[Finding]:
    """Find the calls that wait for further documents. A complete one is sure to arrive."""
    router = facts.router
    for source in router.unjoined.find(facts.from_ms, facts.until_ms):
        is_complete = isinstance(source, SourceCall) and source.group != PARTIAL
        kind: ItemKind = "waiting" if is_complete else "incomplete"
        for call in calls_of(source, router.table, earliest_ms(source)):
            yield Finding(kind, call.partner, call.time_ms, call.time_ms + 1, call.size)


async def find_unfinished_decisions(facts: Facts) -> AsyncIterator[Finding]:
    """Find the calls to which the trunks are still being applied."""
    for finding in await asyncio.to_thread(find_unfinished, facts.service):
        yield finding


async def find_unbalanced_calls(facts: Facts) -> AsyncIterator[Finding]:
    """Find the received calls that are held, rejected, on their way, or not accounted for."""
    findings = list((await facts.read_balance()).findings)
    topics = await facts.read_topics()
    router = facts.service.router
    if router.backlog >= READ_DOCUMENTS + router.unjoined_document_count or not topics.is_routed:
        findings.append(Finding("waiting", "", 0, facts.now_ms, Size(router.backlog or 1)))
    is_delivering_older_calls = router.recent.has_call_before(facts.until_ms, facts.now_ms)
    for finding in findings:
        yield finding._replace(is_passing=False) if is_delivering_older_calls else finding


async def find_moving_calls(facts: Facts) -> AsyncIterator[Finding]:
    """Find the calls that are between two accounts."""
    balance = await facts.read_balance()
    for finding in find_moving(balance.moves, list(filter(facts.concerns, balance.findings)), facts.now_ms):
        yield finding


async def find_uncorrected_calls(facts: Facts) -> AsyncIterator[Finding]:
    """Find the calls that have reached an account before their corrected times, and have those sent now."""
    service = facts.service
    moves = await service.read_router(lambda router: router.store.moves.read_corrected(facts.from_ms, facts.until_ms))
    for move in await asyncio.to_thread(find_unexpected, dict(service.chains), moves, facts.partner):
        service.moves_due.set()
        yield Finding(
            "waiting", facts.partner, move.call.setup_ms, move.call.setup_ms + 1, Size(1, move.billed_seconds)
        )


def find_unheld_calls(facts: Facts) -> Iterator[Finding]:
    """Find the calls that may lack one side or both, although they are not held."""
    router = facts.router
    # Calls that are too old to be recorded are no task, but still stop their own periods.
    from_ms = facts.from_ms if facts.has_start else facts.now_ms - KEEP_MS
    lone = [legs for legs in router.store.single_legs.read(router.table) if legs.until_ms > from_ms]
    yield from find_missing_sides(router.store.unheld_sides.read(router.table, from_ms, facts.until_ms), lone)
    yield from find_expired(router.store.unheld_sides.expired.read(from_ms, facts.until_ms))


def find_unpaired_legs(facts: Facts) -> Iterator[Finding]:
    """Point out the single legs whose counterparts seem to be missing, although the counts of their days agree."""
    unpaired = facts.router.store.single_legs.read_unpaired(facts.router.table, facts.from_ms, facts.until_ms)
    for finding in find_missing_sides((), unpaired):
        yield finding._replace(stops_closing=False)


def find_lost_calls(facts: Facts) -> Iterator[Finding]:
    """Find one call for all that the router has lost. They may have been imported, and so be of any earlier day."""
    if (gap := read_gap(facts.router.directory)) is not None:
        yield Finding("lost", "", 0, gap.until_ms or facts.now_ms, Size(1))


async def find_erased_calls(facts: Facts) -> AsyncIterator[Finding]:
    """Find the calls that were erased before they reached an account."""
    flow = (await facts.read_balance()).flow
    outcomes = ERASED, ERASED_LETTER, ERASED_UNDATED
    counts = await facts.service.read_router(lambda router: read_counts_since(router.vault, flow.days[0], outcomes))
    counts += [count for count in flow.counts_of_chains if count.outcome == ERASED_LETTER]
    for count in counts:
        reach_ms = flow.record_window_ms + DAY_MS if count.outcome == ERASED_UNDATED else 0
        span_ms = count.day * DAY_MS - reach_ms, (count.day + 1) * DAY_MS
        yield Finding("erased", count.partner, *span_ms, Size(count.calls, count.seconds))


async def find_misrouted_calls(facts: Facts) -> AsyncIterator[Finding]:
    """Find the recorded calls that the present trunks would bill differently, unless another finding has them."""
    period = Period(facts.partner, facts.from_ms, facts.until_ms)
    for finding in await find_misrouted(facts.service, facts.findings, period, is_statement=facts.is_period):
        yield finding
