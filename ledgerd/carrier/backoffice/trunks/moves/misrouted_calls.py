"""Compares the recorded calls of a quarter of an hour with the present trunks.

A call keeps the partner, direction, product and number that it was recorded with, even if the trunks change. This
module finds the records that an account has wrongly by the present trunks, and those that it lacks. It only counts
them, and stores nothing. ``comparison`` chooses the quarters of an hour, and ``trunk_check`` makes tasks of the totals.

Terms:

- A call has an incoming and an outgoing *side*. Each is recorded in the account of its partner, as a ``RecordedSide``.
  Records that were made from one CDR have the same ``call``. A record with 0 ``seconds`` was withdrawn.
- A *slot* is a quarter of an hour.
- A ``TrunkChange`` says which calls one change may concern. Its ``trunks`` is None if the former trunks are unknown, as
  after an upgrade; any trunk may then have changed.
- A *need* is a side for which the present trunks give a partner a record. It is *met* if the partner has that record.
- A record has *moved out* if it was withdrawn because its trunk went to another partner.

Example. A call of 60 s from customer A to supplier B is recorded for both. B's trunk is then assigned to C. ``compare``
reads the call's CDR from the vault, and matches it with the present trunks:

1. B's record is wrong, because C's trunk now takes its side. B has one ``misrouted`` call (``_compare_record``).
2. C needs a record that it does not have. C lacks one ``misrouted`` call (``_unmet_needs``, ``_find_lacking``).

Had the supplier's side been recorded for nobody, C would lack an ``unbilled_side`` instead. Had the CDR been erased,
the call would be ``uncomparable``.

It is not enough to look for the needed record among those of the same CDR. The two sides of a call may have been
recorded from different sources, whose times differ a little. Needs are therefore also paired with the records of other
CDRs that began at about the same time, one to one (``_pair_with_other_sources``).

Records near the slot are read for that pairing, but only those that were set up in it are counted. So no record is
counted in two slots.

Source: docs/operate/trunks.md, "Correct earlier calls".
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import Final, Literal, NamedTuple

from ledger.errors import LedgerError
from ledger.util.time_units import QUARTER_HOUR_MS
from ledgerd.carrier.backoffice.trunks.moves.call_filter import CallEnd, CallFilter
from ledgerd.carrier.backoffice.trunks.moves.erased_calls import ErasedCalls
from ledgerd.carrier.backoffice.trunks.moves.recorded_sides import CallKey, RecordedSide, read_records
from ledgerd.carrier.backoffice.trunks.moves.unknown_sides import UnknownSides
from ledgerd.carrier.installation.reconciliation import Size
from ledgerd.carrier.mediation.duplicates.one_to_one import Distance, match_one_to_one
from ledgerd.carrier.mediation.duplicates.same_call import START_TOLERANCE_MS
from ledgerd.carrier.mediation.routed_calls.quotes import Quote, QuotedCall, without_rates
from ledgerd.carrier.mediation.router.route_corrections import correct_route
from ledgerd.carrier.mediation.router.trunk_changes import TrunkChange, hash_name
from ledgerd.carrier.service.carrier_service import CarrierService
from ledgerd.carrier.service.chain_runner import ChainRunner
from ledgerd.carrier.service.partner_rates import quote_calls
from ledgerd.cdr.numbers import DIGITS_MIN
from ledgerd.cdr.trunks.call_numbers import NumberReader
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.cdr.trunks.matching import MatchedTrunk, MatchedTrunks
from ledgerd.records.partners.call_routes import CallRoute

_Kind = Literal["misrouted", "unbilled_side", "uncomparable"]
_UNITS: Final = 10_000
"""The number of a ``Quote``'s units in one unit of the currency."""
MARGIN_MS: Final = 3 * START_TOLERANCE_MS
"""How far beyond a slot records are read.

The margin includes the records that a call may pair with, and the other calls that may need those records.
"""


class Difference(NamedTuple):
    """A group of calls that the present trunks would bill differently. It is the key under which they are summed."""

    kind: _Kind
    """``misrouted``: the side is recorded, but not as the trunks say. ``unbilled_side``: no account has the side.
    ``uncomparable``: the CDR was erased, and a change may concern the call."""
    partner: str
    is_lacking: bool
    """Whether the partner's account lacks the calls. Otherwise it has them wrongly."""
    slot_ms: int
    """The start of the quarter of an hour in which the calls are billed."""
    currency: str
    """The currency of their price; empty if they have none."""
    change: TrunkChange
    """The latest change that concerns the calls."""
    is_unknown_side: bool = False
    """Whether the partner rightly has the calls, and their other side has no trunk."""
    stops_closing: bool = True
    """Whether the calls stop a statement. They do not if their trunk was removed, and no other has taken them."""


