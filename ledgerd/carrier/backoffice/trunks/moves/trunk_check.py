"""Finds the recorded calls that a change of the trunks would bill differently, and that nobody has decided on.

A call keeps the partner that it was recorded with. When the trunks change, a person has to say whether that corrects
earlier calls or is only for new ones. Until then, the calls concerned are a ``Finding``, which the pages show as a
task, and which can stop a statement. ``comparison`` compares the calls. This module chooses for which of them
a request waits, and drops those that need no decision.

Example. On 10 March, supplier B's trunk is assigned to C, and the router stores a ``TrunkChange``. Someone then
prepares B's statement, which calls ``find_misrouted``:

1. ``Comparison`` compares each *slot*, a quarter of an hour, that has calls which may have used the trunk. It finds
   that B has calls which C lacks.
2. ``_find_undecided`` keeps those findings on which nobody has decided. They stop the statements of B and C.
3. ``_without_explained`` drops those that another open item already reports.

The findings end when the trunks are applied, when a person keeps the calls as they are, or when their account closes a
period in spite of them. The change is forgotten once it has no findings, and no call that was routed by the former
trunks can still reach an account (``_find_old``).

Comparing everything for each request would be simpler, but takes minutes for millions of calls. So the result of each
slot is reused until its calls, the trunks or the rates that it used change. A request waits only for some seconds, and
``keep_comparing`` does the rest in the background.

Invariants:

- A statement never passes on an unfinished comparison: it gets a ``waiting`` finding instead.
- A change is forgotten only after a complete comparison for all partners.

The changes and the results are stored in the router's vault. A crash loses only the last few seconds of work.

``TrunkChange.trunks`` is None if the former trunks are unknown, as after an upgrade. Any trunk may then have changed.

Source: docs/operate/trunks.md, "Correct earlier calls".
"""

import asyncio
import threading
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial
from itertools import chain, starmap
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from ledger.errors import LedgerError
from ledger.util.time_units import DAY_MS, HOUR_MS, QUARTER_HOUR_MS
from ledgerd.agent.call_counts import DELIVERED, CallCount, read_counts_since
from ledgerd.base.runtime.clock import now_ms
from ledgerd.base.runtime.logs import get_log
from ledgerd.base.runtime.ticks import poll_until
from ledgerd.carrier.backoffice.trunks.moves.comparison import Comparison, Period
from ledgerd.carrier.backoffice.trunks.moves.misrouted_calls import Difference, Total
from ledgerd.carrier.backoffice.trunks.moves.retried_calls import RetriedCalls
from ledgerd.carrier.backoffice.trunks.moves.slot_results import SlotResult
from ledgerd.carrier.backoffice.trunks.moves.unread_calls import find_uncounted, find_unread
from ledgerd.carrier.billing.finding_kinds import Trait, has_trait
from ledgerd.carrier.billing.findings import Advice, Finding
from ledgerd.carrier.billing.formats.account_parts import SHIFT_DAYS
from ledgerd.carrier.billing.sums.account_calls import read_calendar
from ledgerd.carrier.installation.reconciliation import Size
from ledgerd.carrier.mediation.routed_calls.quotes import Quote
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.carrier.mediation.router.router import Router
from ledgerd.carrier.mediation.router.trunk_changes import TrunkChange, TrunkState, owners_of
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.service.chain_calls import SYNC_WAIT_S
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.carrier.service.recorded_calls import has_caught_up
from ledgerd.cdr.platforms.base import TIME_MS_MAX

CLOSING_WAIT_S: Final = 10.0
"""How long a statement waits for the comparison, which then continues in the background."""
SETTLED_MS: Final = HOUR_MS
"""After this time, no call with the former trunks is still in the router."""
ALWAYS_COMPARED_MS: Final = 62 * DAY_MS
"""If the former trunks are unknown, calls up to this age are compared even if no partner has an open period."""
_EVERYTHING: Final = Period("", 0, TIME_MS_MAX)
_START_POLL_S: Final = 1.0


class _ClosedPeriod(NamedTuple):
    """The span of time that an agreed statement covers."""

    from_ms: int
    until_ms: int
    signed_ms: int
    """When the statement was sent; 0 if that is unknown."""


