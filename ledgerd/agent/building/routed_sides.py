"""What the router gives a chain for each side of a call, and what the carrier's chain answers."""

from collections.abc import Sequence
from enum import Enum, auto
from typing import NamedTuple

import msgspec

from ledgerd.agent.building.build_results import PreparedRecord
from ledgerd.agent.spool.frames import Frame
from ledgerd.cdr.platforms.parsed_calls import SourceCall
from ledgerd.records.partners.call_routes import RoutingSlip, encode_slip


class RoutedSide(msgspec.Struct, gc=False):
    """A call that has been read and routed, so that a chain only has to build its record."""

    documents: Sequence[tuple[int, bytes]]
    """The kind and the content of each."""
    call: SourceCall
    bare: SourceCall
    """As in ``AssembledCall``."""
    slip: RoutingSlip
    prepared: PreparedRecord | None = None
    """A worker's record."""

    def frames(self, time_ms: int) -> list[Frame]:
        """Return its documents with their routing slips. Only the first one counts as a call."""
        first, *others = self.documents
        frames = [Frame(0, time_ms, *first, slip=encode_slip(self.slip))]
        if others:
            uncounted = encode_slip(msgspec.structs.replace(self.slip, setup_ms=0, seconds=0, counted_for=()))
            frames += [Frame(0, time_ms, *other, slip=uncounted) for other in others]
        return frames


class SideFate(Enum):
    """What the carrier's chain did with a side."""

    RECORDED = auto()
    """Also if its record waits for the call's end, because a clock is ahead."""
    KNOWN = auto()
    REJECTED = auto()


class BatchReceipt(NamedTuple):
    """Says that the carrier's chain has committed a batch."""

    number: int
    """Counts the chain's batches."""
    fates: list[SideFate]
    transactions: list[bytes]
    """The IDs of those that no manifest has yet, which includes those of an interrupted step."""