class Total(NamedTuple):
    """The size and the price of some calls."""

    size: Size = Size()
    units: int = 0
    """The price, in 10^-4 of the currency."""


class _Record(NamedTuple):
    """A record with those of its private fields that were not erased."""

    side: RecordedSide
    fields: Mapping[str, bytes]
    """The private fields by name, such as ``callee``, as the vault has them."""
    route: CallRoute | None
    """The route with which the call was recorded; None if the vault has none."""
    cdr: CallSides | None
    """What the CDR shows of the call's sides; None if it was erased."""
    matched: MatchedTrunks
    """The present trunks that match the CDR. There are none if it was erased."""


class _Need(NamedTuple):
    """A call for which the present trunks give a partner a record."""

    call: CallKey
    partner: str
    direction: str


class _Missing(NamedTuple):
    """What is known of a need that no record from the same CDR meets."""

    found_by: RecordedSide
    """The record whose CDR showed the need."""
    call: QuotedCall
    """The missing side, in the form in which it can be priced."""
    change: TrunkChange
    """The latest change that may have caused the need."""


_Option = tuple[RecordedSide, frozenset[str]]
"""A record that may meet a need, with the directions in which the needing call is billed.

The directions are part of the key because one record may stand both for a call's billed side and for one that has
moved out, if two sources had them.
"""


