"""Counts for each producer in how many of its slots of the last day it sealed a block, and how many it missed.

The chain itself counts them only for the current epoch, which may last a few minutes, so it does not show that a
producer was down an hour ago. The counts here are in memory, and begin anew when the node restarts.

Source: docs/start/explorer.md, "Understand the figures".
"""

import asyncio
from collections import deque
from contextlib import suppress
from typing import Final, NamedTuple

from consensus.engine import Engine
from consensus.epochs import Schedule, producer_at
from consensus.tree import BlockNode
from ledger.genesis import Genesis
from ledger.state.transition import block_time_ms
from ledger.util.time_units import DAY_MS
from ledgerd.base.http.errors import Overloaded
from ledgerd.node.api.backend import Backend

HISTORY_MS: Final = DAY_MS
EPOCHS_MAX: Final = 2_000
"""Maximum number of epochs to remember. With short epochs, they cover less than a day."""
PAUSE_S: Final = 1.0
"""Pause before a new subscription, after the node ended the stream of events."""


class SlotCounts(NamedTuple):
    """In how many slots a producer sealed a block, and in how many it sealed none although one was needed."""

    sealed: int = 0
    missed: int = 0


class _EndedEpoch(NamedTuple):
    """An epoch that has ended, with each producer's slot counts by key id."""

    schedule: Schedule
    end_ms: int
    counts: dict[bytes, SlotCounts]


class SlotHistory:
    """Counts for each producer in how many slots it sealed a block, and how many it missed. Not thread-safe."""

    def __init__(self, genesis: Genesis, engine: Engine) -> None:
        """Begin with the epoch that the engine is in."""
        self._genesis = genesis
        self._engine = engine
        self._last = engine.head
        self._epochs: deque[_EndedEpoch] = deque(maxlen=EPOCHS_MAX)
        self._first_slot = max(0, engine.head.schedule.first_slot)

    def update(self) -> None:
        """Add the slot counts of all epochs that have ended since the last call of this method."""
        last = self._last
        head = self._engine.head
        self._last = head
        ended: list[_EndedEpoch] = []
        block: BlockNode | None = head
        while block is not None and block.schedule.epoch > last.schedule.epoch:
            parent = block.parent
            if parent is not None and parent.schedule.epoch < block.schedule.epoch:
                ended.append(self._ended_epoch(parent))
            block = parent
        if block is None:
            # Final blocks leave the memory, so it is unknown which slots were missed after the last update: none count.
            ended.append(self._ended_epoch(last, is_last=False))
        while self._epochs and self._epochs[-1].schedule.epoch >= head.schedule.epoch:
            # Another branch became the best one, and has counts of its own for this epoch.
            self._epochs.pop()
        self._epochs.extend(reversed(ended))
        now_ms = block_time_ms(self._genesis, max(head.slot, 0))
        while self._epochs and self._epochs[0].end_ms < now_ms - HISTORY_MS:
            gone = self._epochs.popleft().schedule
            self._first_slot = gone.first_slot + gone.epoch_slots

    def slot_counts(self) -> tuple[dict[bytes, SlotCounts], int]:
        """Return each producer's slot counts by key id, and the time at which counting began."""
        self.update()
        state = self._last.chain.state
        total = {
            seat.key_id: SlotCounts(t.sealed, t.missed)
            for seat, t in zip(state.epoch.seats, state.turns.turns, strict=True)
        }
        for epoch in self._epochs:
            for key_id, (sealed, missed) in epoch.counts.items():
                counts = total.get(key_id, SlotCounts())
                total[key_id] = SlotCounts(counts.sealed + sealed, counts.missed + missed)
        return total, block_time_ms(self._genesis, self._first_slot)

    def owner_of(self, slot: int) -> str | None:
        """Return the member whose turn it was to seal a block in a slot; None if the slot's epoch is unknown here."""
        schedules = [self._last.schedule, *(epoch.schedule for epoch in reversed(self._epochs))]
        epoch = slot // self._last.schedule.epoch_slots
        return next((producer_at(schedule, slot).member_id for schedule in schedules if schedule.epoch == epoch), None)

    def _ended_epoch(self, last: BlockNode, *, is_last: bool = True) -> _EndedEpoch:
        """Return in how many slots of an ended epoch each producer sealed a block, and how many it missed.

        last: the latest block of the epoch that this node knows. is_last: whether the epoch surely has no later one.
        If so, the slots after ``last`` count as missed, unless the latest transactions already had a certificate: an
        idle chain needs no more blocks.
        """
        is_owed = is_last and last.position.awaits_votes
        state = last.chain.state
        schedule = last.schedule
        end = schedule.first_slot + schedule.epoch_slots
        size = len(schedule.order)
        counts = {}
        for seat, turn in zip(state.epoch.seats, state.turns.turns, strict=True):
            first = schedule.first_slot + [producer.key_id for producer in schedule.order].index(seat.key_id)
            unused = len(range(first, end, size)) - len(range(first, last.slot + 1, size)) if is_owed else 0
            counts[seat.key_id] = SlotCounts(turn.sealed, turn.missed + unused)
        return _EndedEpoch(schedule, block_time_ms(self._genesis, end), counts)


async def keep_slot_history_updated(history: SlotHistory, node: Backend) -> None:
    """Update the history with each new block, until cancelled."""
    while True:
        with suppress(Overloaded):
            subscription = node.subscribe()
            try:
                async for _ in subscription:
                    history.update()
            finally:
                subscription.close()
        await asyncio.sleep(PAUSE_S)
