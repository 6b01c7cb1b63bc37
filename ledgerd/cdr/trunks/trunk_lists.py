"""The messages that list and assign trunks, at a standalone agent and in a carrier's service."""

from collections import Counter
from typing import Annotated, Final

import msgspec

from ledgerd.cdr.platforms.leg_direction import INCOMING, OUTGOING
from ledgerd.cdr.trunks.assigned import Direction, Trunk
from ledgerd.cdr.trunks.call_sides import CallSides
from ledgerd.cdr.trunks.matching import TrunkMatcher
from ledgerd.cdr.trunks.owners import find_owner
from ledgerd.cdr.trunks.trunk_fields import without_numbers

TRUNKS_MAX: Final = 1_000
"""The most trunks that are kept. Those with the fewest calls are deleted first."""


class SeenTrunk(msgspec.Struct, frozen=True):
    """A trunk, its number of calls, when the first of them arrived, and the time of the last."""

    field: str
    value: str
    direction: Direction
    calls: int
    first_ms: int
    last_ms: int
    partner: str = ""
    """Empty if the trunk is not assigned."""


class PartnerTrunks(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """All trunks of one partner."""

    trunks: Annotated[list[Trunk], msgspec.Meta(max_length=TRUNKS_MAX)]


class Assignment(PartnerTrunks, frozen=True):
    """Replaces the trunks of a partner. The carrier's own name marks trunks that belong to no partner."""

    partner: str


class TrunkList(msgspec.Struct, frozen=True):
    """The trunks of each partner and the trunks seen in recent calls, busiest first."""

    assigned: dict[str, list[Trunk]]
    seen: list[SeenTrunk]


class CallAddresses(msgspec.Struct, frozen=True):
    """Where a call came from and went to. Each is empty if it is unknown."""

    source: str = ""
    destination: str = ""
    callee: str = ""
    """The called number, e.g. `+442071838750`."""

    @classmethod
    def of(cls, sides: CallSides, callee: str) -> CallAddresses:
        """Return those of a call."""
        return cls(sides.address(INCOMING), sides.address(OUTGOING), callee if callee.startswith("+") else "")


def list_seen_trunks(calls: Counter[Trunk], matcher: TrunkMatcher) -> list[SeenTrunk]:
    """Return the trunks of recent calls with their partners, busiest first, and without their times."""
    seen = [
        SeenTrunk(
            field=trunk.field,
            value=trunk.value,
            direction=trunk.direction,
            calls=count,
            first_ms=0,
            last_ms=0,
            partner=find_owner(matcher, trunk),
        )
        for trunk, count in calls.most_common(TRUNKS_MAX)
    ]
    return without_numbers(seen, may_see_numbers=True)