class SlotComparison:
    """The calls that were set up in one quarter of an hour. Methods block, and raise LedgerError."""

    def __init__(
        self, service: CarrierService, runners: Mapping[str, ChainRunner], slot_ms: int, sides: Sequence[RecordedSide]
    ) -> None:
        """Prepare to compare one slot.

        Args:
            service: the service, whose router has the present trunks.
            runners: the running chains, by name.
            slot_ms: the start of the slot.
            sides: the records that were set up in the slot, or within ``MARGIN_MS`` of it.
        """
        self._service = service
        self._runners = runners
        self._router = service.router
        self._table = self._router.table
        self._hash_name = cache(partial(hash_name, self._router.vault))
        self._slot = range(slot_ms, slot_ms + QUARTER_HOUR_MS)
        self._sides = sides
        self.has_unreadable_rates = False
        """Whether ``compare`` had to do without the prices of some calls."""
        self.priced_partners = set[str]()
        """The partners whose recorded prices ``compare`` has used."""
        self.quoted_partners = set[str]()
        """The partners whose rates ``compare`` has used."""

        self._by_call = defaultdict[CallKey, list[RecordedSide]](list)
        """The records that were made from each CDR."""
        self._by_second = defaultdict[tuple[str, str, int], list[RecordedSide]](list)
        """The records by partner, direction and the second of their setup."""
        for side in self._sides:
            self._by_call[side.call].append(side)
            self._by_second[side.partner, side.direction, side.setup_ms // 1000].append(side)

        self._erased = ErasedCalls(self._table, self._hash_name)
        self._unknown_sides = UnknownSides(self._table, self._by_call, self._read_called)
        self._totals = defaultdict[Difference, Total](Total)
        self._lacking: list[tuple[Difference, QuotedCall]] = []
        """The sides that partners lack, until they are priced."""
        self._renumbered: list[tuple[RecordedSide, TrunkChange, QuotedCall]] = []
        """The records that would only get another number, until they are priced with it."""

    def compare(self, changes: Sequence[TrunkChange], calls: CallFilter) -> dict[Difference, Total]:
        """Return the differences that the changes may have caused. ``changes`` has the earliest first."""
        concerned = (side for side in self._sides if self._is_concerned(side, changes, calls))

        needs: dict[_Need, _Missing] = {}
        for record in self._read(concerned):
            side = record.side
            latest_first = [change for change in reversed(changes) if change.may_concern(side.partner, side.setup_ms)]

            # Does the account have this record wrongly? A withdrawn one is not billed, so it cannot be wrong.
            if side.seconds:
                if record.cdr is None:
                    self._compare_erased(side, latest_first)
                else:
                    self._compare_record(record, latest_first)
                    self._count_unknown_side(record, latest_first)

            # Does its CDR show a side that an account lacks?
            for need, trunk in self._unmet_needs(record):
                change = self._change_of([trunk], latest_first)
                if change is not None:
                    needs[need] = _Missing(side, _as_quoted(record, trunk, self._service.platform.region), change)

        # The calls that need a new price have been collected, and are priced together.
        self._lacking += self._find_lacking(needs)
        self._count_lacking()
        self._count_renumbered()
        return dict(self._totals)

    def _is_concerned(self, side: RecordedSide, changes: Sequence[TrunkChange], calls: CallFilter) -> bool:
        """Return whether a record's CDR has to be read and compared."""
        if side.setup_ms not in self._slot:
            return False
        if not any(change.may_concern(side.partner, side.setup_ms) for change in changes):
            return False
        # Without a Call-ID, records with the same times may be of different calls.
        sides = [side] if side.call_id is None else self._by_call[side.call]
        ends = frozenset(CallEnd(other.partner, other.direction, other.trunk) for other in sides)
        if not calls.selects(ends, self._slot.start):
            return False
        # A record that has moved out is no longer billed, but its new partner may still lack the call.
        return bool(side.seconds) or self._has_moved_out(side)

    def _read(self, sides: Iterable[RecordedSide]) -> Iterator[_Record]:
        """Read the CDR of each record from its chain's vault, and match it with the present trunks."""
        by_account = defaultdict[tuple[str, str], list[RecordedSide]](list)
        for side in sides:
            by_account[side.chain, side.partner].append(side)

        no_trunks = MatchedTrunks()
        for (chain, partner), account_sides in by_account.items():
            for side, fields, route in read_records(self._runners[chain], partner, account_sides):
                has_cdr = "raw" in fields and "callee" in fields
                if has_cdr:
                    cdr = CallSides.of_record(fields, side.setup_ms)
                    yield _Record(side, fields, route, cdr=cdr, matched=self._table.references.match(cdr))
                else:
                    yield _Record(side, fields, route, cdr=None, matched=no_trunks)

    def _read_called(self, sides: Sequence[RecordedSide]) -> dict[RecordedSide, bytes]:
        return {record.side: _called_digits(record) for record in self._read(sides)}

    def _count(self, difference: Difference, seconds: int, quote: Quote | None) -> None:
        """Add one call to the total of a difference, in the currency of its price."""
        units, currency, _ = quote or Quote(0, "")
        key = difference._replace(currency=currency)
        total = self._totals[key]
        self._totals[key] = Total(total.size + Size(1, seconds), total.units + units)

    def _count_wrong(self, kind: _Kind, side: RecordedSide, change: TrunkChange, *, stops_closing: bool) -> None:
        """Count a record that its account has wrongly, at its recorded price."""
        difference = _difference(kind, side.partner, side, change, is_lacking=False)
        self._count(difference._replace(stops_closing=stops_closing), side.seconds, self._price_of(side))

    def _has_moved_out(self, side: RecordedSide) -> bool:
        """Return whether a record was withdrawn because of its trunk, and not by a user."""
        withdrawn_from = self._router.store.earlier.delivered.withdrawn_from
        return not side.seconds and side.partner in withdrawn_from(side.setup_ms, _recorded_seconds(side))

    def _compare_erased(self, side: RecordedSide, changes: Sequence[TrunkChange]) -> None:
        """Count a record whose CDR was erased, if a change may concern it, and the sides that partners may gain.

        Here and in the following methods, ``changes`` has the latest first.
        """
        other_sides = [other for other in self._by_call[side.call] if other.direction != side.direction]
        concerning = [change for change in changes if self._erased.may_differ(side, other_sides, change)]
        # A change that has only removed the record's trunk stops no statement.
        rerouting = [change for change in concerning if not self._erased.has_only_lost_trunk(side, change)]
        if rerouting:
            self._count_wrong("uncomparable", side, rerouting[0], stops_closing=True)
        elif concerning:
            self._count_wrong("uncomparable", side, concerning[0], stops_closing=False)

        # A partner gains the call only once, so the latest change overwrites the earlier ones.
        gains = {}
        for change in reversed(concerning):
            for call in self._erased.find_gains(side, other_sides, change):
                difference = _difference("uncomparable", call.partner, side, change, is_lacking=True)
                gains[call.partner] = (difference, call)
        self._lacking += gains.values()

    def _compare_record(self, record: _Record, changes: Sequence[TrunkChange]) -> None:
        """Count a record that its account should not have as it is."""
        change = self._change_of(record.matched.trunks, changes)
        if change is None or not self._is_wrong(record):
            # No changed trunk bills the call differently, but the record's own trunk may have been removed.
            removal = _find_removal(record, changes)
            if removal is not None:
                self._count_wrong("misrouted", record.side, removal, stops_closing=self._is_wrong(record))
            return

        trunk = _find_trunk_with_same_rates(record)
        if trunk is None:
            self._count_wrong("misrouted", record.side, change, stops_closing=True)
        else:
            # Only the number differs. That counts only if it changes the price, which ``_count_renumbered`` finds out.
            call = _as_quoted(record, trunk, self._service.platform.region)
            self._renumbered.append((record.side, change, call))

    def _count_unknown_side(self, record: _Record, changes: Sequence[TrunkChange]) -> None:
        """Count a record whose other side has no trunk, if the router may have no task for it."""
        side = record.side
        # This applies only to a change whose former trunks are unknown.
        change = next((change for change in changes if change.trunks is None), None)
        if change and record.cdr and self._unknown_sides.may_lack_side(side, record.cdr, record.matched):
            difference = _difference("unbilled_side", side.partner, side, change, is_lacking=True)
            self._count(difference._replace(is_unknown_side=True), side.seconds, self._price_of(side))

    def _change_of(self, trunks: Sequence[MatchedTrunk], changes: Sequence[TrunkChange]) -> TrunkChange | None:
        """Return the latest change by which any of the given trunks may have gained calls; None if there is none."""
        hashed_names = {self._hash_name(trunk.rule.name) for trunk in trunks}
        for change in changes:
            if change.trunks is None or hashed_names & change.trunks:
                return change
        return None

    def _is_wrong(self, record: _Record) -> bool:
        """Return whether applying the trunks would withdraw a record, turn it round, or price it again.

        ``side`` is the record. A trunk's ``side`` is the direction at which it is matched, and its ``shown_side`` the
        one that the CDR shows; either may be empty. Its ``rivals`` are the trunks that match equally well. ``ends`` has
        the values of ``shown_side`` with which another trunk would be at the record's end of the call.
        """
        side, fields, route, _, matched = record
        trunk = matched.of_partner(side.partner, side.direction)
        if trunk is None:
            # The partner has no trunk for the call. That is wrong only if another one clearly takes its side.
            ends = {side.direction}
            # An empty side stands for a trunk whose side the CDR does not show.
            if route and "" in route.ends:
                ends.add("")
            return any(other.shown_side in ends and not other.rivals for other in matched.trunks)

        has_other_direction = _is_decided(trunk) and trunk.side != side.direction
        if has_other_direction:
            return True

        # Partner and direction stand. The record is still wrong if the trunk now gives it another route.
        if route is None:
            return False
        corrected = correct_route(
            route,
            fields,
            setup_ms=side.setup_ms,
            direction=side.direction,
            linking=self._table.references,
            region=self._service.platform.region,
        )
        return route != corrected

    def _unmet_needs(self, record: _Record) -> Iterator[tuple[_Need, MatchedTrunk]]:
        """Yield the sides that the trunks give to partners who have no record from the same CDR."""
        side = record.side
        matched = record.matched
        for trunk in filter(_is_decided, matched.trunks):
            need = _Need(side.call, trunk.rule.partner, trunk.side)
            # A partner that is at both sides has one record, unless the call has used two declared trunks.
            is_own_side = need.partner == side.partner and bool(side.seconds)
            needs_record = matched.is_loop or (trunk is matched.of_partner(need.partner) and not is_own_side)
            if needs_record and need.partner != self._table.carrier and not self._is_met_by_same_cdr(need):
                yield need, trunk

    def _is_met_by_same_cdr(self, need: _Need) -> bool:
        """Return whether the partner has the side from the need's own CDR, even if a user has withdrawn it."""
        return any(
            side.partner == need.partner and side.direction == need.direction and not self._has_moved_out(side)
            for side in self._by_call[need.call]
        )

    def _billed_directions(self, call: CallKey) -> frozenset[str]:
        """Return the directions of those records of a CDR that have not been withdrawn."""
        return frozenset(side.direction for side in self._by_call[call] if side.seconds)

    def _records_near(self, need: _Need) -> list[RecordedSide]:
        """Return the records from other CDRs that might meet a need: its partner's, in its direction, at its time.

        A side of a call is billed only once. So two CDRs that are billed at the same side are different calls.
        """
        setup_ms, _, _ = need.call
        billed = self._billed_directions(need.call)
        nearby: list[RecordedSide] = []
        for second in _seconds_around(setup_ms, START_TOLERANCE_MS):
            nearby += self._by_second.get((need.partner, need.direction, second), ())
        return [
            side for side in nearby if side.call != need.call and billed.isdisjoint(self._billed_directions(side.call))
        ]

    def _pair_with_other_sources(self, wanted: Collection[_Need]) -> dict[_Need, RecordedSide]:
        """Return the record from another CDR that meets each need, for the needs that have one.

        A record meets only one need. Calls that no change concerns may need the same records as those in ``wanted``,
        so their needs take part too.
        """
        # 1. Find the seconds in which the possible records began, or other calls that may need them.
        seconds = set[int]()
        for need in wanted:
            for side in self._records_near(need):
                seconds.update(_seconds_around(side.setup_ms, MARGIN_MS))
        if not seconds:
            return {}

        # 2. Read all records of these seconds.
        records = {}
        for record in self._read(side for side in self._sides if side.setup_ms // 1000 in seconds):
            # A busy quarter of an hour has too many CDRs to keep them in memory.
            records[record.side] = record._replace(fields={"callee": record.fields.get("callee", b"")}, cdr=None)

        # 3. For each of their needs, rank the records that may meet it.
        candidates = {}
        for record in records.values():
            for need, _ in self._unmet_needs(record):
                candidates[need] = self._rank_candidates(need, record, records)

        # 4. Pair them one to one. In a tie, the need that comes first wins.
        def precedence(need: _Need) -> tuple[bool, int, int]:
            # If two calls fit a record equally well, the one that a change concerns goes without, and is reported.
            # The Call-ID is left out of the order, because it may be None.
            setup_ms, talk_ms, _ = need.call
            return need in wanted, setup_ms, talk_ms

        needs = sorted(candidates, key=precedence)
        paired = match_one_to_one({position: candidates[need] for position, need in enumerate(needs)})
        return {needs[position]: side for position, (side, _) in paired.items()}

    def _rank_candidates(
        self, need: _Need, record: _Record, records: Mapping[RecordedSide, _Record]
    ) -> dict[_Option, Distance]:
        """Return the records that may meet the need of a record's call, each with how badly it fits.

        A record that has moved out ranks behind all others.
        """
        billed = self._billed_directions(need.call)
        ranks: dict[_Option, Distance] = {}
        for side in self._records_near(need):
            distance = _distance(record, records[side]) if side in records else None
            if distance is not None:
                ranks[side, billed] = (self._has_moved_out(side), *distance)
        return ranks

    def _find_lacking(self, needs: Mapping[_Need, _Missing]) -> Iterator[tuple[Difference, QuotedCall]]:
        """Yield the sides that the trunks give to partners who do not have them."""
        paired = self._pair_with_other_sources(needs)
        for need, missing in needs.items():
            is_met = need in paired and not self._has_moved_out(paired[need])
            if is_met:
                continue
            # If any account has or had a record of this side, the call went to the wrong one.
            has_record = need in paired or any(side.direction == need.direction for side in self._by_call[need.call])
            kind: _Kind = "misrouted" if has_record else "unbilled_side"
            yield _difference(kind, need.partner, missing.found_by, missing.change, is_lacking=True), missing.call

    def _count_lacking(self) -> None:
        """Count the sides that partners lack, at the prices that they would have."""
        quotes = self._quote([call for _, call in self._lacking])
        for (difference, call), quote in zip(self._lacking, quotes, strict=True):
            self._count(difference, call.talk_ms // 1000, quote)

    def _count_renumbered(self) -> None:
        """Count the records whose new number has another price, or none."""
        quotes = self._quote([call for _, _, call in self._renumbered])
        for (side, change, _), quote in zip(self._renumbered, quotes, strict=True):
            if quote is None or Quote(quote.units, quote.currency) != self._price_of(side):
                self._count_wrong("misrouted", side, change, stops_closing=True)

    def _price_of(self, side: RecordedSide) -> Quote | None:
        self.priced_partners.add(side.partner)
        return None if side.price is None else Quote(int(side.price * _UNITS), side.currency or "")

    def _quote(self, calls: Sequence[QuotedCall]) -> Sequence[Quote | None]:
        """Return the price of each call by its partner's rates, or no prices if rates cannot be read."""
        self.quoted_partners.update(call.partner for call in calls)
        # An account reports its own damaged rates.
        with suppress(LedgerError):
            return quote_calls(self._service, calls)
        self.has_unreadable_rates = True
        return without_rates(calls)


def _seconds_around(time_ms: int, reach_ms: int) -> range:
    """Return the second of a time, and the seconds within ``reach_ms`` before and after it."""
    second = time_ms // 1000
    reach_s = reach_ms // 1000
    return range(second - reach_s, second + reach_s + 1)


def _recorded_seconds(side: RecordedSide) -> int:
    """Return a record's duration before any correction, rounded up to whole seconds."""
    return (side.talk_ms + 999) // 1000


def _find_trunk_with_same_rates(record: _Record) -> MatchedTrunk | None:
    """Return a record's trunk if it still has its partner, direction and product, so that only its number can differ.

    A ported call has none, because its price may depend on its LRN.
    """
    side = record.side
    route = record.route
    trunk = record.matched.of_partner(side.partner, side.direction)
    if trunk is None or route is None or route.lrn_at is not None:
        return None
    has_same_rates = trunk.side == side.direction and trunk.rule.product == route.product
    return trunk if has_same_rates else None


def _find_removal(record: _Record, changes: Sequence[TrunkChange]) -> TrunkChange | None:
    """Return the latest change that has left a record's side without a trunk of its partner."""
    side = record.side
    trunk = record.matched.of_partner(side.partner, side.direction)
    keeps_trunk = trunk is not None and (trunk.side == side.direction or not _is_decided(trunk))
    if record.cdr is None or keeps_trunk:
        return None

    for change in changes:
        if change.trunks is None:
            # The former trunks are unknown, but the record shows whether it had one.
            had_trunk = bool(side.trunk_name)
        else:
            lost = (outline for outline in change.lost if outline.partner == side.partner)
            had_trunk = any(outline.may_match(record.cdr, side.direction) for outline in lost)
        if had_trunk:
            return change
    return None


def _called_digits(record: _Record) -> bytes:
    """Return the part of the called number that is the same in any format."""
    return record.fields.get("callee", b"")[-DIGITS_MIN:]


def _distance(record: _Record, other: _Record) -> tuple[int, int] | None:
    """Return how much two records differ that began together; None if they cannot be of one call.

    They may disagree in one of duration, called number and carriers. The result is the number of such mismatches,
    and then the sum of the differences in duration and setup time.
    """
    talk_apart_ms = abs(other.side.talk_ms - record.side.talk_ms)
    setup_apart_ms = abs(other.side.setup_ms - record.side.setup_ms)

    # The CDRs may name different carriers at one side, as when the call has passed two of the carrier's switches.
    trunks = (*record.matched.trunks, *other.matched.trunks)
    sides_with_partners = {(trunk.side, trunk.rule.partner) for trunk in trunks if trunk.side}
    sides = {side for side, _ in sides_with_partners}
    has_other_carrier = len(sides_with_partners) > len(sides)

    has_other_number = _called_digits(record) != _called_digits(other)
    mismatches = sum((talk_apart_ms > START_TOLERANCE_MS, has_other_number, has_other_carrier))
    return (mismatches, talk_apart_ms + setup_apart_ms) if mismatches < 2 else None


def _as_quoted(record: _Record, trunk: MatchedTrunk, region: str) -> QuotedCall:
    """Return the side of a record's call that is on the given trunk, in the form in which it can be priced."""
    assert record.cdr is not None
    side = record.side
    numbers = NumberReader(region).read_called(record.cdr, record.matched)
    called = record.fields.get("callee", b"").decode("utf-8", "replace")
    return QuotedCall(
        partner=trunk.rule.partner,
        direction=trunk.side,
        product=trunk.rule.product,
        called=numbers[trunk.side].number or called,
        caller=record.fields.get("caller", b"").decode("utf-8", "replace"),
        answer_ms=side.start_ms,
        talk_ms=1000 * (side.seconds or _recorded_seconds(side)),
    )


def _is_decided(trunk: MatchedTrunk) -> bool:
    """Return whether a trunk confirms both its partner and its direction.

    It does if the CDR shows it at the side that it is matched at, and no other trunk matches equally well.
    """
    return bool(trunk.side) and trunk.side == trunk.shown_side and not trunk.rivals


def _difference(kind: _Kind, partner: str, side: RecordedSide, change: TrunkChange, *, is_lacking: bool) -> Difference:
    """Return the key for a call. ``_count`` fills in the currency once the call is priced."""
    slot_ms = side.start_ms // QUARTER_HOUR_MS * QUARTER_HOUR_MS
    return Difference(kind=kind, partner=partner, is_lacking=is_lacking, slot_ms=slot_ms, currency="", change=change)
