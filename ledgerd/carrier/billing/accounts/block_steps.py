"""Divides final blocks into the steps that are each added to the settlement database in one commit."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

from ledgerd.carrier.billing.legs.batches import LegBatch
from ledgerd.carrier.billing.legs.new_legs import BlockLegs
from ledgerd.carrier.billing.legs.partner_records import BlockRecords, ChainEvent, RecordToMatch

STEP_RECORDS: Final = 20_000
"""A step ends with the block in which it reaches this number of records."""
STEP_BLOCKS: Final = 2_000

Block = BlockRecords | BlockLegs


@dataclass(slots=True)
class BlockStep:
    """Consecutive blocks. Either they came with their legs, which are in ``batch``, or their records were read."""

    height: int = 0
    """With ``time_ms``, of the last block."""
    time_ms: int = 0
    batch: LegBatch | None = None
    records: list[RecordToMatch] = field(default_factory=list)
    events: list[ChainEvent] = field(default_factory=list)
    has_news: bool = False
    tx_ids: set[bytes] = field(default_factory=set)

    @property
    def size(self) -> int:
        """The number of its records."""
        return len(self.records) if self.batch is None else len(self.batch.legs) + len(self.batch.left_out)

    def can_take(self, block: Block) -> bool:
        """Return whether a block is of the same kind as the others, or has nothing to add."""
        if isinstance(block, BlockLegs):
            return not self.records and not self.events
        return self.batch is None or not (block.records or block.events)

    def add(self, block: Block) -> None:
        """Add the next block."""
        self.height = block.height
        self.time_ms = block.time_ms
        self.tx_ids.update(block.tx_ids)
        if isinstance(block, BlockLegs):
            self.batch = self.batch or LegBatch([], [])
            self.batch.legs += block.batch.legs
            self.batch.left_out += block.batch.left_out
        else:
            self.records += block.records
            self.events += block.events
            self.has_news |= block.has_news


def divide_into_steps(blocks: Iterable[Block], first_height: int, last_height: int | None) -> Iterator[BlockStep]:
    """Yield the steps of some blocks, up to ``last_height`` if there is one."""
    step = BlockStep()
    began = first_height
    for block in blocks:
        if not step.can_take(block):
            yield step
            step = BlockStep()
        step.add(block)
        if block.height == last_height:
            break
        if step.size >= STEP_RECORDS or block.height - began >= STEP_BLOCKS:
            yield step
            step = BlockStep()
            began = block.height
    if step.height:
        yield step
