"""Compares the calls that a carrier's service received with those at each later stage. No I/O.

The router's sums are compared with the calls in the accounts. Held calls and dead letters are counted where they are
stored. A sum of duplicates is a limit that only explains a difference that is there, so a call that a restart passes on
twice does not show as a surplus.

Source: docs/operate/service.md, "Reconciliation".
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS, QUARTER_HOUR_MS
from ledgerd.agent import call_counts
from ledgerd.agent.call_counts import CallCount
from ledgerd.carrier.billing.findings import Finding
from ledgerd.carrier.installation.reconciliation import OUTCOMES, ItemKind, Outcome, ReconciledDay, Size
from ledgerd.carrier.mediation.routed_calls.held_calls import HeldGroup
from ledgerd.carrier.mediation.routed_calls.open_sides import NUMBER_FORMAT, OpenSideGroup
from ledgerd.carrier.mediation.routed_calls.quotes import Quote
from ledgerd.carrier.mediation.routed_calls.table import HOLD_MS, RoutingTable
from ledgerd.carrier.mediation.router.dead_calls import DeadCall
from ledgerd.carrier.mediation.trunks.missing_sides.expired_calls import ExpiredGroup
from ledgerd.carrier.mediation.trunks.missing_sides.single_legs import LoneLegs
from ledgerd.carrier.mediation.trunks.open_moves import MoveGroup
from ledgerd.carrier.service.chain_calls import PASSING_MS, ChainCalls
from ledgerd.rating.periods import Days, format_day

NAMED_PARTNERS_MAX: Final = 3
_ROUTER_OUTCOMES: Final[dict[str, Outcome]] = {
    call_counts.OWN: "own_customers",
    call_counts.DUPLICATE: "duplicates",
    call_counts.REJECTED: "discarded",
    call_counts.EXPIRED: "expired",
    call_counts.ERASED: "erased",
}


class CallFlow(NamedTuple):
    """The router's sums, and the calls in the accounts, held calls and dead letters that they are compared with."""

    table: RoutingTable
    router: Sequence[CallCount]
    changing: Collection[CallCount]
    """Those of ``router`` and ``closed_letters`` that changed while the chains were counted."""
    held: Sequence[HeldGroup]
    dead: Sequence[DeadCall]
    chains: Sequence[ChainCalls]
    days: Days
    """The days of the counts. Held calls and dead letters may be of others."""
    counted_since_ms: int
    now_ms: int
    closed_partners: Collection[str] = ()
    """The partners on closed chains."""
    record_window_ms: int = HOLD_MS
    """The longest time after its end for which a chain accepts a call."""
    open_sides: Sequence[OpenSideGroup] = ()
    closed_letters: Sequence[CallCount] = ()
    """Those of the chains, read together with ``dead``."""
    stored_chains: Collection[str] = ()
    """The names of the open and closed chains, even if ``chains`` does not count them. Former ones are left out."""

    @property
    def counts_of_chains(self) -> list[CallCount]:
        """The sums of the chains' closed dead letters and of their agents."""
        return [*self.closed_letters, *(count for chain in self.chains for count in chain.agent)]


@dataclass(slots=True)
class _Tally:
    """The calls of one day: those that went in, and where they are."""

    entered: Size = field(default_factory=Size)
    outcomes: defaultdict[Outcome, Size] = field(default_factory=lambda: defaultdict(Size))

    @property
    def left(self) -> Size:
        return self.entered - sum(self.outcomes.values(), Size())

    def explain(self, outcome: Outcome, limit: Size) -> Size:
        """Give an outcome to the calls that have none, up to a limit; return how many got it."""
        explained = self.left.limited_to(limit)
        self.outcomes[outcome] += explained
        return explained


@dataclass(slots=True)
class _Delivered(_Tally):
    """The calls of one day that were delivered for one partner, with the limits of what may have become of them."""

    limits: defaultdict[str, Size] = field(default_factory=lambda: defaultdict(Size))
    pending_since_ms: int | None = None
    may_be_in_backlog: bool = False
    is_chain_missing: bool = False


