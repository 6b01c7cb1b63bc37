"""Finds where the calls of a carrier's service are, for statements, the start page, the doctor and metrics.

Source: docs/operate/service.md, "Reconciliation".
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Annotated, Final

import msgspec

from ledger.errors import FieldError
from ledger.util.time_units import DAY_MS
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.spool_gap import read_gap
from ledgerd.carrier.installation.reconciliation import ItemKind, Reconciliation, Size, UnmatchedTrunk
from ledgerd.carrier.partners.service.rate_review.rated_numbers import as_open_item, find_calls_in_doubt
from ledgerd.carrier.reconciliation.call_flow import (
    PASSING_MS,
    SYNC_WAIT_S,
    CallFlow,
    ChainCalls,
    balance_calls,
    find_expired,
    find_missing_sides,
    find_moving,
)
from ledgerd.carrier.reconciliation.dead_calls import calls_of
from ledgerd.carrier.reconciliation.findings import Finding
from ledgerd.carrier.reconciliation.open_items import make_open_items
from ledgerd.carrier.reconciliation.service.erased_calls import find_erased, find_unrecognised
from ledgerd.carrier.routed_calls.table import HOLD_MS, KEEP_MS
from ledgerd.carrier.router.local_workers import READ_DOCUMENTS
from ledgerd.carrier.router.router import Router
from ledgerd.carrier.router.unjoined_calls import earliest_ms
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.service.chain_counts import count_chain
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.carrier.service.partner_rates import list_tariffs
from ledgerd.carrier.sources.gaps.empty_hours import COMPARED_DAYS
from ledgerd.carrier.sources.service.assumed_terms import find_deck_questions
from ledgerd.carrier.sources.service.checks.later_comparison import compare_waiting_charges
from ledgerd.carrier.sources.service.file_questions import find_file_questions
from ledgerd.carrier.sources.service.gap_questions import GapQuestions
from ledgerd.carrier.sources.service.late_starts import check_late_starts, read_terms
from ledgerd.carrier.sources.service.review_questions import find_questioned_calls
from ledgerd.carrier.sources.service.source_facts import SourceFacts
from ledgerd.carrier.sources.service.source_questions import (
    ESTIMATED,
    Question,
    SourceQuestions,
    estimate_for,
    find_unread,
)
from ledgerd.carrier.statements.own_calls import OwnCalls
from ledgerd.carrier.trunks.open_moves import MoveGroup
from ledgerd.carrier.trunks.service.moves.completion import find_unexpected
from ledgerd.carrier.trunks.service.moves.resumption import find_unfinished
from ledgerd.carrier.trunks.service.moves.trunk_check import find_misrouted
from ledgerd.carrier.trunks.trunks_file import format_trunk
from ledgerd.carrier.workers.open_items import find_missing_messages
from ledgerd.intake.agent.call_counts import CallCount, read_call_counts
from ledgerd.intake.cdr.platforms.base import TIME_MS_MAX
from ledgerd.intake.cdr.platforms.leg_direction import INCOMING, OUTGOING
from ledgerd.intake.cdr.platforms.parsed_calls import PARTIAL, SourceCall
from ledgerd.rating.periods import Days

DAYS_MAX: Final = 62
_UNKNOWN_SIDES: Final = {"no_customer": INCOMING, "no_supplier": OUTGOING}
_Time = Annotated[int, msgspec.Meta(ge=0, le=TIME_MS_MAX)]


class Scope(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Which calls to reconcile: those with a partner that were set up within a span of time."""

    partner: str = ""
    from_ms: _Time | None = None
    """None: the days for which calls are held, and all older calls that are still held or dead letters."""
    until_ms: _Time | None = None


