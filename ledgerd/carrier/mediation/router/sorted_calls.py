"""Decides which calls of a step are delivered, and which are held or rejected. All methods block.

Source: docs/operate/service.md, "Where a call goes".
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import msgspec

from ledgerd.agent.building.pending_documents import NewDocument, PendingDocument
from ledgerd.agent.building.routed_sides import BatchReceipt
from ledgerd.agent.dead_letters.queue import DeadLetter
from ledgerd.carrier.mediation.duplicates.repeats import RepeatFinder, StepCall
from ledgerd.carrier.mediation.duplicates.same_call import Doubt
from ledgerd.carrier.mediation.routed_calls.examination import ExaminedCall, ReadCall, judge_calls
from ledgerd.carrier.mediation.routed_calls.held_calls import RoutedCall
from ledgerd.carrier.mediation.routed_calls.manifests import RowCount, RowFate, RowSource, count_rows
from ledgerd.carrier.mediation.routed_calls.open_sides import NUMBER_FORMAT
from ledgerd.carrier.mediation.routed_calls.quotes import PriceCalls
from ledgerd.carrier.mediation.routed_calls.table import Delivery, Destination, Route, RoutingTable
from ledgerd.carrier.mediation.router.preparation import Preparer, WorkerResult
from ledgerd.carrier.mediation.trunks.seen_trunks import SeenCdr
from ledgerd.cdr.channels.rows import ChannelRow
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.cdr.trunks.assigned import trunks_of_call
from ledgerd.cdr.trunks.call_numbers import NumberReader
from ledgerd.records.partners.call_routes import CallRoute, talk_seconds

_AS_PREPARED: Final = ExaminedCall({}, [])
"""For a call without an open side, whose numbers are already in its routing slips."""


class WholeCall(msgspec.Struct, gc=False):
    """A call whose documents have just been read, and joined if it has several."""

    routed: RoutedCall
    call: SourceCall
    from_worker: WorkerResult | None = None
    """Set if a worker with the same trunks has prepared it."""


@dataclass(slots=True)
class SortedCalls:
    """The results of one step, which are committed together after the chains have the calls."""

    table: RoutingTable
    now_ms: int
    numbers: NumberReader
    preparer: Preparer
    repeats: RepeatFinder
    last_destinations: Mapping[str, Destination]
    """The latest destination of each partner, even if its chain takes no calls at present."""
    calls: list[RoutedCall] = field(default_factory=list)
    """Those that are new, and the held ones that change."""
    deliveries: dict[str, list[tuple[RoutedCall, Delivery]]] = field(default_factory=dict)
    """For each chain, the calls to send to it."""
    seen: list[SeenCdr] = field(default_factory=list)
    """Those of each new call."""
    routes: set[CallRoute] = field(default_factory=set)
    ambiguous: int = 0
    """How many new calls match the trunks of several partners at one side."""
    examined_by_workers: int = 0
    dead: list[DeadLetter] = field(default_factory=list)
    new_parts: list[NewDocument] = field(default_factory=list)
    """New documents that wait for others of their call."""
    joined_parts: list[int] = field(default_factory=list)
    """With the next two, the numbers of waiting documents."""
    removed_parts: list[int] = field(default_factory=list)
    postponed_parts: list[tuple[int, int]] = field(default_factory=list)
    channel_rows: list[ChannelRow] = field(default_factory=list)
    """The new rows of Asterisk, which are remembered."""
    has_more_due: bool = False
    """Whether more calls may be ready to be joined than one step takes."""
    is_partly_delivered: bool = False
    """Whether a chain took some of its calls, and refused the rest."""
    receipt: BatchReceipt | None = None
    """From the carrier's chain, once it has its calls."""
    rows: list[tuple[RowSource, RoutedCall | RowFate]] = field(default_factory=list)
    """Each row that was read from the spool, with its call or else its fate."""
    damaged_rows: int = 0
    _added: list[StepCall] = field(default_factory=list)

    @property
    def changes_parts(self) -> bool:
        """Whether documents that wait for others of their call are added, changed or removed."""
        return bool(self.new_parts or self.joined_parts or self.removed_parts or self.postponed_parts)

    def count_rows(self) -> list[RowCount]:
        """Return the fates of the rows, once the calls are delivered or held."""
        carrier = self.table.carrier
        fates = ((source, row if isinstance(row, str) else row.row_fate(carrier)) for source, row in self.rows)
        return count_rows(fates, self.damaged_rows)

    def add_new(self, calls: Sequence[WholeCall]) -> None:
        """Find the routes of new calls. ``finish`` acts on them."""
        evidence = self.numbers.evidence
        prepared_here = self.preparer.prepare([new.call for new in calls if new.from_worker is None])
        for new in calls:
            if new.from_worker is None:
                prepared = next(prepared_here)
            else:
                prepared = self.preparer.adopt(new.call, new.from_worker)
            if not prepared.examination.agrees_with(evidence):
                # The calls before it have changed what is known of its trunk's number format.
                (prepared,) = self.preparer.prepare([new.call])
            elif new.from_worker is not None:
                self.examined_by_workers += 1
            for trunk, number_format in prepared.examination.shown_formats:
                evidence.add(trunk, number_format)
            read = prepared.read
            new.routed.prepared = prepared.sides
            self.seen.append(SeenCdr(read.trunks, read.call.setup_ms, new.routed))
            self.ambiguous += read.route.matched.is_ambiguous
            self.routes.update(read.route.routes)
            self._added.append(StepCall(new.routed, read, prepared.fingerprint))

    def add_held(self, calls: Sequence[WholeCall]) -> None:
        """Find the present routes of held calls. ``finish`` acts on them."""
        reads = []
        for held in calls:
            trunks = trunks_of_call(held.call)
            # A side that a partner already has keeps its route.
            route = self.table.route(held.call, trunks, self.now_ms, held.routed.sent, held.routed.routes)
            self.routes.update(route.routes)
            reads.append(ReadCall.of(held.call, route, self.numbers, trunks))
        self._added += map(
            StepCall, [held.routed for held in calls], reads, self.preparer.fingerprints_of(reads), strict=True
        )

    def finish(self, price_calls: PriceCalls) -> None:
        """Decide which of the added calls to deliver, and which to hold."""
        indexes = self.repeats.look_up(self._added)
        verdicts = self._judge_undecided(price_calls)
        for index in indexes:
            call = self._added[index]
            routed = call.routed
            read = call.read
            route = self.repeats.route_of(index)
            if isinstance(route, Doubt):
                self.reject_call(routed, route.reason())
                continue
            self.joined_parts += routed.parts
            if route is None:
                verdict = verdicts.get(index, _AS_PREPARED)
            else:
                # It has to do with an earlier call, so what was prepared for a new one does not apply.
                routed.prepared = ()
                read = read._replace(route=route)
                (verdict,) = judge_calls([read], price_calls, self.table, self.now_ms)
            deliveries = self._act_on(routed, read, verdict)
            self.repeats.note(index, deliveries)

    def _judge_undecided(self, price_calls: PriceCalls) -> dict[int, ExaminedCall]:
        """Return, by index, the verdicts that ``Preparer`` has not reached, because it has no rates."""
        undecided = {
            index: call.read
            for index, call in enumerate(self._added)
            if not call.routed.prepared or (call.read.route.unknown_side and talk_seconds(call.read.call))
        }
        verdicts = judge_calls(list(undecided.values()), price_calls, self.table, self.now_ms)
        return dict(zip(undecided, verdicts, strict=True))

    def _act_on(self, routed: RoutedCall, read: ReadCall, verdict: ExaminedCall) -> tuple[Delivery, ...]:
        """Add a call to the results; return its deliveries."""
        route = read.route
        if verdict.open_sides:
            # A number matters once the partner's account can take the call.
            due = {partner for delivery in route.deliveries for partner in delivery.partners}
            due.update(partner for partner in route.waits_for if self._is_only_paused(partner, read.call.setup_ms))
            due -= routed.repeated_for
            routed.open_sides = [
                side for side in verdict.open_sides if side.problem != NUMBER_FORMAT or side.partner in due
            ]
            route = route.held_for({side.partner for side in routed.open_sides if side.problem == NUMBER_FORMAT})
        if routed.number and _stays_as_stored(routed, route):
            return ()
        routed.describe(read.call, verdict.sides)
        routed.routes = route.routes
        routed.waits_for = route.waits_for
        routed.is_open = route.is_open
        self.calls.append(routed)
        for delivery in route.deliveries:
            if delivery.is_recorded:
                routed.mark_sent(delivery)
            else:
                self.deliveries.setdefault(delivery.chain, []).append((routed, delivery))
        return route.deliveries

    def _is_only_paused(self, partner: str, setup_ms: int) -> bool:
        """Return whether an account covers a call, but its chain pauses, as it does after each change of the trunks."""
        last = self.last_destinations.get(partner)
        return partner not in self.table.destinations and last is not None and last.covers(setup_ms)

    def reject_call(self, routed: RoutedCall, reason: str) -> None:
        """Make the documents of a new or held call dead letters."""
        self.dead += [DeadLetter(document, kind, "building", reason) for kind, document in routed.documents]
        self.removed_parts += routed.parts
        routed.is_unreadable = True
        if routed.number:
            # Its row has to be deleted.
            self.calls.append(routed)

    def reject_part(self, part: PendingDocument, reason: str) -> None:
        """Make a waiting document a dead letter."""
        self.dead.append(DeadLetter(part.document, part.kind, "building", reason))
        self.removed_parts.append(part.number)


def _stays_as_stored(held: RoutedCall, route: Route) -> bool:
    """Return whether a held call's row need not be written again."""
    if not route.is_open or route.deliveries or route.waits_for != held.waits_for or route.routes != held.routes:
        return False
    # A stored call may lack its setup time. The value of an answered call's open side changes with the rates.
    may_have_open_side = bool(held.seconds and route.routes)
    return bool(held.setup_ms) and not may_have_open_side