def balance_calls(flow: CallFlow) -> tuple[list[ReconciledDay], list[Finding]]:
    """Return each day's calls with their outcomes, the latest day first, and the calls that are not in any account."""
    days = defaultdict[int, _Tally](_Tally)
    missing = list[Finding]()
    for count in flow.router:
        if count.outcome in {call_counts.RECEIVED, call_counts.TRANSIT}:
            days[count.day].entered += _size_of(count)
        elif count.outcome in _ROUTER_OUTCOMES:
            days[count.day].outcomes[_ROUTER_OUTCOMES[count.outcome]] += _size_of(count)
    for outcome, slot_ms, partner, size in _held_calls(flow):
        days[slot_ms // DAY_MS].outcomes[outcome] += size
        if outcome in ("unassigned", "waiting", "no_agreement"):
            missing.append(Finding(outcome, partner, slot_ms, slot_ms + QUARTER_HOUR_MS, size))
    missing += (_missing_held_side(side, flow.table) for side in flow.open_sides)
    for call in flow.dead:
        if not call.is_routed:
            days[call.time_ms // DAY_MS].entered += call.size
            days[call.time_ms // DAY_MS].outcomes["dead_letters"] += call.size
        # Letters that only wait have checks of their own.
        if call.partner != flow.table.carrier and call.waiting is None:
            # A call whose time is unreadable ended within the record window before it arrived, and lasted up to a day.
            span = call.time_ms - (0 if call.has_time else flow.record_window_ms + DAY_MS), call.time_ms + 1
            letter = Finding("dead_letters", call.partner, *span, call.size, spool=call.spool)
            letter = letter._replace(wording="possible_duplicates") if call.may_be_duplicate else letter
            missing += [letter, *([letter._replace(partner=call.new_partner)] if call.new_partner else [])]
    remainders = defaultdict[int, Size](Size)
    for (day, partner), delivered in _delivered_calls(flow).items():
        missing += _explain(delivered, day, partner, flow.now_ms)
        if delivered.left.calls < 0 and day * DAY_MS < flow.counted_since_ms:
            # These calls were recorded before the router began to count.
            days[day].entered -= delivered.left
        elif delivered.left.calls:
            remainders[day] += delivered.left
            lost = Finding("remainder", partner, day * DAY_MS, (day + 1) * DAY_MS, delivered.left)
            missing.append(lost._replace(wording="missing_chain") if delivered.is_chain_missing else lost)
        for name, size in delivered.outcomes.items():
            days[day].outcomes[name] += size
    counted = [day for day in sorted(days, reverse=True) if flow.days[0] <= day <= flow.days[1]]
    for day in counted:
        if (in_router := days[day].left - remainders[day]).calls:
            missing.append(Finding("remainder", "", day * DAY_MS, (day + 1) * DAY_MS, in_router))
    return [_make_day(day, days[day]) for day in counted], missing


def find_moving(groups: Sequence[MoveGroup], missing: Sequence[Finding], now_ms: int) -> Iterator[Finding]:
    """Yield the calls that have yet to leave or reach an account, unless ``missing`` already has the cause."""
    explained = {(calls.partner, calls.from_ms // DAY_MS) for calls in missing if calls.size.calls > 0}
    for group in groups:
        if group.is_leaving or (group.partner, group.slot_ms // DAY_MS) not in explained:
            kind: ItemKind = "waiting" if now_ms - group.began_ms < PASSING_MS else "moving"
            span = group.slot_ms, group.slot_ms + QUARTER_HOUR_MS
            calls = Finding(kind, group.partner, *span, Size(group.calls, group.seconds))
            yield calls._replace(kind="moving", wording="half_moved", holder=group.holder) if group.holder else calls


def find_missing_sides(unheld: Sequence[OpenSideGroup], lone: Sequence[LoneLegs]) -> Iterator[Finding]:
    """Yield the missing sides of calls that are not held. They have no part in the balance of received calls."""
    yield from map(_missing_side, unheld)
    for legs in lone:
        # Any of several partners may be at the missing side of another's call.
        others = " or ".join(legs.partners) if len(legs.partners) <= NAMED_PARTNERS_MAX else "several partners"
        yield Finding(
            kind=legs.problem,
            partner="",
            from_ms=legs.from_ms,
            until_ms=legs.until_ms,
            size=Size(legs.calls, legs.seconds),
            other_partner=others,
        )


def find_expired(groups: Sequence[ExpiredGroup]) -> Iterator[Finding]:
    """Yield the calls that expired before their trunks were assigned, and so may be any partner's."""
    for group in groups:
        yield Finding("expired", "", group.slot_ms, group.slot_ms + QUARTER_HOUR_MS, Size(group.calls, group.seconds))


def _size_of(count: CallCount) -> Size:
    return Size(count.calls, count.seconds)


def _held_calls(flow: CallFlow) -> Iterator[tuple[Outcome, int, str, Size]]:
    """Yield the outcome, the quarter of an hour, the partner and the size of the held calls."""
    sizes = defaultdict[tuple[int, str], Size](Size)
    for group in flow.held:
        sizes[group.slot_ms, group.waits_for] += Size(group.calls, group.seconds)
    for side in flow.open_sides:
        if side.problem == NUMBER_FORMAT:
            sizes[side.slot_ms, side.partner] -= Size(side.calls, side.seconds)
            yield NUMBER_FORMAT, side.slot_ms, side.partner, Size(side.calls, side.seconds)
    for (slot_ms, partner), size in sizes.items():
        if size:
            yield _outcome_of_held(flow.table, partner, slot_ms), slot_ms, partner, size


def _missing_side(side: OpenSideGroup) -> Finding:
    is_partner_known = side.problem == NUMBER_FORMAT
    return Finding(
        kind=side.problem,
        partner=side.partner if is_partner_known else "",
        from_ms=side.slot_ms,
        until_ms=side.slot_ms + QUARTER_HOUR_MS,
        size=Size(side.calls, side.seconds),
        other_partner="" if is_partner_known else side.partner,
        price=Quote(side.units, side.currency) if side.currency else None,
    )


def _missing_held_side(side: OpenSideGroup, table: RoutingTable) -> Finding:
    calls = _missing_side(side)
    if side.is_one_sided and side.problem != NUMBER_FORMAT and not table.holds_one_sided:
        # A person has decided on these calls, and the router has yet to examine them again.
        return calls._replace(kind="waiting", price=None)
    return calls


def _outcome_of_held(table: RoutingTable, waits_for: str, slot_ms: int) -> Outcome:
    if waits_for in {"", table.carrier}:
        return "own_customers" if waits_for else "unassigned"
    destination = table.destinations.get(waits_for)
    return "waiting" if destination is None or destination.covers(slot_ms) else "no_agreement"


def _delivered_calls(flow: CallFlow) -> dict[tuple[int, str], _Delivered]:
    """Return, by day and partner, the delivered calls and what the chains have counted of them."""
    found = defaultdict[tuple[int, str], _Delivered](_Delivered)
    chains = {chain.name: chain for chain in flow.chains}

    def note_pending(count: CallCount, chain: ChainCalls) -> None:
        if chain.pending_since_ms is not None and count.changed_ms >= chain.pending_since_ms:
            found[count.day, count.partner].pending_since_ms = chain.pending_since_ms
        elif count in flow.changing:
            found[count.day, count.partner].pending_since_ms = flow.now_ms
        may_be_unfinal = chain.unfinal_since_ms is not None and count.changed_ms >= chain.unfinal_since_ms
        if may_be_unfinal or count in flow.changing:
            found[count.day, count.partner].may_be_in_backlog = True

    for count in flow.router:
        if count.outcome in {call_counts.UNREFERENCED, call_counts.DELIVERED_AGAIN}:
            found[count.day, count.partner].limits[count.outcome] += _size_of(count)
        elif count.outcome == call_counts.DELIVERED:
            found[count.day, count.partner].entered += _size_of(count)
            # A held call may be stored as delivered without its chain, which may since have closed.
            destination = None if count.partner in flow.closed_partners else flow.table.destinations.get(count.partner)
            if (chain := chains.get(count.chain or (destination.chain if destination else ""))) is not None:
                note_pending(count, chain)
            elif _is_chain_missing(count, flow):
                found[count.day, count.partner].is_chain_missing = True
            else:
                found[count.day, count.partner].limits["closed"] += _size_of(count)
    for count in flow.closed_letters:
        if count.outcome == call_counts.RETRIED:
            note_pending(count, chains[count.chain])
    _add_outcomes_on_chains(flow, found)
    return found


def _is_chain_missing(count: CallCount, flow: CallFlow) -> bool:
    """Return whether calls were delivered to a chain whose directory is gone, although their partner needs it."""
    has_other_chain = count.partner in flow.closed_partners or count.partner in flow.table.destinations
    is_gone = bool(count.chain) and count.chain not in flow.stored_chains
    # A partner whose chain was moved to separate services no longer has trunks here.
    return is_gone and not has_other_chain and count.partner in flow.table.owners


def _add_outcomes_on_chains(flow: CallFlow, found: defaultdict[tuple[int, str], _Delivered]) -> None:
    """Add what became of the delivered calls, by the chains' counts, their accounts and the dead letters."""
    for count in flow.counts_of_chains:
        if count.outcome == call_counts.CORRECTED:
            found[count.day, count.partner].outcomes["corrected"] += _size_of(count)
        else:
            found[count.day, count.partner].limits[count.outcome] += _size_of(count)
    for chain in flow.chains:
        for calls in chain.settled:
            for outcome, size in calls.outcomes.items():
                found[calls.day, calls.partner].outcomes[outcome] += size
    for call in flow.dead:
        if call.is_routed:
            found[call.time_ms // DAY_MS, call.partner].outcomes["dead_letters"] += call.size


def _explain(delivered: _Delivered, day: int, partner: str, now_ms: int) -> Iterator[Finding]:
    """Give outcomes to the delivered calls that settlement lacks, and yield those that it should still get."""
    span = (day * DAY_MS, (day + 1) * DAY_MS)
    limits = delivered.limits
    # A letter that a restart wrote twice, or whose call was sent again meanwhile, may outnumber the missing calls.
    dead = delivered.outcomes.pop("dead_letters", Size())
    if not delivered.left:
        return
    delivered.explain("dead_letters", dead)
    delivered.explain("discarded", limits[call_counts.DROPPED])
    duplicates = delivered.explain("duplicates", limits[call_counts.DELIVERED_AGAIN] + limits[call_counts.DUPLICATE])
    delivered.explain("closed_chain", limits["closed"])
    if (unreferenced := delivered.explain("no_agreement", limits[call_counts.UNREFERENCED])).calls:
        yield Finding("unreferenced", partner, *span, unreferenced)
    if delivered.pending_since_ms is None:
        return
    is_passing = now_ms - delivered.pending_since_ms < PASSING_MS
    if (waiting := delivered.explain("waiting", delivered.left)).calls:
        yield Finding("waiting", partner, *span, waiting, is_passing)
    elif duplicates.calls and delivered.may_be_in_backlog:
        # After a crash, the limit includes calls that were passed on twice and counted once. They may not be final yet.
        yield Finding("waiting", partner, *span, duplicates, is_passing, wording="waiting_or_duplicate")


def _make_day(day: int, tally: _Tally) -> ReconciledDay:
    outcomes = {outcome: tally.outcomes[outcome] for outcome in OUTCOMES if tally.outcomes[outcome]}
    return ReconciledDay(format_day(day), tally.entered, outcomes, tally.left)