class _Doubt(NamedTuple):
    """Calls that a change may bill differently."""

    change: TrunkChange
    finding: Finding
    is_lacking: bool = False
    """Whether the account lacks the calls."""


class _Result(NamedTuple):
    """The outcome of one check."""

    undecided: list[_Doubt]
    """The calls on which nobody has decided yet."""
    settled: list[TrunkChange]
    """The changes that can be forgotten, provided that the check was complete and for all partners."""
    percent_done: int
    """As in ``Compared``."""

    @property
    def is_complete(self) -> bool:
        """Whether every slot in the scope was compared in time."""
        return self.percent_done == 100


class _Comparisons:
    """What the requests to one service share."""

    def __init__(self) -> None:
        self.due = asyncio.Event()
        """Setting this event makes ``keep_comparing`` continue an unfinished comparison."""
        self.latest: Comparison | None = None
        self._lock = threading.Lock()

    def open(self, service: CarrierService, state: TrunkState, retried_days: Collection[int]) -> Comparison:
        """Return the comparison for a state of the trunks. Blocks; raises StoreError."""
        with self._lock:
            comparison = self.latest
            if comparison is None or not comparison.is_for(service, state, retried_days):
                comparison = self.latest = Comparison(service, state, retried_days)
            return comparison


_COMPARISONS: Final = WeakKeyDictionary[CarrierService, _Comparisons]()


def _comparisons_of(service: CarrierService) -> _Comparisons:
    return _COMPARISONS.setdefault(service, _Comparisons())


async def find_misrouted(
    service: CarrierService, known: Sequence[Finding], period: Period, *, is_statement: bool
) -> list[Finding]:
    """Return the calls that need a decision and those whose trunk was removed, or else the unfinished comparison.

    known: the other open items, which may already explain why an account lacks a call.
    period: the calls that are asked about.
    is_statement: whether they are those of a statement, which must wait until all that concern it are compared.
    """
    waiting = Finding("waiting", "", 0, now_ms(), Size(1), wording="comparing_trunks")
    try:
        result = await _check(service, CLOSING_WAIT_S if is_statement else SYNC_WAIT_S, period)
    except LedgerError as error:
        get_log("service").warning("moving calls failed", error=error.sentence())
        text = f"earlier calls that still have to be compared with the changed trunks ({error.what})"
        advice = Advice(text, "Retry in a few minutes", "ledgerctl doctor")
        return [waiting._replace(advice=advice, percent_done=0)] if is_statement else []

    if not result.is_complete:
        # Partial findings would advise a correction for only some of the days.
        return [waiting._replace(percent_done=result.percent_done)]
    return list(_without_explained(result.undecided, known))


def _without_explained(doubts: Sequence[_Doubt], known: Sequence[Finding]) -> Iterator[Finding]:
    """Yield the findings that no other open item explains."""
    # The spans of time, as (from_ms, until_ms), in which other items account for calls.
    on_their_way = defaultdict[str, set[tuple[int, int]]](set)
    being_moved = set[tuple[int, int]]()
    # The same, each with the partner at the call's known side first.
    asked = set[tuple[str, int, int]]()
    for item in known:
        if has_trait(item.kind, Trait.BOUND_FOR_ACCOUNT) and item.size.calls > 0:
            on_their_way[item.partner].add((item.from_ms, item.until_ms))
        # While a decision is being carried out, its calls are in no particular partner's items.
        if item.kind == "waiting" and item.from_ms and not item.partner:
            being_moved.add((item.from_ms, item.until_ms))
        # The router has its own task for an unknown side of a call that it holds, or has read from a chain again.
        if item.other_partner:
            asked.add((item.other_partner, item.from_ms, item.until_ms))

    for _, finding, is_lacking in doubts:
        # Calls that are on their way explain only why an account lacks calls, not why it has wrong ones.
        spans = chain(being_moved, on_their_way[finding.partner]) if is_lacking else being_moved
        is_explained = any(from_ms <= finding.from_ms and finding.until_ms <= until_ms for from_ms, until_ms in spans)
        if not is_explained and (finding.other_partner, finding.from_ms, finding.until_ms) not in asked:
            yield finding


