"""Finds the recorded calls whose other side has no trunk. No I/O.

The router has a task for each new call of this kind. It has none for those that release 1.3 or earlier recorded,
unless they are still held.

Source: docs/operate/trunks.md, "Correct earlier calls".
"""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from functools import cached_property

from ledgerd.carrier.backoffice.trunks.moves.recorded_sides import CallKey, RecordedSide
from ledgerd.carrier.mediation.duplicates.same_call import START_TOLERANCE_MS
from ledgerd.carrier.mediation.routed_calls.table import RoutingTable
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING, leg_direction
from ledgerd.cdr.trunks.assigned import IMPORTED
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.cdr.trunks.matching import MatchedTrunks


class UnknownSides:
    """Examines the records of a short span of time, each at most once."""

    def __init__(
        self,
        table: RoutingTable,
        by_call: Mapping[CallKey, Sequence[RecordedSide]],
        read_called: Callable[[Sequence[RecordedSide]], Mapping[RecordedSide, bytes]],
    ) -> None:
        """read_called: returns the last digits of each record's called number; none if it was erased."""
        self._table = table
        self._by_call = by_call
        self._read_called = read_called

    @cached_property
    def _called(self) -> Mapping[RecordedSide, bytes]:
        """For the records that are the only ones from their CDRs."""
        return self._read_called([sides[0] for sides in self._by_call.values() if len(sides) == 1])

    @cached_property
    def _unpaired(self) -> defaultdict[tuple[str, bytes, int], list[RecordedSide]]:
        """The same records, by direction, called number and second of setup."""
        records = defaultdict[tuple[str, bytes, int], list[RecordedSide]](list)
        for side, called in self._called.items():
            records[side.direction, called, side.setup_ms // 1000].append(side)
        return records

    def may_lack_side(self, side: RecordedSide, cdr: CallSides, matched: MatchedTrunks) -> bool:
        """Return whether a partner may be at the other side of a record's call, and have no record of it."""
        if len(matched.trunks) != 1 or len(self._by_call[side.call]) > 1:
            return False
        rule = matched.trunks[0].rule
        other = OUTGOING if side.direction == INCOMING else INCOMING
        # The other side of a single leg, or of a file that was imported for one partner, has a CDR of its own.
        if rule.partner != side.partner or rule.name.startswith(f"{IMPORTED}_") or leg_direction(cdr.parse()):
            return False
        is_asked = self._table.holds_one_sided and self._table.side_for_others(side.partner, side.direction)
        return bool(cdr.address(other) or is_asked) and not self._pair(side, other)

    def _pair(self, side: RecordedSide, direction: str) -> bool:
        """Take a record from another CDR as a call's other side; return False if none fits."""
        second = side.setup_ms // 1000
        reach = START_TOLERANCE_MS // 1000
        called = self._called[side]
        for records in (self._unpaired[direction, called, near] for near in range(second - reach, second + reach + 1)):
            for other in records:
                if other.partner != side.partner and abs(other.talk_ms - side.talk_ms) <= START_TOLERANCE_MS:
                    records.remove(other)
                    return True
        return False
