"""Rules out the calls that cannot have used a changed trunk, without reading their CDRs. No I/O.

A record names its trunk, so its CDR met the conditions of some version of that trunk. If every version contradicts a
changed trunk, the CDR cannot match that one. For example, a call that came over ``src_trunk=BETA`` did not come over
``src_trunk=OAK``, so neither the customer's record nor the supplier's has to be compared.

Whatever is unknown rules out nothing: a side without a record, an erased name, or an assumed direction. Nor do
different tech prefixes, because a CDR may have its called number in several spellings.

Source: docs/operate/trunks.md, "Which calls are compared".
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Sequence
from functools import cache, lru_cache
from typing import Final, NamedTuple

from ledger.util.time_units import DAY_MS
from ledgerd.carrier.mediation.router.trunk_changes import TrunkChange, TrunkState, owners_of
from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING
from ledgerd.cdr.trunks.assigned import direction_of
from ledgerd.cdr.trunks.matching import CACHED_MAX
from ledgerd.cdr.trunks.overlaps import TrunkOutline

_BOTH_SIDES: Final = frozenset({INCOMING, OUTGOING})


class CallEnd(NamedTuple):
    """What an account knows of one side of a call."""

    partner: str
    direction: str
    trunk: str
    """As in ``RecordedSide``. With the mark of an assumed direction, it is the name of no trunk."""


class CallFilter:
    """Selects the calls that have to be compared for the open changes."""

    def __init__(self, state: TrunkState, hash_name: Callable[[str], str], retried_days: Collection[int]) -> None:
        """retried_days: those with retried dead letters, whose CDRs may have been edited after they were routed."""
        self._hash_name = cache(hash_name)
        self._retried_days = retried_days
        self._known_from_ms = state.known_from_ms
        self._owners = owners_of(state.changes)
        self._are_changes_known = all(change.trunks is not None for change in state.changes)
        self._changed = [trunk for change in state.changes for trunk in _list_changed(change, state)]
        self._may_have_used_any = lru_cache(CACHED_MAX)(self._examine)

        self._versions = defaultdict[str, list[TrunkOutline]](list)
        """Each trunk as it is and as it was, by its hashed name."""
        for trunk in state.present:
            self._versions[trunk.name].append(trunk)
        for old in state.removed:
            versions = self._versions[old.name]
            # A removed version has lost its patterns. If only its terms were edited, the present one stands for it.
            if not any(trunk.has_conditions_of(old) and trunk.direction == old.direction for trunk in versions):
                versions.append(old)

    def selects(self, ends: frozenset[CallEnd], slot_ms: int) -> bool:
        """Return whether to compare a call, given its records and the quarter of an hour of its setup."""
        has_both_sides = len({end.direction for end in ends}) > 1
        if has_both_sides and self._owners is not None and self._owners.isdisjoint(end.partner for end in ends):
            return False
        are_names_reliable = slot_ms >= self._known_from_ms and slot_ms // DAY_MS not in self._retried_days
        return not (self._are_changes_known and are_names_reliable) or self._may_have_used_any(ends)

    def _examine(self, ends: frozenset[CallEnd]) -> bool:
        return any(self._may_have_used(trunk, ends) for trunk in self._changed)

    def _may_have_used(self, trunk: TrunkOutline, ends: Collection[CallEnd]) -> bool:
        if any(self._hash_name(end.trunk) == trunk.name for end in ends):
            return True
        # A field belongs to the whole CDR, so it also rules out a side that has no record.
        if all(self._contradicts(end, trunk, by_address=False) for end in ends):
            return False
        for side in _possible_sides(trunk):
            at_side = [end for end in ends if end.direction == side]
            if not at_side or not all(self._contradicts(end, trunk, by_address=True) for end in at_side):
                return True
        return False

    def _contradicts(self, end: CallEnd, trunk: TrunkOutline, *, by_address: bool) -> bool:
        """Return True only if every version of a record's trunk excludes another trunk."""
        versions = self._versions.get(self._hash_name(end.trunk), ())
        # The direction of a record may have been corrected, so only that of its trunk shows which side has the address.
        return bool(versions) and all(
            not old.may_share_fields(trunk)
            or (by_address and old.direction == end.direction and not old.may_share_address(trunk))
            for old in versions
        )


def _list_changed(change: TrunkChange, state: TrunkState) -> Sequence[TrunkOutline]:
    """Return the trunks of which a call must match one, if a change routes it differently."""
    names = (change.trunks if change.gained is None else change.gained) or ()
    unused = state.unused.get(change.time_ms, ())
    return [*change.lost, *(trunk for trunk in state.present if trunk.name in names and trunk.digest not in unused)]


def _possible_sides(trunk: TrunkOutline) -> Collection[str]:
    """Return the sides whose records can rule out a trunk."""
    if trunk.direction:
        return {trunk.direction}
    named = {direction_of(field) for field in trunk.leads}
    return named if named and named <= _BOTH_SIDES and trunk.addresses is None else _BOTH_SIDES