async def reconcile(service: CarrierService, scope: Scope = Scope()) -> Reconciliation:  # noqa: B008 - immutable
    """Return where the received calls are. Raises LedgerError.

    The days are whole days in UTC, with the calls of all partners. The items are those that may be within ``scope``.
    """
    time_ms = now_ms()
    from_ms, until_ms = scope.from_ms or 0, scope.until_ms or time_ms + DAY_MS
    days = (time_ms - HOLD_MS if scope.from_ms is None else from_ms) // DAY_MS, (until_ms - 1) // DAY_MS
    if days[1] - days[0] > DAYS_MAX:
        raise FieldError("the span is too long", where="until_ms", expected=f"at most {DAYS_MAX} days after from_ms")
    # A command may have just changed the trunks.
    await service.apply_trunks()
    # The stages are read in the order in which calls pass them, so that none is missed between two.
    unread, workers = await find_unread(service), service.intake.workers
    # Only what concerns one account, such as a statement, is worth waiting for the brokers and the router.
    read = await workers.check_topics() if scope.partner else workers.recent_check()
    is_period = bool(scope.partner) and scope.from_ms is not None
    unjoined = await service.read_router(partial(_find_unjoined, from_ms, until_ms)) if is_period else []
    unfinished = await asyncio.to_thread(find_unfinished, service)
    moves = await _count_moves(service, scope.partner, days[0] * DAY_MS, until_ms)
    before = set(await service.read_router(lambda router: read_call_counts(router.vault, *days)))
    runners = [runner for name, runner in service.chains.items() if name not in service.closed]
    chains = await asyncio.gather(*(count_chain(runner, days) for runner in runners))
    chains += [former for pair in zip(runners, chains, strict=True) for former in _count_former_chains(*pair, days)]
    flow = await service.read_router(partial(_read_flow, service, runners, days, from_ms // DAY_MS))
    closed_partners = {partner for chain in service.closed.values() for partner in chain.partners}
    changing = (set(flow.router) - before) | {count for count in flow.closed_letters if count.changed_ms >= time_ms}
    flow = flow._replace(chains=chains, changing=changing, closed_partners=closed_partners)
    window_ms = max(service.record_windows().values(), default=HOLD_MS)
    rows, missing = balance_calls(flow._replace(record_window_ms=window_ms))
    if (router := service.router).backlog >= READ_DOCUMENTS + router.unjoined_document_count or not read.is_routed:
        missing.append(Finding("waiting", "", 0, time_ms, Size(router.backlog or 1)))
    if router.recent.has_call_before(until_ms, time_ms):
        missing = [calls._replace(is_passing=False) for calls in missing]
    missing = [calls for calls in missing if _is_within(calls, scope.partner, from_ms, until_ms)]
    doubts = [*find_moving(moves, missing, time_ms), *unfinished, *unjoined]
    doubts += await _review_calls(service, until_ms) if is_period else []
    doubts += await service.read_router(_find_recorded_copies)
    doubts += await service.read_router(find_questioned_calls)
    # Calls that are too old to be recorded are no task, but still stop their own periods.
    first_ms = time_ms - KEEP_MS if scope.from_ms is None else from_ms
    doubts += await service.read_router(partial(_find_unheld, first_ms, until_ms))
    at_sources, notices = await service.read_router(partial(_find_at_sources, service, unread, scope, days, chains))
    doubts += at_sources
    if is_period:
        doubts += await _find_uncorrected(service, scope.partner, from_ms, until_ms)
        doubts += await service.read_router(_find_lost)
        doubts += await service.read_router(partial(find_erased, flow, window_ms))
        doubts += await service.read_router(partial(_find_unpaired, from_ms, until_ms))
    doubts += await find_misrouted(service, [*missing, *doubts], is_period=is_period)
    missing += [calls for calls in doubts if _is_within(calls, scope.partner, from_ms, until_ms)]
    if scope.partner and any(calls.other_partner for calls in missing):
        missing = await asyncio.to_thread(_without_impossible_sides, service, scope.partner, missing)
    priced = await _read_priced(runners, chains, scope.partner, days, missing)
    followers = filter(None, (runner.settlement.follower for runner in runners))
    zones = {partner: zone for follower in followers for partner, zone in follower.billing_zones().items()}
    own_until_ms = {name: each.handovers.get(name, TIME_MS_MAX) for each in runners for name in each.listings}
    ported = await asyncio.to_thread(find_calls_in_doubt, runners, scope.partner, from_ms, until_ms)
    return Reconciliation(
        days=rows,
        items=[
            *(item for topic in read.topics for item in find_missing_messages(topic)),
            *make_open_items(missing, priced, service.carrier.name, zones, own_until_ms),
            *map(as_open_item, ported),
        ],
        topics=read.topics,
        unrecognised=await service.read_router(partial(find_unrecognised, scope.partner)),
        unmatched_trunks=await service.read_router(partial(_find_unmatched_trunks, scope.partner)),
        notices=notices,
    )


def _find_unmatched_trunks(partner: str, router: Router) -> list[UnmatchedTrunk]:
    """Return the trunks that no recent call has matched. partner: empty for all."""
    assigned = [(name, format_trunk(trunk)) for name, trunk in router.unmatched_trunks()]
    trunks = [*assigned, *router.unmatched_declared_trunks()]
    return [UnmatchedTrunk(name, trunk) for name, trunk in trunks if partner in {"", name}]


async def _count_moves(service: CarrierService, partner: str, from_ms: int, until_ms: int) -> list[MoveGroup]:
    """Return the open moves, after giving the new ones and those of a partner a chance to complete."""

    def count(router: Router) -> list[MoveGroup]:
        return router.moves.count(from_ms, until_ms)

    groups = await service.read_router(count)
    if not any(group.partner == partner or now_ms() - group.began_ms < PASSING_MS for group in groups):
        return groups
    service.moves_due.set()
    with suppress(TimeoutError):
        async with asyncio.timeout(SYNC_WAIT_S):
            await service.moves_checked.wait()
    return await service.read_router(count)


async def _find_uncorrected(service: CarrierService, partner: str, from_ms: int, until_ms: int) -> list[Finding]:
    """Return the calls that have reached an account before their corrected times, and have those sent now."""
    moves = await service.read_router(lambda router: router.moves.read_corrected(from_ms, until_ms))
    if unexpected := await asyncio.to_thread(find_unexpected, dict(service.chains), moves, partner):
        service.moves_due.set()
    return [
        Finding("waiting", partner, move.call.setup_ms, move.call.setup_ms + 1, Size(1, move.billed_seconds))
        for move in unexpected
    ]


async def _review_calls(service: CarrierService, until_ms: int) -> list[Finding]:
    """Have the calls before a time reviewed for copies; return an item if that is not finished."""

    def review(router: Router) -> bool:
        vaults = router.earlier.vaults
        # A chain that does not run must not stop the statements of all others.
        is_remembering = any(vault.opened for chain, vault in vaults.by_chain.items() if chain in vaults.unread)
        return not is_remembering and router.review.complete(until_ms, router.table.leg)

    if await service.read_router(review):
        return []
    service.router.hurry()
    return [Finding("waiting", "", 0, until_ms, Size(1), wording="comparing_calls")]


def _find_recorded_copies(router: Router) -> list[Finding]:
    """Return the calls that were recorded before they became possible duplicates, or may still become so. Blocks."""
    delivered = router.earlier.delivered
    waiting = Finding("waiting", "", 0, now_ms(), Size(1), wording="comparing_calls")
    uncompared = [waiting] if delivered.overlaps.look_backs() else []
    return uncompared + [
        Finding("recorded_twice", copy.partner, copy.setup_ms, copy.setup_ms + 1, Size(1, copy.seconds))
        for copy in delivered.copies.read()
    ]


def _find_unheld(from_ms: int, until_ms: int, router: Router) -> list[Finding]:
    """Return the calls that may lack one side or both, although they are not held. Blocks."""
    table = router.table
    lone = [legs for legs in router.single_legs.read(table) if legs.until_ms > from_ms]
    return [
        *find_missing_sides(router.unheld_sides.read(table, from_ms, until_ms), lone),
        *find_expired(router.unheld_sides.expired.read(from_ms, until_ms)),
    ]


def _find_unpaired(from_ms: int, until_ms: int, router: Router) -> list[Finding]:
    """Return the single legs whose counterparts are missing, although the counts of their days agree. Blocks."""
    return list(find_missing_sides((), router.single_legs.read_unpaired(router.table, from_ms, until_ms)))


def _find_lost(router: Router) -> list[Finding]:
    """Return one call for all that the router has lost. They may have been imported, and so be of any earlier day."""
    gap = read_gap(router.directory)
    return [] if gap is None else [Finding("lost", "", 0, gap.until_ms or now_ms(), Size(1))]


def _find_unjoined(from_ms: int, until_ms: int, router: Router) -> list[Finding]:
    """Return the calls that wait for further documents. A complete one is sure to arrive. Blocks."""
    missing = []
    for source in router.unjoined.find(from_ms, until_ms):
        is_complete = isinstance(source, SourceCall) and source.group != PARTIAL
        kind: ItemKind = "waiting" if is_complete else "incomplete"
        calls = calls_of(source, router.table, earliest_ms(source))
        missing += [Finding(kind, call.partner, call.time_ms, call.time_ms + 1, call.size) for call in calls]
    return missing


def _find_at_sources(
    service: CarrierService, unread: list[Question], scope: Scope, days: Days, chains: list[ChainCalls], router: Router
) -> tuple[list[Finding], list[str]]:
    """Return the calls that the sources may not have delivered, and a period's notices about them. Blocks."""
    span_ms = None
    if scope.partner and scope.from_ms is not None:
        span_ms = scope.from_ms, scope.until_ms or now_ms()
        compare_waiting_charges(service, span_ms, router)
    settled_days = {calls.day for chain in chains for calls in chain.settled if calls.priced}
    facts = SourceFacts(router)
    questions = unread + SourceQuestions(facts).unrecorded(scope.partner)
    questions += GapQuestions(facts).find(span_ms, settled_days, scope.partner) if span_ms else []
    questions += find_file_questions(facts, span_ms, scope.partner) if span_ms else []
    notices = list[str]()
    if span_ms:
        terms = read_terms(service, scope.partner)
        late_starts, notices = check_late_starts(facts, scope.partner, span_ms, terms=terms, settled_days=settled_days)
        questions += late_starts + find_deck_questions(service, span_ms, scope.partner)
        notices += [
            question.text
            for question in questions
            if not question.stops_closing and any(_is_within(calls, "", *span_ms) for calls in question.missing)
        ]
    questions = [question for question in questions if question.stops_closing and (span_ms or question.is_task)]
    missing = [calls for question in questions for calls in question.missing]
    if scope.from_ms is None:
        # A file that failed long ago stops only the periods of its time.
        missing = [calls for calls in missing if calls.kind != "unread_files" or calls.until_ms > days[0] * DAY_MS]
    has_estimates = scope.partner and any(calls.kind in ESTIMATED for calls in missing)
    return estimate_for(scope.partner, days, missing, router) if has_estimates else missing, notices


async def _read_priced(
    runners: list[ChainRunner], chains: list[ChainCalls], partner: str, days: Days, missing: list[Finding]
) -> list[OwnCalls]:
    """Return the calls by which missing ones are valued: those of the days or, if a source has left none, before."""

    def priced_in(counted: list[ChainCalls]) -> list[OwnCalls]:
        return [
            calls for chain in counted for calls in chain.settled if calls.priced and partner in {"", calls.partner}
        ]

    if (priced := priced_in(chains)) or not any(calls.kind in ESTIMATED for calls in missing):
        return priced
    before = days[0] - COMPARED_DAYS, days[0] - 1
    return priced_in(await asyncio.gather(*(count_chain(runner, before) for runner in runners)))


def _without_impossible_sides(service: CarrierService, partner: str, missing: list[Finding]) -> list[Finding]:
    """Leave out the calls that a partner's account has already, or for whose unknown side it has no rates. Blocks."""
    directions = {tariff.direction for tariff in list_tariffs(service) if tariff.partner == partner}
    impossible = {kind for kind, side in _UNKNOWN_SIDES.items() if directions and side not in directions}
    return [calls for calls in missing if calls.other_partner != partner and calls.kind not in impossible]


def _is_within(calls: Finding, partner: str, from_ms: int, until_ms: int) -> bool:
    if partner and calls.partner not in {"", partner}:
        return False
    # Only the day of delivered calls is known. Those that have only just ended did not begin in an earlier period.
    if calls.is_passing and until_ms < min(calls.until_ms, now_ms() - PASSING_MS):
        return False
    return calls.from_ms < until_ms and from_ms < calls.until_ms


def _read_flow(
    service: CarrierService, runners: list[ChainRunner], days: Days, first_held_day: int, router: Router
) -> CallFlow:
    """Return the router's counts and the dead letters, without the counts of the chains. Blocks."""
    table, adapters = router.table, router.adapters.by_kind
    dead, closed_letters = list(service.dead_calls.find(router.directory, adapters, table).open), list[CallCount]()
    for runner in runners:
        calls = service.dead_calls.find(runner.chain.spool, adapters, table)
        dead += calls.open
        closed = (count for count in calls.closed if days[0] <= count.day <= days[1])
        closed_letters += [count._replace(chain=runner.chain.name) for count in closed]
    counts, held, open_sides = router.held.count_by_day(days, first_held_day)
    return CallFlow(
        table=table,
        router=counts,
        changing=(),
        held=held,
        dead=dead,
        chains=(),
        days=days,
        counted_since_ms=router.held.counted_since_ms,
        now_ms=now_ms(),
        open_sides=open_sides,
        closed_letters=closed_letters,
    )


def _count_former_chains(runner: ChainRunner, counted: ChainCalls, days: Days) -> Iterator[ChainCalls]:
    """Yield what the former chains of a chain's accounts had counted. Their calls are settled with its own."""
    for move in runner.moves.values():
        counts = [count for count in map(CallCount._make, move.counts) if days[0] <= count.day <= days[1]]
        yield ChainCalls(move.chain, counts, (), counted.pending_since_ms, counted.unfinal_since_ms)