async def keep_comparing(service: CarrierService) -> None:
    """Continue each comparison that a request or the last run has left unfinished, until cancelled."""
    due = _comparisons_of(service).due

    def may_resume() -> bool:
        runners = [runner for name, runner in service.chains.items() if name not in service.closed]
        return due.is_set() or (bool(runners) and all(map(_has_started, runners)))

    await poll_until(may_resume, _START_POLL_S)
    while True:
        due.clear()
        # The next request reports the error.
        with suppress(LedgerError):
            await _check(service, SYNC_WAIT_S, _EVERYTHING)
        await due.wait()


def _has_started(runner: ChainRunner) -> bool:
    follower = runner.settlement.follower
    return runner.agent is not None and follower is not None and follower.caught_up.is_set()


async def _check(service: CarrierService, wait_s: float, period: Period) -> _Result:
    """Compare for about ``wait_s`` at most, leave the rest to the background, and forget the settled changes."""
    comparisons = _comparisons_of(service)
    state = await service.read_trunk_state()
    if not state.changes:
        comparisons.latest = None
        return _Result([], [], percent_done=100)

    period = _widen(period, state)
    result = await asyncio.to_thread(_find_undecided, service, comparisons, state, period, wait_s)
    if not result.is_complete:
        comparisons.due.set()
    elif result.settled and period == _EVERYTHING:
        with suppress(LedgerError):
            await service.read_router(partial(service.trunk_changes.finish, result.settled))
    return result


def _widen(period: Period, state: TrunkState) -> Period:
    """Return the records on which the findings about a period depend."""
    owners = owners_of(state.changes)
    gaining = {name for change in state.changes for name in change.trunks or ()}
    takers = {trunk.partner for trunk in state.present if trunk.name in gaining}
    takers.update(takeover.partner for change in state.changes for takeover in change.takeovers)
    # The calls that a partner lacks are in the accounts of others.
    if not period.partner or owners is None or period.partner in takers:
        return _EVERYTHING
    # An owner may lose calls of any age, and these stop its next statement.
    return _EVERYTHING._replace(partner=period.partner) if period.partner in owners else period


