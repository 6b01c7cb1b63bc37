"""Converts the counts of rejected calls that chains kept until release 1.3 into sums of closed dead letters.

It exists only to migrate earlier data.

Source: docs/adr/0070.
"""

from collections.abc import Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

import msgspec

from ledgerd.agent.call_counts import DROPPED, RETRIED, CallCount, CountChanges
from ledgerd.agent.dead_letters.queue import DeadLetterQueue, sum_event

_CONVERTED: Final = CallCount(day=0, outcome="converted", partner="", chain="", calls=0, seconds=0, changed_ms=0)


def add_to_dead_letters(directory: Path, former: Sequence[CallCount]) -> None:
    """Add the calls that were dropped before the upgrade to a chain's dead letters, once. Blocks; raises StoreError.

    The former counts have the calls whose dead letters were open or dropped.
    """
    with closing(DeadLetterQueue(directory)) as letters:
        if _CONVERTED in letters.closed_calls():
            return
        still_open = CountChanges()
        for letter in letters:
            # A damaged slip must not keep the chain from starting.
            with suppress(msgspec.DecodeError):
                still_open.add_slip(DROPPED, letter.slip.encode())
        in_file = [*still_open.as_counts(0), *(count for count in letters.closed_calls() if count.outcome == DROPPED)]
        lacking = CountChanges()
        for sign, counts in ((1, former), (-1, in_file)):
            for count in counts:
                lacking.add_sum((count.day, DROPPED, count.partner, ""), sign * count.calls, sign * count.seconds)
        dropped = [count for count in lacking.as_counts(0) if count.calls > 0]
        # A count has also changed when a dead letter was retried. Of several, the latest is written.
        by_time = sorted(former, key=lambda count: count.changed_ms)
        retried = [count._replace(outcome=RETRIED, calls=0, seconds=0) for count in by_time]
        # If a crash loses the last line, the next start finds the others in the file, and adds no call twice.
        letters.add([sum_event(count) for count in (*dropped, *retried, _CONVERTED)])
