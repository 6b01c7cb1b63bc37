"""The messages that list and assign trunks, at a standalone agent and in a carrier's service."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from ledgerd.intake.cdr.trunks.assigned import Direction, Trunk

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