def _find_undecided(
    service: CarrierService, comparisons: _Comparisons, state: TrunkState, period: Period, wait_s: float
) -> _Result:
    """Compare the calls of a period, and return those on which nobody has decided. Blocks; raises LedgerError."""
    changes = state.changes
    # A chain that does not run must not stop the statements of all others.
    chains = {name: runner for name, runner in dict(service.chains).items() if name not in service.closed}
    runners = {name: runner for name, runner in chains.items() if runner.agent and runner.settlement.follower}
    stopped_chains = chains.keys() - runners.keys()
    stopped_partners = set(chain.from_iterable(chains[name].partners for name in stopped_chains))

    # Retried dead letters and held calls keep their partners, and may be recorded long after a change.
    retried = RetriedCalls(service, runners.values())
    delivered = _read_deliveries_after_removals(service.router, changes)
    old_changes = [] if stopped_chains else _find_old(service.router, chains.values(), changes, retried, delivered)
    last_delivered_ms = _last_delivery_times(delivered)

    # Compare the recorded calls, and add those that cannot be compared one by one.
    closed_periods = cache(partial(_read_closed_periods, runners))
    has_unknown_trunks = any(change.trunks is None for change in changes)
    open_ms = _find_first_open(service.router.table, closed_periods) if has_unknown_trunks else 0
    first_ms = min(_first_compared_ms(change, open_ms, retried) for change in changes)
    comparison = comparisons.open(service, state, retried.days)
    compared = comparison.advance(service, runners, _find_scope(comparison, changes, first_ms, period), wait_s)
    doubts = list(_list_doubts(compared.results, changes))
    # *Unread* calls are known only by their daily counts: their chain is stopped or closed, or they were dropped.
    doubts += starmap(_Doubt, find_unread(service, runners, changes, stopped_chains))
    # *Uncounted* calls have lost those counts too, so even their number is unknown.
    doubts += starmap(_Doubt, find_uncounted(service, changes))

    # Leave out the calls on which the closing of a period has decided.
    undecided = []
    for change, finding, is_lacking in doubts:
        is_closed_for_all = not finding.partner and finding.until_ms <= open_ms
        if finding.partner in stopped_partners or is_closed_for_all:
            continue
        # A retried or held call may have been recorded only after its period was closed.
        recorded_ms = retried.last_ms(finding.from_ms)
        has_lost_trunk = any(trunk.partner == finding.partner for trunk in change.lost)
        if has_lost_trunk:
            recorded_ms = max(recorded_ms, last_delivered_ms[finding.partner, finding.from_ms // DAY_MS])
        until_ms = _stops_until(finding, change, closed_periods(finding.partner), recorded_ms)
        if until_ms:
            undecided.append(_Doubt(change, finding._replace(until_ms=until_ms), is_lacking))

    unsettled = {doubt.change for doubt in undecided}
    settled = [change for change in old_changes if change not in unsettled]
    return _Result(undecided, settled, compared.percent_done)


def _last_delivery_times(counts: Iterable[CallCount]) -> defaultdict[tuple[str, int], int]:
    """Return when a call was last delivered, by its partner and its day; 0 for any other partner or day."""
    last_ms = defaultdict[tuple[str, int], int](int)
    for count in counts:
        last_ms[count.partner, count.day] = max(last_ms[count.partner, count.day], count.changed_ms)
    return last_ms


def _find_first_open(table: RoutingTable, closed_periods: Callable[[str], Sequence[_ClosedPeriod]]) -> int:
    """Return a time before which no partner has an open period."""
    first_ms = now_ms()
    partners = (table.owners | table.destinations.keys()) - {table.carrier}
    for partner in partners:
        destination = table.destinations.get(partner)
        # The router learns of an account's first day some time after the start.
        open_ms = min((from_ms for from_ms, _ in destination.cover), default=0) if destination else 0
        # From the account's beginning, skip the closed periods up to the first gap between them.
        for period in sorted(closed_periods(partner)):
            if period.from_ms <= open_ms:
                open_ms = max(open_ms, period.until_ms)
        first_ms = min(first_ms, open_ms)
    return first_ms


def _first_compared_ms(change: TrunkChange, open_ms: int, retried: RetriedCalls) -> int:
    """Return the setup time from which calls are compared for a change.

    open_ms: a time before which no partner has an open period. It matters only if the former trunks are unknown.
    """
    if change.trunks is not None:
        return change.from_ms
    first_ms = min(open_ms, change.time_ms - ALWAYS_COMPARED_MS, *retried.days_since_ms(change.time_ms))
    # The results are kept for whole quarters of an hour.
    return first_ms // QUARTER_HOUR_MS * QUARTER_HOUR_MS


def _find_scope(comparison: Comparison, changes: Sequence[TrunkChange], first_ms: int, period: Period) -> Period:
    """Return which calls to compare: those that the changes may concern, and that matter to ``period``."""
    until_ms = max(change.until_ms for change in changes)
    # A shifted call is billed at another time than it was set up.
    period_from_ms = period.from_ms - SHIFT_DAYS * DAY_MS
    period_until_ms = period.until_ms + SHIFT_DAYS * DAY_MS
    # What was found earlier in the partner's other periods may have been corrected since.
    for slot_ms in comparison.slots_with_differences(period.partner):
        period_from_ms = min(period_from_ms, slot_ms)
        period_until_ms = max(period_until_ms, slot_ms + QUARTER_HOUR_MS)
    return Period(period.partner, max(period_from_ms, first_ms), min(period_until_ms, until_ms))


def _list_doubts(results: Iterable[SlotResult], changes: Sequence[TrunkChange]) -> Iterator[_Doubt]:
    """Yield the differences that were found, and the calls that were not stored because they counted as our own."""
    for result in results:
        for difference, total in result.totals.items():
            yield _Doubt(difference.change, _as_finding(difference, total), difference.is_lacking)
    for change in changes:
        for partner, day, calls, seconds in change.unstored:
            finding = Finding("unstored", partner, day * DAY_MS, (day + 1) * DAY_MS, Size(calls, seconds))
            yield _Doubt(change, finding if partner else finding._replace(wording="unknown_trunks"))


def _as_finding(difference: Difference, total: Total) -> Finding:
    """Return the calls of a difference as an open item, with the wording that fits their case."""
    finding = Finding(
        kind=difference.kind,
        partner=difference.partner,
        from_ms=difference.slot_ms,
        until_ms=difference.slot_ms + QUARTER_HOUR_MS,
        size=total.size,
        price=Quote(total.units, difference.currency) if difference.currency else None,
        stops_closing=difference.stops_closing,
        is_in_account=not difference.is_lacking,
    )
    if difference.is_unknown_side:
        return finding._replace(partner="", other_partner=difference.partner, wording="unknown_side")
    if difference.kind == "misrouted" and not difference.stops_closing:
        return finding._replace(wording="removed_trunk")
    return finding


def _read_deliveries_after_removals(router: Router, changes: Sequence[TrunkChange]) -> list[CallCount]:
    """Return the daily counts that may include calls of a removed trunk.

    A held call stays with the partner whose trunk was removed. It is counted when it ceases to wait.
    """
    starts_ms = [trunk.since_ms for trunk in chain.from_iterable(change.lost for change in changes)]
    return read_counts_since(router.vault, min(starts_ms) // DAY_MS, (DELIVERED,)) if starts_ms else []


def _find_old(
    router: Router,
    runners: Collection[ChainRunner],
    changes: Sequence[TrunkChange],
    retried: RetriedCalls,
    counts: Sequence[CallCount],
) -> list[TrunkChange]:
    """Return the changes after which no further call can reach an account with the former trunks.

    counts: the daily counts of delivered calls that may include those of a removed trunk.
    """
    candidates = [
        change for change in changes if now_ms() - change.time_ms >= SETTLED_MS and not retried.may_follow(change)
    ]
    waiting = router.store.held.waiting() if any(change.lost for change in candidates) else {}

    def is_old(change: TrunkChange) -> bool:
        # Find the last time at which a call with the former trunks may have been passed on.
        last_ms = max(change.time_ms, retried.last_within_ms(change))
        lost_spans = {(trunk.partner, trunk.since_ms, trunk.until_ms) for trunk in change.lost}
        for partner, from_ms, until_ms in lost_spans:
            # A call of the removed trunk may still be held.
            if partner in waiting and waiting[partner].oldest_end_ms < until_ms + DAY_MS:
                return False
            for count in counts:
                if count.partner == partner and count.may_be_within(from_ms, until_ms):
                    last_ms = max(last_ms, count.changed_ms)

        # That call must have had time to arrive, and every chain must have caught up since.
        settled_ms = last_ms + SETTLED_MS
        return now_ms() >= settled_ms and all(has_caught_up(runner, settled_ms) for runner in runners)

    return list(filter(is_old, candidates))


def _stops_until(finding: Finding, change: TrunkChange, closed: Sequence[_ClosedPeriod], recorded_ms: int) -> int:
    """Return until when periods have to wait for a decision on some calls; 0 if it has been taken.

    recorded_ms: when a held call or a dead letter of their day may last have been recorded with the former trunks. An
    earlier closing has not decided on that call.
    """
    # If the calls begin or end in an open period, it is that period which waits.
    for time_ms in (finding.from_ms, finding.until_ms - 1):
        is_closed = any(period.from_ms <= time_ms < period.until_ms for period in closed)
        if not is_closed:
            return finding.until_ms

    # The calls are in closed periods. Closing their period or a later one, with the difference known, has accepted it.
    known_ms = max(change.time_ms, recorded_ms)
    is_accepted = any(period.until_ms > finding.from_ms and period.signed_ms > known_ms for period in closed)
    # If the former trunks are unknown, closed periods are left alone, unless a call was recorded in them afterwards.
    is_history = change.trunks is None and recorded_ms <= change.time_ms
    if is_accepted or is_history:
        return 0

    # A closed period stays closed, so the adjustment belongs on the next statement, which has to wait.
    return now_ms() + DAY_MS


def _read_closed_periods(runners: Mapping[str, ChainRunner], partner: str) -> list[_ClosedPeriod]:
    """Return the periods of a partner's agreed statements, on all running chains."""
    periods = []
    for runner in runners.values():
        follower = runner.settlement.follower
        if partner not in runner.partners or follower is None:
            continue
        # A damaged account reports its own failure.
        with suppress(LedgerError):
            history = follower.settlement.read_statements(partner)
            calendar = read_calendar(follower.tables, partner)
            for billed in history.agreed:
                sent = history.find(billed.digest)
                first_day, last_day = billed.days
                period = _ClosedPeriod(
                    from_ms=calendar.start_ms(first_day),
                    until_ms=calendar.start_ms(last_day + 1),
                    signed_ms=sent.time_ms if sent else 0,
                )
                periods.append(period)
    return periods
